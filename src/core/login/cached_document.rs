//! A document of a provider that is kept in memory, such as its keys. While the provider is down, the last one stays.

use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::task::JoinHandle;

use crate::sys;

/// Age at which a document is read again, while requests go on with the old one.
const AGE_MAX: Duration = Duration::from_secs(600);
/// Minimum time between two reads while there is a document.
const PAUSE: Duration = Duration::from_secs(60);
/// Minimum time between two reads while there is none.
const PAUSE_WITHOUT_DOCUMENT: Duration = Duration::from_secs(1);

/// A document that is read when it is needed, by one request at a time.
pub(super) struct CachedDocument<T> {
    current: Arc<ArcSwapOption<(Arc<T>, Instant)>>,
    /// The error of the last read, if it has failed.
    failure: Arc<ArcSwapOption<String>>,
    /// The section of the provider, for the log.
    section: Arc<str>,
    /// The earliest time for the next read. It is locked during a read.
    next_read_at: Arc<Mutex<Instant>>,
}

impl<T: Send + Sync + 'static> CachedDocument<T> {
    pub(super) fn new(section: &str) -> Self {
        let next_read_at = Arc::new(Mutex::new(sys::now()));
        Self {
            current: Arc::default(),
            failure: Arc::default(),
            section: section.into(),
            next_read_at,
        }
    }

    /// Returns the error of the last read, if it has failed.
    pub(super) fn failure(&self) -> Option<Arc<String>> {
        self.failure.load_full()
    }

    /// Returns true if a read has ever succeeded.
    pub(super) fn has_document(&self) -> bool {
        self.current.load().is_some()
    }

    /// Allows the next read at once. Clients must not be able to cause this call.
    pub(super) async fn end_pause(&self) {
        *self.next_read_at.lock().await = sys::now();
    }

    /// Returns the cached document. If it is missing or `is_enough` rejects it, first waits for `read`, unless the last
    /// read was too recent. So the result may still be missing or not enough.
    pub(super) async fn get<F>(&self, is_enough: impl Fn(&T) -> bool, read: impl FnOnce() -> F) -> Option<Arc<T>>
    where
        F: Future<Output = Result<T, String>> + Send + 'static,
    {
        if let Some((document, read_at)) = self.load_if(&is_enough) {
            // Refresh an old document in the background. If the lock is taken, another request is already doing so.
            if sys::now() >= read_at + AGE_MAX
                && let Ok(guard) = Arc::clone(&self.next_read_at).try_lock_owned()
            {
                self.start_reading(guard, read);
            }
            return Some(document);
        }

        // The lock is held during a read, so another request may have fetched the document by the time it is free.
        let guard = Arc::clone(&self.next_read_at).lock_owned().await;
        if self.load_if(&is_enough).is_none() {
            let reading = self.start_reading(guard, read);
            if let Some(task) = reading {
                let _ = task.await;
            }
        }
        self.current.load().as_deref().map(|(document, _)| Arc::clone(document))
    }

    /// Returns the cached document and the time at which it was read, if `is_enough` accepts the document.
    fn load_if(&self, is_enough: &impl Fn(&T) -> bool) -> Option<(Arc<T>, Instant)> {
        let current = self.current.load();
        let (document, read_at) = current.as_deref()?;
        is_enough(document).then(|| (Arc::clone(document), *read_at))
    }

    /// Spawns a task that reads and stores the document, so that a client cannot cancel the read by disconnecting. The
    /// task holds the lock `next_read_at` until it ends. Returns `None` if it is too early for another read.
    fn start_reading<F>(
        &self,
        mut next_read_at: OwnedMutexGuard<Instant>,
        read: impl FnOnce() -> F,
    ) -> Option<JoinHandle<()>>
    where
        F: Future<Output = Result<T, String>> + Send + 'static,
    {
        if sys::now() < *next_read_at {
            return None;
        }

        let reading = read();
        let current = Arc::clone(&self.current);
        let failure = Arc::clone(&self.failure);
        let section = Arc::clone(&self.section);
        Some(sys::spawn(async move {
            let had_document = current.load().is_some();
            match reading.await {
                Ok(document) => {
                    failure.store(None);
                    // Every read is followed by a pause, except for the first successful read.
                    if had_document {
                        *next_read_at = sys::now() + PAUSE;
                    }
                    current.store(Some(Arc::new((Arc::new(document), sys::now()))));
                }
                Err(error) => {
                    let previous_error = failure.swap(Some(Arc::new(error.clone())));
                    if previous_error.as_deref() != Some(&error) {
                        tracing::warn!(provider = %section, error, "Cannot read a login provider");
                    }
                    let pause = if had_document { PAUSE } else { PAUSE_WITHOUT_DOCUMENT };
                    *next_read_at = sys::now() + pause;
                }
            }
        }))
    }
}
