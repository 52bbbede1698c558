//! Builds one pool of the next view from its nodes. Pure.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::assessment::NodeAssessor;
use super::instances::{
    Instances, LEAVING_STEP, instances_in, update_instances_from_nodes, update_nodes_from_instances,
};
use super::node_view::NodeView;
use super::peer_reports::NearbyObservers;
use super::regions::Regions;
use super::replication_roles::ReplicationRoles;
use super::snapshot::{PoolObservers, PoolView};
use super::tiers::{NodeRank, TierRules, Tiers, node_rank};
use super::verdict::VoteTally;
use crate::balance::{PoolActivity, weight};
use crate::model::{Pool, Verdict};

/// Interval at which a node in slow start gets a new weight.
const RAMP_STEP: Duration = Duration::from_secs(1);

/// Data by which the nodes of a pool are judged.
pub(super) struct AssessmentContext<'n> {
    pub(super) observers: PoolObservers,
    pub(super) regions: &'n Regions,
    pub(super) tally: Arc<VoteTally>,
    pub(super) near: &'n NearbyObservers,
    /// The nodes of the previous view, if nothing has changed that affects all nodes. A node that is the same there
    /// keeps its verdict.
    pub(super) judged: Option<&'n [Arc<NodeView>]>,
}

/// Judges the nodes, calculates their weights relative to each other, and prepares the picks.
pub(super) fn build_pool(
    pool: Arc<Pool>,
    live: Arc<PoolActivity>,
    previous: Option<&PoolView>,
    mut nodes: Vec<Arc<NodeView>>,
    AssessmentContext { observers, regions, tally, near, judged }: AssessmentContext<'_>,
    now: Instant,
) -> PoolView {
    let leaves_at = update_instances_from_nodes(&mut nodes, pool.nodes.len(), now).then(|| now + LEAVING_STEP);
    nodes.iter().for_each(|node| node.live.set_exempts_relays(!node.node.limits_relays()));
    let expires_at = NodeAssessor::new(&pool, observers.counting, near).assess_all(&mut nodes, judged, now);
    let ramps_at = update_weights(&pool, &mut nodes, now).then(|| now + RAMP_STEP);
    update_nodes_from_instances(&mut nodes, pool.nodes.len());
    let due = [expires_at, ramps_at, leaves_at].into_iter().flatten().min();
    let roles =
        ReplicationRoles::from_nodes(&pool, &nodes, previous.and_then(|previous| previous.roles.as_deref()), now)
            .map(Arc::new);
    let instances = Instances::new(nodes, pool.nodes.len());
    let nodes = instances.with_nodes()[..pool.nodes.len()].to_vec();
    let shifted = |node: &NodeView| {
        let region = node.node.region.as_ref().unwrap_or(regions.own());
        regions.shifts().iter().any(|shift| shift.region == *region)
    };
    let is_shifted = nodes.iter().any(|node| shifted(node)) && !nodes.iter().all(|node| shifted(node));
    let (all, unshifted) = (|_: &NodeView| true, |node: &NodeView| !shifted(node));
    let tiers = |turns: TierRules<'_>, previous: Option<&PoolView>| {
        Tiers::new(&pool, &instances, regions, near, turns, previous.map(|previous| &previous.tiers))
    };
    let beside = |tiers: Tiers, roles: Option<&Arc<ReplicationRoles>>| PoolView {
        pool: Arc::clone(&pool),
        live: Arc::clone(&live),
        nodes: nodes.clone(),
        instances: instances.clone(),
        tiers,
        away: None,
        due: None,
        observers,
        tally: Arc::clone(&tally),
        roles: roles.map(Arc::clone),
        readers: None,
    };
    let away = |rank: &dyn Fn(&NodeView) -> NodeRank, roles, previous: Option<&PoolView>| {
        let previous = previous.and_then(|previous| previous.away.as_deref());
        is_shifted.then(|| Arc::new(beside(tiers(TierRules { rank, may: &unshifted }, previous), roles)))
    };
    let readers = roles.as_ref().map(|roles| {
        let previous = previous.and_then(|previous| previous.readers.as_deref());
        let rank = |node: &NodeView| roles.rank_for_reads(node);
        let readers = beside(tiers(TierRules { rank: &rank, may: &all }, previous), Some(roles));
        Arc::new(PoolView { away: away(&rank, Some(roles), previous), ..readers })
    });
    let (away, tiers) = (away(&node_rank, None, previous), tiers(TierRules { rank: &node_rank, may: &all }, previous));
    PoolView { pool, live, nodes, instances, tiers, away, due, observers, tally, roles, readers }
}

/// Calculates the effective weights of the nodes. Returns true if one of them is in slow start, so that its weight has
/// to rise again soon.
fn update_weights(pool: &Pool, nodes: &mut [Arc<NodeView>], now: Instant) -> bool {
    let ramp = |node: &NodeView| {
        let age = node.usable_since.map(|since| now.saturating_duration_since(since));
        age.filter(|_| node.is_usable()).map(|age| weight::slow_start_factor(age, pool.slow_start))
    };
    // Backup nodes never share traffic with the others, so their slow start is calculated separately.
    let mut top = |backup: bool| {
        let siblings = instances_in(nodes).filter(|node| node.node.backup == backup);
        siblings.filter_map(|node| ramp(node)).fold(0.0, f64::max)
    };
    let tops = [top(false), top(true)];
    let mut is_ramping = false;
    for node in instances_in(nodes) {
        let degraded = node.state.verdict == Verdict::Degraded;
        let top = tops[usize::from(node.node.backup)];
        let (own, top) = ramp(node).map_or((1.0, 1.0), |own| (own, top));
        is_ramping |= own < top;
        let weight = weight::effective_weight(node.node.weight, own, top, degraded) * node.share;
        if (weight - node.effective_weight).abs() > f64::EPSILON {
            Arc::make_mut(node).effective_weight = weight;
        }
    }
    is_ramping
}
