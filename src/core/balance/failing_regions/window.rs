//! The outcomes of the latest requests of a region or pool.

use std::time::{Duration, Instant};

/// Number of requests by which a region or pool is judged.
pub(super) const WINDOW: u64 = 20;
/// Number of successes among these requests that shows a recovery.
const RECOVERY_SUCCESSES: u64 = 4;
/// Time without requests after which earlier outcomes say nothing.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(60);

/// Numbers of finished requests.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(super) struct OutcomeCounts {
    pub(super) succeeded: u64,
    pub(super) failed: u64,
}

impl OutcomeCounts {
    pub(super) fn new(finished: u64, failed: u64) -> Self {
        Self {
            succeeded: finished.saturating_sub(failed),
            failed,
        }
    }

    pub(super) fn finished(self) -> u64 {
        self.succeeded + self.failed
    }

    pub(super) fn plus(self, other: Self) -> Self {
        Self {
            succeeded: self.succeeded + other.succeeded,
            failed: self.failed + other.failed,
        }
    }

    pub(super) fn since(self, earlier: Self) -> Self {
        Self {
            succeeded: self.succeeded.saturating_sub(earlier.succeeded),
            failed: self.failed.saturating_sub(earlier.failed),
        }
    }

    /// Returns the fraction of successes; 0 without requests.
    pub(super) fn success_rate(self) -> f64 {
        self.succeeded as f64 / self.finished().max(1) as f64
    }

    /// Returns true if at least 90 % of the requests have failed.
    pub(super) fn have_nearly_all_failed(self) -> bool {
        self.failed > 0 && self.failed >= self.succeeded * 9
    }
}

/// The outcomes of the last [`WINDOW`] requests. It counts requests and not seconds, so it works at any rate.
#[derive(Debug, Default)]
pub(super) struct OutcomeWindow {
    /// One bit for each request, set for a success. The lowest bit is the latest request.
    successes: u64,
    /// Number of bits in use.
    length: u64,
    /// Number of all requests that were ever added.
    position: u64,
    used_at: Option<Instant>,
}

impl OutcomeWindow {
    /// Adds the requests since the last update. More than [`WINDOW`] are scaled down.
    pub(super) fn add(&mut self, new: OutcomeCounts, now: Instant) {
        if self.is_stale(now) {
            self.clear();
        }
        let finished = new.finished();
        if finished == 0 {
            return;
        }

        // Their order is unknown. The successes come first, as they do at the start of an outage.
        let count = finished.min(WINDOW);
        let succeeded = (new.succeeded * count).div_ceil(finished);
        for number in 0..count {
            self.successes = (self.successes << 1) | u64::from(number < succeeded);
        }
        self.successes &= (1 << WINDOW) - 1;
        self.length = (self.length + count).min(WINDOW);
        self.position += finished;
        self.keep_fresh(now);
    }

    pub(super) fn keep_fresh(&mut self, now: Instant) {
        self.used_at = Some(now);
    }

    pub(super) fn clear(&mut self) {
        *self = Self {
            position: self.position,
            ..Self::default()
        };
    }

    pub(super) fn is_stale(&self, now: Instant) -> bool {
        self.used_at
            .is_none_or(|at| now.saturating_duration_since(at) >= FORGOTTEN_AFTER)
    }

    pub(super) fn position(&self) -> u64 {
        self.position
    }

    /// Returns true if the request at this [position](Self::position) is among the latest ones.
    pub(super) fn includes(&self, position: u64) -> bool {
        self.position.saturating_sub(position) < WINDOW
    }

    pub(super) fn counts(&self) -> OutcomeCounts {
        OutcomeCounts::new(self.length, self.length - u64::from(self.successes.count_ones()))
    }

    pub(super) fn is_failing(&self) -> bool {
        self.length == WINDOW && self.counts().have_nearly_all_failed()
    }

    /// Returns true if the window is clearly not failing. Between the two, an earlier decision stays.
    pub(super) fn has_recovered(&self) -> bool {
        self.length < WINDOW || self.counts().succeeded >= RECOVERY_SUCCESSES
    }
}
