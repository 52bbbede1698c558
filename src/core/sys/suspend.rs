//! Time that the machine spent suspended, which the monotonic clock does not count.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

use super::simulation::is_simulated;

/// Returns how long the machine has been suspended since it booted.
///
/// The value changes only when the machine is suspended, apart from the microseconds between the reads of two clocks.
/// So it may be added to [`super::now`]. A simulated machine is never suspended, because no seed determines these.
pub fn suspended_time() -> Duration {
    if is_simulated() {
        return Duration::ZERO;
    }
    let since_start = |clock| {
        let time = clock_gettime(clock);
        let seconds = Duration::from_secs(u64::try_from(time.tv_sec).unwrap_or(0));
        seconds + Duration::from_nanos(u64::try_from(time.tv_nsec).unwrap_or(0))
    };
    let awake = since_start(ClockId::Monotonic);
    since_start(ClockId::Boottime).saturating_sub(awake)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_suspended_time_does_not_grow_while_running() {
        let before = suspended_time();
        assert!(suspended_time().abs_diff(before) < Duration::from_secs(1));
    }
}
