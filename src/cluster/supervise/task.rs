//! The actor that runs a future as a supervised child. The child has failed when the future ends.

use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;

use evenkeel_core::sys;
use ractor::{Actor, ActorProcessingErr, ActorRef};
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinHandle};

use super::{ChildMeter, ChildSpec};

type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

impl ChildSpec {
    /// Creates the specification of a child that runs a loop. At each start, the function `run` gets a clone of
    /// `state`.
    pub fn task<S, W>(name: &str, state: S, run: fn(S) -> W) -> Self
    where
        S: Clone + Send + Sync + 'static,
        W: Future<Output = ()> + Send + 'static,
    {
        Self::metered(name, Arc::default(), (state, run), |(state, run)| async move {
            Ok(async move {
                run(state).await;
                "it stopped unexpectedly".to_owned()
            })
        })
    }

    /// Creates the specification of a child whose start can fail. The function `start` returns the future of its work,
    /// which ends with the reason for a failure.
    pub fn fallible<F, W>(name: &str, start: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<W, String>> + Send + 'static,
        W: Future<Output = String> + Send + 'static,
    {
        Self::new(name, move || {
            let starting = start();
            let starting: BoxFuture<Result<BoxFuture<String>, String>> = Box::pin(async {
                let work: BoxFuture<String> = Box::pin(starting.await?);
                Ok(work)
            });
            (TaskActor, starting)
        })
    }

    /// Creates a specification like [`ChildSpec::fallible`], for a child whose steps are measured.
    pub(crate) fn metered<S, F, W>(name: &str, meter: Arc<ChildMeter>, state: S, start: fn(S) -> F) -> Self
    where
        S: Clone + Send + Sync + 'static,
        F: Future<Output = Result<W, String>> + Send + 'static,
        W: Future<Output = String> + Send + 'static,
    {
        let shown = Some(Arc::clone(&meter));
        let start = move || {
            let starting = start(state.clone());
            let meter = Arc::clone(&meter);
            async { Ok(measure_steps(starting.await?, meter)) }
        };
        Self {
            meter: shown,
            ..Self::fallible(name, start)
        }
    }
}

/// Runs a future, and records for how long each poll occupies the thread.
async fn measure_steps<T>(work: impl Future<Output = T>, meter: Arc<ChildMeter>) -> T {
    let mut work = pin!(work);
    poll_fn(|cx| {
        let began = sys::now();
        let polled = work.as_mut().poll(cx);
        meter.record_step(sys::now().saturating_duration_since(began));
        polled
    })
    .await
}

/// Waits until the value in a channel changes. If it cannot change any more, the peer is shutting down, and this never
/// returns, because a child that ends would be restarted.
pub async fn next_change<T>(value: &mut watch::Receiver<T>) {
    if value.changed().await.is_err() {
        std::future::pending::<()>().await;
    }
}

struct TaskActor;

/// The message that the task of a child has ended, with the reason.
struct TaskEnd(String);

struct RunningTask {
    abort: AbortHandle,
    /// Ends when the task has ended.
    watcher: JoinHandle<()>,
}

impl Drop for RunningTask {
    /// Aborts the task, so that it does not run beside its successor.
    fn drop(&mut self) {
        self.abort.abort();
    }
}

impl Actor for TaskActor {
    type Msg = TaskEnd;
    type State = RunningTask;
    type Arguments = BoxFuture<Result<BoxFuture<String>, String>>;

    async fn pre_start(
        &self,
        myself: ActorRef<TaskEnd>,
        start: Self::Arguments,
    ) -> Result<RunningTask, ActorProcessingErr> {
        let work = sys::spawn(start.await?);
        let abort = work.abort_handle();
        let watcher = sys::spawn(async move {
            let reason = work.await.unwrap_or_else(|error| error.to_string());
            // If the actor is gone, it has aborted the task itself.
            let _ = myself.send_message(TaskEnd(reason));
        });
        Ok(RunningTask { abort, watcher })
    }

    async fn handle(&self, _: ActorRef<TaskEnd>, end: TaskEnd, _: &mut RunningTask) -> Result<(), ActorProcessingErr> {
        Err(end.0.into())
    }

    async fn post_stop(&self, _: ActorRef<TaskEnd>, task: &mut RunningTask) -> Result<(), ActorProcessingErr> {
        task.abort.abort();
        let _ = (&mut task.watcher).await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use evenkeel_core::sys::Rng;
    use tokio::sync::{Mutex, mpsc};

    use super::super::{ChildStatusBoard, Supervisor};
    use super::*;

    #[tokio::test]
    async fn a_restarted_task_continues_with_the_remaining_messages() {
        let (sender, receiver) = mpsc::channel(8);
        let (results, mut received) = mpsc::channel(8);
        let receiver = Arc::new(Mutex::new(receiver));
        let supervisor = Supervisor::start(ChildStatusBoard::default(), Rng::from_seed(1))
            .await
            .unwrap();
        let work = ChildSpec::task("reads", (receiver, results), |(receiver, results)| async move {
            while let Some(number) = receiver.lock().await.recv().await {
                assert!(number != 2, "two is too much");
                results.send(number).await.unwrap();
            }
        });
        supervisor.add(work).await.unwrap();
        for number in 1..=3 {
            sender.send(number).await.unwrap();
        }
        for expected in [1, 3] {
            let number = tokio::time::timeout(Duration::from_secs(10), received.recv())
                .await
                .unwrap();
            assert_eq!(number, Some(expected));
        }
        supervisor.stop().await;
    }
}
