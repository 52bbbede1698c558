//! Counts concurrent requests by key, in a table with a fixed maximum size that is read and written without locks.
//!
//! A slot is one word: 44 bits of the key's hash, and a count of 20 bits. A slot with a count of 0 is free; no other
//! slot is ever reassigned. A key can occupy two slots if its first two requests arrive at the same moment, or while
//! the table grows. Its count is then the sum of both. Two requests that enter two slots at the same moment can exceed
//! the limit by one.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed};

use super::bucket_table::BucketLevels;
use crate::model::bounds::{CONNECTION_LIMIT_MAX, IN_FLIGHT_KEYS_MAX};

/// Number of keys in a bucket.
const WAYS: usize = 8;
const COUNT_BITS: u32 = 20;
const COUNT_MASK: u64 = (1 << COUNT_BITS) - 1;
/// Number of buckets in each level.
const BUCKETS: [usize; 5] = [1 << 4, 1 << 8, 1 << 12, 1 << 16, IN_FLIGHT_KEYS_MAX / WAYS];

const _: () = assert!((CONNECTION_LIMIT_MAX as u64) < COUNT_MASK);
// The position of the bucket and the stored part of the hash must cover different bits, so that they distinguish keys
// together.
const _: () = assert!(IN_FLIGHT_KEYS_MAX / WAYS <= 1 << COUNT_BITS);

/// Bucket that fills one cache line.
#[derive(Default)]
#[repr(align(64))]
struct CountBucket([AtomicU64; WAYS]);

/// Slot in which a request is counted.
#[derive(Clone, Copy, Debug)]
pub(super) struct CountSlot {
    hash: u64,
    level: usize,
    slot: usize,
}

/// Position of a slot, and the word that was read from it.
struct SlotSnapshot {
    level: usize,
    slot: usize,
    word: u64,
}

/// The maximum number of concurrent requests is reached.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct ConcurrencyLimitError;

pub(super) struct ConcurrencyTable {
    levels: BucketLevels<CountBucket>,
    uncounted: AtomicU64,
}

impl Default for ConcurrencyTable {
    fn default() -> Self {
        Self {
            levels: BucketLevels::new(&BUCKETS),
            uncounted: AtomicU64::new(0),
        }
    }
}

impl ConcurrencyTable {
    /// Counts a request if there are fewer than `max`. Returns `None` if the table has no free slot; the request is
    /// then admitted without being counted.
    pub(super) fn enter(&self, hash: u64, max: u32) -> Result<Option<CountSlot>, ConcurrencyLimitError> {
        loop {
            let newest = self.levels.newest_level();
            let (count, slot_of_key) = self.count_and_slot(hash, newest);
            if count >= u64::from(max) {
                return Err(ConcurrencyLimitError);
            }

            let usable_slot = slot_of_key.or_else(|| self.find_free_slot(hash, newest));
            let Some(SlotSnapshot { level, slot, word }) = usable_slot else {
                let has_grown = self.levels.grow(newest);
                if has_grown {
                    continue;
                }
                self.uncounted.fetch_add(1, Relaxed);
                return Ok(None);
            };

            // The word in a slot has the key's hash in its high bits and the count in its low bits. If another thread
            // has changed the word since it was read, the loop repeats.
            let incremented = (hash & !COUNT_MASK) | ((word & COUNT_MASK) + 1);
            let CountBucket(slots) = self.levels.bucket(level, hash);
            let exchanged = slots[slot].compare_exchange_weak(word, incremented, AcqRel, Relaxed);
            if exchanged.is_ok() {
                return Ok(Some(CountSlot { hash, level, slot }));
            }
        }
    }

    /// Returns a slot with a count of 0 in the key's bucket of this level.
    fn find_free_slot(&self, hash: u64, level: usize) -> Option<SlotSnapshot> {
        let CountBucket(slots) = self.levels.bucket(level, hash);
        let mut words = slots.iter().map(|slot| slot.load(Acquire)).enumerate();
        let (slot, word) = words.find(|(_, word)| word & COUNT_MASK == 0)?;
        Some(SlotSnapshot { level, slot, word })
    }

