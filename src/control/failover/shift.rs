//! Traffic shifts: if a region has failed for long enough, its traffic goes to other regions. After the region has
//! been healthy for a while, the traffic returns step by step.
//!
//! Spillover to other regions happens on each peer at once, without a leader. A shift is for a region that fails
//! repeatedly: it gets its traffic back only after it has been healthy for a while. A region that was only cut off
//! from the leader gets it back at once.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::{Duration, Instant};

use evenkeel_cluster::catalog::{ManagedShift, ShiftChange};
use evenkeel_core::model::{Node, Pool, RegionFailoverPolicy, RegionName, RetainedShare, ShiftKind};
use evenkeel_core::report::{Counters, Traffic};

use super::facts::{Facts, RegionFacts};
use super::machine::Machine;
use super::output::{FailoverWrite, Output};

/// Time until a failed write of a traffic shift is repeated.
const WRITE_AGAIN_AFTER: Duration = Duration::from_secs(1);
/// Minimum number of responses for which an error rate is meaningful.
pub(super) const ANSWERS_LEAST: u64 = 20;

/// State of traffic shifts and drills that is not in the catalog.
#[derive(Debug, Default)]
pub(super) struct ShiftTracker {
    /// Time since which each failed region has had no usable node.
    lost_since: BTreeMap<RegionName, Instant>,
    /// Time since which each healthy region has been healthy.
    well_since: BTreeMap<RegionName, Instant>,
    /// Current step of each traffic shift.
    steps: BTreeMap<RegionName, ShiftProgress>,
    /// Region whose change is being written to the catalog.
    waiting: Option<RegionName>,
    /// Times until which no change of a region is written after a failure, so that it does not block the other
    /// regions.
    not_before: BTreeMap<RegionName, Instant>,
}

/// Current step of a traffic shift.
#[derive(Debug)]
struct ShiftProgress {
    shift_revision: u64,
    stays_percent: u8,
    is_returning: bool,
    /// Time at which the step began, as far as this leader can tell.
    entered: Instant,
    /// Traffic of each region up to the time when this leader first saw the region during the step.
    counted: BTreeMap<RegionName, Traffic>,
}

impl ShiftTracker {
    /// Updates the timers of failed and healthy regions.
    pub(super) fn update_timers(&mut self, facts: &Facts<'_>, now: Instant) {
        for (name, region) in &facts.regions {
            update_timer(&mut self.lost_since, name, has_failed(*region), now);
            update_timer(&mut self.well_since, name, is_healthy(*region), now);
        }
        let exists = |name: &RegionName| facts.regions.contains_key(name);
        self.lost_since.retain(|name, _| exists(name));
        self.well_since.retain(|name, _| exists(name));
    }

    /// Keeps only the timers of failed and healthy regions.
    pub(super) fn keep_only_timers(self) -> Self {
        Self {
            lost_since: self.lost_since,
            well_since: self.well_since,
            ..Self::default()
        }
    }

    pub(super) fn on_shift_written(&mut self, written: &Result<(), String>, now: Instant) {
        let region = self.waiting.take();
        if written.is_err()
            && let Some(region) = region
        {
            self.not_before.insert(region, now + WRITE_AGAIN_AFTER);
        }
    }
}

impl Machine {
    /// Shifts traffic away from failed regions, and back to healthy ones. Writes one change at a time.
    pub(super) fn shift_traffic(&mut self, facts: &Facts<'_>, now: Instant, out: &mut Vec<Output>) {
        let shifts = &mut self.shifting;
        shifts.update_timers(facts, now);
        shifts.steps.retain(|name, _| facts.managed.shifts.contains_key(name));
        for (name, shift) in &facts.managed.shifts {
            shifts.track_step(name, shift, facts, now);
        }

        shifts.not_before.retain(|_, until| now < *until);
        if shifts.waiting.is_some() {
            return;
        }
        let policy = facts.catalog.region_failover_policy();
        if let Some(change) = shifts.find_due_change(policy, facts, now) {
            shifts.waiting = Some(change.region().clone());
            out.push(Output::Write(FailoverWrite::Shift(change)));
        } else if let Some(change) = shifts.next_drill_change(policy, facts) {
            shifts.waiting = Some(change.region().clone());
            out.push(Output::Write(FailoverWrite::Drill(change)));
        }
    }
}

