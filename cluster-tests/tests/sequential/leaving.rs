//! Tests that clients which disconnect, half-close or send requests that break connections do not hold on to
//! connections of nodes and do not affect other clients.

use std::time::Duration;

use cluster_tests::load::{Load, LoadStatistics, Plan, failures};
use cluster_tests::node::{Behavior, NodeProcess, TestNode, Then};
use cluster_tests::peer::Peer;
use cluster_tests::raw::{RawClient, ResponseError};
use cluster_tests::report;
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::time_limit::{assert_in_time, timeout_for};
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::{WAIT_TIMEOUT, pause, wait_for, wait_until};
use evenkeel::sys;

/// Limit of the time that an immediate reaction takes.
const IMMEDIATE_MAX: Duration = Duration::from_millis(500);
/// Time that a half-closed client is still served. It may still read, and a peer cannot tell.
const HALF_CLOSED_TIME: Duration = Duration::from_secs(5);

/// Limit of the time until a peer notices a disconnect while it reads nothing from the client.
const STALLED_DISCONNECT_MAX: Duration = Duration::from_secs(1);
/// Limit of the time until a client gets 504, with a `response_timeout` of one second.
const GATEWAY_TIMEOUT_WITHIN: Duration = Duration::from_secs(3);
/// Size of a response that does not fit into the buffers between the node and the client.
const LARGE_RESPONSE_BYTES: usize = 64 << 20;

/// Closes the connection of a client.
type Disconnect = fn(RawClient);

/// Starts a peer with one node that takes one connection.
fn start_with_one_connection(node: &TestNode) -> Peer {
    let pool = Pool::new("web").unchecked().line("queue_timeout = \"30s\"");
    let pool = pool.node(&node.address().to_string(), &["max_connections = 1"]);
    Peer::start(&Settings::default().serve("http", pool))
}

fn send_request(peer: &Peer, path: &str) -> RawClient {
    let mut client = RawClient::connect(peer.listener("web"));
    client
        .send(format!("GET {path} HTTP/1.1\r\nHost: test\r\n\r\n"))
        .expect("the peer accepts a request");
    client
}

/// Waits until this many requests are queued for the node.
fn wait_for_queue(peer: &Peer, count: u64) {
    wait_until("the queue to have the expected length", || {
        peer.json("/api/health/detailed")["pools"][0]["waiting"] == count
    });
}

/// Returns the paths that clients requested from a node. A peer requests `*` to see whether a silent node responds.
fn requested_paths(node: &TestNode) -> Vec<String> {
    let path = |line: &str| line.split(' ').nth(1).unwrap_or_default().to_owned();
    node.inspect(|seen| {
        seen.requests
            .iter()
            .map(|request| path(&request.line))
            .filter(|path| path != "*")
            .collect()
    })
}

#[test]
fn a_half_closed_client_gets_a_slow_response() {
    let node = TestNode::start("a");
    let peer = Peer::start(&Settings::default().serve("http", Pool::new("web").nodes([node.address()])));
    let mut client = send_request(&peer, "/delay/1000");
    client.shutdown_write();
    assert_eq!(client.read_response("GET").map(|response| response.status), Ok(200));
}

#[test]
fn a_half_closed_client_may_pause_while_it_reads_a_response() {
    let node = TestNode::start("a");
    let peer = Peer::start(&Settings::default().serve("http", Pool::new("web").nodes([node.address()])));
    let mut client = send_request(&peer, &format!("/bytes/{LARGE_RESPONSE_BYTES}"));
    client.shutdown_write();
    let (_, head) = client.read_final_head().expect("a response head");
    let framing = head.response_framing("GET").expect("a valid body length");
    pause(HALF_CLOSED_TIME + Duration::from_secs(1));
    let mut received = 0;
    let body = client.body(framing, &mut |part| received += part.len());
    assert_eq!((body, received), (Ok(Vec::new()), LARGE_RESPONSE_BYTES));
}

