//! Limits on time, CPU time and rates in tests with real processes.
//!
//! A test states the value that an optimized program promises on an idle machine. By default it allows ten times as
//! much, so that a busy machine does not fail it. With `EVENKEEL_TEST_EXACT_TIMES=1` it allows exactly that value.
//!
//! The name of such a test begins with `timed_` or `soak_timed_`, by which `.ci/run` selects it.

use std::thread;
use std::time::Duration;

use crate::environment;
use crate::wait::WAIT_TIMEOUT;

/// How many times worse than promised a result may be on a busy machine.
const BUSY_FACTOR: u32 = 10;

/// Returns whether limits are exact, for a promise that is no number, such as "no election".
///
/// It fails a test with a wrong name, because that test would never run with exact limits.
#[track_caller]
pub fn is_exact() -> bool {
    // The thread of a test has its path as a name. The threads that a test starts have no such name.
    let thread = thread::current();
    if let Some((_, test)) = thread.name().and_then(|path| path.rsplit_once("::")) {
        assert!(
            test.trim_start_matches("soak_").starts_with("timed_"),
            "{test} has a time limit; begin its name with `timed_` or `soak_timed_`"
        );
    }
    environment::has_exact_times()
}

#[track_caller]
fn factor() -> u32 {
    if is_exact() { 1 } else { BUSY_FACTOR }
}

/// Returns the time that this run allows for something that is promised within `promised`.
#[track_caller]
pub fn allowed(promised: Duration) -> Duration {
    promised * factor()
}

/// Returns how long to wait for something that is promised within `promised`. That is longer than any run allows, so
/// that a slow run fails with its measured time.
pub const fn timeout_for(promised: Duration) -> Duration {
    promised.saturating_mul(BUSY_FACTOR).saturating_add(WAIT_TIMEOUT)
}

/// Asserts that `took` is at most the [`allowed`] time.
#[track_caller]
pub fn assert_in_time(what: &str, took: Duration, promised: Duration) {
    let allowed = allowed(promised);
    assert!(
        took <= allowed,
        "{what}: {took:?}, but {promised:?} is promised and {allowed:?} is allowed"
    );
}

/// Asserts an upper limit on a number that a busy machine raises, such as CPU usage or the share of slow requests.
#[track_caller]
pub fn assert_at_most(what: &str, measured: f64, promised: f64) {
    let allowed = promised * f64::from(factor());
    assert!(
        measured <= allowed,
        "{what}: {measured}, but at most {promised} is promised and {allowed} is allowed"
    );
}

/// Asserts a lower limit on a rate that a busy machine lowers.
#[track_caller]
pub fn assert_at_least(what: &str, measured: f64, promised: f64) {
    let allowed = promised / f64::from(factor());
    assert!(
        measured >= allowed,
        "{what}: {measured}, but at least {promised} is promised and {allowed} is allowed"
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROMISED: Duration = Duration::from_secs(3);

    #[test]
    fn timed_results_at_their_limits_pass() {
        let factor: u32 = if is_exact() { 1 } else { 10 };
        assert_in_time("an election", PROMISED * factor, PROMISED);
        assert_at_most("CPU usage", 2.0 * f64::from(factor), 2.0);
        assert_at_least("the rate", 50.0 / f64::from(factor), 50.0);
        assert!(timeout_for(PROMISED) > allowed(PROMISED));
    }

    #[test]
    #[should_panic(expected = "an election: 31s, but 3s is promised")]
    fn timed_results_over_ten_times_the_promise_fail() {
        assert_in_time("an election", Duration::from_secs(31), PROMISED);
    }

    #[test]
    #[should_panic(expected = "begin its name with `timed_`")]
    fn a_test_with_a_limit_needs_the_prefix() {
        assert_in_time("an election", Duration::ZERO, PROMISED);
    }
}
