//! Decides when the failures of a region or pool have lasted long enough to be reported.

use std::time::{Duration, Instant};

use super::window::{OutcomeCounts, OutcomeWindow};

/// Minimum time from the first failure to the latest. A burst of bad requests is over earlier.
const REPORTED_AFTER: Duration = Duration::from_secs(8);

/// The current failures of a region or pool.
#[derive(Debug, Default)]
pub(super) struct FailureStreak {
    /// The time of the first failure: since then, the window was failing or had no success.
    began_at: Option<Instant>,
    pub(super) is_reported: bool,
}

impl FailureStreak {
    pub(super) fn is_over(&self) -> bool {
        self.began_at.is_none() && !self.is_reported
    }

    /// Judges a window to which `new` was just added.
    pub(super) fn update(&mut self, window: &OutcomeWindow, new: OutcomeCounts, has_working_node: bool, now: Instant) {
        if window.is_stale(now) || new.succeeded > 0 && !window.is_failing() {
            self.began_at = None;
        } else if new.failed > 0 {
            self.began_at.get_or_insert(now);
        }

        let has_lasted = new.failed > 0
            && self
                .began_at
                .is_some_and(|at| now.saturating_duration_since(at) >= REPORTED_AFTER);
        if window.has_recovered() {
            self.is_reported = false;
        } else if has_lasted && window.is_failing() && !has_working_node {
            self.is_reported = true;
        }
    }
}
