//! Finds the peers that the leader may make electors by itself. Pure.
//!
//! The leader must be able to dial such a peer, and the peer must not be a machine at home. Otherwise two peers behind
//! one router could get the majority.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use evenkeel_core::model::{PeerId, PeerState, PeerSummary, RegionName};

use crate::gossip::PeerRow;
use crate::state::State;

/// Time after the founding of a cluster in which a peer joins early.
const FOUNDING_PERIOD: Duration = Duration::from_secs(600);
/// Time between the first dials of a peer, while its user may still be opening a firewall.
const REDIAL_INTERVAL_MIN: Duration = Duration::from_secs(5);
/// Time between the dials of a peer that stays behind NAT.
const REDIAL_INTERVAL_MAX: Duration = Duration::from_secs(600);

/// Returns the living peers that do not vote, and whose setup allows it, in the order of their ids. This peer may be
/// among them. Only the leader knows which of them accept a dial.
pub fn elector_candidates(state: &State) -> Vec<&PeerId> {
    let Some(electors) = &state.election.electors else {
        return Vec::new();
    };
    let own = state.members.own();
    let is_private = |region: &RegionName| state.applied.catalog.is_private(region);

    // A cluster of private data centers needs three electors too. A machine at home has no listeners.
    let mut other_electors = state.peers.iter().filter(|row| electors.contains(&row.id));
    let has_private_elector = (electors.contains(&own.id) && is_private(&own.region))
        || other_electors.any(|row| row.region.as_ref().is_some_and(is_private));
    let may_vote = |region: &RegionName, summary: Option<&PeerSummary>| {
        !is_private(region) || (has_private_elector && summary.is_some_and(has_listeners))
    };

    let mut candidates = Vec::new();
    if may_vote(&own.region, state.report.summary.as_deref()) {
        candidates.push(&own.id);
    }
    for row in state
        .peers
        .iter()
        .filter(|row| row.state == PeerState::Alive && !row.is_transient)
    {
        if let Some(region) = &row.region
            && may_vote(region, row.summary.as_deref())
        {
            candidates.push(&row.id);
        }
    }

    candidates.retain(|id| !electors.contains(id) && !state.is_retired(id));
    candidates.sort_unstable();
    candidates
}

fn has_listeners(summary: &PeerSummary) -> bool {
    summary.setup.as_ref().is_none_or(|setup| !setup.listeners.is_empty())
}

/// Returns true if a peer that joins now is early. A clock that was set back by a day must not add a day to the period.
pub(super) fn is_founding_period(founded_at_ms: Option<u64>, wall_now_ms: u64) -> bool {
    founded_at_ms.is_some_and(|at_ms| Duration::from_millis(wall_now_ms.abs_diff(at_ms)) <= FOUNDING_PERIOD)
}

/// The fitness of a peer to become an elector by the leader's choice.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum ElectorFitness {
    /// The peer is no candidate, or has not accepted a dial.
    Unfit,
    /// The first dial of the peer has no result yet.
    Untested,
    /// The peer has accepted a dial.
    Fit,
}

/// The candidates that the leader has dialed: at most one entry for each peer that gossip knows.
#[derive(Debug, Default)]
pub(super) struct DialedCandidates(Vec<DialedCandidate>);

#[derive(Debug)]
struct DialedCandidate {
    id: PeerId,
    address: SocketAddr,
    incarnation: u64,
    first_dial_at: Instant,
    next_dial_at: Instant,
    fitness: ElectorFitness,
    has_joined_early: bool,
}

impl DialedCandidate {
    fn matches(&self, row: &PeerRow) -> bool {
        self.id == row.id && self.address == row.address
    }
}

impl DialedCandidates {
    /// Forgets the peers that are gone or have moved, and the failed dials of peers that were dying or restarting.
    pub(super) fn prune(&mut self, rows: &[PeerRow]) {
        self.0.retain(|dialed| {
            let Some(row) = rows.iter().find(|row| dialed.matches(row)) else {
                return false;
            };
            let is_same_process = row.incarnation == dialed.incarnation && row.state != PeerState::Dead;
            is_same_process || dialed.fitness == ElectorFitness::Fit
        });
    }

    /// Returns true if a candidate is to be dialed now, and records the attempt. `is_early` is true in the founding
    /// period.
    pub(super) fn start_dial(&mut self, row: &PeerRow, is_early: bool, now: Instant) -> bool {
        let Some(dialed) = self.0.iter_mut().find(|dialed| dialed.matches(row)) else {
            self.0.push(DialedCandidate {
                id: row.id.clone(),
                address: row.address,
                incarnation: row.incarnation,
                first_dial_at: now,
                next_dial_at: now + REDIAL_INTERVAL_MIN,
                fitness: ElectorFitness::Untested,
                has_joined_early: is_early,
            });
            return true;
        };
        if dialed.fitness == ElectorFitness::Fit || now < dialed.next_dial_at {
            return false;
        }

        let failing_for = now.saturating_duration_since(dialed.first_dial_at);
        dialed.next_dial_at = now + (failing_for / 4).clamp(REDIAL_INTERVAL_MIN, REDIAL_INTERVAL_MAX);
        true
    }

    /// Records the result of a dial. An earlier dial that times out late does not undo a success.
    pub(super) fn record_dial(&mut self, row: &PeerRow, is_accepted: bool) {
        let Some(dialed) = self.0.iter_mut().find(|dialed| dialed.matches(row)) else {
            return;
        };
        if is_accepted {
            dialed.fitness = ElectorFitness::Fit;
        } else if dialed.fitness == ElectorFitness::Untested {
            dialed.fitness = ElectorFitness::Unfit;
        }
    }

