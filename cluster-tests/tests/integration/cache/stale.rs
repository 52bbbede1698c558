//! Responses after the end of their lifetime. With `Age`, they are that old when they arrive.

use cluster_tests::peer::Peer;
use cluster_tests::wait::wait_until;

use super::origin::Origin;
use super::{ONE_MINUTE, begin, get, outcome, run, settings, start_peer, summary};

const EXPIRED: &str = "Cache-Control: max-age=60 | Age: 60";

#[test]
fn a_node_confirms_a_stale_response_without_its_body() {
    let origin = Origin::start(|call| match call.head.field("if-none-match") {
        Some("\"a\"") => call.send_head(304, &format!("{ONE_MINUTE} | X-Version: 2")),
        _ => call.respond(200, &format!("{EXPIRED} | ETag: \"a\" | X-Version: 1"), "page"),
    });
    let peer = start_peer(&origin, "cache = true");

    assert_eq!(summary(&get(&peer, "/", "If-None-Match: \"other\"")), "miss: page");
    let confirmed = get(&peer, "/", "");
    assert_eq!(
        (confirmed.status, summary(&confirmed).as_str()),
        (200, "revalidated: page")
    );

    let renewed = get(&peer, "/", "");
    assert_eq!((outcome(&renewed), renewed.field("x-version")), ("hit", Some("2")));
    assert_eq!(origin.count(), 2);
}

#[test]
fn a_confirmation_with_a_cookie_is_only_for_its_own_client() {
    let origin = Origin::start(|call| match call.number {
        2 => call.send_head(304, &format!("{ONE_MINUTE} | Set-Cookie: session=ada")),
        number => call.respond(200, &format!("{EXPIRED} | ETag: \"a\""), number.to_string()),
    });
    let peer = start_peer(&origin, "cache = true");

    get(&peer, "/", "");
    assert_eq!(get(&peer, "/", "").field("set-cookie"), Some("session=ada"));
    let next = get(&peer, "/", "");
    assert_eq!((next.text().as_str(), next.field("set-cookie")), ("3", None));
}

#[test]
fn a_confirmation_for_one_person_does_not_change_the_shared_response() {
    let origin = Origin::start(|call| match call.head.field("cookie") {
        Some(cookie) => call.send_head(304, &format!("X-Token: {cookie}")),
        None => call.respond(200, &format!("{EXPIRED} | Cache-Control: public | ETag: \"a\""), ""),
    });
    let peer = start_peer(&origin, "cache = true");

    get(&peer, "/", "");
    assert_eq!(get(&peer, "/", "Cookie: ada").field("x-token"), Some("ada"));
    assert_eq!(get(&peer, "/", "").field("x-token"), None);
}

#[test]
fn a_node_that_stalls_takes_no_stale_response_away() {
    let origin = Origin::start(|call| match (call.head.target(), call.number) {
        ("/", 1) => call.respond(200, EXPIRED, "page"),
        ("/", 2) => call.send_head(200, &format!("{ONE_MINUTE} | Transfer-Encoding: chunked")),
        ("/", _) => call.send_head(503, "Content-Length: 0"),
        _ => call.respond(200, ONE_MINUTE, ""),
    });
    let settings = settings(&origin, "cache.stale = '1h'").replace("trusted_", "stream_idle_timeout = '1s'\ntrusted_");
    let peer = Peer::start_file(&format!("[peer]\ncache_memory = '1MiB'\n{settings}"), &[]);
    peer.wait_for_first_commit();

    get(&peer, "/", "");
    assert!(begin(&peer, "GET /", "").read_response("GET").is_err());

    // These fetches would need more than all memory of the cache.
    origin.hold_from(3);
    let _waiting = Vec::from_iter((0..70).map(|number| begin(&peer, &format!("GET /{number}"), "")));
    origin.wait_for_requests(72);
    assert_eq!(summary(&get(&peer, "/", "")), "stale: page");
}

