//! The thread of a peer for everything that must run on time: health checks, the view and supervision.

use std::thread;

use evenkeel_cluster::supervise::{ChildStatusBoard, Supervisor};
use evenkeel_core::sys::simulation::is_simulated;
use evenkeel_core::sys::{self, Rng};
use tokio::runtime;
use tokio::sync::oneshot;

use super::start_error::PeerStartError;

/// The running thread for health checks, the view and supervision.
#[derive(Debug)]
pub(super) struct ClusterThread {
    /// Keeps the thread alive: it ends when this is dropped.
    pub(super) alive: oneshot::Sender<()>,
    pub(super) runtime: runtime::Handle,
    /// `None`: a simulation runs the parts on its own thread.
    /// Its channel closes when the thread has nothing left to do.
    pub(super) thread: Option<(thread::JoinHandle<()>, oneshot::Receiver<()>)>,
}

impl ClusterThread {
    /// Starts the cluster thread, and on it a supervisor that writes the status of each child to `board`.
    pub(super) async fn start(board: ChildStatusBoard) -> Result<(Self, Supervisor), PeerStartError> {
        // The thread runs until `alive` is dropped.
        let (alive, stop_requested) = oneshot::channel::<()>();

        if is_simulated() {
            let supervisor = start_supervisor(board).await?;
            let simulated = Self {
                alive,
                runtime: runtime::Handle::current(),
                thread: None,
            };
            return Ok((simulated, supervisor));
        }

        let runtime = runtime::Builder::new_current_thread()
            .enable_all()
            .on_thread_start(sys::reset_priority)
            .build()
            .map_err(PeerStartError::Thread)?;
        let handle = runtime.handle().clone();

        let (report_start, start_result) = oneshot::channel();
        // The thread drops `end_guard` last, so `thread_ended` can be awaited where joining the thread would block.
        let (end_guard, thread_ended) = oneshot::channel::<()>();
        let thread = thread::Builder::new()
            .name("cluster".to_owned())
            .spawn(move || {
                sys::raise_priority();
                runtime.block_on(async {
                    // The caller may have stopped waiting for the start; then `stop_requested` ends the thread.
                    let _ = report_start.send(start_supervisor(board).await);
                    let _ = stop_requested.await;
                });
                drop(runtime);
                drop(end_guard);
            })
            .map_err(PeerStartError::Thread)?;

        let supervisor = match start_result.await {
            Ok(started) => started?,
            Err(_) => return Err(PeerStartError::Supervisor("its thread ended".to_owned())),
        };
        let running = Self {
            alive,
            runtime: handle,
            thread: Some((thread, thread_ended)),
        };
        Ok((running, supervisor))
    }
}

/// Starts a supervisor on the current runtime.
async fn start_supervisor(board: ChildStatusBoard) -> Result<Supervisor, PeerStartError> {
    Supervisor::start(board, Rng::new())
        .await
        .map_err(|error| PeerStartError::Supervisor(error.to_string()))
}
