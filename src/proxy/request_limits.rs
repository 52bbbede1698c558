//! Checks the limits of the routes that apply to a request, in the order of the routes, and the connection limits of
//! listeners and of the process. A request that one limit rejects does not count against the limits after it.
//!
//! Also detects when slow clients could keep others out. By default, clients that send too slowly are disconnected only
//! then.
//!
//! Within a route, the rate limit is checked before the connection limit. A change of `max` keeps the count of active
//! requests.

use std::net::IpAddr;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use evenkeel_core::model::{
    Cidr, ConnectionLimit, FieldName, Ipv6Prefix, LIMITED_STATUS_DEFAULT, LimitKeySource, LimitPolicy, Rate, RouteName,
};
use evenkeel_core::rate_limit::{ConcurrencyLimitError, ConcurrencyPermit, CounterScope, LimitKey, Limiter, Offense};
use evenkeel_core::route::{RouteDecision, RouteEntry};
use evenkeel_core::view::PickedNode;

use super::listen::OpenListener;
use super::listener_counters::increment;
use super::settings::ListenerSettings;

/// Percentage of a connection limit from which on the remaining connections are kept for clients that are not slow.
const NEAR_LIMIT_PERCENT: u64 = 80;

/// The rejection of a request that exceeds a limit.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct LimitExceededError {
    pub(crate) status: u16,
    /// Time in whole seconds after which the client should retry, at least 1.
    pub(crate) retry_after_s: u32,
}

/// A rejection by a limit that its route has not counted yet.
#[derive(Debug)]
pub(crate) struct UncountedRejection<'d> {
    error: LimitExceededError,
    /// The route that has the limit.
    pub(crate) route: &'d RouteName,
    /// The counter of the limit's rejections.
    rejections: &'d AtomicU64,
    limiter: &'d Limiter,
    /// The ban that follows.
    offense: Option<Box<Offense>>,
}

impl UncountedRejection<'_> {
    /// Counts the rejection, bans the client if the limit says so, and returns what it tells the client.
    pub(crate) fn count(self) -> LimitExceededError {
        increment(self.rejections);
        if let Some(offense) = self.offense {
            self.limiter.report_offense(*offense);
        }
        self.error
    }
}

/// Checks every limit of these routes, and counts a rejection. The returned permits count against concurrency limits
/// until they are dropped. The function `field` returns the value of a header field that occurs exactly once.
pub(crate) fn check_limits<'a>(
    limiter: &Arc<Limiter>,
    decision: &RouteDecision,
    client: IpAddr,
    field: impl Fn(&FieldName) -> Option<&'a [u8]>,
    now: Instant,
) -> Result<Vec<ConcurrencyPermit>, LimitExceededError> {
    try_limits(limiter, decision, client, field, now).map_err(UncountedRejection::count)
}

/// Checks every limit of these routes like [`check_limits`], and leaves it to the caller to count a rejection.
pub(crate) fn try_limits<'a, 'd>(
    limiter: &'d Arc<Limiter>,
    decision: &'d RouteDecision,
    client: IpAddr,
    field: impl Fn(&FieldName) -> Option<&'a [u8]>,
    now: Instant,
) -> Result<Vec<ConcurrencyPermit>, UncountedRejection<'d>> {
    let mut permits = Vec::new();
    for entry in decision.entries() {
        let route = &entry.route.name;
        let then = &entry.route.then;

        if let Some(limit) = &then.rate_limit {
            let key = LimitKey::of(limit.per(), client, &field);
            if let Err(wait) = limiter.pass(counter_scope(entry), limit, key, now) {
                let error = LimitExceededError {
                    status: limit.status(),
                    retry_after_s: retry_after_seconds(wait),
                };
                let offense = find_offense(entry, limit.per(), limit.policy.ban, client);
                return Err(UncountedRejection {
                    error,
                    route,
                    rejections: &entry.limited.by_rate,
                    limiter,
                    offense,
                });
            }
        }

        if let Some(limit) = &then.connection_limit {
            let key = LimitKey::of(&limit.per, client, &field);
            match limiter.enter(counter_scope(entry), limit, key) {
                Ok(permit) => permits.push(permit),
                Err(ConcurrencyLimitError) => {
                    // The end of the other connections cannot be predicted.
                    let error = LimitExceededError {
                        status: limit.status,
                        retry_after_s: 1,
                    };
                    let offense = find_offense(entry, &limit.per, limit.policy.ban, client);
                    return Err(UncountedRejection {
                        error,
                        route,
                        rejections: &entry.limited.by_connections,
                        limiter,
                        offense,
                    });
                }
            }
        }
    }
    Ok(permits)
}

