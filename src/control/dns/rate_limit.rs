//! Limits the rate of DNS queries from one network, and the TCP connections of one client.

use std::hash::RandomState;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Instant;

use evenkeel_core::model::bounds::DNS_CONNECTIONS_OF_ONE_MAX;
use evenkeel_core::model::{
    ConnectionLimit, Ipv6Prefix, LIMITED_STATUS_DEFAULT, LimitKeySource, LimitPolicy, Rate, RateLimit,
};
use evenkeel_core::rate_limit::{ConcurrencyPermit, CounterScope, LimitKey, Limiter};

/// Name of the limits in the table of counters. The table has no other limits.
const SCOPE: CounterScope<'static> = CounterScope::Listener("dns");
/// Bits of an IPv4 address that do not count for the rate limit: a flood with forged addresses hits a whole network.
const HOST_BITS: u32 = 0xff;

/// The limits for the clients of the DNS server, with their counters.
#[derive(Debug)]
pub(super) struct DnsClientLimits {
    limiter: Arc<Limiter>,
    per_network: LimitKeySource,
}

impl DnsClientLimits {
    /// Creates the limits without any counted queries. The `secret` must not become known.
    pub(super) fn new(secret: RandomState, now: Instant) -> Self {
        let limiter = Arc::new(Limiter::new(secret, now));
        Self {
            limiter,
            per_network: LimitKeySource::Client(Ipv6Prefix::DEFAULT),
        }
    }

    /// Returns a permit for another TCP connection of a client; `None` if the client has too many.
    pub(super) fn admit_connection(&self, client: IpAddr) -> Option<ConcurrencyPermit> {
        let limit = ConnectionLimit {
            per: self.per_network.clone(),
            max: DNS_CONNECTIONS_OF_ONE_MAX,
            status: LIMITED_STATUS_DEFAULT,
            policy: LimitPolicy::default(),
        };
        self.limiter
            .enter(SCOPE, &limit, LimitKey::client(client, Ipv6Prefix::DEFAULT))
            .ok()
    }

    /// Counts a query, and returns true if the network of its sender exceeds the rate limit.
    pub(super) fn exceeds_rate_after_counting(&self, client: IpAddr, rate: Rate, now: Instant) -> bool {
        // The burst of a rate always refills in time.
        let limit = RateLimit::new(self.per_network.clone(), rate, rate.burst(), LIMITED_STATUS_DEFAULT);
        let network = match client.to_canonical() {
            IpAddr::V4(address) => IpAddr::V4(Ipv4Addr::from_bits(address.to_bits() & !HOST_BITS)),
            address => address,
        };
        let key = LimitKey::client(network, Ipv6Prefix::DEFAULT);
        limit.is_ok_and(|limit| self.limiter.pass(SCOPE, &limit, key, now).is_err())
    }
}
