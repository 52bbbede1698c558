//! The invariants that need no history: who votes, and what is left when all services have ended.

use evenkeel::model::PeerId;
use evenkeel_cluster::wire::BallotMemory;

use super::program::POOLS;
use crate::simulation::process::Process;
use crate::simulation::setup::peer_number;

/// Fails if a peer is transient and could vote, or takes a transient peer for an elector or for the leader.
pub(super) fn check_votes(process: &Process) -> Result<(), String> {
    let state = process.parts.context.state.load();
    if is_transient(&process.handles.id) && state.election.memory != BallotMemory::Lost {
        return Err("is transient, but has a ballot with which it can vote".to_owned());
    }

    if let Some(electors) = &state.election.electors
        && electors.iter().any(is_transient)
    {
        return Err(format!("has a transient peer among the electors {electors}"));
    }
    if let Some(leader) = state.leader().filter(|leader| is_transient(leader)) {
        return Err(format!("follows the transient peer {leader}"));
    }
    Ok(())
}

/// Describes what a peer has kept of any service, or of the peers that have ended.
pub(super) fn find_leftovers(process: &Process, ended: &[PeerId]) -> Vec<String> {
    let context = &process.parts.context;
    let state = context.state.load();
    let view = context.view.load();
    let mut leftovers = Vec::new();

    for pool in view.pools() {
        leftovers.push(format!(
            "the pool {} with {} nodes in its view",
            pool.settings().name,
            pool.nodes.len()
        ));
    }
    for pool in state.applied.catalog.pools() {
        leftovers.push(format!("the pool {} in its catalog", pool.name));
    }
    for instance in process.enter(|parts| parts.discovery.instances()) {
        leftovers.push(format!("the instance {}", instance.id));
    }

    let link = context.link.as_ref().expect("the peer is in a cluster");
    let links = process.enter(|_| link.known());
    for id in ended {
        if view.members().contains(id) || state.peers.iter().any(|row| row.id == *id) {
            leftovers.push(format!("the peer {id}"));
        }
        if links.peers.iter().any(|link| link.id == *id) {
            leftovers.push(format!("a link to {id}"));
        }
    }

    // Only ordinary peers have an API.
    if !is_transient(&process.handles.id) {
        for problem in process.problems() {
            let text = problem.to_string();
            if POOLS.iter().any(|pool| text.contains(*pool)) || ended.iter().any(|id| text.contains(id.as_str())) {
                leftovers.push(format!("the problem {text}"));
            }
        }
    }
    leftovers
}

/// Judges by the ids of the scenario, and not by what peers report.
fn is_transient(id: &PeerId) -> bool {
    peer_number(id).is_none()
}
