//! Moves work that may wait for a disk away from the thread of a worker.

use std::fs::File;
use std::io;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, LazyLock};

use evenkeel_core::sys;
use tokio::sync::Semaphore;

/// Maximum number of files that wait to be closed.
const CLOSING_MAX: usize = 4_096;

/// The queue of a thread that closes files.
static CLOSING: LazyLock<SyncSender<File>> = LazyLock::new(|| {
    let (queue, files) = sync_channel(CLOSING_MAX);
    // Without the thread, the queue accepts nothing.
    let _ = sys::spawn_thread("close-files", move || {
        for file in files {
            drop(file);
        }
    });
    queue
});

/// Closes a file on another thread. Closing waits for the disk if the file has no name any more, and for the server of
/// a network file system.
pub(crate) fn close_later(file: File) {
    // If the queue does not accept the file, it is closed here.
    let _ = CLOSING.try_send(file);
}

/// Runs work that may wait for a disk on a blocking thread, as soon as `threads` has a permit for it.
pub(crate) async fn on_disk_thread<T: Send + 'static>(
    threads: Arc<Semaphore>,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let permit = threads.acquire_owned().await.map_err(io::Error::other)?;
    let with_permit = move || {
        let _permit = permit;
        work()
    };
    sys::spawn_blocking(with_permit).await.map_err(io::Error::other)?
}
