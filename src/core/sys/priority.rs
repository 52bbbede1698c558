//! The priorities of the threads that must run on time. On a busy machine, they must not wait behind the workers.
//!
//! On Linux, each thread has its own nice value, and passes it on to the threads and processes that it starts.

use std::cell::Cell;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};

use rustix::process::{getpid, getpriority_process, setpriority_process};

/// A priority above that of the workers. Its number is the nice value.
#[derive(Clone, Copy, Debug)]
pub enum RaisedPriority {
    /// For heartbeats. On a busy core, the thread gets nine times the share of a worker.
    Heartbeats = -10,
    /// For health checks, of which thousands must not delay a heartbeat: twice the share of a worker.
    Checks = -3,
}

/// False in a program that embeds a peer, because that program decides on the priorities of its threads.
static IS_ALLOWED: AtomicBool = AtomicBool::new(false);

thread_local! {
    static RAISED: Cell<Option<RaisedPriority>> = const { Cell::new(None) };
}

/// Lets [`raise_priority`] and [`reset_priority`] take effect in this process.
pub fn allow_raised_priority() {
    IS_ALLOWED.store(true, Ordering::Relaxed);
}

/// Raises the priority of this thread, if the process may: as root, or with `LimitNICE=-10` under systemd.
pub fn raise_priority(priority: RaisedPriority) {
    if !IS_ALLOWED.load(Ordering::Relaxed) {
        return;
    }

    let nice = priority as i32;
    let is_lower = getpriority_process(None).is_ok_and(|present| present > nice);
    let is_raised = is_lower && setpriority_process(None, nice).is_ok();
    RAISED.set(is_raised.then_some(priority));
}

/// Gives this thread the priority of the main thread.
pub fn reset_priority() {
    if !IS_ALLOWED.load(Ordering::Relaxed) {
        return;
    }

    // A thread may always lower its priority. If it would have to raise it, it stays as it is.
    let _ = getpriority_process(Some(getpid())).and_then(|nice| setpriority_process(None, nice));
}

/// Starts a thread that does not inherit a raised priority.
pub fn spawn_thread<T: Send + 'static>(
    name: &str,
    run: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    with_usual_priority(|| thread::Builder::new().name(name.to_owned()).spawn(run))
}

/// Starts a thread or a process, so that it does not inherit a raised priority.
pub(super) fn with_usual_priority<T>(start: impl FnOnce() -> T) -> T {
    let Some(priority) = RAISED.get() else {
        return start();
    };
    reset_priority();
    let started = start();
    raise_priority(priority);
    started
}
