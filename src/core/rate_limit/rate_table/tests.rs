use std::collections::HashMap;
use std::num::NonZeroU32;

use proptest::prelude::*;

use super::*;
use crate::model::{LIMITED_STATUS_DEFAULT, LimitKeySource, RateLimit};
use crate::sys::Rng;

const MS: u64 = 1_000_000;
const SECOND: u64 = 1_000 * MS;

fn gcra(rate: &str, burst: u32) -> Gcra {
    let burst = NonZeroU32::new(burst).unwrap();
    Gcra::new(
        &RateLimit::new(
            LimitKeySource::Route,
            rate.parse().unwrap(),
            burst,
            LIMITED_STATUS_DEFAULT,
        )
        .unwrap(),
    )
}

fn hash(key: u64) -> u64 {
    Rng::from_seed(key).bits()
}

/// Sends requests until the key is limited, and returns how many passed.
fn exhaust(table: &RateTable, key: u64, gcra: Gcra, now: u64) -> u32 {
    let passed = std::iter::from_fn(|| table.count_request(hash(key), gcra, now).ok()).count();
    u32::try_from(passed).unwrap()
}

#[test]
fn limited_keys_stay_limited_among_a_million_others() {
    let (table, gcra) = (RateTable::default(), gcra("60/m", 20));
    let limited = 0..1_000;
    for key in limited.clone() {
        assert_eq!(exhaust(&table, key, gcra, SECOND), 20);
    }
    // All requests arrive within one second, before any key has recovered, so no key can be evicted without an effect.
    for key in 1_000..1_001_000 {
        assert_eq!(table.count_request(hash(key), gcra, SECOND + key / 2), Ok(()), "{key}");
    }
    let now = SECOND + 999 * MS;
    let passed: Vec<u64> = limited
        .filter(|&key| table.count_request(hash(key), gcra, now).is_ok())
        .collect();
    assert_eq!(passed, [0; 0]);
    assert!(table.bytes() < 42 << 20, "{}", table.bytes());
    // Hash collisions overfill some buckets, which evicts about 0.8 % of the keys.
    assert!(table.evicted_keys() < 12_000, "{}", table.evicted_keys());
}

#[test]
#[ignore = "system: creates load"]
fn many_new_keys_do_not_evict_a_limited_one() {
    let keys = evenkeel_testing::size(4_000_000, 10_000_000);
    let (table, gcra) = (RateTable::default(), gcra("60/h", 60));
    assert_eq!(exhaust(&table, 0, gcra, SECOND), 60);
    for key in 1..keys {
        let _ = table.count_request(hash(key), gcra, SECOND + key);
    }
    assert!(
        table.evicted_keys() > 1_000_000,
        "the table must be full: {}",
        table.evicted_keys()
    );
    assert!(table.bytes() < 42 << 20, "{}", table.bytes());
    assert!(table.count_request(hash(0), gcra, 2 * SECOND).is_err());
}

#[test]
fn rejected_keys_are_not_evicted_with_a_burst_of_one() {
    // This table has a smaller last level than usual.
    let table = RateTable {
        levels: BucketLevels::new(&[1 << 4, 1 << 8, 1 << 10]),
        forgotten: AtomicU64::new(0),
    };
    let (limit, other_keys) = (gcra("10/h", 1), 1_000_000..);
    // Fill the first levels, so that the limited keys are in the last one, where keys are evicted.
    let mut other_keys =
        other_keys.inspect(|&key| assert_eq!(table.count_request(hash(key), limit, SECOND), Ok(()), "{key}"));
    while table.levels.newest_level() < 2 {
        other_keys.next();
    }
    let limited = 0..400;
    for key in limited.clone() {
        assert_eq!(exhaust(&table, key, limit, SECOND), 1);
    }
    other_keys.nth(100_000);
    assert!(
        table.evicted_keys() > 80_000,
        "the table must be full: {}",
        table.evicted_keys()
    );
    let free: Vec<u64> = limited
        .filter(|&key| table.count_request(hash(key), limit, 2 * SECOND).is_ok())
        .collect();
    assert_eq!(free, [0; 0]);
}

