//! Schedules drills. A drill begins when it is due and the cluster is healthy. It ends when its time is over, or at
//! the first problem, so that it never makes one worse.

use std::time::Duration;

use evenkeel_cluster::catalog::{DrillChange, ManagedShift};
use evenkeel_core::model::{
    Drill, DrillCounts, DrillOutcome, PlanKind, Region, RegionFailoverPolicy, RegionName, ShiftKind,
};

use super::facts::Facts;
use super::shift::{ANSWERS_LEAST, ShiftTracker, can_shift, has_failed, has_more_errors, is_healthy};

/// Time for which a failover drill waits for a healthy cluster. After that it is skipped.
const LATE_MAX: Duration = Duration::from_secs(900);
/// Age from which a missed drill is ignored and not recorded as skipped: there was no leader at the time, or the
/// drill was not configured yet.
const SKIPPED_WITHIN: Duration = Duration::from_secs(1_800);

impl ShiftTracker {
    /// Returns the next change of a drill to write: the end of the current one, or the start or omission of one that is
    /// due.
    pub(super) fn next_drill_change(&self, policy: &RegionFailoverPolicy, facts: &Facts<'_>) -> Option<DrillChange> {
        for (name, shift) in &facts.managed.shifts {
            if shift.kind == ShiftKind::Drill
                && self.can_change_shift(name)
                && let Some(end) = self.find_drill_end(name, shift, policy, facts)
            {
                return Some(end);
            }
        }

        let regions = facts.catalog.regions().iter();
        regions
            .filter(|region| self.can_change_shift(&region.name))
            .find_map(|region| find_due_drill(region, facts))
    }

    /// Returns the change that ends the drill of region `name`, if a problem has occurred or its time is over.
    fn find_drill_end(
        &self,
        name: &RegionName,
        shift: &ManagedShift,
        policy: &RegionFailoverPolicy,
        facts: &Facts<'_>,
    ) -> Option<DrillChange> {
        let traffic = self.traffic_since_step(name, shift, facts)?;
        let is_over = shift.until_ms.is_some_and(|until_ms| until_ms <= facts.wall_now_ms);
        // The drill harms clients if the requests that it shifts away fail more often than those that stay.
        let is_worse_elsewhere = has_more_errors(traffic.elsewhere, traffic.here, policy);
        let obstacle = drill_obstacle(name, shift.to.as_ref(), Some(shift.begun), facts)
            .or_else(|| is_worse_elsewhere.then(|| "the other regions had more errors".to_owned()));

        let (outcome, why) = match obstacle {
            Some(obstacle) => (DrillOutcome::Stopped, format!("{obstacle}; {traffic}")),
            None if !is_over => return None,
            None if traffic.elsewhere.tries < ANSWERS_LEAST => (
                DrillOutcome::Inconclusive,
                format!("too few responses in other regions for a result; {traffic}"),
            ),
            None => (DrillOutcome::Passed, traffic.to_string()),
        };

        let counts = DrillCounts {
            answers_here: traffic.here.tries,
            errors_here: traffic.here.errors,
            answers_elsewhere: traffic.elsewhere.tries,
            errors_elsewhere: traffic.elsewhere.errors,
        };
        Some(DrillChange::End {
            region: name.clone(),
            begun: shift.begun,
            outcome,
            why,
            counts,
        })
    }
}

/// Returns the start or the omission of a region's drill, if it is due.
fn find_due_drill(region: &Region, facts: &Facts<'_>) -> Option<DrillChange> {
    let scheduled = region.drill.as_ref()?;
    let now = jiff::Timestamp::from_millisecond(i64::try_from(facts.wall_now_ms).ok()?).ok()?;
    let scheduled_ms = u64::try_from(scheduled.at.last(now)?.as_millisecond()).ok()?;

    let last = facts.managed.drills.get(&region.name);
    if last.is_some_and(|drill| drill.ended.is_none()) {
        // A manual drill is still in progress.
        return None;
    }
    let last_scheduled_ms = last.and_then(|drill| drill.scheduled_ms);
    let is_already_handled = last_scheduled_ms.is_some_and(|last_ms| last_ms >= scheduled_ms);
    let overdue_by = Duration::from_millis(facts.wall_now_ms.saturating_sub(scheduled_ms));
    if is_already_handled || overdue_by >= SKIPPED_WITHIN {
        return None;
    }

    let Drill { percent, lasts, to } = &scheduled.drill;
    let obstacle = if facts.is_checked {
        drill_obstacle(&region.name, to.as_ref(), None, facts)
    } else {
        Some("not every node has been checked yet".to_owned())
    };
    match obstacle {
        None => Some(DrillChange::Begin {
            region: region.name.clone(),
            to: to.clone(),
            percent: *percent,
            duration_ms: u64::try_from(lasts.as_millis()).unwrap_or(u64::MAX),
            scheduled_ms: Some(scheduled_ms),
        }),
        // The obstacle may still go away in time.
        Some(_) if overdue_by < LATE_MAX => None,
        Some(why) => Some(DrillChange::Skip {
            region: region.name.clone(),
            scheduled_ms,
            why,
        }),
    }
}

/// Returns the reason why a drill that shifts traffic away from region `name` cannot begin or go on. `begun` is the
/// revision at which the drill began; `None`: it has not begun yet.
fn drill_obstacle(name: &RegionName, to: Option<&RegionName>, begun: Option<u64>, facts: &Facts<'_>) -> Option<String> {
    let is_this_drill = |shift: &ManagedShift| begun == Some(shift.begun);
    let other_shift = facts.managed.shifts.iter().find(|(_, shift)| !is_this_drill(shift));
    if let Some((shifted, _)) = other_shift {
        return Some(format!("traffic of region \"{shifted}\" is already shifted"));
    }
    let mut plans = facts.managed.plans.values();
    if let Some(moving) = plans.find(|plan| plan.kind == PlanKind::Move && plan.is_under_way()) {
        return Some(format!("node \"{}\" is being moved", moving.node));
    }

    let is_weak = |name: &RegionName| facts.regions.get(name).is_none_or(|region| !is_healthy(*region));
    if let Some(weak) = std::iter::once(name).chain(to).find(|name| is_weak(name)) {
        return Some(format!("fewer than half of the nodes of region \"{weak}\" are usable"));
    }

    if facts.regions.keys().all(|region| region == name) {
        return Some("there is no other region".to_owned());
    }
    if !can_shift(name, facts.catalog.pools(), &facts.peer_regions) {
        return Some(format!(
            "no pool has nodes both in region \"{name}\" and in another one"
        ));
    }

    let mut other_regions = facts.regions.iter().filter(|(other, _)| *other != name);
    if let Some((failed, _)) = other_regions.find(|(_, region)| has_failed(**region)) {
        return Some(format!("no node of region \"{failed}\" is usable"));
    }
    None
}
