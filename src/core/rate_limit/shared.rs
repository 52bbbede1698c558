//! Limits that count over all peers. Each peer has the whole limit, and subtracts what the others have let through.
//!
//! Only keys that could reach their limit are reported. For a rate, these are the keys whose requests follow each other
//! faster than this peer's part of the rate, or that another peer has reported. A report may push a key over its limit.
//! The key then waits until the excess is made up for, so that the delay of reports does not raise the average.

use std::collections::{HashMap, HashSet};
use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;

use super::Limiter;
use super::concurrency::{ConcurrencyLimitError, CountSlot};
use super::gcra::Gcra;
use super::outbox::{Offense, Outbox, RateCounts, SharedKey};
use crate::model::RateLimit;

/// The state of a limiter that concerns other peers.
#[derive(Default)]
pub(super) struct SharedLimits {
    /// The greatest number of peers so far. It never falls, because arrival times depend on it.
    peers: AtomicU32,
    /// True if there are users, so that failed logins are reported even if no route has a shared limit.
    has_users: AtomicBool,
    outbox: Outbox,
    /// Concurrent requests at the other peers.
    elsewhere: ArcSwap<HashMap<SharedKey, u32>>,
}

/// The use of shared limits at this peer since it was last taken.
#[derive(Debug, Default)]
pub struct RecentUse {
    /// The requests that were let through.
    pub rates: Vec<RateCounts>,
    /// The keys that have had more than this peer's part of their concurrent requests.
    pub crowded: HashSet<SharedKey>,
    /// The clients to ban.
    pub offenses: Vec<Offense>,
}

impl Limiter {
    /// Sets the number of peers that share limits.
    pub fn set_peers(&self, peers: usize) {
        self.shared
            .peers
            .fetch_max(u32::try_from(peers).unwrap_or(u32::MAX), Relaxed);
    }

    /// Sets whether there are users, whose failed logins count at all peers.
    pub fn set_has_users(&self, has_users: bool) {
        self.shared.has_users.store(has_users, Relaxed);
    }

    /// Returns true if there are users, whose failed logins count at all peers.
    pub fn has_users(&self) -> bool {
        self.shared.has_users.load(Relaxed)
    }

    /// Asks for the ban of a client.
    pub fn report_offense(&self, offense: Offense) {
        self.shared.outbox.add(|outbox| outbox.add_offense(offense));
    }

    /// Takes what the other peers have to learn.
    pub fn take_recent_use(&self) -> RecentUse {
        let content = self.shared.outbox.take();
        let mut by_rate: HashMap<Gcra, Vec<(SharedKey, u32)>> = HashMap::new();
        for (key, (gcra, count)) in content.requests {
            by_rate.entry(gcra).or_default().push((key, count));
        }
        let rates = by_rate
            .into_iter()
            .map(|(gcra, requests)| RateCounts { gcra, requests })
            .collect();
        RecentUse {
            rates,
            crowded: content.crowded,
            offenses: content.offenses.into_values().collect(),
        }
    }

    /// Counts the requests that another peer has let through.
    pub fn charge(&self, counts: &RateCounts, now: Instant) {
        let gcra = counts.gcra.at_one_of(self.peers());
        let now = self.nanos_since_start(now);
        for &(key, requests) in &counts.requests {
            self.rates
                .charge(self.secret.hash_one(key), gcra, gcra.cost(requests), now);
        }
    }

    /// Returns the number of concurrent requests of a key at this peer.
    pub fn in_flight_here(&self, key: SharedKey) -> u32 {
        u32::try_from(self.in_flight.count(self.secret.hash_one(key))).unwrap_or(u32::MAX)
    }

    /// Replaces the numbers of concurrent requests at the other peers.
    pub fn set_in_flight_elsewhere(&self, counts: HashMap<SharedKey, u32>) {
        self.shared.elsewhere.store(Arc::new(counts));
    }

    pub(super) fn in_flight_elsewhere(&self, key: SharedKey) -> u32 {
        self.shared.elsewhere.load().get(&key).copied().unwrap_or_default()
    }

    pub(super) fn gcra(&self, limit: &RateLimit) -> Gcra {
        let gcra = Gcra::new(limit);
        let peers = self.peers();
        if !limit.policy.is_shared || peers <= 1 {
            return gcra;
        }
        gcra.at_one_of(peers).with_burst_min(limit.rate().shared_burst_min())
    }

    pub(super) fn pass_shared(&self, key: SharedKey, limit: &RateLimit, now: Instant) -> Result<(), Duration> {
        let hash = self.secret.hash_one(key);
        let gcra = self.gcra(limit);
        let now = self.nanos_since_start(now);

        let is_reported = self.peers() > 1 && self.rates.arrival(hash, now) > now;
        self.rates.count_request(hash, gcra, now)?;
        if is_reported {
            self.shared.outbox.add(|outbox| outbox.add_requests(key, gcra, 1));
        }
        Ok(())
    }

    pub(super) fn enter_shared(&self, key: SharedKey, max: u32) -> Result<Option<CountSlot>, ConcurrencyLimitError> {
        let hash = self.secret.hash_one(key);
        let peers = u64::from(self.peers());
        let slot = self
            .in_flight
            .enter(hash, max.saturating_sub(self.in_flight_elsewhere(key)))?;
        if peers > 1 && self.in_flight.count(hash) * peers > u64::from(max) {
            self.shared.outbox.add(|outbox| outbox.add_crowded(key));
        }
        Ok(slot)
    }

    fn peers(&self) -> u32 {
        self.shared.peers.load(Relaxed)
    }
}
