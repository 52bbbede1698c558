//! The latest failed and slow requests of a peer, in memory. Workers write them without a lock.
//!
//! Requests of one kind share a small ring, so a flood replaces only its own kind, and the kinds with the same hash.
//! Failed TLS handshakes have separate rings, because scanners cause them all day.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::model::{Catalog, NodeId, Pool, PoolName, RouteName};

const RINGS: usize = 128;
/// Number of further rings for the handshakes of sites, and again for all other handshakes.
const HANDSHAKE_RINGS: usize = 8;
const RING_LENGTH: usize = 16;
/// Number of rings over which the clients and paths of one cause are spread.
const RINGS_PER_CAUSE: u64 = 4;
/// Time for which a request is kept at least. This limits the work that a flood causes.
const KEPT_MIN: Duration = Duration::from_secs(1);

/// A request that has failed, was refused, needed another node, or was slow; or a failed TLS handshake.
#[derive(Clone, Debug, Deserialize, JsonSchema, PartialEq, Serialize)]
pub struct FailedRequest {
    /// The id that the error page has shown.
    pub id: String,
    /// Time at which the request began, in milliseconds since 1970.
    pub at_ms: u64,
    /// Address of the client.
    pub client: IpAddr,
    /// Empty if the request could not be read, like `host` and `path`. `TLS` for a handshake, which has no path.
    pub method: String,
    /// The host that the client has asked for.
    pub host: String,
    /// The path, without its query.
    pub path: String,
    /// First host of the site; `null` if the request belongs to none.
    pub site: Option<String>,
    /// The route that has refused the request, or else the one that has chosen its destination.
    #[schemars(with = "Option<String>")]
    pub route: Option<RouteName>,
    /// Status of the response; `null` if the client has disconnected before it, or the handshake has failed.
    pub status: Option<u16>,
    /// The reason why the request is listed.
    pub cause: String,
    /// Time until the response headers, or until the failure.
    pub duration_ms: f64,
    /// The attempts at nodes, in order. The rest of the duration was spent in logins, queues and pauses.
    pub attempts: Vec<NodeAttempt>,
}

impl FailedRequest {
    /// The `method` of a failed TLS handshake.
    pub const HANDSHAKE_METHOD: &str = "TLS";

    /// Returns a new value for `id`, made of random bits.
    pub fn format_id(random_bits: u64) -> String {
        format!("{:012x}", random_bits >> 16)
    }

    /// Returns true if this is a failed TLS handshake, and no request.
    pub fn is_handshake(&self) -> bool {
        self.method == Self::HANDSHAKE_METHOD && self.path.is_empty()
    }

    /// Returns a number that is the same for requests that share their turns in [`select_latest`].
    fn turn_group(&self) -> u64 {
        if !self.is_handshake() {
            return hash((&self.site, &self.route, &self.status, &self.cause));
        }

        // A scanner gets no further turns by visiting many sites, or by failing in many ways without a site.
        if self.site.is_some() { hash(&self.cause) } else { 0 }
    }
}

/// One attempt of a request at a pool.
#[derive(Clone, Debug, Deserialize, JsonSchema, PartialEq, Serialize)]
pub struct NodeAttempt {
    /// The pool of the node.
    pub pool: PoolName,
    /// `null` if the pool had no node for the request.
    pub node: Option<NodeId>,
    /// The status of the node, or the error.
    pub result: String,
    /// Time for the connection.
    pub connect_ms: f64,
    /// Time for sending the request with its body.
    pub send_ms: f64,
    /// Time for which the node then had the request.
    pub wait_ms: f64,
}

/// The latest failed and slow requests. All clones share them.
#[derive(Clone, Debug)]
pub struct FailedRequests(Arc<RequestRings>);

#[derive(Debug)]
struct RequestRings {
    rings: Box<[RequestRing]>,
    /// `response_ms` of `[alerts]`, as the bits of a float.
    slow_ms: AtomicU64,
}

#[derive(Debug, Default)]
struct RequestRing {
    written: AtomicUsize,
    slots: [ArcSwapOption<(Instant, FailedRequest)>; RING_LENGTH],
}

