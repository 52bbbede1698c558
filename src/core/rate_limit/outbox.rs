//! The requests and offenses that workers have counted, until the control plane takes them for the other peers.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::gcra::Gcra;
use super::{CounterScope, LimitKey};
use crate::model::bounds::{BANS_MAX, SHARED_KEYS_MAX};
use crate::model::{Cidr, RateLimit, RouteName};
use crate::sys;

/// Number of parts of the outbox. A thread that finds its own one locked uses the next, so that it does not wait.
const SHARDS: usize = 16;

/// The name of a counter at all peers: a hash of its limit and its key, so that no header value leaves the peer. The
/// hash must stay the same in all releases.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub struct SharedKey(u64);

impl SharedKey {
    /// Returns the key in a rate limit. A limit with another rate begins with new counters.
    pub(super) fn of_rate(scope: CounterScope<'_>, limit: &RateLimit, key: LimitKey<'_>) -> Self {
        let interval = Gcra::new(limit).cost(1);
        Self::new(scope, interval ^ (u64::from(limit.burst().get()) << 44), key)
    }

    /// Returns the key in a limit on concurrent requests.
    pub(super) fn of_connections(scope: CounterScope<'_>, key: LimitKey<'_>) -> Self {
        Self::new(scope, 0, key)
    }

    fn new(scope: CounterScope<'_>, limit: u64, key: LimitKey<'_>) -> Self {
        let seed = match scope {
            CounterScope::Route(route) => limit ^ route,
            CounterScope::Attempts(user) => xxh3_64_with_seed(user.as_bytes(), limit),
            CounterScope::Listener(_) | CounterScope::Tokens | CounterScope::Refusals | CounterScope::Api => limit,
        };
        // The lowest bit keeps a header value, which a client can choose, from taking the place of an address.
        Self(match key {
            LimitKey::Client(IpAddr::V4(ip)) => xxh3_64_with_seed(&ip.octets(), seed) & !1,
            LimitKey::Client(IpAddr::V6(ip)) => xxh3_64_with_seed(&ip.octets(), seed) & !1,
            LimitKey::All => xxh3_64_with_seed(&[], seed) & !1,
            LimitKey::Field(value) => xxh3_64_with_seed(value, seed) | 1,
        })
    }
}

/// The numbers of requests that a peer has let through, for keys with the same rate and burst.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct RateCounts {
    pub(super) gcra: Gcra,
    pub(super) requests: Vec<(SharedKey, u32)>,
}

/// The request of a client that has exceeded a limit with `ban`.
#[derive(Clone, Debug, PartialEq)]
pub struct Offense {
    /// The addresses that the limit counts as one client.
    pub client: Cidr,
    /// Duration of the ban.
    pub ban: Duration,
    /// The route with the limit.
    pub route: RouteName,
}

#[derive(Default)]
pub(super) struct Outbox([OutboxShard; SHARDS]);

#[derive(Default)]
#[repr(align(128))]
struct OutboxShard(Mutex<OutboxContent>);

/// The content of an outbox. Entries over its limits are dropped.
#[derive(Default)]
pub(super) struct OutboxContent {
    pub(super) requests: HashMap<SharedKey, (Gcra, u32)>,
    /// Keys with so many concurrent requests that the other peers have to know.
    pub(super) crowded: HashSet<SharedKey>,
    pub(super) offenses: HashMap<Cidr, Offense>,
}

impl OutboxContent {
    pub(super) fn add_requests(&mut self, key: SharedKey, gcra: Gcra, count: u32) {
        if let Some((_, sum)) = self.requests.get_mut(&key) {
            *sum = sum.saturating_add(count);
        } else if self.requests.len() < SHARED_KEYS_MAX {
            self.requests.insert(key, (gcra, count));
        }
    }

    pub(super) fn add_crowded(&mut self, key: SharedKey) {
        if self.crowded.len() < SHARED_KEYS_MAX {
            self.crowded.insert(key);
        }
    }

    pub(super) fn add_offense(&mut self, offense: Offense) {
        if self.offenses.len() < BANS_MAX {
            self.offenses.insert(offense.client, offense);
        }
    }
}

impl Outbox {
    pub(super) fn add(&self, change: impl FnOnce(&mut OutboxContent)) {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local! {
            static OWN_SHARD: usize = THREADS.fetch_add(1, Relaxed) % SHARDS;
        }

        let own = OWN_SHARD.with(|own| *own);
        let free = self.0[own..]
            .iter()
            .chain(&self.0[..own])
            .find_map(|shard| shard.0.try_lock().ok());
        let mut content = free.unwrap_or_else(|| sys::lock(&self.0[own].0));
        change(&mut content);
    }

    pub(super) fn take(&self) -> OutboxContent {
        let mut all = OutboxContent::default();
        for shard in &self.0 {
            let part = std::mem::take(&mut *sys::lock(&shard.0));
            for (key, (gcra, count)) in part.requests {
                all.add_requests(key, gcra, count);
            }
            for key in part.crowded {
                all.add_crowded(key);
            }
            for offense in part.offenses.into_values() {
                all.add_offense(offense);
            }
        }
        all
    }
}