    /// Ends the count of a request in its slot.
    pub(super) fn leave(&self, CountSlot { hash, level, slot }: CountSlot) {
        let CountBucket(slots) = self.levels.bucket(level, hash);
        slots[slot].fetch_sub(1, AcqRel);
    }

    /// Returns the number of concurrent requests of the key with this hash.
    pub(super) fn count(&self, hash: u64) -> u64 {
        self.count_and_slot(hash, self.levels.newest_level()).0
    }

    /// Returns the number of concurrent requests of a key, and a slot that it occupies.
    fn count_and_slot(&self, hash: u64, newest: usize) -> (u64, Option<SlotSnapshot>) {
        let mut count = 0;
        let mut slot_of_key = None;
        for level in 0..=newest {
            let Some(CountBucket(slots)) = self.levels.existing_bucket(level, hash) else {
                continue;
            };
            for (slot, word) in slots.iter().map(|slot| slot.load(Acquire)).enumerate() {
                if word & COUNT_MASK > 0 && word & !COUNT_MASK == hash & !COUNT_MASK {
                    count += word & COUNT_MASK;
                    slot_of_key = Some(SlotSnapshot { level, slot, word });
                }
            }
        }
        (count, slot_of_key)
    }

    /// Returns the number of requests that were admitted without being counted.
    pub(super) fn uncounted_requests(&self) -> u64 {
        self.uncounted.load(Relaxed)
    }

    /// Returns the allocated memory in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.levels.bytes()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use proptest::prelude::*;

    use super::*;
    use crate::sys::Rng;

    fn hash(key: u64) -> u64 {
        Rng::from_seed(key).bits()
    }

    #[test]
    #[ignore = "system: creates load"]
    fn a_million_keys_are_counted_in_bounded_memory() {
        let table = ConcurrencyTable::default();
        let slots: Vec<_> = (0..1_000_000).map(|key| table.enter(hash(key), 1).unwrap()).collect();
        let uncounted = slots.iter().filter(|slot| slot.is_none()).count();
        assert_eq!(table.uncounted_requests(), uncounted as u64);
        assert!(uncounted < 10_000, "{uncounted}");
        let rejected = (0..1_000_000).filter(|&key| table.enter(hash(key), 1).is_err()).count();
        assert!(rejected >= 1_000_000 - uncounted, "{rejected}");
        assert!(table.bytes() < 21 << 20, "{}", table.bytes());
        slots.into_iter().flatten().for_each(|slot| table.leave(slot));
        assert_eq!((0..1_000_000).map(|key| table.count(hash(key))).max(), Some(0));
    }

    #[test]
    fn concurrent_threads_respect_the_limit() {
        let (table, active) = (ConcurrencyTable::default(), AtomicU64::new(0));
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    for turn in 0..50_000u64 {
                        // Other keys are added and removed at the same time, so that slots are reused.
                        let result = table.enter(hash(1 + turn % 300), 1_000);
                        if let Ok(Some(slot)) = table.enter(hash(0), 2) {
                            // Threads that enter simultaneously may exceed the limit by one each.
                            assert!(active.fetch_add(1, AcqRel) < 4);
                            active.fetch_sub(1, AcqRel);
                            table.leave(slot);
                        }
                        if let Ok(Some(slot)) = result {
                            table.leave(slot);
                        }
                    }
                });
            }
        });
        assert_eq!((0..301).map(|key| table.count(hash(key))).sum::<u64>(), 0);
    }

    proptest! {
        #[test]
        fn counts_are_the_same_as_with_a_hash_map(
            turns in prop::collection::vec((0u64..60, 0u32..4, any::<bool>()), 1..400),
        ) {
            let table = ConcurrencyTable::default();
            let mut model: HashMap<u64, Vec<CountSlot>> = HashMap::new();
            for (key, max, leaves) in turns {
                let slots = model.entry(key).or_default();
                if leaves {
                    slots.pop().into_iter().for_each(|slot| table.leave(slot));
                } else {
                    match table.enter(hash(key), max) {
                        Ok(slot) => {
                            prop_assert!(slots.len() < max as usize);
                            slots.push(slot.unwrap());
                        }
                        Err(ConcurrencyLimitError) => prop_assert!(slots.len() >= max as usize),
                    }
                }
                prop_assert_eq!(table.count(hash(key)), slots.len() as u64);
            }
        }
    }
}