impl RequestRing {
    /// Replaces the oldest request, unless that is younger than [`KEPT_MIN`].
    fn keep(&self, now: Instant, describe: impl FnOnce() -> FailedRequest) {
        let oldest = self.slots[self.written.load(Relaxed) % RING_LENGTH].load();
        if oldest.as_ref().is_none_or(|oldest| now >= oldest.0 + KEPT_MIN) {
            self.slots[self.written.fetch_add(1, Relaxed) % RING_LENGTH].store(Some(Arc::new((now, describe()))));
        }
    }
}

impl FailedRequests {
    /// Creates an empty list, with the limit for slow requests of this catalog.
    pub fn new(catalog: &Catalog) -> Self {
        let rings = std::iter::repeat_with(RequestRing::default)
            .take(RINGS + 2 * HANDSHAKE_RINGS)
            .collect();
        let requests = Self(Arc::new(RequestRings {
            rings,
            slow_ms: AtomicU64::default(),
        }));
        requests.follow_catalog(catalog);
        requests
    }

    /// Takes the limit for slow requests from a new catalog.
    pub fn follow_catalog(&self, catalog: &Catalog) {
        let slow_ms = catalog.alerts(None).limits.response_ms.unwrap_or(f64::INFINITY);
        self.0.slow_ms.store(slow_ms.to_bits(), Relaxed);
    }

    /// Returns true if a response of this pool is slow after this time.
    pub fn is_slow(&self, pool: &Pool, time: Duration) -> bool {
        let limit_ms = match &pool.alerts {
            Some(alerts) => alerts.limits.response_ms,
            None => Some(f64::from_bits(self.0.slow_ms.load(Relaxed))),
        };
        limit_ms.is_some_and(|limit_ms| time.as_secs_f64() * 1_000.0 > limit_ms)
    }

    /// Keeps the request that `describe` returns, unless there are too many like it just now. Clients must not be able
    /// to choose `cause` freely; they may choose `source`.
    pub fn keep(&self, cause: impl Hash, source: impl Hash, now: Instant, describe: impl FnOnce() -> FailedRequest) {
        let kind = hash((cause, hash(source) % RINGS_PER_CAUSE));
        let ring = &self.0.rings[usize::try_from(kind % RINGS as u64).unwrap_or_default()];
        ring.keep(now, describe);
    }

    /// Keeps a failed TLS handshake like [`Self::keep`]. It never replaces a request, and a handshake without a `site`
    /// never replaces that of a site.
    pub fn keep_handshake(
        &self,
        cause: &'static str,
        site: Option<&str>,
        now: Instant,
        describe: impl FnOnce() -> FailedRequest,
    ) {
        let first_ring = if site.is_some() { RINGS } else { RINGS + HANDSHAKE_RINGS };
        let offset = usize::try_from(hash((cause, site)) % HANDSHAKE_RINGS as u64).unwrap_or_default();
        self.0.rings[first_ring + offset].keep(now, describe);
    }

    /// Returns requests for which `is_wanted` returns true, as [`select_latest`] chooses them.
    pub fn latest(&self, count: usize, is_wanted: impl Fn(&FailedRequest) -> bool) -> Vec<FailedRequest> {
        let kept = self
            .0
            .rings
            .iter()
            .flat_map(|ring| &ring.slots)
            .filter_map(ArcSwapOption::load_full);
        let wanted = kept.filter(|kept| is_wanted(&kept.1)).collect();
        select_latest(wanted, count, |kept| &kept.1)
            .iter()
            .map(|kept| kept.1.clone())
            .collect()
    }
}

