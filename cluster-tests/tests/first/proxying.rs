//! Tests of HTTP/1 proxying: connection reuse, headers, retries and broken connections.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::thread;
use std::time::Duration;

use cluster_tests::api::{Api, Request};
use cluster_tests::front::Front;
use cluster_tests::nginx::Nginx;
use cluster_tests::node::{Behavior, BodyRead, NodeResponse, TestNode, Then};
use cluster_tests::pattern::Pattern;
use cluster_tests::peer::Peer;
use cluster_tests::raw::{End, RawClient, ResponseError, get_once};
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::tcp_server;
use cluster_tests::wait::{WAIT_TIMEOUT, pause, wait_until};
use serde_json::json;

/// Time in which a peer on a busy machine closes a connection.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the settings of a peer with a pool of these nodes.
fn settings(nodes: &[&TestNode]) -> Settings {
    Settings::one("web", "http", nodes.iter().map(|node| node.address()))
}

#[test]
#[ignore = "system: needs nginx"]
fn nginx_files_pass_through_unchanged() {
    let nodes = ["a", "b"].map(Nginx::start_node);
    let front = Front::start(&Settings::one("web", "http", nodes.iter().map(Nginx::address)));
    let mut client = RawClient::connect(front.listener("web"));

    for (path, length) in [("/1k", 1 << 10), ("/64k", 64 << 10), ("/1m", 1 << 20)] {
        let response = client.get(path);
        assert_eq!((response.status, response.body.len()), (200, length), "{path}");
        assert_eq!(Pattern::shared().difference(0, &response.body), None, "{path}");
    }

    let tag = client.get("/1k").field("etag").expect("nginx sends an ETag").to_owned();
    let unchanged = format!("GET /1k HTTP/1.1\r\nHost: test\r\nIf-None-Match: {tag}\r\n\r\n");
    for request in [unchanged.clone(), unchanged.replace("GET", "HEAD")] {
        let response = client.request(request).unwrap();
        assert_eq!((response.status, response.body.len()), (304, 0));
        assert_eq!(response.field("etag"), Some(tag.as_str()));
    }

    let part = client
        .request("GET /64k HTTP/1.1\r\nHost: test\r\nRange: bytes=1000-1999\r\n\r\n")
        .unwrap();
    assert_eq!(
        (part.status, part.field("content-range")),
        (206, Some("bytes 1000-1999/65536"))
    );
    assert_eq!(
        (part.body.len(), Pattern::shared().difference(1_000, &part.body)),
        (1_000, None)
    );
    let beyond = client
        .request("GET /1k HTTP/1.1\r\nHost: test\r\nRange: bytes=5000-\r\n\r\n")
        .unwrap();
    assert_eq!(
        (beyond.status, beyond.field("content-range")),
        (416, Some("bytes */1024"))
    );

    let head = client.request("HEAD /1m HTTP/1.1\r\nHost: test\r\n\r\n").unwrap();
    assert_eq!(
        (head.status, head.field("content-length"), head.body.len()),
        (200, Some("1048576"), 0)
    );
    assert_eq!(client.get("/none").status, 404);
    assert_eq!(
        client
            .request("POST /1k HTTP/1.1\r\nHost: test\r\nContent-Length: 2\r\n\r\nhi")
            .unwrap()
            .status,
        405
    );
    assert_eq!(client.get("/1k").status, 200, "one connection serves all requests");
}

#[test]
fn connections_are_reused_on_both_sides() {
    let node = TestNode::start("a");
    // Each worker has its own connection pool.
    let front = Front::start(&settings(&[&node]).peer_line("workers = 1"));
    let mut client = RawClient::connect(front.listener("web"));
    for _ in 0..100 {
        assert_eq!(client.get("/").text(), "a\n");
    }
    assert_eq!(
        node.seen().connections,
        1,
        "sequential requests share one connection to the node"
    );

    let response = client
        .request("GET / HTTP/1.1\r\nHost: test\r\nConnection: close\r\n\r\n")
        .unwrap();
    assert_eq!(response.status, 200);
    assert_eq!(client.end(CLOSE_TIMEOUT), End::Closed);
    assert_eq!(RawClient::connect(front.listener("web")).get("/").status, 200);
    assert_eq!(
        node.seen().connections,
        1,
        "closing the client's connection leaves the node's open"
    );
}

