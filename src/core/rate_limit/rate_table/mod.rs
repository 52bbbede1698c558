//! State of all keys in rate limits, in a table with a fixed maximum size that is read and written without locks.
//!
//! A slot is two words: the hash of a key, and the theoretical arrival time of its next request. When that time has
//! passed, the slot holds no information and can be reused. If all slots of a bucket are in use and the table cannot
//! grow, one key is evicted: a key that was never limited before one that was, and among equals the one that has
//! recovered most of its burst, because it loses least. So a limited key stays in the table however many other keys
//! arrive, unless its bucket fills with other limited keys. The used part of the burst alone would not show which keys
//! were limited: with a burst of one, every key has used all of it.
//!
//! Two words cannot be written at once. A new key writes its hash first. In that moment, a request of the evicted key
//! may be counted for the new one, or the reverse. A race has no other effect.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};
use std::time::Duration;

use super::bucket_table::BucketLevels;
use super::gcra::Gcra;
use crate::model::bounds::RATE_KEYS_MAX;

/// Number of keys in a bucket.
const WAYS: usize = 8;
/// Number of bits in the second word for the length of the burst. The higher bits contain the limited flag and the
/// time.
const SCALE_BITS: u32 = 6;
/// Flag in the second word: the key was limited.
const REFUSED: u64 = 1 << SCALE_BITS;
/// Number of bits in the second word that are not part of the time.
const BESIDE_BITS: u32 = SCALE_BITS + 1;
/// Latest time that a slot can hold: four and a half years.
const TIME_MAX: u64 = u64::MAX >> BESIDE_BITS;
/// Number of buckets in each level.
const BUCKETS: [usize; 5] = [1 << 4, 1 << 8, 1 << 12, 1 << 16, RATE_KEYS_MAX / WAYS];

/// Bucket that fills two cache lines.
#[derive(Default)]
#[repr(align(128))]
struct RateBucket {
    /// Hashes of the keys; 0 if a slot was never used.
    keys: [AtomicU64; WAYS],
    times: [AtomicU64; WAYS],
}

/// Second word of a slot: the theoretical arrival time of the key's next request, whether the key was limited, and the
/// length of its burst.
#[derive(Clone, Copy, Default)]
struct ArrivalTime(u64);

impl ArrivalTime {
    /// Creates the word for a new arrival time. Keeps the limited flag of `before`.
    fn new(next: u64, gcra: Gcra, before: Self) -> Self {
        Self(next.min(TIME_MAX) << BESIDE_BITS | before.0 & REFUSED | u64::from(gcra.tolerance_log2()))
    }

    fn next(self) -> u64 {
        self.0 >> BESIDE_BITS
    }

    fn was_refused(self) -> bool {
        self.0 & REFUSED != 0
    }

    /// Returns the used part of the burst, in units of 1/1,024 of the power of two below its length; 0 if the slot can
    /// be reused.
    fn used_burst(self, now: u64) -> u64 {
        let ahead = u128::from(self.next().saturating_sub(now));
        let scale = self.0 & ((1 << SCALE_BITS) - 1);
        let parts = u64::try_from((ahead << 10) >> scale).unwrap_or(u64::MAX);
        if ahead == 0 { 0 } else { parts.max(1) }
    }
}

impl RateBucket {
    fn find(&self, key: u64) -> Option<&AtomicU64> {
        let way = self.keys.iter().position(|slot| slot.load(Acquire) == key)?;
        Some(&self.times[way])
    }

    /// Returns the slot for a new key, with the key that it has now, its time, and the used part of its burst.
    fn find_replaceable(&self, now: u64) -> (usize, u64, ArrivalTime, u64) {
        let mut least = (0, 0, ArrivalTime::default(), u64::MAX);
        let mut least_rank = (true, u64::MAX);
        for (way, (key, time)) in self.keys.iter().zip(&self.times).enumerate() {
            let key = key.load(Acquire);
            let time = ArrivalTime(time.load(Acquire));
            let used = if key == 0 { 0 } else { time.used_burst(now) };
            let rank = (used > 0 && time.was_refused(), used);
            if rank < least_rank {
                least = (way, key, time, used);
                least_rank = rank;
            }
            if used == 0 {
                break;
            }
        }
        least
    }
}

/// State of all keys in rate limits.
pub(super) struct RateTable {
    levels: BucketLevels<RateBucket>,
    forgotten: AtomicU64,
}

impl Default for RateTable {
    fn default() -> Self {
        Self {
            levels: BucketLevels::new(&BUCKETS),
            forgotten: AtomicU64::new(0),
        }
    }
}

impl RateTable {
    /// Counts a request for the key with this hash. If the limit is exceeded, returns the time until the next request
    /// is allowed.
    pub(super) fn count_request(&self, hash: u64, gcra: Gcra, now: u64) -> Result<(), Duration> {
        self.update(hash, gcra, now, |arrival| gcra.admit(arrival, now))
    }

    /// Counts requests of another peer for the key with this hash. `cost`: the time of the rate that they use.
    pub(super) fn charge(&self, hash: u64, gcra: Gcra, cost: u64, now: u64) {
        // The function never rejects.
        let _ = self.update(hash, gcra, now, |arrival| Ok(gcra.charge(arrival, cost, now)));
    }

