//! The static files that a worker has opened within the last second, so that further requests for them need no other
//! thread. The whole cache is emptied at once, which also closes the files that were deleted.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::ffi::OsString;
use std::io;
use std::num::NonZeroUsize;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_core::sys;
use rustix::process::{Resource, getrlimit};
use tokio::sync::{OnceCell, Semaphore};
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

use super::folder::FolderEntry;
use crate::StaticFolder;
use crate::disk_threads::on_disk_thread;
use crate::log_limit::LogThrottle;

/// Time after which the cache is emptied, and so a changed file is served.
const LIFETIME: Duration = Duration::from_secs(1);
/// Size of the cache from which on further files are opened for each request, in bytes.
const BYTES_MAX: usize = 16 << 20;
/// Maximum number of open files in the cache.
const OPEN_FILES_MAX: usize = 256;
/// The memory of an entry apart from its path and its files, in bytes.
const ENTRY_BYTES: usize = 512;
/// Maximum number of threads of a worker that wait for the disk of one folder. Other folders have their own.
const THREADS_MAX: usize = 32;

/// An entry, or the requests that wait for it.
type Slot = Rc<OnceCell<Rc<FolderEntry>>>;

/// The open static files of a worker.
#[derive(Default)]
pub(crate) struct FileCache {
    /// The number of workers that share the file descriptors of the process.
    workers: usize,
    /// The entries by [`slot_key`].
    slots: RefCell<HashMap<Vec<u8>, Slot>>,
    /// The size of the entries.
    bytes: Cell<usize>,
    /// The time at which the cache is emptied; `None`: it is empty.
    expires: Cell<Option<Instant>>,
    /// The permits by root. A folder that gets another root must not wait for the disk of its old one.
    threads: RefCell<Vec<(OsString, Arc<Semaphore>)>>,
    /// Limits the log messages about files that do not exist.
    pub(super) not_found: LogThrottle,
}

impl FileCache {
    /// Creates the empty cache of one of this number of workers.
    pub(crate) fn new(workers: NonZeroUsize) -> Rc<Self> {
        Rc::new(Self {
            workers: workers.get(),
            ..Self::default()
        })
    }

    /// Returns the content of a folder at the path of a request. Waits for its disk for at most `time_max`.
    pub(super) async fn look_up(
        self: &Rc<Self>,
        folder: &StaticFolder,
        path: &[u8],
        time_max: Duration,
    ) -> Rc<FolderEntry> {
        self.empty_if_expired();

        let key = slot_key(folder, path);
        let mut cached = self.slots.borrow().get(&key).map(Rc::clone);
        if let Some(entry) = cached.as_ref().and_then(|slot| slot.get()) {
            let is_stale = entry.files().any(|file| file.has_changed());
            if !is_stale {
                return Rc::clone(entry);
            }
            self.slots.borrow_mut().remove(&key);
            cached = None;
        }

        // Concurrent requests for a path share one slot, so only one of them opens the files.
        let slot = cached.unwrap_or_else(|| self.add_slot(&key));
        let open = || self.open_and_reserve(folder, path, &key);

        // Boxed, so that requests for cached files do not need its memory.
        match Box::pin(timeout(time_max, slot.get_or_init(open))).await {
            Ok(entry) => Rc::clone(entry),
            Err(_) => Rc::new(FolderEntry::Broken(io::ErrorKind::TimedOut.into())),
        }
    }

    /// Opens the files for a path on another thread, and reserves room in the cache for their slot at `key`.
    async fn open_and_reserve(&self, folder: &StaticFolder, path: &[u8], key: &[u8]) -> Rc<FolderEntry> {
        let root = folder.root.clone();
        let path = path.to_vec();
        let opened = on_disk_thread(self.threads(folder), move || Ok(FolderEntry::open(&root, &path))).await;
        let entry = opened.unwrap_or_else(FolderEntry::Broken);

        // If the cache has no room for the entry, only the requests that already wait for this slot get it.
        let mut slots = self.slots.borrow_mut();
        if slots.contains_key(key) {
            let has_room = self.reserve(self.bytes_of(&entry));
            if !has_room {
                slots.remove(key);
            }
        }
        Rc::new(entry)
    }

