//! Nodes that pass their health check but fail requests: they get fewer requests, or none for a while.

use std::time::Duration;

use cluster_tests::load::{Load, Outcome, Plan, failures};
use cluster_tests::node::{Behavior, TestNode, Then};
use cluster_tests::peer::Peer;
use cluster_tests::report;
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::time_limit::assert_at_most;
use cluster_tests::turns::{run_alone, run_beside_others};
use cluster_tests::wait::{WAIT_TIMEOUT, pause_until, wait_for, wait_until};
use evenkeel::sys;

/// The path for which the tests make nodes fail.
const FAILING: &str = "/checkout";

fn start_peer(nodes: &[TestNode]) -> Peer {
    let pool = Pool::new("web")
        .checked_fast()
        // Otherwise the node that passes its first check earlier has a larger share for half a minute.
        .line("slow_start = \"0s\"")
        .nodes(nodes.iter().map(TestNode::address));
    Peer::start(&Settings::default().serve("http", pool))
}

/// Starts a peer whose nodes get requests in turn. By default, a node that holds one request gets hardly any others at
/// a low load.
fn start_peer_with_round_robin(nodes: &[TestNode]) -> Peer {
    let pool = Pool::new("web").checked_fast().line("strategy = \"round_robin\"");
    Peer::start(&Settings::default().serve("http", pool.nodes(nodes.iter().map(TestNode::address))))
}

fn start_load(peer: &Peer, path: &str, requests_per_second: u32) -> Load {
    let request = format!("GET {path} HTTP/1.1\r\nHost: shop.example\r\n\r\n");
    Load::start(&Plan {
        request,
        ..Plan::get(peer.listener("web"), requests_per_second)
    })
}

/// Returns the number of requests that each node received.
fn request_counts(nodes: &[TestNode]) -> Vec<u64> {
    nodes
        .iter()
        .map(|node| node.inspect(|seen| seen.requests_total))
        .collect()
}

/// Returns the first node's share of the requests since `before`.
fn share_of_first_node(nodes: &[TestNode], before: &[u64]) -> f64 {
    let since: Vec<u64> = request_counts(nodes)
        .iter()
        .zip(before)
        .map(|(now, before)| now - before)
        .collect();
    since[0] as f64 / since.iter().sum::<u64>().max(1) as f64
}

fn is_ejected(peer: &Peer, node: &str) -> bool {
    peer.json(&format!("/api/v1/nodes/{node}"))["state"]["local"] == "ejected"
}

#[test]
#[ignore = "system: creates load"]
fn a_node_that_fails_a_third_of_its_requests_gets_fewer_within_five_seconds() {
    run_beside_others(|| {
        let nodes = ["a", "b"].map(TestNode::start);
        let peer = start_peer(&nodes);
        // Picks are random. At a fifth of this rate, the share is beyond its limit by chance in one of twenty runs.
        let loads = [start_load(&peer, "/", 350), start_load(&peer, FAILING, 150)];
        let count = || loads.iter().map(Load::count).sum::<usize>();
        let wait_for_traffic = |seconds: usize| {
            let end = count() + seconds * 500;
            wait_until(&format!("{seconds} seconds of traffic"), || count() > end);
        };
        // A first check that is late or slow lowers the share of its node for a while.
        wait_until("both nodes get about half of the requests", || {
            let before = request_counts(&nodes);
            wait_for_traffic(2);
            (0.4..0.6).contains(&share_of_first_node(&nodes, &before))
        });

        nodes[0].set_behavior(FAILING, Behavior::status(500));
        wait_for_traffic(5);
        let before = request_counts(&nodes);
        wait_for_traffic(4);
        let share = share_of_first_node(&nodes, &before);
        report::figure(
            "share of the node that fails a third of its requests",
            format!("{share:.2}"),
        );
        assert!(
            share < 0.33,
            "the share is still {share} although the node fails a third of its requests"
        );
        assert!(!["web-1", "web-2"].iter().any(|node| is_ejected(&peer, node)));
        loads.into_iter().for_each(|load| drop(load.stop()));
    });
}

#[test]
#[ignore = "system: creates load"]
fn retries_add_few_requests_when_all_nodes_are_overloaded() {
    run_alone(|| {
        let nodes = ["a", "b", "c"].map(TestNode::start);
        let peer = start_peer(&nodes);
        let overloaded = Behavior {
            delay_ms: 100,
            ..Behavior::status(503)
        };
        nodes
            .iter()
            .for_each(|node| node.set_behavior(FAILING, overloaded.clone()));
        let request = format!("GET {FAILING} HTTP/1.1\r\nHost: shop.example\r\n\r\n");
        let load = Load::start(&Plan {
            request,
            ..Plan::busy(peer.listener("web"), 200)
        });
        wait_until("many responses", || load.count() > 3_000);
        let (received, sent) = (
            load.stop().len() as f64,
            request_counts(&nodes).iter().sum::<u64>() as f64,
        );
        report::figure(
            "requests to nodes for each request of a client",
            format!("{:.2}", sent / received),
        );
        assert!(
            sent <= 1.3 * received,
            "{sent} requests to nodes for {received} requests of clients"
        );
    });
}