/// Returns the ban for a client that has exceeded a limit of this route, if the limit has one.
fn find_offense(
    entry: &RouteEntry,
    per: &LimitKeySource,
    ban: Option<Duration>,
    client: IpAddr,
) -> Option<Box<Offense>> {
    let ban = ban?;
    let LimitKeySource::Client(prefix) = per else {
        return None;
    };

    let prefix_length = if client.is_ipv4() { 32 } else { prefix.get() };
    let client = Cidr::new(client, prefix_length)?.normalized();
    Some(Box::new(Offense {
        client,
        ban,
        route: entry.route.name.clone(),
    }))
}

/// Takes back what a connection has counted against the rate limits of its routes. If [`try_limits`] returned a
/// `rejection`, only the limits before the rejecting one have counted the connection, so the refund stops there.
pub(crate) fn refund_rate_limits(
    limiter: &Limiter,
    decision: &RouteDecision,
    client: IpAddr,
    rejection: Option<&UncountedRejection<'_>>,
) {
    // Each limit has its own counter of rejections, so the address of the counter identifies the limit.
    let is_rejecting_limit =
        |counter: &AtomicU64| rejection.is_some_and(|rejection| std::ptr::eq(rejection.rejections, counter));

    for entry in decision.entries() {
        if is_rejecting_limit(&entry.limited.by_rate) {
            return;
        }
        if let Some(limit) = &entry.route.then.rate_limit {
            limiter.take_back(counter_scope(entry), limit, LimitKey::of(limit.per(), client, |_| None));
        }
        if is_rejecting_limit(&entry.limited.by_connections) {
            return;
        }
    }
}

fn counter_scope(entry: &RouteEntry) -> CounterScope<'static> {
    CounterScope::Route(entry.name_hash())
}

fn retry_after_seconds(wait: Duration) -> u32 {
    let seconds = wait.as_secs() + u64::from(wait.subsec_nanos() > 0);
    u32::try_from(seconds).unwrap_or(u32::MAX).max(1)
}

/// The state of one limit of a route for a client.
#[derive(Clone, Debug, PartialEq)]
pub struct RouteLimitStatus {
    /// The route with the limit.
    pub route: RouteName,
    /// The property by which the limit counts requests: `client_ip`, `header:<name>` or `route`.
    pub per: String,
    /// The limit, and how much of it the client has used.
    pub limit: LimitUsage,
    /// The status of the response if the limit rejects the client now.
    pub refuses: Option<u16>,
}

/// A limit, and how much of it is left.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum LimitUsage {
    /// A rate limit.
    Rate {
        /// Maximum rate of requests.
        rate: Rate,
        /// Maximum number of requests in a burst after a pause.
        burst: NonZeroU32,
        /// Number of requests that may pass immediately.
        left: u64,
        /// Time until another request may pass; 0: immediately.
        wait: Duration,
    },
    /// A limit of concurrent requests or connections.
    Connections {
        /// Maximum number of concurrent requests or connections.
        max: NonZeroU32,
        /// Current number of requests or connections.
        in_flight: u64,
    },
}

/// Returns the state of every limit that [`check_limits`] checks, without counting anything.
pub(crate) fn limit_statuses<'a>(
    limiter: &Limiter,
    decision: &RouteDecision,
    client: IpAddr,
    field: impl Fn(&FieldName) -> Option<&'a [u8]>,
    now: Instant,
) -> Vec<RouteLimitStatus> {
    let mut all = Vec::new();
    for entry in decision.entries() {
        let route = &entry.route;
        if let Some(limit) = &route.then.rate_limit {
            let key = LimitKey::of(limit.per(), client, &field);
            let left = limiter.left(counter_scope(entry), limit, key, now);
            all.push(RouteLimitStatus {
                route: route.name.clone(),
                per: limit.per().word(),
                limit: LimitUsage::Rate {
                    rate: limit.rate(),
                    burst: limit.burst(),
                    left: left.requests,
                    wait: left.wait,
                },
                refuses: (!left.wait.is_zero()).then_some(limit.status()),
            });
        }

        if let Some(limit) = &route.then.connection_limit {
            let in_flight = limiter.in_flight(counter_scope(entry), limit, LimitKey::of(&limit.per, client, &field));
            all.push(RouteLimitStatus {
                route: route.name.clone(),
                per: limit.per.word(),
                limit: LimitUsage::Connections {
                    max: limit.max,
                    in_flight,
                },
                refuses: (in_flight >= u64::from(limit.max.get())).then_some(limit.status),
            });
        }
    }
    all
}

