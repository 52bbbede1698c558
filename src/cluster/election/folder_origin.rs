//! The origin of the election files: the peer that has written them, and in which runs. Pure.
//!
//! The ballot of a copied folder has promises of another peer, or lacks later promises of this one. So the peer
//! *disowns* it: it acts as after a lost disk, and takes the catalog of its cluster. The files stay as they are until
//! that catalog arrives. So the peer still has a catalog to serve, and nothing is lost if its id is changed back.

use evenkeel_core::model::{ClusterId, Electors, PeerId};
use serde::{Deserialize, Serialize};

use super::ballot::Ballot;
use crate::wire::{BallotMemory, Lineage};

/// Number of earlier cluster ids that a folder keeps. A container may get a new host name at each start.
const FORMER_CLUSTERS_MAX: usize = 64;

/// The content of the file beside the ballot.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct FolderOrigin {
    /// The peer whose ballot is in the folder. Version 0.3 does not record it.
    pub peer: Option<PeerId>,
    /// The peer that had the folder before this one.
    pub former_peer: Option<PeerId>,
    /// The ids that the cluster of a lone peer had before the peer was renamed. Its containers have them as labels.
    pub former_clusters: Vec<ClusterId>,
    /// The reason why the ballot does not count, until the catalog of the cluster has replaced it.
    pub disowned: Option<DisownReason>,
    pub(super) lineage: Lineage,
}

/// The reason why a peer does not use the ballot in its data folder.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum DisownReason {
    /// The ballot is that of another peer.
    OtherPeer(PeerId),
    /// Another peer remembers a later state of this one.
    Outdated {
        /// The peer that remembers it.
        witness: PeerId,
        /// The run in which this peer had that state.
        run: u64,
    },
    /// The peer has founded a cluster that nobody has used, and has then met another cluster.
    Unused,
}

impl DisownReason {
    /// Describes the folder, to follow the words "the data folder".
    pub fn describe(&self) -> String {
        match self {
            Self::OtherPeer(peer) => format!("was written by peer {peer}"),
            Self::Outdated { witness, .. } => {
                format!("is older than {witness} remembers it, as after a restored snapshot")
            }
            Self::Unused => "has an unused cluster of its own".to_owned(),
        }
    }
}

/// The decision of a starting peer about the ballot in its folder.
#[derive(Debug, Eq, PartialEq)]
pub(super) enum BallotClaim {
    /// It goes on with the ballot.
    Own,
    /// It takes the place of a lone peer, in a cluster with a new id. The original may still run under the old one.
    Renamed(PeerId),
    /// It has left a cluster of one other elector, and goes on with that catalog in a cluster with a new id.
    Left,
    Disowned(DisownReason),
    /// It runs without a cluster on the ballot of another peer, which decides nothing until it gets one.
    Foreign,
}

/// The peer that starts on a folder.
#[derive(Clone, Debug)]
pub(super) struct FolderUser {
    pub(super) id: PeerId,
    /// True if its settings have no cluster.
    pub(super) is_standalone: bool,
}

impl FolderOrigin {
    /// Decides about the ballot in the folder. `is_unlinked`: the folder proves that its peer has never met another.
    pub(super) fn claim(&self, user: &FolderUser, ballot: &Ballot, is_unlinked: bool) -> BallotClaim {
        let has_value = ballot.values().next().is_some();
        let only_elector = ballot.electors().filter(|electors| electors.len() == 1 && has_value);
        let only_elector = only_elector.and_then(|electors| electors.iter().next());
        let other_peer = self.peer.as_ref().filter(|peer| **peer != user.id);

        if user.is_standalone {
            return match only_elector {
                Some(elector) if *elector != user.id && self.peer.as_ref() == Some(&user.id) => BallotClaim::Left,
                Some(elector) if *elector != user.id || self.disowned.is_some() => {
                    BallotClaim::Renamed(elector.clone())
                }
                None if has_value && (other_peer.is_some() || self.disowned.is_some()) => BallotClaim::Foreign,
                Some(_) | None => BallotClaim::Own,
            };
        }

        // After a crash during the renaming, the ballot has the new id already.
        let was_alone = |peer: &PeerId| is_unlinked && [Some(peer), Some(&user.id)].contains(&only_elector);
        match (&self.disowned, other_peer) {
            (Some(reason), _) => BallotClaim::Disowned(reason.clone()),
            (None, Some(peer)) if was_alone(peer) => BallotClaim::Renamed(peer.clone()),
            (None, Some(peer)) if has_value => BallotClaim::Disowned(DisownReason::OtherPeer(peer.clone())),
            (None, _) => BallotClaim::Own,
        }
    }

