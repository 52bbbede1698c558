//! Tests that measured speeds steer connections, and that `best-node` follows strategies.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

use cluster_tests::loopback::Loopback;
use cluster_tests::node::{NodeResponse, TestNode};
use cluster_tests::peer::{Peer, evenkeel};
use cluster_tests::raw::RawClient;
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::wait::{wait_for, wait_until};
use cluster_tests::{binary, report};
use serde_json::Value;

/// Pauses after each 16 KiB that result in about 2 and 50 Mbit/s. A busy machine needs the shorter pauses.
const SLOW_PAUSES_MS: [u64; 2] = [65, 60];
const FAST_PAUSES_MS: [u64; 2] = [2, 1];

fn set_pause(node: &TestNode, pause_ms: u64) {
    let response = NodeResponse::Pattern {
        status: 200,
        fields: Vec::new(),
        bytes: 400_000,
        chunked: false,
        pause_ms,
    };
    node.set_behavior("/file", response);
}

fn output(peer: &Peer, command: &str) -> String {
    let line = format!("{command} --api {}", peer.api());
    evenkeel(&line.split(' ').collect::<Vec<_>>(), &[]).out
}

/// Lets peer `p1` test a node, and returns the speed. A result that a busy machine has distorted is measured again.
fn measure(peer: &Peer, node: &TestNode, pauses_ms: [u64; 2], expected: &RangeInclusive<f64>) -> f64 {
    let id = node.name();
    let mut pauses_ms = pauses_ms.into_iter().cycle();
    let (mbps, _) = wait_for("a speed test", Duration::from_secs(60), || {
        set_pause(node, pauses_ms.next()?);
        let text = output(peer, &format!("speed-test run {id} --from p1 --json"));
        let results: Value = serde_json::from_str(&text).ok()?;
        results["items"][0]["download_mbps"]
            .as_f64()
            .filter(|mbps| expected.contains(mbps))
    });
    report::figure(&format!("Mbit/s of node {id}"), mbps);
    mbps
}

/// Opens `count` connections in groups that stay open together, and returns the percentage that node `a` gets.
fn percent_at_a(peer: &Peer, count: u32, at_once: usize) -> f64 {
    let mut held = Vec::new();
    let mut at_a = 0_u32;
    for _ in 0..count {
        if held.len() == at_once {
            held.clear();
        }
        let mut client = RawClient::connect(peer.listener("web"));
        if client.get("/").text().trim() == "a" {
            at_a += 1;
        }
        held.push(client);
    }
    f64::from(100 * at_a) / f64::from(count)
}

fn assert_percent_at_a(peer: &Peer, expected: &RangeInclusive<f64>) {
    wait_until("the speeds to steer", || expected.contains(&percent_at_a(peer, 100, 1)));
    for at_once in [1, 3, 150] {
        let percent = percent_at_a(peer, 600, at_once);
        report::figure(&format!("percent at node a with {at_once} at once"), percent);
        assert!(expected.contains(&percent), "{percent} % with {at_once} at once");
    }
}

#[test]
fn a_slow_node_gets_few_connections_at_another_peer_until_it_is_measured_faster() {
    let [a, b] = ["a", "b"].map(TestNode::start);
    let sections = format!(
        "[api]
        listen = '127.0.0.1:0'
        [[listener]]
        name = 'web'
        listen = '127.0.0.1:0'
        protocol = 'tcp'
        pool = 'web'
        [[pool]]
        name = 'web'
        strategy = 'fastest'
        health = {{ type = 'none' }}
        speed_test = {{ every = 'never', download = '/file' }}
        node = [{{ id = 'a', address = '{}' }}, {{ id = 'b', address = '{}' }}]",
        a.address(),
        b.address()
    );
    let cluster = Loopback::new(2);
    let peers = cluster.start(&[binary::evenkeel().as_path(); 2], &sections);
    let other = &peers[1];
    other.wait_for_first_commit();

    let fast = 38.0..=75.0;
    let slow_mbps = measure(&peers[0], &a, SLOW_PAUSES_MS, &(1.5..=2.2));
    measure(&peers[0], &b, FAST_PAUSES_MS, &fast);
    assert_percent_at_a(other, &(0.1..=10.0));

    assert_eq!(other.json("/api/v1/nodes/a")["speed"]["peer"], "p1");
    let table = output(other, "nodes");
    assert!(table.contains(&format!(" {slow_mbps:.1} Mbit/s")), "{table}");
    assert!(table.contains("counted at this peer only"), "{table}");
    assert!(other.get("/ui/pools/web").text().contains("Mbit/s"));

    measure(&peers[0], &a, FAST_PAUSES_MS, &fast);
    assert_percent_at_a(other, &(20.0..=80.0));
}

#[test]
fn the_best_node_follows_the_strategy_of_the_country_or_of_the_request() {
    let nodes = TestNode::start_many(3);
    let pool = Pool::new("web")
        .line("strategies = { default = \"round_robin\" }")
        .unchecked()
        .nodes(nodes.iter().map(TestNode::address));
    let peer = Peer::start(&Settings::default().serve("tcp", pool));
    let path = "/api/load-balancer/best-node/default";

    for (query, strategy, different_nodes) in [
        ("", "round_robin", 3),
        ("?strategy=health_score", "health_score", 1),
        ("?strategy=ip_hash&client=192.0.2.7", "ip_hash", 1),
        ("?strategy=ip_hash", "health_score", 1),
    ] {
        let mut selected = BTreeSet::new();
        for _ in 0..3 {
            let response = peer.json(&format!("{path}{query}"));
            assert_eq!(response["strategy"], strategy, "{response}");
            selected.insert(response["selected_node"]["id"].to_string());
        }
        assert_eq!(selected.len(), different_nodes, "{query}: {selected:?}");
    }
    assert_eq!(
        peer.json("/api/load-balancer/stats")["round_robin_counters"]["default"],
        3
    );
    assert_eq!(peer.get(&format!("{path}?strategy=nicest")).status, 400);

    let mut client = RawClient::connect(peer.listener("web"));
    assert_eq!(client.get("/").status, 200);
    for _ in 0..20 {
        let response = peer.json(&format!("{path}?strategy=least_connections"));
        let id = response["selected_node"]["id"].as_str().expect("an id");
        assert_eq!(peer.json(&format!("/api/v1/nodes/{id}"))["connections"], 0);
    }
}
