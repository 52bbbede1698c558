//! Rate and connection limits by client address, header field and route, and the connection limits of a listener and of
//! a process.

use std::net::SocketAddr;
use std::time::Duration;

use cluster_tests::environment::is_soak;
use cluster_tests::node::TestNode;
use cluster_tests::peer::{Peer, write_settings};
use cluster_tests::raw::{End, RawClient, Response};
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::wait::{pause, wait_until};
use cluster_tests::{procfs, report};
use evenkeel_core::model::bounds::LIMITER_BYTES_MAX;
use rustix::process::Signal;
use serde_json::{Value, json};

/// The time in which a peer on a busy machine closes a connection.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The number of clients in the memory test, and its limits.
struct LimiterLoad {
    addresses: u32,
    /// The memory that the limiter may use. The smaller load gets 300 bytes for each address, because its table has
    /// just grown to a capacity of half a million.
    limiter_bytes: u64,
    /// The memory that the rest of the peer may use: buffers, and freed memory that the allocator keeps.
    other_bytes: u64,
}

const SHORT_LOAD: LimiterLoad = LimiterLoad {
    addresses: 30_000,
    limiter_bytes: 9 << 20,
    other_bytes: 12 << 20,
};
const SOAK_LOAD: LimiterLoad = LimiterLoad {
    addresses: 1_000_000,
    limiter_bytes: LIMITER_BYTES_MAX as u64,
    other_bytes: 24 << 20,
};
/// The number of requests that the client pipelines.
const BATCH: u32 = 100;

/// Starts a peer with these routes. Its listener `web` trusts the forwarding headers of this machine.
fn start_trusting_peer(node: &TestNode, routes: &str) -> Peer {
    start_with_routes(&trusting_settings(node), routes)
}

fn trusting_settings(node: &TestNode) -> Settings {
    let settings = Settings::default().serve("http", Pool::new("web").unchecked().nodes([node.address()]));
    settings.listener_line("trusted_proxies = [\"127.0.0.1\"]")
}

fn start_with_routes(settings: &Settings, routes: &str) -> Peer {
    let peer = Peer::start_file(&format!("{}{routes}", settings.evenkeel_toml()), &[]);
    wait_until("the first catalog", || {
        peer.json("/api/v1/catalog")["source"] == "cluster"
    });
    peer
}

fn route(name: &str, then: &str) -> String {
    format!(
        r#"
        [[route]]
        name = "{name}"
        then = {{ {then} }}
        "#
    )
}

/// Sends `GET /` with these header fields, each of which ends in CR LF.
fn get(client: &mut RawClient, fields: &str) -> Response {
    client
        .request(format!("GET / HTTP/1.1\r\nHost: test\r\n{fields}\r\n"))
        .expect("a complete response")
}

/// Sends requests with these header fields over one connection, and returns the statuses.
fn statuses(peer: &Peer, fields: &str, requests: usize) -> Vec<u16> {
    let mut client = RawClient::connect(peer.listener("web"));
    (0..requests).map(|_| get(&mut client, fields).status).collect()
}

fn metric(peer: &Peer, name: &str) -> f64 {
    let page = peer.get("/metrics").text();
    let line = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.and_then(|value| value.parse().ok())
        .unwrap_or_else(|| panic!("no {name} in\n{page}"))
}

fn limited_requests(peer: &Peer, route: &str, limit: &str) -> f64 {
    metric(
        peer,
        &format!("evenkeel_requests_limited_total{{route=\"{route}\",limit=\"{limit}\"}}"),
    )
}

#[test]
fn requests_over_the_rate_limit_get_429_with_retry_after() {
    let node = TestNode::start("a");
    let peer = start_trusting_peer(&node, &route("api", "rate_limit = { rate = \"20/m\", burst = 3 }"));
    let mut client = RawClient::connect(peer.listener("web"));
    for _ in 0..3 {
        assert_eq!(get(&mut client, "").status, 200);
    }
    let rejected = get(&mut client, "");
    assert_eq!(rejected.status, 429);
    let seconds: u64 = rejected
        .field("retry-after")
        .expect("a Retry-After header")
        .parse()
        .expect("whole seconds");
    // A rate of 20 per minute allows the next request after three seconds.
    assert!((1..=3).contains(&seconds), "{seconds}");
    assert!(rejected.text().contains("too many requests"), "{}", rejected.text());
    assert_eq!(limited_requests(&peer, "api", "rate"), 1.0);
    assert_eq!(node.seen().requests.len(), 3, "the rejected request reaches no node");

    pause(Duration::from_secs(seconds));
    assert_eq!(get(&mut client, "").status, 200, "the connection can still be used");
}

