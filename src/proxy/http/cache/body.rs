//! The body of a stored response. Clients at all workers can read it while it arrives.

use std::io;
use std::pin::Pin;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Context, Poll, ready};

use evenkeel_core::route::CacheOutcome;
use evenkeel_core::sys::lock;
use tokio::io::ReadBuf;
use tokio::sync::Notify;
use tokio::sync::futures::OwnedNotified;

use super::memory::{CacheMemory, Reservation};
use crate::CompressionAlgorithm;

/// Bytes in the memory of the cache.
#[derive(Debug)]
pub(super) struct ReservedBytes {
    pub(super) bytes: Vec<u8>,
    reservation: Reservation,
}

impl ReservedBytes {
    /// Copies bytes into a buffer with this capacity.
    pub(super) fn copy_from(bytes: &[u8], capacity: usize, memory: &Arc<CacheMemory>) -> Result<Self, CacheOutcome> {
        let reservation = memory.reserve(capacity)?;
        let mut copy = Vec::with_capacity(capacity);
        copy.extend_from_slice(bytes);
        Ok(Self {
            bytes: copy,
            reservation,
        })
    }
}

/// The body of a stored response.
#[derive(Debug)]
pub(super) struct Body {
    /// The length that the node has announced.
    announced_length: Option<u64>,
    /// Clients read a complete body without a lock.
    complete: OnceLock<ReservedBytes>,
    partial: Mutex<PartialBody>,
    progress: Arc<Notify>,
    copies: [CompressedCopy; CompressionAlgorithm::ALL.len()],
}

#[derive(Debug)]
struct PartialBody {
    /// `None` once the body is complete.
    received: Option<ReservedBytes>,
    is_writing: bool,
}

#[derive(Debug, Default)]
struct CompressedCopy {
    is_claimed: AtomicBool,
    content: OnceLock<ReservedBytes>,
}

impl Body {
    /// Returns all bytes, once they have arrived.
    pub(super) fn complete(&self) -> Option<&[u8]> {
        Some(&self.complete.get()?.bytes)
    }

    /// Returns the length, if it is known already.
    pub(super) fn length(&self) -> Option<u64> {
        self.complete()
            .map(|bytes| bytes.len() as u64)
            .or(self.announced_length)
    }

    /// Waits until no more bytes arrive.
    pub(super) async fn wait_for_end(&self) {
        loop {
            let progress = self.progress.notified();
            if !lock(&self.partial).is_writing {
                return;
            }
            progress.await;
        }
    }

    pub(super) fn compressed(&self, algorithm: CompressionAlgorithm) -> Option<&[u8]> {
        Some(&self.copies[algorithm as usize].content.get()?.bytes)
    }

    /// Returns true for the first caller, which is to make the compressed copy.
    pub(super) fn claim_compression(&self, algorithm: CompressionAlgorithm) -> bool {
        !self.copies[algorithm as usize].is_claimed.swap(true, Relaxed)
    }

    /// Keeps the compressed copy that the caller has claimed. Without one, a later caller may try again.
    pub(super) fn finish_compression(&self, algorithm: CompressionAlgorithm, content: Option<ReservedBytes>) {
        let copy = &self.copies[algorithm as usize];
        match content {
            Some(content) => drop(copy.content.set(content)),
            None => copy.is_claimed.store(false, Relaxed),
        }
    }

    /// Returns the memory of a complete body with its compressed copies.
    pub(super) fn memory_bytes(&self) -> usize {
        let copies = self.copies.iter().filter_map(|copy| copy.content.get());
        let all = self.complete.get().into_iter().chain(copies);
        all.map(|content| content.reservation.bytes()).sum()
    }
}

/// Fills a body. If it is dropped before [`BodyWriter::finish`], the body stays incomplete.
#[derive(Debug)]
pub(super) struct BodyWriter {
    pub(super) body: Arc<Body>,
}