impl ShiftTracker {
    /// Returns a due change of an existing traffic shift, or else a new shift.
    fn find_due_change(&self, policy: &RegionFailoverPolicy, facts: &Facts<'_>, now: Instant) -> Option<ShiftChange> {
        for (name, shift) in &facts.managed.shifts {
            if self.can_change_shift(name)
                && let Some(change) = self.next_shift_change(name, shift, policy, facts, now)
            {
                return Some(change);
            }
        }

        facts
            .regions
            .keys()
            .filter(|name| self.can_change_shift(name))
            .find_map(|name| self.find_due_shift(name, policy, facts, now))
    }

    /// Returns whether a change to the traffic shift of a region may be written now.
    pub(super) fn can_change_shift(&self, name: &RegionName) -> bool {
        !self.not_before.contains_key(name)
    }

    /// Records when the current step of a shift began, and the traffic counters of each region at that time.
    fn track_step(&mut self, name: &RegionName, shift: &ManagedShift, facts: &Facts<'_>, now: Instant) {
        let counted = traffic_by_region(facts);
        if let Some(step) = self.steps.get_mut(name)
            && step.shift_revision == shift.begun
            && step.stays_percent == shift.stays_percent
            && step.is_returning == shift.is_returning
        {
            // Still the same step. A region that appears during the step needs a baseline too, so that its earlier
            // traffic does not count for this step.
            for (region, traffic) in counted {
                step.counted.entry(region).or_insert(traffic);
            }
            return;
        }

        // A shift that this leader sees for the first time may have been at its step for a while.
        let age = match self.steps.get(name) {
            Some(_) => Duration::ZERO,
            None => Duration::from_millis(facts.wall_now_ms.saturating_sub(shift.step_ms)),
        };
        let progress = ShiftProgress {
            shift_revision: shift.begun,
            stays_percent: shift.stays_percent,
            is_returning: shift.is_returning,
            entered: now.checked_sub(age).unwrap_or(now),
            counted,
        };
        self.steps.insert(name.clone(), progress);
    }

    /// Returns the traffic of a shifted region and of the others since this leader first saw the current step of the
    /// shift.
    pub(super) fn traffic_since_step(
        &self,
        name: &RegionName,
        shift: &ManagedShift,
        facts: &Facts<'_>,
    ) -> Option<ShiftTraffic> {
        let baseline = &self.steps.get(name)?.counted;
        let mut increases = BTreeMap::new();
        increases.add_increase(baseline, &traffic_by_region(facts));

        let mut traffic = ShiftTraffic::default();
        for (region, increase) in increases {
            // A drill tests only the region that takes the traffic.
            let is_outside_drill = shift.kind == ShiftKind::Drill && shift.to.as_ref().is_some_and(|to| region != *to);
            if region == *name {
                traffic.here += increase;
            } else if !is_outside_drill {
                traffic.elsewhere += increase;
            }
        }

        // Requests from before the step may fail during the step.
        for Traffic { tries, errors } in [&mut traffic.here, &mut traffic.elsewhere] {
            *errors = (*errors).min(*tries);
        }
        Some(traffic)
    }

    /// Returns whether a region has failed for long enough, and another region can take its traffic.
    fn has_failed_for_long(
        &self,
        name: &RegionName,
        policy: &RegionFailoverPolicy,
        facts: &Facts<'_>,
        now: Instant,
    ) -> bool {
        let since = self.lost_since.get(name);
        let has_other = facts
            .regions
            .iter()
            .any(|(other_name, region)| other_name != name && region.usable > 0);
        let is_long = since.is_some_and(|since| now.saturating_duration_since(*since) >= policy.after);
        facts.is_checked && is_long && has_other && can_shift(name, facts.catalog.pools(), &facts.peer_regions)
    }

