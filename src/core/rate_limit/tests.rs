use std::num::NonZeroU32;

use proptest::prelude::*;

use super::*;
use crate::model::{LIMITED_STATUS_DEFAULT, LimitPolicy};
use crate::sys;

const CLIENT: LimitKeySource = LimitKeySource::Client(Ipv6Prefix::DEFAULT);

fn limiter() -> (Arc<Limiter>, Instant) {
    let now = sys::now();
    (Arc::new(Limiter::new(RandomState::new(), now)), now)
}

fn rate(per: LimitKeySource, rate: &str, burst: u32) -> RateLimit {
    RateLimit::new(
        per,
        rate.parse().unwrap(),
        NonZeroU32::new(burst).unwrap(),
        LIMITED_STATUS_DEFAULT,
    )
    .unwrap()
}

fn connections(per: LimitKeySource, max: u32) -> ConnectionLimit {
    ConnectionLimit {
        per,
        max: NonZeroU32::new(max).unwrap(),
        status: LIMITED_STATUS_DEFAULT,
        policy: LimitPolicy::default(),
    }
}

fn client(address: &str) -> LimitKey<'static> {
    LimitKey::client(address.parse().unwrap(), Ipv6Prefix::DEFAULT)
}

const ROUTE: CounterScope<'_> = CounterScope::Route(7);

#[test]
fn ipv6_clients_are_identified_by_prefix() {
    for (a, b, is_same) in [
        ("2001:db8::1", "2001:db8::ffff:1", true),
        ("2001:db8::1", "2001:db8:0:1::1", false),
        ("203.0.113.7", "203.0.113.8", false),
        ("203.0.113.7", "::ffff:203.0.113.7", true),
    ] {
        assert_eq!(client(a) == client(b), is_same, "{a} {b}");
    }
    let of = |address: &str, bits| LimitKey::client(address.parse().unwrap(), Ipv6Prefix::new(bits).unwrap());
    assert_eq!(of("2001:db8:1::1", 32), of("2001:db8:ffff::", 32));
    assert_ne!(of("2001:db8::1", 128), of("2001:db8::2", 128));
}

#[test]
fn clients_without_the_header_are_counted_by_address() {
    let per = LimitKeySource::Header("x-api-key".parse().unwrap(), Ipv6Prefix::DEFAULT);
    let address: IpAddr = "203.0.113.7".parse().unwrap();
    assert_eq!(LimitKey::of(&per, address, |_| Some(b"gold")), LimitKey::Field(b"gold"));
    assert_eq!(LimitKey::of(&per, address, |_| None), LimitKey::Client(address));
    assert_eq!(LimitKey::of(&LimitKeySource::Route, address, |_| None), LimitKey::All);
}

#[test]
fn each_limit_has_its_own_counters() {
    let (limiter, now) = limiter();
    let limit = rate(CLIENT, "1/m", 1);
    assert_eq!(limiter.pass(ROUTE, &limit, client("203.0.113.7"), now), Ok(()));
    assert_eq!(
        limiter.pass(ROUTE, &limit.clone(), client("203.0.113.7"), now),
        Err(Duration::from_secs(60))
    );
    assert_eq!(
        limiter.left(ROUTE, &limit, client("203.0.113.8"), now),
        RateLimitStatus {
            requests: 1,
            wait: Duration::ZERO
        }
    );
    for (scope, limit, key) in [
        (ROUTE, &limit, client("203.0.113.8")),
        (CounterScope::Route(8), &limit, client("203.0.113.7")),
        (CounterScope::Listener("web"), &limit, client("203.0.113.7")),
        (ROUTE, &rate(CLIENT, "2/m", 1), client("203.0.113.7")),
        (ROUTE, &limit, LimitKey::Field(b"203.0.113.7")),
        (ROUTE, &limit, LimitKey::All),
    ] {
        assert_eq!(
            limiter.pass(scope, limit, key, now),
            Ok(()),
            "{scope:?} {limit:?} {key:?}"
        );
    }
}

#[test]
fn a_request_that_is_taken_back_does_not_count() {
    let (limiter, now) = limiter();
    let (limit, key) = (rate(CLIENT, "1/m", 2), client("203.0.113.7"));
    let left = |now| limiter.left(ROUTE, &limit, key, now).requests;
    limiter.take_back(ROUTE, &limit, key);
    assert_eq!(left(now), 2, "nothing was counted");
    assert_eq!(limiter.pass(ROUTE, &limit, key, now), Ok(()));
    assert_eq!(limiter.pass(ROUTE, &limit, key, now), Ok(()));
    assert_eq!(left(now), 0);
    limiter.take_back(ROUTE, &limit, key);
    assert_eq!((left(now), left(now + Duration::from_secs(60))), (1, 2));
}

#[test]
fn active_requests_still_count_after_the_limit_changes() {
    let (limiter, _) = limiter();
    let (key, limit) = (client("203.0.113.7"), connections(CLIENT, 2));
    let first = limiter.enter(ROUTE, &limit, key).unwrap();
    let second = limiter.enter(ROUTE, &limit, key).unwrap();
    assert_eq!(limiter.enter(ROUTE, &limit, key).err(), Some(ConcurrencyLimitError));
    let third = limiter.enter(ROUTE, &connections(CLIENT, 3), key).unwrap();
    assert!(limiter.enter(ROUTE, &limit, client("203.0.113.8")).is_ok());
    drop((first, second));
    assert_eq!(limiter.in_flight(ROUTE, &limit, key), 1);
    drop(third);
    assert_eq!(limiter.in_flight(ROUTE, &limit, key), 0);
}

#[test]
#[ignore = "system: creates load"]
fn a_full_limiter_stays_within_its_memory_limit() {
    let (limiter, now) = limiter();
    let (requests, concurrency) = (rate(CLIENT, "1/h", 2), connections(CLIENT, 1));
    let mut permits = Vec::new();
    for address in 0..2_500_000u32 {
        let key = LimitKey::Client(IpAddr::V4(address.into()));
        let _ = limiter.pass(ROUTE, &requests, key, now);
        permits.extend(limiter.enter(ROUTE, &concurrency, key));
    }
    assert!(
        limiter.forgotten() > 0 && limiter.uncounted() > 0,
        "the limiter must be full"
    );
    assert!(
        limiter.bytes() > 56 << 20 && limiter.bytes() <= LIMITER_BYTES_MAX,
        "{}",
        limiter.bytes()
    );
}

proptest! {
    #[test]
    fn addresses_with_the_same_prefix_are_one_client(a in any::<u128>(), flipped in 0u32..128, bits in 32u8..=128) {
        let address = |bits: u128| IpAddr::V6(bits.into());
        let (first, second) = (address(a), address(a ^ (1 << (127 - flipped))));
        prop_assume!(first.to_canonical().is_ipv6() && second.to_canonical().is_ipv6());
        let prefix = Ipv6Prefix::new(bits).unwrap();
        let is_same = LimitKey::client(first, prefix) == LimitKey::client(second, prefix);
        prop_assert_eq!(is_same, flipped >= u32::from(bits));
    }
}
