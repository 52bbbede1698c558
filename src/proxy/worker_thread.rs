//! Starts the thread of a data plane worker, and reports its end, so that the supervisor restarts it. The other workers
//! get its connections meanwhile.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};

use evenkeel_core::sys;
use tokio::sync::oneshot;

use super::worker;
use super::worker::context::{TrafficPhase, WorkerContext};

/// Starts the worker with this number. The returned future ends with the reason if the worker fails. Dropping it ends
/// the worker.
pub fn start_worker(index: usize, shared: WorkerContext) -> io::Result<impl Future<Output = String>> {
    let phase = shared.phase.clone();
    let (stop_on_drop, stop_signal) = oneshot::channel();
    let (result_sender, result_receiver) = oneshot::channel();

    sys::spawn_thread(&format!("worker-{index}"), move || {
        let running = RunningWorkerGuard::new(&shared);
        let result = match catch_unwind(AssertUnwindSafe(|| worker::run(index, shared.clone(), stop_signal))) {
            Ok(returned) => returned.map_err(|error| error.to_string()),
            Err(_) => Err("the worker panicked".to_owned()),
        };

        // Closing this worker's sockets makes the kernel give new connections to the other workers. Sockets that are
        // shared with another process for a handover stay open.
        if !shared.phase.borrow().shares_sockets() {
            for listener in shared.listeners.borrow().iter() {
                listener.close_worker_sockets(index);
            }
        }

        drop(running);
        // Sending fails if the returned future was dropped.
        let _ = result_sender.send(result);
    })?;

    Ok(async move {
        let _stop_on_drop = stop_on_drop;
        let Ok(result) = result_receiver.await else {
            return "the worker thread ended without a result".to_owned();
        };
        if let Err(reason) = result {
            return reason;
        }

        let is_shutting_down = matches!(*phase.borrow(), TrafficPhase::Draining | TrafficPhase::Ending);
        if is_shutting_down {
            // The worker was meant to stop, so there is no failure to report.
            std::future::pending::<()>().await;
        }
        "the worker stopped unexpectedly".to_owned()
    })
}

/// Counts a worker thread as running until this guard is dropped.
struct RunningWorkerGuard<'a>(&'a WorkerContext);

impl<'a> RunningWorkerGuard<'a> {
    fn new(shared: &'a WorkerContext) -> Self {
        shared.running.send_modify(|count| *count += 1);
        Self(shared)
    }
}

impl Drop for RunningWorkerGuard<'_> {
    fn drop(&mut self) {
        self.0.running.send_modify(|count| *count -= 1);
    }
}
