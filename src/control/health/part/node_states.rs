//! Reads and changes the state that the view has of each node.

use std::collections::HashMap;
use std::time::Instant;

use evenkeel_core::model::NodeKey;
use evenkeel_core::view::{PoolView, ViewCell};

use super::HealthChecks;
use crate::health::machine::SuspicionChange;
use crate::health::monitor::SavedNodeState;

/// Returns the observation and the addresses that the view has of each node.
pub(super) fn saved_node_states(view: &ViewCell) -> HashMap<NodeKey, SavedNodeState> {
    let view = view.load();
    let of_pool = |pool: &PoolView| {
        let states = pool.instances.with_nodes().iter().map(|node| {
            let machines = pool.instances.behind(node);
            let machines = machines.filter_map(|of| Some((of.to_instance()?, of.observation.clone()))).collect();
            let (observation, addresses) = (node.observation.clone(), node.addresses.clone());
            (node.key, SavedNodeState { observation, addresses, machines })
        });
        states.collect::<Vec<_>>()
    };
    view.pools().flat_map(|pool| of_pool(pool)).collect()
}

impl HealthChecks {
    pub(super) fn apply_suspicion(&self, node: NodeKey, suspicion: SuspicionChange, now: Instant) {
        let view = self.context.view.load();
        // The view may still have the old address of the node, or already a newer one.
        let Some((pool, node)) = view.node_by_key(node) else { return };
        let (id, name) = (&node.node.id, &pool.pool.name);
        let address = node.instance_address().map(tracing::field::display);
        match suspicion {
            SuspicionChange::Disproved | SuspicionChange::Reconnected => {
                if node.live.is_unresponsive() {
                    tracing::info!(node = %id, address, pool = %name, "Node responds again");
                }
                node.live.end_silence(now, suspicion == SuspicionChange::Disproved);
                if node.live.clear_suspicion() {
                    // Requests that wait for a free place may use this node now.
                    pool.live.wake_all();
                }
            }
            SuspicionChange::Raised => {
                node.live.suspect();
            }
            SuspicionChange::Silent => {
                node.live.suspect_silent();
            }
            SuspicionChange::Confirmed => {
                if node.live.confirm_silence(now) {
                    tracing::warn!(
                        node = %id, address, pool = %name,
                        "Node does not respond to requests, and failed a check; other nodes get its new requests"
                    );
                    // Requests of its sessions that wait for a free slot there may use other nodes now.
                    pool.live.wake_all();
                }
            }
        }
    }
}
