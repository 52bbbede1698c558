//! A separate thread for each speed test, so that tests and the other work of the peer do not delay each other.

use std::io;

use evenkeel_core::sys;
use tokio::runtime;
use tokio::sync::oneshot;

/// Runs the future that the function `work` returns, on a thread and a runtime of its own. Returns `None` if `stop`
/// receives a message or its sender is dropped before the end.
pub(super) async fn run_on_own_thread<W>(
    work: impl FnOnce() -> W + Send + 'static,
    stop: oneshot::Receiver<()>,
) -> io::Result<Option<W::Output>>
where
    W: Future,
    W::Output: Send + 'static,
{
    let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
    let (sender, done) = oneshot::channel();
    sys::spawn_thread("speed-test", move || {
        let done = runtime.block_on(async {
            tokio::select! {
                biased;
                _ = stop => None,
                done = work() => Some(done),
            }
        });
        // A running name lookup cannot be canceled, so the shutdown does not wait for it.
        runtime.shutdown_background();
        let _ = sender.send(done);
    })?;
    Ok(done.await.unwrap_or(None))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn work_runs_on_its_own_thread_and_stops_when_canceled() {
        let (_canceler, stop) = oneshot::channel();
        let name =
            run_on_own_thread(|| async { std::thread::current().name().map(str::to_owned) }, stop).await.unwrap();
        assert_eq!(name.flatten().as_deref(), Some("speed-test"));
        let (canceler, stop) = oneshot::channel();
        drop(canceler);
        let work = || async { tokio::time::sleep(Duration::from_secs(3_600)).await };
        assert_eq!(run_on_own_thread(work, stop).await.unwrap(), None);
    }
}
