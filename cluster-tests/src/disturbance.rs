//! Detects that the machine stood still. The host of a virtual machine may give its cores to others, or its disk may
//! not respond. A time measured then says nothing about the program.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use evenkeel::sys;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

use crate::procfs::Stolen;
use crate::wait::pause;

/// Time between two checks whether a core runs.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Greatest delay of a thread that only sleeps. On a running machine it wakes up far sooner, whatever the load.
const CORE_DELAY_MAX: Duration = Duration::from_millis(100);
/// Greatest time in which all processes waited for a disk.
const DISK_WAIT_MAX: Duration = Duration::from_millis(200);

/// Detects whether the machine was suspended.
#[derive(Debug)]
pub(crate) struct Watch {
    stolen: Stolen,
    disk_wait: Duration,
    has_ended: Arc<AtomicBool>,
    /// One thread per core, which returns the longest time that the core did not run.
    cores: Vec<JoinHandle<Duration>>,
}

impl Watch {
    /// Starts the detection.
    pub(crate) fn begin() -> Self {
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
        Self {
            stolen: Stolen::begin(),
            disk_wait: total_disk_wait(),
            has_ended,
            cores,
        }
    }

    /// Ends the detection and returns why measured times are invalid; `None` if the machine was not disturbed.
    pub(crate) fn end(mut self) -> Option<String> {
        self.has_ended.store(true, Relaxed);
        let core_delay = self
            .cores
            .drain(..)
            .map(|core| core.join().expect("the thread does not panic"))
            .max()
            .unwrap_or_default();
        let disk_wait = total_disk_wait().saturating_sub(self.disk_wait);
        if core_delay > CORE_DELAY_MAX {
            Some(format!("a core did not run for {core_delay:?}"))
        } else if disk_wait > DISK_WAIT_MAX {
            Some(format!("all processes waited for a disk for {disk_wait:?}"))
        } else {
            self.stolen
                .is_much()
                .then(|| "other virtual machines used more than 5 % of the cores".to_owned())
        }
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.has_ended.store(true, Relaxed);
    }
}

/// Returns the time since boot in which all processes waited for disks; zero if the kernel does not measure it.
fn total_disk_wait() -> Duration {
    let pressure = fs::read_to_string("/proc/pressure/io").unwrap_or_default();
    let full = pressure
        .lines()
        .find_map(|line| line.strip_prefix("full ")?.rsplit_once("total=")?.1.parse().ok());
    Duration::from_micros(full.unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_core_that_stood_still_is_reported() {
        let mut watch = Watch::begin();
        watch.cores.push(thread::spawn(|| Duration::from_secs(60)));
        assert!(watch.end().is_some_and(|why| why.contains("did not run for 60s")));
    }
}
