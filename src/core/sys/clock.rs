//! Clocks. Code that makes decisions gets an [`Instant`] as an argument; only its callers read the clock, and they do
//! it here.

use std::sync::Arc;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use super::simulation::{SimulatedMachine, simulated};

/// Returns the current time of the monotonic clock, on which all decisions are based.
///
/// It is read through tokio, which uses the same clock unless a test has paused it: simulations run production code in
/// virtual time, and decisions and timers must see the same time.
#[expect(clippy::disallowed_methods, reason = "the one place that reads the monotonic clock")]
pub fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

/// Returns the current time of the wall clock, for people to read and for schedules that people set.
#[expect(clippy::disallowed_methods, reason = "the one place that reads the wall clock")]
pub fn wall_now() -> SystemTime {
    simulated::<Arc<dyn SimulatedMachine>>().map_or_else(SystemTime::now, |machine| machine.wall_now())
}

/// Returns the wall clock as a timestamp that supports time zones. After the year 9999, it stays at the maximum.
pub fn wall_timestamp() -> jiff::Timestamp {
    jiff::Timestamp::try_from(wall_now()).unwrap_or(jiff::Timestamp::MAX)
}

/// Returns the wall clock in milliseconds since 1970, or 0 if the clock is set to an earlier time.
pub fn wall_now_ms() -> u64 {
    let since_epoch = wall_now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX)
}
