//! Time for elections, including the time while the machine is suspended.

use std::time::{Duration, Instant};

/// The current time: a monotonic clock for timers, and the total time since the start that the machine was suspended,
/// which this clock does not count.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub struct ClockReading {
    /// Time on the monotonic clock.
    pub at: Instant,
    /// Total time that the machine was suspended.
    pub asleep: Duration,
}

impl ClockReading {
    /// Returns the current time on the clock that includes suspended time.
    pub(super) fn boot_time(self) -> BootTime {
        BootTime(self.at + self.asleep)
    }
}

/// A time on the clock that includes suspended time. Leases use it: after a suspension, a leader must see that its
/// lease has expired.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct BootTime(Instant);

impl BootTime {
    /// Returns the time after this duration.
    pub(super) fn after(self, duration: Duration) -> Self {
        Self(self.0 + duration)
    }

    /// Returns the duration from `now` until this time; 0 if it has passed.
    #[cfg(test)]
    pub fn from_now(self, now: ClockReading) -> Duration {
        self.0.saturating_duration_since(now.boot_time().0)
    }
}