    /// Returns a new traffic shift, if the region needs one.
    fn find_due_shift(
        &self,
        name: &RegionName,
        policy: &RegionFailoverPolicy,
        facts: &Facts<'_>,
        now: Instant,
    ) -> Option<ShiftChange> {
        let is_due = policy.enabled && self.has_failed_for_long(name, policy, facts, now);
        if !is_due || facts.managed.shifts.contains_key(name) {
            return None;
        }
        let lost_for = now.saturating_duration_since(*self.lost_since.get(name)?);
        let why = format!("none of its nodes was usable for {} s", lost_for.as_secs());
        Some(ShiftChange::Begin {
            region: name.clone(),
            kind: ShiftKind::Lost,
            to: None,
            stays_percent: RetainedShare::NONE.percent(),
            duration_ms: None,
            why,
        })
    }

    /// Returns the next change of a traffic shift, if one is due.
    fn next_shift_change(
        &self,
        name: &RegionName,
        shift: &ManagedShift,
        policy: &RegionFailoverPolicy,
        facts: &Facts<'_>,
        now: Instant,
    ) -> Option<ShiftChange> {
        let step = self.steps.get(name)?;

        let has_expired = shift.until_ms.is_some_and(|until_ms| until_ms <= facts.wall_now_ms);
        let has_nodes = facts
            .catalog
            .nodes()
            .any(|(_, node)| !node.backup && facts.region_of(node) == name);
        if !has_nodes && (has_expired || shift.kind == ShiftKind::Lost) {
            // No traffic can return step by step: the region has no nodes any more, or only backup nodes.
            return Some(end_shift(name, shift));
        }

        let time_at_step = now.saturating_duration_since(step.entered);
        let can_withdraw_more = !shift.is_returning && policy.enabled && shift.stays_percent > 0;
        match shift.kind {
            // `drill.rs` ends drills, because the end includes a result.
            ShiftKind::Unknown | ShiftKind::Drill => None,
            // The operator has left some traffic in the region. The region has failed, so that traffic leaves too.
            ShiftKind::Operator if can_withdraw_more && self.has_failed_for_long(name, policy, facts, now) => {
                let why = format!("none of its nodes was usable for {} s", policy.after.as_secs());
                Some(withdraw_traffic(name, shift, why))
            }
            // The shift of an operator stays in place until it expires.
            ShiftKind::Operator if !shift.is_returning && !has_expired => None,
            // Only the network to the region had failed, not its nodes, so all traffic can return at once.
            ShiftKind::Lost if self.well_since.contains_key(name) && was_only_cut_off(name, shift, facts, now) => {
                Some(end_shift(name, shift))
            }
            ShiftKind::Operator | ShiftKind::Lost => {
                self.next_return_change(name, shift, time_at_step, policy, facts, now)
            }
        }
    }

    /// Returns traffic to a healthy region step by step, and takes it away again if the region fails meanwhile.
    fn next_return_change(
        &self,
        name: &RegionName,
        shift: &ManagedShift,
        time_at_step: Duration,
        policy: &RegionFailoverPolicy,
        facts: &Facts<'_>,
        now: Instant,
    ) -> Option<ShiftChange> {
        let healthy_for = self
            .well_since
            .get(name)
            .map(|since| now.saturating_duration_since(*since));
        if !shift.is_returning {
            // A region that lost its traffic because of errors looked healthy the whole time. So the shift must also
            // have been at this step for `policy.stable`.
            let is_due = healthy_for.is_some_and(|healthy_for| healthy_for.min(time_at_step) >= policy.stable);
            return is_due.then(|| return_more_traffic(name, shift));
        }

        if healthy_for.is_none() {
            let why = "its nodes failed again while its traffic returned".to_owned();
            return Some(withdraw_traffic(name, shift, why));
        }
        let step_traffic = self.traffic_since_step(name, shift, facts)?;
        if has_more_errors(step_traffic.here, step_traffic.elsewhere, policy) {
            let why = format!("{step_traffic}, at {} % of its traffic", shift.stays_percent);
            return Some(withdraw_traffic(name, shift, why));
        }

        (time_at_step >= policy.step).then(|| return_more_traffic(name, shift))
    }
}

fn end_shift(region: &RegionName, shift: &ManagedShift) -> ShiftChange {
    ShiftChange::End {
        region: region.clone(),
        begun: Some(shift.begun),
    }
}

