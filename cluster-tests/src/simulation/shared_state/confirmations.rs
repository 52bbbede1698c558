//! What the response to a change of a shared entry says about the disks of the peers.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;

use super::World;
use crate::simulation::process::Process;
use crate::simulation::setup::{peer_id, peer_number};

/// The peers that have confirmed that a change is on their disks, each with the time of the request.
#[derive(Default)]
pub(super) struct Confirmations(BTreeMap<usize, Duration>);

impl Confirmations {
    /// Reads a successful response. `members`: the peers that were alive throughout the request.
    pub(super) fn from_response(body: &Value, members: &[usize], began: Duration) -> Self {
        // The warnings name the peers whose disks are full.
        let unconfirmed = format!("{} {}", body["unreached"], body["warnings"]);
        let confirmed = members
            .iter()
            .filter(|&&peer| !unconfirmed.contains(peer_id(peer).as_str()));
        Self(confirmed.map(|&peer| (peer, began)).collect())
    }

    pub(super) fn add(&mut self, other: &Self) {
        self.0.extend(&other.0);
    }

    pub(super) fn is_on_disk(&self, world: &World<'_>, peer: usize) -> bool {
        self.0
            .get(&peer)
            .is_some_and(|since| !world.peers.was_wiped_since(peer, *since))
    }
}

/// Returns the peers that are alive for a process.
pub(super) fn members_of(process: &Process) -> Vec<usize> {
    let state = process.parts.context.state.load();
    state
        .members
        .iter()
        .filter_map(|member| peer_number(&member.id))
        .collect()
}