#[test]
fn rate_limits_count_by_client_address_or_header() {
    let node = TestNode::start("a");
    let by_key = "per = \"header:X-Api-Key\", rate = \"1/h\", burst = 2, status = 503";
    let routes = [
        r#"[[route]]
name = "by-key"
when = { header = { name = "x-by", value = "key" } }
"#,
        &format!("then = {{ rate_limit = {{ {by_key} }}, pool = \"web\" }}\n"),
        &route(
            "by-address",
            "rate_limit = { per = \"client_ip\", rate = \"1/h\", burst = 2 }, pool = \"web\"",
        ),
    ];
    let peer = start_trusting_peer(&node, &routes.concat());
    let statuses_of_three = |fields: &str| statuses(&peer, fields, 3);
    let expected = [200, 200, 429];
    for client in ["198.51.100.7", "198.51.100.8", "2001:db8::1"] {
        assert_eq!(
            statuses_of_three(&format!("X-Forwarded-For: {client}\r\n")),
            expected,
            "{client}"
        );
    }
    for (client, status) in [
        ("2001:db8:0:0:1234::1", 429),
        ("2001:db8:0:1::1", 200),
        ("::ffff:198.51.100.7", 429),
        // Only the last address of the chain comes from a trusted proxy.
        ("203.0.113.99, 198.51.100.7", 429),
    ] {
        assert_eq!(
            statuses(&peer, &format!("X-Forwarded-For: {client}\r\n"), 1),
            [status],
            "{client}"
        );
    }

    let key = |fields: &str| statuses_of_three(&format!("X-By: key\r\n{fields}"));
    let expected = [200, 200, 503];
    assert_eq!(key("X-Api-Key: gold\r\n"), expected);
    assert_eq!(key("X-Api-Key: silver\r\n"), expected);
    assert_eq!(
        key("x-api-key: gold\r\nX-Forwarded-For: 198.51.100.9\r\n"),
        [503; 3],
        "the address does not matter"
    );
    assert_eq!(
        key("X-Forwarded-For: 198.51.100.10\r\n"),
        expected,
        "requests without the header count by address"
    );
    assert_eq!(
        key("X-Api-Key: a\r\nX-Api-Key: b\r\nX-Forwarded-For: 198.51.100.10\r\n"),
        [503; 3],
        "requests with two keys count by address"
    );
    assert_eq!(
        (
            limited_requests(&peer, "by-key", "rate"),
            limited_requests(&peer, "by-address", "rate")
        ),
        (9.0, 6.0)
    );
}

#[test]
fn forwarding_headers_of_untrusted_clients_do_not_evade_limits() {
    let node = TestNode::start("a");
    let settings = Settings::default().serve("http", Pool::new("web").unchecked().nodes([node.address()]));
    let peer = start_with_routes(&settings, &route("api", "rate_limit = { rate = \"1/h\", burst = 2 }"));
    let mut client = RawClient::connect(peer.listener("web"));
    let mut send_request = |number: u32| {
        let address = format!("203.0.113.{number}");
        get(
            &mut client,
            &format!("X-Forwarded-For: {address}\r\nForwarded: for={address}\r\nX-Real-IP: {address}\r\n"),
        )
    };
    let statuses: Vec<u16> = (1..=5).map(|number| send_request(number).status).collect();
    assert_eq!(statuses, [200, 200, 429, 429, 429]);
}

