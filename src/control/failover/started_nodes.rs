//! The nodes that scaling started: which one has to stop first, and whether it can be stopped now.

use evenkeel_core::model::{AdminState, DriverName, Node, NodeId, PlanId, Pool, RegionName};

use super::constraint::{find_owner, find_unavailable_owner};
use super::down_nodes::has_failed_to_stop;
use super::facts::Facts;

/// Returns the node to stop when a pool needs fewer: the one that scaling started last, without those that an operator
/// has taken out. Nodes whose peer responds come first, because no other peer can stop them, and then unusable ones.
/// Nodes that a driver has just failed to stop come last.
pub(super) fn select_node_to_stop<'a>(pool: &'a Pool, region: &RegionName, facts: &Facts<'_>) -> Option<&'a Node> {
    let started = started_nodes(pool, region, facts);
    let can_stop = |node: &Node| is_stoppable(node, pool, facts) && !has_failed_to_stop(&node.id, facts);
    started
        .max_by_key(|(node, plan_id)| {
            let must_go = facts.runs_at_retired_peer(&node.id);
            (can_stop(node), must_go, !is_usable(node, facts), *plan_id)
        })
        .map(|(node, _)| node)
}

/// Returns the nodes that scaling started in a region, each with the plan that started it, without those that an
/// operator has taken out.
pub(super) fn started_nodes<'a>(
    pool: &'a Pool,
    region: &RegionName,
    facts: &Facts<'_>,
) -> impl Iterator<Item = (&'a Node, PlanId)> {
    let is_listed = move |node: &&Node| facts.region_of(node) == region && node.admin == AdminState::Enabled;
    pool.nodes
        .iter()
        .filter(is_listed)
        .filter_map(move |node| Some((node, facts.managed.started.get(&node.id)?.plan_id)))
}

/// Returns whether the peer that runs a started node can stop it now.
pub(super) fn is_stoppable(node: &Node, pool: &Pool, facts: &Facts<'_>) -> bool {
    let driver = find_stop_driver(&node.id, pool, facts);
    driver.is_some_and(|driver| find_unavailable_owner(&node.id, driver, facts).is_none())
}

pub(super) fn is_usable(node: &Node, facts: &Facts<'_>) -> bool {
    facts.nodes.get(&node.id).is_some_and(|facts| facts.is_usable)
}

/// Returns the driver that can stop a started node: the one that started it. If the peer that runs the node does not
/// have this driver any more, it was renamed, and the pool's current one is used.
pub(super) fn find_stop_driver<'a>(id: &NodeId, pool: &'a Pool, facts: &Facts<'a>) -> Option<&'a DriverName> {
    let may_exist = |driver: &DriverName| {
        let owner = find_owner(id, driver, facts).and_then(|owner| facts.executors.get(&owner));
        owner.is_none_or(|owner| owner.drivers.contains_key(driver) || owner.failing.contains_key(driver))
    };
    let started_by = facts
        .managed
        .started
        .get(id)
        .and_then(|started| started.driver.as_ref());
    let current = pool.scaling.as_ref().map(|scaling| &scaling.driver);
    started_by.filter(|driver| may_exist(driver)).or(current)
}
