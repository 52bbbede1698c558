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
        let (alive, is_alive) = oneshot::channel::<()>();
        let start_supervisor = async {
            Supervisor::start(board, Rng::new())
                .await
                .map_err(|error| error.to_string())
        };

        if is_simulated() {
            let supervisor = start_supervisor.await.map_err(PeerStartError::Supervisor)?;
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

        let (started, has_started) = oneshot::channel();
        let (ended, has_ended) = oneshot::channel::<()>();
        let thread = thread::Builder::new()
            .name("cluster".to_owned())
            .spawn(move || {
                sys::raise_priority();
                runtime.block_on(async {
                    // The caller may have stopped waiting for the start; then `is_alive` ends the thread.
                    let _ = started.send(start_supervisor.await);
                    let _ = is_alive.await;
                });
                drop(runtime);
                drop(ended);
            })
            .map_err(PeerStartError::Thread)?;

        let supervisor = has_started.await.unwrap_or_else(|_| Err("its thread ended".to_owned()));
        let supervisor = supervisor.map_err(PeerStartError::Supervisor)?;
        let running = Self {
            alive,
            runtime: handle,
            thread: Some((thread, has_ended)),
        };
        Ok((running, supervisor))
    }
}
