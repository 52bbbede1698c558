//! Replaces started nodes that are down for good. At `max_nodes`, such a node is stopped, so that scaling can start
//! another one.

use std::time::Instant;

use evenkeel_core::model::{FailoverMode, NodeId, PlanKind, Pool, RegionName};

use super::down_nodes::has_failed_to_stop;
use super::facts::Facts;
use super::machine::Machine;
use super::output::Output;
use super::pending_plan::PlanRequest;
use super::scale::scaling_request;
use super::trigger::{LOAD_HIGH, PlanReason, VERDICT_DOWN};

impl Machine {
    /// Starts a node of a pool. If a node that is down for good takes the last place, stops that one first.
    pub(super) fn start_node_or_make_room(
        &mut self,
        pool: &Pool,
        region: &RegionName,
        evidence: String,
        facts: &Facts<'_>,
        now: Instant,
        out: &mut Vec<Output>,
    ) {
        let replaceable = self
            .scaling
            .down
            .find_replaceable_node(pool, region, &self.lost, facts, now);
        if replaceable.is_some_and(|(node, _)| self.is_stop_delayed(&node.id, pool, region, facts)) {
            return;
        }

        let request = match replaceable {
            Some((node, lasted)) => {
                let evidence = format!(
                    "the node has been down for {} s, and another one must start: {evidence}",
                    lasted.as_secs()
                );
                let reason = PlanReason::new(VERDICT_DOWN, evidence);
                let request = scaling_request(PlanKind::Stop, Some(node), pool, region, reason);
                // Active requests of a node that is down have failed.
                PlanRequest {
                    mode: Some(FailoverMode::Immediate),
                    ..request
                }
            }
            None => {
                let reason = PlanReason::new(LOAD_HIGH, evidence);
                scaling_request(PlanKind::Start, None, pool, region, reason)
            }
        };
        self.request_plan(&request, facts, now, out);
    }

    /// Returns whether a node must not be stopped yet, because the last attempt has failed or was rejected.
    pub(super) fn is_stop_delayed(&self, node: &NodeId, pool: &Pool, region: &RegionName, facts: &Facts<'_>) -> bool {
        has_failed_to_stop(node, facts) || self.is_retry_delayed(PlanKind::Stop, Some(node), &pool.name, region)
    }
}
