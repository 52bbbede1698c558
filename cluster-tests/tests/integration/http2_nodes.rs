//! HTTP/2 to nodes: nghttpd, and nodes that break the protocol.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use cluster_tests::certificates::Authority;
use cluster_tests::frames::{
    CONTINUATION, DATA, END_HEADERS, END_STREAM, Frame, GOAWAY, HEADERS, PING, PREFACE, RST_STREAM, SETTINGS, fields,
};
use cluster_tests::http2::{self, Http2};
use cluster_tests::nghttpd::Nghttpd;
use cluster_tests::nginx::Nginx;
use cluster_tests::node::TestNode;
use cluster_tests::pattern::Pattern;
use cluster_tests::peer::Peer;
use cluster_tests::raw::RawClient;
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::wait::{WAIT_TIMEOUT, wait_until};
use cluster_tests::{need, ports, tcp_server};

fn settings(pool: Pool, nodes: impl IntoIterator<Item = SocketAddr>) -> Settings {
    Settings::default()
        .peer_line("workers = 1")
        .serve("http", pool.line("http2 = true").nodes(nodes))
}

/// Returns the value of a counter of the first node.
fn node_counter(peer: &Peer, name: &str) -> f64 {
    let metrics = peer.get("/metrics").text();
    let line = metrics
        .lines()
        .find(|line| line.starts_with(name) && line.contains("\"web-1\""));
    line.and_then(|line| line.rsplit(' ').next()?.parse().ok())
        .unwrap_or_else(|| panic!("no {name} in {metrics}"))
}

/// Sends requests with h2load, 8 × 25 at a time, and asserts that all succeed.
fn assert_all_succeed(peer: &Peer, requests: u32, arguments: &[&str]) {
    let h2load = need::program("h2load");
    let (url, count) = (format!("http://{}/small", peer.listener("web")), requests.to_string());
    let output = Command::new(h2load)
        .args(["-n", &count, "-c", "8", "-m", "25", &url])
        .args(arguments)
        .output();
    let output = String::from_utf8_lossy(&output.expect("h2load runs").stdout).into_owned();
    assert!(
        output.contains(&format!("{requests} succeeded, 0 failed, 0 errored, 0 timeout")),
        "{output}"
    );
}

#[test]
#[ignore = "system: needs nghttpd"]
fn requests_and_checks_reach_nghttpd_over_shared_connections() {
    let (authority, folder) = (Authority::new(), tempfile::tempdir().expect("a folder"));
    let certificate = authority.issue_in_one(folder.path(), &["127.0.0.1"]);
    let profile = format!(
        r#"
        [[tls]]
        name = "inner"
        ca_file = {:?}
        "#,
        authority.write(folder.path())
    );
    // The arguments of the node, TLS, and the most connections for 200 concurrent requests.
    for (arguments, tls, connections_max) in [
        (&[][..], None, 4.0),
        (
            &["--padding=200", "--header-table-size=0", "--window-bits=12"],
            Some(&*certificate),
            4.0,
        ),
        (&["--max-concurrent-streams=2"], None, 200.0),
    ] {
        let node = Nghttpd::start(&[arguments, &["--echo-upload"]].concat(), tls, None);
        let pool = Pool::new("web").checked("{ type = \"http\", path = \"/health\", contains = \"up\" }");
        let pool = if tls.is_some() {
            pool.line("tls = \"inner\"")
        } else {
            pool
        };
        let peer = Peer::start_file(
            &format!("{}{profile}", settings(pool, [node.address()]).evenkeel_toml()),
            &[],
        );
        wait_until("a successful check", || {
            peer.json("/api/v1/nodes/web-1")["state"]["verdict"] == "up"
        });
        assert_all_succeed(&peer, 10_000, &[]);
        let connections = node_counter(&peer, "evenkeel_node_connections_total");
        assert!(
            (1.0..=connections_max).contains(&connections),
            "{arguments:?}: {connections} connections"
        );

        let body = Pattern::shared().body(1 << 20);
        let response = RawClient::connect(peer.listener("web")).get("/1m");
        assert!(
            response.body == body && response.field("content-length") == Some("1048576"),
            "{arguments:?}"
        );
        let echoed = Http2::connect(peer.listener("web"))
            .post("/echo", &body)
            .expect("a response");
        assert!(echoed.body == body, "{arguments:?}: {} bytes", echoed.body.len());
    }
}

