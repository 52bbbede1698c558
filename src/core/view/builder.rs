//! Builds the next view from the previous one and the events since then. Pure. Everything that did not change is
//! reused, so a new verdict on one of 10,000 nodes does not cost the work of 10,000 nodes.
//!
//! A view holds all that the next one needs: observations, reports of other peers, counters and times. The caller keeps
//! no other state.

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::assessment::NodeAssessor;
use super::instances::{
    Instances, LEAVING_STEP, instances_in, update_instances_from_nodes, update_nodes_from_instances,
};
use super::node_view::NodeView;
use super::peer_reports::{NearbyObservers, NodePosition, ObserverSet, Observers, PositionMap};
use super::pending_changes::ViewChanges;
use super::regions::Regions;
use super::replication_roles::ReplicationRoles;
use super::snapshot::{PoolObservers, PoolView, View, ViewIndex};
use super::tiers::{NodeRank, TierRules, Tiers, node_rank};
use super::verdict::VoteTally;
use crate::balance::{PoolActivity, weight};
use crate::model::{Catalog, Members, Pool, Verdict};

/// Creates the first view of a peer, in which only literal addresses are known.
pub fn first_view(catalog: &Catalog, members: Arc<Members>, now: Instant) -> View {
    let observers = Observers::with_only(members.own().id.clone(), now);
    let empty = View::empty(members, observers);
    let mut draft = ViewDraft::new(&empty);
    draft.apply_catalog(catalog, now);
    draft.build(now)
}

impl View {
    /// Returns the next view, after these changes or after the passage of time alone.
    #[must_use]
    pub fn with_changes(&self, mut changes: ViewChanges, now: Instant) -> Self {
        let catalog = changes.catalog.take();
        let mut draft = ViewDraft::new(self);
        // The changes refer to the nodes of this view, so they are applied before the new catalog.
        draft.apply_observations(changes, now);
        if let Some(catalog) = catalog {
            draft.apply_catalog(&catalog, now);
        }
        draft.remove_idle_former_instances(now);
        draft.build(now)
    }

    /// Earlier name of [`Self::with_changes`], for programs that embed a peer.
    #[doc(hidden)]
    #[must_use]
    pub fn after(&self, changes: ViewChanges, now: Instant) -> Self {
        self.with_changes(changes, now)
    }
}

impl PoolView {
    /// Returns whether both pools pick the same nodes in the same way.
    pub fn picks_like(&self, other: &Self) -> bool {
        let are_alike = |a: &Option<Arc<Self>>, b: &Option<Arc<Self>>| match (a, b) {
            (Some(a), Some(b)) => a.picks_like(b),
            (a, b) => a.is_none() && b.is_none(),
        };
        self.tiers.is_same_as(&other.tiers)
            && are_alike(&self.away, &other.away)
            && self.roles == other.roles
            && are_alike(&self.readers, &other.readers)
    }
}

/// The next view before its nodes are judged.
pub(super) struct ViewDraft<'v> {
    pub(super) previous: &'v View,
    /// The next view, except for its pools.
    pub(super) next: View,
    pub(super) pools: Vec<PoolDraft<'v>>,
    /// True if nodes were added, removed or moved to other positions.
    pub(super) has_moved_nodes: bool,
}

/// A pool of the next view.
#[derive(Clone)]
pub(super) struct PoolDraft<'v> {
    pub(super) pool: Arc<Pool>,
    /// The pool of this name in the previous view.
    pub(super) previous: Option<&'v Arc<PoolView>>,
    /// The nodes of the catalog, followed by the instances behind their host names. Borrowed from the previous view if
    /// no node has changed.
    pub(super) nodes: Cow<'v, [Arc<NodeView>]>,
    /// True if instances were added or removed.
    pub(super) has_other_nodes: bool,
}

impl<'v> PoolDraft<'v> {
    /// Returns the previous pool if it has the same settings, and so the same nodes at the same places.
    fn previous_if_unchanged(&self) -> Option<&'v Arc<PoolView>> {
        self.previous
            .filter(|previous| Arc::ptr_eq(&previous.pool, &self.pool) && !self.has_other_nodes)
    }

    /// Counts how often the votes of the `fresh` observers on the nodes of this pool contradict each other. Recounts
    /// only nodes that changed.
    fn tally_contradictions(&self, fresh: ObserverSet) -> Arc<VoteTally> {
        match (
            self.previous_if_unchanged()
                .filter(|previous| previous.observers.fresh == fresh),
            &self.nodes,
        ) {
            (Some(previous), Cow::Borrowed(_)) => Arc::clone(&previous.tally),
            (Some(previous), Cow::Owned(nodes)) => {
                let mut tally = VoteTally::clone(&previous.tally);
                update_tally(&mut tally, previous.instances.with_nodes(), nodes, fresh);
                Arc::new(tally)
            }
            (None, nodes) => Arc::new(tally_contradictions(nodes, fresh)),
        }
    }
}

