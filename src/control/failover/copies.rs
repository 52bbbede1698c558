//! Second copies of nodes. If a machine is cut off, another peer moves its node, and the machine returns, the node runs
//! twice. The record of its container in the catalog has the former peer, which then gets an order to stop the node.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use evenkeel_core::model::{DriverName, Node, NodeId, PeerId, Pool};
use evenkeel_driver::{ContainerAddresses, DriverAction, Effect};

use super::container_addresses::had_recent_plan;
use super::facts::Facts;
use super::machine::Machine;
use super::output::Output;
use super::plan_steps::make_effect_without_plan;

/// Time for which a peer must have run a copy before it gets the order to stop it. Until then, it may be the only
/// container of the node, whose new address is not in the catalog yet.
const COPY_AGE_MIN: Duration = Duration::from_secs(10);
/// Time after which a peer gets the same order again, if it still runs the copy.
const STOP_AGAIN_AFTER: Duration = Duration::from_secs(20);

/// The time of the next order to stop each copy, by the node and the peer that runs the copy.
pub(super) type StopOrders = BTreeMap<(NodeId, PeerId), Instant>;

impl Machine {
    /// Orders peers to stop their leftover copies of nodes that have moved to another peer. The first order is due
    /// after [`COPY_AGE_MIN`], and is repeated for as long as the copy runs.
    pub(super) fn stop_copies(&mut self, facts: &Facts<'_>, now: Instant, out: &mut Vec<Output>) {
        // The loop refills `stop_orders`, so copies that have disappeared are forgotten.
        let previous_due_times = std::mem::take(&mut self.stop_orders);
        let recent_plans = self.containers.find_recent_plans(facts, now);
        for (id, container) in &facts.managed.containers {
            if container.former.is_empty() {
                continue;
            }
            let Some((pool, node)) = facts.node(id) else { continue };
            if !was_moved_to(&container.executor, id, facts) {
                continue;
            }

            // Just after a plan, the report of a peer may still have the container that the plan has replaced.
            let may_report_be_outdated = had_recent_plan(node, &recent_plans, facts);
            for (peer, driver) in &container.former {
                let key = (id.clone(), peer.clone());
                let Some(copy) = find_copy(id, peer, facts) else {
                    continue;
                };
                let due_at = previous_due_times.get(&key).copied().unwrap_or(now + COPY_AGE_MIN);
                if now < due_at || may_report_be_outdated {
                    self.stop_orders.insert(key, due_at);
                    continue;
                }

                let effect = make_stop_effect(pool, node, copy, facts);
                self.stop_orders.insert(key, now + STOP_AGAIN_AFTER);
                out.push(Output::StopCopy {
                    executor: peer.clone(),
                    driver: driver.clone(),
                    effect,
                });
            }
        }
    }
}

/// Creates the request that asks a driver to stop a copy of a node.
fn make_stop_effect(pool: &Pool, node: &Node, copy: &ContainerAddresses, facts: &Facts<'_>) -> Effect {
    let address = copy.published.first().map(ToString::to_string);
    make_effect_without_plan(DriverAction::Stop, pool, node, address, facts)
}

/// Returns the peers that may still run a node although a driver has moved it to `executor`, each with its driver.
pub(super) fn find_former_peers(id: &NodeId, executor: &PeerId, facts: &Facts<'_>) -> BTreeMap<PeerId, DriverName> {
    if !was_moved_to(executor, id, facts) {
        return BTreeMap::new();
    }
    let Some(record) = facts.managed.containers.get(id) else {
        return BTreeMap::new();
    };

    let mut former = record.former.clone();
    former.insert(record.executor.clone(), record.driver.clone());
    former.retain(|peer, driver| {
        let cannot_report_copy = || {
            facts
                .executors
                .get(peer)
                .is_none_or(|executor| executor.failing.contains_key(driver))
        };
        peer != executor && (find_copy(id, peer, facts).is_some() || cannot_report_copy())
    });
    former
}

/// Returns whether a driver of this peer got the node by a move to another server. Otherwise users may run the node on
/// several machines, or its container only has a new address.
fn was_moved_to(executor: &PeerId, id: &NodeId, facts: &Facts<'_>) -> bool {
    let moved = facts.managed.nodes.get(id).and_then(|managed| managed.moved.as_ref());
    moved.is_some_and(|moved| moved.executor.as_ref() == Some(executor) && moved.server != moved.from)
}

/// Returns where a peer runs a node, if that is not the address of the node. Several peers may reach the same engine.
fn find_copy<'f>(id: &NodeId, peer: &PeerId, facts: &'f Facts<'_>) -> Option<&'f ContainerAddresses> {
    let address = facts.node(id)?.1.address.literal()?;
    let (_, location) = facts.locations.get(id)?.iter().find(|(at, _)| at == peer)?;
    (!location.owns_address(address)).then_some(location)
}