#[test]
#[ignore = "system: needs nginx"]
fn no_post_fails_at_a_node_that_ends_each_connection_after_some_requests() {
    let address = ports::free();
    let server =
        format!("server {{ listen {address} http2; keepalive_requests 70; lingering_close always; return 200 done; }}");
    let _node = Nginx::start_http(&server, address);
    let peer = Peer::start(&settings(Pool::new("web").unchecked().line("retries = 0"), [address]));
    let body = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&body, "order=1").expect("a file");
    assert_all_succeed(&peer, 3_000, &["-d", &body.path().display().to_string()]);
    assert!(node_counter(&peer, "evenkeel_node_connections_total") >= 3_000.0 / 70.0);
}

#[test]
#[ignore = "system: needs nginx"]
fn a_head_that_makes_nginx_close_its_connection_fails_no_other_request() {
    let address = ports::free();
    let server = format!("server {{ listen {address} http2; return 200 done; }}");
    let _node = Nginx::start_http(&server, address);
    let peer = Peer::start(&settings(Pool::new("web").unchecked().line("retries = 0"), [address]));
    for (bytes, status) in [(10, 200), (7_500, 200), (9_000, 502), (10, 200)] {
        let request = format!("GET / HTTP/1.1\r\nHost: test\r\nCookie: {}\r\n\r\n", "x".repeat(bytes));
        assert_eq!(
            RawClient::connect(peer.listener("web"))
                .request(request)
                .expect("a response")
                .status,
            status
        );
    }
    assert_eq!(
        node_counter(&peer, "evenkeel_node_connections_total"),
        3.0,
        "the small heads share one"
    );
}

#[test]
fn websockets_use_http_1_and_a_node_without_http_2_is_named() {
    let node = TestNode::start("a");
    let mut peer = Peer::start(&settings(Pool::new("web").unchecked(), [node.address()]));
    let mut client = RawClient::connect(peer.listener("web"));
    client
        .send("GET /upgrade HTTP/1.1\r\nHost: test\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n")
        .unwrap();
    assert_eq!(client.read_response("GET").expect("a response").status, 101);
    assert_eq!(RawClient::connect(peer.listener("web")).get("/").status, 502);
    let hint = "remove \"http2 = true\" from its pool";
    peer.process()
        .wait_log(hint, WAIT_TIMEOUT, |log| log.contains(hint).then_some(()));
}

/// The result that a client gets from a node with a script.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Outcome {
    Status(u16),
    /// The response breaks off, or is replaced by 502 before it begins.
    Incomplete,
}

/// The frames that a node sends for a stream.
type Script = fn(u32) -> Vec<Frame>;

fn head(id: u32, flags: u8, more: &[(&str, &str)]) -> Frame {
    Frame::new(
        HEADERS,
        END_HEADERS | flags,
        id,
        fields(&[&[(":status", "200")], more].concat()),
    )
}

fn status(id: u32, flags: u8, status: &str) -> Frame {
    Frame::new(HEADERS, END_HEADERS | flags, id, fields(&[(":status", status)]))
}

fn reset(id: u32, code: u8) -> Frame {
    Frame::new(RST_STREAM, 0, id, [0, 0, 0, code])
}

/// Sends these frames the first time, and a response after that.
fn once(id: u32, calls: &AtomicU32, first: Frame) -> Vec<Frame> {
    vec![if calls.fetch_add(1, Relaxed).is_multiple_of(2) {
        first
    } else {
        head(id, END_STREAM, &[])
    }]
}

static REFUSED: AtomicU32 = AtomicU32::new(0);
static GONE_AWAY: AtomicU32 = AtomicU32::new(0);
static RESET: AtomicU32 = AtomicU32::new(0);