impl<'v> ViewDraft<'v> {
    fn new(previous: &'v View) -> Self {
        let pools = previous.pools.iter().map(|pool| PoolDraft {
            pool: Arc::clone(&pool.pool),
            previous: Some(pool),
            nodes: Cow::Borrowed(pool.instances.with_nodes()),
            has_other_nodes: false,
        });
        Self {
            previous,
            next: previous.clone(),
            pools: pools.collect(),
            has_moved_nodes: false,
        }
    }

    /// Builds the view: judges the nodes and prepares the picks. Reuses every pool in which nothing changed.
    fn build(mut self, now: Instant) -> View {
        if self.has_moved_nodes {
            self.update_index();
        }
        let Self {
            previous,
            mut next,
            pools,
            ..
        } = self;
        // Which votes count is decided over all pools before any node is judged.
        let alive = next.observers.alive(&next.members);
        let mut by_interval = HashMap::new();
        let mut stale_at: Option<Instant> = None;
        let mut whole = VoteTally::default();
        let tallies: Vec<(ObserverSet, Arc<VoteTally>)> = (pools.iter())
            .map(|draft| {
                let interval = draft.pool.checks.first().interval;
                let fresh = || {
                    next.observers
                        .fresh_with_expiry(alive, next.members.is_alone(), interval, now)
                };
                let (fresh, until) = *by_interval.entry(interval).or_insert_with(fresh);
                stale_at = [stale_at, until].into_iter().flatten().min();
                let tally = draft.tally_contradictions(fresh);
                whole.add(&tally);
                (fresh, tally)
            })
            .collect();
        let doubtful: ObserverSet = whole.doubtful().into_iter().collect();
        let near = NearbyObservers::new(&next.observers, &next.members);
        let same_members = next.members == previous.members;
        let same_regions = Arc::ptr_eq(&next.regions, &previous.regions);

        let pools = pools.into_iter().zip(tallies).map(|(draft, (fresh, tally))| {
            let observers = PoolObservers {
                fresh,
                counting: fresh.difference(doubtful),
            };
            let same = draft
                .previous_if_unchanged()
                .filter(|pool| same_members && pool.observers == observers && pool.due.is_none_or(|due| now < due));
            if let (Some(pool), Cow::Borrowed(_), true) = (same, &draft.nodes, same_regions) {
                return Arc::clone(pool);
            }
            let PoolDraft {
                pool, previous, nodes, ..
            } = draft;
            let live = previous.map_or_else(Arc::default, |previous| Arc::clone(&previous.live));
            let judged = same.map(|same| same.instances.with_nodes());
            let previous = previous.map(|previous| &**previous);
            let seen = AssessmentContext {
                observers,
                regions: &next.regions,
                tally,
                near: &near,
                judged,
            };
            Arc::new(build_pool(pool, live, previous, nodes.into_owned(), seen, now))
        });
        next.pools = pools.collect();
        let due = next.pools.iter().filter_map(|pool| pool.due).chain(stale_at).min();
        View { doubtful, due, ..next }
    }

    /// Finds the positions of all nodes again, and moves the reports of other peers to them.
    fn update_index(&mut self) {
        let mut index = ViewIndex::default();
        let mut moves = PositionMap::default();
        for (at, draft) in self.pools.iter().enumerate() {
            index.pools.insert(draft.pool.name.clone(), at);
            for (number, node) in draft.nodes.iter().enumerate() {
                let place = NodePosition {
                    pool: at,
                    node: number,
                    is_address: false,
                };
                for key in node.keys() {
                    let place = NodePosition {
                        is_address: key != node.key,
                        ..place
                    };
                    if let Some(&was) = self.previous.index.keys.get(&key) {
                        moves.insert(was, place);
                    }
                    index.keys.insert(key, place);
                }
                if number < draft.pool.nodes.len() {
                    index.nodes.insert(node.node.id.clone(), place);
                }
            }
        }
        self.next.index = Arc::new(index);
        self.next.observers = self.next.observers.with_positions(&moves);
    }

