//! A peer that receives SIGTERM finishes its active requests and exits with status 0.

use std::io::{ErrorKind, Read};
use std::net::TcpListener;
use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use cluster_tests::node::{NodeResponse, TestNode};
use cluster_tests::peer::Peer;
use cluster_tests::raw::{End, RawClient, ResponseError};
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::wait::{WAIT_TIMEOUT, pause, wait_until};
use evenkeel::sys;
use rustix::process::Signal;

fn start_peer(node: &TestNode, lines: &[&str]) -> Peer {
    let settings = Settings::one("web", "http", [node.address()]);
    Peer::start(&lines.iter().fold(settings, |settings, line| settings.peer_line(*line)))
}

#[test]
#[ignore = "system: measures time"]
fn a_service_that_restarts_accepts_connections_until_all_of_them_are_short() {
    let node = TestNode::start("a");
    let folder = tempfile::tempdir().unwrap();
    // As systemd does for a service, this keeps the listening sockets open.
    let socket = folder.path().join("notify");
    let _systemd = UnixDatagram::bind(&socket).unwrap();
    let settings = Settings::one("web", "http", [node.address()]).peer_line("announce = \"0s\"");
    let mut peer = Peer::start_file(
        &settings.evenkeel_toml(),
        &[("NOTIFY_SOCKET", socket.to_str().unwrap())],
    );
    let address = peer.listener("web");
    let begin_upload = || {
        let before = node.inspect(|seen| seen.requests_total);
        let mut client = RawClient::connect(address);
        client
            .send(
                "POST /digest HTTP/1.1\r\nHost: test\r\nTransfer-Encoding: chunked\r\nIncremental: ?1\r\n\r\n5\r\nhell",
            )
            .unwrap();
        wait_until("the upload to reach the node", || {
            node.inspect(|seen| seen.requests_total) > before
        });
        client
    };
    let finish_upload = |mut client: RawClient| {
        client.send("o\r\n0\r\n\r\n").unwrap();
        assert_eq!(client.read_response("POST").unwrap().status, 200);
    };
    let first = begin_upload();
    peer.process().signal(Signal::TERM);
    wait_until("/health to return 503", || peer.is_shutting_down());
    // It begins while the first one lasts, which is not short, and ends after it.
    let second = begin_upload();
    pause(Duration::from_secs(3));
    finish_upload(first);
    pause(Duration::from_millis(500));
    assert_eq!(RawClient::connect(address).get("/").status, 200);
    finish_upload(second);
    assert!(peer.process().wait(WAIT_TIMEOUT).success());
}

#[test]
fn idle_connections_do_not_delay_a_stopping_peer() {
    let node = TestNode::start("a");
    // No other timeout closes the connections during the test.
    let settings = Settings::one("web", "http", [node.address()]).listener_line("head_timeout = \"60s\"");
    let settings = settings.peer_line("announce = \"200ms\"").peer_line("drain = \"60s\"");
    let mut peer = Peer::start(&settings);
    let mut clients: Vec<RawClient> = (0..50).map(|_| RawClient::connect(peer.listener("web"))).collect();
    for client in clients.iter_mut().take(25) {
        assert_eq!(client.get("/").status, 200);
    }
    peer.process().signal(Signal::TERM);
    for client in &mut clients {
        assert!(matches!(client.end(WAIT_TIMEOUT), End::Closed | End::Reset));
    }
    assert!(peer.process().wait(WAIT_TIMEOUT).success());
}

#[test]
fn requests_are_aborted_when_the_drain_timeout_ends() {
    let node = TestNode::start("a");
    let mut peer = start_peer(&node, &["announce = \"0s\"", "drain = \"700ms\""]);
    let mut client = RawClient::connect(peer.listener("web"));
    client.send("GET /freeze HTTP/1.1\r\nHost: test\r\n\r\n").unwrap();
    wait_until("the node to get the request", || {
        node.inspect(|seen| seen.requests_total) == 1
    });
    let signaled = sys::now();
    peer.process().signal(Signal::TERM);
    let result = client.read_response("GET").map(|response| response.status);
    assert!(
        matches!(
            result,
            Err(ResponseError::Closed | ResponseError::Reset | ResponseError::Cut) | Ok(503 | 504)
        ),
        "{result:?}"
    );
    assert!(peer.process().wait(WAIT_TIMEOUT).success());
    assert!(
        signaled.elapsed() > Duration::from_millis(600),
        "{:?}",
        signaled.elapsed()
    );
}

