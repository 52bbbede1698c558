//! Lets system tests take turns, and repeats one that was only [too slow](crate::time_limit) while the machine was
//! disturbed or busy with another test. Every other failure is final.

use std::io::Write;
use std::sync::{Condvar, Mutex, PoisonError};
use std::{fs, thread};

use crate::disturbance::Watch;
use crate::{environment, need, report, time_limit};

/// Greatest number of runs of one test.
const RUNS_MAX: usize = 4;
/// Number of tests of one program that run at the same time. They mostly wait.
const PLACES: usize = 4;

/// The state of the test scheduler.
#[derive(Debug)]
struct Running {
    /// Places in use.
    taken: usize,
    /// Number of turns started so far.
    begun: u64,
}

static RUNNING: Mutex<Running> = Mutex::new(Running { taken: 0, begun: 0 });
static RELEASED: Condvar = Condvar::new();

/// The places of a running test, released when dropped.
#[derive(Debug)]
struct Turn {
    places: usize,
    /// Whether another test ran when this turn began.
    began_beside_another: bool,
    /// The number of this turn.
    number: u64,
}

impl Turn {
    /// Waits until this number of places is free, and takes them.
    fn wait_for(places: usize) -> Self {
        let running = RUNNING.lock().unwrap_or_else(PoisonError::into_inner);
        let is_full = |running: &mut Running| running.taken + places > PLACES;
        let mut running = RELEASED
            .wait_while(running, is_full)
            .unwrap_or_else(PoisonError::into_inner);
        let began_beside_another = running.taken > 0;
        running.taken += places;
        running.begun += 1;
        Self {
            places,
            began_beside_another,
            number: running.begun,
        }
    }

    /// Returns whether another test ran at any time during this turn.
    fn was_beside_another(&self) -> bool {
        self.began_beside_another || RUNNING.lock().unwrap_or_else(PoisonError::into_inner).begun != self.number
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        RUNNING.lock().unwrap_or_else(PoisonError::into_inner).taken -= self.places;
        RELEASED.notify_all();
    }
}

/// Runs a test beside up to three others of this program.
pub fn run_beside_others(test: impl Fn()) {
    run(1, test);
}

/// Runs a test while no other test of this program has a turn: for tests that need all cores.
pub fn run_alone(test: impl Fn()) {
    run(PLACES, test);
}

fn run(mut places: usize, test: impl Fn()) {
    need::system_tier("measures time");
    let run_in_turn = || {
        let (turn, watch) = (Turn::wait_for(places), Watch::begin());
        places = PLACES;
        test();
        watch.end().or_else(|| {
            turn.was_beside_another()
                .then(|| "another test ran beside it".to_owned())
        })
    };
    repeat_while_too_slow(run_in_turn, record_repeat);
}

/// Runs a test, which returns what has disturbed it.
fn repeat_while_too_slow(mut test: impl FnMut() -> Option<String>, on_repeat: fn(&str)) {
    for run in 1..=RUNS_MAX {
        let mut disturbance = None;
        let Err(too_slow) = time_limit::collect(|| disturbance = test()) else {
            return;
        };
        let Some(why) = disturbance.filter(|_| run < RUNS_MAX) else {
            panic!("{too_slow}")
        };
        let thread = thread::current();
        on_repeat(&format!(
            "{} runs again, alone, because {why}: {too_slow}",
            thread.name().unwrap_or_default()
        ));
    }
}

/// Prints that a test runs again, and adds that to the list which `.ci/run` prints at its end.
fn record_repeat(text: &str) {
    report::print_notice(text);
    if let Some(path) = environment::variable("EVENKEEL_TEST_REPEATS") {
        let line = format!("{:.500}\n", text.replace('\n', " "));
        let file = fs::File::options().append(true).create(true).open(path);
        file.and_then(|mut file| file.write_all(line.as_bytes()))
            .expect("can write the list of repeats");
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use super::*;
    use crate::assert_in_time;

    /// Returns whether a test passes, and its number of runs. The test gets the number of the run.
    fn outcome(is_disturbed: bool, test: fn(usize)) -> (bool, usize) {
        let mut runs = 0;
        let counted = || {
            runs += 1;
            test(runs);
            is_disturbed.then(String::new)
        };
        (
            catch_unwind(AssertUnwindSafe(|| repeat_while_too_slow(counted, |_| {}))).is_ok(),
            runs,
        )
    }

    #[test]
    fn a_slow_test_runs_again_only_after_a_disturbance() {
        assert_eq!(outcome(true, |run| assert_in_time!(run > 1, "slow")), (true, 2));
        assert_eq!(outcome(false, |run| assert_in_time!(run > 1, "slow")), (false, 1));
        assert_eq!(outcome(true, |_| assert_in_time!(false, "slow")), (false, RUNS_MAX));
    }

    #[test]
    fn a_wrong_result_is_final_even_after_a_missed_limit() {
        let slow_and_wrong = |run| {
            assert_in_time!(run > 1, "slow");
            assert!(run > 1, "wrong");
        };
        assert_eq!(outcome(true, slow_and_wrong), (false, 1));
    }
}
