//! Puts the problems of this peer together with those in the summaries of the others.

use std::collections::HashMap;

use evenkeel_cluster::state::State;
use evenkeel_core::model::{PeerId, Route, ServingSetup};

use super::causes::{cause_at_peer, describe_at_peers, describe_subject};
use super::listeners::PeerSetups;
use super::peer_summary::read_problem;
use super::peers::is_running;
use super::problem::{Problem, ProblemCode, Severity};

/// The problems of all peers. One that several peers have is listed for each of them.
#[derive(Debug, Default)]
pub struct ClusterProblems {
    /// The problems of this peer, and then those of the other running peers.
    pub current: Vec<Problem>,
    /// The last problems of peers that are lost or restart. Nobody knows whether they have ended.
    pub of_absent_peers: Vec<Problem>,
    /// True if a running peer has not looked for its problems yet.
    pub is_partial: bool,
}

impl ClusterProblems {
    /// Adds the problems of the other peers to those that this peer has found.
    pub fn new(mut own: Vec<Problem>, state: &State) -> Self {
        for problem in &mut own {
            if cause_at_peer(problem.code).is_some() {
                problem.peers = vec![state.members.own().id.clone()];
            }
        }

        let mut all = Self {
            current: own,
            of_absent_peers: Vec::new(),
            is_partial: state.report.summary.is_none(),
        };
        for row in state.peers.iter().filter(|row| !row.is_transient || is_running(row)) {
            let Some(summary) = &row.summary else {
                all.is_partial |= !row.is_transient && is_running(row) && row.level.is_some();
                continue;
            };

            let problems = summary.problems.iter().filter_map(|entry| read_problem(&row.id, entry));
            if is_running(row) {
                all.current.extend(problems);
            } else if !row.leaving || row.restarting {
                all.of_absent_peers.extend(problems);
            }
        }

        mark_total_outages(&mut all.current, state);
        all
    }

    /// Returns each current problem once, with all of its peers and unserved sites.
    pub fn merged(self) -> Vec<Problem> {
        let mut merged: Vec<Problem> = Vec::new();
        let mut positions: HashMap<String, usize> = HashMap::new();
        for problem in self.current {
            let position = *positions.entry(problem.key()).or_insert(merged.len());
            match merged.get_mut(position) {
                Some(first) if problem.is_remote => add_peer(first, problem),
                _ => merged.push(problem),
            }
        }
        merged
    }
}

/// Adds to a problem that another peer has it too.
fn add_peer(problem: &mut Problem, other: Problem) {
    let count = problem.unserved_count().max(other.unserved_count());
    problem.unserved.extend(other.unserved);
    problem.unserved.sort();
    problem.unserved.dedup();
    problem.more_unserved = count.saturating_sub(problem.unserved.len());

    problem.severity = problem.severity.min(other.severity);
    problem.health = problem.health.max(other.health);
    problem.peers.extend(other.peers);
    problem.peers.sort();
    problem.peers.dedup();

    if problem.is_remote
        && let Some(words) = describe_at_peers(problem.code, &problem.peers, &[describe_subject(problem)])
    {
        (problem.message, problem.advice) = words;
    }
}

/// Makes a problem critical if no peer serves one of its sites, whatever the cause is at each peer.
fn mark_total_outages(problems: &mut [Problem], state: &State) {
    // A peer without a summary may serve everything.
    let setups = PeerSetups::from_state(state);
    if setups.is_partial {
        return;
    }

    let routes = state.applied.catalog.routes();
    let mut failing_peers: HashMap<String, Vec<PeerId>> = HashMap::new();
    for problem in problems.iter() {
        for name in &problem.unserved {
            failing_peers
                .entry(name.clone())
                .or_default()
                .extend_from_slice(&problem.peers);
        }
    }

    for problem in problems
        .iter_mut()
        .filter(|problem| problem.severity == Severity::Warning)
    {
        let is_served_somewhere = |name: &String| {
            let mut others = setups
                .known
                .iter()
                .filter(|(peer, _)| !failing_peers[name].contains(peer));
            others.any(|(_, setup)| has_listener_for(setup, name, problem.code, routes))
        };
        if !problem.unserved.iter().all(is_served_somewhere) {
            problem.severity = Severity::Critical;
        }
    }
}

/// Returns true if a peer would get the clients that fail at another peer with this cause.
fn has_listener_for(setup: &ServingSetup, unserved: &str, cause: ProblemCode, routes: &[Route]) -> bool {
    if let Some(name) = unserved.strip_prefix("route ")
        && let Some(route) = routes.iter().find(|route| route.name.as_str() == name)
        && !route.when.listeners.is_empty()
    {
        return route
            .when
            .listeners
            .iter()
            .any(|listener| setup.has_listener(listener.as_str()));
    }

    match unserved.strip_prefix("listener ") {
        Some(name) => setup.has_listener(name),
        None if cause == ProblemCode::CertificateMissing => setup.has_https(),
        None => setup.has_http(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use evenkeel_cluster::catalog::AppliedCatalog;
    use evenkeel_cluster::election::Leadership;
    use evenkeel_cluster::gossip::PeerRow;
    use evenkeel_cluster::state::StateCell;
    use evenkeel_core::model::{Member, PeerState, Term};
    use evenkeel_core::sys;
    use serde_json::json;

    use super::*;
    use crate::problems::summarize_peer;

    /// Returns the state of a leader with one other peer. Both have an HTTP listener, and have published no problem.
    fn state_with(mut other: PeerRow) -> Arc<State> {
        let listener = json!({ "name": "web", "address": "0.0.0.0:80", "http": true, "https": false });
        let setup = serde_json::from_value(json!({ "listeners": [listener], "addresses": [] })).unwrap();
        let summary = Arc::new(summarize_peer(setup, &[]));
        other.summary = Some(Arc::clone(&summary));

        let own = Member {
            id: "ams".parse().unwrap(),
            region: "eu".parse().unwrap(),
        };
        let cell = StateCell::new(own, AppliedCatalog::default());
        cell.update(|state| {
            state.report.summary = Some(summary);
            state.peers = Arc::new(vec![other]);
            Arc::make_mut(&mut state.election).leadership = Leadership::Own {
                term: Term::ZERO,
                first: false,
            };
        });
        cell.load()
    }

    #[test]
    fn an_outage_is_critical_as_soon_as_the_last_serving_peer_announces_its_shutdown() {
        for (state, leaving, restarting, expected) in [
            (PeerState::Alive, false, false, Severity::Warning),
            (PeerState::Alive, true, false, Severity::Critical),
            (PeerState::Suspect, true, false, Severity::Critical),
            (PeerState::Dead, true, false, Severity::Critical),
            (PeerState::Dead, false, false, Severity::Critical),
            (PeerState::Alive, true, true, Severity::Warning),
            (PeerState::Dead, true, true, Severity::Warning),
        ] {
            let carrier = PeerRow {
                state,
                leaving,
                restarting,
                ..PeerRow::new("attic".parse().unwrap(), "192.0.2.1:7940".parse().unwrap(), sys::now())
            };
            let outage = Problem {
                unserved: vec!["nas.example".to_owned()],
                ..Problem::new(ProblemCode::PathMissing, "", "")
            };

            let problems = ClusterProblems::new(vec![outage], &state_with(carrier));
            assert_eq!(
                problems.current[0].severity, expected,
                "{state:?} {leaving} {restarting}"
            );
        }
    }
}