    /// Returns the permits for threads that wait for the disk of a folder.
    pub(super) fn threads(&self, folder: &StaticFolder) -> Arc<Semaphore> {
        let mut threads = self.threads.borrow_mut();
        let root = folder.root.as_written().as_os_str();
        if let Some((_, permits)) = threads.iter().find(|(known, _)| known.as_os_str() == root) {
            return Arc::clone(permits);
        }

        let permits = Arc::new(Semaphore::new(THREADS_MAX));
        threads.push((root.to_owned(), Arc::clone(&permits)));
        permits
    }

    /// Returns a new slot, which other requests share if the cache has room for it.
    fn add_slot(self: &Rc<Self>, key: &[u8]) -> Slot {
        if self.expires.get().is_none() {
            self.expires.set(Some(sys::now() + LIFETIME));
            let cache = Rc::clone(self);
            spawn_local(async move {
                sleep(LIFETIME).await;
                cache.empty_if_expired();
            });
        }

        let slot = Slot::default();
        if self.reserve(ENTRY_BYTES + key.len()) {
            self.slots.borrow_mut().insert(key.to_vec(), Rc::clone(&slot));
        }
        slot
    }

    fn empty_if_expired(&self) {
        if self.expires.get().is_some_and(|expires| sys::now() >= expires) {
            self.slots.take();
            self.bytes.set(0);
            self.expires.set(None);

            // Otherwise every root that a folder ever had would stay.
            self.threads
                .borrow_mut()
                .retain(|(_, permits)| Arc::strong_count(permits) > 1);
        }
    }

    /// Returns the share of the cache that the files of an entry take, in bytes. An open file counts so that the caches
    /// of all workers take at most a sixteenth of the descriptors that the process may have.
    fn bytes_of(&self, entry: &FolderEntry) -> usize {
        let open_file_bytes = || {
            let limit = getrlimit(Resource::Nofile)
                .current
                .and_then(|limit| usize::try_from(limit).ok());
            BYTES_MAX / (limit.unwrap_or(usize::MAX) / 16 / self.workers).clamp(1, OPEN_FILES_MAX)
        };
        entry
            .files()
            .map(|file| file.memory_bytes().unwrap_or_else(open_file_bytes))
            .sum()
    }

    fn reserve(&self, bytes: usize) -> bool {
        let has_room = self.bytes.get() + bytes <= BYTES_MAX;
        if has_room {
            self.bytes.set(self.bytes.get() + bytes);
        }
        has_room
    }
}

/// Returns the key for the path of a request. It includes the permitted folder, because the same root may lead further
/// in the machine's own settings than in shared ones.
fn slot_key(folder: &StaticFolder, path: &[u8]) -> Vec<u8> {
    let root = folder.root.as_written().as_os_str();
    let permitted = folder.root.permitted_folder().map(Path::as_os_str).unwrap_or_default();
    [
        root.as_encoded_bytes(),
        b"\0",
        permitted.as_encoded_bytes(),
        b"\0",
        path,
    ]
    .concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_is_limited_and_is_emptied_without_a_request() {
        let root = tempfile::tempdir().unwrap();
        let folder = StaticFolder {
            name: "site".parse().unwrap(),
            root: sys::SettingPath::unconfined(root.path().to_owned()),
        };
        std::fs::File::create(root.path().join("large"))
            .unwrap()
            .set_len(1 << 20)
            .unwrap();
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime
            .enable_time()
            .start_paused(true)
            .build_local(tokio::runtime::LocalOptions::default());
        runtime.unwrap().block_on(async {
            let cache = FileCache::new(NonZeroUsize::MIN);
            let look_up = async |slashes: usize| {
                let path = format!("{}large", "/".repeat(slashes));
                cache.look_up(&folder, path.as_bytes(), Duration::from_secs(60)).await
            };
            let first = look_up(1).await;
            for slashes in 2..400 {
                assert_eq!(
                    look_up(slashes).await.files().count(),
                    1,
                    "a full cache still serves files"
                );
            }
            assert!(
                (2..OPEN_FILES_MAX).contains(&cache.slots.borrow().len()),
                "{} open files",
                cache.slots.borrow().len()
            );
            assert!(Rc::ptr_eq(&first, &look_up(1).await));
            sleep(LIFETIME + Duration::from_millis(5)).await;
            assert_eq!((cache.slots.borrow().len(), cache.bytes.get()), (0, 0));
        });
    }
}
