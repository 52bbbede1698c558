//! Derives events from the difference between two catalogs. Every peer has the same catalogs, so each can record the
//! events, whoever the leader was.

use evenkeel_cluster::catalog::{ManagedShift, ManagedState, Plan};
use evenkeel_core::model::{DrillEvent, Event, EventKind, PeerId, PlanEvent, PlanId, PlanStep, RegionName, ShiftEvent};

/// Returns the events that led from one state of the catalog to the next, ordered by time.
pub fn events_between(before: &ManagedState, after: &ManagedState, own: &PeerId, now_ms: u64) -> Vec<Event> {
    let mut events = Vec::new();
    let mut record = |id: String, at_ms: u64, happened: EventKind| {
        events.push(Event {
            id,
            at_ms,
            peer: own.clone(),
            happened,
        });
    };

    record_plans(before, after, &mut record);
    record_shifts(before, after, now_ms, &mut record);
    record_drills(before, after, &mut record);

    events.sort_by_key(|event| event.at_ms);
    events
}

/// Records the new steps of all plans, and the plans that have ended.
fn record_plans(before: &ManagedState, after: &ManagedState, record: &mut impl FnMut(String, u64, EventKind)) {
    for (id, plan) in &after.plans {
        record_steps(*id, plan, before.plans.get(id), record);
    }

    for attempt in &after.attempts {
        // Plans of different regions may end in another order than they began.
        if before.attempts.iter().any(|known| known.id == attempt.id) {
            continue;
        }

        record_steps(attempt.id, &attempt.plan, before.plans.get(&attempt.id), record);
        let ended = EventKind::PlanEnded {
            plan: plan_event(attempt.id, &attempt.plan),
            outcome: attempt.outcome,
            failure: attempt.plan.failure.clone(),
            steps: attempt.plan.steps.clone(),
            took_ms: attempt.ended_ms.saturating_sub(attempt.plan.at_ms()),
        };
        record(format!("{}-end", attempt.id), attempt.ended_ms, ended);
    }
}

/// Records the traffic shifts that have begun, changed or ended.
fn record_shifts(
    before: &ManagedState,
    after: &ManagedState,
    now_ms: u64,
    record: &mut impl FnMut(String, u64, EventKind),
) {
    for (region, shift) in &after.shifts {
        let same_shift_before = before
            .shifts
            .get(region)
            .filter(|previous| previous.begun == shift.begun);
        let Some(previous) = same_shift_before else {
            let id = format!("shift-{}", shift.begun);
            record(id, shift.at_ms, EventKind::ShiftBegun(shift_event(region, shift)));
            continue;
        };

        if previous.stays_percent != shift.stays_percent || previous.is_returning != shift.is_returning {
            let id = format!("shift-{}-{}-{}", shift.begun, shift.step_ms, shift.stays_percent);
            record(id, shift.step_ms, EventKind::ShiftTurned(shift_event(region, shift)));
        }
    }

    for (region, shift) in &before.shifts {
        // If another shift replaced this one, the event for its start is enough.
        if !after.shifts.contains_key(region) {
            record(
                format!("shift-{}-end", shift.begun),
                now_ms,
                EventKind::ShiftEnded(shift_event(region, shift)),
            );
        }
    }
}

/// Records the drills that have ended.
fn record_drills(before: &ManagedState, after: &ManagedState, record: &mut impl FnMut(String, u64, EventKind)) {
    for (region, drill) in &after.drills {
        let Some(end) = &drill.ended else { continue };
        if before
            .drills
            .get(region)
            .is_some_and(|previous| previous.ended.as_ref() == Some(end))
        {
            continue;
        }

        let event = DrillEvent {
            region: region.clone(),
            outcome: end.outcome,
            why: end.why.clone(),
            begun: drill.begun,
            by: drill.by.clone(),
            counts: end.counts,
        };
        record(
            format!("drill-{region}-{}", end.at_ms),
            end.at_ms,
            EventKind::DrillEnded(event),
        );
    }
}

/// Records an event for the start of a plan, and for each step since the last catalog.
fn record_steps(id: PlanId, plan: &Plan, previous: Option<&Plan>, record: &mut impl FnMut(String, u64, EventKind)) {
    let recorded = previous.map_or(0, |previous| previous.steps.len());
    for (position, step_record) in plan.steps.iter().enumerate().skip(recorded) {
        if position == 0 {
            record(
                format!("{id}-begin"),
                step_record.at_ms,
                EventKind::PlanBegun(plan_event(id, plan)),
            );
            continue;
        }

        let failure = match step_record.step {
            PlanStep::Undo | PlanStep::Abandoned => plan.failure.clone(),
            _ => None,
        };
        let step = EventKind::PlanStep {
            intent: id,
            node: plan.node.clone(),
            region: plan.region.clone(),
            step: step_record.step,
            failure,
            term: step_record.term,
        };
        record(
            format!("{id}-{position}-{}", step_record.step.name()),
            step_record.at_ms,
            step,
        );
    }
}

fn plan_event(id: PlanId, plan: &Plan) -> PlanEvent {
    PlanEvent {
        intent: id,
        plan: plan.kind,
        node: plan.node.clone(),
        pool: plan.pool.clone(),
        region: plan.region.clone(),
        trigger: plan.trigger.clone(),
        evidence: plan.evidence.clone(),
        by: plan.by.clone(),
        from: plan.from.clone(),
        to: plan.to.clone(),
        executor: plan.executor.clone(),
        candidates: plan.candidates.clone(),
        term: plan.steps.first().map_or(0, |record| record.term),
    }
}

fn shift_event(region: &RegionName, shift: &ManagedShift) -> ShiftEvent {
    ShiftEvent {
        region: region.clone(),
        shift: shift.kind,
        begun: shift.begun,
        to: shift.to.clone(),
        stays_percent: shift.stays_percent,
        taken_back: shift.taken_back,
        by: shift.by.clone(),
        why: shift.why.clone(),
    }
}