#[test]
#[ignore = "system: measures time"]
fn timed_a_disconnected_client_frees_its_connection_to_the_node() {
    run_beside_others(|| {
        let disconnects = [
            ("a reset", RawClient::reset as Disconnect, Duration::ZERO),
            ("an orderly end", drop, HALF_CLOSED_TIME),
        ];
        for (how, disconnect, grace) in disconnects {
            let node = TestNode::start("a");
            let peer = start_with_one_connection(&node);
            let holder = send_request(&peer, "/freeze");
            wait_until("the request at the node", || requested_paths(&node) == ["/freeze"]);
            let mut queued = send_request(&peer, "/next");
            wait_for_queue(&peer, 1);
            assert_eq!(requested_paths(&node), ["/freeze"], "the only connection is in use");

            let disconnected_at = sys::now();
            disconnect(holder);
            queued.set_timeout(grace + timeout_for(IMMEDIATE_MAX));
            assert_eq!(
                queued.read_response("GET").map(|response| response.status),
                Ok(200),
                "after {how}"
            );
            let freed_after = disconnected_at.elapsed();
            report::figure(
                &format!("time until the connection is free after {how}"),
                format!("{freed_after:?}"),
            );
            assert_in_time(
                &format!("delay after {how}"),
                freed_after.saturating_sub(grace),
                IMMEDIATE_MAX,
            );
            wait_until("the request at the node to end", || {
                node.inspect(|seen| seen.in_flight) == 0
            });
        }
    });
}

#[test]
#[ignore = "system: measures time"]
fn timed_a_queued_request_whose_client_disconnects_never_reaches_the_node() {
    run_beside_others(|| {
        // A client that closed its connection may be half-closed and still read: it stays queued for some time.
        for (disconnect, grace) in [
            (RawClient::reset as Disconnect, Duration::ZERO),
            (drop, HALF_CLOSED_TIME),
        ] {
            let node = TestNode::start("a");
            let peer = start_with_one_connection(&node);
            let holder = send_request(&peer, "/freeze");
            wait_until("the request at the node", || requested_paths(&node) == ["/freeze"]);
            let disconnecting = send_request(&peer, "/leaver");
            wait_for_queue(&peer, 1);
            let mut waiting = send_request(&peer, "/stayer");
            wait_for_queue(&peer, 2);

            let disconnected_at = sys::now();
            disconnect(disconnecting);
            wait_for_queue(&peer, 1);
            let delay = disconnected_at.elapsed().saturating_sub(grace);
            assert_in_time("delay in leaving the queue", delay, IMMEDIATE_MAX);
            holder.reset();
            assert_eq!(waiting.read_response("GET").map(|response| response.status), Ok(200));
            assert_eq!(waiting.get("/again").status, 200);
            assert_eq!(requested_paths(&node), ["/freeze", "/stayer", "/again"]);
        }
    });
}

#[test]
fn a_queued_request_of_a_half_closed_client_is_served() {
    let node = TestNode::start("a");
    let peer = start_with_one_connection(&node);
    let holder = send_request(&peer, "/freeze");
    wait_until("the request at the node", || requested_paths(&node) == ["/freeze"]);
    let mut half_closed = send_request(&peer, "/half-closed");
    half_closed.shutdown_write();
    wait_for_queue(&peer, 1);
    holder.reset();
    assert_eq!(
        half_closed.read_response("GET").map(|response| response.status),
        Ok(200)
    );
}

#[test]
#[ignore = "system: measures time"]
fn timed_a_disconnect_is_noticed_after_pipelined_bytes() {
    run_beside_others(|| {
        let node = TestNode::start("a");
        let peer = start_with_one_connection(&node);
        let mut holder = send_request(&peer, "/freeze");
        wait_until("the request at the node", || requested_paths(&node) == ["/freeze"]);
        holder
            .send("G")
            .expect("the peer accepts the first byte of another request");
        let mut queued = send_request(&peer, "/next");
        wait_for_queue(&peer, 1);
        let disconnected_at = sys::now();
        holder.reset();
        assert_eq!(queued.read_response("GET").map(|response| response.status), Ok(200));
        assert_in_time("the next request", disconnected_at.elapsed(), IMMEDIATE_MAX);
    });
}