/// Returns up to `count` requests, the newest first. The causes take turns, so that a frequent one hides no other.
pub fn select_latest<T>(mut items: Vec<T>, count: usize, request: impl Fn(&T) -> &FailedRequest) -> Vec<T> {
    let ended_ms = |item: &T| request(item).at_ms as f64 + request(item).duration_ms;
    items.sort_by(|a, b| ended_ms(b).total_cmp(&ended_ms(a)));

    // The newest request of each cause has turn 0, the one before it turn 1, and so on.
    let mut next_turns: HashMap<u64, usize> = HashMap::new();
    let mut ranked = Vec::with_capacity(items.len());
    for (age, item) in items.into_iter().enumerate() {
        let turn = next_turns.entry(request(&item).turn_group()).or_default();
        ranked.push((*turn, age, item));
        *turn += 1;
    }

    ranked.sort_by_key(|(turn, age, _)| (*turn, *age));
    ranked.truncate(count);
    ranked.sort_by_key(|(_, age, _)| *age);
    ranked.into_iter().map(|(.., item)| item).collect()
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::model::{AlertLimits, AlertPolicy};

    fn request(status: u16, at_ms: u64) -> FailedRequest {
        let fields = json!({
            "id": "", "at_ms": at_ms, "client": "192.0.2.1", "method": "GET", "host": "a", "path": "/",
            "status": status, "cause": "", "duration_ms": 0, "attempts": [],
        });
        serde_json::from_value(fields).unwrap()
    }

    #[test]
    #[expect(
        clippy::disallowed_methods,
        reason = "`sys` is in the same layer, and any instant will do"
    )]
    fn a_flood_keeps_its_latest_requests_and_leaves_the_others() {
        let (requests, start) = (FailedRequests::new(&Catalog::default()), Instant::now());
        requests.keep(502, "/cart", start, || request(502, 0));
        let mut described = 0;
        for number in 0..100_000 {
            requests.keep(429, number, start + Duration::from_micros(100 * number), || {
                described += 1;
                request(429, 1 + number / 10)
            });
        }
        let kept = requests.latest(usize::MAX, |_| true);
        assert_eq!(kept.len(), 4 * RING_LENGTH + 1);
        let few = requests.latest(3, |_| true);
        assert_eq!(Vec::from_iter(few.iter().flat_map(|of| of.status)), [429, 429, 502]);
        assert!(few[1].at_ms > 9_000, "{few:?}");
        assert_eq!(described, 10 * 4 * RING_LENGTH, "each ring is written once a second");
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "any instant will do")]
    fn scanners_hide_neither_requests_nor_the_handshakes_of_sites() {
        let requests = FailedRequests::new(&Catalog::default());
        let start = Instant::now();
        let fail_handshake = |cause: &'static str, site: Option<&str>, second: u64| {
            requests.keep_handshake(cause, site, start + Duration::from_secs(second), || FailedRequest {
                method: FailedRequest::HANDSHAKE_METHOD.to_owned(),
                path: String::new(),
                site: site.map(str::to_owned),
                status: None,
                cause: cause.to_owned(),
                ..request(0, 1_000 * second)
            });
        };
        requests.keep(502, "/cart", start, || request(502, 0));
        fail_handshake("name", Some("shop.test"), 1);

        for second in 2..1_000 {
            for cause in ["name", "version", "closed", "timeout"] {
                fail_handshake(cause, None, second);
            }
        }
        let few = requests.latest(3, |_| true);
        assert_eq!(few[1].site.as_deref(), Some("shop.test"));
        assert_eq!(few[2].status, Some(502));

        for second in 1_000..6_000 {
            fail_handshake("name", Some(&format!("{second}.test")), second);
        }
        assert_eq!(requests.latest(3, |_| true)[2].status, Some(502));
    }

    #[test]
    fn the_limit_of_a_pool_replaces_that_of_the_catalog() {
        let requests = FailedRequests::new(&Catalog::default());
        for (of_pool, ms, expected) in [
            (None, 500, false),
            (None, 501, true),
            (Some(Some(50.0)), 51, true),
            (Some(Some(2_000.0)), 1_000, false),
            (Some(None), 60_000, false),
        ] {
            let limits = |response_ms| AlertLimits {
                response_ms,
                ..AlertLimits::default()
            };
            let alerts = of_pool.map(|ms| {
                Arc::new(AlertPolicy {
                    limits: limits(ms),
                    ..AlertPolicy::default()
                })
            });
            let pool = Pool {
                alerts,
                ..Pool::new("web".parse().unwrap())
            };
            assert_eq!(
                requests.is_slow(&pool, Duration::from_millis(ms)),
                expected,
                "{of_pool:?} {ms}"
            );
        }
    }
}
