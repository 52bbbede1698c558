//! What takes the slots of a node, which `max_connections` limits: relays, queued requests and clients that do not read.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use cluster_tests::frames::{DATA, END_STREAM, Frame, Frames, HEADERS, RST_STREAM, SETTINGS, WINDOW_UPDATE};
use cluster_tests::need;
use cluster_tests::nghttpd::Nghttpd;
use cluster_tests::node::TestNode;
use cluster_tests::pattern::Pattern;
use cluster_tests::peer::Peer;
use cluster_tests::raw::{RawClient, SILENCE_MAX};
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::wait::{pause, wait_until};

const UPGRADE: &str = "GET /upgrade HTTP/1.1\r\nHost: test\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n";

/// Opens a connection that the node has upgraded. `None`: it was refused.
fn open_relay(listener: SocketAddr) -> Option<TcpStream> {
    let mut stream = TcpStream::connect(listener).expect("the peer accepts a connection");
    stream.set_read_timeout(Some(SILENCE_MAX)).expect("a timeout");
    stream.write_all(UPGRADE.as_bytes()).ok()?;
    let mut status = [0; 12];
    stream.read_exact(&mut status).ok()?;
    (&status == b"HTTP/1.1 101").then_some(stream)
}

#[test]
#[ignore = "system: needs thousands of open files"]
fn thousands_of_relays_reach_one_node_with_default_settings() {
    // Each relay needs two descriptors here and two in the peer, and other tests need some too.
    let count = 7_500;
    need::open_files(2 * count + 5_000);
    for protocol in ["tcp", "http"] {
        let node = TestNode::start("a");
        let peer = Peer::start(&Settings::one("web", protocol, [node.address()]));
        let open = |number| open_relay(peer.listener("web")).unwrap_or_else(|| panic!("{protocol}: relay {number}"));
        let relays: Vec<TcpStream> = (0..count).map(open).collect();
        assert_eq!(peer.json("/api/v1/nodes/web-1")["connections"], count, "{protocol}");
        assert_eq!(
            RawClient::connect(peer.listener("web")).get("/").status,
            200,
            "{protocol}"
        );
        let health = peer.json("/api/health/detailed").to_string();
        assert!(!health.contains("nodes_full"), "{protocol}: {health}");
        drop(relays);
        wait_until("the relays to end", || {
            peer.json("/api/v1/nodes/web-1")["connections"] == 0
        });
    }
}

#[test]
#[ignore = "system: needs thousands of open files"]
fn a_limit_that_is_set_applies_to_relays() {
    for (protocol, line, count, timeout) in [
        ("tcp", "max_connections = 1024", 1_024, "100ms"),
        ("http", "max_connections = 3", 3, "100ms"),
        // A peer starts with one place of these, and gets the others within about a second.
        ("tcp", "max_connections_total = 4", 4, "5s"),
    ] {
        need::open_files(4_000);
        let node = TestNode::start("a");
        let pool = Pool::new("web")
            .unchecked()
            .line(format!("queue_timeout = \"{timeout}\""));
        let peer = Peer::start(&Settings::default().serve(protocol, pool.node(&node.address().to_string(), &[line])));
        let relays: Vec<TcpStream> = (0..count + 2).map_while(|_| open_relay(peer.listener("web"))).collect();
        assert_eq!(relays.len(), count, "{protocol} with {line}");
    }
}

/// Opens a connection whose client reads no data, and requests this path in `count` streams.
fn request_without_reading(peer: &Peer, path: &str, count: u32) -> Frames {
    let mut frames = Frames::connect(peer.listener("web"));
    assert!(
        frames.send(&[Frame::new(SETTINGS, 0, 0, [0, 4, 0, 0, 0, 0])]),
        "a window of 0"
    );
    let head = [
        (":method", "GET"),
        (":scheme", "http"),
        (":path", path),
        (":authority", "x.test"),
    ];
    assert!((0..count).all(|number| frames.head(1 + 2 * number, true, &head)));
    frames
}

fn start_peer_with_one_slot(node: &TestNode, listener_line: &str) -> Peer {
    let pool = Pool::new("web").unchecked().line("queue_timeout = \"1m\"");
    let pool = pool.node(&node.address().to_string(), &["max_connections = 1"]);
    Peer::start(
        &Settings::default()
            .peer_line("workers = 1")
            .serve("http", pool)
            .listener_line(listener_line),
    )
}

#[test]
fn three_thousand_requests_wait_for_a_node_with_default_settings() {
    let node = TestNode::start("a");
    let peer = start_peer_with_one_slot(&node, "http2_max_streams = 3001");
    let _frames = request_without_reading(&peer, "/freeze", 3_001);
    wait_until("all but one to wait", || {
        peer.json("/api/health/detailed")["pools"][0]["waiting"] == 3_000
    });
    assert_eq!(peer.failures("queue_full"), 0);
}

