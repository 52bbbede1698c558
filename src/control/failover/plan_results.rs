//! Results of requested plans: responses to operators, and events about rejected plans.

use std::time::Instant;

use evenkeel_cluster::catalog::{Intent, PlanChange};
use evenkeel_core::model::{EventKind, PlanId, PlanKind, PlanOutcome, ServerCandidate};

use super::constraint::ONE_PLAN_IN_A_REGION;
use super::facts::Facts;
use super::machine::Machine;
use super::operation::{OperationError, OperationResponse};
use super::output::{FailoverWrite, FailoverWriteError, Output};
use super::pending_plan::{PendingPlan, PlanRequest, plan_key};
use super::trigger::{LOAD_HIGH, REMEDY};

impl Machine {
    /// Handles the result of writing a new plan to the catalog.
    pub(super) fn on_plan_written(
        &mut self,
        number: u64,
        written: Result<u64, FailoverWriteError>,
        facts: &Facts<'_>,
        now: Instant,
        out: &mut Vec<Output>,
    ) {
        match written {
            Ok(revision) => {
                let Some(pending) = self.preparations.remove(&number) else {
                    return;
                };
                self.recorded_violations.remove(&pending.plan_key());
                let id = PlanId::of_revision(revision);
                let planned = facts.managed.intents.get(&id);
                if let (Some(ticket), Some(intent)) = (pending.ticket, pending.intent) {
                    let node = planned.map_or_else(|| intent.node.clone(), |planned| planned.node.clone());
                    let answered = OperationResponse::Planned {
                        intent: id,
                        node,
                        to: intent.to.clone(),
                        candidates: intent.candidates,
                    };
                    out.push(Output::Reply { ticket, answered });
                }
            }
            Err(FailoverWriteError::Refused(why)) => {
                let key = self.preparations.get(&number).map(PendingPlan::plan_key);
                if let Some(key) = key {
                    self.delay_retry(key, now);
                }
                self.reject_pending_plan(number, "catalog", why, Vec::new(), (facts, now), out);
            }
            Err(FailoverWriteError::Unavailable(message)) => {
                let Some(pending) = self.preparations.remove(&number) else {
                    return;
                };
                self.delay_retry(pending.plan_key(), now);
                let answered = OperationResponse::Refused(OperationError::Unavailable { message });
                out.extend(pending.ticket.map(|ticket| Output::Reply { ticket, answered }));
            }
            Err(FailoverWriteError::Unknown) => {
                // If the plan was written after all, it is carried out like any other.
                let ticket = self.preparations.remove(&number).and_then(|pending| pending.ticket);
                let answered = OperationResponse::Refused(OperationError::OutcomeUnknown);
                out.extend(ticket.map(|ticket| Output::Reply { ticket, answered }));
            }
        }
    }

    /// Drops a plan that is being prepared, and reports why.
    pub(super) fn reject_pending_plan(
        &mut self,
        number: u64,
        constraint: &'static str,
        reason: String,
        candidates: Vec<ServerCandidate>,
        (facts, now): (&Facts<'_>, Instant),
        out: &mut Vec<Output>,
    ) {
        let Some(pending) = self.preparations.remove(&number) else {
            return;
        };
        let key = pending.plan_key();
        let PendingPlan {
            plan,
            node,
            pool,
            region,
            reason: why,
            by,
            ticket,
            ..
        } = pending;
        let refused = EventKind::PlanRefused {
            plan,
            node,
            pool,
            region,
            trigger: why.trigger.to_owned(),
            evidence: why.evidence,
            by,
            constraint: constraint.to_owned(),
            reason,
            candidates,
            term: facts.term.get(),
        };
        self.report_rejection(key, ticket, refused, now, out);
    }

    /// Reports why a requested plan is not prepared.
    pub(super) fn reject_plan_request(
        &mut self,
        request: &PlanRequest<'_>,
        constraint: &'static str,
        reason: String,
        candidates: Vec<ServerCandidate>,
        (facts, now): (&Facts<'_>, Instant),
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
            constraint: constraint.to_owned(),
            reason,
            candidates,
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
            // The remedy of an alert is requested again until the other plan has ended.
            let is_repeated = trigger == REMEDY && constraint == ONE_PLAN_IN_A_REGION;
            let (constraint, reason, candidates) = (constraint.clone(), reason.clone(), candidates.clone());
            let answered = OperationResponse::Refused(OperationError::Against {
                constraint,
                reason,
                candidates,
            });
            out.push(Output::Reply { ticket, answered });
            out.extend((!is_repeated).then_some(Output::Tell(refused)));
        } else if self
            .recorded_violations
            .entry(key)
            .or_default()
            .insert(constraint.clone(), now)
            .is_none()
        {
            out.push(Output::Tell(refused));
        }
    }
}

impl Machine {
    /// Adds the load of the other nodes to the end of a plan that has started a node because of the load.
    pub(super) fn add_load_to_plan_end(&self, intent: &Intent, output: &mut Output, facts: &Facts<'_>, now: Instant) {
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
        let Some(pool) = facts
            .catalog
            .pool(&intent.pool)
            .filter(|_| intent.plan == PlanKind::Start)
        else {
            return;
        };
        // The others may have no load at all if the node was started only to have enough of them.
        let ended = self
            .scaling
            .down
            .count_ended_nodes(pool, &intent.region, &self.lost, facts, now);
        let others = self
            .lost
            .count_remaining(pool, &intent.region, facts)
            .saturating_sub(ended + 1);
        let has_enough = pool.scaling.as_ref().is_some_and(|scaling| others >= scaling.min_nodes);
        if has_enough && [LOAD_HIGH, REMEDY].contains(&intent.trigger.as_str()) {
            *load = self
                .scaling
                .loads
                .load_per_node_without(&intent.node, pool, &intent.region, facts);
        }
    }
}
