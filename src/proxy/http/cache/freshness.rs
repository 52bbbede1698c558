//! Decides whether a response may be stored, for whom, and for how long (RFC 9111 sections 3 and 4.2). Pure.

use std::time::{Duration, Instant, SystemTime};

use evenkeel_core::model::CachePolicy;
use evenkeel_core::model::bounds::CACHE_KEPT_MAX;
use evenkeel_core::route::CacheOutcome;

use super::directives::{Directives, parse_seconds};
use crate::http::fields::{Fields, list_elements};

/// The times that a route sets.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RouteTimes {
    pub(super) default_lifetime: Option<Duration>,
    pub(super) stale: Duration,
}

impl RouteTimes {
    /// Returns the times of routes that add these fields to the response. With `no-cache` or a lifetime of zero, they
    /// say that a copy may be outdated at once.
    pub(super) fn new(policy: &CachePolicy, route_fields: &Fields) -> Self {
        let directives = Directives::from_response(route_fields);
        let lifetime = directives.shared_max_age.or(directives.max_age);
        let is_never_fresh = directives.no_cache || lifetime == Some(Duration::ZERO);

        Self {
            default_lifetime: policy.default_lifetime.filter(|_| !is_never_fresh),
            stale: policy.stale,
        }
    }
}

/// The circumstances under which a response has arrived.
#[derive(Clone, Copy, Debug)]
pub(super) struct ResponseArrival {
    pub(super) is_personal: bool,
    pub(super) route: RouteTimes,
    pub(super) requested_at: Instant,
    pub(super) received_at: Instant,
    /// Used only for `Expires` in a response without a valid `Date`.
    pub(super) wall_clock: SystemTime,
}

/// The times in which a response may be served. They run by the monotonic clock, so a wrong date changes none.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct Freshness {
    pub(super) requested_at: Instant,
    received_at: Instant,
    initial_age: Duration,
    lifetime: Duration,
    /// Time after the lifetime in which the response is served while it is fetched again.
    while_updating: Duration,
    /// Time after the lifetime in which the response is served in place of an error.
    on_error: Duration,
    /// True if the node lets personal requests have the response.
    pub(super) is_shared: bool,
}

impl Freshness {
    /// Returns the times of a response that may be stored, or the reason why it may not.
    pub(super) fn from_response(status: u16, fields: &Fields, arrival: ResponseArrival) -> Result<Self, CacheOutcome> {
        let directives = Directives::from_response(fields);
        check_prohibitions(status, fields, &directives)?;

        let is_marked_as_shared = directives.is_marked_as_shared();
        if arrival.is_personal && !is_marked_as_shared {
            return Err(CacheOutcome::Personal);
        }

        let node_lifetime = lifetime_from_node(fields, &directives, arrival.wall_clock);
        let lifetime = node_lifetime.or_else(|| lifetime_from_route(status, fields, &directives, arrival));
        let (while_updating, on_error) = stale_times(&directives, arrival.route);
        let freshness = Self {
            requested_at: arrival.requested_at,
            received_at: arrival.received_at,
            initial_age: initial_age(fields, arrival),
            lifetime: lifetime.ok_or(CacheOutcome::NoLifetime)?,
            while_updating,
            on_error,
            is_shared: is_marked_as_shared && node_lifetime.is_some(),
        };

        let has_validator = fields.first_value(b"etag").is_some() || fields.first_value(b"last-modified").is_some();
        if !has_validator && !freshness.lasts(while_updating.max(on_error), arrival.received_at) {
            return Err(CacheOutcome::NoLifetime);
        }
        Ok(freshness)
    }

    /// Returns the times of a response that only the client which has asked for it may get.
    pub(super) fn for_one_client(arrival: ResponseArrival) -> Self {
        Self {
            requested_at: arrival.requested_at,
            received_at: arrival.received_at,
            initial_age: Duration::ZERO,
            lifetime: Duration::ZERO,
            while_updating: Duration::ZERO,
            on_error: Duration::ZERO,
            is_shared: false,
        }
    }

    /// Returns the time since a node has made or confirmed the response.
    pub(super) fn age(&self, now: Instant) -> Duration {
        self.initial_age + now.saturating_duration_since(self.received_at)
    }

    pub(super) fn is_fresh(&self, now: Instant) -> bool {
        self.lasts(Duration::ZERO, now)
    }

    /// Returns true if the response was stale when it arrived, so that each client needs its own request to a node.
    pub(super) fn was_never_fresh(&self) -> bool {
        !self.is_fresh(self.received_at)
    }

    pub(super) fn may_serve_while_updating(&self, now: Instant) -> bool {
        self.lasts(self.while_updating, now)
    }

