//! Lets system tests take turns, which bounds the load on the machine.
//!
//! Some of these tests only wait for timers, and others keep a core busy. So no fixed number of them both uses the
//! cores and leaves the peers enough time. Instead, a test begins when the machine has CPU time to spare.

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use crate::procfs::MachineTicks;
use crate::wait::pause;
use crate::{environment, need};

/// Number of tests that run at the same time on a machine that other work keeps busy.
const RUNNING_MIN: usize = 2;
/// Number of tests that run at the same time on an idle machine. All of them may become busy later.
const RUNNING_MAX: usize = 8;
/// Number of cores that must be spare for one more test.
const SPARE_CORES_MIN: f64 = 0.5;
/// Time over which spare cores are measured. It includes the start of the test before.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);

/// Held by the test that begins next, and by a test while it runs alone.
static ENTRANCE: Mutex<()> = Mutex::new(());
/// Number of tests that wait for a turn beside others, or have one.
static UNFINISHED: AtomicUsize = AtomicUsize::new(0);
/// Number of tests that have a turn beside others.
static RUNNING: AtomicUsize = AtomicUsize::new(0);

/// Counts a test until it ends, also by a panic.
struct Counted(&'static AtomicUsize);

impl Counted {
    fn new(counter: &'static AtomicUsize) -> Self {
        counter.fetch_add(1, SeqCst);
        Self(counter)
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.fetch_sub(1, SeqCst);
    }
}

/// Runs a test beside others of this program, or alone if [time limits](crate::time_limit) are exact.
pub fn run_beside_others(test: impl FnOnce()) {
    if environment::has_exact_times() {
        return run_alone(test);
    }
    need::system_tier("measures time");
    let _unfinished = Counted::new(&UNFINISHED);

    let entrance = ENTRANCE.lock().unwrap_or_else(PoisonError::into_inner);
    let mut spare_cores = 0.0;
    while !has_room(RUNNING.load(SeqCst), spare_cores) {
        let before = MachineTicks::read();
        pause(LOOK_INTERVAL);
        spare_cores = MachineTicks::read().spare_cores_since(before);
    }
    let _running = Counted::new(&RUNNING);
    drop(entrance);

    test();
}

/// Runs a test while no other test of this program has a turn: for tests that need all cores.
pub fn run_alone(test: impl FnOnce()) {
    need::system_tier("measures time");
    // These tests come last, because the cores are idle while the tests before one of them end.
    wait_for_none(&UNFINISHED);

    let _entrance = ENTRANCE.lock().unwrap_or_else(PoisonError::into_inner);
    wait_for_none(&RUNNING);
    test();
}

fn has_room(running: usize, spare_cores: f64) -> bool {
    running < RUNNING_MIN || (running < RUNNING_MAX && spare_cores >= SPARE_CORES_MIN)
}

/// It needs no timeout, because each wait of the counted tests has one.
fn wait_for_none(counter: &AtomicUsize) {
    while counter.load(SeqCst) > 0 {
        pause(LOOK_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_tests_always_run_and_up_to_eight_with_spare_cores() {
        let running_with = |spare_cores| (0..).find(|&running| !has_room(running, spare_cores));
        assert_eq!([0.0, 0.4, 0.5, 16.0].map(running_with), [2, 2, 8, 8].map(Some));
    }
}