    /// Returns the node at this place of the previous view, with its changes.
    pub(super) fn node(&self, place: NodePosition) -> &Arc<NodeView> {
        &self.pools[place.pool].nodes[place.node]
    }

    pub(super) fn node_mut(&mut self, place: NodePosition) -> &mut NodeView {
        Arc::make_mut(&mut self.pools[place.pool].nodes.to_mut()[place.node])
    }
}

/// Counts how often the votes of the `fresh` observers on these nodes contradict each other.
pub(super) fn tally_contradictions(nodes: &[Arc<NodeView>], fresh: ObserverSet) -> VoteTally {
    let mut tally = VoteTally::default();
    let mut votes = Vec::new();
    for node in nodes {
        node.collect_votes(fresh, &mut votes);
        tally.add_votes(&votes);
    }
    tally
}

/// Updates `tally`, the count of contradicting votes, from the nodes of `before` to those of `after`. Recounts only
/// nodes that changed.
fn update_tally(tally: &mut VoteTally, before: &[Arc<NodeView>], after: &[Arc<NodeView>], fresh: ObserverSet) {
    let mut votes = Vec::new();
    for (old, new) in before.iter().zip(after).filter(|(old, new)| !Arc::ptr_eq(old, new)) {
        old.collect_votes(fresh, &mut votes);
        tally.remove_votes(&votes);
        new.collect_votes(fresh, &mut votes);
        tally.add_votes(&votes);
    }
}

/// Interval at which a node in slow start gets a new weight.
const RAMP_STEP: Duration = Duration::from_secs(1);

/// Data by which the nodes of a pool are judged.
struct AssessmentContext<'n> {
    observers: PoolObservers,
    regions: &'n Regions,
    tally: Arc<VoteTally>,
    near: &'n NearbyObservers,
    /// The nodes of the previous view, if nothing has changed that affects all nodes. A node that is the same there
    /// keeps its verdict.
    judged: Option<&'n [Arc<NodeView>]>,
}

/// Judges the nodes, calculates their weights relative to each other, and prepares the picks.
fn build_pool(
    pool: Arc<Pool>,
    live: Arc<PoolActivity>,
    previous: Option<&PoolView>,
    mut nodes: Vec<Arc<NodeView>>,
    AssessmentContext {
        observers,
        regions,
        tally,
        near,
        judged,
    }: AssessmentContext<'_>,
    now: Instant,
) -> PoolView {
    let leaves_at = update_instances_from_nodes(&mut nodes, pool.nodes.len(), now).then(|| now + LEAVING_STEP);
    nodes
        .iter()
        .for_each(|node| node.live.set_exempts_relays(!node.node.limits_relays()));
    let expires_at = NodeAssessor::new(&pool, observers.counting, near).assess_all(&mut nodes, judged, now);
    let ramps_at = update_weights(&pool, &mut nodes, now).then(|| now + RAMP_STEP);
    update_nodes_from_instances(&mut nodes, pool.nodes.len());
    let due = [expires_at, ramps_at, leaves_at].into_iter().flatten().min();
    let roles = ReplicationRoles::from_nodes(
        &pool,
        &nodes,
        previous.and_then(|previous| previous.roles.as_deref()),
        now,
    )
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
        Tiers::new(
            &pool,
            &instances,
            regions,
            near,
            turns,
            previous.map(|previous| &previous.tiers),
        )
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
        Arc::new(PoolView {
            away: away(&rank, Some(roles), previous),
            ..readers
        })
    });
    let (away, tiers) = (
        away(&node_rank, None, previous),
        tiers(
            TierRules {
                rank: &node_rank,
                may: &all,
            },
            previous,
        ),
    );
    PoolView {
        pool,
        live,
        nodes,
        instances,
        tiers,
        away,
        due,
        observers,
        tally,
        roles,
        readers,
    }
}

/// Calculates the effective weights of the nodes. Returns true if one of them is in slow start, so that its weight has
/// to rise again soon.
fn update_weights(pool: &Pool, nodes: &mut [Arc<NodeView>], now: Instant) -> bool {
    let ramp = |node: &NodeView| {
        let age = node.usable_since.map(|since| now.saturating_duration_since(since));
        age.filter(|_| node.is_usable())
            .map(|age| weight::slow_start_factor(age, pool.slow_start))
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
