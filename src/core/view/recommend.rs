//! Recommends a node to a client that connects to it without this peer.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::node_view::NodeView;
use super::snapshot::PoolView;
use super::tiers::new_candidate;
use crate::balance::Picker;
use crate::model::Strategy;
use crate::sys::Rng;

/// Returns the usable node that `strategy` selects among `nodes`, which may be of several pools. Backups count only if
/// there is no other node. `health_score` always selects the best node. `hash` is the input of hashing strategies.
pub fn recommend_node<'v>(
    nodes: &[(&'v Arc<PoolView>, &'v Arc<NodeView>)],
    strategy: Strategy,
    hash: u64,
    rng: &mut Rng,
) -> Option<&'v Arc<NodeView>> {
    let usable = nodes.iter().copied().filter(|(_, node)| node.is_usable());
    let has_only_backups = usable.clone().all(|(_, node)| node.settings().backup);
    let eligible = usable.filter(|(_, node)| has_only_backups || !node.settings().backup);
    if strategy == Strategy::HealthScore {
        return eligible.map(|(_, node)| node).max_by(|a, b| {
            let by_score = a.health_score().total_cmp(&b.health_score());
            by_score.then_with(|| b.live.in_flight_everywhere().cmp(&a.live.in_flight_everywhere()))
        });
    }

    // As for requests, each machine behind the host name of a node is a candidate.
    let mut candidates = Vec::new();
    let mut node_of_candidate = Vec::new();
    for (pool, node) in eligible {
        for instance in pool.instances.of(node).filter(|instance| instance.is_usable()) {
            candidates.push(new_candidate(instance));
            node_of_candidate.push(node);
        }
    }

    let mut turn = 0;
    if strategy == Strategy::RoundRobin {
        let (_, first) = nodes.first()?;
        let count = first.live.counts.recommendations.fetch_add(1, Relaxed);
        turn = usize::try_from(count).unwrap_or_default();
    }

    let index = Picker::new(strategy, false, candidates).recommend(turn, hash, rng)?;
    let selected = node_of_candidate[index];
    if strategy == Strategy::RoundRobin {
        selected.live.counts.turns.fetch_add(1, Relaxed);
    }
    Some(selected)
}
