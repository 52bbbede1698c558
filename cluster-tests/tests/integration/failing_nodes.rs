//! Nodes that pass their health check and still fail requests get fewer of them, or none.

use std::net::SocketAddr;
use std::time::Duration;

use cluster_tests::node::{Behavior, TestNode, Then};
use cluster_tests::peer::Peer;
use cluster_tests::raw::RawClient;
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::wait::{pause, wait_for};

const HEALTH: &str = "{ type = \"http\", path = \"/health\", interval = \"1s\" }";

/// Starts a peer that distributes requests over these nodes in turn.
fn start_peer(nodes: &[TestNode]) -> Peer {
    let pool = Pool::new("web").checked(HEALTH).line("strategy = \"round_robin\"");
    Peer::start(&Settings::default().serve("http", pool.nodes(nodes.iter().map(TestNode::address))))
}

fn post(at: SocketAddr, target: &str) -> u16 {
    let request = format!("POST {target} HTTP/1.1\r\nHost: test\r\nContent-Length: 2\r\n\r\nhi");
    RawClient::connect(at).request(request).expect("a response").status
}

/// Sends 200 requests and returns how many of them a node gets.
fn count_requests(peer: &Peer, node: &TestNode) -> usize {
    let mut client = RawClient::connect(peer.listener("web"));
    (0..200)
        .filter(|_| client.get("/").field("node") == Some(node.name()))
        .count()
}

#[test]
fn a_node_that_drops_connections_gets_fewer_requests() {
    let nodes = TestNode::start_many(2);
    nodes[0].set_behavior("/dropped", Behavior::raw("", Then::Close));
    nodes[1].set_behavior("/dropped", Behavior::default());
    let peer = start_peer(&nodes);
    let mut errors = 0;
    for number in 0..500 {
        let status = post(peer.listener("web"), if number % 3 == 0 { "/dropped" } else { "/" });
        errors += usize::from(status == 502);
        pause(Duration::from_millis(10));
    }
    let count = count_requests(&peer, &nodes[0]);
    assert!(
        errors > 0 && count < 66,
        "{errors} errors, then {count} of 200 requests"
    );
}

#[test]
fn a_node_that_hangs_and_passes_its_health_check_is_excluded() {
    let nodes = TestNode::start_many(3);
    nodes[0].set_behavior("/report", Behavior::freeze());
    let peer = start_peer(&nodes);
    let is_answered = || {
        let mut client = RawClient::connect(peer.listener("web"));
        client.set_timeout(Duration::from_millis(600));
        client.request("GET /report HTTP/1.1\r\nHost: test\r\n\r\n").is_ok()
    };
    wait_for("the exclusion", Duration::from_secs(30), || {
        (0..30).all(|_| is_answered()).then_some(())
    });
}

#[test]
fn a_node_that_sends_only_the_beginning_of_its_responses_is_excluded() {
    let nodes = TestNode::start_many(3);
    nodes[0].set_behavior(
        "/cut",
        Behavior::raw("HTTP/1.1 200 OK\r\nContent-Length: 200\r\n\r\nhi", Then::Close),
    );
    let peer = start_peer(&nodes);
    let is_complete = || {
        RawClient::connect(peer.listener("web"))
            .request("GET /cut HTTP/1.1\r\nHost: test\r\n\r\n")
            .is_ok()
    };
    wait_for("the exclusion", Duration::from_secs(30), || {
        (0..200).all(|_| is_complete()).then_some(())
    });
}

#[test]
fn a_node_that_closes_idle_connections_keeps_its_share() {
    let nodes = TestNode::start_many(2);
    // Without `Connection: close`, so the peer keeps the connection until it notices.
    nodes[0].set_behavior(
        "/closed",
        Behavior::raw("HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n", Then::Close),
    );
    let peer = start_peer(&nodes);
    let mut client = RawClient::connect(peer.listener("web"));
    for _ in 0..2_000 {
        assert_eq!(client.get("/closed").status, 200);
    }
    let count = count_requests(&peer, &nodes[0]);
    assert!((90..=110).contains(&count), "{count} of 200 requests");
}
