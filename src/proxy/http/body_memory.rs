//! Limits the memory that the bodies of all workers use together while they wait for a client.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use crate::model::bounds::{BODY_BUFFERS_BYTES_MAX, STALLED_RESPONSES_BYTES_MAX};

/// The request bodies that are read before a node is picked.
pub(super) static REQUEST_BUFFERS: MemoryLimit = MemoryLimit::new(BODY_BUFFERS_BYTES_MAX);
/// The responses that their clients do not read.
pub(super) static STALLED_RESPONSES: MemoryLimit = MemoryLimit::new(STALLED_RESPONSES_BYTES_MAX);

/// The memory of this process for one kind of bodies, in bytes.
#[derive(Debug)]
pub(super) struct MemoryLimit {
    used: AtomicU64,
    max: u64,
}

impl MemoryLimit {
    const fn new(max: u64) -> Self {
        Self { used: AtomicU64::new(0), max }
    }

    /// Returns true if the bodies use less memory than they may.
    pub(super) fn has_room(&self) -> bool {
        self.used.load(Relaxed) < self.max
    }
}

/// The share of one body in the memory for its kind.
#[derive(Debug)]
pub(crate) struct BodyMemory {
    limit: &'static MemoryLimit,
    bytes: u64,
}

impl BodyMemory {
    /// Creates an empty share.
    pub(super) fn new(limit: &'static MemoryLimit) -> Self {
        Self { limit, bytes: 0 }
    }

    /// Counts a buffer of this size. Returns false if all buffers together exceed their limit.
    pub(super) fn grow_to(&mut self, bytes: u64) -> bool {
        let more = bytes.saturating_sub(self.bytes);
        self.bytes += more;
        self.limit.used.fetch_add(more, Relaxed) + more <= self.limit.max
    }

    /// Gives the share back.
    pub(super) fn release(&mut self) {
        // Most bodies have none, and all workers share the counter.
        if self.bytes > 0 {
            self.limit.used.fetch_sub(std::mem::take(&mut self.bytes), Relaxed);
        }
    }
}

impl Drop for BodyMemory {
    fn drop(&mut self) {
        self.release();
    }
}