#[test]
fn pipelined_requests_are_answered_in_order() {
    let node = TestNode::start("a");
    let front = Front::start(&settings(&[&node]));
    let mut client = RawClient::connect(front.listener("web"));
    let requests: String = (1..=20)
        .map(|number| format!("GET /bytes/{number} HTTP/1.1\r\nHost: test\r\n\r\n"))
        .collect();
    client.send(requests).unwrap();
    for number in 1..=20 {
        assert_eq!(client.read_response("GET").unwrap().body.len(), number);
    }
}

#[test]
fn requests_before_a_half_close_are_all_answered() {
    let node = TestNode::start("a");
    let front = Front::start(&settings(&[&node]));
    // The peer notices the half close while it waits for the first response.
    for (path, length) in [("/delay/200", 2), ("/slow/50000", 50_000)] {
        let mut client = RawClient::connect(front.listener("web"));
        let post = "POST /echo HTTP/1.1\r\nHost: test\r\nContent-Length: 5\r\n\r\nhello";
        let get = format!("GET {path} HTTP/1.1\r\nHost: test\r\n\r\n");
        client
            .send(format!("{get}{post}{get}GET /incomplete HTTP/1.1\r\nHo"))
            .unwrap();
        client.shutdown_write();
        assert_eq!(client.read_response("GET").unwrap().body.len(), length, "{path}");
        assert_eq!(client.read_response("POST").unwrap().text(), "hello", "{path}");
        assert_eq!(client.read_response("GET").unwrap().body.len(), length, "{path}");
        assert_eq!(client.end(CLOSE_TIMEOUT), End::Closed, "{path}");
    }
}

/// Starts a node that sends `head`, and `late` some milliseconds later, for each request to `/late`. It responds to all
/// other requests with `own`. If `closes` is true, it closes each connection after 20 ms.
fn start_node_with_late_bytes(head: &'static str, late: &'static str, closes: bool) -> SocketAddr {
    tcp_server::start(move |mut stream: TcpStream| -> std::io::Result<()> {
        stream.set_nodelay(true)?;
        loop {
            let (mut request, mut byte) = (Vec::new(), [0]);
            while !request.ends_with(b"\r\n\r\n") {
                stream.read_exact(&mut byte)?;
                request.push(byte[0]);
            }
            if String::from_utf8_lossy(&request).contains("/late") {
                stream.write_all(head.as_bytes())?;
                pause(Duration::from_millis(3));
                stream.write_all(late.as_bytes())?;
            } else {
                stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nown")?;
            }
            if closes {
                pause(Duration::from_millis(20));
                return Ok(());
            }
        }
    })
}

#[test]
fn a_late_body_never_reaches_another_client() {
    let other = "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nother";
    for (method, head, late) in [
        ("HEAD", "HTTP/1.1 200 OK\r\nContent-Length: 43\r\n\r\n", other),
        ("HEAD", "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n", other),
        ("GET", "HTTP/1.1 304 Not Modified\r\nContent-Length: 43\r\n\r\n", other),
        ("GET", "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nhi", "\r\n"),
    ] {
        let node = start_node_with_late_bytes(head, late, false);
        let front = Front::start(&Settings::one("web", "http", [node]).peer_line("workers = 1"));
        let (mut first, mut second) = (
            RawClient::connect(front.listener("web")),
            RawClient::connect(front.listener("web")),
        );
        for number in 0..20 {
            first
                .send(format!("{method} /late HTTP/1.1\r\nHost: test\r\n\r\n"))
                .unwrap();
            first.read_response(method).unwrap();
            let response = second.request("GET /account HTTP/1.1\r\nHost: test\r\n\r\n").unwrap();
            assert_eq!(
                (response.status, response.text().as_str()),
                (200, "own"),
                "{head:?} {number}"
            );
            pause(Duration::from_millis(5));
        }
    }
}