/// The path of a POST, the response of the node, the result, and whether another stream of the connection is unharmed.
#[rustfmt::skip]
const SCRIPTS: [(&str, Script, Outcome, bool); 23] = [
    ("/interim", |id| vec![status(id, 0, "103"), head(id, END_STREAM, &[])], Outcome::Status(200), true),
    ("/refused-once", |id| once(id, &REFUSED, reset(id, 7)), Outcome::Status(200), true),
    ("/goaway", |id| once(id, &GONE_AWAY, Frame::new(GOAWAY, 0, 0, [(id - 1).to_be_bytes(), [0; 4]].concat())), Outcome::Status(200), true),
    ("/refused-always", |id| vec![reset(id, 7)], Outcome::Status(502), true),
    // The second attempt would succeed, but the node may have processed the first one.
    ("/reset-once", |id| vec![if RESET.fetch_add(1, Relaxed) < 2 { reset(id, 2) } else { head(id, END_STREAM, &[]) }], Outcome::Status(502), true),
    ("/reset-always", |id| vec![reset(id, 8)], Outcome::Status(502), true),
    ("/reset-later", |id| vec![head(id, 0, &[]), Frame::new(DATA, 0, id, *b"part"), reset(id, 0)], Outcome::Incomplete, true),
    ("/too-short", |id| vec![head(id, 0, &[("content-length", "5")]), Frame::new(DATA, END_STREAM, id, *b"part")], Outcome::Incomplete, true),
    ("/no-data", |id| vec![head(id, END_STREAM, &[("content-length", "5")])], Outcome::Incomplete, true),
    ("/too-long", |id| vec![head(id, 0, &[("content-length", "3")]), Frame::new(DATA, END_STREAM, id, *b"part")], Outcome::Incomplete, true),
    ("/two-lengths", |id| vec![head(id, 0, &[("content-length", "3"), ("content-length", "4")])], Outcome::Status(502), true),
    ("/line-break", |id| vec![head(id, END_STREAM, &[("x-a", "1\r\nSet-Cookie: a")])], Outcome::Status(502), true),
    ("/chunks", |id| vec![head(id, END_STREAM, &[("transfer-encoding", "chunked")])], Outcome::Status(502), true),
    ("/status", |id| vec![status(id, END_STREAM, "2000")], Outcome::Status(502), true),
    ("/switch", |id| vec![status(id, 0, "101")], Outcome::Status(502), true),
    ("/many-interim", |id| vec![status(id, 0, "102"); 50], Outcome::Status(502), true),
    ("/data-first", |id| vec![Frame::new(DATA, 0, id, *b"part")], Outcome::Status(502), true),
    ("/bad-trailer", |id| vec![head(id, 0, &[]), head(id, END_STREAM, &[])], Outcome::Incomplete, true),
    ("/pings", |_| vec![Frame::new(PING, 0, 0, [0; 8]); 2_000], Outcome::Status(502), false),
    ("/endless-head", |id| [vec![Frame::new(HEADERS, 0, id, [])], vec![Frame::new(CONTINUATION, 0, id, [0x88; 1_000]); 200]].concat(), Outcome::Status(502), false),
    ("/push", |id| vec![Frame::new(5, END_HEADERS, id, [0, 0, 0, 2])], Outcome::Status(502), false),
    ("/enable-push", |_| vec![Frame::new(SETTINGS, 0, 0, [0, 2, 0, 0, 0, 1])], Outcome::Status(502), false),
    ("/unknown-stream", |id| vec![head(id + 100, END_STREAM, &[])], Outcome::Status(502), false),
];

/// Responds by the script of each path. `/other` gets its head at once, and ends when the client ends its request.
fn serve_scripts(mut stream: TcpStream) -> io::Result<()> {
    stream.read_exact(&mut [0; PREFACE.len()])?;
    stream.write_all(&Frame::new(SETTINGS, 0, 0, []).bytes())?;
    let mut other = 0;
    loop {
        let mut header = [0; 9];
        stream.read_exact(&mut header)?;
        let [high, middle, low, kind, flags, id @ ..] = header;
        let (id, mut payload) = (
            u32::from_be_bytes(id),
            vec![0; u32::from_be_bytes([0, high, middle, low]) as usize],
        );
        stream.read_exact(&mut payload)?;
        // A peer does not compress the values of fields.
        let has_path = |path: &str| kind == HEADERS && String::from_utf8_lossy(&payload).contains(path);
        let frames = match SCRIPTS.iter().find(|(path, ..)| has_path(path)) {
            Some((_, script, ..)) => script(id),
            None if has_path("/other") => {
                other = id;
                vec![head(id, 0, &[])]
            }
            None if kind == DATA && id == other && flags == END_STREAM => {
                vec![Frame::new(DATA, END_STREAM, id, *b"done")]
            }
            None => continue,
        };
        stream.write_all(&frames.iter().flat_map(Frame::bytes).collect::<Vec<_>>())?;
    }
}

