//! Handles requests of operators, and of alerts with a remedy, on the leader.

use std::time::Instant;

use evenkeel_cluster::catalog::{PlanAttempt, PlanChange};
use evenkeel_core::model::{FailoverMode, PlanId, PlanKind, PlanOutcome, PlanStep};

use super::constraint::{HOUR_MS, ONE_PLAN_IN_A_REGION, is_only_usable_node};
use super::facts::{Facts, scaled_regions};
use super::machine::Machine;
use super::operation::{ManualOperation, OperationAction, OperationError};
use super::output::{FailoverWrite, Output};
use super::pending_plan::{PlanRequest, sanitize_text};
use super::scale::{ManualScaling, scaling_request};
use super::trigger::{FORCED, PlanReason, REMEDY};

impl Machine {
    pub(super) fn on_operation(
        &mut self,
        ticket: u64,
        operation: ManualOperation,
        facts: &Facts<'_>,
        now: Instant,
        out: &mut Vec<Output>,
    ) {
        let ManualOperation {
            what: action,
            by,
            evidence,
        } = operation;
        let reason = match evidence {
            Some(evidence) => PlanReason::new(REMEDY, evidence),
            None => PlanReason::new(FORCED, "requested by an operator".to_owned()),
        };
        let mut not_found = |message: String| out.push(Output::refusal(ticket, OperationError::NotFound { message }));

        match action {
            OperationAction::Move {
                node: id,
                to,
                mode,
                ignores_limits,
            } => {
                let Some((pool, node)) = facts.node(&id) else {
                    return not_found(format!("there is no node \"{id}\""));
                };
                let request = PlanRequest {
                    plan: PlanKind::Move,
                    node: Some(node),
                    pool,
                    region: facts.target_region_of(node),
                    reason,
                    by,
                    ticket: Some(ticket),
                    to,
                    mode,
                    ignores_limits,
                };
                if request.reason.trigger == REMEDY {
                    self.move_as_remedy(request, facts, now, out);
                } else {
                    self.request_plan(&request, facts, now, out);
                }
            }
            OperationAction::Scale { pool, region, up } => {
                let Some(pool) = facts.catalog.pool(&pool) else {
                    return not_found(format!("there is no pool \"{pool}\""));
                };
                let request = ManualScaling {
                    pool,
                    region: &region,
                    up,
                    ticket,
                    by,
                    reason,
                };
                self.scale_manually(request, facts, now, out);
            }
            OperationAction::Wake { pool, region } => {
                let Some(pool) = facts.catalog.pool(&pool) else {
                    return not_found(format!("there is no pool \"{pool}\""));
                };
                self.wake_pool(pool, &region, ticket, facts, now, out);
            }
            OperationAction::Forget { node } => self.forget_node(&node, ticket, by, facts, now, out),
            OperationAction::Resolve { plan_id } => out.push(resolve_plan(plan_id, ticket, &by, facts)),
        }
    }

    /// Requests the move of a node for an alert, which repeats its request until a plan for that node begins.
    ///
    /// If the node is the only usable one in a scaled region, an extra node is started first and the request is
    /// refused. A later request finds that start among the ended plans, and goes ahead.
    fn move_as_remedy(&mut self, mut request: PlanRequest<'_>, facts: &Facts<'_>, now: Instant, out: &mut Vec<Output>) {
        if let Some(extra_start) = find_start_for_alert(&request.reason, facts) {
            let was_started_by_scaling = request
                .node
                .is_some_and(|node| facts.managed.started.contains_key(&node.id));
            if was_started_by_scaling && extra_start.outcome == PlanOutcome::Done {
                // The extra node replaces the node of the alert, so no move is needed.
                request.plan = PlanKind::Stop;
                request.mode = Some(FailoverMode::Graceful);
            }
            return self.request_plan(&request, facts, now, out);
        }
        if !needs_extra_node(&request, facts) {
            return self.request_plan(&request, facts, now, out);
        }

        let region = request.region;
        let mut extra_start = scaling_request(PlanKind::Start, None, request.pool, region, request.reason.clone());
        extra_start.by.clone_from(&request.by);
        self.request_plan(&extra_start, facts, now, out);

        if let Some(ticket) = request.ticket
            && self.has_plan_in(region, facts)
        {
            let reason = format!("another node starts first in region \"{region}\"");
            let error = OperationError::against(ONE_PLAN_IN_A_REGION, reason);
            out.push(Output::refusal(ticket, error));
        } else {
            // The start was rejected, so the move goes ahead without an extra node.
            self.request_plan(&request, facts, now, out);
        }
    }
}

/// Returns whether `request` moves the only usable node of a region in which scaling can start another node.
fn needs_extra_node(request: &PlanRequest<'_>, facts: &Facts<'_>) -> bool {
    let PlanRequest { node, pool, region, .. } = *request;
    let scaling = pool.scaling.as_ref().filter(|scaling| scaling.enabled);
    let is_scaled = scaling.is_some_and(|scaling| scaled_regions(pool, scaling, facts).contains(region));
    is_scaled && node.is_some_and(|node| is_only_usable_node(&node.id, pool, region, facts))
}

/// Returns the latest plan of the past hour that tried to start a node for an alert. The evidence identifies the alert.
fn find_start_for_alert<'f>(reason: &PlanReason, facts: &'f Facts<'_>) -> Option<&'f PlanAttempt> {
    let evidence = sanitize_text(&reason.evidence);
    facts.managed.attempts.iter().rev().find(|attempt| {
        let is_recent = facts.wall_now_ms.saturating_sub(attempt.ended_ms) < HOUR_MS;
        is_recent && attempt.plan.kind == PlanKind::Start && attempt.plan.evidence == evidence
    })
}

/// Returns the write that closes a plan for an operator, or the refusal if the plan can still go on.
fn resolve_plan(id: PlanId, ticket: u64, by: &str, facts: &Facts<'_>) -> Output {
    let Some(plan) = facts.managed.plans.get(&id) else {
        let message = format!("there is no running or abandoned plan {id}");
        return Output::refusal(ticket, OperationError::NotFound { message });
    };
    let executor_responds = plan
        .executor
        .as_ref()
        .is_none_or(|executor| facts.executors.contains_key(executor));
    if plan.step != PlanStep::Abandoned && executor_responds {
        let reason = format!("plan {id} is still running, at step {}", plan.step.name());
        return Output::refusal(ticket, OperationError::against("under_way", reason));
    }

    let failure = if by.is_empty() {
        "resolved".to_owned()
    } else {
        format!("resolved by {by}")
    };
    let progress = PlanChange::End {
        plan_id: id,
        from: plan.step,
        outcome: PlanOutcome::Resolved,
        address: None,
        failure: Some(failure),
        load: None,
    };
    Output::Write(FailoverWrite::Resolve {
        ticket,
        plan_id: id,
        progress,
    })
}
