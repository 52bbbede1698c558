//! Tests of how nodes are picked, with small pools.

mod across_regions;
mod building;
mod fastest;
mod unavailable;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use super::*;
use crate::balance::hash;
use crate::model::{
    Actions, AdminState, Catalog, CatalogParts, Check, CheckKind, Conditions, Fallback, FinalAction, Forward,
    ForwardTarget, HashKey, Health, Member, Members, Node, NodeId, NodeKey, Observation, PanicMode, Pool, PoolName,
    RegionChoice, RegionName, RegionStrategy, ResourceUsage, RetainedShare, Revision, Route, Shift, StatusRange,
    Sticky, Strategy, Verdict, Weight,
};
use crate::sys::{self, Rng};

/// Returns a view of one pool. Nodes are written as `id[*weight][/slots][+backup]`, with a state: `U` is up, `G`
/// degraded, `D` down, `?` not checked yet, `x` draining, `o` disabled, and `n` up with a name that does not resolve. A
/// state with `!` at the end makes the node suspect.
fn view_of(pool: Pool, nodes: &[(&str, &str)]) -> View {
    let started = sys::now();
    let view = first_view(&catalog(pool, nodes), single_member(), started);
    let mut changes = ViewChanges::default();
    for (node, (_, state)) in view.pools[0].nodes.iter().zip(nodes) {
        if state.ends_with('!') {
            node.live.suspect();
        }
        let vote = match &state[..1] {
            "G" => Some(Health::Degraded),
            "D" => Some(Health::Down),
            "?" => None,
            _ => Some(Health::Up),
        };
        changes.add(&view, observed(&node.settings().id, vote));
    }
    view.with_changes(changes, started)
}

/// Returns a cluster with one peer.
fn single_member() -> Arc<Members> {
    Arc::new(Members::alone(Member {
        id: "own".parse().unwrap(),
        region: RegionName::default(),
    }))
}

fn catalog(mut pool: Pool, nodes: &[(&str, &str)]) -> Catalog {
    for (text, state) in nodes {
        let (text, backup) = text.strip_suffix("+backup").map_or((*text, false), |text| (text, true));
        let (text, places) = text
            .split_once('/')
            .map_or((text, "1024"), |(text, places)| (text, places));
        let (id, weight) = text.split_once('*').unwrap_or((text, "1"));
        let address = if state.starts_with('n') {
            "no.such.name:80"
        } else {
            "192.0.2.1:80"
        };
        let mut node = Node::new(id.parse().unwrap(), address.parse().unwrap());
        node.weight = Weight::new(weight.parse().unwrap()).unwrap();
        node.max_connections = NonZeroU32::new(places.parse().unwrap()).unwrap();
        node.backup = backup;
        node.admin = match &state[..1] {
            "x" => AdminState::Draining {
                begun: Revision::ZERO,
                timeout: None,
            },
            "o" => AdminState::Disabled,
            _ => AdminState::Enabled,
        };
        pool.nodes.push(node);
    }
    Catalog::new(vec![pool]).unwrap()
}

fn pool_with(strategy: Strategy) -> Pool {
    let mut pool = Pool::new("p".parse().unwrap());
    pool.strategy = strategy;
    pool
}

fn observed(node: &NodeId, vote: Option<Health>) -> Event {
    let reached_before = vote == Some(Health::Up);
    let observation = Observation {
        vote,
        reached_before,
        ..Observation::default()
    };
    Event::Observed {
        node: key(node.as_str()),
        observation,
    }
}

fn after(view: &View, event: Event, now: Instant) -> View {
    let mut changes = ViewChanges::default();
    changes.add(view, event);
    view.with_changes(changes, now)
}

fn id(text: &str) -> NodeId {
    text.parse().unwrap()
}

/// Returns the key of a node at the default address of these tests.
fn key(id: &str) -> NodeKey {
    at(id, "192.0.2.1:80")
}

fn at(text: &str, address: &str) -> NodeKey {
    NodeKey::of(&id(text), &address.parse().unwrap())
}

