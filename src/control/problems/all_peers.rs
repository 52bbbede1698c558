//! Puts the problems of this peer together with those in the summaries of the others.

use std::collections::HashMap;

use evenkeel_cluster::state::State;
use evenkeel_core::model::{PeerId, PeerState, Route, ServingSetup};
use evenkeel_core::settings::CatalogLevel;

use super::causes::{cause_at_peer, describe_at_peers, describe_subject};
use super::listeners::PeerSetups;
use super::peer_summary::read_problem;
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
        for row in state.peers.iter().filter(|row| !row.is_transient) {
            let is_running = row.state != PeerState::Dead && !row.leaving;
            let Some(summary) = &row.summary else {
                all.is_partial |= is_running && row.level >= Some(CatalogLevel::V0_3);
                continue;
            };

            let problems = summary.problems.iter().filter_map(|entry| read_problem(&row.id, entry));
            if is_running {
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