#[test]
fn few_posts_are_lost_at_a_node_that_closes_each_connection_early() {
    let node = start_node_with_late_bytes("", "", true);
    let front = Front::start(&Settings::one("web", "http", [node]).peer_line("workers = 1"));
    let mut lost = 0;
    for _ in 0..100 {
        let mut client = RawClient::connect(front.listener("web"));
        let response = client
            .request("POST / HTTP/1.1\r\nHost: test\r\nContent-Length: 0\r\n\r\n")
            .unwrap();
        lost += usize::from(response.status != 200);
    }
    // The first loss shows what the node does.
    assert!(lost <= 1, "{lost} of 100 requests");
}

#[test]
fn http_1_0_clients_get_no_chunked_encoding() {
    let node = TestNode::start("a");
    let front = Front::start(&settings(&[&node]));
    let mut client = RawClient::connect(front.listener("web"));
    client
        .send("GET /chunked/100000 HTTP/1.0\r\nHost: test\r\n\r\n")
        .unwrap();
    let response = client.read_response("GET").unwrap();
    assert_eq!(
        response.field("transfer-encoding"),
        None,
        "HTTP/1.0 has no chunked encoding (RFC 9112 section 6.1)"
    );
    assert_eq!(
        (response.body.len(), Pattern::shared().difference(0, &response.body)),
        (100_000, None)
    );
    assert_eq!(client.end(CLOSE_TIMEOUT), End::Closed);

    let mut keep_alive = RawClient::connect(front.listener("web"));
    for _ in 0..2 {
        let response = keep_alive
            .request("GET / HTTP/1.0\r\nHost: test\r\nConnection: keep-alive\r\n\r\n")
            .unwrap();
        assert_eq!(response.text(), "a\n");
    }
}

#[test]
fn hop_by_hop_fields_are_not_forwarded() {
    let node = TestNode::start("a");
    let response = "HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: X-Hop, Keep-Alive\r\nX-Hop: 1\r\nKeep-Alive: \
        timeout=9\r\nProxy-Connection: keep-alive\r\nProxy-Authenticate: Basic\r\nX-End: 2\r\n\r\n";
    node.set_behavior("*", Behavior::raw(response, Then::Keep));
    let peer = Peer::start(&settings(&[&node]));
    let request = "GET / HTTP/1.1\r\nHost: test\r\nConnection: X-Hop, keep-alive, TE\r\nX-Hop: 1\r\nKeep-Alive: \
        timeout=9\r\nProxy-Connection: keep-alive\r\nTE: trailers\r\nUpgrade: h2c\r\nX-End: 2\r\nx-END: 3\r\n\
        Proxy-Authorization: Basic YTpi\r\nHTTP2-Settings: AAMAAABk\r\n\r\n";
    let response = RawClient::connect(peer.listener("web")).request(request).unwrap();
    for name in ["x-hop", "keep-alive", "proxy-connection", "proxy-authenticate"] {
        assert_eq!(response.field(name), None, "{name} in the response");
    }
    assert_eq!(response.field("x-end"), Some("2"));
    let seen = node.seen();
    let request = &seen.requests[0];
    for name in [
        "x-hop",
        "keep-alive",
        "proxy-connection",
        "upgrade",
        "proxy-authorization",
        "http2-settings",
    ] {
        assert_eq!(request.field(name), None, "{name} in the request");
    }
    // The peer accepts trailers, so it sends its own TE field.
    assert_eq!(request.field("te"), Some("trailers"));
    assert_eq!(request.field("connection"), Some("TE"));
    let lines: Vec<_> = request
        .fields
        .iter()
        .filter(|(name, _)| name.eq_ignore_ascii_case("x-end"))
        .collect();
    assert_eq!(
        lines.iter().map(|(_, value)| value.as_str()).collect::<Vec<_>>(),
        ["2", "3"],
        "repeated fields are neither merged nor reordered"
    );
    assert_eq!(request.field("host"), Some("test"));
}

