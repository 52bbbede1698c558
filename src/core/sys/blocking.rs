//! Work that may block its thread.

use tokio::task::JoinHandle;

use super::simulation::{run_inline, simulated};

/// Runs work on a blocking thread of the current runtime.
#[expect(clippy::disallowed_methods, reason = "the one place that hands work to a blocking thread")]
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    match simulated() {
        None => tokio::task::spawn_blocking(work),
        Some(machine) => tokio::spawn(run_inline(machine, Box::new(work))),
    }
}