#[test]
fn a_new_key_does_not_inherit_a_rejection() {
    let table = RateTable {
        levels: BucketLevels::new(&[1]),
        forgotten: AtomicU64::new(0),
    };
    let limit = gcra("1/s", 1);
    for key in 0..8 {
        exhaust(&table, key, limit, SECOND);
    }
    // The limits of all keys have expired, and each key is replaced by one that was never rejected.
    for key in 8..16 {
        table.count_request(hash(key), limit, 5 * SECOND).unwrap();
    }
    let refused = exhaust(&table, 8, limit, 5 * SECOND);
    assert_eq!(refused, 0);
    for key in 16..40 {
        table.count_request(hash(key), limit, 5 * SECOND + 1).unwrap();
    }
    assert!(
        table.count_request(hash(8), limit, 5 * SECOND + 2).is_err(),
        "the only rejected key is kept"
    );
}

#[test]
fn a_few_clients_use_little_memory() {
    let (table, gcra) = (RateTable::default(), gcra("10/s", 20));
    for key in 0..20 {
        table.count_request(hash(key), gcra, SECOND).unwrap();
    }
    assert!(table.bytes() < 64 << 10, "{}", table.bytes());
    // New keys replace those whose limits have expired.
    for key in 0..1_000_000 {
        table
            .count_request(hash(key), gcra, 2 * SECOND + key * 20 * MS)
            .unwrap();
    }
    assert!(table.bytes() < 64 << 10, "{}", table.bytes());
    assert_eq!(table.evicted_keys(), 0);
}

#[test]
fn a_growing_table_keeps_all_keys() {
    let (table, gcra) = (RateTable::default(), gcra("60/h", 2));
    for key in 0..50_000 {
        assert_eq!(exhaust(&table, key, gcra, SECOND), 2, "{key}");
    }
    assert!(table.levels.newest_level() >= 2);
    assert_eq!(table.evicted_keys(), 0);
    let passed = (0..50_000)
        .filter(|&key| table.count_request(hash(key), gcra, 2 * SECOND).is_ok())
        .count();
    assert_eq!(passed, 0);
    let (left, wait) = table.status(hash(7), gcra, 2 * SECOND);
    assert_eq!((left, wait), (0, Duration::from_secs(59)));
    assert_eq!(table.status(hash(50_000), gcra, 2 * SECOND), (2, Duration::ZERO));
}

#[test]
fn concurrent_threads_share_one_burst() {
    let (table, gcra) = (RateTable::default(), gcra("60/h", 1_440));
    let admitted = AtomicU64::new(0);
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                for _ in 0..10_000 {
                    admitted.fetch_add(u64::from(table.count_request(hash(1), gcra, SECOND).is_ok()), Relaxed);
                }
            });
        }
    });
    // Simultaneous first requests may create a duplicate slot, which admits a few more requests.
    let admitted = admitted.load(Relaxed);
    assert!((1_440..1_444).contains(&admitted), "{admitted}");
}

proptest! {
    #[test]
    fn decisions_are_the_same_as_with_a_hash_map(
        turns in prop::collection::vec((0u64..100, 0u64..300), 1..600),
        burst in 1u32..5,
    ) {
        let (table, gcra) = (RateTable::default(), gcra("10/s", burst));
        let mut model: HashMap<u64, u64> = HashMap::new();
        let mut now = SECOND;
        for (key, step) in turns {
            now += step * MS / 100;
            let next = model.entry(key).or_default();
            let expected = gcra.admit(*next, now);
            prop_assert_eq!(table.status(hash(key), gcra, now).1, expected.err().unwrap_or_default());
            prop_assert_eq!(table.count_request(hash(key), gcra, now), expected.map(|_| ()));
            *next = expected.unwrap_or(*next);
        }
    }

    /// Uses limits with different rates, because the remaining burst is compared in relation to each limit.
    #[test]
    fn a_limited_key_is_not_evicted_by_others(
        other_keys in prop::collection::vec((any::<u64>(), 0usize..4), 1..3_000),
        limited in any::<u64>(),
        of in 0usize..4,
    ) {
        let limits = [gcra("10/s", 20), gcra("1000/h", 8), gcra("1000/s", 5_000), gcra("1/h", 24)];
        // This table cannot grow, so all keys share a few buckets.
        let table = RateTable { levels: BucketLevels::new(&[2]), forgotten: AtomicU64::new(0) };
        while table.count_request(limited, limits[of], SECOND).is_ok() {}
        for (key, of) in other_keys {
            prop_assume!(key != limited);
            let _ = table.count_request(key, limits[of], SECOND);
        }
        // The other keys sent few requests, and have most of their burst left.
        prop_assert!(table.count_request(limited, limits[of], SECOND).is_err());
    }
}