#[test]
fn forwarding_headers_are_believed_only_from_trusted_proxies() {
    let node = TestNode::start("a");
    let forged = "GET / HTTP/1.1\r\nHost: shop.example:8080\r\nX-Forwarded-For: 203.0.113.9\r\nX-Forwarded-Proto: \
        https\r\nX-Forwarded-Host: evil.example\r\nForwarded: for=203.0.113.9\r\nX-Forwarded-Ssl: \
        on\r\nX-Forwarded-Client-Cert: root\r\nX-Real-IP: 203.0.113.9\r\nX_Forwarded_For: \
        203.0.113.9\r\nContent_Length: 5\r\nX_Request_Id: 7\r\n\r\n";
    let peer = Peer::start(&settings(&[&node]));
    assert_eq!(
        RawClient::connect(peer.listener("web")).request(forged).unwrap().status,
        200
    );
    let seen = node.seen();
    let request = &seen.requests[0];
    for name in [
        "x-forwarded-ssl",
        "x-forwarded-client-cert",
        "x-real-ip",
        "x_forwarded_for",
        "content_length",
    ] {
        assert_eq!(request.field(name), None, "{name}");
    }
    assert_eq!(
        request.field("x_request_id"),
        Some("7"),
        "an unrelated name with an underscore is kept"
    );
    assert_eq!(request.field("x-forwarded-for"), Some("127.0.0.1"));
    assert_eq!(request.field("x-forwarded-proto"), Some("http"));
    assert_eq!(request.field("x-forwarded-host"), Some("shop.example:8080"));
    let forwarded = request.field("forwarded").expect("RFC 7239").to_lowercase();
    assert!(
        forwarded.contains("for=127.0.0.1") && !forwarded.contains("203.0.113.9"),
        "{forwarded}"
    );
    assert!(
        forwarded.contains("proto=http") && forwarded.contains("host=\"shop.example:8080\""),
        "{forwarded}"
    );
    assert!(
        request.field("via").is_some_and(|via| via.starts_with("1.1 ")),
        "{:?}",
        request.field("via")
    );

    node.forget();
    let trusting_settings = settings(&[&node]).listener_line("trusted_proxies = [\"127.0.0.0/8\"]");
    let peer = Peer::start(&trusting_settings);
    assert_eq!(
        RawClient::connect(peer.listener("web")).request(forged).unwrap().status,
        200
    );
    let seen = node.seen();
    let request = &seen.requests[0];
    assert_eq!(request.field("x-forwarded-for"), Some("203.0.113.9, 127.0.0.1"));
    assert_eq!(request.field("x-forwarded-ssl"), Some("on"));
    assert_eq!(
        request.field("x_forwarded_for"),
        None,
        "a trusted proxy may forward this spelling from any client"
    );
    assert_eq!(request.field("x-forwarded-proto"), Some("https"));
    let forwarded = request.field("forwarded").expect("RFC 7239").to_lowercase();
    assert!(forwarded.starts_with("for=203.0.113.9, for=127.0.0.1"), "{forwarded}");

    node.forget();
    let empty_fields = "GET / HTTP/1.1\r\nHost: test\r\nX-Forwarded-For:\r\nForwarded: \r\n\r\n";
    assert_eq!(
        RawClient::connect(peer.listener("web"))
            .request(empty_fields)
            .unwrap()
            .status,
        200
    );
    let seen = node.seen();
    assert_eq!(seen.requests[0].field("x-forwarded-for"), Some("127.0.0.1"));
    assert_eq!(
        seen.requests[0].field("forwarded"),
        Some("for=127.0.0.1;host=\"test\";proto=http")
    );
}

#[test]
fn ip_hash_uses_forwarded_addresses_only_from_trusted_proxies() {
    let nodes = TestNode::start_many(4);
    let pool = |name: &str| {
        let pool = Pool::new(name).unchecked().line("strategy = \"ip_hash\"");
        pool.nodes(nodes.iter().map(TestNode::address))
    };
    let settings = Settings::default()
        .serve("http", pool("open"))
        .serve("http", pool("behind"));
    let peer = Peer::start(&settings.listener_line("trusted_proxies = [\"127.0.0.0/8\"]"));
    let count_nodes = |listener: &str| {
        let mut client = RawClient::connect(peer.listener(listener));
        let mut send_request = |number: u8| {
            let chain = format!("X-Forwarded-For: 192.0.2.{number}, 127.0.0.9");
            client
                .request(format!("GET / HTTP/1.1\r\nHost: test\r\n{chain}\r\n\r\n"))
                .unwrap()
                .text()
        };
        let names: Vec<String> = (0..40).map(&mut send_request).collect();
        assert_eq!(
            (0..40).map(send_request).collect::<Vec<_>>(),
            names,
            "each client stays at one node"
        );
        names.into_iter().collect::<std::collections::BTreeSet<_>>().len()
    };
    assert_eq!(
        count_nodes("open"),
        1,
        "X-Forwarded-For of an untrusted client is ignored"
    );
    assert_eq!(count_nodes("behind"), 4);
}

