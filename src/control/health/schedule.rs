//! Schedules repeated tasks, such as checks. Each item has at most one task in progress, and the total is limited.
//! Also detects whether this peer itself runs late.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// Delay of this peer's own timer from which failed checks may be the fault of this peer.
const LATE: Duration = Duration::from_millis(500);

/// Times at which the items `0..n` are due.
#[derive(Debug)]
pub(super) struct Schedule {
    /// Items that have a due time and are not in progress; the first is the next.
    queue: BTreeSet<(Instant, usize)>,
    slots: Vec<ScheduleSlot>,
    in_progress: usize,
    in_progress_max: usize,
}

#[derive(Clone, Copy, Debug, Default)]
struct ScheduleSlot {
    due: Option<Instant>,
    in_progress: bool,
}

impl Schedule {
    /// Creates a schedule for `0..count` without due times, with at most `in_progress_max` items in progress.
    pub(super) fn new(count: usize, in_progress_max: usize) -> Self {
        Self {
            queue: BTreeSet::new(),
            slots: vec![ScheduleSlot::default(); count],
            in_progress: 0,
            in_progress_max,
        }
    }

    /// Extends the schedule to `0..count`. New items have no due time.
    pub(super) fn grow(&mut self, count: usize) {
        if self.slots.len() < count {
            self.slots.resize_with(count, ScheduleSlot::default);
        }
    }

    /// Replaces the due time of an item by `at`. An item that is in progress becomes due only after it has finished.
    pub(super) fn set_due_time(&mut self, index: usize, at: Instant) {
        self.dequeue(index);
        self.slots[index].due = Some(at);
        self.enqueue(index);
    }

    /// Makes an item due at `at`, unless it is due earlier.
    pub(super) fn bring_forward(&mut self, index: usize, at: Instant) {
        if self.slots[index].due.is_none_or(|due| at < due) {
            self.set_due_time(index, at);
        }
    }

    /// Removes the due time of an item.
    pub(super) fn clear_due_time(&mut self, index: usize) {
        self.dequeue(index);
        self.slots[index].due = None;
    }

    /// Returns the item that has been due for the longest time. It is in progress until [`Schedule::finish`].
    pub(super) fn take_due(&mut self, now: Instant) -> Option<usize> {
        if self.in_progress >= self.in_progress_max {
            return None;
        }
        let (at, index) = *self.queue.first()?;
        if at > now {
            return None;
        }
        self.queue.pop_first();
        self.slots[index] = ScheduleSlot {
            due: None,
            in_progress: true,
        };
        self.in_progress += 1;
        Some(index)
    }

    /// Marks an item as no longer in progress.
    pub(super) fn finish(&mut self, index: usize) {
        if self.slots[index].in_progress {
            self.slots[index].in_progress = false;
            self.in_progress -= 1;
            self.enqueue(index);
        }
    }

    /// Returns whether any item is in progress.
    pub(super) fn is_any_in_progress(&self) -> bool {
        self.in_progress > 0
    }

    /// Returns whether an item is in progress.
    pub(super) fn is_in_progress(&self, index: usize) -> bool {
        self.slots[index].in_progress
    }

    /// Returns the time at which [`Schedule::take_due`] has an item; `None`: nothing is scheduled, or the maximum is in
    /// progress.
    pub(super) fn next_due(&self) -> Option<Instant> {
        if self.in_progress >= self.in_progress_max {
            return None;
        }
        self.queue.first().map(|(at, _)| *at)
    }

    fn enqueue(&mut self, index: usize) {
        if let ScheduleSlot {
            due: Some(at),
            in_progress: false,
        } = self.slots[index]
        {
            self.queue.insert((at, index));
        }
    }

    fn dequeue(&mut self, index: usize) {
        if let Some(at) = self.slots[index].due {
            self.queue.remove(&(at, index));
        }
    }
}

/// Detects that this peer runs late. If its process was starved or stopped, all timeouts expire at once, and the
/// nodes are not to blame.
#[derive(Debug, Default)]
pub(super) struct LatenessDetector {
    late_until: Option<Instant>,
}

impl LatenessDetector {
    /// Compares the time for which a timer was set with the time at which it was handled. Returns whether that was
    /// late.
    pub(super) fn record_wakeup(&mut self, scheduled: Instant, actual: Instant) -> bool {
        let late = actual.saturating_duration_since(scheduled) > LATE;
        if late {
            self.late_until = Some(actual);
        }
        late
    }