fn client(number: u32) -> PickContext {
    PickContext::of(IpAddr::V4(Ipv4Addr::from_bits(number)), sys::now())
}

/// Returns the nodes that are picked for 200 requests, each of which ends at once.
fn picked_ids(view: &View, attempted: &AttemptedNodes) -> Result<String, UnavailableError> {
    let mut rng = Rng::from_seed(1);
    let mut ids = BTreeMap::new();
    for i in 0..200 {
        let picked = view.pools[0].pick_node(&client(i), attempted, &mut rng)?;
        ids.insert(picked.node().settings().id.clone(), ());
    }
    Ok(ids.keys().map(NodeId::as_str).collect::<Vec<_>>().join(" "))
}

#[test]
fn a_rehearsal_with_a_retry_also_returns_the_next_suitable_node() {
    for (nodes, expected) in [
        (&[("a", "U"), ("b+backup", "U")][..], Ok(id("b"))),
        (&[("a", "U"), ("b", "D")], Err(UnavailableError::NoNode)),
        (&[("a", "U")], Err(UnavailableError::NoNode)),
    ] {
        let view = view_of(pool_with(Strategy::RoundRobin), nodes);
        let pool: PoolName = "p".parse().unwrap();
        let request = PickRequest::one_of(&pool, client(1));
        let rehearsed = view.rehearse_with_retry(&request, NodeView::is_usable, &mut Rng::from_seed(1));
        assert_eq!(rehearsed, Ok((id("a"), expected)), "{nodes:?}");
    }
}

#[test]
fn a_request_gets_the_best_usable_node() {
    use UnavailableError::{Full, NoNode};
    for (nodes, open, closed) in [
        (
            &[("a", "U"), ("b", "G"), ("c", "D"), ("d", "?"), ("e+backup", "U")][..],
            Ok("a b"),
            Ok("a b"),
        ),
        // Backup nodes are used if no other node is usable. Down and unknown nodes are the last resort.
        (
            &[("a", "D"), ("b", "?"), ("c+backup", "U"), ("d+backup", "G")],
            Ok("c d"),
            Ok("c d"),
        ),
        (&[("a", "D"), ("b", "?"), ("c+backup", "D")], Ok("a b c"), Err(NoNode)),
        // Draining and disabled nodes, and nodes without an address, are never used.
        (&[("a", "x"), ("b", "o"), ("c", "n")], Err(NoNode), Err(NoNode)),
        (&[("a", "x"), ("b", "o"), ("c", "n"), ("d", "D")], Ok("d"), Err(NoNode)),
        (&[], Err(NoNode), Err(NoNode)),
        // Suspect nodes are avoided while others are usable, including backup nodes.
        (&[("a", "U!"), ("b", "U")], Ok("b"), Ok("b")),
        (&[("a", "U!"), ("b+backup", "U")], Ok("b"), Ok("b")),
        (&[("a", "U!"), ("b+backup", "U!"), ("c", "D")], Ok("a"), Ok("a")),
        (&[("a", "D"), ("b+backup", "U!"), ("c", "D!")], Ok("b"), Ok("b")),
        // A full node is not down, so neither backup nodes nor suspect nodes replace it.
        (&[("a/0", "U"), ("b", "U")], Ok("b"), Ok("b")),
        (
            &[("a/0", "U"), ("b+backup", "U"), ("c", "D"), ("d", "U!")],
            Err(Full),
            Err(Full),
        ),
        (&[("a/0", "U!"), ("b+backup", "U")], Ok("b"), Ok("b")),
        (&[("a/0", "U!"), ("b", "D")], Err(Full), Err(Full)),
    ] {
        for (_, strategy) in Strategy::ALL {
            for (panic, expected) in [(PanicMode::Open, open), (PanicMode::Closed, closed)] {
                let mut settings = pool_with(strategy);
                settings.panic = panic;
                // The settings do not allow 0 slots. A node with `/0` has one slot, which is in use.
                let full: Vec<usize> = nodes
                    .iter()
                    .enumerate()
                    .filter(|(_, (text, _))| text.contains("/0"))
                    .map(|(at, _)| at)
                    .collect();
                let texts: Vec<String> = nodes.iter().map(|(text, _)| text.replace("/0", "/1")).collect();
                let nodes: Vec<(&str, &str)> = texts
                    .iter()
                    .map(String::as_str)
                    .zip(nodes.iter().map(|n| n.1))
                    .collect();
                let view = view_of(settings, &nodes);
                for at in full {
                    assert!(view.pools[0].live.try_take_slot(&view.pools[0].nodes[at].live, 1));
                }
                let actual = picked_ids(&view, &AttemptedNodes::default());
                assert_eq!(
                    actual.as_deref(),
                    expected.as_ref().copied(),
                    "{strategy} {panic:?} {nodes:?}"
                );
            }
        }
    }
}

