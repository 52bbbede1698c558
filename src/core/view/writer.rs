//! The only writer of the view: collects events, and decides when the next view is built and published.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::cell::ViewCell;
use super::change_log::log_changes_and_wake_queues;
use super::event::Event;
use super::pending_changes::ViewChanges;
use super::snapshot::View;
use crate::sys;
use crate::telemetry::events::EventLog;

/// Minimum time between two views while much changes. After a quiet time, a view is published at once.
const PACE_MIN: Duration = Duration::from_millis(10);
/// Limits the time for building views to this fraction of the thread's time: 1 / `BUILD_SHARE`.
const BUILD_SHARE: u32 = 10;
/// Minimum delay of changes that affect only displayed values, so that several of them are published together. The
/// delay grows with the time that it takes to build a view: if the details of 1,000 nodes arrive one by one, building
/// takes at most 1 / [`DETAIL_SHARE`] of the thread's time.
const DETAIL_DELAY_MIN: Duration = Duration::from_millis(250);
const DETAIL_DELAY_MAX: Duration = Duration::from_secs(1);
const DETAIL_SHARE: u32 = 1_000;
/// Interval at which the demand for regions is measured, and each peer's share of their capacity is updated.
const DEMAND_STEP: Duration = Duration::from_millis(250);
/// Interval at which the counters that picks read are updated with the requests in flight at other peers, which fade.
const LOAD_STEP: Duration = Duration::from_millis(250);
/// The writer of a peer's view.
#[derive(Debug)]
pub struct ViewWriter {
    cell: ViewCell,
    /// The view in the cell.
    view: Arc<View>,
    /// Log of events, to which changed verdicts are added.
    events: EventLog,
    /// Events that are not in a view yet.
    changes: ViewChanges,
    /// Time at which the collected changes are published; `None` if there are none.
    publish_at: Option<Instant>,
    /// Earliest time for the next view.
    not_before: Instant,
    /// Current delay of changes that affect only displayed values.
    detail_delay: Duration,
    /// Time of the next update of other peers' requests in flight; `None` if they have none.
    load_at: Option<Instant>,
    /// Time of the last such update.
    loaded: Instant,
    /// Time of the next measurement of demand; `None` if no region has a capacity.
    demand_at: Option<Instant>,
    /// Time of the last measurement of demand.
    measured: Instant,
}

impl ViewWriter {
    /// Creates the writer for this cell.
    pub fn new(cell: ViewCell, events: EventLog, now: Instant) -> Self {
        Self {
            view: cell.load(),
            cell,
            events,
            changes: ViewChanges::default(),
            publish_at: None,
            not_before: now,
            detail_delay: DETAIL_DELAY_MIN,
            load_at: Some(now),
            loaded: now,
            demand_at: Some(now),
            measured: now,
        }
    }

    /// Adds an event to the next view.
    pub fn add(&mut self, event: Event, now: Instant) {
        // An idle peer has no other event each second, and a small view is not worth another wake-up.
        let is_small_sweep = matches!(event, Event::OwnSwept { .. }) && self.view.is_small();
        let due = if is_small_sweep || self.view.affects_picks(&event) {
            now
        } else {
            now + self.detail_delay
        };
        self.changes.add(&self.view, event);
        self.publish_at = Some(self.publish_at.map_or(due, |planned| planned.min(due)));
    }

    /// Returns the time at which [`ViewWriter::advance`] has work to do.
    pub fn deadline(&self) -> Option<Instant> {
        [self.next_view_at(), self.load_at, self.demand_at]
            .into_iter()
            .flatten()
            .min()
    }

    /// Publishes the next view and updates its counters, if that is due. Returns true if the view has another catalog
    /// or other roles of database servers now.
    pub fn advance(&mut self, now: Instant) -> bool {
        let is_notable = self.next_view_at().is_some_and(|due| due <= now) && self.publish_next_view(now);

        if self.load_at.is_some_and(|due| due <= now) {
            let elapsed = now.saturating_duration_since(self.loaded).min(LOAD_STEP);
            self.loaded = now;
            let fades = self.cell.load().update_peer_load(elapsed, now);
            self.load_at = fades.then_some(now + LOAD_STEP);
        }

        if self.demand_at.is_some_and(|due| due <= now) {
            let view = self.cell.load();
            view.measure_demand(now.saturating_duration_since(self.measured));
            self.measured = now;
            view.update_region_quotas(now);
            self.demand_at = view.limits_regions().then_some(now + DEMAND_STEP);
        }
        is_notable
    }

    fn next_view_at(&self) -> Option<Instant> {
        [self.publish_at, self.view.due()]
            .into_iter()
            .flatten()
            .min()
            .map(|due| due.max(self.not_before))
    }

    /// Builds a view with the collected changes, publishes it, and schedules the next updates. Returns true if the
    /// catalog, the instances, their deadlines or the roles of databases have changed.
    fn publish_next_view(&mut self, now: Instant) -> bool {
        let old = self.cell.load();
        let changes = std::mem::take(&mut self.changes);
        self.publish_at = None;
        let new = Arc::new(old.with_changes(changes, now));
        let has_new_structure = self.cell.store(Arc::clone(&new));

        if new.limits_regions() {
            // Update the quotas at once, because all nodes of a region may have failed.
            new.update_region_quotas(now);
            self.demand_at = self.demand_at.or(Some(now));
        }
        if new.has_peer_load(now) {
            self.load_at = Some(now);
        }
        log_changes_and_wake_queues(&old, &new, &self.events);

        // The longer a build takes, the longer the next one waits, so that builds use only a part of the thread's time.
        let build_time = sys::now().saturating_duration_since(now);
        self.not_before = now + PACE_MIN.max(build_time * BUILD_SHARE);
        self.detail_delay = (build_time * DETAIL_SHARE).clamp(DETAIL_DELAY_MIN, DETAIL_DELAY_MAX);
        self.view = new;
        has_new_structure
    }
}
