//! Results of requested plans: responses to operators, and events about rejected plans.

use std::time::Instant;

use evenkeel_cluster::catalog::{Plan, PlanChange};
use evenkeel_core::model::{EventKind, PlanId, PlanKind, PlanOutcome, Pool, RegionName, ServerCandidate};

use super::constraint::ONE_PLAN_IN_A_REGION;
use super::facts::Facts;
use super::machine::Machine;
use super::operation::{OperationError, OperationResponse};
use super::output::{FailoverWrite, FailoverWriteError, Output};
use super::pending_plan::{PendingPlan, PlanRequest, plan_key};
use super::trigger::{LOAD_HIGH, REMEDY};

/// The reason why a plan is not carried out.
pub(super) struct Rejection {
    pub(super) constraint: &'static str,
    pub(super) reason: String,
    /// Servers that were considered for the node, each with the finding.
    pub(super) candidates: Vec<ServerCandidate>,
}

impl Rejection {
    /// Creates a rejection that lists no servers.
    pub(super) fn new(constraint: &'static str, reason: String) -> Self {
        Self {
            constraint,
            reason,
            candidates: Vec::new(),
        }
    }
}

impl Machine {
    /// Handles the result of writing a new plan to the catalog.
    pub(super) fn on_plan_written(
        &mut self,
        preparation: u64,
        written: Result<u64, FailoverWriteError>,
        facts: &Facts<'_>,
        now: Instant,
        out: &mut Vec<Output>,
    ) {
        match written {
            Ok(revision) => {
                let Some(pending) = self.preparations.remove(&preparation) else {
                    return;
                };
                self.recorded_violations.remove(&pending.plan_key());
                if let Some(ticket) = pending.ticket
                    && let Some(proposed) = pending.proposed
                {
                    let answered = planned_response(PlanId::of_revision(revision), *proposed, facts);
                    out.push(Output::Reply { ticket, answered });
                }
            }
            Err(FailoverWriteError::Refused(why)) => {
                let key = self.preparations.get(&preparation).map(PendingPlan::plan_key);
                if let Some(key) = key {
                    self.delay_retry(key, now);
                }
                self.reject_pending_plan(preparation, Rejection::new("catalog", why), facts, now, out);
            }
            Err(FailoverWriteError::Unavailable(message)) => {
                let Some(pending) = self.preparations.remove(&preparation) else {
                    return;
                };
                self.delay_retry(pending.plan_key(), now);
                if let Some(ticket) = pending.ticket {
                    out.push(Output::refusal(ticket, OperationError::Unavailable { message }));
                }
            }
            Err(FailoverWriteError::Unknown) => {
                // If the plan was written after all, it is carried out like any other.
                let ticket = self
                    .preparations
                    .remove(&preparation)
                    .and_then(|pending| pending.ticket);
                if let Some(ticket) = ticket {
                    out.push(Output::refusal(ticket, OperationError::OutcomeUnknown));
                }
            }
        }
    }

    /// Drops a plan that is being prepared, and reports why.
    pub(super) fn reject_pending_plan(
        &mut self,
        number: u64,
        rejection: Rejection,
        facts: &Facts<'_>,
        now: Instant,
        out: &mut Vec<Output>,
    ) {
        let Some(pending) = self.preparations.remove(&number) else {
            return;
        };

        let key = pending.plan_key();
        let refused = EventKind::PlanRefused {
            plan: pending.plan,
            node: pending.node,
            pool: pending.pool,
            region: pending.region,
            trigger: pending.reason.trigger.to_owned(),
            evidence: pending.reason.evidence,
            by: pending.by,
            constraint: rejection.constraint.to_owned(),
            reason: rejection.reason,
            candidates: rejection.candidates,
            term: facts.term.get(),
        };
        self.report_rejection(key, pending.ticket, refused, now, out);
    }

