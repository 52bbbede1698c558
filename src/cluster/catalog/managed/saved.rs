//! The part of the managed state that decides where traffic goes, as a backup saves it and a restore adds it.

use std::collections::BTreeMap;

use evenkeel_core::model::{NodeId, PlanKind, RegionName, ServerId, ShiftKind};
use serde::{Deserialize, Serialize};

use super::{ManagedServer, ManagedShift, ManagedState, NodeContainer, NodeMove, StartedNode};
use crate::catalog::write::CatalogWrite;

/// What operators and the cluster have changed about nodes, servers and regions. It has no plans and no alerts: a new
/// leader finds out by itself what has failed.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default)]
pub struct SavedRuntimeState {
    /// Nodes that an operator drains.
    pub drains: BTreeMap<NodeId, SavedDrain>,
    /// Nodes that have another server or address than users wrote.
    pub moves: BTreeMap<NodeId, NodeMove>,
    /// Nodes that the cluster started.
    pub started: BTreeMap<NodeId, StartedNode>,
    /// Containers of nodes. Their addresses may belong to others by now, so a driver has to confirm them.
    pub containers: BTreeMap<NodeId, NodeContainer>,
    /// Servers to which no node may move.
    pub blacklist: BTreeMap<ServerId, ManagedServer>,
    /// Regions whose traffic an operator has shifted.
    pub shifts: BTreeMap<RegionName, ManagedShift>,
}

/// The drain of a node, without its revision, which means nothing in another cluster.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct SavedDrain {
    /// Timeout for active requests, in milliseconds. `None`: no timeout.
    pub timeout_ms: Option<u64>,
    /// True if the node was discovered, so that the drain stays while the node is missing.
    pub discovered: bool,
}

impl SavedRuntimeState {
    /// Returns true if a restore would have nothing to add.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl ManagedState {
    /// Returns what a backup saves of this state.
    pub fn save(&self) -> SavedRuntimeState {
        // No plan goes on after a restore, so a move counts as done once requests go to its new address.
        let mut settled = self.clone();
        for (id, plan) in &self.plans {
            if plan.kind == PlanKind::Move && plan.uses_new_address() {
                settled.record_move(*id, plan, plan.to.clone());
            }
        }
        settled.shifts.retain(|_, shift| shift.kind == ShiftKind::Operator);

        let mut saved = SavedRuntimeState {
            started: settled.started,
            containers: settled.containers,
            blacklist: settled.servers,
            shifts: settled.shifts,
            ..SavedRuntimeState::default()
        };
        for (id, node) in settled.nodes {
            if node.is_draining() {
                let drain = SavedDrain {
                    timeout_ms: node.drain_timeout_ms,
                    discovered: node.discovered,
                };
                saved.drains.insert(id.clone(), drain);
            }
            if let Some(moved) = node.moved {
                saved.moves.insert(id, moved);
            }
        }
        saved
    }

    /// Adds the entries of a backup. Those that this state has already are newer, and stay.
    pub(in super::super) fn restore(&mut self, saved: &SavedRuntimeState, revision: u64, write: &CatalogWrite) {
        for (id, drain) in &saved.drains {
            let node = self.nodes.entry(id.clone()).or_default();
            if !node.is_draining() {
                node.discovered = drain.discovered;
                self.drain(id, drain.timeout_ms, revision, write);
            }
        }

        for (id, moved) in &saved.moves {
            let node = self.nodes.entry(id.clone()).or_default();
            node.moved.get_or_insert_with(|| moved.clone());
        }

        for (region, shift) in &saved.shifts {
            self.shifts.entry(region.clone()).or_insert_with(|| ManagedShift {
                begun: revision,
                ..shift.clone()
            });
        }

        add_missing(&mut self.started, &saved.started);
        add_missing(&mut self.containers, &saved.containers);
        add_missing(&mut self.servers, &saved.blacklist);
    }
}

fn add_missing<K: Clone + Ord, V: Clone>(entries: &mut BTreeMap<K, V>, saved: &BTreeMap<K, V>) {
    for (key, value) in saved {
        entries.entry(key.clone()).or_insert_with(|| value.clone());
    }
}
