//! Problems of single nodes. Nodes of a pool that have the same problem are one problem.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use evenkeel_cluster::catalog::{ManagedNode, ManagedState};
use evenkeel_core::model::{AdminState, NodeScope, PeerId, RegionName, RunState, Verdict};
use evenkeel_core::report::format_count;
use evenkeel_core::view::observers::ObservedNode;
use evenkeel_core::view::{NodeView, PoolView, View};

use super::address_name::format_address_name;
use super::carrier::is_left_to_others;
use super::names::{advise_check, join_names, place};
use super::now::Now;
use super::private_nodes::advise_private_region;
use super::problem::{Problem, ProblemCode};

/// Time without a response after which a node is out of reach if connections of this peer to it fail. Until then, it
/// may only be restarting.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(5);

/// Returns whether the node is supposed to serve traffic.
pub fn is_enabled(node: &NodeView) -> bool {
    node.settings().admin == AdminState::Enabled && node.settings().run == RunState::Running
}

/// Returns true if the node is supposed to serve traffic, and is down or unknown.
pub fn is_unexpectedly_down(node: &NodeView) -> bool {
    matches!(node.state.verdict, Verdict::Down | Verdict::Unknown) && is_enabled(node)
}

/// Returns true if the node is a service whose own program drains it. `undrain` has no effect on that.
pub(super) fn drains_itself(node: &NodeView, managed: &ManagedState) -> bool {
    let settings = node.settings();
    let is_drained_by_operator = managed.nodes.get(&settings.id).is_some_and(ManagedNode::is_draining);
    settings.is_service && matches!(settings.admin, AdminState::Draining { .. }) && !is_drained_by_operator
}

/// Returns true if a peer has as many connections to the node as it may have.
pub fn is_full(view: &View, node: &NodeView) -> bool {
    let max = node.settings().max_connections.get();
    // Most nodes have few connections, and the sum is quick to read.
    let sum = node.live.in_flight_everywhere();
    let is_total = || {
        node.settings()
            .max_connections_total
            .is_some_and(|total| sum >= total.get())
    };
    sum >= max && (is_total() || view.highest_in_flight_at_one_peer(node) >= max)
}

/// Returns the problems of the nodes of a pool. Nodes with the same trouble are reported together.
pub fn node_problems(
    view: &View,
    pool: &PoolView,
    managed: &ManagedState,
    has_listeners: bool,
    now: Now,
) -> Vec<Problem> {
    let nodes = || pool.nodes.iter().map(|node| &**node);
    let mut problems = down_nodes_and_addresses(view, pool, has_listeners);
    problems.extend(unresponsive_instances(pool, now));

    // A node that does not respond at all has been reported above.
    let excluded = usable_instances(pool).filter(|node| node.live.is_excluded() && !node.live.is_not_responding());
    problems.extend(EXCLUDED.describe(pool, excluded, |_| None));

    let out_of_reach = usable_instances(pool).filter(|node| is_out_of_reach(node, now.at));
    problems.extend(OUT_OF_REACH.describe(pool, out_of_reach, |_| None));

    let former_primaries =
        nodes().filter(|node| node.settings().admin == AdminState::Enabled && pool.is_outdated_primary(node));
    problems.extend(FORMER_PRIMARY.describe(pool, former_primaries, |_| None));

    let full = nodes().filter(|node| node.is_usable() && is_full(view, node));
    let describe_limit = |node: &NodeView| {
        Some(format!(
            "a peer has {}, the maximum",
            format_count(node.settings().max_connections.get(), "connection")
        ))
    };
    problems.extend(FULL.describe(pool, full, describe_limit));

    problems.extend(draining_nodes(pool, managed));
    problems
}

/// Returns a problem for each region with nodes that are down, then for each region with addresses that are down.
fn down_nodes_and_addresses(view: &View, pool: &PoolView, has_listeners: bool) -> Vec<Problem> {
    let nodes = || pool.nodes.iter().map(|node| &**node);
    let mut problems = Vec::new();
    let relevant = nodes().filter(|node| has_listeners || !is_left_to_others(view, node));
    for (region, down) in by_region(relevant.filter(|node| is_unexpectedly_down(node))) {
        let mut problem = nodes_down(pool, region, &down, |node| view.verdict_reason(pool, node));
        if let Some(peer) = down.iter().find_map(|node| refusing_peer(view, pool, node)) {
            problem.advice = format!(
                "Peer {peer} checks only what `carry_to` in its [peer] lists: add the addresses of the nodes and the \
                 ports of their checks. {}",
                problem.advice
            );
        }
        if let Some(advice) = down.iter().find_map(|node| advise_private_region(view, node)) {
            problem.advice = format!("{} {advice}", problem.advice);
        }
        problems.push(problem);
    }

    // A node with a host name can be usable although some of the addresses behind the name are down.
    let instances = nodes()
        .filter(|node| node.is_usable())
        .flat_map(|node| pool.instances.behind(node));
    for (region, down) in by_region(instances.filter(|instance| instance.state.verdict == Verdict::Down)) {
        problems.push(addresses_down(pool, region, &down));
    }

    problems
}