/// Returns the change that takes all traffic away from a shifted region.
fn withdraw_traffic(region: &RegionName, shift: &ManagedShift, why: String) -> ShiftChange {
    ShiftChange::Turn {
        region: region.clone(),
        begun: shift.begun,
        stays_percent: RetainedShare::NONE.percent(),
        is_returning: false,
        why: Some(why),
    }
}

/// Returns the change that gives a region the next larger share of its traffic, or ends the shift after the last one.
fn return_more_traffic(region: &RegionName, shift: &ManagedShift) -> ShiftChange {
    let mut shares = RegionFailoverPolicy::STEPS.into_iter();
    match shares.find(|share| share.percent() > shift.stays_percent) {
        Some(share) => ShiftChange::Turn {
            region: region.clone(),
            begun: shift.begun,
            stays_percent: share.percent(),
            is_returning: true,
            why: None,
        },
        None => end_shift(region, shift),
    }
}

/// Returns whether a pool has nodes both in a region and in another one. Otherwise, a shift of the region's traffic has
/// no effect. `peer_regions`: the regions of all live peers.
pub fn can_shift(region: &RegionName, pools: &[Pool], peer_regions: &BTreeSet<&RegionName>) -> bool {
    // Each peer treats nodes without a region as nodes of its own region.
    peer_regions.iter().any(|own| {
        let is_inside = |node: &Node| node.region.as_ref().unwrap_or(own) == region;
        pools
            .iter()
            .any(|pool| pool.nodes.iter().any(is_inside) && !pool.nodes.iter().all(is_inside))
    })
}

/// Returns whether a peer in a region saw it healthy when its traffic was shifted away, and ever since.
fn was_only_cut_off(region: &RegionName, shift: &ManagedShift, facts: &Facts<'_>, now: Instant) -> bool {
    let shifted_for = Duration::from_millis(facts.wall_now_ms.saturating_sub(shift.at_ms));
    let mut periods = facts
        .executors
        .values()
        .filter(|peer| peer.region == *region)
        .flat_map(|peer| &peer.region_healthy);
    now.checked_sub(shifted_for)
        .is_some_and(|shifted_at| periods.any(|healthy| healthy.contains(&shifted_at)))
}

fn update_timer(since: &mut BTreeMap<RegionName, Instant>, name: &RegionName, holds: bool, now: Instant) {
    if holds {
        since.entry(name.clone()).or_insert(now);
    } else {
        since.remove(name);
    }
}

/// Returns whether a region has nodes, and none of them is usable.
pub(super) fn has_failed(region: RegionFacts) -> bool {
    region.nodes > 0 && region.usable == 0
}

/// Returns whether at least half of a region's nodes are usable. With fewer, the returning traffic could overload the
/// region.
pub(super) fn is_healthy(region: RegionFacts) -> bool {
    region.usable > 0 && u64::from(region.usable) * 2 >= u64::from(region.nodes)
}

fn traffic_by_region(facts: &Facts<'_>) -> BTreeMap<RegionName, Traffic> {
    facts
        .regions
        .iter()
        .map(|(name, region)| (name.clone(), region.traffic))
        .collect()
}

/// Returns whether the error rate of `traffic` is higher than that of `other` by more than the policy allows. Always
/// false with too few responses.
pub(super) fn has_more_errors(traffic: Traffic, other: Traffic, policy: &RegionFailoverPolicy) -> bool {
    traffic.tries >= ANSWERS_LEAST && traffic.error_percent() > other.error_percent() + policy.errors_percent
}

/// Traffic in a shifted region, and in the regions that take its traffic.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ShiftTraffic {
    pub(super) here: Traffic,
    pub(super) elsewhere: Traffic,
}

impl fmt::Display for ShiftTraffic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (place, traffic) in [("in the region", self.here), (", in other regions", self.elsewhere)] {
            let Traffic { tries, errors } = traffic;
            write!(
                f,
                "{place} {errors} of {tries} responses were errors ({:.1} %)",
                traffic.error_percent()
            )?;
        }
        Ok(())
    }
}