#[test]
fn each_retry_uses_another_node_even_if_the_view_changes() {
    for (_, strategy) in Strategy::ALL {
        let mut view = view_of(
            pool_with(strategy),
            &[("a", "U"), ("b", "U"), ("c", "U"), ("d+backup", "U"), ("e", "D")],
        );
        let mut rng = Rng::from_seed(9);
        let mut attempted = AttemptedNodes::default();
        let mut order = Vec::new();
        for round in 0..5 {
            let picked = view.pools[0].pick_node(&client(7), &attempted, &mut rng).unwrap();
            attempted.add(&picked);
            order.push(picked.node().settings().id.to_string());
            drop(picked);
            let vote = if round % 2 == 0 { Health::Degraded } else { Health::Up };
            view = after(&view, observed(&id("b"), Some(vote)), sys::now());
        }
        order[..3].sort_unstable();
        assert_eq!(order, ["a", "b", "c", "d", "e"], "{strategy}");
        assert_eq!(
            picked_ids(&view, &attempted),
            Err(UnavailableError::NoNode),
            "{strategy}"
        );
    }
}

#[test]
fn a_request_tries_each_node_at_most_once() {
    let ids: Vec<String> = (0..40).map(|number| format!("node-{number}")).collect();
    let nodes: Vec<(&str, &str)> = ids.iter().map(|id| (id.as_str(), "U")).collect();
    for (_, strategy) in Strategy::ALL {
        let view = view_of(pool_with(strategy), &nodes);
        let (mut attempted, mut rng) = (AttemptedNodes::default(), Rng::from_seed(3));
        for number in 0..nodes.len() {
            let picked = view.pools[0].pick_node(&client(7), &attempted, &mut rng).unwrap();
            assert!(
                !attempted.contains_node(picked.node()),
                "{strategy}: {} after {number} others",
                picked.node().settings().id
            );
            attempted.add(&picked);
            assert!(attempted.contains_node(picked.node()));
        }
        assert_eq!(
            picked_ids(&view, &attempted),
            Err(UnavailableError::NoNode),
            "{strategy}"
        );
    }
}

#[test]
fn excluded_nodes_are_not_picked() {
    let nodes = [("a", "U"), ("b", "U"), ("c+backup", "U")];
    for (_, strategy) in Strategy::ALL {
        let view = view_of(pool_with(strategy), &nodes);
        let mut attempted = AttemptedNodes::default();
        attempted.exclude(&id("a"));
        assert_eq!(picked_ids(&view, &attempted).as_deref(), Ok("b"), "{strategy}");
        assert!(attempted.is_empty(), "the first attempt is not a retry");
        attempted.exclude(&id("b"));
        assert_eq!(picked_ids(&view, &attempted).as_deref(), Ok("c"), "{strategy}");
        attempted.exclude(&id("c"));
        assert_eq!(
            picked_ids(&view, &attempted),
            Err(UnavailableError::NoNode),
            "{strategy}"
        );
    }
}

