//! Started nodes that are down for good, and that nobody can stop, because their peer does not respond. They do not
//! count for scaling, so that another peer can start a node in their place.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use evenkeel_cluster::catalog::Plan;
use evenkeel_core::model::{Node, NodeId, PlanKind, Pool, RegionName};

use super::down_nodes::DownNodes;
use super::facts::{Facts, counts_for_scaling};
use super::started_nodes::is_stoppable;

/// Time for which the peer of a node must not respond until the node is lost. A new leader may not have heard from all
/// peers yet.
const SILENT_FOR: Duration = Duration::from_secs(10);

/// The lost nodes, as the current leader sees them.
#[derive(Debug, Default)]
pub(super) struct LostNodes {
    /// Nodes that are down, each with the time since which its peer has not responded.
    silent_since: BTreeMap<NodeId, Instant>,
    lost: BTreeSet<NodeId>,
}

impl LostNodes {
    /// Finds the nodes that are lost now.
    pub(super) fn update_lost_nodes(&mut self, down: &DownNodes, facts: &Facts<'_>, now: Instant) {
        let before = std::mem::take(&mut self.silent_since);
        self.lost.clear();
        for (pool, node) in down.ids().filter_map(|id| facts.node(id)) {
            if !has_unavailable_owner(node, pool, facts) {
                continue;
            }
            let since = before.get(&node.id).copied().unwrap_or(now);
            self.silent_since.insert(node.id.clone(), since);
            if now.saturating_duration_since(since) >= SILENT_FOR && down.time_down_for_good(node, pool, now).is_some()
            {
                self.lost.insert(node.id.clone());
            }
        }
    }

    /// Returns whether a node is lost.
    pub(super) fn contains(&self, node: &NodeId) -> bool {
        self.lost.contains(node)
    }

    /// Counts the nodes that a pool has in a region, without lost ones.
    pub(super) fn count_remaining(&self, pool: &Pool, region: &RegionName, facts: &Facts<'_>) -> u32 {
        count_included_nodes(pool, region, facts, |node| !self.contains(node))
    }

    /// Counts the nodes that a pool has in a region, without those that are lost or may turn out to be. A new leader
    /// does not know yet which nodes the one before it has replaced.
    pub(super) fn count_surely_remaining(&self, pool: &Pool, region: &RegionName, facts: &Facts<'_>) -> u32 {
        count_included_nodes(pool, region, facts, |node| !self.silent_since.contains_key(node))
    }
}

fn count_included_nodes(
    pool: &Pool,
    region: &RegionName,
    facts: &Facts<'_>,
    is_included: impl Fn(&NodeId) -> bool,
) -> u32 {
    let nodes = pool
        .nodes
        .iter()
        .filter(|node| counts_for_scaling(node, region, facts) && is_included(&node.id));
    u32::try_from(nodes.count()).unwrap_or(u32::MAX)
}

/// Returns whether the peer that runs a node cannot be asked to stop it. While the outcome of the start is unknown, the
/// node may still come up, so it counts.
fn has_unavailable_owner(node: &Node, pool: &Pool, facts: &Facts<'_>) -> bool {
    let is_start = |plan: &Plan| plan.node == node.id && plan.kind == PlanKind::Start;
    pool.scaling.is_some() && !is_stoppable(node, pool, facts) && !facts.managed.plans.values().any(is_start)
}
