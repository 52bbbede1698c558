//! Limits the rate of log messages about an event that may occur thousands of times a second: the first one is logged
//! immediately, and then at most one in [`INTERVAL`], with the number of events in between.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// Minimum time between two messages about the same event.
const INTERVAL: Duration = Duration::from_secs(10);

/// The rate limit of one worker for one log message.
#[derive(Debug, Default)]
pub(crate) struct LogThrottle {
    logged_at: Cell<Option<Instant>>,
    unlogged: Cell<u64>,
}

impl LogThrottle {
    /// Counts an event. If a log message about it is due, returns the number of events since the last message,
    /// including this one.
    pub(crate) fn count_and_take_if_due(&self, now: Instant) -> Option<u64> {
        self.unlogged.set(self.unlogged.get() + 1);

        let is_due = self
            .logged_at
            .get()
            .is_none_or(|logged_at| now.saturating_duration_since(logged_at) >= INTERVAL);
        if !is_due {
            return None;
        }

        self.logged_at.set(Some(now));
        Some(self.unlogged.take())
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::sys;

    use super::*;

    #[test]
    fn repeated_events_are_logged_at_once_and_then_every_ten_seconds() {
        let throttle = LogThrottle::default();
        let start = sys::now();
        let logged: Vec<_> = (0..25_000)
            .filter_map(|ms| Some((ms, throttle.count_and_take_if_due(start + Duration::from_millis(ms))?)))
            .collect();
        assert_eq!(logged, [(0, 1), (10_000, 10_000), (20_000, 10_000)]);
    }
}
