//! Repeats tests that measure time if the machine was suspended or busy with another test.
//!
//! A virtual machine does not always run: its host may give its cores to others, or its disk may not respond. A time
//! measured then says nothing about the program. The same is true if another test needed both cores. So a test that
//! failed under such conditions runs again, alone. A failure of a test that ran alone on an undisturbed machine is
//! final.

use std::any::Any;
use std::fs;
use std::io::Write;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use evenkeel::sys;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

use crate::procfs::Stolen;
use crate::wait::pause;
use crate::{environment, need, report};

/// Greatest number of runs of one test.
const RUNS_MAX: usize = 4;
/// Time between two checks whether a core runs.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Greatest delay of a thread that only sleeps. On a running machine it wakes up far sooner, whatever the load.
const CORE_DELAY_MAX: Duration = Duration::from_millis(100);
/// Greatest time in which all processes waited for a disk.
const DISK_WAIT_MAX: Duration = Duration::from_millis(200);

/// Detects whether the machine was suspended.
#[derive(Debug)]
pub struct Watch {
    stolen: Stolen,
    disk_wait: Duration,
    has_ended: Arc<AtomicBool>,
    /// One thread per core, which returns the longest time that the core did not run.
    cores: Vec<JoinHandle<Duration>>,
}

impl Watch {
    /// Starts the detection.
    pub fn begin() -> Self {
        let has_ended = Arc::<AtomicBool>::default();
        let allowed = sched_getaffinity(None).expect("can read the CPU affinity");
        let cores = (0..CpuSet::MAX_CPU).filter(|core| allowed.is_set(*core)).map(|core| {
            let has_ended = Arc::clone(&has_ended);
            thread::spawn(move || {
                let mut only = CpuSet::new();
                only.set(core);
                sched_setaffinity(None, &only).expect("can bind the thread to an allowed core");
                let mut worst = Duration::ZERO;
                while !has_ended.load(Relaxed) {
                    let due = sys::now() + POLL_INTERVAL;
                    pause(POLL_INTERVAL);
                    worst = worst.max(due.elapsed());
                }
                worst
            })
        });
        let cores = cores.collect();
        Self { stolen: Stolen::begin(), disk_wait: total_disk_wait(), has_ended, cores }
    }

    /// Ends the detection and returns why measured times are invalid; `None` if the machine was not disturbed.
    pub fn end(self) -> Option<String> {
        self.has_ended.store(true, Relaxed);
        let core_delay = self
            .cores
            .into_iter()
            .map(|core| core.join().expect("the thread does not panic"))
            .max()
            .unwrap_or_default();
        let disk_wait = total_disk_wait().saturating_sub(self.disk_wait);
        if core_delay > CORE_DELAY_MAX {
            Some(format!("a core did not run for {core_delay:?}"))
        } else if disk_wait > DISK_WAIT_MAX {
            Some(format!("all processes waited for a disk for {disk_wait:?}"))
        } else {
            self.stolen.is_much().then(|| "other virtual machines used more than 5 % of the cores".to_owned())
        }
    }
}

/// Returns the time since boot in which all processes waited for disks; zero if the kernel does not measure it.
fn total_disk_wait() -> Duration {
    let pressure = fs::read_to_string("/proc/pressure/io").unwrap_or_default();
    let full = pressure.lines().find_map(|line| line.strip_prefix("full ")?.rsplit_once("total=")?.1.parse().ok());
    Duration::from_micros(full.unwrap_or(0))
}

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
        let mut running = RELEASED.wait_while(running, is_full).unwrap_or_else(PoisonError::into_inner);
        let began_beside_another = running.taken > 0;
        running.taken += places;
        running.begun += 1;
        Self { places, began_beside_another, number: running.begun }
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
///
/// The test runs again, alone, if it failed while another test ran or the machine was disturbed.
pub fn run_beside_others(test: impl Fn()) {
    need::system_tier("measures time");
    run(Turn::wait_for(1), test, record_repeat);
}

/// Runs a test while no other test of this program runs: for tests that need all cores, or measure how fast something
/// is.
///
/// The test runs again if it failed while the machine was disturbed.
pub fn run_alone(test: impl Fn()) {
    need::system_tier("measures time");
    run(Turn::wait_for(PLACES), test, record_repeat);
}

/// Runs a test while no other test of this program runs, and never again: for tests that count lost or repeated work,
/// which no load excuses.
pub fn run_once(test: impl Fn()) {
    let _turn = Turn::wait_for(PLACES);
    test();
}

/// Prints that a test runs again, and adds that to the list which `.ci/run` prints at its end.
fn record_repeat(text: &str) {
    report::print_notice(text);
    if let Some(path) = environment::variable("EVENKEEL_TEST_REPEATS") {
        let line = format!("{:.500}\n", text.replace('\n', " "));
        let file = fs::File::options().append(true).create(true).open(path);
        file.and_then(|mut file| file.write_all(line.as_bytes())).expect("can write the list of repeats");
    }
}

fn run(mut turn: Turn, test: impl Fn(), on_repeat: fn(&str)) {
    for _ in 1..RUNS_MAX {
        let watch = Watch::begin();
        let outcome = catch_unwind(AssertUnwindSafe(&test));
        let disturbance = watch.end().map(|why| format!("the machine was disturbed: {why}"));
        let beside_another = turn.was_beside_another().then(|| "another test ran beside it".to_owned());
        match (outcome, disturbance.or(beside_another)) {
            (Ok(()), _) => return,
            (Err(failure), None) => resume_unwind(failure),
            (Err(failure), Some(why)) => {
                let thread = thread::current();
                let (name, message) = (thread.name().unwrap_or_default(), panic_message(&*failure));
                on_repeat(&format!("{name} failed and runs again, alone: {why}. The failure: {message}"));
                drop(turn);
                turn = Turn::wait_for(PLACES);
            }
        }
    }
    test();
}

fn panic_message(failure: &(dyn Any + Send)) -> &str {
    let text = failure.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| failure.downcast_ref::<&str>().copied()).unwrap_or("a panic without a text")
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn a_failed_test_runs_again_only_after_a_disturbance() {
        let runs = Cell::new(0);
        let neighbor = Cell::new(Some(Turn::wait_for(1)));
        let failing = || {
            drop(neighbor.take());
            runs.set(runs.get() + 1);
            assert!(runs.get() > RUNS_MAX, "it fails each time");
        };
        let failed = catch_unwind(AssertUnwindSafe(|| run(Turn::wait_for(1), failing, |_| {})));
        // The machine of this test may stand still itself, so there may be more than two runs.
        assert!(failed.is_err() && (2..=RUNS_MAX).contains(&runs.get()), "{runs:?}");

        runs.set(0);
        let failed = catch_unwind(AssertUnwindSafe(|| run(Turn::wait_for(1), failing, |_| {})));
        assert!(failed.is_err() && (1..=RUNS_MAX).contains(&runs.get()), "{runs:?}");
        let mut watch = Watch::begin();
        watch.cores.push(thread::spawn(|| Duration::from_secs(60)));
        assert!(watch.end().is_some_and(|why| why.contains("did not run for 60s")));
    }
}