#[test]
#[ignore = "system: measures time"]
fn a_node_that_fails_all_requests_is_ejected_unless_all_nodes_fail() {
    run_beside_others(|| {
        let nodes = ["a", "b", "c"].map(TestNode::start);
        let peer = start_peer(&nodes);
        let load = start_load(&peer, FAILING, 100);
        wait_until("traffic", || load.count() > 200);
        nodes[0].set_behavior(FAILING, Behavior::status(500));
        wait_for("the node to be ejected", WAIT_TIMEOUT, || {
            is_ejected(&peer, "web-1").then_some(())
        });
        let ejected_at = sys::now();
        let failed = load.inspect(|outcomes| outcomes.iter().filter(|outcome| !outcome.is_good()).count());
        assert!(failed <= 60, "{failed} requests failed before the node was ejected");
        let before = load.count();
        wait_until("two seconds of traffic", || load.count() > before + 200);
        let outcomes = load.stop();
        assert!(
            outcomes[before + 10..]
                .iter()
                .filter(|outcome| outcome.sent > ejected_at)
                .all(Outcome::is_good),
            "the other nodes must serve all requests"
        );

        let peer = start_peer(&nodes);
        nodes
            .iter()
            .for_each(|node| node.set_behavior(FAILING, Behavior::status(500)));
        let load = start_load(&peer, FAILING, 100);
        wait_until("five seconds of traffic", || load.count() > 500);
        assert!(!["web-1", "web-2", "web-3"].iter().any(|node| is_ejected(&peer, node)));
        drop(load.stop());
    });
}

#[test]
#[ignore = "system: measures time"]
fn timed_a_node_that_hangs_but_passes_its_health_check_gets_no_new_requests() {
    run_alone(|| {
        for requests_per_second in [20, 500] {
            expect_hanging_node_is_avoided(requests_per_second);
        }
    });
}

fn expect_hanging_node_is_avoided(requests_per_second: u32) {
    let nodes = ["a", "b", "c"].map(TestNode::start);
    let peer = start_peer_with_round_robin(&nodes);
    let load = start_load(&peer, FAILING, requests_per_second);
    // The peer has to know how long responses usually take.
    wait_until("traffic", || load.count() > 120);
    nodes[0].set_behavior(FAILING, Behavior::freeze());
    let hangs_since = sys::now();
    pause_until(hangs_since + Duration::from_secs(2));
    let before = request_counts(&nodes)[0];
    pause_until(hangs_since + Duration::from_secs(7));
    let late = request_counts(&nodes)[0] - before;
    assert!(is_ejected(&peer, "web-1"));
    assert_eq!(
        peer.json("/api/v1/nodes/web-1")["state"]["verdict"],
        "up",
        "it passes its health check"
    );

    nodes[0].reset_behavior();
    let count = load.count();
    let (_, returned_after) = wait_for("a response of the node", WAIT_TIMEOUT, || {
        load.inspect(|outcomes| {
            outcomes[count..]
                .iter()
                .any(|outcome| outcome.node() == Some("a"))
                .then_some(())
        })
    });
    let mut outcomes = load.stop();
    outcomes.retain(|outcome| outcome.ended >= hangs_since);
    let slow = outcomes
        .iter()
        .filter(|outcome| outcome.took() > Duration::from_secs(1))
        .count();
    let longest = outcomes.iter().map(Outcome::took).max().unwrap_or_default();
    report::line(&format!(
        "{requests_per_second} requests a second: of {} after one of three nodes hung, {slow} took over a second, the \
            longest {longest:.1?}; copies to the node in 5 s: {late}; used again {returned_after:.1?} after it worked",
        outcomes.len(),
    ));
    assert_eq!(failures(&outcomes, 10), [""; 0]);
    let slow_percent = 100.0 * slow as f64 / outcomes.len() as f64;
    assert_at_most("percent of requests over a second", slow_percent, 3.0);
    assert!(late >= 1, "the node gets a copy of a request every two seconds");
    assert_at_most("requests to the node after two seconds", late as f64, 4.0);
}

#[test]
#[ignore = "system: measures time"]
fn a_stream_without_events_shows_that_a_node_no_longer_hangs() {
    run_beside_others(|| {
        let nodes = ["a", "b", "c"].map(TestNode::start);
        let peer = start_peer_with_round_robin(&nodes);
        let load = start_load(&peer, FAILING, 20);
        wait_until("traffic", || load.count() > 120);
        nodes[0].set_behavior(FAILING, Behavior::freeze());
        // Before that, a brief suspicion also shows the node as ejected.
        pause_until(sys::now() + Duration::from_secs(2));
        wait_until("the node to be ejected", || is_ejected(&peer, "web-1"));
        let head = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
        nodes[0].set_behavior(FAILING, Behavior::raw(head, Then::Hang));
        // Only new requests of clients follow each other that soon: there is one copy every two seconds.
        let count = || request_counts(&nodes)[0];
        wait_until("requests to the node", || {
            let before = count();
            pause_until(sys::now() + Duration::from_secs(1));
            count() >= before + 3
        });
        // Some clients still wait for the end of such a stream.
        drop(load);
    });
}
