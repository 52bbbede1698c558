//! The file of a buffer. It has no name, so nothing is left of it after a crash. Only other threads use it.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::rc::Rc;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use evenkeel_core::model::bounds::DISK_RESERVE_BYTES;
use evenkeel_core::sys;
use tokio::sync::Semaphore;

use super::space::{BufferSpace, STEP_BYTES};
use crate::disk_threads::{close_later, on_disk_thread};
use crate::log_limit::LogThrottle;

/// Maximum number of threads that read or write buffers for one worker.
const THREADS_MAX: usize = 4;

/// The access of one worker to the disk with the buffers.
pub(crate) struct BufferDisk {
    folder: Arc<Path>,
    threads: Arc<Semaphore>,
    failures: LogThrottle,
}

impl BufferDisk {
    pub(crate) fn new(space: &BufferSpace) -> Rc<Self> {
        Rc::new(Self {
            folder: Arc::from(space.folder.as_path()),
            threads: Arc::new(Semaphore::new(THREADS_MAX)),
            failures: LogThrottle::default(),
        })
    }

    /// Returns the file for a new buffer, which is created by its first write.
    pub(in crate::http) fn new_file(&self) -> BufferFile {
        BufferFile {
            folder: Arc::clone(&self.folder),
            threads: Arc::clone(&self.threads),
            file: Arc::default(),
        }
    }

    pub(in crate::http) fn log_failure(&self, error: &io::Error) {
        if let Some(times) = self.failures.count_and_take_if_due(sys::now()) {
            tracing::warn!(%error, folder = %self.folder.display(), times,
                "Cannot buffer a body on the disk, so a slow client may occupy a node. Check the disk of this folder.");
        }
    }
}

/// The file of one buffer.
pub(in crate::http) struct BufferFile {
    folder: Arc<Path>,
    threads: Arc<Semaphore>,
    file: Arc<LazyFile>,
}

#[derive(Default)]
struct LazyFile(OnceLock<File>);

impl Drop for LazyFile {
    fn drop(&mut self) {
        if let Some(file) = self.0.take() {
            close_later(file);
        }
    }
}

impl BufferFile {
    /// Writes bytes at a position. Fails unless the disk has `needed_bytes` free beside its reserve, which are 0 where
    /// the file already has space.
    pub(in crate::http) fn write(
        &self,
        offset: u64,
        bytes: Bytes,
        needed_bytes: u64,
    ) -> impl Future<Output = io::Result<()>> + use<> {
        let folder = Arc::clone(&self.folder);
        let lazy = Arc::clone(&self.file);

        on_disk_thread(Arc::clone(&self.threads), move || {
            if needed_bytes > 0 && usable_bytes(&folder)? < needed_bytes {
                return Err(io::Error::new(
                    io::ErrorKind::StorageFull,
                    "too little is free beside the last 1 GiB",
                ));
            }

            let file = match lazy.0.get() {
                Some(file) => file,
                None => {
                    let created = tempfile::tempfile_in(&folder)?;
                    lazy.0.get_or_init(|| created)
                }
            };
            file.write_all_at(&bytes, offset)
        })
    }

    /// Reads bytes that were written before.
    pub(in crate::http) fn read(&self, offset: u64, length: usize) -> impl Future<Output = io::Result<Bytes>> + use<> {
        let lazy = Arc::clone(&self.file);

        on_disk_thread(Arc::clone(&self.threads), move || {
            let file = lazy.0.get().ok_or(io::ErrorKind::NotFound)?;
            let mut bytes = vec![0; length];
            file.read_exact_at(&mut bytes, offset)?;
            Ok(bytes.into())
        })
    }
}

/// Returns the free space of the disk with this folder, less the reserve.
fn usable_bytes(folder: &Path) -> io::Result<u64> {
    let disk = rustix::fs::statvfs(folder)?;
    // The margin is for the writes of other threads between this check and the write.
    let kept_free = DISK_RESERVE_BYTES + 8 * STEP_BYTES;
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize).saturating_sub(kept_free))
}
