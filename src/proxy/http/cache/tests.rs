//! The decisions of the cache, with made-up times.

use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use evenkeel_core::route::{CacheOutcome, PurgeSelector, purge_hash};
use evenkeel_core::sys;

use super::body::BodyWriter;
use super::freshness::{Freshness, ResponseArrival, RouteTimes};
use super::memory::CacheMemory;
use super::response::StoredHead;
use super::store::ResponseCache;
use super::vary::Variation;
use crate::http::fields::Fields;
use crate::http::message::ResponseHead;

const HOST: &str = "shop.test";
const MEBIBYTE: usize = 1 << 20;

/// Parses headers that are separated by `|`.
fn fields(lines: &str) -> Fields {
    let mut fields = Fields::default();
    for line in lines.split('|').filter(|line| !line.is_empty()) {
        let (name, value) = line.split_once(':').unwrap();
        fields.push(name.trim().as_bytes(), value.trim().as_bytes());
    }
    fields
}

/// Returns an arrival at a route with `default = "7s"` and `stale = "100s"`.
fn arrival(now: Instant, is_personal: bool) -> ResponseArrival {
    ResponseArrival {
        is_personal,
        route: RouteTimes {
            default_lifetime: Some(Duration::from_secs(7)),
            stale: Duration::from_secs(100),
        },
        requested_at: now,
        received_at: now,
        wall_clock: UNIX_EPOCH,
    }
}

/// Returns the seconds for which a response is fresh, served while it is updated, and served in place of an error.
fn times(status: u16, headers: &str, is_personal: bool) -> Result<[u64; 3], CacheOutcome> {
    let now = sys::now();
    let freshness = Freshness::from_response(status, &fields(headers), arrival(now, is_personal))?;
    let seconds_while = |holds: fn(&Freshness, Instant) -> bool| {
        let has_ended = |seconds: &u64| !holds(&freshness, now + Duration::from_secs(*seconds));
        (0..10_000).find(has_ended).unwrap()
    };

    Ok([
        seconds_while(Freshness::is_fresh),
        seconds_while(Freshness::may_serve_while_updating),
        seconds_while(Freshness::may_serve_on_error),
    ])
}