    pub(super) fn may_serve_on_error(&self, now: Instant) -> bool {
        self.lasts(self.on_error.max(self.while_updating), now)
    }

    /// Returns false once the response is too old for any use, because the purges since then may be forgotten.
    pub(super) fn is_kept(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.requested_at) < CACHE_KEPT_MAX
    }

    fn lasts(&self, after_lifetime: Duration, now: Instant) -> bool {
        self.age(now) < self.lifetime + after_lifetime
    }
}

/// Returns an error if no shared cache may store the response, whatever its settings are.
fn check_prohibitions(status: u16, fields: &Fields, directives: &Directives) -> Result<(), CacheOutcome> {
    if is_about_request(status) {
        return Err(CacheOutcome::Request);
    }
    directives.check_storable()?;
    // RFC 6585 forbids it for 511.
    if status == 511 || (directives.must_understand && !may_get_default(status)) {
        return Err(CacheOutcome::NoStore);
    }
    if fields
        .iter()
        .any(|field| field.name.eq_ignore_ascii_case(b"set-cookie"))
    {
        return Err(CacheOutcome::SetCookie);
    }
    Ok(())
}

/// Returns true for the statuses that answer the range, the conditions or a fault of one request. They say nothing about
/// the page, and with a stored one, any client could break the page for all.
fn is_about_request(status: u16) -> bool {
    matches!(status, 206 | 304 | 400 | 406 | 408 | 412..=417 | 421 | 428 | 429 | 431)
}

/// Returns true for the statuses to which the lifetime of a route applies. Of those in RFC 9110 section 15.1, it leaves
/// out the errors that a client can cause with an odd request.
fn may_get_default(status: u16) -> bool {
    matches!(status, 200 | 203 | 204 | 300 | 301 | 308 | 404 | 410)
}

/// Returns the lifetime that the node has set, if it has.
fn lifetime_from_node(fields: &Fields, directives: &Directives, wall_clock: SystemTime) -> Option<Duration> {
    if directives.no_cache {
        return Some(Duration::ZERO);
    }
    if let Some(lifetime) = directives.shared_max_age.or(directives.max_age) {
        return Some(lifetime);
    }
    if directives.is_targeted {
        return None;
    }

    // An invalid or repeated `Expires` stands for the past (RFC 9111 section 5.3).
    let mut values = fields.values_named("expires");
    let expires = parse_date(values.next()?);
    if values.next().is_some() {
        return Some(Duration::ZERO);
    }
    let date = fields.first_value(b"date").and_then(parse_date).unwrap_or(wall_clock);
    let lifetime = expires.and_then(|expires| expires.duration_since(date).ok());
    Some(lifetime.unwrap_or_default())
}

/// Returns the lifetime that the route gives to a response without one, if it applies.
fn lifetime_from_route(
    status: u16,
    fields: &Fields,
    directives: &Directives,
    arrival: ResponseArrival,
) -> Option<Duration> {
    // An application behind nginx turns the cache off with `X-Accel-Expires`.
    let has_other_rule = directives.is_targeted
        || fields.first_value(b"x-accel-expires").is_some()
        || list_elements(fields.values_named("pragma")).any(|word| word.eq_ignore_ascii_case(b"no-cache"));
    if arrival.is_personal || has_other_rule || !may_get_default(status) {
        return None;
    }
    arrival.route.default_lifetime
}

/// Returns how long a stale response may be served while it is fetched again, and in place of an error (RFC 5861).
fn stale_times(directives: &Directives, route: RouteTimes) -> (Duration, Duration) {
    if directives.must_revalidate || directives.no_cache {
        return (Duration::ZERO, Duration::ZERO);
    }

    // `s-maxage` forbids stale responses (RFC 9111 section 5.2.2.10). Only the node itself can make an exception.
    let of_route = if directives.shared_max_age.is_some() {
        Duration::ZERO
    } else {
        route.stale
    };
    (
        directives.stale_while_revalidate.unwrap_or_default(),
        directives.stale_if_error.unwrap_or(of_route),
    )
}

/// Returns the age of a response at its arrival. Only one from another cache can have aged on its way: the time for
/// which a node works on a page does not count, or slow pages with short lifetimes could never be shared.
fn initial_age(fields: &Fields, arrival: ResponseArrival) -> Duration {
    let Some(age) = list_elements(fields.values_named("age")).next().and_then(parse_seconds) else {
        return Duration::ZERO;
    };
    age + arrival.received_at.saturating_duration_since(arrival.requested_at)
}

fn parse_date(text: &[u8]) -> Option<SystemTime> {
    httpdate::parse_http_date(std::str::from_utf8(text).ok()?).ok()
}