/// Returns the share of requests that each node gets, with `at_once` requests in flight.
fn shares(view: &View, requests: u32, at_once: usize) -> Vec<f64> {
    let pool = &view.pools[0];
    let mut rng = Rng::from_seed(0x5eed);
    let mut active: Vec<PickedNode> = Vec::new();
    let mut counts = vec![0_u32; pool.nodes.len()];
    for i in 0..requests {
        if active.len() == at_once {
            active.swap_remove(rng.below(at_once));
        }
        let client = PickContext::of(
            IpAddr::V4(Ipv4Addr::from_bits(i.wrapping_mul(2_654_435_761))),
            sys::now(),
        );
        let picked = pool.pick_node(&client, &AttemptedNodes::default(), &mut rng).unwrap();
        let at = pool
            .nodes
            .iter()
            .position(|node| node.settings().id == picked.node().settings().id)
            .unwrap();
        counts[at] += 1;
        active.push(picked);
    }
    counts
        .into_iter()
        .map(|count| f64::from(count) / f64::from(requests))
        .collect()
}

fn assert_near(got: &[f64], expected: &[f64], tolerance: f64, name: &str) {
    assert!(
        got.iter()
            .zip(expected)
            .all(|(got, expected)| (got - expected).abs() <= tolerance),
        "{name}: {got:?}"
    );
}

#[test]
fn requests_are_distributed_by_weight_unless_random() {
    for (name, strategy) in Strategy::ALL {
        for (weights, at_once) in [
            (&[1, 2, 3][..], 1),
            (&[1, 2, 3], 60),
            (&[5, 1, 1, 2, 1], 1),
            (&[5, 1, 1, 2, 1], 80),
        ] {
            let texts: Vec<String> = weights
                .iter()
                .enumerate()
                .map(|(i, weight)| format!("node-{i}*{weight}"))
                .collect();
            let nodes: Vec<(&str, &str)> = texts.iter().map(|text| (text.as_str(), "U")).collect();
            let sum = f64::from(weights.iter().sum::<i32>());
            let expected: Vec<f64> = match strategy {
                Strategy::Random => weights.iter().map(|_| 1.0 / weights.len() as f64).collect(),
                _ => weights.iter().map(|&weight| f64::from(weight) / sum).collect(),
            };
            let got = shares(&view_of(pool_with(strategy), &nodes), 20_000, at_once);
            assert_near(&got, &expected, 0.03, &format!("{name} {weights:?} {at_once} at once"));
        }
    }
}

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
fn a_node_that_fails_fast_gets_only_its_reduced_share() {
    for (strategy, at_once) in [
        (Strategy::HealthScore, 6),
        (Strategy::PowerOfTwo, 6),
        (Strategy::LeastConnections, 6),
        (Strategy::Fastest, 90),
        // They avoid such a node until the others are busy.
        (Strategy::LeastLatency, 90),
        (Strategy::LeastResponseTime, 90),
    ] {
        let view = view_of(pool_with(strategy), &[("a", "U"), ("b", "U"), ("c", "U")]);
        let view = after(
            &view,
            Event::Share {
                node: key("c"),
                share: 0.1,
            },
            sys::now(),
        );
        let mut rng = Rng::from_seed(5);
        let mut active: Vec<PickedNode> = Vec::new();
        let mut failed = 0;
        for number in 0..10_000 {
            if active.len() == at_once {
                active.swap_remove(rng.below(at_once));
            }
            let picked = view.pools[0]
                .pick_node(&client(number), &AttemptedNodes::default(), &mut rng)
                .unwrap();
            if picked.node().settings().id == id("c") {
                // The request ends at once, so the node is always idle.
                failed += 1;
            } else {
                active.push(picked);
            }
        }
        // 0.1 of 2.1 is 4.8 %.
        assert!((376..=576).contains(&failed), "{strategy}: {failed} of 10,000");
    }
}