#[test]
fn the_node_sets_the_times_and_the_route_only_fills_in() {
    let dates = "Date: Sun, 03 Jan 2027 10:00:00 GMT | Expires: Sun, 03 Jan 2027 10:00:30 GMT";
    for (headers, expected) in [
        ("", [7, 7, 107]),
        ("Cache-Control: MAX-AGE=60", [60, 60, 160]),
        ("Cache-Control: max-age=60 | Cache-Control: max-age=5", [5, 5, 105]),
        ("Cache-Control: max-age=60 | Age: 45", [15, 15, 115]),
        ("Cache-Control: max-age=soon", [0, 0, 100]),
        (r#"Cache-Control: other="a, max-age=9", max-age=60"#, [60, 60, 160]),
        (dates, [30, 30, 130]),
        ("Expires: 0", [0, 0, 100]),
        ("Cache-Control: max-age=60, s-maxage=20", [20, 20, 20]),
        ("Cache-Control: s-maxage=20, stale-if-error=5", [20, 20, 25]),
        ("Cache-Control: max-age=60, stale-while-revalidate=10", [60, 70, 160]),
        ("Cache-Control: max-age=60, stale-if-error=0", [60, 60, 60]),
        (
            "Cache-Control: max-age=60, must-revalidate, stale-if-error=9",
            [60, 60, 60],
        ),
        (r#"Cache-Control: no-cache, max-age=60 | ETag: "a""#, [0, 0, 0]),
        ("Cache-Control: no-cache | CDN-Cache-Control: max-age=60", [60, 60, 160]),
        (
            "Cache-Control: max-age=5 | CDN-Cache-Control: max-age=soon",
            [5, 5, 105],
        ),
    ] {
        assert_eq!(times(200, headers, false), Ok(expected), "{headers}");
    }

    assert_eq!(times(404, "", false), Ok([7, 7, 107]));
    for status in [302, 401, 403, 500] {
        assert_eq!(times(status, "", false), Err(CacheOutcome::NoLifetime), "{status}");
    }
    for status in [206, 400, 414, 429] {
        assert_eq!(
            times(status, "Cache-Control: max-age=60", false),
            Err(CacheOutcome::Request)
        );
    }
}

#[test]
fn nothing_overrides_private_no_store_or_a_cookie() {
    use CacheOutcome::{NoLifetime, NoStore, Private, SetCookie};

    for (headers, expected) in [
        ("Cache-Control: public, s-maxage=60, Private", Private),
        (r#"Cache-Control: max-age=60, private="X-User""#, Private),
        (r#"Cache-Control: max-age=60, other="a, private"#, Private),
        ("Cache-Control: private | CDN-Cache-Control: max-age=60", Private),
        ("Cache-Control: public | CDN-Cache-Control: private", Private),
        ("Cache-Control: public, max-age=60 | Cache-Control: no-store", NoStore),
        ("Cache-Control: public, max-age=60 | set-cookie: a=1", SetCookie),
        ("Cache-Control: no-cache", NoLifetime),
        ("Cache-Control: no-store | CDN-Cache-Control: s-maxage=60", NoStore),
        ("Cache-Control: no-cache | CDN-Cache-Control: other", NoLifetime),
        ("Cache-Control: private; max-age=0", Private),
        ("Cache-Control: no-cache; no-store", NoStore),
        ("Pragma: no-cache", NoLifetime),
        ("X-Accel-Expires: 0", NoLifetime),
    ] {
        assert_eq!(times(200, headers, false), Err(expected), "{headers}");
    }
}

#[test]
fn a_personal_request_stores_only_what_the_node_has_marked_and_given_a_lifetime() {
    assert_eq!(times(200, "", true), Err(CacheOutcome::Personal));
    assert_eq!(
        times(200, "Cache-Control: max-age=60", true),
        Err(CacheOutcome::Personal)
    );
    assert_eq!(times(200, "Cache-Control: public", true), Err(CacheOutcome::NoLifetime));
    assert_eq!(times(200, "Cache-Control: public, max-age=60", true), Ok([60, 60, 160]));
    assert_eq!(times(200, "Cache-Control: s-maxage=60", true), Ok([60, 60, 60]));

    let with_default = Freshness::from_response(200, &fields("Cache-Control: public"), arrival(sys::now(), false));
    assert!(!with_default.unwrap().is_shared);
}

#[test]
fn a_variation_matches_only_requests_that_mean_the_same() {
    for (response, first, second, is_same) in [
        ("Vary: X-Tier", "X-Tier: a | X-Other: 1", "x-tier: a", true),
        ("Vary: X-Tier", "X-Tier: a", "X-Tier: A", false),
        ("Vary: X-Tier", "X-Tier:", "", false),
        ("Vary: X-Tier", "", "X_Tier: a", false),
        ("Vary: X-Tier", "X-Tier: a | X-Tier: b", "X-Tier: a, b", true),
        ("Vary: A | Vary: B", "A: 1 | B: 2", "A: 1 | B: 3", false),
        (
            "Vary: Accept-Language",
            "Accept-Language: de, EN",
            "Accept-Language: de,en",
            true,
        ),
        (
            "Content-Encoding: br",
            "Accept-Encoding: br",
            "Accept-Encoding: gzip",
            false,
        ),
    ] {
        let variation = Variation::from_response(&fields(response), &fields(first)).unwrap();
        assert_eq!(
            variation.matches(Some(&fields(second))),
            is_same,
            "{response}: {second}"
        );
        assert!(!variation.matches(None));
    }

    let for_nobody = Variation::from_response(&fields("Vary: A, *"), &fields(""));
    assert_eq!(for_nobody, Err(CacheOutcome::VaryAll));
}

#[test]
fn a_confirmation_replaces_headers_but_not_the_description_of_the_body() {
    let stored = StoredHead::new(&ResponseHead {
        status: 200,
        fields: fields("ETag: old | X-Kept: 1 | X-New: 1 | X-New: 2 | Age: 5 | Connection: close"),
        ..ResponseHead::default()
    });
    let updated = stored.updated_by(&fields("ETag: new | Content-Encoding: br | x-new: 3"));

    let values = |name| Vec::from_iter(updated.fields.values_named(name));
    assert_eq!(
        [values("etag"), values("x-kept"), values("x-new")],
        [[&b"old"[..]], [b"1"], [b"3"]]
    );
    assert_eq!(updated.fields.iter().count(), 3);
}

#[test]
fn a_body_keeps_its_memory_until_its_last_reader_is_gone() {
    let memory = CacheMemory::new(32 * 8_000);
    assert_eq!(
        BodyWriter::new(Some(8_001), &memory).err(),
        Some(CacheOutcome::TooLarge)
    );

    let writer = BodyWriter::new(None, &memory).unwrap();
    let body = Arc::clone(&writer.body);
    assert_eq!(writer.append(&[1; 3_000]), Ok(()));
    assert_eq!(writer.append(&[2; 1_000]), Ok(()));
    assert_eq!(writer.append(&[3; 4_001]), Err(CacheOutcome::TooLarge));
    assert_eq!(body.complete(), None);

    writer.finish();
    assert_eq!((body.length(), memory.used()), (Some(4_000), 4_500));
    drop(body);
    assert_eq!(memory.used(), 0);
}

#[test]
fn a_purge_spoils_the_running_fetches_that_it_selects() {
    let hash = |text: &str| purge_hash(text.as_bytes());
    for (selector, is_selected) in [
        (PurgeSelector::All, true),
        (PurgeSelector::Site(hash(HOST)), true),
        (PurgeSelector::Page(hash("shop.test/a")), true),
        (PurgeSelector::Prefix(10, hash("shop.test/")), true),
        (PurgeSelector::Tag(hash("product-7")), true),
        (PurgeSelector::Tag(hash("product-8")), false),
        (PurgeSelector::Page(hash("shop.test/b")), false),
    ] {
        let cache = ResponseCache::new(MEBIBYTE);
        let earlier = cache.begin_test_fetch(HOST, "/a").unwrap();
        assert!(cache.begin_test_fetch(HOST, "/a").is_none());

        cache.purge(&[selector]);
        earlier.finish(b"old", "product-7");
        assert_eq!(cache.read_fresh_body(HOST, "/a").is_none(), is_selected, "{selector:?}");

        if let Some(later) = cache.begin_test_fetch(HOST, "/a") {
            later.finish(b"new", "product-7");
            assert_eq!(cache.read_fresh_body(HOST, "/a").unwrap(), b"new");
        }
        cache.purge(&[PurgeSelector::All]);
        assert_eq!(cache.used_bytes(), 0);
    }
}

#[test]
fn pages_that_are_requested_once_do_not_displace_a_popular_one() {
    let cache = ResponseCache::new(4 * MEBIBYTE);
    let store = |target: &str| cache.begin_test_fetch(HOST, target).unwrap().finish(&[0; 20_000], "");

    store("/popular").unwrap();
    for number in 0..2_000 {
        assert!(store(&format!("/{number}")).is_some());
        assert!(cache.used_bytes() <= cache.limit_bytes());
        if number % 5 == 0 {
            assert!(cache.read_fresh_body(HOST, "/popular").is_some(), "{number}");
        }
    }
    assert!(cache.used_bytes() > cache.limit_bytes() / 2);
}