#[test]
fn a_node_that_breaks_http_2_fails_one_request_or_its_own_connection() {
    let peer = Peer::start(&settings(
        Pool::new("web").unchecked(),
        [tcp_server::start(serve_scripts)],
    ));
    let client = Http2::connect(peer.listener("web"));
    for (path, _, expected, is_other_unharmed) in SCRIPTS {
        let (other, mut upload) = client.begin(http2::request("POST", "/other"));
        let other = client.run(other).expect("the head of a response");
        let request = format!("POST {path} HTTP/1.1\r\nHost: test\r\nContent-Length: 2\r\n\r\nhi");
        let over_http1 = RawClient::connect(peer.listener("web"))
            .request(request)
            .ok()
            .map(|response| response.status);
        let over_http2 = client.post(path, b"hi").ok().map(|response| response.status);
        for found in [over_http1, over_http2] {
            let found = found.filter(|status| (*status, expected) != (502, Outcome::Incomplete));
            assert_eq!(found.map_or(Outcome::Incomplete, Outcome::Status), expected, "{path}");
        }
        let _ = upload.send_data(bytes::Bytes::new(), true);
        let other = client.run(http2::whole(other)).map(|response| response.text());
        assert_eq!(
            other.ok().as_deref(),
            is_other_unharmed.then_some("done"),
            "the other stream beside {path}"
        );
    }
}

#[test]
fn each_error_of_the_peer_is_logged_with_its_reason_at_a_limited_rate() {
    let (scripts, node) = (tcp_server::start(serve_scripts), TestNode::start("a"));
    let pool = |name| Pool::new(name).unchecked().line("retries = 0");
    let mut peer = Peer::start(
        &settings(pool("web"), [scripts])
            .serve("http", pool("old").nodes([node.address()]))
            .serve(
                "http",
                pool("slow").line("response_timeout = \"50ms\"").nodes([node.address()]),
            )
            .serve("http", pool("gone").nodes([ports::free()]))
            .serve("http", pool("empty")),
    );
    // The next request finds an idle connection, which the node closes.
    assert_eq!(RawClient::connect(peer.listener("old")).get("/").status, 200);
    let cases = [
        (
            "web",
            "/reset-always",
            "502: the upstream server reset the stream",
            "node=web-1",
        ),
        (
            "web",
            "/refused-always",
            "502: the upstream server did not accept the request",
            "node=web-1",
        ),
        (
            "old",
            "/close",
            "502: the connection to the upstream server was lost",
            "node=old-1",
        ),
        (
            "slow",
            "/freeze",
            "504: the upstream server did not respond in time",
            "node=slow-1",
        ),
        ("gone", "/", "502: cannot connect to the upstream server", "refused"),
        ("empty", "/", "503: no upstream server is available", "pool=empty"),
    ];
    for (listener, path, reason, _) in cases {
        for _ in 0..3 {
            let request = format!("POST {path} HTTP/1.1\r\nHost: test\r\nContent-Length: 0\r\n\r\n");
            let text = RawClient::connect(peer.listener(listener))
                .request(request)
                .expect("a response")
                .text();
            assert!(text.contains(&reason[5..]), "{path}: {text}");
        }
    }
    peer.process().wait_log("the last error", WAIT_TIMEOUT, |log| {
        log.contains(cases[5].2).then_some(())
    });
    let log = peer.log();
    for (_, _, reason, place) in cases {
        let lines: Vec<&str> = log.lines().filter(|line| line.contains(reason)).collect();
        assert!(matches!(lines[..], [line] if line.contains(place)), "{reason}: {log}");
    }
}
