//! Limits the memory that the bodies of all workers use together while they wait for a client or a node.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use evenkeel_core::model::bounds::{BODY_BUFFERS_BYTES_MAX, H2_WINDOW_GROWTH_BYTES_MAX, STALLED_RESPONSES_BYTES_MAX};

/// The request bodies that are read before a node is picked.
pub(super) static REQUEST_BUFFERS: MemoryLimit = MemoryLimit::new(BODY_BUFFERS_BYTES_MAX);
/// The responses that their clients do not read.
pub(super) static STALLED_RESPONSES: MemoryLimit = MemoryLimit::new(STALLED_RESPONSES_BYTES_MAX);
/// The bytes by which the windows of HTTP/2 streams have grown.
pub(super) static WINDOW_GROWTH: MemoryLimit = MemoryLimit::new(H2_WINDOW_GROWTH_BYTES_MAX);

/// One body gets at most this fraction of the memory that the others leave, so that later ones get some too.
const FAIR_SHARE_DIVISOR: u64 = 8;

/// The memory of this process for one kind of bodies, in bytes.
#[derive(Debug)]
pub(super) struct MemoryLimit {
    used: AtomicU64,
    max: u64,
}

impl MemoryLimit {
    pub(super) const fn new(max: u64) -> Self {
        Self {
            used: AtomicU64::new(0),
            max,
        }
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

    /// Changes the share to `wanted` bytes, as far as the limit and the other bodies permit, and returns how many they
    /// permit. Even if these are fewer, it keeps the `needed` bytes, which must be part of the current share.
    pub(super) fn resize(&mut self, wanted: u64, needed: u64) -> u64 {
        let before = self.bytes;
        // Most bodies have none, and all workers share the counter.
        if wanted == 0 && before == 0 {
            return 0;
        }

        let mut permitted = 0;
        // The update cannot fail, because the closure always returns a value.
        let _ = self.limit.used.fetch_update(Relaxed, Relaxed, |used| {
            let of_others = used - before;
            let fair_share = self.limit.max.saturating_sub(of_others) / FAIR_SHARE_DIVISOR;
            permitted = wanted.min(fair_share);
            self.bytes = permitted.max(needed);
            Some(of_others + self.bytes)
        });
        permitted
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
