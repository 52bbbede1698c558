//! Starts the thread of a data plane worker, and reports its end, so that the supervisor restarts it. The other workers
//! get its connections meanwhile.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};

use evenkeel_core::sys;
use evenkeel_core::sys::simulation::is_simulated;
use tokio::runtime::{Builder, LocalOptions};
use tokio::sync::{oneshot, watch};
use tokio::task::{LocalSet, spawn_local};

use super::listen::Listeners;
use super::worker;
use super::worker::context::{TrafficPhase, WorkerContext};

/// Starts the worker with this number. The returned future ends with the reason if the worker fails. Dropping it ends
/// the worker.
pub fn start_worker(index: usize, shared: WorkerContext) -> io::Result<impl Future<Output = String>> {
    let phase = shared.phase.clone();
    let (stop_on_drop, stop_signal) = oneshot::channel();
    let (result_sender, result_receiver) = oneshot::channel();

    // Sending a result fails if the returned future was dropped.
    if is_simulated() {
        spawn_local(async move {
            let running = RunningWorkerGuard::new(index, &shared.running, &shared.listeners, &shared.phase);
            // The tasks of the worker end with this set, as they do with the runtime of a thread.
            let result = LocalSet::new()
                .run_until(worker::run(index, shared.clone(), stop_signal))
                .await;
            drop(running);
            let _ = result_sender.send(result);
        });
    } else {
        sys::spawn_thread(&format!("worker-{index}"), move || {
            let running = RunningWorkerGuard::new(index, &shared.running, &shared.listeners, &shared.phase);
            let result = catch_unwind(AssertUnwindSafe(|| {
                run_in_own_runtime(index, shared.clone(), stop_signal)
            }));
            drop(running);
            let _ = result_sender.send(result.unwrap_or_else(|_| Err(io::Error::other("the worker panicked"))));
        })?;
    }

    Ok(async move {
        let _stop_on_drop = stop_on_drop;
        let Ok(result) = result_receiver.await else {
            return "the worker thread ended without a result".to_owned();
        };
        if let Err(error) = result {
            return error.to_string();
        }

        let is_shutting_down = matches!(*phase.borrow(), TrafficPhase::Draining | TrafficPhase::Ending);
        if is_shutting_down {
            // The worker was meant to stop, so there is no failure to report.
            std::future::pending::<()>().await;
        }
        "the worker stopped unexpectedly".to_owned()
    })
}

/// Runs a worker, and blocks the calling thread until it ends.
fn run_in_own_runtime(index: usize, shared: WorkerContext, stop_signal: oneshot::Receiver<()>) -> io::Result<()> {
    let runtime = Builder::new_current_thread()
        .enable_all()
        .build_local(LocalOptions::default())?;
    let result = runtime.block_on(worker::run(index, shared, stop_signal));

    // This closes the remaining connections. They are reset if the other side could mistake that for a normal end.
    runtime.shutdown_background();
    result
}

/// Counts a worker as running, and keeps its sockets open, until this guard is dropped.
pub(crate) struct RunningWorkerGuard<'a> {
    index: usize,
    running: &'a watch::Sender<Vec<usize>>,
    listeners: &'a watch::Receiver<Listeners>,
    phase: &'a watch::Receiver<TrafficPhase>,
}

impl<'a> RunningWorkerGuard<'a> {
    pub(crate) fn new(
        index: usize,
        running: &'a watch::Sender<Vec<usize>>,
        listeners: &'a watch::Receiver<Listeners>,
        phase: &'a watch::Receiver<TrafficPhase>,
    ) -> Self {
        running.send_modify(|indices| indices.push(index));
        Self {
            index,
            running,
            listeners,
            phase,
        }
    }
}

impl Drop for RunningWorkerGuard<'_> {
    fn drop(&mut self) {
        // Sockets that are shared with another process for a handover stay open.
        let is_handing_over = self.phase.borrow().shares_sockets();
        let listeners = self.listeners.borrow().clone();

        // The lock of `running` keeps a successor from starting between the look and the closing.
        self.running.send_modify(|indices| {
            if let Some(position) = indices.iter().position(|index| *index == self.index) {
                indices.swap_remove(position);
            }
            // A thread with many connections may end only after its successor has begun to accept from the same sockets.
            let has_successor = indices.contains(&self.index);
            if !is_handing_over && !has_successor {
                // The kernel then gives new connections to the other workers.
                for listener in listeners.iter() {
                    listener.close_worker_sockets(self.index);
                }
            }
        });
    }
}
