//! The time at which problems are searched.

use std::time::Instant;

use evenkeel_core::sys;

/// One moment on the monotonic clock and on the wall clock.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// The monotonic time.
    pub at: Instant,
    /// Milliseconds since 1970.
    pub ms: u64,
}

impl Now {
    /// Reads both clocks.
    pub fn read() -> Self {
        Self {
            at: sys::now(),
            ms: sys::wall_now_ms(),
        }
    }

    /// Returns an earlier moment in milliseconds since 1970.
    pub fn ms_at(self, earlier: Instant) -> u64 {
        let ago = self.at.saturating_duration_since(earlier).as_millis();
        self.ms.saturating_sub(u64::try_from(ago).unwrap_or(u64::MAX))
    }
}
