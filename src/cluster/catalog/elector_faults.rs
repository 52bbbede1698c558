//! Finds faults of the electors, as texts for users.

use evenkeel_core::model::{Electors, PeerId, PeerState};

use super::elector_candidates::elector_candidates;
use crate::election::ElectionStatus;
use crate::gossip::{PeerRow, leader_known_elsewhere};
use crate::state::State;
use crate::wire::BallotMemory;

/// Number of electors from which on the loss of one does no harm.
pub(super) const ELECTORS_MIN: usize = 3;

/// Returns a warning with the remedy if there are fewer than three electors although enough candidates are running.
pub fn advise_more_electors(state: &State) -> Option<String> {
    describe_additions(state.election.electors.as_ref()?, &elector_candidates(state))
}

fn describe_additions(electors: &Electors, others: &[&PeerId]) -> Option<String> {
    let missing_count = ELECTORS_MIN.saturating_sub(electors.len());
    if missing_count == 0 || others.len() < missing_count {
        return None;
    }

    let commands: Vec<String> = others
        .iter()
        .take(missing_count)
        .map(|id| format!("`evenkeel electors add {id}`"))
        .collect();
    let names: Vec<&str> = electors.iter().map(PeerId::as_str).collect();
    let (are_electors, any_elector) = if names.len() == 1 {
        ("is an elector", "it")
    } else {
        ("are electors", "one of them")
    };
    Some(format!(
        "Only {} {are_electors}: while {any_elector} is down, failover and changes are unavailable. Run {}.",
        names.join(" and "),
        commands.join(", then ")
    ))
}

/// Returns the electors that are running but do not vote, because they lost their record of votes. In a new cluster,
/// there was none.
pub fn electors_without_votes(own: &PeerId, status: &ElectionStatus, rows: &[PeerRow]) -> Vec<PeerId> {
    let is_new_cluster = status.committed.is_none() && rows.iter().all(|row| row.catalog.is_none());
    if is_new_cluster {
        return Vec::new();
    }

    let memory_of = |id: &PeerId| {
        if id == own {
            return Some(status.memory);
        }
        let row = rows.iter().find(|row| row.id == *id && row.state != PeerState::Dead)?;
        row.election.as_ref().map(|report| report.memory)
    };
    let electors = status.electors.iter().flat_map(Electors::iter);
    electors
        .filter(|id| memory_of(id) == Some(BallotMemory::Lost))
        .cloned()
        .collect()
}

/// Returns the leader that another peer knows, although this one does not, as a text with the remedy.
pub fn describe_leader_elsewhere(own: &PeerId, rows: &[PeerRow]) -> Option<String> {
    let leader = leader_known_elsewhere(own, rows)?;
    Some(format!(
        "{leader} is the leader, and this peer does not hear from it; check the network between them"
    ))
}

/// Returns the reason why an operator must not remove this elector on one peer only; `None` if it is lost, as far as
/// this peer can know.
pub fn reason_to_keep_elector(own: &PeerId, elector: &PeerId, rows: &[PeerRow]) -> Option<String> {
    if let Some(elsewhere) = describe_leader_elsewhere(own, rows) {
        return Some(format!(
            "there is a leader; use `evenkeel electors remove` instead of `forget`: {elsewhere}"
        ));
    }

    let row = rows
        .iter()
        .find(|row| row.id == *elector && row.state != PeerState::Dead)?;
    let has_lost_votes = row
        .election
        .as_ref()
        .is_some_and(|report| report.memory == BallotMemory::Lost);
    (!has_lost_votes).then(|| {
        format!("{elector} is running and can vote, so it is not lost; check the network between the electors")
    })
}

#[cfg(test)]
mod tests {
    use evenkeel_core::model::Revision;
    use evenkeel_core::sys;

    use super::*;
    use crate::gossip::ElectionReport;