impl BodyWriter {
    /// Creates an empty body. One with an announced length gets all its memory at once.
    pub(super) fn new(announced_length: Option<u64>, memory: &Arc<CacheMemory>) -> Result<Self, CacheOutcome> {
        let capacity = usize::try_from(announced_length.unwrap_or(0)).unwrap_or(usize::MAX);
        if capacity > memory.body_bytes_max() {
            return Err(CacheOutcome::TooLarge);
        }

        let partial = PartialBody {
            received: Some(ReservedBytes::copy_from(&[], capacity, memory)?),
            is_writing: true,
        };
        let body = Body {
            announced_length,
            complete: OnceLock::new(),
            partial: Mutex::new(partial),
            progress: Arc::default(),
            copies: Default::default(),
        };
        Ok(Self { body: Arc::new(body) })
    }

    /// Appends all of `data`, or nothing if there is no room for it.
    pub(super) fn append(&self, data: &[u8]) -> Result<(), CacheOutcome> {
        if let Some(received) = &mut lock(&self.body.partial).received {
            let length = received.bytes.len() + data.len();
            if length > received.bytes.capacity() {
                let memory = &received.reservation.memory;
                if length > memory.body_bytes_max() {
                    return Err(CacheOutcome::TooLarge);
                }
                let capacity = length.max(2 * received.bytes.capacity()).min(memory.body_bytes_max());
                *received = ReservedBytes::copy_from(&received.bytes, capacity, memory)?;
            }
            received.bytes.extend_from_slice(data);
        }

        self.body.progress.notify_waiters();
        Ok(())
    }

    /// Marks the body as complete.
    pub(super) fn finish(self) {
        let mut partial = lock(&self.body.partial);
        let Some(mut received) = partial.received.take() else {
            return;
        };

        // The allocator keeps the whole block of a buffer that shrinks, so only a copy frees the spare capacity.
        let length = received.bytes.len();
        if length < received.bytes.capacity()
            && let Ok(exact) = ReservedBytes::copy_from(&received.bytes, length, &received.reservation.memory)
        {
            received = exact;
        }
        self.body.complete.get_or_init(|| received);
    }
}

impl Drop for BodyWriter {
    fn drop(&mut self) {
        lock(&self.body.partial).is_writing = false;
        self.body.progress.notify_waiters();
    }
}

/// Reads a body from its beginning.
pub(super) struct BodyCursor {
    body: Arc<Body>,
    position: usize,
    progress: Option<Pin<Box<OwnedNotified>>>,
}

impl BodyCursor {
    pub(super) fn new(body: Arc<Body>) -> Self {
        Self {
            body,
            position: 0,
            progress: None,
        }
    }

    /// Reads the next bytes, like `AsyncRead`. Fails after the last bytes of a body that stays incomplete.
    pub(super) fn poll_read(&mut self, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        loop {
            if let Some(progress) = &mut self.progress {
                ready!(progress.as_mut().poll(cx));
                self.progress = None;
            }
            if let Some(bytes) = self.body.complete() {
                self.position += copy_what_fits(&bytes[self.position..], into);
                return Poll::Ready(Ok(()));
            }

            let partial = lock(&self.body.partial);
            let Some(received) = &partial.received else { continue };
            if self.position < received.bytes.len() {
                self.position += copy_what_fits(&received.bytes[self.position..], into);
                return Poll::Ready(Ok(()));
            }
            if !partial.is_writing {
                return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
            }

            // Created under the lock, so that it cannot miss the next change.
            self.progress = Some(Box::pin(Arc::clone(&self.body.progress).notified_owned()));
        }
    }
}

/// Copies the beginning of `bytes`, and returns its length.
pub(super) fn copy_what_fits(bytes: &[u8], into: &mut ReadBuf<'_>) -> usize {
    let count = bytes.len().min(into.remaining());
    into.put_slice(&bytes[..count]);
    count
}
