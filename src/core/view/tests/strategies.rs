//! Tests of the strategies that pick by latency, load or hash.

use super::*;

/// The nodes are VPN exits on this machine, so that connecting to them takes no time.
#[test]
fn the_latency_through_a_node_counts_instead_of_the_time_to_connect_to_it() {
    let ms = Duration::from_millis;
    let mut view = view_of(pool_with(Strategy::WeightedLatency), &[("a", "U"), ("b", "U")]);
    for node in ["a", "b"] {
        let observation = Observation {
            vote: Some(Health::Up),
            latency: Some(ms(1)),
            ..Observation::default()
        };
        view = after(
            &view,
            Event::Observed {
                node: key(node),
                observation,
            },
            sys::now(),
        );
    }
    for (latency, (expected_share, expected_score)) in [(None, (0.5, 100.0)), (Some(ms(150)), (50.0 / 249.0, 71.4))] {
        view = after(
            &view,
            Event::LatencyThrough {
                node: key("b"),
                latency,
            },
            sys::now(),
        );
        let node = &view.pools[0].nodes[1];
        assert_eq!(node.latency, latency.or(Some(ms(1))));
        assert_eq!(node.connect_time(), Some(ms(1)));
        assert!(
            (node.health_score() - expected_score).abs() < 0.1,
            "{}",
            node.health_score()
        );
        assert_near(
            &shares(&view, 20_000, 1),
            &[1.0 - expected_share, expected_share],
            0.02,
            "weighted_latency",
        );
    }
    view = after(
        &view,
        Event::LatencyThrough {
            node: key("b"),
            latency: None,
        },
        sys::now(),
    );
    assert_eq!(
        view.pools[0].nodes[1].latency,
        Some(ms(1)),
        "the node has moved and was not tested since"
    );
}

#[test]
fn latency_strategies_prefer_faster_nodes() {
    let latencies = [10, 100, 250];
    let of = |strategy, at_once| shares(&with_latencies(pool_with(strategy), &latencies), 20_000, at_once);
    assert_near(
        &of(Strategy::WeightedLatency, 1),
        &[190.0 / 291.0, 100.0 / 291.0, 1.0 / 291.0],
        0.02,
        "weighted_latency",
    );
    assert_near(
        &of(Strategy::LeastLatency, 1),
        &[1.0, 0.0, 0.0],
        0.0,
        "least_latency of an idle pool",
    );
    let loaded = of(Strategy::LeastLatency, 50);
    assert!(
        loaded[0] > 0.7 && loaded[1] > 0.05 && loaded[2] > 0.01,
        "least_latency of a loaded pool: {loaded:?}"
    );
    // Without requests in flight, the scores are 100, 85.7 and 71.4.
    assert_near(
        &of(Strategy::HealthScore, 1),
        &[0.864, 0.119, 0.016],
        0.01,
        "health_score",
    );
    // Both have 100 points up to 50 ms, and 85 ms cost 10 points.
    for (latencies, expected) in [([5, 45], [0.5, 0.5]), ([50, 85], [0.8, 0.2]), ([85, 120], [0.8, 0.2])] {
        let got = shares(&with_latencies(pool_with(Strategy::HealthScore), &latencies), 20_000, 1);
        assert_near(&got, &expected, 0.015, "health_score of two nodes");
    }
    let mut exact = pool_with(Strategy::HealthScore);
    exact.exact = true;
    assert_near(
        &shares(&with_latencies(exact, &latencies), 1_000, 1),
        &[1.0, 0.0, 0.0],
        0.0,
        "the best score",
    );
}

#[test]
fn least_response_time_still_tries_slow_nodes_occasionally() {
    let view = view_of(
        pool_with(Strategy::LeastResponseTime),
        &[("a", "U"), ("b", "U"), ("c", "U")],
    );
    for (node, ms) in view.pools[0].nodes.iter().zip([5, 20, 2_000]) {
        node.live.note_response_time(Duration::from_millis(ms));
    }
    let got = shares(&view, 20_000, 1);
    assert!(got[0] > 0.97 && got[1] > 0.003 && got[2] > 0.003, "{got:?}");
}

#[test]
fn sampling_distributes_requests_evenly_in_a_large_pool() {
    let texts: Vec<String> = (0..200).map(|i| format!("node-{i}")).collect();
    let nodes: Vec<(&str, &str)> = texts.iter().map(|text| (text.as_str(), "U")).collect();
    for strategy in [
        Strategy::LeastConnections,
        Strategy::LeastLatency,
        Strategy::PowerOfTwo,
        Strategy::HealthScore,
    ] {
        let view = view_of(pool_with(strategy), &nodes);
        let mut rng = Rng::from_seed(4);
        let context = client(1);
        let active: Vec<PickedNode> = (0..2_000)
            .map(|_| {
                view.pools[0]
                    .pick_node(&context, &AttemptedNodes::default(), &mut rng)
                    .unwrap()
            })
            .collect();
        let most = view.pools[0].nodes.iter().map(|node| node.live.in_flight()).max();
        assert!(
            most <= Some(14),
            "{strategy}: {most:?} where 10 are the mean of {}",
            active.len()
        );
    }
}

#[test]
fn consistent_hashing_keeps_a_node_until_it_is_overloaded() {
    let nodes: Vec<(&str, &str)> = [("a", "U"), ("b", "U"), ("c", "U"), ("d", "U")].into();
    let view = view_of(pool_with(Strategy::ConsistentHash), &nodes);
    let pool = &view.pools[0];
    let mut rng = Rng::from_seed(4);
    let context = PickContext {
        hash: Some(hash::hash_bytes(b"/cart")),
        ..PickContext::of(IpAddr::V4(Ipv4Addr::LOCALHOST), sys::now())
    };
    let take = |rng: &mut Rng| pool.pick_node(&context, &AttemptedNodes::default(), rng).unwrap();
    let preferred = take(&mut rng).node().settings().id.clone();
    let few_connections: Vec<PickedNode> = (0..9).map(|_| take(&mut rng)).collect();
    assert!(
        few_connections
            .iter()
            .all(|picked| picked.node().settings().id == preferred),
        "a few connections of one client use the same node"
    );
    let many_connections: Vec<PickedNode> = (0..192).map(|_| take(&mut rng)).collect();
    for node in &pool.nodes {
        let bound = f64::from(pool.live.in_flight()) / 4.0 * 1.25 + 2.0;
        assert!(
            f64::from(node.live.in_flight()) <= bound,
            "{}: {}",
            node.settings().id,
            node.live.in_flight()
        );
    }
    drop((few_connections, many_connections));
    assert_eq!(take(&mut rng).node().settings().id, preferred);
    // While the node is down, another node gets the requests of this key. Afterwards, they return.
    let without_preferred = after(&view, observed(&preferred, Some(Health::Down)), sys::now());
    let substitute = without_preferred.pools[0]
        .pick_node(&context, &AttemptedNodes::default(), &mut rng)
        .unwrap()
        .node()
        .settings()
        .id
        .clone();
    assert_ne!(substitute, preferred);
    let restored = after(
        &without_preferred,
        observed(&preferred, Some(Health::Up)),
        sys::now() + Duration::from_secs(60),
    );
    let restored = restored.with_changes(ViewChanges::default(), sys::now() + Duration::from_secs(200));
    assert_eq!(
        restored.pools[0]
            .pick_node(&context, &AttemptedNodes::default(), &mut rng)
            .unwrap()
            .node()
            .settings()
            .id,
        preferred
    );
}
