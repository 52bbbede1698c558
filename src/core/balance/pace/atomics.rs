//! Numbers and times that threads share without a lock. Concurrent updates may lose one, which no estimate notices.

use std::sync::OnceLock;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU32};
use std::time::{Duration, Instant};

/// A number that begins as 0.
#[derive(Debug, Default)]
pub(super) struct AtomicFloat(AtomicU32);

impl AtomicFloat {
    pub(super) fn get(&self) -> f32 {
        f32::from_bits(self.0.load(Relaxed))
    }

    pub(super) fn set(&self, value: f32) {
        // A write takes the cache line from all other cores, even if it changes nothing.
        if self.0.load(Relaxed) != value.to_bits() {
            self.0.store(value.to_bits(), Relaxed);
        }
    }

    /// Moves a share of events towards `target`, and returns the result. A tiny rest becomes 0, so that the usual case
    /// needs no write.
    pub(super) fn approach(&self, target: f32, gain: f32) -> f32 {
        let moved = self.get() + (target - self.get()) * gain;
        let share = if moved < 0.001 { 0.0 } else { moved };
        self.set(share);
        share
    }
}

/// A time, in nanoseconds from an arbitrary origin that the whole process shares.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct Moment(i64);

impl Moment {
    /// A time before all others, from which differences do not overflow.
    pub(super) const LONG_AGO: Self = Self(i64::MIN / 4);

    pub(super) fn of(instant: Instant) -> Self {
        static ORIGIN: OnceLock<Instant> = OnceLock::new();
        let origin = *ORIGIN.get_or_init(|| instant);
        match instant.checked_duration_since(origin) {
            Some(after) => Self(nanoseconds(after)),
            None => Self(-nanoseconds(origin - instant)),
        }
    }

    /// Returns the seconds since an earlier time; 0 if it is later.
    pub(super) fn seconds_since(self, earlier: Self) -> f32 {
        (self.0 - earlier.0).max(0) as f32 * 1e-9
    }

    pub(super) fn plus(self, time: Duration) -> Self {
        Self(self.0 + nanoseconds(time))
    }

    pub(super) fn minus(self, time: Duration) -> Self {
        Self(self.0 - nanoseconds(time))
    }
}

fn nanoseconds(time: Duration) -> i64 {
    i64::try_from(time.as_nanos()).unwrap_or(i64::MAX).min(i64::MAX / 4)
}

/// A time that begins as [`Moment::LONG_AGO`].
#[derive(Debug)]
pub(super) struct AtomicMoment(AtomicI64);

impl Default for AtomicMoment {
    fn default() -> Self {
        Self(AtomicI64::new(Moment::LONG_AGO.0))
    }
}

impl AtomicMoment {
    pub(super) fn get(&self) -> Moment {
        Moment(self.0.load(Relaxed))
    }

    pub(super) fn set(&self, moment: Moment) {
        self.0.store(moment.0, Relaxed);
    }
}
