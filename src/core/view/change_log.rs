//! Reports the changes between two views: to the log, to the events, and to requests that wait for a node.

use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;

use super::node_view::NodeView;
use super::snapshot::{PoolView, View};
use crate::model::bounds::VOTES_TOLD_MAX;
use crate::model::{Event, EventKind, NodeKey, PeerVote, Verdict, VerdictChange};
use crate::sys;
use crate::telemetry::events::EventLog;

/// Reports the changes of a new view: wakes queued requests, writes the log and records events.
pub(super) fn log_changes_and_wake_queues(old: &View, new: &View, events: &EventLog) {
    log_doubtful_peer_changes(old, new);

    if !new.has_same_catalog_and_instances_as(old) {
        log_catalog_change_and_wake_queues(old, new);
        log_instance_changes(old, new);
    }

    let changed_pools = common_pools(old, new).filter(|(old_pool, new_pool)| !Arc::ptr_eq(old_pool, new_pool));
    for (old_pool, new_pool) in changed_pools {
        handle_verdict_changes(new, old_pool, new_pool, events);
        if !new_pool.picks_like(old_pool) {
            new_pool.live.wake_all();
        }
    }
}

/// Logs the peers whose health check results are ignored from now on, and the peers whose results count again.
fn log_doubtful_peer_changes(old: &View, new: &View) {
    let doubtful_before = old.doubtful();
    let doubtful_now = new.doubtful();
    for peer in doubtful_now.iter().filter(|peer| !doubtful_before.contains(peer)) {
        tracing::warn!(%peer, "Ignoring the health check results of a peer, because they differ from those of all \
            other peers for most nodes. Check its network.");
    }
    for peer in doubtful_before.iter().filter(|peer| !doubtful_now.contains(peer)) {
        tracing::info!(%peer, "Using the health check results of the peer again");
    }
}

/// Reports each node of a pool whose verdict has changed, and resets the response time of nodes that became usable.
fn handle_verdict_changes(new: &View, old_pool: &PoolView, new_pool: &PoolView, events: &EventLog) {
    for (before, after) in common_nodes(old_pool, new_pool) {
        if before.state.verdict == after.state.verdict || after.has_left() {
            continue;
        }
        log_verdict_change(new, new_pool, before, after, events);

        let became_usable = before.usable_since.is_none() && after.usable_since.is_some();
        if became_usable {
            // Response times from before an outage say nothing about the node now.
            after.live.forget_response_time();
        }
    }
}

/// Logs the new verdict on a node or on one of its instances. For a node, also records an event.
fn log_verdict_change(view: &View, pool_view: &PoolView, before: &NodeView, after: &NodeView, events: &EventLog) {
    let id = &after.settings().id;
    let pool = &pool_view.settings().name;
    let was = before.state.verdict;
    let verdict = after.state.verdict;
    let why = view.verdict_reason(pool_view, after);
    // Only a node whose host name stands for several instances has a state for each address.
    let address = after.instance_address().map(tracing::field::display);

    if verdict == Verdict::Down {
        tracing::warn!(node = %id, address, %pool, was = was.name(), why, "node is down");
    } else {
        tracing::info!(node = %id, address, %pool, was = was.name(), why, "node is {}", verdict.name());
    }

    // A peer that has just started finds most nodes up, which is worth no event.
    let is_initially_up = !before.was_judged && verdict == Verdict::Up;
    let is_instance = address.is_some();
    if !is_instance && !is_initially_up {
        events.keep(verdict_event(view, pool_view, after, was));
    }
}