    /// Records the start of a run of `own`, which goes on with `ballot`.
    pub(super) fn begin_run(&mut self, own: &PeerId, ballot: &Ballot, now_ms: u64) {
        let remembered_run = match self.disowned.take() {
            Some(DisownReason::Outdated { run, .. }) => run,
            Some(DisownReason::OtherPeer(_) | DisownReason::Unused) | None => 0,
        };
        if let Some(former) = self.peer.replace(own.clone())
            && former != *own
        {
            self.former_peer = Some(former);
        }

        match ballot.memory {
            BallotMemory::Lost => self.lineage.begin_again(remembered_run, now_ms),
            BallotMemory::Whole => {
                self.lineage.add_unrecorded_runs();
                // Only the ballot shows where the last run has ended.
                self.lineage.advance(ballot.term, ballot.committed_revision());
                self.lineage.begin_run(now_ms);
            }
        }
    }

    /// Makes `own` the only elector of the ballot of a lone peer, in a cluster with the id `cluster`.
    pub(super) fn rename(&mut self, ballot: &mut Ballot, own: &PeerId, cluster: ClusterId) {
        for entry in [&mut ballot.accepted, &mut ballot.committed].into_iter().flatten() {
            if !self.former_clusters.contains(&entry.cluster) {
                self.former_clusters.push(entry.cluster);
            }
            entry.cluster = cluster;
            entry.electors = Electors::alone(own.clone());
        }

        let excess = self.former_clusters.len().saturating_sub(FORMER_CLUSTERS_MAX);
        self.former_clusters.drain(..excess);
    }
}

#[cfg(test)]
mod tests {
    use super::super::ballot::samples::full_ballot;
    use super::*;

    fn id(text: &str) -> PeerId {
        text.parse().unwrap()
    }

    fn lone_ballot() -> Ballot {
        let mut ballot = full_ballot();
        FolderOrigin::default().rename(&mut ballot, &id("a"), ClusterId([3; 16]));
        ballot
    }

    /// Returns the claim of a peer on a folder that peer `a` has written.
    fn claim(user: &str, is_standalone: bool, ballot: &Ballot, is_unlinked: bool) -> BallotClaim {
        let origin = FolderOrigin {
            peer: Some(id("a")),
            ..FolderOrigin::default()
        };
        let user = FolderUser {
            id: id(user),
            is_standalone,
        };
        origin.claim(&user, ballot, is_unlinked)
    }

    #[test]
    fn the_ballot_of_another_peer_counts_only_if_that_peer_was_alone() {
        let disowned = BallotClaim::Disowned(DisownReason::OtherPeer(id("a")));

        assert_eq!(claim("a", false, &full_ballot(), false), BallotClaim::Own);
        assert_eq!(claim("b", false, &full_ballot(), false), disowned);
        assert_eq!(claim("b", true, &full_ballot(), false), BallotClaim::Foreign);
        assert_eq!(claim("b", false, &lone_ballot(), false), disowned);
        assert_eq!(claim("b", false, &lone_ballot(), true), BallotClaim::Renamed(id("a")));
        assert_eq!(claim("b", true, &lone_ballot(), false), BallotClaim::Renamed(id("a")));
        assert_eq!(claim("a", true, &lone_ballot(), false), BallotClaim::Own);
    }

    #[test]
    fn an_interrupted_renaming_goes_on_and_a_peer_that_has_left_is_no_copy() {
        let origin = FolderOrigin {
            peer: Some(id("b")),
            ..FolderOrigin::default()
        };
        let claim = |user: &str, is_standalone| {
            let user = FolderUser {
                id: id(user),
                is_standalone,
            };
            origin.claim(&user, &lone_ballot(), true)
        };

        assert_eq!(claim("a", false), BallotClaim::Renamed(id("b")));
        assert_eq!(claim("b", true), BallotClaim::Left);
    }

    #[test]
    fn a_snapshot_from_before_the_upgrade_lacks_the_runs_since_then() {
        let start_at = |now_ms| {
            let mut origin = FolderOrigin::default();
            origin.begin_run(&id("a"), &full_ballot(), now_ms);
            origin.lineage
        };
        let upgraded = start_at(1_000);
        let remembered = upgraded.last().unwrap();

        assert!(upgraded.includes(remembered));
        assert!(!start_at(2_000).includes(remembered));
    }

    #[test]
    fn a_renamed_peer_remembers_the_id_of_its_former_cluster() {
        let mut origin = FolderOrigin::default();
        let mut ballot = lone_ballot();
        origin.rename(&mut ballot, &id("b"), ClusterId([4; 16]));

        let committed = ballot.committed.unwrap();
        assert_eq!(committed.cluster, ClusterId([4; 16]));
        assert_eq!(committed.electors, Electors::alone(id("b")));
        assert_eq!(origin.former_clusters, [ClusterId([3; 16])]);
    }
}
