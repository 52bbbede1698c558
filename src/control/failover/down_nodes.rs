//! Nodes that are down: since when, and whether they can be moved or must be replaced.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use evenkeel_core::model::{AdminState, Node, NodeId, PlanKind, Pool, RegionName, Server, ServerId, Verdict};

use super::constraint::{PlanProposal, exceeds_move_limits, find_violation};
use super::facts::{Facts, counts_for_scaling};
use super::lost_nodes::LostNodes;
use super::started_nodes::is_stoppable;
use super::trigger::{LOAD_HIGH, VERDICT_DOWN};

/// Minimum time for which a node must be down before it is replaced, even if failover would move it earlier. A node
/// that restarts keeps its place.
const DOWN_FOR_MIN: Duration = Duration::from_secs(60);

/// Time after a failed stop in which the same node is not stopped again, in milliseconds. While a driver tries to stop
/// a node on a dead server, its region can have no other plan.
const RETRY_AFTER_MS: u64 = 3_600_000;

/// Nodes of pools with failover or scaling that are down.
#[derive(Debug, Default)]
pub(super) struct DownNodes {
    /// The nodes, each with the time since which it has been down.
    since: BTreeMap<NodeId, Instant>,
    /// Those of them that scaling started. Only these are replaced.
    started: BTreeSet<NodeId>,
    /// Servers that have just failed a probe, so that failover cannot move a node there.
    unreachable: BTreeSet<ServerId>,
}

impl DownNodes {
    /// Finds the nodes that are down now. `unreachable`: servers that have just failed a probe.
    pub(super) fn update_down_nodes<'s>(
        &mut self,
        unreachable: impl Iterator<Item = &'s ServerId>,
        facts: &Facts<'_>,
        now: Instant,
    ) {
        let is_down = |id: &&NodeId| facts.nodes.get(*id).is_some_and(|node| node.verdict == Verdict::Down);
        let before = std::mem::take(&mut self.since);
        let down = facts.nodes.keys().filter(is_down);
        self.since = down
            .map(|id| (id.clone(), before.get(id).copied().unwrap_or(now)))
            .collect();
        self.started = facts.managed.started.keys().filter(is_down).cloned().collect();
        self.unreachable = unreachable.cloned().collect();
    }

    /// Returns the ids of the started nodes that are down, however short.
    pub(super) fn ids(&self) -> impl Iterator<Item = &NodeId> {
        self.started.iter()
    }

    /// Returns the node that must stop before another one can start, and the time for which it has been down. `None`
    /// if the pool has fewer than `max_nodes`, or if none of its started nodes is down for good and can be stopped.
    pub(super) fn find_replaceable_node<'a>(
        &self,
        pool: &'a Pool,
        region: &RegionName,
        lost: &LostNodes,
        facts: &Facts<'_>,
        now: Instant,
    ) -> Option<(&'a Node, Duration)> {
        let nodes = pool
            .nodes
            .iter()
            .filter(|node| counts_for_scaling(node, region, facts) && !lost.contains(&node.id));
        let down = nodes.filter_map(|node| Some((node, self.time_down_for_good(node, pool, now)?)));
        // The replacement needs a server: another one, or the same one if the old container has ended.
        let replaceable = down.filter(|(node, _)| {
            node.admin == AdminState::Enabled
                && (has_other_server(node, pool, region, facts) || has_ended(node, pool, facts))
                && !has_failed_to_stop(&node.id, facts)
        });
        let longest_down = replaceable.max_by_key(|(_, down_for)| *down_for)?;

        is_at_max_nodes(pool, region, lost, facts).then_some(longest_down)
    }

    /// Counts the nodes of a pool in a region that are dead, and that failover cannot move.
    /// `lost`: nodes that are not counted.
    pub(super) fn count_ended_nodes(
        &self,
        pool: &Pool,
        region: &RegionName,
        lost: &LostNodes,
        facts: &Facts<'_>,
        now: Instant,
    ) -> u32 {
        let nodes = pool.nodes.iter().filter(|node| {
            counts_for_scaling(node, region, facts)
                && node.admin == AdminState::Enabled
                && !lost.contains(&node.id)
                && (self.has_ended_for_good(node, pool, region, facts, now)
                    || self.waits_for_move_limits(node, pool, lost, facts, now))
        });
        u32::try_from(nodes.count()).unwrap_or(u32::MAX)
    }

    /// Returns whether failover would move a node that is down, if it had not moved too often or too recently.
    fn waits_for_move_limits(
        &self,
        node: &Node,
        pool: &Pool,
        lost: &LostNodes,
        facts: &Facts<'_>,
        now: Instant,
    ) -> bool {
        let Some(failover) = pool.failover.as_ref().filter(|failover| failover.enabled) else {
            return false;
        };
        let is_due = self
            .since
            .get(&node.id)
            .is_some_and(|since| now >= *since + failover.down_for);
        // A move that has begun counts for the limits too.
        let is_moving = || facts.managed.plans.values().any(|plan| plan.node == node.id);
        let proposal = PlanProposal {
            plan: PlanKind::Move,
            node: Some(&node.id),
            pool,
            region: facts.region_of(node),
            driver: None,
            trigger: VERDICT_DOWN,
            ignores_limits: false,
            lost,
        };
        is_due && !is_moving() && exceeds_move_limits(&proposal, facts)
    }

    /// Returns whether the container of a node has ended for good, and failover cannot move the node.
    pub(super) fn has_ended_for_good(
        &self,
        node: &Node,
        pool: &Pool,
        region: &RegionName,
        facts: &Facts<'_>,
        now: Instant,
    ) -> bool {
        self.time_down_for_good(node, pool, now).is_some()
            && has_ended(node, pool, facts)
            && !self.can_be_moved(node, pool, region, facts)
    }

    /// Returns the time for which a started node has been down, if that is so long that it may be replaced.
    pub(super) fn time_down_for_good(&self, node: &Node, pool: &Pool, now: Instant) -> Option<Duration> {
        let down_for = pool
            .failover
            .as_ref()
            .map_or(Duration::ZERO, |failover| failover.down_for)
            .max(DOWN_FOR_MIN);
        let lasted = now.saturating_duration_since(*self.since.get(self.started.get(&node.id)?)?);
        (lasted >= down_for).then_some(lasted)
    }

    /// Returns whether failover can move a node to another server of its region.
    fn can_be_moved(&self, node: &Node, pool: &Pool, region: &RegionName, facts: &Facts<'_>) -> bool {
        pool.failover.as_ref().is_some_and(|failover| failover.enabled)
            && other_servers(node, pool, region, facts).any(|server| !self.unreachable.contains(&server.id))
    }
}

