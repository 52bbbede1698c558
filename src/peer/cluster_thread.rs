//! The threads of a peer for everything that must run on time.
//!
//! The thread `cluster` has all parts. But thousands of health checks keep a thread busy, and a leader whose heartbeats
//! wait behind them loses its role. So a peer that may vote has the checks and the view on a second one, `checks`.

use std::thread;

use evenkeel_cluster::supervise::{ChildStatusBoard, Supervisor};
use evenkeel_core::sys::simulation::is_simulated;
use evenkeel_core::sys::{self, Rng};
use tokio::runtime;
use tokio::sync::oneshot;

use super::settings::PeerSettings;
use super::start_error::PeerStartError;

/// The running threads of the parts. They end when this is dropped.
#[derive(Debug)]
pub(super) struct ClusterThread {
    /// The runtime of the thread `cluster`.
    pub(super) runtime: runtime::Handle,
    /// The runtime of the thread `checks`, if there is one.
    pub(super) checks: Option<runtime::Handle>,
    /// Empty if a simulation runs the parts on its own thread.
    threads: Vec<RuntimeThread>,
}

impl ClusterThread {
    /// Starts the threads, and a supervisor that writes the status of each child to `board`.
    pub(super) async fn start(
        settings: &PeerSettings,
        board: ChildStatusBoard,
    ) -> Result<(Self, Supervisor), PeerStartError> {
        if is_simulated() {
            let simulated = Self {
                runtime: runtime::Handle::current(),
                checks: None,
                threads: Vec::new(),
            };
            return Ok((simulated, start_supervisor(board).await?));
        }

        let cluster = RuntimeThread::start("cluster", sys::RaisedPriority::Heartbeats)?;
        let may_vote = settings.cluster.is_some() && !settings.is_transient();
        let checks = may_vote
            .then(|| RuntimeThread::start("checks", sys::RaisedPriority::Checks))
            .transpose()?;

        let supervisor = match cluster.runtime.spawn(start_supervisor(board)).await {
            Ok(started) => started?,
            Err(_) => return Err(PeerStartError::Supervisor("its thread ended".to_owned())),
        };
        let running = Self {
            runtime: cluster.runtime.clone(),
            checks: checks.as_ref().map(|checks| checks.runtime.clone()),
            threads: checks.into_iter().chain([cluster]).collect(),
        };
        Ok((running, supervisor))
    }

    /// Ends the threads, and waits for them.
    pub(super) async fn stop(self) {
        for RuntimeThread {
            alive,
            thread,
            has_ended,
            ..
        } in self.threads
        {
            drop(alive);
            let _ = has_ended.await;
            // If the thread panicked, that was logged.
            let _ = thread.join();
        }
    }
}

/// A thread with a raised priority that runs a runtime of its own.
#[derive(Debug)]
struct RuntimeThread {
    runtime: runtime::Handle,
    /// The thread ends when this is dropped.
    alive: oneshot::Sender<()>,
    thread: thread::JoinHandle<()>,
    /// Closes when the thread has nothing left to do, so its end can be awaited where joining it would block.
    has_ended: oneshot::Receiver<()>,
}

impl RuntimeThread {
    fn start(name: &str, priority: sys::RaisedPriority) -> Result<Self, PeerStartError> {
        let runtime = runtime::Builder::new_current_thread()
            .enable_all()
            .on_thread_start(sys::reset_priority)
            .build()
            .map_err(PeerStartError::Thread)?;
        let handle = runtime.handle().clone();

        let (alive, stop_requested) = oneshot::channel::<()>();
        let (end_guard, has_ended) = oneshot::channel::<()>();
        let thread = thread::Builder::new().name(name.to_owned()).spawn(move || {
            sys::raise_priority(priority);
            let _ = runtime.block_on(stop_requested);
            drop(runtime);
            drop(end_guard);
        });

        Ok(Self {
            runtime: handle,
            alive,
            thread: thread.map_err(PeerStartError::Thread)?,
            has_ended,
        })
    }
}

/// Starts a supervisor on the current runtime.
async fn start_supervisor(board: ChildStatusBoard) -> Result<Supervisor, PeerStartError> {
    Supervisor::start(board, Rng::new())
        .await
        .map_err(|error| PeerStartError::Supervisor(error.to_string()))
}
