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
    let (alive, is_alive) = oneshot::channel();
    let (ended, has_ended) = oneshot::channel();

    sys::spawn_thread(&format!("worker-{index}"), move || {
        let running = RunningWorkerGuard::new(&shared);
        let result = match catch_unwind(AssertUnwindSafe(|| worker::run(index, shared.clone(), is_alive))) {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err("the worker panicked".to_owned()),
        };

        // The kernel then gives its connections to the other workers. When the peer stops, all sockets are closed
        // anyway.
        if !shared.phase.borrow().shares_sockets() {
            for listener in shared.listeners.borrow().iter() {
                listener.close_worker_sockets(index);
            }
        }

        drop(running);
        // Nothing may wait for the result any more.
        let _ = ended.send(result);
    })?;

    Ok(async move {
        let _alive = alive;
        match has_ended.await {
            Ok(Ok(())) => {
                let is_expected = matches!(*phase.borrow(), TrafficPhase::Draining | TrafficPhase::Ending);
                if is_expected {
                    std::future::pending::<()>().await;
                }
                "the worker stopped unexpectedly".to_owned()
            }
            Ok(Err(reason)) => reason,
            Err(_) => "the worker thread ended without a result".to_owned(),
        }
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