#[test]
fn an_upgraded_connection_relays_any_bytes() {
    let node = TestNode::start("a");
    let peer = Peer::start(&settings(&[&node]));
    let mut client = RawClient::connect(peer.listener("web"));
    // Bytes after the head of the request belong to the tunnel.
    client
        .send("GET /upgrade HTTP/1.1\r\nHost: test\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\nfirst")
        .unwrap();
    let head = client.head().unwrap();
    assert_eq!(head.status(), Ok(101));
    assert_eq!(
        (head.field("upgrade"), head.lists("connection", "upgrade")),
        (Some("echo"), true)
    );
    assert_eq!(client.bytes(5).unwrap(), b"first");
    let mut sent = 0;
    for length in [1, 100, 65_536, 300_000] {
        let bytes = Pattern::shared().at(sent, length);
        client.send(bytes).unwrap();
        assert_eq!(Pattern::shared().difference(sent, &client.bytes(length).unwrap()), None);
        sent += length as u64;
    }
    client.shutdown_write();
    assert_eq!(
        client.end(CLOSE_TIMEOUT),
        End::Closed,
        "the node sees the half close and closes its side too"
    );
    wait_until("the node's connection to end", || {
        node.inspect(|seen| seen.connections_open) == 0
    });
}

#[test]
fn a_request_with_a_body_can_change_the_protocol() {
    let node = TestNode::start("a");
    let peer = Peer::start(&settings(&[&node]));
    for (framing, body) in [
        ("Content-Length: 5", "hello"),
        ("Transfer-Encoding: chunked", "5\r\nhello\r\n0\r\n\r\n"),
    ] {
        let mut client = RawClient::connect(peer.listener("web"));
        let head =
            format!("POST /upgrade HTTP/1.1\r\nHost: test\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n{framing}\r\n\r\n");
        client.send(head).unwrap();
        // Only the bytes after the body belong to the tunnel.
        client.send(format!("{body}first")).unwrap();
        assert_eq!(client.head().unwrap().status(), Ok(101), "{framing}");
        assert_eq!(client.bytes(5).unwrap(), b"first", "{framing}");
        client.send("last").unwrap();
        client.shutdown_write();
        assert_eq!(client.read_to_end().unwrap(), b"last", "{framing}");
        assert_eq!(
            node.seen()
                .requests
                .back()
                .map(|request| (request.body_bytes, request.whole)),
            Some((5, true))
        );
    }
}

#[test]
fn a_connection_is_a_tunnel_only_after_status_101() {
    let node = TestNode::start("a");
    let front = Front::start(&settings(&[&node]));
    let mut client = RawClient::connect(front.listener("web"));
    // The node responds with 200, so the bytes after the request are the next request.
    let requests = "GET /no HTTP/1.1\r\nHost: test\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n\
               GET /next HTTP/1.1\r\nHost: test\r\n\r\n";
    client.send(requests).unwrap();
    assert_eq!(client.read_response("GET").unwrap().text(), "a\n");
    assert_eq!(client.read_response("GET").unwrap().text(), "a\n");
    let lines: Vec<String> = node
        .seen()
        .requests
        .iter()
        .map(|request| request.line.clone())
        .collect();
    assert_eq!(lines, ["GET /no HTTP/1.1", "GET /next HTTP/1.1"]);
    let requests = "POST /no HTTP/1.1\r\nHost: test\r\nConnection: Upgrade\r\nUpgrade: echo\r\nContent-Length: 2\r\n\r\n\
               hiGET /next HTTP/1.1\r\nHost: test\r\n\r\n";
    client.send(requests).unwrap();
    assert_eq!(client.read_response("POST").unwrap().text(), "a\n");
    assert_eq!(client.read_response("GET").unwrap().text(), "a\n");
    assert_eq!(
        node.seen().requests.back().map(|request| request.line.clone()),
        Some("GET /next HTTP/1.1".into())
    );
    assert_eq!(node.seen().faults, [""; 0]);
}

