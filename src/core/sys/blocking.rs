//! Work that may block its thread.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::durable_file::DurableError;
use super::simulation::{run_inline, simulated};

/// Time until a failed write is repeated. The disk may be full for a while only.
pub const WRITE_AGAIN_AFTER: Duration = Duration::from_secs(2);
/// Time after which a write counts as failed, although it goes on.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs work on a blocking thread of the current runtime.
#[expect(
    clippy::disallowed_methods,
    reason = "the one place that hands work to a blocking thread"
)]
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    // With a box, tokio compiles its code for tasks once for each result type, and not for each closure.
    let work: Box<dyn FnOnce() -> T + Send> = Box::new(work);
    match simulated() {
        None => tokio::task::spawn_blocking(work),
        Some(machine) => tokio::spawn(run_inline(machine, work)),
    }
}

/// Runs a blocking write after the earlier ones. The turn ends with the write, also if the caller stops waiting.
pub async fn write_in_turn<T: Send + 'static>(
    turn: &Arc<Mutex<T>>,
    write: impl FnOnce(&mut T) -> Result<(), DurableError> + Send + 'static,
) -> Result<(), String> {
    let writing = async {
        let mut turn = Arc::clone(turn).lock_owned().await;
        // On a simulated disk, the time of a write passes after the closure has returned.
        let written = spawn_blocking(move || (write(&mut turn), turn)).await;
        let (result, _turn) = written.map_err(|error| error.to_string())?;
        result.map_err(|error| error.to_string())
    };
    timeout(WRITE_TIMEOUT, writing)
        .await
        .unwrap_or_else(|_| Err("it does not respond".to_owned()))
}