#[test]
fn nobody_waits_while_a_response_is_updated() {
    let origin = Origin::start(|call| match call.number {
        1 => call.respond(
            200,
            &format!("{EXPIRED} | Cache-Control: stale-while-revalidate=60"),
            "old",
        ),
        _ => call.respond(200, ONE_MINUTE, "new"),
    });
    let peer = start_peer(&origin, "cache = true");
    origin.hold_from(2);

    assert_eq!(summary(&get(&peer, "/", "")), "miss: old");
    for _ in 0..5 {
        assert_eq!(summary(&get(&peer, "/", "")), "updating: old");
    }

    origin.release();
    wait_until("the new page", || summary(&get(&peer, "/", "")) == "hit: new");
    assert_eq!(origin.count(), 2);
}

#[test]
fn a_stale_response_replaces_errors_until_the_node_withdraws_it() {
    let origin = Origin::start(|call| match call.head.field("x-status") {
        Some(status) => call.respond(status.parse().unwrap(), "", "error"),
        None => call.respond(200, EXPIRED, "page"),
    });
    let peer = start_peer(&origin, "cache.stale = '1h'");
    get(&peer, "/", "");

    for status in [500, 503] {
        let response = get(&peer, "/", &format!("X-Status: {status}"));
        assert_eq!((response.status, summary(&response).as_str()), (200, "stale: page"));
    }
    assert_eq!(get(&peer, "/", "X-Status: 500 | Cookie: session=ada").status, 500);

    assert_eq!(get(&peer, "/", "X-Status: 414").status, 414);
    assert_eq!(get(&peer, "/", "X-Status: 500").status, 200);
    assert_eq!(get(&peer, "/", "X-Status: 404").status, 404);
    assert_eq!(get(&peer, "/", "X-Status: 500").status, 500);
}

#[test]
fn a_site_outlives_its_node_and_the_outage_is_still_reported() {
    let origin = Origin::start(|call| match call.head.target() {
        "/strict" => call.respond(
            200,
            &format!("{EXPIRED} | Cache-Control: must-revalidate | ETag: a"),
            "",
        ),
        "/too-old" => call.respond(200, "Cache-Control: max-age=60 | Age: 3660 | ETag: a", ""),
        _ => call.respond(200, EXPIRED, "page"),
    });
    let peer = start_peer(
        &origin,
        "cache.stale = '1h'\nhealth = { type = 'tcp', interval = '200ms' }",
    );
    for target in ["/", "/strict", "/too-old"] {
        assert_eq!(outcome(&get(&peer, target, "")), "miss");
    }

    drop(origin);
    assert_eq!(summary(&get(&peer, "/", "")), "stale: page");
    wait_until("the report of the outage", || {
        let health = run(&peer, "health");
        !health.status.success() && health.out.contains("shop.test") && health.out.contains("still get the pages")
    });

    assert_eq!(summary(&get(&peer, "/", "")), "stale: page");
    for target in ["/strict", "/too-old", "/unknown"] {
        assert!(matches!(get(&peer, target, "").status, 502 | 503), "{target}");
    }
}

#[test]
fn a_confirmation_of_another_version_renews_nothing() {
    const MONDAY: &str = "Last-Modified: Mon, 04 Jan 2027 08:00:00 GMT";
    const SUNDAY: &str = "Last-Modified: Sun, 03 Jan 2027 08:00:00 GMT";

    for (stored, confirmed, expected) in [
        ("ETag: \"v7\"", "ETag: \"v8\"", ["expired: 3", "hit: 3"]),
        (MONDAY, SUNDAY, ["expired: 3", "hit: 3"]),
        ("ETag: W/\"v7\"", "ETag: \"v7\"", ["revalidated: 1", "hit: 1"]),
    ] {
        let origin = Origin::start(move |call| {
            let conditions = ["if-none-match", "if-modified-since"];
            let is_conditional = conditions.iter().any(|name| call.head.field(name).is_some());
            match call.number {
                1 => call.respond(200, &format!("{EXPIRED} | {stored}"), "1"),
                _ if is_conditional => call.send_head(304, &format!("{ONE_MINUTE} | {confirmed}")),
                number => call.respond(200, &format!("{ONE_MINUTE} | {confirmed}"), number.to_string()),
            }
        });
        let peer = start_peer(&origin, "cache = true");

        get(&peer, "/", "");
        assert_eq!([(); 2].map(|()| summary(&get(&peer, "/", ""))), expected, "{stored}");
    }
}