#[test]
fn expect_100_continue_gets_a_100_response() {
    let node = TestNode::start("a");
    let front = Front::start(&settings(&[&node]));
    let mut client = RawClient::connect(front.listener("web"));
    client
        .send("POST /digest HTTP/1.1\r\nHost: test\r\nExpect: 100-continue\r\nContent-Length: 5\r\n\r\n")
        .unwrap();
    assert_eq!(client.head().unwrap().status(), Ok(100));
    client.send("hello").unwrap();
    assert_eq!(client.read_response("POST").unwrap().status, 200);
    assert_eq!(client.get("/").status, 200);
    assert_eq!(node.seen().requests[0].body_bytes, 5);
}

#[test]
fn interim_responses_reach_http_1_1_clients_only() {
    let node = TestNode::start("a");
    node.set_behavior(
        "/hints",
        Behavior {
            interim: vec![103, 103],
            ..Behavior::default()
        },
    );
    let peer = Peer::start(&settings(&[&node]));
    let mut client = RawClient::connect(peer.listener("web"));
    let response = client.get("/hints");
    assert_eq!((response.interim.as_slice(), response.status), (&[103, 103][..], 200));
    client.send("GET /hints HTTP/1.0\r\nHost: test\r\n\r\n").unwrap();
    assert_eq!(
        client.read_response("GET").unwrap().interim,
        [0_u16; 0],
        "HTTP/1.0 has no 1xx responses (RFC 9110 section 15.2)"
    );
}

#[test]
fn an_early_response_reaches_a_client_that_is_still_sending() {
    let node = TestNode::start("a");
    node.set_behavior(
        "/large",
        Behavior {
            body_read: BodyRead::Never,
            ..Behavior::status(413)
        },
    );
    let front = Front::start(&settings(&[&node]).pool_line("buffer = 0"));
    let mut client = RawClient::connect(front.listener("web"));
    client
        .send("POST /large HTTP/1.1\r\nHost: test\r\nContent-Length: 100000000\r\n\r\n")
        .unwrap();
    client.send(Pattern::shared().at(0, 10_000)).unwrap();
    assert_eq!(client.read_response("POST").unwrap().status, 413);
    assert_eq!(RawClient::connect(front.listener("web")).get("/").status, 200);

    // A client that reads only after it has sent the whole body gets the same response.
    let mut client = RawClient::connect(front.listener("web"));
    client
        .send("POST /large HTTP/1.1\r\nHost: test\r\nContent-Length: 100000000\r\n\r\n")
        .unwrap();
    let piece = Pattern::shared().at(0, 1_000_000);
    for sent in 0..100 {
        client
            .send(piece)
            .unwrap_or_else(|error| panic!("after {sent} MB: {error}"));
    }
    assert_eq!(client.read_response("POST").unwrap().status, 413);
}

#[test]
fn only_idempotent_requests_are_retried() {
    let (good, bad) = (TestNode::start("good"), TestNode::start("bad"));
    bad.set_behavior("*", Behavior::raw("", Then::Reset));
    let settings = Settings::default().serve(
        "http",
        Pool::new("web")
            .unchecked()
            .line("strategy = \"round_robin\"")
            .nodes([good.address(), bad.address()]),
    );
    let peer = Peer::start(&settings);
    for _ in 0..20 {
        let response = RawClient::connect(peer.listener("web")).get("/");
        assert_eq!(
            (response.status, response.text().as_str()),
            (200, "good\n"),
            "GET is retried at another node"
        );
    }
    assert!(bad.seen().requests_total >= 1, "the bad node was tried");
    bad.forget();
    good.forget();
    let post = "POST /order HTTP/1.1\r\nHost: test\r\nContent-Length: 2\r\n\r\nhi";
    let statuses: Vec<u16> = (0..20)
        .map(|_| RawClient::connect(peer.listener("web")).request(post).unwrap().status)
        .collect();
    let (failed, delivered) = (bad.seen().requests.len(), good.seen().requests.len());
    assert_eq!(failed + delivered, 20, "each POST reaches exactly one node");
    assert_eq!(
        statuses.iter().filter(|&&status| status == 502).count(),
        failed,
        "{statuses:?}"
    );
}

