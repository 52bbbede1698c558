//! Timers for conditions that have to last: how long a node has been overloaded, a pool idle, a region lost, or a plan
//! at its current step.
//!
//! Every peer keeps them, from data that all peers have, although only the leader acts. So a new leader does not
//! start them again.

use std::collections::BTreeSet;
use std::time::Instant;

use evenkeel_core::model::{Node, NodeId, Pool};

use super::facts::Facts;
use super::machine::Machine;
use super::trigger::{PlanReason, SERVER_REGION};

impl Machine {
    /// Updates the timers of nodes, pools and regions on a peer that is not the leader.
    pub fn update_timers(&mut self, facts: &Facts<'_>, now: Instant) {
        self.find_due_moves(facts, now);
        self.update_plan_steps(facts, now);
        self.scaling.update_timers(facts, now);
        self.shifting.update_timers(facts, now);
    }

    /// Notes when each plan reached its current step, by the clock of this peer: that of an earlier leader may be
    /// wrong.
    pub(super) fn update_plan_steps(&mut self, facts: &Facts<'_>, now: Instant) {
        let before = std::mem::take(&mut self.steps);
        let entered = facts.managed.plans.iter().map(|(id, plan)| {
            let same = before.get(id).filter(|(step, _)| *step == plan.step);
            (*id, same.copied().unwrap_or((plan.step, now)))
        });
        self.steps = entered.collect();
    }

    /// Evaluates every node that failover can move. Returns those that should be moved, with the reason.
    pub(super) fn find_due_moves<'a>(
        &mut self,
        facts: &Facts<'a>,
        now: Instant,
    ) -> Vec<(&'a Pool, &'a Node, PlanReason)> {
        let mut evaluated = BTreeSet::new();
        let mut due = Vec::new();
        let planned: BTreeSet<&NodeId> = facts.managed.plans.values().map(|plan| &plan.node).collect();
        for pool in facts.catalog.pools() {
            let Some(failover) = &pool.failover else { continue };
            for node in &pool.nodes {
                let Some(node_facts) = facts.nodes.get(&node.id) else {
                    continue;
                };

                let watch = self.watches.entry(node.id.clone()).or_default();
                // A change of server restarts the timers. Ignore it during a plan, which may still be rolled back.
                if !planned.contains(&node.id) {
                    watch.set_server(node.server.as_ref());
                }
                let problem = watch.find_move_reason(node_facts, failover, now);
                if let Some(reason) = leave_reason(node, facts).or(problem) {
                    due.push((pool, node, reason));
                }
                evaluated.insert(&node.id);
            }
        }

        self.watches.retain(|node, watch| {
            let is_idle = watch.has_no_active_trigger();
            evaluated.contains(node) && !is_idle
        });
        due
    }
}

/// Returns the reason why a node has to leave its server, if users have put the server in another region.
fn leave_reason(node: &Node, facts: &Facts<'_>) -> Option<PlanReason> {
    if !facts.is_checked {
        return None;
    }

    let wanted = node.wanted_region.as_ref()?;
    let server = node.server.as_ref()?;
    let region = facts.region_of(node);
    let evidence = format!("server \"{server}\" is in region \"{region}\", and the node in region \"{wanted}\"");
    Some(PlanReason::new(SERVER_REGION, evidence))
}
