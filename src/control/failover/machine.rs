//! The state machine of the leader. It evaluates the cluster, requests plans, checks them against constraints, selects
//! servers, and carries out the committed plans. The caller passes in facts, the time and results; the machine returns
//! [`Output`]s and does no IO.
//!
//! Its memory has only the requests and responses since this peer became the leader, and timers that every peer keeps
//! (`condition_timers.rs`). Everything that must outlast the leader is in the catalog: plans with their steps, times of
//! moves, and traffic shifts.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use evenkeel_core::model::{NodeId, PlanId, PlanKind, PlanStep, PoolName, RegionName};

use super::facts::Facts;
use super::failed_probes::FailedProbes;
use super::operation::{OperationError, OperationResponse};
use super::output::{FailoverWriteError, Input, Output};
use super::pending_plan::{PendingPlan, PlanRequest, plan_key};
use super::plan_results::Rejection;
use super::plan_steps::PlanExecution;
use super::trigger::TriggerTimers;

/// Time until a plan is tried again for which no server was found.
const PREPARATION_RETRY_DELAY: Duration = Duration::from_secs(15);
/// Timeout of the search for a server for a plan.
const PREPARATION_TIMEOUT: Duration = Duration::from_secs(75);
/// Time without a rejection after which the same rejection is recorded again. A load that varies around its limit
/// causes only one event.
const REPEATED_REJECTION_DELAY: Duration = Duration::from_secs(600);

/// State machine that makes the failover decisions of the leader.
#[derive(Debug, Default)]
pub struct Machine {
    /// Timers of nodes for which a trigger holds.
    pub(super) watches: BTreeMap<NodeId, TriggerTimers>,
    /// Current steps of the committed plans, each with the time at which this peer first saw it.
    pub(super) steps: BTreeMap<PlanId, (PlanStep, Instant)>,
    /// Plans that are being prepared, at most one in each region.
    pub(super) preparations: BTreeMap<u64, PendingPlan>,
    pub(super) last_preparation: u64,
    /// Times until which failed plans are not tried again, by node, or by pool and region.
    pub(super) resting: BTreeMap<String, Instant>,
    pub(super) failed_probes: FailedProbes,
    /// Constraints that have rejected a plan and were recorded, each with the time of the last rejection: by the node
    /// of the plan, or by pool and region.
    pub(super) recorded_violations: BTreeMap<String, BTreeMap<String, Instant>>,
    carried: BTreeMap<PlanId, PlanExecution>,
    pub(super) scaling: super::scale::ScalingTimers,
    pub(super) lost: super::lost_nodes::LostNodes,
    pub(super) shifting: super::shift::ShiftTracker,
    pub(super) containers: super::container_addresses::ContainerTracker,
    recovery: super::server_recovery::RecoveryProbes,
    pub(super) stop_orders: super::copies::StopOrders,
}

impl Machine {
    /// Returns the state machine for a peer that becomes or stops being the leader. It keeps the timers, and forgets
    /// all requests and responses.
    #[must_use]
    pub fn keep_only_timers(self) -> Self {
        Self {
            watches: self.watches,
            steps: self.steps,
            scaling: self.scaling,
            shifting: self.shifting.keep_only_timers(),
            ..Self::default()
        }
    }

    /// Evaluates the cluster, and returns the actions that are due.
    pub fn tick(&mut self, facts: &Facts<'_>, now: Instant) -> Vec<Output> {
        let mut out = Vec::new();
        self.resting.retain(|_, until| now < *until);
        self.failed_probes.remove_expired(now);
        self.recorded_violations.retain(|_, constraints| {
            constraints.retain(|_, refused| now.saturating_duration_since(*refused) < REPEATED_REJECTION_DELAY);
            !constraints.is_empty()
        });

        self.write_container_changes(facts, now, &mut out);
        self.stop_copies(facts, now, &mut out);
        self.continue_plans(facts, now, &mut out);
        self.reject_overdue_preparations(facts, now, &mut out);

        self.request_moves(facts, now, &mut out);
        self.scale_pools(facts, now, &mut out);
        self.stop_orphans(facts, now, &mut out);
        self.shift_traffic(facts, now, &mut out);
        if let Some(output) = self.recovery.tick(facts, now) {
            out.push(output);
        }
        out
    }

    fn reject_overdue_preparations(&mut self, facts: &Facts<'_>, now: Instant, out: &mut Vec<Output>) {
        let overdue: Vec<u64> = self
            .preparations
            .iter()
            .filter(|(_, pending)| now.saturating_duration_since(pending.began) >= PREPARATION_TIMEOUT)
            .map(|(number, _)| *number)
            .collect();
        for number in overdue {
            let rejection = Rejection::new("candidates", "probing the servers timed out".to_owned());
            self.reject_pending_plan(number, rejection, facts, now, out);
        }
    }