/// Describes the instances that count as usable but do not respond; `None` if there are none.
fn unresponsive_instances(pool: &PoolView, now: Now) -> Option<Problem> {
    let unresponsive: Vec<_> = usable_instances(pool)
        .filter(|node| node.live.is_not_responding())
        .collect();
    let since_ms = unresponsive
        .iter()
        .filter_map(|node| node.live.unresponsive_since())
        .min()
        .map(|since| now.ms_at(since));

    let problem = NOT_RESPONDING.describe(pool, unresponsive, |_| None)?;
    Some(Problem { since_ms, ..problem })
}

/// Iterates over the usable instances of a pool. An instance is a node, or one address behind the host name of a node.
fn usable_instances(pool: &PoolView) -> impl Iterator<Item = &NodeView> {
    pool.instances
        .iter()
        .map(|node| &**node)
        .filter(|node| node.is_usable())
}

/// Returns an observer of a node that nobody checks, if `carry_to` may be the reason.
fn refusing_peer<'v>(view: &'v View, pool: &PoolView, node: &NodeView) -> Option<&'v PeerId> {
    // A peer that is cut off also lacks the votes on nodes that it is not meant to check.
    let is_for_others = node.settings().scope == NodeScope::Cluster;
    if node.state.verdict != Verdict::Unknown || is_for_others {
        return None;
    }

    let observers = ObservedNode::new(node.settings(), pool.settings().observe).observers(view.members());
    let first = *observers.first()?;
    observers
        .iter()
        .all(|peer| view.members().is_guarded(&peer.id))
        .then_some(&first.id)
}

fn by_region<'v>(nodes: impl Iterator<Item = &'v NodeView>) -> BTreeMap<Option<&'v RegionName>, Vec<&'v NodeView>> {
    let mut regions: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for node in nodes {
        regions.entry(node.settings().region.as_ref()).or_default().push(node);
    }
    regions
}

/// Describes the nodes of a pool in a region that are down or unknown. `reason` of a node may be empty.
pub fn nodes_down(
    pool: &PoolView,
    region: Option<&RegionName>,
    down: &[&NodeView],
    reason: impl Fn(&NodeView) -> String,
) -> Problem {
    let enabled_count = pool
        .nodes
        .iter()
        .filter(|node| is_enabled(node) && node.settings().region.as_ref() == region)
        .count();
    let is_unknown = |node: &&NodeView| node.state.verdict == Verdict::Unknown;
    let with_reason = |node: &&NodeView| {
        let id = &node.settings().id;
        let why = if is_unknown(node) {
            "unknown".to_owned()
        } else {
            reason(node)
        };
        if why.is_empty() {
            id.to_string()
        } else {
            format!("{id} ({why})")
        }
    };

    let state = if down.iter().any(is_unknown) {
        "unavailable"
    } else {
        "down"
    };
    let message = format!(
        "{} of {} of {} {} {state}: {}.",
        down.len(),
        format_count(enabled_count, "node"),
        place(&pool.settings().name, region),
        is_or_are(down),
        join_names(down.iter().map(with_reason), down.len())
    );
    outage(ProblemCode::NodesMissing, message, pool, region, down)
}

/// Describes the addresses that are down although their node is usable, because its host name has others.
pub fn addresses_down(pool: &PoolView, region: Option<&RegionName>, down: &[&NodeView]) -> Problem {
    let nodes = pool
        .nodes
        .iter()
        .filter(|node| node.is_usable() && node.settings().region.as_ref() == region);
    let all = nodes.flat_map(|node| pool.instances.behind(node)).count();
    let message = format!(
        "{} of {all} addresses of host names in {} {} down: {}.",
        down.len(),
        place(&pool.settings().name, region),
        is_or_are(down),
        join_names(down.iter().map(|machine| machine_name(machine)), down.len())
    );
    outage(ProblemCode::AddressesMissing, message, pool, region, down)
}

fn outage(
    code: ProblemCode,
    message: String,
    pool: &PoolView,
    region: Option<&RegionName>,
    down: &[&NodeView],
) -> Problem {
    let advice = down
        .first()
        .map(|node| advise_check(&node.settings().id))
        .unwrap_or_default();
    let of = down.iter().map(|node| machine_name(node)).collect();
    Problem {
        region: region.cloned(),
        of,
        ..Problem::new(code, message, advice).in_pool(&pool.settings().name)
    }
}

fn is_or_are(nodes: &[&NodeView]) -> &'static str {
    if nodes.len() == 1 { "is" } else { "are" }
}

/// Returns the id of a node, with the address if the node has several and this is one of them.
fn machine_name(machine: &NodeView) -> String {
    let id = &machine.settings().id;
    machine
        .instance_address()
        .map_or_else(|| id.to_string(), |address| format_address_name(id, address))
}

