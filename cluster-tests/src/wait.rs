//! Waits for conditions with a deadline. The panic message names the condition.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::{Duration, Instant};

use evenkeel::sys;

/// Time limit for most operations on a busy machine. It only determines how late a test fails.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the time until the next check of a condition. Most checks are requests to a peer, so at a constant short
/// interval each waiting test would use a whole core. It adds 2 ms or 4 % to a measured time.
fn poll_interval(waited: Duration) -> Duration {
    (waited / 25).clamp(Duration::from_millis(2), Duration::from_millis(100))
}

/// Calls `poll` until it returns a value, and returns the value and the time that this took. After `timeout` it panics
/// with the description `what`.
#[track_caller]
pub fn wait_for<T>(what: &str, timeout: Duration, mut poll: impl FnMut() -> Option<T>) -> (T, Duration) {
    let began = sys::now();
    loop {
        if let Some(found) = poll() {
            return (found, began.elapsed());
        }
        assert!(began.elapsed() < timeout, "waited {timeout:?} in vain for {what}");
        pause(poll_interval(began.elapsed()));
    }
}

/// Waits until `holds` returns true; panics with the description `what` after [`WAIT_TIMEOUT`].
#[track_caller]
pub fn wait_until(what: &str, mut holds: impl FnMut() -> bool) -> Duration {
    wait_for(what, WAIT_TIMEOUT, || holds().then_some(())).1
}

/// Waits like [`wait_until`], but does not block the runtime.
pub async fn wait_until_async(what: &str, mut holds: impl FnMut() -> bool) {
    let began = sys::now();
    while !holds() {
        assert!(
            began.elapsed() < WAIT_TIMEOUT,
            "waited {WAIT_TIMEOUT:?} in vain for {what}"
        );
        pause_async(poll_interval(began.elapsed())).await;
    }
}

/// Sets the flag that stops the threads of a scope when it is dropped. So the scope also ends if the test panics.
#[derive(Debug)]
pub struct StopOnDrop<'a>(pub &'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, SeqCst);
    }
}

/// Waits like [`pause`], but does not block the runtime.
pub async fn pause_async(pause: Duration) {
    tokio::time::sleep(pause).await;
}

/// Sleeps. Use this only to pace a load or to show that something does *not* happen, never to wait for a condition.
#[expect(clippy::disallowed_methods, reason = "the one place where a test lets time pass")]
pub fn pause(pause: Duration) {
    std::thread::sleep(pause);
}

/// Sleeps until `at`.
pub fn pause_until(at: Instant) {
    pause(at.saturating_duration_since(sys::now()));
}