#[test]
fn a_request_rejected_by_one_limit_does_not_count_against_the_next() {
    let node = TestNode::start("a");
    let routes = [
        route("first", "rate_limit = { rate = \"1/h\", burst = 2 }"),
        route(
            "second",
            "rate_limit = { per = \"route\", rate = \"1/h\", burst = 3 }, pool = \"web\"",
        ),
    ];
    let peer = start_trusting_peer(&node, &routes.concat());
    let statuses_of_five = |client: &str| statuses(&peer, &format!("X-Forwarded-For: {client}\r\n"), 5);
    assert_eq!(statuses_of_five("198.51.100.1"), [200, 200, 429, 429, 429]);
    assert_eq!(
        statuses_of_five("198.51.100.2"),
        [200, 429, 429, 429, 429],
        "the shared limit allows only one more request"
    );
    assert_eq!(
        (
            limited_requests(&peer, "first", "rate"),
            limited_requests(&peer, "second", "rate")
        ),
        (6.0, 1.0)
    );

    let explained = peer.json("/api/v1/explain?url=http://test/&from=198.51.100.3");
    let limits: Vec<Value> = ["route", "limit", "per", "left", "refuses"]
        .iter()
        .map(|key| {
            explained["limits"]
                .as_array()
                .expect("a list")
                .iter()
                .map(|limit| limit[key].clone())
                .collect()
        })
        .collect();
    let expected = [
        json!(["first", "second"]),
        json!(["rate", "rate"]),
        json!(["client_ip", "route"]),
        json!([2, 0]),
        json!([null, 429]),
    ];
    assert_eq!(limits, expected, "{explained}");
    let repeated = peer.json("/api/v1/explain?url=http://test/&from=198.51.100.3");
    assert_eq!(
        repeated["limits"][0], explained["limits"][0],
        "explain requests do not count"
    );
}

/// Replaces the settings of a peer, reloads them, and waits until `is_applied` accepts the explanation of a request.
fn reload(peer: &mut Peer, toml: &str, is_applied: impl Fn(&Value) -> bool) {
    write_settings(peer.process().folder(), toml);
    peer.process().signal(Signal::HUP);
    wait_until("the new routes", || {
        is_applied(&peer.json("/api/v1/explain?url=http://test/&from=192.0.2.1"))
    });
}

#[test]
fn a_reload_keeps_the_counts_of_unchanged_limits() {
    let node = TestNode::start("a");
    let toml = trusting_settings(&node).evenkeel_toml();
    let strict = route("api", "rate_limit = { rate = \"1/h\", burst = 1 }");
    let mut peer = Peer::start_file(&format!("{toml}{strict}"), &[]);
    wait_until("the first catalog", || {
        peer.json("/api/v1/catalog")["source"] == "cluster"
    });
    let fields = "X-Forwarded-For: 198.51.100.7\r\n";
    assert_eq!(statuses(&peer, fields, 2), [200, 429]);

    let other = r#"
        [[route]]
        name = "other"
        priority = 1
        then = { answer_headers = { set = { "X-Other" = "1" } } }
        "#;
    reload(&mut peer, &format!("{toml}{strict}{other}"), |explained| {
        explained["routes"].as_array().is_some_and(|all| all.len() == 2)
    });
    assert_eq!(statuses(&peer, fields, 1), [429]);
    assert_eq!(
        limited_requests(&peer, "api", "rate"),
        2.0,
        "the metric keeps its value"
    );

    let wider = route("api", "rate_limit = { rate = \"1/h\", burst = 3 }");
    reload(&mut peer, &format!("{toml}{wider}"), |explained| {
        explained["limits"][0]["burst"] == 3
    });
    assert_eq!(statuses(&peer, fields, 4), [200, 200, 200, 429]);
    reload(&mut peer, &toml, |explained| explained["limits"] == json!([]));
    assert_eq!(statuses(&peer, fields, 10), [200; 10]);
}

