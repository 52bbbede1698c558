//! Nodes that die, freeze, hang or fail their requests get fewer requests or none, until they work again.

use std::time::Duration;

use super::installation::{Installation, one_pool};
use super::pages::Page;
use super::{Case, CaseContext, SECOND};
use crate::simulation::nodes::NodeCondition;

pub(in crate::simulation) const CASES: &[Case] = &[
    ("a node restarts", a_restarted_node_gets_requests_within_a_second),
    ("all nodes die", requests_succeed_within_a_second_after_a_total_outage),
    ("a node with an HTTP check freezes", |context| {
        no_peer_sends_new_requests_to_a_frozen_node_after_a_second(context, HTTP_CHECK);
    }),
    // The kernel of a frozen node still accepts connections, so its checks succeed.
    ("a node with a TCP check freezes", |context| {
        no_peer_sends_new_requests_to_a_frozen_node_after_a_second(context, "");
    }),
    (
        "only one peer has traffic",
        peers_without_traffic_avoid_a_frozen_node_within_a_second,
    ),
    (
        "a node is unplugged",
        requests_that_never_reached_a_node_are_retried_beyond_the_budget,
    ),
    (
        "a node fails a third",
        a_node_that_fails_a_third_of_its_requests_gets_fewer_within_five_seconds,
    ),
    (
        "nodes fail all",
        a_node_that_fails_all_requests_is_ejected_unless_all_nodes_fail,
    ),
    (
        "a node fails all by default",
        the_default_strategy_avoids_a_node_that_fails_all_requests_at_once,
    ),
    (
        "all nodes are overloaded",
        retries_add_few_requests_when_all_nodes_are_overloaded,
    ),
    ("a node hangs at a low load", |context| {
        a_node_that_hangs_but_passes_its_check_gets_no_new_requests(context, 20.0);
    }),
    ("a node hangs at a high load", |context| {
        a_node_that_hangs_but_passes_its_check_gets_no_new_requests(context, 200.0);
    }),
    (
        "a stream has no events",
        a_stream_without_events_shows_that_a_node_no_longer_hangs,
    ),
    (
        "peers with requests at a node are lost",
        peers_count_the_requests_of_exactly_those_that_they_hear,
    ),
];

const HOME_PAGE: &str = "http://shop.test/";
/// The page that nodes fail, and its path.
const CHECKOUT: (&str, &str) = ("http://shop.test/checkout", "/checkout");
const HTTP_CHECK: &str = "health = { type = 'http', path = '/health' }\n";
/// By default, a node that holds or fails one request gets hardly any others at a low load.
const ROUND_ROBIN: &str = "strategy = 'round_robin'\n";
/// Time limit for the responses that clients wait for when they stop.
const RESPONSES_WITHIN: Duration = Duration::from_secs(2);

/// Returns the state of a node that only this peer has.
fn local_state(cluster: &mut Installation<'_>, peer: usize, node: usize) -> String {
    let state = &cluster.get_node(peer, node)["state"]["local"];
    state.as_str().expect("it is a name").to_owned()
}

fn count_requests(cluster: &Installation<'_>, node: usize, since: Duration) -> usize {
    cluster.pages.requests_since(node, since).len()
}

/// Returns the percentage of the requests since this time that took over a second.
fn slow_percent(cluster: &Installation<'_>, since: Duration) -> f64 {
    let slow = cluster.visitors.since(since).filter(|visit| visit.took > SECOND);
    100.0 * slow.count() as f64 / cluster.visitors.since(since).count() as f64
}

#[track_caller]
fn wait_for_response_of(cluster: &mut Installation<'_>, node: usize, limit: Duration) {
    let since = cluster.now();
    cluster.wait_until("a response of the node", limit, |cluster| {
        cluster.visitors.count_served_by(node, since) > 0
    });
}

