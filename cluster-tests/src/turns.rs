//! Lets system tests take turns, which bounds the load on the machine.

use std::sync::{Condvar, Mutex, PoisonError};

use crate::{environment, need};

/// Number of tests of one program that run at the same time. They mostly wait.
const PLACES: usize = 4;

/// Number of places in use.
static TAKEN: Mutex<usize> = Mutex::new(0);
static RELEASED: Condvar = Condvar::new();

/// The places of a running test, released when dropped.
#[derive(Debug)]
struct Turn {
    places: usize,
}

impl Turn {
    /// Waits until this number of places is free, and takes them.
    fn wait_for(places: usize) -> Self {
        let taken = TAKEN.lock().unwrap_or_else(PoisonError::into_inner);
        let mut taken = RELEASED
            .wait_while(taken, |taken| *taken + places > PLACES)
            .unwrap_or_else(PoisonError::into_inner);
        *taken += places;
        Self { places }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        *TAKEN.lock().unwrap_or_else(PoisonError::into_inner) -= self.places;
        RELEASED.notify_all();
    }
}

/// Runs a test beside up to three others of this program, or alone if [time limits](crate::time_limit) are exact.
pub fn run_beside_others(test: impl FnOnce()) {
    let places = if environment::has_exact_times() { PLACES } else { 1 };
    run(places, test);
}

/// Runs a test while no other test of this program has a turn: for tests that need all cores.
pub fn run_alone(test: impl FnOnce()) {
    run(PLACES, test);
}

fn run(places: usize, test: impl FnOnce()) {
    need::system_tier("measures time");
    let _turn = Turn::wait_for(places);
    test();
}