#[test]
fn a_retry_resends_the_whole_chunked_body_and_no_pipelined_request() {
    let (good, bad) = (TestNode::start("good"), TestNode::start_many(2));
    let pool = Pool::new("web")
        .unchecked()
        .line("retries = 2")
        .line("buffer_wait = '1s'")
        .nodes(bad.iter().map(TestNode::address));
    let pool = pool.node(&good.address().to_string(), &["backup = true"]);
    let peer = Peer::start(&Settings::default().serve("http", pool));
    const PUT: &str = "PUT /digest HTTP/1.1\r\nHost: test\r\nTransfer-Encoding: chunked\r\n\r\n";
    const NEXT: &str = "GET /next HTTP/1.1\r\nHost: test\r\n\r\n";
    bad.iter()
        .for_each(|node| node.set_behavior("/digest", Behavior::raw("", Then::Close)));
    bad.iter()
        .for_each(|node| node.set_behavior("/next", Behavior::status(200)));
    for (body, bytes) in [("0\r\n\r\n", 0), ("5\r\nhello\r\n0\r\n\r\n", 5)] {
        good.forget();
        let mut client = RawClient::connect(peer.listener("web"));
        client.send(format!("{PUT}{body}{NEXT}")).unwrap();
        let response = client.read_response("PUT").unwrap();
        assert_eq!(
            (response.status, response.field("node")),
            (200, Some("good")),
            "{body:?}: retried at the last node"
        );
        assert_eq!(
            client.read_response("GET").map(|response| response.status),
            Ok(200),
            "{body:?}: the pipelined request"
        );
        assert_eq!(good.inspect(|seen| seen.requests[0].body_bytes), bytes, "{body:?}");
    }

    // The same while the client has not sent the whole body yet.
    let close_early = Behavior {
        body_read: BodyRead::Never,
        ..Behavior::raw("", Then::Close)
    };
    bad.iter()
        .for_each(|node| node.set_behavior("/digest", close_early.clone()));
    good.forget();
    let mut client = RawClient::connect(peer.listener("web"));
    client.send(format!("{PUT}5\r\nhel")).unwrap();
    wait_until("the request at the last node", || {
        good.inspect(|seen| seen.in_flight) == 1
    });
    client.send("lo\r\n6\r\n world\r\n0\r\n\r\n").unwrap();
    assert_eq!(client.read_response("PUT").map(|response| response.status), Ok(200));
    assert_eq!(good.inspect(|seen| seen.requests[0].body_bytes), 11);
}

#[test]
fn gateway_errors_reveal_no_addresses_or_node_names() {
    let closed_port = cluster_tests::ports::free();
    let slow = TestNode::start("slow");
    slow.set_behavior(
        "*",
        NodeResponse::Raw {
            bytes: String::new(),
            then: Then::Hang,
        },
    );
    let broken = TestNode::start("broken");
    broken.set_behavior("*", Behavior::raw("nonsense\r\n\r\n", Then::Close));
    let settings = Settings::one("gone", "http", [closed_port])
        .serve(
            "http",
            Pool::new("slow")
                .unchecked()
                .line("response_timeout = \"300ms\"")
                .nodes([slow.address()]),
        )
        .serve("http", Pool::new("broken").unchecked().nodes([broken.address()]));
    let peer = Peer::start(&settings);
    for (listener, statuses) in [("gone", &[502, 503][..]), ("slow", &[504]), ("broken", &[502])] {
        let mut client = RawClient::connect(peer.listener(listener));
        for _ in 0..2 {
            let response = client.request("GET / HTTP/1.1\r\nHost: test\r\n\r\n").unwrap();
            assert!(
                statuses.contains(&response.status),
                "{listener}: {}",
                response.head.start
            );
            let body = response.text();
            assert!(!body.is_empty() && body.len() < 200, "a short reason: {body:?}");
            assert!(
                !body.contains("127.0.0.1") && !body.contains("-1"),
                "no address and no node name: {body:?}"
            );
        }
    }
}