    /// Returns peers with their state, and what they published: nothing, as peers of earlier releases, or their ballot
    /// and leader.
    fn rows(peers: &[(&str, PeerState, &str)]) -> Vec<PeerRow> {
        let row = |(id, state, published): &(&str, PeerState, &str)| {
            let row = PeerRow::new(id.parse().unwrap(), "192.0.2.1:7940".parse().unwrap(), sys::now());
            PeerRow {
                state: *state,
                election: ElectionReport::parse(published),
                ..row
            }
        };
        peers.iter().map(row).collect()
    }

    fn id(text: &str) -> PeerId {
        text.parse().unwrap()
    }

    const ALIVE: PeerState = PeerState::Alive;
    const SUSPECT: PeerState = PeerState::Suspect;
    const DEAD: PeerState = PeerState::Dead;

    #[test]
    fn an_elector_is_forgotten_only_if_it_is_lost_and_nobody_knows_a_leader() {
        for (peers, reason) in [
            (
                &[("fra", DEAD, "complete fra"), ("waw", DEAD, "complete fra")][..],
                None,
            ),
            (&[("waw", DEAD, "complete")], None),
            (&[("fra", DEAD, ""), ("nas", ALIVE, "complete ams")], None),
            (&[("fra", ALIVE, "lost"), ("waw", ALIVE, "lost")], None),
            (
                &[("fra", ALIVE, "complete"), ("waw", DEAD, "")],
                Some("fra is running and can vote"),
            ),
            (
                &[("fra", SUSPECT, ""), ("waw", DEAD, "")],
                Some("fra is running and can vote"),
            ),
            (
                &[("fra", DEAD, ""), ("waw", ALIVE, "complete fra")],
                Some("fra is the leader"),
            ),
            (
                &[("fra", ALIVE, "lost"), ("waw", SUSPECT, "complete lon")],
                Some("lon is the leader"),
            ),
        ] {
            let found = reason_to_keep_elector(&id("ams"), &id("fra"), &rows(peers));
            assert_eq!(found.is_some(), reason.is_some(), "{peers:?}: {found:?}");
            assert!(
                found.unwrap_or_default().contains(reason.unwrap_or_default()),
                "{peers:?}"
            );
        }
    }

    #[test]
    fn too_few_electors_are_reported_with_the_commands_that_add_others() {
        let peers = ["ams", "fra", "lon", "waw"].map(id);
        for (electors, running, commands) in [
            (
                &["ams"][..],
                3,
                "Run `evenkeel electors add fra`, then `evenkeel electors add lon`.",
            ),
            (
                &["fra"],
                3,
                "Run `evenkeel electors add ams`, then `evenkeel electors add lon`.",
            ),
            (&["ams", "lon"], 3, "Run `evenkeel electors add fra`."),
            (&["ams"], 1, ""),
            (&["ams", "fra", "lon"], 3, ""),
        ] {
            let list = Electors::new(electors.iter().map(|elector| id(elector))).unwrap();
            let others: Vec<&PeerId> = peers[..=running].iter().filter(|peer| !list.contains(peer)).collect();
            let warning = describe_additions(&list, &others).unwrap_or_default();
            assert!(
                warning.ends_with(commands) && warning.is_empty() == commands.is_empty(),
                "{electors:?}: {warning}"
            );
        }
    }

    #[test]
    fn electors_without_votes_are_named_once_the_cluster_has_a_catalog() {
        let status = ElectionStatus::new(sys::now());
        let electors = Electors::new(["ams", "fra", "lon", "waw"].map(id)).unwrap();
        let new = ElectionStatus {
            electors: Some(electors),
            ..status.clone()
        };
        let peers = rows(&[
            ("fra", ALIVE, "lost ams"),
            ("lon", ALIVE, "complete"),
            ("waw", DEAD, "lost"),
            ("x", ALIVE, "lost"),
        ]);
        assert_eq!(electors_without_votes(&id("ams"), &new, &peers), []);
        let running = ElectionStatus {
            committed: Revision::new(3),
            ..new
        };
        assert_eq!(
            electors_without_votes(&id("ams"), &running, &peers),
            [id("ams"), id("fra")]
        );
        let running = ElectionStatus {
            memory: BallotMemory::Whole,
            ..running
        };
        assert_eq!(electors_without_votes(&id("ams"), &running, &peers), [id("fra")]);
    }
}