/// Returns whether a node is up for other peers, and this peer no longer reaches it. A node that this peer has never
/// reached may be in a network that is closed to it on purpose.
fn is_out_of_reach(node: &NodeView, now: Instant) -> bool {
    let live = &node.live;
    let has_just_responded = || {
        live.last_response()
            .is_some_and(|last| now.saturating_duration_since(last) < UNREACHABLE_AFTER)
    };
    // Only other peers check this node regularly.
    let fails_requests =
        node.observation.vote.is_none() && live.is_suspect() && !live.is_silent() && !has_just_responded();
    node.observation.reached_before && (node.is_out_of_reach() || fails_requests)
}

/// Describes the draining nodes of a pool, with the start of the earliest drain; `None` if no node is draining.
fn draining_nodes(pool: &PoolView, managed: &ManagedState) -> Option<Problem> {
    let draining = || {
        pool.nodes
            .iter()
            .map(|node| &**node)
            .filter(|node| matches!(node.settings().admin, AdminState::Draining { .. }))
    };
    let progress = |node: &NodeView| {
        let requests = format_count(node.live.in_flight_everywhere(), "active request");
        match managed.nodes.get(&node.settings().id) {
            Some(drain) if !drain.by.is_empty() => Some(format!("{requests}, started by {}", drain.by)),
            _ => Some(requests),
        }
    };

    let mut problem = DRAINING.describe(pool, draining(), progress)?;
    if draining().all(|node| drains_itself(node, managed)) {
        problem.advice = "Wait: a service that drains itself leaves the pool when its requests end.".to_owned();
    }

    let since_ms = draining()
        .filter_map(|node| managed.nodes.get(&node.settings().id))
        .map(|drain| drain.at_ms)
        .min();
    Some(Problem { since_ms, ..problem })
}

/// The words for a state of nodes.
struct NodeTrouble {
    code: ProblemCode,
    /// The end of a sentence about one node.
    one: &'static str,
    /// The end of a sentence about several nodes.
    many: &'static str,
    advice: &'static str,
}

const NOT_RESPONDING: NodeTrouble = NodeTrouble {
    code: ProblemCode::NodesNotResponding,
    one: "does not respond to requests",
    many: "do not respond to requests",
    advice: "Restart the program of the node.",
};
const EXCLUDED: NodeTrouble = NodeTrouble {
    code: ProblemCode::NodesExcluded,
    one: "fails requests and is excluded",
    many: "fail requests and are excluded",
    advice: "Find the cause in the log of the node.",
};
const OUT_OF_REACH: NodeTrouble = NodeTrouble {
    code: ProblemCode::NodesOutOfReach,
    one: "is up for other peers, but this peer cannot reach it",
    many: "are up for other peers, but this peer cannot reach them",
    advice: "Check the network between this peer and the node.",
};
const FORMER_PRIMARY: NodeTrouble = NodeTrouble {
    code: ProblemCode::FormerPrimary,
    one: "still acts as the primary, although another node was promoted later",
    many: "still act as the primary, although another node was promoted later",
    advice: "Turn it into a replica (pg_rewind, pg_basebackup), or stop it. It gets no connections.",
};
const FULL: NodeTrouble = NodeTrouble {
    code: ProblemCode::NodesFull,
    one: "is full",
    many: "are full",
    advice: "Add nodes to the pool, or raise `max_connections`.",
};
const DRAINING: NodeTrouble = NodeTrouble {
    code: ProblemCode::NodesDraining,
    one: "is draining",
    many: "are draining",
    advice: "Undrain the node when the work on it is done.",
};

impl NodeTrouble {
    /// Describes the nodes of a pool that have this trouble, each with its `detail`; `None` if there are none.
    fn describe<'v>(
        &self,
        pool: &PoolView,
        nodes: impl IntoIterator<Item = &'v NodeView>,
        detail: impl Fn(&NodeView) -> Option<String>,
    ) -> Option<Problem> {
        let nodes = Vec::from_iter(nodes);
        let pool_name = &pool.settings().name;

        let with_detail = |node: &NodeView| match detail(node) {
            Some(text) => format!("{} ({text})", machine_name(node)),
            None => machine_name(node),
        };
        let message = match nodes[..] {
            [] => return None,
            [node] => {
                let suffix = detail(node).map(|text| format!(": {text}")).unwrap_or_default();
                let trouble = &self.one;
                format!("Node {} of pool {pool_name} {trouble}{suffix}.", machine_name(node))
            }
            _ => {
                let names = join_names(nodes.iter().copied().map(with_detail), nodes.len());
                let trouble = &self.many;
                format!("{} nodes of pool {pool_name} {trouble}: {names}.", nodes.len())
            }
        };

        Some(Problem {
            of: nodes.into_iter().map(machine_name).collect(),
            ..Problem::new(self.code, message, self.advice).in_pool(pool_name)
        })
    }
}