/// The limit of client connections of one process, over all its listeners.
#[derive(Debug)]
pub struct ProcessConnectionLimit {
    max: Option<NonZeroU32>,
    open: AtomicU64,
}

impl ProcessConnectionLimit {
    /// Creates the limit of client connections for one process. Connections above `max` are closed immediately; `None`:
    /// there is no limit.
    pub fn new(max: Option<NonZeroU32>) -> Self {
        Self {
            max,
            open: AtomicU64::new(0),
        }
    }

    /// Counts a client connection of the process until the returned permit is dropped.
    pub(crate) fn try_acquire(self: &Arc<Self>) -> Result<Option<ProcessConnectionPermit>, ConcurrencyLimitError> {
        let Some(max) = self.max else { return Ok(None) };
        let open = self.open.fetch_add(1, Relaxed);
        // If the connection is rejected, dropping the permit takes the count back.
        let permit = ProcessConnectionPermit(Arc::clone(self));
        if open < u64::from(max.get()) {
            Ok(Some(permit))
        } else {
            Err(ConcurrencyLimitError)
        }
    }

    fn is_near_limit(&self) -> bool {
        self.max
            .is_some_and(|max| is_near_limit(self.open.load(Relaxed), max.get()))
    }
}

/// A permit for one connection of a process with a limit.
pub(crate) struct ProcessConnectionPermit(Arc<ProcessConnectionLimit>);

impl Drop for ProcessConnectionPermit {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Relaxed);
    }
}

/// Counts a connection for its client, if the listener limits the connections of each client. Trusted proxies are
/// exempt, because they carry many clients.
pub(crate) fn acquire_client_permit(
    limiter: &Arc<Limiter>,
    listener: &ListenerSettings,
    client: IpAddr,
) -> Result<Option<ConcurrencyPermit>, ConcurrencyLimitError> {
    let Some(max) = listener.connections_per_client_max else {
        return Ok(None);
    };
    if listener.trusts(client) {
        return Ok(None);
    }

    let limit = ConnectionLimit {
        per: LimitKeySource::Client(Ipv6Prefix::DEFAULT),
        max,
        status: LIMITED_STATUS_DEFAULT,
        policy: LimitPolicy::default(),
    };
    let scope = CounterScope::Listener(listener.name.as_str());
    let key = LimitKey::client(client, Ipv6Prefix::DEFAULT);
    limiter.enter(scope, &limit, key).map(Some)
}

fn is_near_limit(open: u64, max: u32) -> bool {
    open.saturating_mul(100) >= u64::from(max) * NEAR_LIMIT_PERCENT
}

/// Returns true if a slow client could keep others out: the listener or the process is near its connection limit, or
/// other requests need the node.
pub(crate) fn is_near_capacity(listener: &OpenListener, cap: &ProcessConnectionLimit, picked: &PickedNode) -> bool {
    has_few_connections_left(listener, cap) || is_node_in_demand(picked)
}

/// Returns true if the listener or the process is near its connection limit.
pub(crate) fn has_few_connections_left(listener: &OpenListener, cap: &ProcessConnectionLimit) -> bool {
    let newest = listener.with_latest_settings();
    let open = newest.counts.connections_open.load(Relaxed);
    is_near_limit(open, newest.settings().connections_max) || cap.is_near_limit()
}

/// Returns true if other requests need the slot at this node.
pub(crate) fn is_node_in_demand(picked: &PickedNode) -> bool {
    let pool = picked.pool();
    if pool.settings().queue > 0 {
        return pool.live.queue.waiting_for_slots() > 0;
    }
    // Without a queue, requests for a full node are rejected immediately.
    picked.node().is_full()
}

#[cfg(test)]
mod tests {
    use std::hash::RandomState;

    use evenkeel_core::model::{Actions, Conditions, RateLimit, Route};
    use evenkeel_core::route::Table;
    use evenkeel_core::sys::{self, Rng};

