//! Tests of how nodes are picked, with small pools. This file has their shared helpers.

mod across_regions;
mod building;
mod fastest;
mod health_score;
pub(super) mod pace;
mod preferred_node;
mod retries;
mod services;
mod strategies;
mod unavailable;
mod usable_nodes;
mod weights;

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