    /// Passes the theoretical arrival time of a key to `decide`, and stores the new arrival time that `decide` returns.
    /// If `decide` rejects the request, returns its error: the time to wait.
    fn update(
        &self,
        hash: u64,
        gcra: Gcra,
        now: u64,
        decide: impl Fn(u64) -> Result<u64, Duration>,
    ) -> Result<(), Duration> {
        // The key 0 marks a slot that was never used.
        let key = hash.max(1);
        loop {
            let level = self.levels.newest_level();
            let bucket = self.levels.bucket(level, hash);
            if let Some(slot) = bucket.find(key) {
                return Self::update_slot(slot, gcra, &decide);
            }

            // The key is new, or was last seen before the table grew. If its old state already rejects the request,
            // the key needs no new slot. Otherwise it claims one, which the next iteration finds and updates.
            let old_state = self.find_in_earlier_levels(level, hash, now).unwrap_or_default();
            decide(old_state.next())?;
            self.claim_slot(bucket, level, key, old_state, now);
        }
    }

    /// Applies `decide` to the arrival time in `slot`, and retries if another thread changes the slot in between.
    fn update_slot(
        slot: &AtomicU64,
        gcra: Gcra,
        decide: &impl Fn(u64) -> Result<u64, Duration>,
    ) -> Result<(), Duration> {
        let mut word = slot.load(Acquire);
        loop {
            let arrival = ArrivalTime(word);
            let decision = decide(arrival.next());
            let new_word = match decision {
                Ok(next) => ArrivalTime::new(next, gcra, arrival).0,
                // A rejection only sets a flag, so nothing has to be written if the flag is set already.
                Err(wait) if arrival.was_refused() => return Err(wait),
                Err(_) => word | REFUSED,
            };
            match slot.compare_exchange_weak(word, new_word, AcqRel, Acquire) {
                Ok(_) => return decision.map(|_| ()),
                Err(newer) => word = newer,
            }
        }
    }

    /// Takes back a request that was counted for the key with this hash.
    pub(super) fn take_back(&self, hash: u64, gcra: Gcra) {
        let bucket = self.levels.existing_bucket(self.levels.newest_level(), hash);
        // If the table has grown in between, the request remains counted.
        let Some(time) = bucket.and_then(|bucket| bucket.find(hash.max(1))) else {
            return;
        };
        let earlier = |word| {
            let before = ArrivalTime(word);
            Some(ArrivalTime::new(gcra.take_back(before.next()), gcra, before).0)
        };
        let _ = time.fetch_update(AcqRel, Acquire, earlier);
    }

    /// Forgets all requests of the key with this hash.
    pub(super) fn forget(&self, hash: u64) {
        let buckets = (0..=self.levels.newest_level()).filter_map(|level| self.levels.existing_bucket(level, hash));
        for time in buckets.filter_map(|bucket| bucket.find(hash.max(1))) {
            time.store(0, Release);
        }
    }

    /// Assigns a slot to the key, unless another thread was faster or a larger level has room.
    fn claim_slot(&self, bucket: &RateBucket, level: usize, key: u64, before: ArrivalTime, now: u64) {
        let (way, old, time, used) = bucket.find_replaceable(now);
        if used > 0 && self.levels.grow(level) {
            return;
        }
        if bucket.keys[way].compare_exchange(old, key, AcqRel, Relaxed).is_err() {
            return;
        }

        if used > 0 {
            self.forgotten.fetch_add(1, Relaxed);
        }
        if used > 0 || before.next() > now || time.was_refused() {
            // If the time has changed in between, the key itself changed it, or it contains one request of the evicted
            // key.
            let _ = bucket.times[way].compare_exchange(time.0, before.0, AcqRel, Relaxed);
        }
    }

    /// Returns the state of a key in the levels before this one.
    fn find_in_earlier_levels(&self, level: usize, hash: u64, now: u64) -> Option<ArrivalTime> {
        let key = hash.max(1);
        let times = (0..level).filter_map(|level| {
            let time = ArrivalTime(self.levels.existing_bucket(level, hash)?.find(key)?.load(Acquire));
            (time.next() > now).then_some(time)
        });
        times.max_by_key(|time| time.next())
    }

    /// Returns the number of requests that the key with this hash may send at once, and the time until the next one is
    /// allowed. Counts no request.
    pub(super) fn status(&self, hash: u64, gcra: Gcra, now: u64) -> (u64, Duration) {
        let next = self.arrival(hash, now);
        (
            gcra.remaining(next, now),
            gcra.admit(next, now).err().unwrap_or_default(),
        )
    }

    /// Returns the theoretical arrival time of the key with this hash, which is in the past if the key is not in use.
    pub(super) fn arrival(&self, hash: u64, now: u64) -> u64 {
        let level = self.levels.newest_level();
        let here = self
            .levels
            .existing_bucket(level, hash)
            .and_then(|bucket| bucket.find(hash.max(1)));
        let here = here.map(|time| ArrivalTime(time.load(Acquire)));
        here.or_else(|| self.find_in_earlier_levels(level, hash, now))
            .unwrap_or_default()
            .next()
    }

    /// Returns the number of keys that were evicted while they were still in use.
    pub(super) fn evicted_keys(&self) -> u64 {
        self.forgotten.load(Relaxed)
    }

    /// Returns the allocated memory in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.levels.bytes()
    }
}

#[cfg(test)]
mod tests;
