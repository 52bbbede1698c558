//! The memory of the cache. Whatever it holds has a reservation until it is freed: also a running fetch, and a body
//! that was evicted while a slow client still reads it.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use evenkeel_core::route::CacheOutcome;

/// The memory that all reservations share.
#[derive(Debug)]
pub(super) struct CacheMemory {
    pub(super) limit: usize,
    used: AtomicUsize,
}

impl CacheMemory {
    pub(super) fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self {
            limit,
            used: AtomicUsize::new(0),
        })
    }

    pub(super) fn used(&self) -> usize {
        self.used.load(Relaxed)
    }

    /// Returns the maximum size of one body.
    pub(super) fn body_bytes_max(&self) -> usize {
        self.limit / 32
    }

    /// Reserves the memory for this many bytes, and for what the allocator adds when it rounds them up.
    pub(super) fn reserve(self: &Arc<Self>, bytes: usize) -> Result<Reservation, CacheOutcome> {
        let bytes = bytes + bytes / 8;
        let add = |used: usize| Some(used + bytes).filter(|total| *total <= self.limit);
        match self.used.fetch_update(Relaxed, Relaxed, add) {
            Ok(_) => Ok(Reservation {
                memory: Arc::clone(self),
                bytes,
            }),
            Err(_) => Err(CacheOutcome::Memory),
        }
    }
}

/// A part of the memory of the cache, which is free again when this is dropped.
#[derive(Debug)]
pub(super) struct Reservation {
    pub(super) memory: Arc<CacheMemory>,
    bytes: usize,
}

impl Reservation {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.memory.used.fetch_sub(self.bytes, Relaxed);
    }
}