fn a_restarted_node_gets_requests_within_a_second(context: &mut CaseContext<'_>) {
    let cluster = &mut Installation::start(one_pool(1, 0..3, ""), context);
    cluster.add_visitor(0, HOME_PAGE, 200.0);
    cluster.run_for(SECOND);

    cluster.set_node(0, NodeCondition::Refuses);
    cluster.run_for(2 * SECOND);
    cluster.set_node(0, NodeCondition::Up);
    wait_for_response_of(cluster, 0, SECOND);

    cluster.finish_visits(RESPONSES_WITHIN);
    cluster.visitors.assert_all_served_since(Duration::ZERO);
}

fn requests_succeed_within_a_second_after_a_total_outage(context: &mut CaseContext<'_>) {
    let cluster = &mut Installation::start(one_pool(1, 0..3, ""), context);
    cluster.add_visitor(0, HOME_PAGE, 100.0);
    cluster.run_for(SECOND);

    (0..3).for_each(|node| cluster.set_node(node, NodeCondition::Refuses));
    cluster.run_for(5 * SECOND);
    cluster.set_node(1, NodeCondition::Up);
    let restarted = cluster.now();
    cluster.wait_until("a response", SECOND, |cluster| {
        let mut visits = cluster.visitors.since(Duration::ZERO);
        visits.any(|visit| visit.is_served() && visit.ended() > restarted)
    });
}

fn no_peer_sends_new_requests_to_a_frozen_node_after_a_second(context: &mut CaseContext<'_>, check: &str) {
    let cluster = &mut Installation::start(one_pool(3, 0..3, &format!("{ROUND_ROBIN}{check}")), context);
    (0..3).for_each(|peer| cluster.add_visitor(peer, HOME_PAGE, 7.0));
    cluster.run_for(3 * SECOND);
    let count_sent = |cluster: &mut Installation<'_>| {
        [0, 1, 2].map(|peer| {
            cluster.get_node(peer, 0)["totals"]["requests"]
                .as_u64()
                .expect("it is a number")
        })
    };

    cluster.set_node(0, NodeCondition::Frozen);
    let froze = cluster.now();
    cluster.run_for(SECOND);
    let sent = count_sent(cluster);
    cluster.run_for(9 * SECOND);
    assert_eq!(count_sent(cluster), sent, "the requests of each peer to the node");
    cluster.visitors.assert_all_served_since(Duration::ZERO);
    let slow = slow_percent(cluster, froze);
    assert!(slow <= 1.0, "{slow} %");

    cluster.set_node(0, NodeCondition::Up);
    wait_for_response_of(cluster, 0, 5 * SECOND);
    cluster.finish_visits(RESPONSES_WITHIN);
    cluster.visitors.assert_all_served_since(Duration::ZERO);
}

fn peers_without_traffic_avoid_a_frozen_node_within_a_second(context: &mut CaseContext<'_>) {
    let cluster = &mut Installation::start(one_pool(3, 0..3, ROUND_ROBIN), context);
    cluster.add_visitor(0, HOME_PAGE, 100.0);
    cluster.run_for(SECOND);

    cluster.set_node(0, NodeCondition::Frozen);
    cluster.wait_until("the other peers to avoid the node", SECOND, |cluster| {
        (1..3).all(|peer| local_state(cluster, peer, 0) == "ejected")
    });
    assert_eq!(
        cluster.get_node(1, 0)["state"]["verdict"],
        "up",
        "the TCP check succeeds"
    );

    cluster.set_node(0, NodeCondition::Up);
    cluster.wait_until("all peers to use the node", 5 * SECOND, |cluster| {
        (0..3).all(|peer| local_state(cluster, peer, 0) == "admitted")
    });
    cluster.finish_visits(RESPONSES_WITHIN);
    cluster.visitors.assert_all_served_since(Duration::ZERO);
}

fn requests_that_never_reached_a_node_are_retried_beyond_the_budget(context: &mut CaseContext<'_>) {
    const REQUESTS: u64 = 60;
    let cluster = &mut Installation::start(one_pool(1, 0..2, ROUND_ROBIN), context);

    cluster.set_node(1, NodeCondition::Silent);
    (0..REQUESTS).for_each(|_| cluster.visit(0, HOME_PAGE));
    cluster.finish_visits(4 * SECOND);

    cluster.visitors.assert_all_served_since(Duration::ZERO);
    let retries = cluster.get(0, "/api/v1/pools/web")["retries_total"].as_u64();
    assert!(
        retries > Some(REQUESTS / 5 + 3),
        "the budget allows {retries:?} retries"
    );
}

