//! Clocks. Code that makes decisions gets an [`Instant`] as an argument; only its callers read the clock, and they do
//! it here.

use std::cell::Cell;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use super::simulation::{SimulatedMachine, is_simulated, simulated};

thread_local! {
    /// The origin of this thread's grids. One for the whole process would save no wake-up, and would make a test in
    /// virtual time depend on the tests beside it.
    static GRID_ORIGIN: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Returns the current time of the monotonic clock, on which all decisions are based.
///
/// It is read through tokio, which uses the same clock unless a test has paused it: simulations run production code in
/// virtual time, and decisions and timers must see the same time.
#[expect(clippy::disallowed_methods, reason = "the one place that reads the monotonic clock")]
pub fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

/// Returns the first instant after `now` on a grid of `period`. All timers of a thread share the origin of their grids,
/// so those of 100 ms, 200 ms and 1 s wake it once.
///
/// The result is at most `period` away, and may be very near. So it does not suit a pause with a minimum length.
pub fn next_tick(now: Instant, period: Duration) -> Instant {
    let origin = grid_origin(now);
    let period_ns = period.as_nanos().max(1);
    let remaining_ns = if now >= origin {
        period_ns - now.duration_since(origin).as_nanos() % period_ns
    } else {
        (origin.duration_since(now).as_nanos() - 1) % period_ns + 1
    };
    now + u64::try_from(remaining_ns).map_or(period, Duration::from_nanos)
}

/// Waits until the [`next_tick`] of `period`.
pub async fn sleep_until_tick(period: Duration) {
    tokio::time::sleep_until(next_tick(now(), period).into()).await;
}

/// Moves the grids of this thread to the start of a library's timer, which cannot be moved to them.
pub fn move_grid_to(origin: Instant) {
    // The peers of a simulation share one thread.
    if !is_simulated() {
        GRID_ORIGIN.set(Some(origin));
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "the origin of a simulation is not in virtual time"
)]
fn grid_origin(now: Instant) -> Instant {
    if let Some(origin) = GRID_ORIGIN.get() {
        return origin;
    }

    // The real clock of a simulation stands still, so no run depends on an earlier one of the same thread.
    let origin = if is_simulated() { Instant::now() } else { now };
    GRID_ORIGIN.set(Some(origin));
    origin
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

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn ticks_of_all_periods_share_one_grid() {
        let start = now();
        let origin = start + 1_000 * MS;
        assert_eq!(next_tick(origin, 200 * MS), origin + 200 * MS);

        for (at, period, expected) in [
            (1_950, 100, 2_000),
            (1_801, 200, 2_000),
            (1_003, 1_000, 2_000),
            (2_000, 200, 2_200),
            (599, 200, 600),
            (600, 200, 800),
            (999, 200, 1_000),
        ] {
            assert_eq!(
                next_tick(start + at * MS, period * MS),
                start + expected * MS,
                "at {at} ms"
            );
        }

        move_grid_to(origin + 30 * MS);
        assert_eq!(next_tick(origin + 50 * MS, 200 * MS), origin + 230 * MS);
    }
}