    use super::*;
    use crate::settings::{HttpSettings, Protocol, TcpSettings};

    fn route(name: &str, then: Actions) -> Route {
        Route {
            name: name.parse().unwrap(),
            site: None,
            priority: 100,
            enabled: true,
            when: Conditions::default(),
            then,
        }
    }

    fn limit_actions(rate: Option<&str>, max: Option<u32>) -> Actions {
        let rate = rate
            .map(|rate| RateLimit::new(LimitKeySource::Route, rate.parse().unwrap(), NonZeroU32::MIN, 429).unwrap());
        let connection_limit = max.map(|max| {
            let max = NonZeroU32::new(max).unwrap();
            ConnectionLimit {
                per: LimitKeySource::Route,
                max,
                status: 503,
                policy: LimitPolicy::default(),
            }
        });
        Actions {
            rate_limit: rate,
            connection_limit,
            ..Actions::default()
        }
    }

    struct AnyRequest;

    impl evenkeel_core::route::RequestFacts for AnyRequest {
        fn listener(&self) -> &evenkeel_core::model::ListenerName {
            static NAME: std::sync::OnceLock<evenkeel_core::model::ListenerName> = std::sync::OnceLock::new();
            NAME.get_or_init(|| "web".parse().unwrap())
        }
        fn scheme(&self) -> evenkeel_core::model::Scheme {
            evenkeel_core::model::Scheme::Http
        }
        fn client(&self) -> IpAddr {
            CLIENT
        }
        fn region(&self) -> Option<&evenkeel_core::model::RegionName> {
            None
        }
        fn now(&self) -> jiff::Timestamp {
            sys::wall_timestamp()
        }
        fn head(&self) -> Option<evenkeel_core::route::RequestTarget<'_>> {
            Some(evenkeel_core::route::RequestTarget {
                method: b"GET",
                authority: b"a",
                target: b"/",
                path: b"/",
            })
        }
        fn has_field(&self, _: &str, _: &mut dyn FnMut(&[u8]) -> bool) -> bool {
            false
        }
    }

    const CLIENT: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(203, 0, 113, 7));

    fn no_field<'a>(_: &FieldName) -> Option<&'a [u8]> {
        None
    }

    #[test]
    fn every_matching_route_applies_its_limits_until_one_rejects() {
        let now = sys::now();
        let limiter = Arc::new(Limiter::new(RandomState::new(), now));
        let routes = [
            route("first", limit_actions(Some("1/m"), None)),
            route("second", limit_actions(Some("60/m"), Some(1))),
        ];
        let table = Table::of(&routes);
        let decision = table.find(&AnyRequest, &mut Rng::from_seed(1)).decision();
        let check = |now| check_limits(&limiter, &decision, CLIENT, no_field, now);

        let permits = check(now).unwrap();
        assert_eq!(permits.len(), 1);
        assert_eq!(
            check(now).err(),
            Some(LimitExceededError {
                status: 429,
                retry_after_s: 60
            })
        );
        let statuses = limit_statuses(&limiter, &decision, CLIENT, no_field, now);
        let rejections: Vec<_> = statuses
            .iter()
            .map(|status| (status.route.as_str(), status.refuses))
            .collect();
        assert_eq!(
            rejections,
            [("first", Some(429)), ("second", Some(429)), ("second", Some(503))]
        );

        let later = now + Duration::from_secs(60);
        assert_eq!(
            check(later).err(),
            Some(LimitExceededError {
                status: 503,
                retry_after_s: 1
            }),
            "one request is still active"
        );
        drop(permits);
        assert!(check(later + Duration::from_secs(60)).is_ok());
        let counts: Vec<_> = table
            .entries()
            .iter()
            .map(|entry| {
                (
                    entry.limited.by_rate.load(Relaxed),
                    entry.limited.by_connections.load(Relaxed),
                )
            })
            .collect();
        assert_eq!(counts, [(1, 0), (0, 1)]);
    }

    #[test]
    fn only_what_was_counted_is_taken_back() {
        let now = sys::now();
        let limiter = Arc::new(Limiter::new(RandomState::new(), now));
        let routes = [
            route("first", limit_actions(Some("3/m"), None)),
            route("second", limit_actions(Some("60/m"), Some(1))),
        ];
        let table = Table::of(&routes);
        let decision = table.find(&AnyRequest, &mut Rng::from_seed(1)).decision();
        let check = |now| try_limits(&limiter, &decision, CLIENT, no_field, now);

        let permits = check(now).unwrap();
        refund_rate_limits(&limiter, &decision, CLIENT, None);
        // The connection limit of the second route rejects this one, and its rate limit has counted it.
        let rejection = check(now).unwrap_err();
        refund_rate_limits(&limiter, &decision, CLIENT, Some(&rejection));
        drop(permits);
        let _permits = check(now).unwrap();
        // The rate limit of the first route rejects this one, and has not counted it.
        let rejection = check(now).unwrap_err();
        refund_rate_limits(&limiter, &decision, CLIENT, Some(&rejection));
        assert_eq!(
            check(now).unwrap_err().count(),
            LimitExceededError {
                status: 429,
                retry_after_s: 20
            }
        );
        let rejections = table.entries().iter().map(|entry| entry.limited.by_rate.load(Relaxed));
        assert_eq!(rejections.collect::<Vec<_>>(), [1, 0]);
    }

    #[test]
    fn retry_after_is_rounded_up_to_whole_seconds() {
        for (ms, seconds) in [(1, 1), (999, 1), (1_000, 1), (1_001, 2), (3_600_000, 3_600)] {
            assert_eq!(retry_after_seconds(Duration::from_millis(ms)), seconds);
        }
    }

    #[test]
    fn closed_connections_free_the_process_connection_limit() {
        let limit = Arc::new(ProcessConnectionLimit::new(NonZeroU32::new(1)));
        let first = limit.try_acquire().unwrap();
        assert!(limit.try_acquire().is_err() && limit.try_acquire().is_err());
        drop(first);
        assert!(limit.try_acquire().is_ok());
        let unlimited = Arc::new(ProcessConnectionLimit::new(None));
        assert!((0..10).all(|_| unlimited.try_acquire().unwrap().is_none()));
    }

    #[test]
    fn a_connection_limit_is_near_at_eighty_percent() {
        for (open, max, is_near) in [
            (0, 1, false),
            (1, 1, true),
            (3, 5, false),
            (4, 5, true),
            (13_107, 16_384, false),
            (13_108, 16_384, true),
        ] {
            assert_eq!(is_near_limit(open, max), is_near, "{open} of {max}");
        }
        let limit = Arc::new(ProcessConnectionLimit::new(NonZeroU32::new(2)));
        let _first = limit.try_acquire().unwrap();
        assert!(!limit.is_near_limit());
        let _second = limit.try_acquire().unwrap();
        assert!(limit.is_near_limit());
        assert!(!ProcessConnectionLimit::new(None).is_near_limit());
    }

    #[test]
    fn connections_per_client_are_limited_except_for_trusted_proxies() {
        let limiter = Arc::new(Limiter::new(RandomState::new(), sys::now()));
        let mut listener = ListenerSettings {
            name: "web".parse().unwrap(),
            address: "127.0.0.1:0".parse().unwrap(),
            pool: "web".parse().unwrap(),
            connections_max: 10,
            connections_per_client_max: NonZeroU32::new(1),
            trusted_proxies: vec!["10.0.0.0/8".parse().unwrap()],
            proxy_protocol: false,
            proxy_protocol_required: false,
            protocol: Protocol::Http(HttpSettings::default()),
            access_log: None,
            tls: None,
        };
        let mut permits = Vec::new();
        let mut accepts = |listener: &ListenerSettings, client: &str| {
            let result = acquire_client_permit(&limiter, listener, client.parse().unwrap());
            result.map(|permit| permits.push(permit)).is_ok()
        };
        for (client, is_accepted) in [
            ("203.0.113.7", true),
            ("203.0.113.7", false),
            ("::ffff:203.0.113.7", false),
            ("2001:db8::1", true),
            ("2001:db8::2", false),
            ("10.0.0.1", true),
            ("10.0.0.1", true),
        ] {
            assert_eq!(accepts(&listener, client), is_accepted, "{client}");
        }
        listener.connections_per_client_max = None;
        assert!(accepts(&listener, "203.0.113.7"));
        listener.protocol = Protocol::Tcp(TcpSettings::default());
        listener.connections_per_client_max = NonZeroU32::new(1);
        assert!(!accepts(&listener, "203.0.113.7"));
    }
}