#[test]
fn a_short_response_frees_its_node_before_the_client_reads_it() {
    let node = TestNode::start("a");
    let peer = start_peer_with_one_slot(&node, "body_rate_grace = \"1h\"");
    for (path, length) in [("/bytes/3", 3), ("/bytes/50000", 50_000), ("/chunked/40000", 40_000)] {
        let mut frames = request_without_reading(&peer, path, 4);
        frames
            .find(|frame| frame.kind == HEADERS && frame.stream == 7)
            .expect("the head of the last response");
        assert_eq!(RawClient::connect(peer.listener("web")).get("/").status, 200, "{path}");
        assert!(frames.send(&[Frame::new(WINDOW_UPDATE, 0, 3, 60_000_u32.to_be_bytes())]));
        let mut body: Vec<u8> = Vec::new();
        frames.find(|frame| {
            let is_data = frame.kind == DATA && frame.stream == 3;
            body.extend(frame.payload.iter().filter(|_| is_data));
            is_data && frame.flags & END_STREAM != 0
        });
        assert!(body == Pattern::shared().body(length), "{path}: {} bytes", body.len());
    }
    assert_eq!(
        node.seen()
            .requests
            .iter()
            .map(|seen| seen.connection)
            .collect::<BTreeSet<_>>()
            .len(),
        1,
        "the connection to the node is used again"
    );
}

#[test]
fn a_client_that_does_not_read_gives_way_to_a_request_that_waits() {
    let node = TestNode::start("a");
    let peer = start_peer_with_one_slot(&node, "body_rate_grace = \"1s\"");
    let mut frames = request_without_reading(&peer, "/bytes/90000000", 1);
    frames
        .find(|frame| frame.kind == HEADERS)
        .expect("the head of the response");
    let mut over_http1 = RawClient::connect(peer.listener("web"));
    over_http1
        .send("GET /bytes/90000000 HTTP/1.1\r\nHost: test\r\n\r\n")
        .unwrap();
    assert_eq!(over_http1.head().expect("a response").status(), Ok(200));
    assert!(frames.find(|frame| frame.kind == RST_STREAM).is_some());
    pause(Duration::from_millis(7_200));
    assert_eq!(
        peer.failures("stalled_readers_cut"),
        1,
        "a client may pause while no request waits"
    );
    assert_eq!(RawClient::connect(peer.listener("web")).get("/").status, 200);
    assert_eq!(peer.failures("stalled_readers_cut"), 2);
}

#[test]
fn a_client_that_reads_steadily_keeps_its_response_while_a_request_waits() {
    let node = TestNode::start("a");
    let peer = start_peer_with_one_slot(&node, "body_rate_grace = \"1s\"");
    let mut reader = TcpStream::connect(peer.listener("web")).unwrap();
    reader
        .write_all(b"GET /bytes/90000000 HTTP/1.1\r\nHost: test\r\n\r\n")
        .unwrap();
    // A fast beginning makes the buffers grow. Then the socket of the peer reports room about every two seconds.
    reader.read_exact(&mut vec![0; 10_000_000]).unwrap();
    let mut waiting = RawClient::connect(peer.listener("web"));
    waiting.send("GET / HTTP/1.1\r\nHost: test\r\n\r\n").unwrap();
    for _ in 0..50 {
        reader.read_exact(&mut vec![0; 60_000]).unwrap();
        pause(Duration::from_millis(100));
    }
    assert_eq!(peer.failures("stalled_readers_cut"), 0);
    drop(reader);
    assert_eq!(waiting.head().expect("a response").status(), Ok(200));
}

#[test]
#[ignore = "system: needs nghttpd"]
fn streams_that_are_not_read_share_a_limit_of_memory() {
    let node = Nghttpd::start(&[], None, None);
    let pool = Pool::new("web")
        .unchecked()
        .line("http2 = true")
        .nodes([node.address()]);
    let peer = Peer::start(
        &Settings::default()
            .serve("http", pool)
            .listener_line("http2_max_streams = 600")
            .listener_line("buffer_responses = false"),
    );
    let mut frames = request_without_reading(&peer, "/1m", 600);
    // Each stream holds a window of 256 KiB and some more, so between 380 and 512 fit into 128 MiB.
    wait_until("streams to end", || peer.failures("stalled_readers_cut") >= 600 - 512);
    assert!(peer.failures("stalled_readers_cut") <= 600 - 380);
    assert!(frames.find(|frame| frame.kind == RST_STREAM).is_some());
}