#[test]
#[ignore = "system: measures time"]
fn timed_a_disconnect_during_a_stalled_upload_frees_the_connection_to_the_node() {
    run_beside_others(|| {
        let node = NodeProcess::start("stuck");
        // A buffered upload would not occupy the node at all.
        let pool = Pool::new("web")
            .unchecked()
            .line("queue_timeout = \"30s\"")
            .line("buffer = 0");
        let peer = Peer::start(
            &Settings::default().serve("http", pool.node(&node.address().to_string(), &["max_connections = 1"])),
        );
        node.freeze();
        let mut holder = RawClient::connect(peer.listener("web"));
        holder
            .send("POST /digest HTTP/1.1\r\nHost: test\r\nContent-Length: 1000000000\r\n\r\n")
            .expect("the peer accepts a request head");
        holder
            .stream()
            .set_nonblocking(true)
            .expect("the socket becomes non-blocking");
        // Sends until no buffer on the way takes any more.
        let mut full_since = None;
        let chunk = vec![b'x'; 64 * 1024];
        wait_until("every buffer to be full", || {
            match std::io::Write::write(&mut holder.stream(), &chunk) {
                Ok(_) => {
                    full_since = None;
                    false
                }
                Err(_) => full_since.get_or_insert_with(sys::now).elapsed() > IMMEDIATE_MAX,
            }
        });
        let mut queued = send_request(&peer, "/next");
        wait_for_queue(&peer, 1);
        let disconnected_at = sys::now();
        holder.reset();
        wait_until("the queued request to be sent", || {
            peer.json("/api/health/detailed")["pools"][0]["waiting"] == 0
        });
        assert_in_time(
            "the next request",
            disconnected_at.elapsed(),
            STALLED_DISCONNECT_MAX + IMMEDIATE_MAX,
        );
        node.thaw();
        assert_eq!(queued.read_response("GET").map(|response| response.status), Ok(200));
    });
}

#[test]
fn max_forwards_limits_how_far_options_requests_go() {
    let node = TestNode::start("a");
    let peer = Peer::start(&Settings::one("web", "http", [node.address()]));
    let mut client = RawClient::connect(peer.listener("web"));
    let mut send_options = |max_forwards: &str| {
        client
            .request(format!(
                "OPTIONS /far HTTP/1.1\r\nHost: test\r\nMax-Forwards: {max_forwards}\r\n\r\n"
            ))
            .expect("a response")
    };
    let response = send_options("0");
    assert_eq!(
        (response.status, response.field("node")),
        (200, None),
        "RFC 9110 section 7.6.2: the peer responds itself"
    );
    assert!(
        response.field("allow").is_some_and(|allow| allow.contains("GET")),
        "{:?}",
        response.head
    );
    assert_eq!(requested_paths(&node), [""; 0]);
    for (sent, forwarded) in [("1", "0"), ("10", "9"), ("007", "6")] {
        assert_eq!(send_options(sent).field("node"), Some("a"));
        let received = node.inspect(|received| {
            received
                .requests
                .back()
                .and_then(|request| request.field("max-forwards").map(str::to_owned))
        });
        assert_eq!(received.as_deref(), Some(forwarded), "{sent} is decremented");
    }
    // The field applies only to OPTIONS and TRACE.
    assert_eq!(
        client
            .request("GET /get HTTP/1.1\r\nHost: test\r\nMax-Forwards: 0\r\n\r\n")
            .unwrap()
            .field("node"),
        Some("a")
    );
}

#[test]
#[ignore = "system: measures time"]
fn timed_a_client_that_waits_for_100_continue_is_not_blamed_for_a_frozen_node() {
    run_beside_others(|| {
        let frozen = NodeProcess::start("frozen");
        let healthy = TestNode::start("good");
        // The time limits of the body end before that of the node: a peer that blamed the client would respond with
        // 408.
        let pool = |name: &str| {
            let lines = [
                "strategy = \"round_robin\"",
                "response_timeout = \"1s\"",
                "avoid_silent_nodes = false",
            ];
            let pool = Pool::new(name)
                .unchecked()
                .line("avoid_failing_nodes = false")
                .line("buffer = 0");
            lines.into_iter().fold(pool, Pool::line)
        };
        let body_limits = ["body_rate_grace = \"700ms\"", "stream_idle_timeout = \"800ms\""];
        let mut settings = Settings::default().serve("http", pool("one").nodes([frozen.address()]));
        settings = body_limits
            .iter()
            .fold(settings, |settings, line| settings.listener_line(*line));
        settings = settings.serve("http", pool("two").nodes([frozen.address(), healthy.address()]));
        settings = body_limits
            .iter()
            .fold(settings, |settings, line| settings.listener_line(*line));
        let peer = Peer::start(&settings);
        frozen.freeze();
        let send_with_expect = |listener: &str, method: &str| {
            let mut client = RawClient::connect(peer.listener(listener));
            client.set_timeout(timeout_for(GATEWAY_TIMEOUT_WITHIN));
            let head = "HTTP/1.1\r\nHost: test\r\nExpect: 100-continue\r\nContent-Length: 5";
            client
                .send(format!("{method} /digest {head}\r\n\r\n"))
                .expect("the peer accepts a request head");
            let first_status = client.head().map(|head| head.status());
            if first_status != Ok(Ok(100)) {
                return first_status;
            }
            client.send("hello").expect("the peer accepts a body");
            client.read_response(method).map(|response| Ok(response.status))
        };

        for method in ["POST", "PUT"] {
            let began_at = sys::now();
            assert_eq!(
                send_with_expect("one", method),
                Ok(Ok(504)),
                "{method}: there is no other node"
            );
            let took = began_at.elapsed();
            assert!(took >= Duration::from_secs(1), "{method}: {took:?}");
            assert_in_time(method, took, GATEWAY_TIMEOUT_WITHIN);
        }
        // The frozen node may still carry out a write, so only a read is retried at the other node.
        let send_ten = |method: &str| (0..10).map(|_| send_with_expect("two", method)).collect::<Vec<_>>();
        assert_eq!(send_ten("GET"), vec![Ok(Ok(200)); 10]);
        let post_statuses = send_ten("POST");
        assert!(
            post_statuses.iter().all(|status| matches!(status, Ok(Ok(200 | 504)))),
            "{post_statuses:?}"
        );
        assert!(
            post_statuses.contains(&Ok(Ok(504))),
            "the frozen node got requests too: {post_statuses:?}"
        );
        frozen.thaw();
    });
}