/// Returns whether only `max_nodes` prevents the start of a node.
fn is_at_max_nodes(pool: &Pool, region: &RegionName, lost: &LostNodes, facts: &Facts<'_>) -> bool {
    let start = PlanProposal {
        plan: PlanKind::Start,
        node: None,
        pool,
        region,
        driver: pool.scaling.as_ref().map(|scaling| &scaling.driver),
        trigger: LOAD_HIGH,
        ignores_limits: false,
        lost,
    };
    find_violation(&start, facts).is_some_and(|violation| violation.constraint == "max_nodes")
}

/// Returns whether another node could run elsewhere: on another server of the region, or without one.
fn has_other_server(node: &Node, pool: &Pool, region: &RegionName, facts: &Facts<'_>) -> bool {
    !facts.has_server_in(pool, region) || other_servers(node, pool, region, facts).next().is_some()
}

/// Returns the servers of a pool in a region on which a node does not run, without blacklisted ones.
fn other_servers<'a>(
    node: &Node,
    pool: &Pool,
    region: &RegionName,
    facts: &Facts<'a>,
) -> impl Iterator<Item = &'a Server> {
    facts.catalog.servers().iter().filter(move |server| {
        server.region == *region
            && server.admits(&pool.name)
            && node.server.as_ref() != Some(&server.id)
            && !facts.managed.is_blacklisted(&server.id, facts.wall_now_ms)
    })
}

/// Returns whether the driver of a node responds, and does not find the node at its address. A node that is down for
/// another reason may work again later, for example after a failure of the network.
fn has_ended(node: &Node, pool: &Pool, facts: &Facts<'_>) -> bool {
    let has_address = facts.nodes.get(&node.id).is_none_or(|node| node.has_address);
    !has_address && node.address.literal().is_some() && is_stoppable(node, pool, facts)
}

/// Returns whether a driver has recently failed to stop a node.
pub(super) fn has_failed_to_stop(node: &NodeId, facts: &Facts<'_>) -> bool {
    let failed_ms = facts.managed.failed_stop_ms(node);
    failed_ms.is_some_and(|failed_ms| facts.wall_now_ms.abs_diff(failed_ms) < RETRY_AFTER_MS)
}
