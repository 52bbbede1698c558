//! Rate limits and limits on concurrent requests. Pure: the time is passed in, and so is the secret for the hashes of
//! keys.
//!
//! One [`Limiter`] serves all limits of a peer. It identifies a counter by a hash of the limit's scope and the key. So
//! there is one bound on its memory, and a limit that stays the same keeps its counters, whatever else changes in the
//! catalog.
//!
//! Keys are hashed with SipHash and a secret, so nobody can choose keys that collide. Rate limits use 64 bits of the
//! hash: the odds that any two of a million keys collide are 1 in 37 million. Limits on concurrent requests use 44 bits
//! and the bucket: there the odds are 1 in 9 million. Two keys with the same hash share their limit, which is the only
//! effect of a collision.
//!
//! `gcra.rs` has the arithmetic of rates. `rate_table/` and `concurrency.rs` have the counters, and `bucket_table.rs`
//! their memory. `shared.rs` counts over all peers.

mod bucket_table;
mod concurrency;
mod gcra;
mod outbox;
mod rate_table;
mod shared;

use std::hash::{BuildHasher, Hash, RandomState};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use self::concurrency::{ConcurrencyTable, CountSlot};
use self::gcra::Gcra;
use self::rate_table::RateTable;
use self::shared::SharedLimits;
use crate::model::bounds::LIMITER_BYTES_MAX;
use crate::model::{ConnectionLimit, FieldName, Ipv6Prefix, LimitKeySource, RateLimit};

pub use concurrency::ConcurrencyLimitError;
pub use outbox::{Offense, RateCounts, SharedKey};
pub use shared::RecentUse;

/// Counters for all limits of a peer.
pub struct Limiter {
    secret: RandomState,
    began: Instant,
    rates: RateTable,
    in_flight: ConcurrencyTable,
    shared: SharedLimits,
}

/// Scope of a limit. Keys in different scopes are counted separately.
#[derive(Clone, Copy, Debug, Hash)]
pub enum CounterScope<'a> {
    /// Limit of a route, identified by the hash of its name.
    Route(u64),
    /// Limit of a listener.
    Listener(&'a str),
    /// Limit on wrong passwords for this user; an empty name stands for all users together.
    Attempts(&'a str),
    /// Limit on wrong tokens.
    Tokens,
    /// Limit on log messages about users who may not pass a login.
    Refusals,
    /// Limit on connections to the API.
    Api,
}

/// Key by which a limit counts: each key has a counter of its own.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum LimitKey<'a> {
    /// Address of a client. An IPv6 address is shortened to the configured prefix.
    Client(IpAddr),
    /// Value of a header field.
    Field(&'a [u8]),
    /// One key for all requests.
    All,
}

impl<'a> LimitKey<'a> {
    /// Creates the key for a limit with this setting. `field` returns the value of a header field if it occurs once and
    /// is not empty.
    pub fn of(per: &LimitKeySource, client: IpAddr, field: impl FnOnce(&FieldName) -> Option<&'a [u8]>) -> Self {
        match per {
            LimitKeySource::Client(prefix) => Self::client(client, *prefix),
            LimitKeySource::Header(name, prefix) => {
                field(name).map_or_else(|| Self::client(client, *prefix), Self::Field)
            }
            LimitKeySource::Route => Self::All,
        }
    }

    /// Creates the key for a client's address.
    pub fn client(address: IpAddr, prefix: Ipv6Prefix) -> Self {
        Self::Client(match address.to_canonical() {
            IpAddr::V6(address) => {
                let mask = u128::MAX << (128 - u32::from(prefix.get()));
                IpAddr::V6((u128::from(address) & mask).into())
            }
            address => address,
        })
    }
}

/// Current state of a key in a rate limit.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct RateLimitStatus {
    /// Number of requests that are allowed at once.
    pub requests: u64,
    /// Time until the next request is allowed.
    pub wait: Duration,
}

impl Limiter {
    /// Creates a limiter without any counters. The `secret` must not become known.
    pub fn new(secret: RandomState, began: Instant) -> Self {
        Self {
            secret,
            began,
            rates: RateTable::default(),
            in_flight: ConcurrencyTable::default(),
            shared: SharedLimits::default(),
        }
    }

    /// Counts a request against a rate limit. If the limit is exceeded, returns the time until the next request is
    /// allowed.
    pub fn pass(
        &self,
        scope: CounterScope<'_>,
        limit: &RateLimit,
        limit_key: LimitKey<'_>,
        now: Instant,
    ) -> Result<(), Duration> {
        if limit.policy.is_shared {
            return self.pass_shared(SharedKey::of_rate(scope, limit, limit_key), limit, now);
        }
        let gcra = Gcra::new(limit);
        self.rates.count_request(
            self.rate_key(scope, limit, limit_key),
            gcra,
            self.nanos_since_start(now),
        )
    }

