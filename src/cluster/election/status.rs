//! The status of an elector, for the rest of its peer and for operators.

use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_core::model::{ClusterId, Electors, EntryHeader, PeerId, Revision, Term};

use crate::election::completed_writes::ClusterValue;
use crate::election::event::Leadership;
use crate::election::folder_origin::{DisownReason, FolderOrigin};
use crate::wire::BallotMemory;

/// The time without a known leader that a single election rarely exceeds.
const LEADERLESS_MAX: Duration = Duration::from_secs(3);

/// The status of an elector.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ElectionStatus {
    /// The leader, as far as this peer knows.
    pub leadership: Leadership,
    /// Time since which this leadership is known, on the clock of this peer.
    pub since: Instant,
    /// Term of this peer.
    pub term: Term,
    /// Completeness of the election state: `Lost` if this peer does not remember its votes.
    pub memory: BallotMemory,
    /// The electors. Before the first value, they are those of the settings.
    pub electors: Option<Electors>,
    /// Id of the cluster, once a first value was accepted.
    pub cluster: Option<ClusterId>,
    /// Newest committed revision that this peer knows of.
    pub committed: Option<Revision>,
    /// The newest revision that another leader has announced. This peer may not have it yet.
    pub announced: Option<Revision>,
    /// True if all electors have to agree, because this peer does not know of a committed revision. Afterwards, a
    /// majority is enough.
    pub needs_all_electors: bool,
    /// True if this peer is the leader and has committed something in its term, so that it accepts changes.
    pub takes_changes: bool,
    /// The last error while writing the election state. While there is one, this peer takes no part in elections.
    pub disk_failing: Option<Arc<str>>,
    /// Damaged files that were found at the start, as messages for operators.
    pub damage: Arc<[String]>,
    /// Peers of other clusters with the same name, with the ids of their clusters.
    pub strangers: Arc<[(PeerId, ClusterId)]>,
    /// The origin of the data folder, as it was at the start of the elector.
    pub origin: Arc<FolderOrigin>,
    /// True if the leader has committed another catalog than this peer, under the same revision or an earlier one.
    pub has_other_catalog: bool,
}

impl ElectionStatus {
    /// Returns the status before anything is known.
    pub fn new(now: Instant) -> Self {
        Self {
            leadership: Leadership::Nobody,
            since: now,
            term: Term::ZERO,
            memory: BallotMemory::Lost,
            electors: None,
            cluster: None,
            committed: None,
            announced: None,
            needs_all_electors: true,
            takes_changes: false,
            disk_failing: None,
            damage: Arc::default(),
            strangers: Arc::default(),
            origin: Arc::default(),
            has_other_catalog: false,
        }
    }

    /// Returns the term in which this peer is the leader and accepts changes; `None` if it is not.
    pub fn leads(&self) -> Option<Term> {
        match self.leadership {
            Leadership::Own { term, .. } if self.takes_changes => Some(term),
            _ => None,
        }
    }

    /// Returns the reason why this peer waits for the catalog of its cluster, although its data folder has one.
    pub fn disowned(&self) -> Option<&DisownReason> {
        if self.committed.is_some() {
            return None;
        }
        self.origin.disowned.as_ref()
    }

    /// Returns the leader, if one is known.
    pub fn leader<'a>(&'a self, own: &'a PeerId) -> Option<&'a PeerId> {
        match &self.leadership {
            Leadership::Nobody => None,
            Leadership::Other { leader, .. } => Some(leader),
            Leadership::Own { .. } => Some(own),
        }
    }

    /// Returns whether this peer has known no leader for a few seconds.
    pub fn is_leaderless(&self, own: &PeerId, now: Instant) -> bool {
        self.leader(own).is_none() && now.saturating_duration_since(self.since) > LEADERLESS_MAX
    }

    /// Returns whether this peer is cut off from the others: it has no leader, and no contact with a majority of the
    /// electors. Then it sees nodes differently from the others. An election with several rounds is no such case,
    /// however long it takes. `is_reachable` returns whether this peer has contact with another one.
    pub fn is_cut_off(&self, own: &PeerId, is_reachable: impl Fn(&PeerId) -> bool, now: Instant) -> bool {
        let electors = self.electors.iter().flat_map(Electors::iter);
        let reachable = electors
            .filter(|elector| *elector == own || is_reachable(elector))
            .count();
        self.is_leaderless(own, now) && reachable * 2 <= self.electors.as_ref().map_or(0, Electors::len)
    }
}

/// A value that is committed and on the disk of this peer.
#[derive(Clone, Debug, PartialEq)]
pub struct CommittedValue {
    /// Revision, hash and electors of the value.
    pub entry: EntryHeader,
    /// The committed value: the encoded catalog, and the results of earlier writes.
    pub value: Arc<ClusterValue>,
}

#[cfg(test)]
mod tests {
    use evenkeel_core::sys;

    use super::*;

    /// With the preset `wan`, an election with one split vote takes more than 3 s.
    #[test]
    fn a_peer_in_a_long_election_is_not_cut_off() {
        let begin = sys::now();
        let [own, fra, waw] = ["ams-1", "fra-1", "waw-1"].map(|id| id.parse::<PeerId>().unwrap());
        let electors = Electors::new([&own, &fra, &waw].map(PeerId::clone)).unwrap();
        let status = ElectionStatus {
            electors: Some(electors),
            ..ElectionStatus::new(begin)
        };
        let is_cut_off = |status: &ElectionStatus, reachable: &[&PeerId], seconds: u64| {
            status.is_cut_off(
                &own,
                |peer| reachable.contains(&peer),
                begin + Duration::from_secs(seconds),
            )
        };
        assert!(
            !is_cut_off(&status, &[&fra], 10),
            "two of three electors can elect a leader"
        );
        assert!(is_cut_off(&status, &[], 10));
        assert!(!is_cut_off(&status, &[], 3), "the contact was lost a moment ago");
        let leadership = Leadership::Other {
            leader: waw,
            term: Term::ZERO,
        };
        assert!(!is_cut_off(&ElectionStatus { leadership, ..status }, &[], 10));
    }
}