#[test]
fn connection_limits_count_active_requests_and_websockets() {
    let node = TestNode::start("a");
    let peer = start_trusting_peer(&node, &route("api", "connection_limit = { max = 2 }"));
    let fields = |client: &str| format!("X-Forwarded-For: {client}\r\n");
    let client_fields = fields("198.51.100.7");
    // Idle connections do not count.
    let mut idle: Vec<RawClient> = (0..5).map(|_| RawClient::connect(peer.listener("web"))).collect();
    for client in &mut idle {
        assert_eq!(get(client, &client_fields).status, 200);
    }
    let in_flight =
        || peer.json("/api/v1/explain?url=http://test/&from=198.51.100.7")["limits"][0]["in_flight"].clone();
    // The peer may send a response before it decreases the count.
    wait_until("no active requests", || in_flight() == 0);
    let upgrade = |path: &str| {
        let mut raw = RawClient::connect(peer.listener("web"));
        let request =
            format!("GET {path} HTTP/1.1\r\nHost: a\r\n{client_fields}Connection: upgrade\r\nUpgrade: echo\r\n\r\n");
        raw.send(request).expect("the request is sent");
        raw
    };
    let mut tunnel = upgrade("/upgrade");
    assert_eq!(tunnel.head().expect("a response").status(), Ok(101));
    // The node never responds to this request.
    let waiting = upgrade("/freeze");
    wait_until("the node to receive the second request", || {
        node.seen().requests.iter().any(|seen| seen.line.contains("/freeze"))
    });

    let rejected = get(&mut idle[0], &client_fields);
    assert_eq!((rejected.status, rejected.field("retry-after")), (429, Some("1")));
    assert_eq!(limited_requests(&peer, "api", "connections"), 1.0);
    assert_eq!(
        get(&mut idle[1], &fields("198.51.100.8")).status,
        200,
        "other clients are not limited"
    );
    tunnel.send("hello").expect("the data is sent");
    assert_eq!(tunnel.bytes(5), Ok(b"hello".to_vec()), "the WebSocket stays open");

    drop(tunnel);
    wait_until("the closed WebSocket to stop counting", || {
        get(&mut idle[2], &client_fields).status == 200
    });
    waiting.reset();
    wait_until("the aborted request to stop counting", || in_flight() == 0);
}

/// Connects through a TCP relay to an HTTP node. Returns the connection if the node responds, and `None` after a reset.
fn connect_through_relay(relay: SocketAddr) -> Option<RawClient> {
    let mut raw = match RawClient::try_connect(relay) {
        Ok(raw) => raw,
        // The reset may arrive before the connection is used.
        Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => return None,
        Err(error) => panic!("no connection to {relay}: {error}"),
    };
    let response = raw.request("GET / HTTP/1.1\r\nHost: test\r\n\r\n");
    match response {
        Ok(response) => {
            assert_eq!(response.status, 200);
            Some(raw)
        }
        Err(error) => {
            assert_eq!(error, cluster_tests::raw::ResponseError::Reset);
            None
        }
    }
}

#[test]
fn tcp_connections_over_a_limit_are_reset() {
    let node = TestNode::start("a");
    let routes = [
        r#"[[route]]
name = "few"
when = { listener = "relay" }
then = { connection_limit = { max = 2 } }
"#,
        r#"[[route]]
name = "seldom"
when = { listener = "relay" }
"#,
        "then = { rate_limit = { rate = \"1/h\", burst = 3 } }\n",
    ];
    let peer = start_with_routes(&Settings::one("relay", "tcp", [node.address()]), &routes.concat());
    let relay = peer.listener("relay");
    let (first, second) = (connect_through_relay(relay), connect_through_relay(relay));
    assert!(first.is_some() && second.is_some());
    assert!(connect_through_relay(relay).is_none(), "two connections are open");
    assert_eq!(limited_requests(&peer, "few", "connections"), 1.0);
    drop(first);
    let in_flight = || peer.json("/api/v1/explain?listener=relay&from=127.0.0.1")["limits"][0]["in_flight"].clone();
    wait_until("the closed connection to stop counting", || in_flight() == 1);
    let third = connect_through_relay(relay);
    assert!(
        third.is_some(),
        "the connection that the first limit rejected did not count against the second"
    );
    drop((second, third));
    wait_until("no open connections", || in_flight() == 0);
    assert!(
        connect_through_relay(relay).is_none(),
        "the rate limit allows three connections"
    );
    assert_eq!(limited_requests(&peer, "seldom", "rate"), 1.0);
    let name = "evenkeel_listener_connections_refused_total{listener=\"relay\"}";
    assert_eq!(metric(&peer, name), 2.0);
}