fn a_node_that_fails_a_third_of_its_requests_gets_fewer_within_five_seconds(context: &mut CaseContext<'_>) {
    let cluster = &mut Installation::start(one_pool(1, 0..2, HTTP_CHECK), context);
    cluster.add_visitor(0, HOME_PAGE, 210.0);
    cluster.add_visitor(0, CHECKOUT.0, 90.0);
    let measure_share = |cluster: &mut Installation<'_>, time| {
        let since = cluster.now();
        cluster.run_for(time);
        let [first, second] = [0, 1].map(|node| count_requests(cluster, node, since) as f64);
        cluster.record(&format!("the nodes got {first} and {second} requests"));
        first / (first + second)
    };
    let share = measure_share(cluster, 2 * SECOND);
    assert!(
        (0.4..0.6).contains(&share),
        "the node has {share} of the requests at first"
    );

    cluster.pages.set(0, CHECKOUT.1, Page::Status(500));
    cluster.run_for(5 * SECOND);
    let share = measure_share(cluster, 4 * SECOND);
    assert!(share < 0.33, "the node still has {share} of the requests");
    assert!((0..2).all(|node| local_state(cluster, 0, node) != "ejected"));
}

fn a_node_that_fails_all_requests_is_ejected_unless_all_nodes_fail(context: &mut CaseContext<'_>) {
    {
        let cluster = &mut Installation::start(one_pool(1, 0..3, &format!("{ROUND_ROBIN}{HTTP_CHECK}")), context);
        cluster.add_visitor(0, CHECKOUT.0, 100.0);
        cluster.run_for(2 * SECOND);

        cluster.pages.set(0, CHECKOUT.1, Page::Status(500));
        cluster.wait_until("the ejection", 5 * SECOND, |cluster| {
            local_state(cluster, 0, 0) == "ejected"
        });
        let ejected = cluster.now();
        cluster.run_for(2 * SECOND);

        cluster.visitors.assert_all_served_since(ejected);
        let failed = cluster
            .visitors
            .since(Duration::ZERO)
            .filter(|visit| !visit.is_served());
        let failed = failed.count();
        assert!(failed <= 60, "{failed} requests have failed before the ejection");
    }

    let cluster = &mut Installation::start(one_pool(1, 0..3, HTTP_CHECK), context);
    (0..3).for_each(|node| cluster.pages.set(node, CHECKOUT.1, Page::Status(500)));
    cluster.add_visitor(0, CHECKOUT.0, 100.0);
    cluster.run_for(5 * SECOND);
    assert!((0..3).all(|node| local_state(cluster, 0, node) != "ejected"));
}

fn the_default_strategy_avoids_a_node_that_fails_all_requests_at_once(context: &mut CaseContext<'_>) {
    let cluster = &mut Installation::start(one_pool(1, 0..3, HTTP_CHECK), context);
    cluster.add_visitor(0, CHECKOUT.0, 100.0);
    cluster.run_for(2 * SECOND);

    cluster.pages.set(0, CHECKOUT.1, Page::Status(500));
    let broke = cluster.now();
    cluster.run_for(5 * SECOND);
    cluster.finish_visits(RESPONSES_WITHIN);

    cluster.visitors.assert_all_served_since(Duration::ZERO);
    let tries = count_requests(cluster, 0, broke);
    assert!((1..=20).contains(&tries), "the node got {tries} of 500 requests");
}

fn retries_add_few_requests_when_all_nodes_are_overloaded(context: &mut CaseContext<'_>) {
    let cluster = &mut Installation::start(one_pool(1, 0..3, HTTP_CHECK), context);
    (0..3).for_each(|node| cluster.pages.set(node, CHECKOUT.1, Page::Slow(SECOND / 10, 503)));
    cluster.add_visitor(0, CHECKOUT.0, 500.0);
    cluster.run_for(3 * SECOND);
    cluster.finish_visits(RESPONSES_WITHIN);

    let received = cluster.visitors.since(Duration::ZERO).count();
    let sent: usize = (0..3).map(|node| count_requests(cluster, node, Duration::ZERO)).sum();
    let figures = format!("{sent} requests to nodes for {received} requests of clients");
    cluster.record(&figures);
    assert!(received < sent && 10 * sent <= 13 * received, "{figures}");
}

