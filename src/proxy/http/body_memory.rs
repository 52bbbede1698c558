//! Limits the memory that the buffered request bodies of all workers use together.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use crate::model::bounds::BODY_BUFFERS_BYTES_MAX;

/// Number of bytes in the body buffers of this process.
pub(super) static BUFFERED: AtomicU64 = AtomicU64::new(0);

/// The share of one request in the memory for bodies.
#[derive(Debug, Default)]
pub(crate) struct BodyMemory(u64);

impl BodyMemory {
    /// Counts a buffer of this size. Returns false if all buffers together exceed their limit.
    pub(super) fn grow_to(&mut self, bytes: u64) -> bool {
        let more = bytes.saturating_sub(self.0);
        self.0 += more;
        BUFFERED.fetch_add(more, Relaxed) + more <= BODY_BUFFERS_BYTES_MAX
    }
}

impl Drop for BodyMemory {
    fn drop(&mut self) {
        // Most requests have none, and all workers share the counter.
        if self.0 > 0 {
            BUFFERED.fetch_sub(self.0, Relaxed);
        }
    }
}