#[test]
#[ignore = "system: creates load"]
fn requests_that_break_connections_of_nodes_affect_no_other_client() {
    run_beside_others(|| {
        const CRASHES: usize = 20;
        let nodes = TestNode::start_many(3);
        nodes
            .iter()
            .for_each(|node| node.set_behavior("/crash", Behavior::raw("", Then::Close)));
        let pool = Pool::new("web")
            .checked_fast()
            .line("panic = \"closed\"")
            .line("strategy = \"round_robin\"");
        let peer = Peer::start(&Settings::default().serve("http", pool.nodes(nodes.iter().map(TestNode::address))));
        let load = Load::start(&Plan::get(peer.listener("web"), 300));
        wait_until("traffic", || load.count() > 100);
        for _ in 0..CRASHES {
            let mut crasher = RawClient::connect(peer.listener("web"));
            let crashed = crasher
                .request("GET /crash HTTP/1.1\r\nHost: test\r\n\r\n")
                .map(|response| response.status);
            assert!(matches!(crashed, Ok(502) | Err(ResponseError::Closed)), "{crashed:?}");
            for node in peer.json("/api/v1/nodes")["items"].as_array().expect("a list") {
                let state = &node["state"];
                assert_eq!(
                    (&state["verdict"], &state["local"]),
                    (&"up".into(), &"admitted".into()),
                    "{node}"
                );
            }
        }
        let broken: Vec<usize> = nodes
            .iter()
            .map(|node| requested_paths(node).iter().filter(|path| *path == "/crash").count())
            .collect();
        let count = load.count();
        wait_for("traffic after the last broken connection", WAIT_TIMEOUT, || {
            (load.count() > count + 100).then_some(())
        });
        let outcomes = load.stop();
        report::line(&format!(
            "{CRASHES} requests broke {broken:?} connections of the nodes; other clients: {}",
            LoadStatistics::of(&outcomes)
        ));
        assert!(
            broken.iter().all(|&count| count >= CRASHES / 3),
            "each node got some of these requests: {broken:?}"
        );
        assert_eq!(failures(&outcomes, 10), [""; 0]);
    });
}

#[test]
#[ignore = "system: measures time"]
fn an_aborted_request_and_a_few_failed_checks_leave_a_node_up() {
    run_beside_others(|| {
        let node = TestNode::start("a");
        node.set_behavior("/crash", Behavior::raw("", Then::Close));
        let pool = Pool::new("web").checked(
            "{ type = \"http\", path = \"/health\", interval = \"250ms\", timeout = \"1s\", rise = 1, fall = 50 }",
        );
        let peer = Peer::start(&Settings::default().serve("http", pool.nodes([node.address()])));
        node.set_behavior("/health", Behavior::status(500));
        let observed = || peer.json("/api/v1/nodes/web-1/observations")["items"][0].clone();
        let mut client = RawClient::connect(peer.listener("web"));
        let crashed = client.request("POST /crash HTTP/1.1\r\nHost: test\r\nContent-Length: 0\r\n\r\n");
        assert_eq!(crashed.map(|response| response.status), Ok(502));
        wait_until("some failed checks", || {
            observed()["streak"].as_i64().is_some_and(|streak| streak <= -3)
        });
        assert_eq!(observed()["vote"], "up", "fall is 50: {}", observed());
        let state = &peer.json("/api/v1/nodes/web-1")["state"];
        assert_eq!(
            (&state["verdict"], &state["local"]),
            (&"up".into(), &"admitted".into()),
            "{state}"
        );
    });
}