    /// Reports why a requested plan is not prepared.
    pub(super) fn reject_plan_request(
        &mut self,
        request: &PlanRequest<'_>,
        rejection: Rejection,
        facts: &Facts<'_>,
        now: Instant,
        out: &mut Vec<Output>,
    ) {
        let node = request.node.map(|node| node.id.clone());
        let key = plan_key(request.plan, node.as_ref(), &request.pool.name, request.region);
        let refused = EventKind::PlanRefused {
            plan: request.plan,
            node,
            pool: request.pool.name.clone(),
            region: request.region.clone(),
            trigger: request.reason.trigger.to_owned(),
            evidence: request.reason.evidence.clone(),
            by: request.by.clone(),
            constraint: rejection.constraint.to_owned(),
            reason: rejection.reason,
            candidates: rejection.candidates,
            term: facts.term.get(),
        };
        self.report_rejection(key, request.ticket, refused, now, out);
    }

    /// Responds to the operator who requested a plan, and records its rejection as an event. Without an operator, the
    /// event is recorded only once while the same constraint applies.
    fn report_rejection(
        &mut self,
        key: String,
        ticket: Option<u64>,
        refused: EventKind,
        now: Instant,
        out: &mut Vec<Output>,
    ) {
        let EventKind::PlanRefused {
            constraint,
            reason,
            candidates,
            trigger,
            ..
        } = &refused
        else {
            return;
        };

        if let Some(ticket) = ticket {
            let error = OperationError::Against {
                constraint: constraint.clone(),
                reason: reason.clone(),
                candidates: candidates.clone(),
            };
            out.push(Output::refusal(ticket, error));

            // The remedy of an alert is requested again until the other plan has ended.
            let will_be_repeated = trigger == REMEDY && constraint == ONE_PLAN_IN_A_REGION;
            if !will_be_repeated {
                out.push(Output::Tell(refused));
            }
        } else {
            let violations = self.recorded_violations.entry(key).or_default();
            let last_violated_at = violations.insert(constraint.clone(), now);
            if last_violated_at.is_none() {
                out.push(Output::Tell(refused));
            }
        }
    }
}

/// Returns the response that tells an operator that the `proposed` plan was committed as `plan_id`.
fn planned_response(plan_id: PlanId, proposed: Plan, facts: &Facts<'_>) -> OperationResponse {
    // The catalog assigns the id of a new node, so the proposed plan has only a placeholder.
    let node = match facts.managed.plans.get(&plan_id) {
        Some(committed) => committed.node.clone(),
        None => proposed.node,
    };
    OperationResponse::Planned {
        plan_id,
        node,
        to: proposed.to,
        candidates: proposed.candidates,
    }
}

impl Machine {
    /// If `output` successfully ends a plan that started a node for high load or an alert, adds the load per node that
    /// the region would have without the new node. Leaves any other output unchanged.
    pub(super) fn add_load_to_plan_end(&self, plan: &Plan, output: &mut Output, facts: &Facts<'_>, now: Instant) {
        let Output::Write(FailoverWrite::Progress { progress, .. }) = output else {
            return;
        };
        let PlanChange::End {
            outcome: PlanOutcome::Done,
            load,
            ..
        } = progress
        else {
            return;
        };
        let is_start_for_load = plan.kind == PlanKind::Start && [LOAD_HIGH, REMEDY].contains(&plan.trigger.as_str());
        if !is_start_for_load {
            return;
        }
        let Some(pool) = facts.catalog.pool(&plan.pool) else {
            return;
        };

        // If the new node was needed to reach `min_nodes`, the other nodes may have no load at all.
        if self.has_min_nodes_without_new_node(pool, &plan.region, facts, now) {
            *load = self
                .scaling
                .loads
                .load_per_node_without(&plan.node, pool, &plan.region, facts);
        }
    }

    /// Returns whether `pool` has `min_nodes` running nodes in `region` besides the node that has just started.
    fn has_min_nodes_without_new_node(
        &self,
        pool: &Pool,
        region: &RegionName,
        facts: &Facts<'_>,
        now: Instant,
    ) -> bool {
        let Some(scaling) = &pool.scaling else { return false };
        let ended_nodes = self
            .scaling
            .down
            .count_ended_nodes(pool, region, &self.lost, facts, now);
        let running_nodes = self
            .lost
            .count_remaining(pool, region, facts)
            .saturating_sub(ended_nodes);
        let count_without_new_node = running_nodes.saturating_sub(1);
        count_without_new_node >= scaling.min_nodes
    }
}