#[test]
fn a_client_disconnect_cancels_its_request() {
    let node = TestNode::start("a");
    let front = Front::start(&settings(&[&node]));
    let mut client = RawClient::connect(front.listener("web"));
    client
        .send("GET /bytes/1000000000 HTTP/1.1\r\nHost: test\r\n\r\n")
        .unwrap();
    assert_eq!(client.head().unwrap().status(), Ok(200));
    client.reset();
    wait_until("the node to notice the disconnect", || {
        node.inspect(|seen| seen.in_flight) == 0
    });
    let mut next_client = RawClient::connect(front.listener("web"));
    for _ in 0..3 {
        assert_eq!(
            next_client.get("/").text(),
            "a\n",
            "the next response has no bytes of the canceled one"
        );
    }
}

#[test]
fn a_truncated_response_is_not_completed() {
    let node = TestNode::start("a");
    node.set_behavior(
        "/cut",
        Behavior::raw("HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\nhalf", Then::Close),
    );
    node.set_behavior(
        "/chunk",
        Behavior::raw(
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nhalf\r\n",
            Then::Reset,
        ),
    );
    let front = Front::start(&settings(&[&node]));
    for path in ["/cut", "/chunk"] {
        let mut client = RawClient::connect(front.listener("web"));
        let error = client
            .request(format!("GET {path} HTTP/1.1\r\nHost: test\r\n\r\n"))
            .unwrap_err();
        assert!(
            matches!(error, ResponseError::Cut | ResponseError::Reset),
            "{path}: {error:?}"
        );
    }
}

/// Starts a server on a Unix socket that responds to each request with the value of its `Host` header.
fn start_unix_node(socket: &Path) {
    let listener = UnixListener::bind(socket).expect("the path is free");
    thread::spawn(move || {
        for stream in listener.incoming() {
            let stream = stream.expect("a connection");
            thread::spawn(move || {
                let mut host = String::new();
                for line in BufReader::new(&stream).lines().map_while(Result::ok) {
                    if let Some(value) = line.strip_prefix("Host: ") {
                        host = value.to_owned();
                    }
                    if line.is_empty() {
                        let response = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{host}", host.len());
                        (&stream)
                            .write_all(response.as_bytes())
                            .expect("the peer reads the response");
                    }
                }
            });
        }
    });
}

#[test]
fn nodes_have_only_the_unix_sockets_that_the_settings_file_permits() {
    let folder = tempfile::tempdir().unwrap();
    for name in ["app.sock", "docker.sock", "other.sock"] {
        start_unix_node(&folder.path().join(name));
    }
    let address = |name: &str| format!("unix:{}", folder.path().join(name).display());
    let pool = |name: &str| Pool::new(name).checked_fast().line("host = \"node\"");
    let settings = Settings::default()
        .serve("http", pool("app").node(&address("app.sock"), &[]))
        .serve("http", pool("engine").node(&address("docker.sock"), &[]));
    let peer = Peer::start(&settings);
    let state = |node: &str| peer.json(&format!("/api/v1/nodes/{node}"))["state"]["verdict"].clone();
    wait_until("the states of the nodes", || {
        state("app-1") == "up" && state("engine-1") == "down"
    });
    let mut client = RawClient::connect(peer.listener("app"));
    for _ in 0..2 {
        assert_eq!(client.get("/").text(), "localhost");
    }
    assert!(get_once(peer.listener("engine"), "/").is_some_and(|response| response.status >= 502));

    // The catalog can come from another peer.
    let other = json!({"id": "other", "address": address("other.sock")});
    let api = Api {
        address: peer.api(),
        namespace: None,
    };
    let added = api
        .request(&Request::write("POST", "/api/v1/pools/app/nodes", other), WAIT_TIMEOUT)
        .unwrap();
    assert_eq!(added.status, 201, "{}", added.json);
    wait_until("the new node to be down", || state("other") == "down");
    let results = peer.json("/api/v1/nodes/other/observations").to_string();
    assert!(results.contains("do not permit this socket"), "{results}");
}