/// Starts a peer that knows how long responses usually take, and lets the first node hang.
fn start_with_hanging_node<'t>(context: &'t mut CaseContext<'_>, rate: f64) -> Installation<'t> {
    let mut cluster = Installation::start(one_pool(1, 0..3, &format!("{ROUND_ROBIN}{HTTP_CHECK}")), context);
    cluster.add_visitor(0, CHECKOUT.0, rate);
    cluster.run_for(SECOND.mul_f64(120.0 / rate));
    cluster.pages.set(0, CHECKOUT.1, Page::Hanging);
    cluster
}

fn a_node_that_hangs_but_passes_its_check_gets_no_new_requests(context: &mut CaseContext<'_>, rate: f64) {
    let cluster = &mut start_with_hanging_node(context, rate);
    let hung = cluster.now();
    cluster.run_for(7 * SECOND);

    // It gets a copy of a request every two seconds.
    let late = count_requests(cluster, 0, hung + 2 * SECOND);
    assert!((1..=4).contains(&late), "{late} requests after two seconds");
    assert_eq!(local_state(cluster, 0, 0), "ejected");
    assert_eq!(cluster.get_node(0, 0)["state"]["verdict"], "up", "it passes its check");

    cluster.pages.set(0, CHECKOUT.1, Page::Good);
    wait_for_response_of(cluster, 0, 3 * SECOND);
    cluster.finish_visits(RESPONSES_WITHIN);
    cluster.visitors.assert_all_served_since(Duration::ZERO);
    assert!(slow_percent(cluster, hung) <= 3.0, "{} %", slow_percent(cluster, hung));
}

fn a_stream_without_events_shows_that_a_node_no_longer_hangs(context: &mut CaseContext<'_>) {
    let cluster = &mut start_with_hanging_node(context, 20.0);
    // Before that, a brief suspicion also shows the node as ejected.
    cluster.run_for(2 * SECOND);
    assert_eq!(local_state(cluster, 0, 0), "ejected");

    cluster.pages.set(0, CHECKOUT.1, Page::SilentStream);
    cluster.run_for(SECOND);
    // Only new requests of clients follow each other that soon: there is one copy every two seconds.
    cluster.wait_until("requests to the node", 4 * SECOND, |cluster| {
        count_requests(cluster, 0, cluster.now() - SECOND) >= 3
    });
}

fn peers_count_the_requests_of_exactly_those_that_they_hear(context: &mut CaseContext<'_>) {
    let cluster = &mut Installation::start(one_pool(3, 0..3, "avoid_silent_nodes = false"), context);
    for number in 0..3 {
        cluster.pages.set(number, "/", Page::Slow(SECOND / 20, 200));
        cluster.pages.set(number, CHECKOUT.1, Page::Hanging);
        cluster.add_visitor(number, HOME_PAGE, 10.0);
    }
    cluster.run_for(3 * SECOND);
    cluster.finish_visits(RESPONSES_WITHIN);

    for peer in [0, 1, 1, 2, 2, 2, 2] {
        cluster.visit(peer, CHECKOUT.0);
    }
    cluster.run_for(2 * SECOND);
    let counts = |cluster: &Installation<'_>| [0, 1, 2].map(|peer| cluster.peers.working_requests(peer));
    assert_eq!(counts(cluster), [Some((1, 6)), Some((2, 5)), Some((4, 3))]);

    cluster.peers.kill(2);
    cluster.run_for(SECOND * 3 / 2);
    assert_eq!(counts(cluster), [Some((1, 2)), Some((2, 1)), None]);

    cluster.peers.set_cut(1, 0, true);
    cluster.peers.set_cut(0, 1, true);
    cluster.run_for(SECOND * 3 / 2);
    assert_eq!(counts(cluster), [Some((1, 0)), Some((2, 0)), None]);
}