/// Creates the event for a changed verdict, with the votes of all peers.
fn verdict_event(view: &View, pool: &PoolView, node: &NodeView, was: Verdict) -> Event {
    let node_id = &node.settings().id;
    let own_id = &view.members().own().id;
    let at_ms = sys::wall_now_ms();

    let votes = view.opinions(node_id).into_iter().flatten().filter_map(|opinion| {
        let counts = opinion.counts();
        Some(PeerVote {
            by: opinion.peer,
            vote: opinion.heard.vote?,
            counts,
        })
    });

    let change = VerdictChange {
        node: node_id.clone(),
        pool: pool.settings().name.clone(),
        region: view.region_of(node.settings()).clone(),
        was,
        verdict: node.state.verdict,
        found: node.observation.last_result.clone(),
        votes: votes.take(VOTES_TOLD_MAX).collect(),
    };

    Event {
        id: format!("{own_id}-{node_id}-{}-{at_ms}", change.verdict.name()),
        at_ms,
        peer: own_id.clone(),
        happened: EventKind::VerdictChanged(change),
    }
}

/// Wakes the requests that wait for a pool that was removed, and logs the number of added and removed nodes.
fn log_catalog_change_and_wake_queues(old: &View, new: &View) {
    for gone in old.pools().filter(|old| new.pool(&old.settings().name).is_none()) {
        gone.live.wake_all();
    }
    if new.has_same_catalog_as(old) {
        // Only the instances behind host names have changed.
        return;
    }

    let keys = |view: &View| {
        view.pools()
            .flat_map(|pool| &pool.nodes)
            .map(|node| node.key)
            .collect::<HashSet<_>>()
    };
    let old_keys = keys(old);
    let new_keys = keys(new);
    tracing::info!(
        pools = new.pools().count(),
        nodes = new.pools().map(|pool| pool.nodes.len()).sum::<usize>(),
        added = new_keys.difference(&old_keys).count(),
        removed = old_keys.difference(&new_keys).count(),
        "Pools and nodes updated from the catalog"
    );
}

/// Logs the nodes whose host names lead to other instances.
fn log_instance_changes(old: &View, new: &View) {
    for (old, new) in common_pools(old, new).filter(|(old, new)| !Arc::ptr_eq(old, new)) {
        let has_several = |pool: &PoolView, node: &NodeView| pool.instances.behind(node).next().is_some();
        let nodes = common_nodes(old, new);
        for (before, after) in nodes.filter(|(before, after)| has_several(old, before) || has_several(new, after)) {
            let is_in = |address: &&SocketAddr, node: &NodeView| node.addresses.contains(address);
            let added = after.addresses.iter().filter(|address| !is_in(address, before)).count();
            let removed = before.addresses.iter().filter(|address| !is_in(address, after)).count();
            if added + removed > 0 {
                tracing::info!(
                    node = %after.settings().id, pool = %new.settings().name, addresses = after.addresses.len(), added, removed,
                    "The addresses of a host name have changed"
                );
            }
        }
    }
}

/// Iterates over the pools that exist in both views.
fn common_pools<'v>(old: &'v View, new: &'v View) -> impl Iterator<Item = (&'v Arc<PoolView>, &'v Arc<PoolView>)> {
    new.pools()
        .filter_map(|new| Some((old.pool(&new.settings().name)?, new)))
}

/// Iterates over the nodes that exist in both pools.
fn common_nodes<'v>(
    old: &'v PoolView,
    new: &'v PoolView,
) -> impl Iterator<Item = (&'v Arc<NodeView>, &'v Arc<NodeView>)> {
    let old = old.instances.with_nodes();
    let new = new.instances.with_nodes();

    // Only a new catalog or another DNS response changes the places of nodes. In that case they are found by key.
    let moved = old.len() != new.len() || old.iter().zip(new).any(|(a, b)| a.key != b.key);
    let by_key: HashMap<NodeKey, &Arc<NodeView>> = if moved {
        old.iter().map(|node| (node.key, node)).collect()
    } else {
        HashMap::new()
    };

    new.iter().enumerate().filter_map(move |(position, after)| {
        let before = if moved {
            by_key.get(&after.key).copied()
        } else {
            old.get(position)
        };
        Some((before?, after))
    })
}
