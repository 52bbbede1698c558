//! Ranks the servers to which a node can move, and explains why others are excluded.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use evenkeel_cluster::catalog::{PlanAttempt, ServerFailures, ServerUsers};
use evenkeel_core::model::bounds::CANDIDATES_TOLD_MAX;
use evenkeel_core::model::{
    FailoverDriver, Node, NodeAddress, PlanKind, PlanOutcome, Pool, RegionName, Server, ServerCandidate, ServerId,
};

use super::facts::Facts;
use super::failed_probes::FailedProbes;
use super::trigger::{PlanReason, may_follow_node};

pub(super) const DAY_MS: u64 = 24 * 3_600_000;

/// Time after a failure for which a server is the last choice, in milliseconds.
const FAILED_LATELY_MS: u64 = 3_600_000;
/// Time after the move of a node within which a high load shows that the node has brought it along.
const CAME_ALONG_WITHIN: Duration = Duration::from_secs(600);

/// Servers to which a node can move, the best first, and the excluded ones.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct ServerRanking {
    /// Servers to probe, in this order.
    pub best: Vec<Server>,
    /// Excluded servers, with the reason.
    pub excluded: Vec<ServerCandidate>,
}

/// Request for a server on which a node can run.
#[derive(Clone, Copy, Debug)]
pub(super) struct PlacementRequest<'a> {
    /// Node that needs the server; `None`: a new node.
    pub node: Option<&'a Node>,
    /// Pool of the node that needs the server.
    pub pool: &'a Pool,
    /// Region in which the node needs a server.
    pub region: &'a RegionName,
    /// Driver that moves the node; `Static` if only the address of the node in the catalog changes.
    pub by: &'a FailoverDriver,
    /// Server that an operator has selected.
    pub only: Option<&'a ServerId>,
    /// The pools that may run on each server.
    pub users: &'a ServerUsers<'a>,
    /// Reason for the plan.
    pub reason: &'a PlanReason,
}

/// Sort key of a usable server. The fields are compared from top to bottom, and the lowest rank is the best.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
struct ServerRank {
    has_failed: bool,
    /// Servers without a failed probe come first, then the server whose probe failed longest ago.
    probe_failed_at: Option<Instant>,
    node_count: usize,
    failure_count: u32,
}

/// Ranks the servers to which the node can move.
///
/// Servers that did not fail within the last hour come first: no node left them because of a failure, no plan failed
/// there, and they passed their last probe. Among these, servers with the fewest nodes come first, then those with
/// the fewest remembered failures, then those that are first in the catalog. Servers that failed their last probe are
/// tried in turn.
pub(super) fn rank_servers(
    placement: &PlacementRequest<'_>,
    failed_probes: &FailedProbes,
    facts: &Facts<'_>,
) -> ServerRanking {
    let is_considered = |server: &&Server| match placement.only {
        Some(only) => *only == server.id,
        // Servers of other regions or pools are not even listed as excluded.
        None => server.region == *placement.region && server.admits(&placement.pool.name),
    };

    let node_counts = count_nodes_by_server(facts);
    let mut usable = Vec::new();
    let mut excluded = Vec::new();
    for server in facts.catalog.servers().iter().filter(is_considered) {
        match exclusion_reason(server, placement, facts) {
            Some(reason) => excluded.push(ServerCandidate {
                server: server.id.clone(),
                found: reason,
            }),
            None => usable.push((rank_of(server, &node_counts, failed_probes, facts), server)),
        }
    }
    excluded.truncate(CANDIDATES_TOLD_MAX);

    usable.sort_by_key(|(rank, _)| *rank);
    let best = usable.into_iter().map(|(_, server)| server.clone()).collect();
    ServerRanking { best, excluded }
}

fn rank_of(
    server: &Server,
    node_counts: &BTreeMap<&ServerId, usize>,
    failed_probes: &FailedProbes,
    facts: &Facts<'_>,
) -> ServerRank {
    let failures = facts.managed.server_failures(&server.id);
    let probe_failed_at = failed_probes.failed_at(&server.id);
    ServerRank {
        has_failed: probe_failed_at.is_some() || has_failed_recently(failures, facts),
        probe_failed_at,
        node_count: node_counts.get(&server.id).copied().unwrap_or_default(),
        failure_count: failures.count,
    }
}

/// Returns the reason why a node cannot move to a server, if there is one.
pub(super) fn exclusion_reason(server: &Server, placement: &PlacementRequest<'_>, facts: &Facts<'_>) -> Option<String> {
    if facts.catalog.server(&server.id).is_none() {
        return Some("it was removed from the catalog".to_owned());
    }
    let pool = &placement.pool.name;
    if let Some(obstacle) = facts
        .managed
        .server_obstacle(server, pool, placement.region, facts.wall_now_ms)
    {
        return Some(obstacle.to_string());
    }

    let node = placement.node?;
    let node_at = |address: &NodeAddress| placement.pool.nodes.iter().find(|other| other.address == *address);
    if let Some(obstacle) = facts
        .managed
        .move_obstacle(server, node, pool, placement.by, placement.users, &node_at)
    {
        return Some(obstacle.to_string());
    }
    if was_left_with_same_load(server, node, placement.reason, facts) {
        return Some("the node left it within the last day because of its load, which came along".to_owned());
    }
    None
}

/// Returns whether the node left this server within the last day because of its load, and has brought the load along to
/// its current server. Then moving it back and forth would only interrupt its clients.
fn was_left_with_same_load(server: &Server, node: &Node, reason: &PlanReason, facts: &Facts<'_>) -> bool {
    if !may_follow_node(reason.trigger) {
        return false;
    }
    let is_completed_move = |attempt: &&PlanAttempt| {
        attempt.plan.kind == PlanKind::Move && attempt.plan.node == node.id && attempt.outcome == PlanOutcome::Done
    };
    let moves = facts.managed.attempts.iter().filter(is_completed_move);
    let Some(arrived_ms) = moves.clone().map(|attempt| attempt.ended_ms).max() else {
        return false;
    };

    // The load came along if it began soon after the node arrived at its current server.
    let since_arrival = Duration::from_millis(facts.wall_now_ms.saturating_sub(arrived_ms));
    let time_until_load_began = since_arrival.saturating_sub(reason.lasted);
    let load_came_along = time_until_load_began < CAME_ALONG_WITHIN;

    let left_server_under_load = |attempt: &PlanAttempt| {
        attempt.plan.from.as_ref() == Some(&server.id)
            && may_follow_node(&attempt.plan.trigger)
            && facts.wall_now_ms.abs_diff(attempt.ended_ms) < DAY_MS
    };
    load_came_along && moves.clone().any(left_server_under_load)
}

/// Returns the number of nodes on each server that has any.
fn count_nodes_by_server<'a>(facts: &Facts<'a>) -> BTreeMap<&'a ServerId, usize> {
    let mut counts = BTreeMap::new();
    for server in facts.catalog.nodes().filter_map(|(_, node)| node.server.as_ref()) {
        *counts.entry(server).or_default() += 1;
    }
    counts
}

/// Returns whether the last failure of a server was less than an hour ago, by the clocks of the leaders. A clock that
/// was more than an hour ahead was wrong.
fn has_failed_recently(failures: ServerFailures, facts: &Facts<'_>) -> bool {
    facts.wall_now_ms.abs_diff(failures.last_ms) < FAILED_LATELY_MS
}
