//! Stops nodes that are too many: a lost node was replaced and has returned, or `max_nodes` was lowered.

use std::time::Instant;

use evenkeel_core::model::{FailoverMode, Node, PlanKind, Pool, RegionName, Verdict};

use super::facts::Facts;
use super::machine::Machine;
use super::output::Output;
use super::scale::{ScaledPool, is_cooldown_over, scaling_request};
use super::started_nodes::{is_stoppable, is_usable, started_nodes};
use super::trigger::{PlanReason, SURPLUS, VERDICT_DOWN};

impl Machine {
    /// Stops one of the started nodes if a pool has more than `max_nodes` in a region. A node that is down stops at
    /// once, and any other one is drained after `cooldown_in`.
    pub(super) fn stop_surplus_node(
        &mut self,
        scaled: ScaledPool<'_>,
        facts: &Facts<'_>,
        now: Instant,
        out: &mut Vec<Output>,
    ) {
        let ScaledPool {
            pool, region, scaling, ..
        } = scaled;
        let count = self.lost.count_surely_remaining(pool, region, facts);
        if count <= scaling.max_nodes {
            return;
        }

        let Some(node) = self.select_surplus_node(pool, region, facts) else {
            return;
        };

        let is_down = facts
            .nodes
            .get(&node.id)
            .is_some_and(|node| node.verdict == Verdict::Down);
        let plans = [PlanKind::Start, PlanKind::Stop];
        if !is_down && !is_cooldown_over(pool, region, scaling.cooldown_in, &plans, facts) {
            return;
        }

        let (trigger, mode) = if is_down {
            (VERDICT_DOWN, FailoverMode::Immediate)
        } else {
            (SURPLUS, FailoverMode::Graceful)
        };
        let evidence = format!(
            "the pool has {count} nodes in the region, and max_nodes is {}",
            scaling.max_nodes
        );
        let reason = PlanReason::new(trigger, evidence);
        let mut request = scaling_request(PlanKind::Stop, Some(node), pool, region, reason);
        request.mode = Some(mode);
        self.request_plan(&request, facts, now, out);
    }

    /// Selects a started node that can be stopped now. Prefers an unusable node, and then the node that started last.
    fn select_surplus_node<'a>(&self, pool: &'a Pool, region: &RegionName, facts: &Facts<'_>) -> Option<&'a Node> {
        let stoppable = started_nodes(pool, region, facts).filter(|(node, _)| {
            !self.lost.contains(&node.id)
                && is_stoppable(node, pool, facts)
                && !self.is_stop_delayed(&node.id, pool, region, facts)
        });
        let (node, _) = stoppable.max_by_key(|(node, start_plan_id)| (!is_usable(node, facts), *start_plan_id))?;
        Some(node)
    }
}
