//! Rounds durations and other measurements for responses.

use std::time::Duration;

/// Converts a duration to milliseconds, rounded to the microsecond.
pub(super) fn to_ms(time: Duration) -> f64 {
    round_to_thousandths(time.as_secs_f64() * 1_000.0)
}

pub(super) fn round_to_thousandths(number: f64) -> f64 {
    (number * 1_000.0).round() / 1_000.0
}