    /// Takes back a request that [`Self::pass`] has counted, at this peer.
    pub fn take_back(&self, scope: CounterScope<'_>, limit: &RateLimit, limit_key: LimitKey<'_>) {
        self.rates
            .take_back(self.rate_key(scope, limit, limit_key), Gcra::new(limit));
    }

    /// Forgets all requests of a key, at this peer.
    pub fn forget(&self, scope: CounterScope<'_>, limit: &RateLimit, limit_key: LimitKey<'_>) {
        self.rates.forget(self.rate_key(scope, limit, limit_key));
    }

    /// Returns the state of a key without counting a request.
    pub fn left(
        &self,
        scope: CounterScope<'_>,
        limit: &RateLimit,
        limit_key: LimitKey<'_>,
        now: Instant,
    ) -> RateLimitStatus {
        let (requests, wait) = self.rates.status(
            self.rate_key(scope, limit, limit_key),
            self.gcra(limit),
            self.nanos_since_start(now),
        );
        RateLimitStatus { requests, wait }
    }

    /// Counts a concurrent request until the returned value is dropped.
    pub fn enter(
        self: &Arc<Self>,
        scope: CounterScope<'_>,
        limit: &ConnectionLimit,
        limit_key: LimitKey<'_>,
    ) -> Result<ConcurrencyPermit, ConcurrencyLimitError> {
        let slot = if limit.policy.is_shared {
            self.enter_shared(SharedKey::of_connections(scope, limit_key), limit.max.get())?
        } else {
            self.in_flight
                .enter(self.in_flight_key(scope, &limit.per, limit_key), limit.max.get())?
        };
        Ok(ConcurrencyPermit(slot.map(|slot| (Arc::clone(self), slot))))
    }

    /// Returns the number of concurrent requests of a key.
    pub fn in_flight(&self, scope: CounterScope<'_>, limit: &ConnectionLimit, limit_key: LimitKey<'_>) -> u64 {
        if limit.policy.is_shared {
            let key = SharedKey::of_connections(scope, limit_key);
            return u64::from(self.in_flight_here(key)) + u64::from(self.in_flight_elsewhere(key));
        }
        self.in_flight.count(self.in_flight_key(scope, &limit.per, limit_key))
    }

    /// Returns the number of keys in rate limits that were evicted while they were still in use, since the peer
    /// started.
    pub fn forgotten(&self) -> u64 {
        self.rates.evicted_keys()
    }

    /// Returns the number of concurrent requests that were admitted without being counted, because the table was full,
    /// since the peer started.
    pub fn uncounted(&self) -> u64 {
        self.in_flight.uncounted_requests()
    }

    /// Returns the allocated memory in bytes; at most [`LIMITER_BYTES_MAX`].
    pub fn bytes(&self) -> usize {
        let bytes = self.rates.bytes() + self.in_flight.bytes();
        debug_assert!(bytes <= LIMITER_BYTES_MAX);
        bytes
    }

    fn nanos_since_start(&self, now: Instant) -> u64 {
        u64::try_from(now.saturating_duration_since(self.began).as_nanos()).unwrap_or(u64::MAX)
    }

    /// Returns the hash of a key in a rate limit. It includes the rate, so a limit with another rate begins with new
    /// counters.
    fn rate_key(&self, scope: CounterScope<'_>, limit: &RateLimit, limit_key: LimitKey<'_>) -> u64 {
        if limit.policy.is_shared {
            return self.secret.hash_one(SharedKey::of_rate(scope, limit, limit_key));
        }
        self.hash_key(
            (0u8, limit.rate().interval(), limit.burst()),
            scope,
            limit.per(),
            limit_key,
        )
    }

    /// Returns the hash of a key in a limit on concurrent requests. It does not include the maximum, so counters remain
    /// when that changes.
    fn in_flight_key(&self, scope: CounterScope<'_>, per: &LimitKeySource, limit_key: LimitKey<'_>) -> u64 {
        self.hash_key(1u8, scope, per, limit_key)
    }

    fn hash_key(&self, kind: impl Hash, scope: CounterScope<'_>, per: &LimitKeySource, limit_key: LimitKey<'_>) -> u64 {
        self.secret.hash_one((kind, scope, per, limit_key))
    }
}

impl std::fmt::Debug for Limiter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Limiter")
            .field("bytes", &self.bytes())
            .finish_non_exhaustive()
    }
}

/// Permit for a concurrent request, which is counted until the permit is dropped.
#[derive(Debug)]
pub struct ConcurrencyPermit(Option<(Arc<Limiter>, CountSlot)>);

impl Drop for ConcurrencyPermit {
    fn drop(&mut self) {
        if let Some((limiter, slot)) = self.0.take() {
            limiter.in_flight.leave(slot);
        }
    }
}

#[cfg(test)]
mod tests;