/// Returns a view of a pool with one node for each latency.
fn with_latencies(settings: Pool, latencies_ms: &[u64]) -> View {
    let texts: Vec<String> = (0..latencies_ms.len()).map(|i| format!("node-{i}")).collect();
    let nodes: Vec<(&str, &str)> = texts.iter().map(|text| (text.as_str(), "U")).collect();
    let view = view_of(settings, &nodes);
    let mut changes = ViewChanges::default();
    for (text, &ms) in texts.iter().zip(latencies_ms) {
        let latency = Some(Duration::from_millis(ms));
        let observation = Observation {
            vote: Some(Health::Up),
            latency,
            ..Observation::default()
        };
        changes.add(
            &view,
            Event::Observed {
                node: key(text),
                observation,
            },
        );
    }
    view.with_changes(changes, sys::now())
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

#[test]
fn concurrent_picks_never_exceed_the_connection_limit() {
    for (_, strategy) in Strategy::ALL {
        let view = view_of(pool_with(strategy), &[("a/2", "U"), ("b/1", "U"), ("c*9/3", "U")]);
        let pool = &view.pools[0];
        std::thread::scope(|scope| {
            for seed in 0..4 {
                scope.spawn(move || {
                    let mut rng = Rng::from_seed(seed);
                    for i in 0..2_000 {
                        let Ok(picked) = pool.pick_node(&client(i), &AttemptedNodes::default(), &mut rng) else {
                            continue;
                        };
                        let node = picked.node();
                        assert!(
                            node.live.in_flight() <= node.settings().max_connections.get(),
                            "{strategy}"
                        );
                    }
                });
            }
        });
        assert_eq!(pool.live.in_flight(), 0);
        let mut rng = Rng::from_seed(8);
        let active: Vec<PickedNode> =
            std::iter::from_fn(|| pool.pick_node(&client(3), &AttemptedNodes::default(), &mut rng).ok())
                .take(9)
                .collect();
        assert_eq!(active.len(), 6, "{strategy}: all slots can be used");
        assert_eq!(
            pool.pick_node(&client(3), &AttemptedNodes::default(), &mut rng)
                .unwrap_err(),
            UnavailableError::Full
        );
    }
}

#[test]
fn only_a_recovered_node_has_a_slow_start() {
    let started = sys::now();
    let view = view_of(pool_with(Strategy::RoundRobin), &[("a*10", "U"), ("b*10", "U")]);
    let weights = |view: &View| [0, 1].map(|at| view.pools[0].nodes[at].effective_weight);
    assert_eq!(weights(&view), [10.0, 10.0], "new nodes start with their full weight");
    assert_eq!(view.due(), None);

    let later = started + Duration::from_secs(600);
    let down = after(&view, observed(&id("b"), Some(Health::Down)), later);
    let back = after(&down, observed(&id("b"), Some(Health::Up)), later);
    assert_eq!(weights(&back), [10.0, 1.0]);
    assert_eq!(back.due(), Some(later + Duration::from_secs(1)));
    let half = back.with_changes(ViewChanges::default(), later + Duration::from_secs(15));
    assert!((weights(&half)[1] - 5.5).abs() < 1e-9);
    assert_near(&shares(&half, 15_500, 1), &[10.0 / 15.5, 5.5 / 15.5], 0.001, "half way");
    let whole = half.with_changes(ViewChanges::default(), later + Duration::from_secs(30));
    assert_eq!(weights(&whole), [10.0, 10.0]);
    assert_eq!(whole.due(), None);

    let degraded = after(
        &whole,
        observed(&id("a"), Some(Health::Degraded)),
        later + Duration::from_secs(40),
    );
    assert_eq!(weights(&degraded), [5.0, 10.0]);
}

#[test]
fn a_node_has_a_local_status_and_a_health_score() {
    let view = with_latencies(pool_with(Strategy::Random), &[150]);
    let node = &view.pools[0].nodes[0];
    assert_eq!(
        (node.local(), node.health_score(), node.band().name()),
        (LocalStatus::Admitted, 71.43, "acceptable")
    );
    node.live.suspect();
    assert_eq!(node.local(), LocalStatus::Ejected);
}

#[test]
fn a_down_node_has_the_score_50() {
    let view = view_of(pool_with(Strategy::Random), &[("a", "U"), ("b", "D")]);
    let of = |node: &NodeView| (node.health_score(), node.band().name(), node.measured_score());
    assert_eq!(of(&view.pools[0].nodes[0]), (100.0, "excellent", 100.0));
    assert_eq!(of(&view.pools[0].nodes[1]), (50.0, "critical", 100.0));
}

#[test]
fn the_health_score_strategy_picks_the_highest_displayed_score() {
    let mut rng = Rng::from_seed(11);
    let mut settings = pool_with(Strategy::HealthScore);
    settings.exact = true;
    let mut view = view_of(settings, &[("a", "U"), ("b", "U"), ("c", "U"), ("d", "U")]);
    for round in 0..300 {
        // One node gets a new measurement.
        let name = ["a", "b", "c", "d"][rng.below(4)];
        let usage = ResourceUsage {
            cpu_percent: (rng.below(3) > 0).then(|| rng.below(100) as f64),
            memory_mb: (rng.below(3) > 0).then(|| rng.below(1_000) as f64),
        };
        let latency = Some(Duration::from_millis(rng.below(200) as u64));
        let observation = Observation {
            vote: Some(Health::Up),
            latency,
            usage,
            ..Observation::default()
        };
        view = after(
            &view,
            Event::Observed {
                node: key(name),
                observation,
            },
            sys::now(),
        );
        let scores: BTreeMap<String, f64> = view.pools[0]
            .nodes
            .iter()
            .map(|node| (node.settings().id.to_string(), node.health_score()))
            .collect();
        let picked = view.pools[0]
            .pick_node(&client(round), &AttemptedNodes::default(), &mut rng)
            .unwrap();
        let best = scores.values().copied().fold(0.0, f64::max);
        let picked_score = scores[picked.node().settings().id.as_str()];
        assert!(picked_score >= best, "{picked_score} was picked from {scores:?}");
        // Some requests never end, so that connections affect the scores.
        if rng.below(4) == 0 {
            std::mem::forget(picked);
        }
    }
}

#[test]
fn a_preferred_node_is_replaced_unless_it_is_strict() {
    let pick = |state: &str, strict: bool, panic: PanicMode| {
        let mut settings = pool_with(Strategy::RoundRobin);
        settings.panic = panic;
        let (view, preferred) = (view_of(settings, &[("a", state), ("b", "U")]), id("a"));
        let name = view.pools[0].settings().name.clone();
        let node = Some(PreferredNode { id: &preferred, strict });
        let request = PickRequest {
            node,
            ..PickRequest::one_of(&name, client(1))
        };
        let picked = view.pick_node(&request, &AttemptedNodes::default(), &mut Rng::from_seed(1));
        picked
            .map(|picked| picked.node().settings().id.as_str().to_owned())
            .unwrap_or_default()
    };
    for (state, lenient, strict_open, strict_closed) in [
        ("U", "a", "a", "a"),
        ("G", "a", "a", "a"),
        // A suspect node is not down.
        ("U!", "b", "a", "a"),
        ("D", "b", "a", ""),
        ("?", "b", "a", ""),
        ("x", "b", "", ""),
        ("o", "b", "", ""),
    ] {
        let actual = [
            (false, PanicMode::Open),
            (true, PanicMode::Open),
            (true, PanicMode::Closed),
        ];
        let actual = actual.map(|(strict, panic)| pick(state, strict, panic));
        assert_eq!(actual, [lenient, strict_open, strict_closed], "{state}");
    }
}

#[test]
fn a_preferred_node_that_is_excluded_is_replaced_unless_it_is_strict() {
    let (view, preferred) = (
        view_of(pool_with(Strategy::RoundRobin), &[("a", "U"), ("b", "U")]),
        id("a"),
    );
    view.node(&preferred).unwrap().1.live.set_excluded(true);
    let name = view.pools[0].settings().name.clone();
    for (strict, expected) in [(false, "b"), (true, "a")] {
        let node = Some(PreferredNode { id: &preferred, strict });
        let request = PickRequest {
            node,
            ..PickRequest::one_of(&name, client(1))
        };
        let picked = view
            .pick_node(&request, &AttemptedNodes::default(), &mut Rng::from_seed(1))
            .unwrap();
        assert_eq!(picked.node().settings().id, id(expected), "strict: {strict}");
    }
}