/// Opens connections until one is rejected, and returns how many were accepted.
fn connect_until_rejected(listener: SocketAddr, open: &mut Vec<RawClient>) -> usize {
    let before = open.len();
    loop {
        let mut raw = RawClient::connect(listener);
        match raw.request("GET / HTTP/1.1\r\nHost: test\r\n\r\n") {
            Ok(response) => assert_eq!(response.status, 200),
            Err(_) => return open.len() - before,
        }
        open.push(raw);
        assert!(open.len() < 100, "no connection was rejected");
    }
}

#[test]
fn connections_are_limited_per_client_and_per_process() {
    let node = TestNode::start("a");
    let pool = |name: &str| Pool::new(name).unchecked().nodes([node.address()]);
    let settings = Settings::default()
        .serve("http", pool("web"))
        .listener_line("max_connections_per_client = 3");
    let settings = settings.serve("http", pool("more")).peer_line("max_connections = 5");
    let peer = start_with_routes(&settings, "");
    let mut open = Vec::new();
    assert_eq!(
        connect_until_rejected(peer.listener("web"), &mut open),
        3,
        "the limit per client"
    );
    assert_eq!(
        connect_until_rejected(peer.listener("more"), &mut open),
        2,
        "the limit of the process"
    );
    let rejected_connections = |listener: &str| {
        metric(
            &peer,
            &format!("evenkeel_listener_connections_refused_total{{listener=\"{listener}\"}}"),
        )
    };
    assert_eq!((rejected_connections("web"), rejected_connections("more")), (1.0, 1.0));
    if let Ok(mut rejected) = RawClient::try_connect(peer.listener("more")) {
        assert!(matches!(rejected.end(CLOSE_TIMEOUT), End::Closed | End::Reset));
    }

    drop(open.remove(0));
    wait_until("a free connection", || {
        connect_until_rejected(peer.listener("more"), &mut open) == 1
    });
}

#[test]
fn rate_limits_stay_correct_in_bounded_memory_with_many_clients() {
    let LimiterLoad {
        addresses,
        limiter_bytes,
        other_bytes,
    } = if is_soak() { SOAK_LOAD } else { SHORT_LOAD };
    let node = TestNode::start("a");
    let then = "rate_limit = { rate = \"6/h\", burst = 4 }, answer = { status = 204 }";
    let mut peer = start_trusting_peer(&node, &route("api", then));
    let limited_fields = "X-Forwarded-For: 203.0.113.7\r\n";
    assert_eq!(statuses(&peer, limited_fields, 5), [204, 204, 204, 204, 429]);
    let resident_before = procfs::forget_peak(peer.process().pid());

    let mut client = RawClient::connect(peer.listener("web"));
    for first in (0..addresses).step_by(BATCH as usize) {
        let batch = first..first + BATCH;
        let address_of = |number: u32| std::net::Ipv4Addr::from(0x0A00_0000 + number);
        let request = |number| {
            format!(
                "GET / HTTP/1.1\r\nHost: test\r\nX-Forwarded-For: {}\r\n\r\n",
                address_of(number)
            )
        };
        client
            .send(batch.clone().map(request).collect::<String>())
            .expect("the request is sent");
        for number in batch {
            assert_eq!(
                client.read_response("GET").expect("a response").status,
                204,
                "{number}: the first request of this address"
            );
        }
    }
    assert_eq!(statuses(&peer, limited_fields, 1), [429], "the client is still limited");
    let growth = procfs::peak_resident_bytes(peer.process().pid()).saturating_sub(resident_before);
    let limiter_memory = metric(&peer, "evenkeel_limit_memory_bytes");
    let figures = format!(
        "{} KiB of limits, the process grew by {} KiB",
        limiter_memory / 1024.0,
        growth / 1024
    );
    report::figure(&format!("{addresses} addresses against a limiter"), figures);
    assert!(limiter_memory <= limiter_bytes as f64, "{limiter_memory}");
    assert!(growth <= limiter_bytes + other_bytes, "{growth}");
    let forgotten = metric(&peer, "evenkeel_limit_keys_forgotten_total");
    assert!(forgotten <= f64::from(addresses) / 50.0, "{forgotten}");
}
