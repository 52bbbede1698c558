//! The forms in which clients get a stored response, and what users see of the cache.

use std::fs;

use cluster_tests::http2::{Http2, send_request};
use cluster_tests::peer::{Peer, evenkeel, write_settings};
use cluster_tests::wait::wait_until;
use serde_json::json;

use super::origin::Origin;
use super::{ONE_MINUTE, begin, finish, get, outcome, output_of, settings, start_peer, summary};

#[test]
fn nothing_is_stored_until_a_site_or_a_path_asks() {
    let origin = Origin::numbering(ONE_MINUTE);
    let paths = "path = [{ path = '/on', cache = true }, { path = '/on/off', cache = false }]";
    let peer = start_peer(&origin, paths);

    let summaries = ["/", "/", "/on", "/on", "/on?a", "/on/off", "/on/off"].map(|at| summary(&get(&peer, at, "")));
    assert_eq!(summaries, [": 1", ": 2", "miss: 3", "hit: 3", "miss: 4", ": 5", ": 6"]);

    let names_cache = |path: &str| {
        peer.explain(&format!("http://shop.test{path}"))
            .contains("in the cache")
    };
    assert_eq!(["/", "/on", "/on/off"].map(names_cache), [false, true, false]);
}

#[test]
fn a_mistake_in_the_settings_gets_a_hint() {
    let folder = tempfile::tempdir().unwrap();
    for (line, hint) in [
        ("cache = '1m'", "cache = { default = "),
        ("cache.ttl = '1m'", "the key for this is default"),
        ("cache.memory = '1GB'", "cache_memory in [peer]"),
        ("cache.remove_cookies = '_ga, _fbp'", "several names as a list"),
    ] {
        let site = format!("[[site]]\nhost = 'shop.test'\nnodes = ['127.0.0.1:1']\n{line}");
        let file = write_settings(folder.path(), &site).display().to_string();
        let output = evenkeel(&["check", &file], &[]);
        assert!(!output.status.success() && output.err.contains(hint), "{output:?}");
    }
}

#[test]
fn a_stored_response_serves_conditions_ranges_head_and_http2() {
    let origin =
        Origin::start(|call| call.respond(200, "Cache-Control: max-age=60 | Age: 20 | ETag: \"a\"", "0123456789"));
    let peer = start_peer(&origin, "cache = true");

    assert_eq!(outcome(&get(&peer, "/", "Range: bytes=0-1")), "range");
    assert_eq!(origin.last_request().field("range"), Some("bytes=0-1"));
    assert_eq!(outcome(&get(&peer, "/", "")), "miss");

    for (headers, status, range, body) in [
        ("Cache-Control: no-cache", 200, None, "0123456789"),
        ("If-None-Match: \"a\"", 304, None, ""),
        ("If-None-Match: \"b\"", 200, None, "0123456789"),
        ("Range: bytes=2-4", 206, Some("bytes 2-4/10"), "234"),
        ("Range: bytes=-2", 206, Some("bytes 8-9/10"), "89"),
        ("Range: bytes=10-", 416, Some("bytes */10"), ""),
        ("Range: bytes=2-4 | If-Range: \"b\"", 200, None, "0123456789"),
    ] {
        let response = get(&peer, "/", headers);
        let received = (response.status, response.field("content-range"), response.text());
        assert_eq!(received, (status, range, body.to_owned()), "{headers}");
    }

    let mut client = begin(&peer, "HEAD /", "");
    let head = client.read_response("HEAD").unwrap();
    assert_eq!(head.field("content-length"), Some("10"));
    assert!((20..60).contains(&head.field("age").unwrap().parse::<u64>().unwrap()));
    let next = client.request("GET / HTTP/1.1\r\nHost: shop.test\r\n\r\n").unwrap();
    assert_eq!(summary(&next), "hit: 0123456789");

    let http2 = Http2::connect(peer.listener("web"));
    for target in ["/", "/new"] {
        let request = http::Request::get(format!("http://shop.test{target}"))
            .body(())
            .unwrap();
        let response = http2.run(send_request(http2.sender(), request, &[])).unwrap();
        assert_eq!(response.text(), "0123456789");
    }
    assert_eq!(origin.count(), 3);
}

#[test]
fn each_client_gets_its_own_encoding_of_one_stored_page() {
    let page = "A page. ".repeat(2_000);
    let origin = {
        let page = page.clone();
        Origin::start(move |call| call.respond(200, &format!("{ONE_MINUTE} | Content-Type: text/html"), &page))
    };
    let peer = start_peer(&origin, "cache = true\ncompression = true");

    for encoding in ["gzip", "br"] {
        // Only a copy that the cache has kept has a length.
        wait_until("a compressed copy", || {
            let response = get(&peer, "/", &format!("Accept-Encoding: {encoding}"));
            assert_eq!(response.field("content-encoding"), Some(encoding));
            assert!(response.head.lists("vary", "accept-encoding") && response.body.len() < 1_000);
            response.field("content-length").is_some()
        });
    }

    let plain = get(&peer, "/", "");
    assert_eq!((plain.field("content-encoding"), plain.text()), (None, page));
    assert_eq!(origin.count(), 1);
}