    /// Handles an input, such as the result of an earlier action, and returns the actions that follow from it.
    pub fn on_input(&mut self, input: Input, facts: &Facts<'_>, now: Instant) -> Vec<Output> {
        let mut out = Vec::new();
        match input {
            Input::Probed { preparation, found } => self.on_servers_probed(preparation, found, facts, now, &mut out),
            Input::Planned { preparation, written } => self.on_plan_written(preparation, written, facts, now, &mut out),
            Input::Progressed { plan_id, written } => {
                if let Some(carrying) = self.carried.get_mut(&plan_id) {
                    carrying.on_progress_written(&written, now);
                }
            }
            Input::Resolved {
                ticket,
                plan_id,
                written,
            } => {
                let answered = match written {
                    Ok(()) => OperationResponse::Resolved { plan_id },
                    Err(unwritten) => OperationResponse::Refused(operation_error(unwritten)),
                };
                out.push(Output::Reply { ticket, answered });
            }
            Input::Shifted { written } => self.shifting.on_shift_written(&written, now),
            Input::Answered {
                plan_id: id,
                action,
                answer,
            } => {
                if let Some(carrying) = self.carried.get_mut(&id)
                    && let Some(plan) = facts.managed.plans.get(&id)
                {
                    out.extend(carrying.on_executor_response(id, plan, action, answer, facts, now));
                }
            }
            Input::Drained { plan_id, left } => {
                if let Some(carrying) = self.carried.get_mut(&plan_id) {
                    carrying.on_drain_count(&left);
                }
            }
            Input::Verified { plan_id, found } => {
                if let Some(carrying) = self.carried.get_mut(&plan_id) {
                    carrying.on_check_result(found);
                }
            }
            Input::Operate { ticket, operation } => self.on_operation(ticket, operation, facts, now, &mut out),
        }
        out
    }

    /// Continues the committed plans.
    fn continue_plans(&mut self, facts: &Facts<'_>, now: Instant, out: &mut Vec<Output>) {
        self.update_plan_steps(facts, now);
        let plans = &facts.managed.plans;
        self.carried.retain(|id, _| plans.contains_key(id));
        for (id, plan) in plans {
            let entered = self.steps.get(id).map_or(now, |(_, entered)| *entered);
            let carrying = self
                .carried
                .entry(*id)
                .or_insert_with(|| PlanExecution::new(plan, entered, facts, now));
            let Some(mut output) = carrying.tick(*id, plan, facts, now) else {
                continue;
            };
            self.add_load_to_plan_end(plan, &mut output, facts, now);
            out.push(output);
        }
    }

    /// Requests moves for nodes that have a reason to leave their server.
    fn request_moves(&mut self, facts: &Facts<'_>, now: Instant, out: &mut Vec<Output>) {
        for (pool, node, reason) in self.find_due_moves(facts, now) {
            // A plan in progress in the region goes first, and may solve the problem. After a failed attempt, the
            // node waits.
            let region = facts.target_region_of(node);
            let is_delayed = self.is_retry_delayed(PlanKind::Move, Some(&node.id), &pool.name, region);
            if is_delayed || self.has_plan_in(region, facts) {
                continue;
            }

            let request = PlanRequest {
                plan: PlanKind::Move,
                node: Some(node),
                pool,
                region,
                reason,
                by: String::new(),
                ticket: None,
                to: None,
                mode: None,
                ignores_limits: false,
            };
            self.request_plan(&request, facts, now, out);
        }
    }

    /// Delays the next attempt at a plan that has failed. `plan_key` names the kind of plan with its node, or with its
    /// pool and region.
    pub(super) fn delay_retry(&mut self, plan_key: String, now: Instant) {
        self.resting.insert(plan_key, now + PREPARATION_RETRY_DELAY);
    }

    /// Returns whether a plan failed recently, and must not be tried again yet.
    pub(super) fn is_retry_delayed(
        &self,
        plan: PlanKind,
        node: Option<&NodeId>,
        pool: &PoolName,
        region: &RegionName,
    ) -> bool {
        self.resting.contains_key(&plan_key(plan, node, pool, region))
    }

    /// Returns whether a region has a plan in progress or in preparation.
    pub(super) fn has_plan_in(&self, region: &RegionName, facts: &Facts<'_>) -> bool {
        facts.managed.plan_in(region).is_some() || self.preparations.values().any(|pending| pending.region == *region)
    }
}

fn operation_error(error: FailoverWriteError) -> OperationError {
    match error {
        FailoverWriteError::Refused(reason) => OperationError::against("catalog", reason),
        FailoverWriteError::Unavailable(message) => OperationError::Unavailable { message },
        FailoverWriteError::Unknown => OperationError::OutcomeUnknown,
    }
}
