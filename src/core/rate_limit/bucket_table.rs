//! Hash table of buckets that grows up to a fixed maximum. Entries are never locked or moved, and memory is never
//! freed.
//!
//! Each level has a fixed number of buckets. When a bucket of the newest level is full, all new keys go to the next
//! level, which is several times larger. Keys in earlier levels are still found there until they expire. Memory is
//! allocated in segments, when the first key of a segment arrives.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// Number of buckets that are allocated together.
const SEGMENT_BUCKETS: usize = 512;

pub(super) struct BucketLevels<B> {
    levels: Box<[BucketLevel<B>]>,
    newest: AtomicUsize,
}

struct BucketLevel<B> {
    segments: Box<[OnceLock<Box<[B]>>]>,
    /// Number of buckets, a power of two.
    buckets: usize,
}

impl<B: Default> BucketLevels<B> {
    /// Creates levels with these numbers of buckets. Each must be a power of two and larger than the one before.
    pub(super) fn new(buckets: &[usize]) -> Self {
        let level = |&buckets: &usize| {
            debug_assert!(buckets.is_power_of_two());
            let segments = (0..buckets.div_ceil(SEGMENT_BUCKETS))
                .map(|_| OnceLock::new())
                .collect();
            BucketLevel { segments, buckets }
        };
        Self {
            levels: buckets.iter().map(level).collect(),
            newest: AtomicUsize::new(0),
        }
    }

    /// Returns the level for new keys.
    pub(super) fn newest_level(&self) -> usize {
        self.newest.load(Relaxed)
    }

    /// Returns the bucket for a hash, and allocates its segment if necessary.
    pub(super) fn bucket(&self, level: usize, hash: u64) -> &B {
        let (segment, bucket) = self.locate(level, hash);
        let segment = &self.levels[level].segments[segment];
        let buckets = segment.get().unwrap_or_else(|| {
            let buckets = self.levels[level].buckets.min(SEGMENT_BUCKETS);
            // If two threads allocate the segment at the same time, one of them discards its copy.
            let _ = segment.set((0..buckets).map(|_| B::default()).collect());
            segment.wait()
        });
        &buckets[bucket]
    }

    /// Returns the bucket for a hash if its segment is allocated.
    pub(super) fn existing_bucket(&self, level: usize, hash: u64) -> Option<&B> {
        let (segment, bucket) = self.locate(level, hash);
        self.levels[level].segments[segment]
            .get()
            .map(|buckets| &buckets[bucket])
    }

    fn locate(&self, level: usize, hash: u64) -> (usize, usize) {
        #[expect(clippy::cast_possible_truncation, reason = "the low bits are what is wanted")]
        let bucket = hash as usize & (self.levels[level].buckets - 1);
        (bucket / SEGMENT_BUCKETS, bucket % SEGMENT_BUCKETS)
    }

    /// Starts to use the level after `full_level`. Returns false if `full_level` is the last one.
    pub(super) fn grow(&self, full_level: usize) -> bool {
        if full_level + 1 == self.levels.len() {
            return false;
        }
        // Another thread may have done so already.
        let _ = self
            .newest
            .compare_exchange(full_level, full_level + 1, Relaxed, Relaxed);
        true
    }

    /// Returns the allocated memory in bytes.
    pub(super) fn bytes(&self) -> usize {
        let level_bytes = |level: &BucketLevel<B>| {
            let segments = level
                .segments
                .iter()
                .filter_map(OnceLock::get)
                .map(|buckets| size_of_val(&**buckets));
            size_of_val(&*level.segments) + segments.sum::<usize>()
        };
        self.levels.iter().map(level_bytes).sum()
    }
}