    /// Returns the result of the dials of a peer at its current address.
    pub(super) fn fitness(&self, row: &PeerRow) -> ElectorFitness {
        let dialed = self.0.iter().find(|dialed| dialed.matches(row));
        dialed.map_or(ElectorFitness::Unfit, |dialed| dialed.fitness)
    }

    /// Returns true if a peer was a candidate in the founding period. It then counts as a seed, so that a cluster with
    /// one seed address survives the loss of its founder.
    pub(super) fn has_joined_early(&self, row: &PeerRow) -> bool {
        self.0
            .iter()
            .any(|dialed| dialed.has_joined_early && dialed.matches(row))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use evenkeel_core::model::{Catalog, Electors, Member};
    use evenkeel_core::sys;

    use super::*;
    use crate::catalog::{AppliedCatalog, advise_more_electors};
    use crate::state::StateCell;

    fn row(id: &str, region: &str) -> PeerRow {
        PeerRow {
            region: Some(region.parse().unwrap()),
            ..PeerRow::new(id.parse().unwrap(), "192.0.2.1:7940".parse().unwrap(), sys::now())
        }
    }

    /// Returns the state of the peer `own` in a cluster whose only elector is `a`, and whose region `home` is private.
    fn state_at(own: &str, region: &str, rows: &[PeerRow]) -> Arc<State> {
        let own = Member {
            id: own.parse().unwrap(),
            region: region.parse().unwrap(),
        };
        let mut catalog = Catalog::default();
        catalog.make_private(&"home".parse().unwrap());

        let cell = StateCell::new(own, AppliedCatalog::from_file(Arc::default(), Arc::new(catalog)));
        cell.update(|state| {
            state.peers = Arc::new(rows.to_vec());
            Arc::make_mut(&mut state.election).electors = Some(Electors::alone("a".parse().unwrap()));
        });
        cell.load()
    }

    fn candidate_ids(state: &State) -> Vec<&str> {
        elector_candidates(state).into_iter().map(PeerId::as_str).collect()
    }

    #[test]
    fn machines_at_home_are_no_candidates_and_are_not_advised() {
        let rows = [row("a", "eu"), row("c", "home"), row("d", "us"), row("e", "eu")];
        let state = state_at("b", "home", &rows);
        assert_eq!(candidate_ids(&state), ["d", "e"]);

        let advice = advise_more_electors(&state).unwrap();
        assert!(advice.ends_with("add d`, then `evenkeel electors add e`."), "{advice}");
        assert_eq!(advise_more_electors(&state_at("b", "home", &rows[..3])), None);
    }

    #[test]
    fn private_peers_with_listeners_are_candidates_only_beside_a_private_elector() {
        let mut rows = [
            row("serving", "home"),
            row("carrying", "home"),
            row("dead", "us"),
            row("transient", "us"),
        ];
        let listener = r#"{"name":"web","address":"0.0.0.0:80","http":true,"https":false}"#;
        for (peer, listeners) in rows.iter_mut().zip([listener, ""]) {
            let summary = format!(r#"{{"setup":{{"listeners":[{listeners}]}}}}"#);
            peer.summary = Some(Arc::new(serde_json::from_str(&summary).unwrap()));
        }
        rows[2].state = PeerState::Dead;
        rows[3].is_transient = true;

        assert_eq!(candidate_ids(&state_at("a", "eu", &rows)), [""; 0]);
        assert_eq!(candidate_ids(&state_at("a", "home", &rows)), ["serving"]);
    }

    #[test]
    fn the_founding_period_lasts_ten_minutes() {
        let founded = Some(1_000_000);
        assert!(is_founding_period(founded, 1_600_000));
        assert!(!is_founding_period(founded, 1_600_001));
        assert!(is_founding_period(founded, 999_000), "the clock was corrected");
        assert!(!is_founding_period(founded, 0), "the clock is wrong");
        assert!(!is_founding_period(None, 0), "version 0.2 founded the cluster");
    }

    #[test]
    fn a_peer_behind_nat_is_dialed_rarely_until_it_restarts() {
        let mut rows = [row("b", "eu")];
        let mut dialed = DialedCandidates::default();
        let start = sys::now();

        let mut seconds = Vec::new();
        for second in 0..7_200 {
            if dialed.start_dial(&rows[0], false, start + Duration::from_secs(second)) {
                dialed.record_dial(&rows[0], false);
                seconds.push(second);
            }
        }
        assert_eq!(seconds[..3], [0, 5, 10]);
        assert_eq!(seconds.iter().filter(|second| **second >= 3_600).count(), 6);
        assert_eq!(dialed.fitness(&rows[0]), ElectorFitness::Unfit);

        rows[0].incarnation += 1;
        dialed.prune(&rows);
        assert!(dialed.start_dial(&rows[0], false, start + Duration::from_secs(7_200)));
        assert_eq!(dialed.fitness(&rows[0]), ElectorFitness::Untested);
    }

    #[test]
    fn an_accepted_dial_counts_until_the_address_changes() {
        let mut rows = [row("b", "eu")];
        let mut dialed = DialedCandidates::default();
        assert!(dialed.start_dial(&rows[0], true, sys::now()));
        dialed.record_dial(&rows[0], true);

        rows[0].incarnation += 1;
        dialed.prune(&rows);
        assert!(!dialed.start_dial(&rows[0], false, sys::now() + REDIAL_INTERVAL_MAX));
        assert_eq!(dialed.fitness(&rows[0]), ElectorFitness::Fit);
        assert!(dialed.has_joined_early(&rows[0]));

        rows[0].address.set_port(7_950);
        assert_eq!(dialed.fitness(&rows[0]), ElectorFitness::Unfit);
        dialed.prune(&rows);
        assert!(dialed.0.is_empty());
    }
}