#[test]
fn incomplete_connections_are_reset_when_the_drain_timeout_ends() {
    let node = TestNode::start("a");
    node.set_behavior(
        "/endless",
        NodeResponse::Pattern {
            status: 200,
            fields: Vec::new(),
            bytes: 100_000_000,
            chunked: true,
            pause_ms: 5,
        },
    );
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let relay_node = listener.local_addr().expect("an address");
    let settings =
        Settings::one("web", "http", [node.address()]).serve("tcp", Pool::new("relay").unchecked().nodes([relay_node]));
    let settings = settings.peer_line("announce = \"0s\"").peer_line("drain = \"500ms\"");
    let mut peer = Peer::start(&settings);
    // The response to HTTP/1.0 has neither a length nor chunks: its body ends with the connection.
    let mut download = RawClient::connect(peer.listener("web"));
    download.send("GET /endless HTTP/1.0\r\nHost: test\r\n\r\n").unwrap();
    let (_, head) = download.read_final_head().unwrap();
    assert_eq!((head.status(), head.field("content-length")), (Ok(200), None));
    let mut client_side = RawClient::connect(peer.listener("relay"));
    let (mut node_side, _) = listener.accept().expect("a connection");
    client_side.send("x").unwrap();
    node_side.read_exact(&mut [0; 1]).unwrap();

    peer.process().signal(Signal::TERM);
    let rest = download.read_to_end();
    assert_eq!(
        rest.map(|bytes| bytes.len()),
        Err(ResponseError::Reset),
        "the HTTP/1.0 download"
    );
    assert_eq!(
        client_side.end(WAIT_TIMEOUT),
        End::Reset,
        "the client side of the TCP relay"
    );
    let result = node_side.read(&mut [0; 1]).map_err(|error| error.kind());
    assert_eq!(
        result,
        Err(ErrorKind::ConnectionReset),
        "the node side of the TCP relay"
    );
    assert!(peer.process().wait(WAIT_TIMEOUT).success());
}

#[test]
fn a_stopping_peer_serves_one_more_request_on_a_keep_alive_connection() {
    let node = TestNode::start("a");
    let mut peer = start_peer(&node, &["announce = \"0s\"", "drain = \"60s\""]);
    let mut client = RawClient::connect(peer.listener("web"));
    // The response is longer than what the kernel keeps for a client that does not read.
    client
        .send("GET /slow/12000000 HTTP/1.1\r\nHost: test\r\n\r\n")
        .unwrap();
    let (_, head) = client.read_final_head().unwrap();
    assert!(head.keeps_alive(), "the response allows another request");
    peer.process().signal(Signal::TERM);
    wait_until("the listener to close", || {
        RawClient::try_connect(peer.listener("web")).is_err()
    });
    client.body(head.response_framing("GET").unwrap(), &mut |_| ()).unwrap();
    let response = client.get("/next");
    assert_eq!(
        (response.status, response.head.keeps_alive()),
        (200, false),
        "the last response has `Connection: close`"
    );
    assert_eq!(client.end(WAIT_TIMEOUT), End::Closed);
    assert!(peer.process().wait(WAIT_TIMEOUT).success());
}

#[test]
#[ignore = "system: measures time"]
fn a_second_signal_stops_a_peer_immediately() {
    let node = TestNode::start("a");
    let mut peer = start_peer(&node, &["drain = \"60s\""]);
    let mut client = RawClient::connect(peer.listener("web"));
    client.send("GET /freeze HTTP/1.1\r\nHost: test\r\n\r\n").unwrap();
    wait_until("the node to get the request", || {
        node.inspect(|seen| seen.requests_total) == 1
    });
    peer.process().signal(Signal::TERM);
    wait_until("the peer to handle the first signal", || peer.is_shutting_down());
    // A signal within a second of the first one counts as a duplicate.
    peer.process().signal(Signal::TERM);
    let duplicate_sent = sys::now();
    wait_until("the time for duplicates to pass", || {
        duplicate_sent.elapsed() > Duration::from_millis(1_500)
    });
    assert!(
        peer.process().exited().is_none() && peer.is_shutting_down(),
        "a duplicate signal aborts no request"
    );
    peer.process().signal(Signal::TERM);
    assert!(
        !peer.process().wait(WAIT_TIMEOUT).success(),
        "the exit status reports the aborted requests"
    );
}
