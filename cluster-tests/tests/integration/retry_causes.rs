//! The failures after which a request is repeated, and the nodes that get requests when most others fail.

use std::net::Shutdown;
use std::time::Duration;

use cluster_tests::node::{Behavior, TestNode};
use cluster_tests::peer::Peer;
use cluster_tests::raw::{RawClient, get_once};
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::wait::{WAIT_TIMEOUT, pause, wait_for, wait_until};

const IN_TURN: &str = "strategy = \"round_robin\"";

fn start_peer(pool: Pool, nodes: &[TestNode]) -> Peer {
    Peer::start(&Settings::default().serve("http", pool.nodes(nodes.iter().map(TestNode::address))))
}

fn status_of(peer: &Peer, method: &str, target: &str) -> u16 {
    let request = format!("{method} {target} HTTP/1.1\r\nHost: test\r\nContent-Length: 0\r\n\r\n");
    let response = RawClient::connect(peer.listener("web")).request(request);
    response.expect("a response").status
}

fn requests_at(nodes: &[TestNode]) -> u64 {
    nodes.iter().map(|node| node.seen().requests_total).sum()
}

#[test]
fn only_a_read_is_repeated_after_a_500_and_only_if_the_pool_says_so() {
    for (line, method, expected_failures) in [
        ("", "GET", 0),
        ("", "POST", 1),
        ("", "PUT", 1),
        ("retry_on = [502, \"timeout\"]", "GET", 1),
    ] {
        let nodes = TestNode::start_many(3);
        nodes[0].set_behavior("/page", Behavior::status(500));
        let peer = start_peer(Pool::new("web").line(IN_TURN).line(line), &nodes);

        let failures = (0..3).filter(|_| status_of(&peer, method, "/page") == 500).count();
        assert_eq!(failures, expected_failures, "{method} with {line:?}");
    }
}

#[test]
fn a_request_that_fails_everywhere_is_soon_no_longer_repeated() {
    let nodes = TestNode::start_many(3);
    for node in &nodes {
        node.set_behavior("/page", Behavior::status(500));
    }
    let peer = start_peer(Pool::new("web").line(IN_TURN), &nodes);

    assert_eq!(status_of(&peer, "GET", "/page"), 500);
    assert_eq!(requests_at(&nodes), 2);
    for _ in 0..20 {
        assert_eq!(status_of(&peer, "GET", "/page"), 500);
    }
    assert_eq!(requests_at(&nodes), 22);
}

#[test]
fn a_read_that_times_out_is_repeated_once_or_never() {
    for (line, expected_attempts) in [("", 2), ("retry_on = [503]", 1)] {
        let nodes = TestNode::start_many(3);
        let peer = start_peer(Pool::new("web").line("response_timeout = \"200ms\"").line(line), &nodes);

        assert_eq!(status_of(&peer, "GET", "/delay/5000"), 504);
        assert_eq!(requests_at(&nodes), expected_attempts, "{line:?}");
    }
}

#[test]
fn backup_nodes_get_the_requests_while_all_others_fail_them_and_lose_them_afterwards() {
    let nodes = TestNode::start_many(3);
    let spare = TestNode::start("spare");
    for node in &nodes {
        node.set_behavior("/page", Behavior::status(500));
    }
    let pool = Pool::new("web").node(&spare.address().to_string(), &["backup = true"]);
    let peer = start_peer(pool, &nodes);
    let served_by_spare = || {
        let before = spare.seen().requests_total;
        (0..100).for_each(|_| _ = status_of(&peer, "POST", "/page"));
        spare.seen().requests_total - before
    };

    wait_for("the move", WAIT_TIMEOUT, || (served_by_spare() >= 95).then_some(()));
    nodes.iter().for_each(TestNode::reset_behavior);
    wait_for("the return", 3 * WAIT_TIMEOUT, || {
        (served_by_spare() == 0).then_some(())
    });
}

#[test]
fn below_the_threshold_nodes_that_fail_only_their_checks_share_the_load() {
    for (line, expected_nodes) in [("", 1), ("panic_below = 25", 1), ("panic_below = 50", 4)] {
        let nodes = TestNode::start_many(4);
        for node in &nodes[1..] {
            node.set_behavior("/ready", Behavior::status(503));
        }
        let health = "{ type = \"http\", path = \"/ready\", interval = \"200ms\" }";
        let peer = start_peer(Pool::new("web").checked(health).line(IN_TURN).line(line), &nodes);
        wait_until("three nodes down", || {
            peer.json("/api/v1/pools/web")["nodes"]["down"] == 3
        });

        let mut names: Vec<String> = (0..40)
            .map(|_| get_once(peer.listener("web"), "/").expect("a response").text())
            .collect();
        names.sort();
        names.dedup();
        assert_eq!(names.len(), expected_nodes, "{line:?}");
    }
}

#[test]
fn a_waiting_request_is_dropped_if_its_client_has_left_and_served_if_it_still_reads() {
    let node = TestNode::start("a");
    let pool = Pool::new("web").line("queue_timeout = \"1m\"");
    let peer = start_peer(pool.node(&node.address().to_string(), &["max_connections = 1"]), &[]);
    let send = |target: &str| {
        let mut client = RawClient::connect(peer.listener("web"));
        client
            .send(format!("GET {target} HTTP/1.1\r\nHost: test\r\n\r\n"))
            .expect("an open connection");
        client
    };
    let waiting = || peer.json("/api/v1/pools/web")["waiting"].as_u64();

    let occupant = send("/delay/60000");
    wait_until("the first request", || node.seen().in_flight == 1);
    let leaving = send("/left");
    let mut reading = send("/half-closed");
    wait_until("two waiting requests", || waiting() == Some(2));
    pause(Duration::from_millis(150));
    drop(leaving);
    reading.stream().shutdown(Shutdown::Write).expect("an open connection");
    wait_for("one waiting request", Duration::from_secs(3), || {
        (waiting() == Some(1)).then_some(())
    });

    occupant.reset();
    let (_, head) = reading.read_final_head().expect("a response");
    assert_eq!(head.status(), Ok(200));
    let lines: Vec<String> = node.seen().requests.into_iter().map(|request| request.line).collect();
    assert!(lines.iter().all(|line| !line.contains("/left")), "{lines:?}");
}