#[test]
fn a_successful_change_of_a_page_removes_it() {
    let origin = Origin::start(|call| match call.head.method() {
        "DELETE" => call.respond(403, "", ""),
        "PUT" => call.respond(303, "Location: /a", ""),
        _ => call.respond(200, ONE_MINUTE, call.number.to_string()),
    });
    let peer = start_peer(&origin, "cache = true");
    get(&peer, "/a", "");

    finish(begin(&peer, "DELETE /a", ""));
    assert_eq!(summary(&get(&peer, "/a", "")), "hit: 1");
    assert_eq!(
        summary(&finish(begin(&peer, "POST /a", "Content-Length: 0"))),
        "method: 3"
    );
    assert_eq!(summary(&get(&peer, "/a", "")), "miss: 4");

    // A form usually responds with a redirect to the page that it has changed.
    finish(begin(&peer, "PUT /a", "Content-Length: 0"));
    assert_eq!(summary(&get(&peer, "/a", "")), "miss: 6");
}

#[test]
fn hits_and_the_reasons_of_misses_are_in_the_log_the_metrics_the_command_and_the_dashboard() {
    let origin = Origin::start(|call| match call.head.target() {
        "/cart" => call.respond(200, "Set-Cookie: a=1", ""),
        _ => call.respond(200, ONE_MINUTE, [b'x'; 1_024]),
    });
    let folder = tempfile::tempdir().unwrap();
    let log = folder.path().join("access.log");
    let listener = format!(
        "access_log = {{ to = 'file:{}', format = '{{cache}}' }}\ntrusted_proxies",
        log.display()
    );
    let peer = Peer::start_file(
        &settings(&origin, "cache = true").replace("trusted_proxies", &listener),
        &[],
    );
    peer.wait_for_first_commit();

    // On one connection, a request begins only after the end of the one before.
    let mut client = begin(&peer, "GET /", "");
    client.read_response("GET").unwrap();
    for target in ["/cart", "/", "/"] {
        client
            .request(format!("GET {target} HTTP/1.1\r\nHost: shop.test\r\n\r\n"))
            .unwrap();
    }

    wait_until("the log", || {
        fs::read_to_string(&log).unwrap() == "miss\nset-cookie\nhit\nhit\n"
    });
    let requests = json!({ "hit": 2, "miss": 1, "set-cookie": 1 });
    let expected = json!({ "requests": requests, "hits": 2, "saved_bytes": 2_048 });
    assert_eq!(peer.json("/api/v1/cache")["sites"]["shop.test"], expected);

    let metrics = peer.get("/metrics").text();
    for (name, ending) in [
        ("requests_total", "=\"hit\"} 2.0"),
        ("saved_bytes_total", "=\"shop.test\"} 2048.0"),
    ] {
        let has_value = |line: &str| line.starts_with(&format!("evenkeel_cache_{name}")) && line.ends_with(ending);
        assert!(metrics.lines().any(has_value), "{name}");
    }

    let listed = output_of(&peer, "cache");
    assert!(
        listed.contains("2.0 KiB") && listed.contains("miss 1, set-cookie 1"),
        "{listed}"
    );
    wait_until("the counters in the dashboard", || {
        let page = peer.get("/ui/sites/shop.test").text();
        ["2.0 KiB", "The response set a cookie.", "Purge cache"]
            .iter()
            .all(|text| page.contains(text))
    });
}

#[test]
fn live_streams_and_responses_that_are_not_for_surrogates_are_not_stored() {
    const CASES: [(&str, &str); 4] = [
        ("Content-Type: multipart/x-mixed-replace; boundary=image", "stream"),
        ("Content-Type: text/plain | X-Accel-Buffering: no", "stream"),
        ("Surrogate-Control: content=\"ESI/1.0\", no-store", "no-store"),
        ("Surrogate-Control: content=\"ESI/1.0\"", "hit"),
    ];
    let origin = Origin::start(|call| {
        let case: usize = call.head.target()[1..].parse().expect("a number");
        call.respond_in_chunks(CASES[case].0, b"frame")
    });
    let peer = start_peer(&origin, "cache.default = '5m'");

    for (case, (headers, expected)) in CASES.into_iter().enumerate() {
        let [_, second] = [(); 2].map(|()| summary(&get(&peer, &format!("/{case}"), "")));
        assert_eq!(second, format!("{expected}: frame"), "{headers}");
    }
}