    /// Returns whether this peer may have caused the failure of a check that began at this time.
    pub(super) fn was_late_since(&self, began: Instant) -> bool {
        self.late_until.is_some_and(|until| began <= until)
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::model::bounds::{CHECKS_IN_FLIGHT_MAX, NODES_MAX};
    use evenkeel_core::sys;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn the_longest_overdue_check_runs_first_and_none_runs_early() {
        let now = sys::now();
        let mut schedule = Schedule::new(3, 10);
        assert_eq!(schedule.next_due(), None);
        schedule.set_due_time(0, now + 20 * MS);
        schedule.set_due_time(1, now + 10 * MS);
        assert_eq!(schedule.next_due(), Some(now + 10 * MS));
        assert_eq!(schedule.take_due(now), None);
        assert_eq!(schedule.take_due(now + 20 * MS), Some(1));
        assert_eq!(schedule.take_due(now + 20 * MS), Some(0));
        assert_eq!(schedule.take_due(now + 20 * MS), None);
    }

    #[test]
    fn a_node_has_one_check_in_flight_and_the_next_one_waits() {
        let now = sys::now();
        let mut schedule = Schedule::new(1, 10);
        schedule.set_due_time(0, now);
        assert_eq!(schedule.take_due(now), Some(0));
        assert!(schedule.is_in_progress(0));
        schedule.set_due_time(0, now + 5 * MS);
        schedule.bring_forward(0, now + MS);
        schedule.bring_forward(0, now + 9 * MS);
        assert_eq!(schedule.take_due(now + 10 * MS), None);
        schedule.finish(0);
        assert_eq!(schedule.next_due(), Some(now + MS));
        schedule.clear_due_time(0);
        assert_eq!(schedule.next_due(), None);
    }

    #[test]
    fn the_number_of_checks_in_flight_is_limited() {
        let now = sys::now();
        let mut schedule = Schedule::new(3, 2);
        (0..3).for_each(|index| schedule.set_due_time(index, now));
        assert!(schedule.take_due(now).is_some() && schedule.take_due(now).is_some());
        assert_eq!((schedule.take_due(now), schedule.next_due()), (None, None));
        schedule.finish(0);
        schedule.finish(0);
        assert_eq!(schedule.take_due(now), Some(2));
        assert_eq!(schedule.take_due(now), None);
    }

    /// Simulates ten minutes of the largest catalog, in which each check takes 50 ms.
    #[test]
    fn the_largest_catalog_keeps_its_check_interval() {
        let start = sys::now();
        let interval = Duration::from_secs(5);
        let mut rng = sys::Rng::from_seed(3);
        let mut schedule = Schedule::new(NODES_MAX, CHECKS_IN_FLIGHT_MAX);
        let mut last = vec![None::<Instant>; NODES_MAX];
        let mut check_counts = vec![0_u32; NODES_MAX];
        (0..NODES_MAX).for_each(|index| schedule.set_due_time(index, start));
        let mut in_flight = std::collections::VecDeque::new();
        let mut now = start;
        let mut first_round_took = None;
        while now < start + Duration::from_secs(600) {
            while in_flight.front().is_some_and(|(until, _)| *until <= now) {
                let (_, index) = in_flight.pop_front().unwrap();
                schedule.finish(index);
            }
            while let Some(index) = schedule.take_due(now) {
                assert!(in_flight.len() < CHECKS_IN_FLIGHT_MAX);
                if let Some(last) = last[index].replace(now) {
                    assert!(
                        now - last <= interval + Duration::from_millis(1_100),
                        "{:?}",
                        now - last
                    );
                }
                check_counts[index] += 1;
                // All first checks are due at once. Random first intervals spread the later ones.
                let wait = if check_counts[index] == 1 {
                    interval.mul_f64(rng.fraction())
                } else {
                    interval
                };
                schedule.set_due_time(index, now + wait);
                in_flight.push_back((now + 50 * MS, index));
            }
            if first_round_took.is_none() && last.iter().all(Option::is_some) {
                first_round_took = Some(now - start);
            }
            now += 5 * MS;
        }
        assert!(
            first_round_took.unwrap() <= Duration::from_secs(1),
            "{first_round_took:?}"
        );
        assert!(check_counts.iter().all(|&times| (115..=125).contains(&times)));
    }

    #[test]
    fn a_late_wakeup_invalidates_only_checks_started_before_it() {
        let now = sys::now();
        let mut detector = LatenessDetector::default();
        assert!(!detector.record_wakeup(now, now + 500 * MS));
        assert!(!detector.was_late_since(now));
        assert!(detector.record_wakeup(now, now + 501 * MS));
        assert!(detector.was_late_since(now) && detector.was_late_since(now + 501 * MS));
        assert!(!detector.was_late_since(now + 502 * MS));
        assert!(!detector.record_wakeup(now + 600 * MS, now + 600 * MS));
        assert!(detector.was_late_since(now), "an earlier check stays invalid");
    }
}
