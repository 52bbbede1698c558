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
use crate::balance::weight;
use crate::model::{Catalog, KnownTimelines, Members, Pool, Verdict};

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
            .filter(|previous| Arc::ptr_eq(previous.settings(), &self.pool) && !self.has_other_nodes)
    }

    /// Returns the previous pool if its settings and observers are the same, and none of its deadlines has passed.
    fn previous_if_verdicts_hold(&self, observers: PoolObservers, now: Instant) -> Option<&'v Arc<PoolView>> {
        self.previous_if_unchanged()
            .filter(|pool| pool.observers == observers && pool.due.is_none_or(|due| now < due))
    }

    fn has_unchanged_nodes(&self) -> bool {
        matches!(self.nodes, Cow::Borrowed(_))
    }

    /// Counts how often the votes of the `fresh` observers on the nodes of this pool contradict each other. Recounts
    /// only nodes that changed.
    fn tally_contradictions(&self, fresh: ObserverSet) -> Arc<VoteTally> {
        let previous = self
            .previous_if_unchanged()
            .filter(|previous| previous.observers.fresh == fresh);
        match (previous, &self.nodes) {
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
            pool: Arc::clone(pool.settings()),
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
        let ObserverSurvey {
            tallies,
            doubtful,
            stale_at,
        } = survey_observers(&next, &pools, now);

        let near = NearbyObservers::new(&next.observers, &next.members);
        let same_members = next.members == previous.members;
        let same_regions = Arc::ptr_eq(&next.regions, &previous.regions);

        let pools = pools.into_iter().zip(tallies).map(|(draft, (fresh, tally))| {
            let observers = PoolObservers {
                fresh,
                counting: fresh.difference(doubtful),
            };

            let still_valid = if same_members {
                draft.previous_if_verdicts_hold(observers, now)
            } else {
                None
            };
            if let Some(pool) = still_valid
                && same_regions
                && draft.has_unchanged_nodes()
            {
                return Arc::clone(pool);
            }

            let context = AssessmentContext {
                observers,
                regions: &next.regions,
                tally,
                near: &near,
                saved_timelines: &next.saved_timelines,
                judged: still_valid.map(|pool| pool.instances.with_nodes()),
            };
            Arc::new(build_pool(draft, context, now))
        });
        next.pools = pools.collect();
        next.drop_outdated_timelines(previous);

        let due = next.pools.iter().filter_map(|pool| pool.due).chain(stale_at).min();
        View { doubtful, due, ..next }
    }

    /// Finds the positions of all nodes again, and moves the reports of other peers to them.
    fn update_index(&mut self) {
        let mut index = ViewIndex::default();
        let mut moves = PositionMap::default();
        for (pool_index, draft) in self.pools.iter().enumerate() {
            index.pools.insert(draft.pool.name.clone(), pool_index);
            if draft.nodes.len() > draft.pool.nodes.len() {
                index.pools_with_instances.push(pool_index);
            }

            for (node_index, node) in draft.nodes.iter().enumerate() {
                let place = NodePosition {
                    pool: pool_index,
                    node: node_index,
                    is_address: false,
                };
                self.index_keys(node, place, &mut index, &mut moves);

                // The instances behind host names follow after the nodes of the catalog.
                if node_index < draft.pool.nodes.len() {
                    index.nodes.insert(node.settings().id.clone(), place);
                }
            }
        }

        self.next.index = Arc::new(index);
        self.next.observers = self.next.observers.with_positions(&moves);
    }

    /// Adds the keys of the node at `place` to `index`. For each key that the previous view has too, adds its old and
    /// new position to `moves`.
    fn index_keys(&self, node: &NodeView, place: NodePosition, index: &mut ViewIndex, moves: &mut PositionMap) {
        // A node with a host name can have a second key, for the only address behind that name.
        for key in node.keys() {
            let key_place = NodePosition {
                is_address: key != node.key,
                ..place
            };
            if let Some(&previous_place) = self.previous.index.keys.get(&key) {
                moves.insert(previous_place, key_place);
            }
            index.keys.insert(key, key_place);
        }
    }

    /// Returns the node at this place of the previous view, with its changes.
    pub(super) fn node(&self, place: NodePosition) -> &Arc<NodeView> {
        &self.pools[place.pool].nodes[place.node]
    }

    pub(super) fn node_mut(&mut self, place: NodePosition) -> &mut NodeView {
        Arc::make_mut(&mut self.pools[place.pool].nodes.to_mut()[place.node])
    }
}

/// The data that decides whose votes count.
struct ObserverSurvey {
    /// For each pool, the observers with fresh reports, and how often their votes contradict each other.
    tallies: Vec<(ObserverSet, Arc<VoteTally>)>,
    /// Observers whose votes are ignored because they contradict all others.
    doubtful: ObserverSet,
    /// The first time at which the reports of a fresh observer become stale.
    stale_at: Option<Instant>,
}

/// Finds the observers whose reports are fresh for each pool, and those that contradict the others over all pools.
fn survey_observers(view: &View, pools: &[PoolDraft<'_>], now: Instant) -> ObserverSurvey {
    let alive = view.observers.alive(&view.members);
    let mut fresh_by_interval = HashMap::new();
    let mut stale_at: Option<Instant> = None;
    let mut total_tally = VoteTally::default();
    let mut tallies = Vec::with_capacity(pools.len());
    for draft in pools {
        // Freshness depends on the check interval, so pools with the same interval share the result.
        let interval = draft.pool.checks.first().interval;
        let (fresh, fresh_until) = *fresh_by_interval.entry(interval).or_insert_with(|| {
            view.observers
                .fresh_with_expiry(alive, view.members.is_alone(), interval, now)
        });
        stale_at = [stale_at, fresh_until].into_iter().flatten().min();

        let tally = draft.tally_contradictions(fresh);
        total_tally.add(&tally);
        tallies.push((fresh, tally));
    }

    ObserverSurvey {
        tallies,
        doubtful: total_tally.doubtful().into_iter().collect(),
        stale_at,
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

/// Time after the first node of a pool within which another one has no slow start. First checks never end at the same
/// moment, and each small change of a weight gives `round_robin` another order.
const STARTED_TOGETHER: Duration = Duration::from_secs(1);
/// Interval at which a node in slow start gets a new weight.
const RAMP_STEP: Duration = Duration::from_secs(1);

/// Data by which the nodes of a pool are judged.
struct AssessmentContext<'n> {
    observers: PoolObservers,
    regions: &'n Regions,
    tally: Arc<VoteTally>,
    near: &'n NearbyObservers,
    saved_timelines: &'n KnownTimelines,
    /// The nodes of the previous view, if nothing has changed that affects all nodes. A node that is the same there
    /// keeps its verdict.
    judged: Option<&'n [Arc<NodeView>]>,
}

/// Builds a pool of the next view: judges and weighs its nodes, and prepares the picks.
fn build_pool(draft: PoolDraft<'_>, context: AssessmentContext<'_>, now: Instant) -> PoolView {
    let pool = draft.pool;
    let previous = draft.previous.map(Arc::as_ref);
    let live = previous.map_or_else(Arc::default, |previous| Arc::clone(&previous.live));
    live.pace.set_avoids_worse_nodes(pool.avoid_failing_nodes);
    let mut nodes = draft.nodes.into_owned();
    let due = judge_and_weigh_nodes(&pool, &mut nodes, &context, now);

    let previous_roles = previous.and_then(|previous| previous.roles.as_deref());
    let roles = ReplicationRoles::from_nodes(&pool, &nodes, previous_roles, context.saved_timelines, now).map(Arc::new);
    let catalog_node_count = pool.nodes.len();
    let instances = Instances::new(nodes, catalog_node_count);
    let catalog_nodes = instances.with_nodes()[..catalog_node_count].to_vec();

    let AssessmentContext { regions, near, .. } = context;
    let rules = TierRules {
        rank: &node_rank,
        may: &|_| true,
    };
    let previous_tiers = previous.map(|previous| &previous.tiers);
    let tiers = Tiers::new(&pool, &instances, regions, near, rules, previous_tiers);
    let base = PoolView {
        pool,
        live,
        nodes: catalog_nodes,
        instances,
        tiers,
        away: None,
        due,
        observers: context.observers,
        tally: context.tally,
        roles,
        readers: None,
    };

    let variants = PoolVariants {
        base: &base,
        regions,
        near,
    };
    let readers = variants.for_readers(previous);
    let away = variants.without_shifted_regions(&node_rank, None, previous);
    PoolView { away, readers, ..base }
}

/// Updates the verdicts and weights of `nodes`: the nodes of the catalog, followed by the instances behind their host
/// names. Returns the time at which the pool must be built again even without an event.
fn judge_and_weigh_nodes(
    pool: &Pool,
    nodes: &mut [Arc<NodeView>],
    context: &AssessmentContext<'_>,
    now: Instant,
) -> Option<Instant> {
    let catalog_node_count = pool.nodes.len();
    let has_leaving_instances = update_instances_from_nodes(nodes, catalog_node_count, now);
    for node in &*nodes {
        node.live.set_exempts_relays(!node.settings().limits_relays());
    }

    let expires_at =
        NodeAssessor::new(pool, context.observers.counting, context.near).assess_all(nodes, context.judged, now);
    let is_ramping = update_weights(pool, nodes, now);
    update_nodes_from_instances(nodes, catalog_node_count);

    let ramps_at = is_ramping.then(|| now + RAMP_STEP);
    let leaves_at = has_leaving_instances.then(|| now + LEAVING_STEP);
    [expires_at, ramps_at, leaves_at].into_iter().flatten().min()
}

/// Builds the variants of a pool, which have the same nodes in other tiers.
struct PoolVariants<'p> {
    base: &'p PoolView,
    regions: &'p Regions,
    near: &'p NearbyObservers,
}

impl PoolVariants<'_> {
    /// Builds the variant for clients that only read; `None` if the nodes have no roles.
    fn for_readers(&self, previous: Option<&PoolView>) -> Option<Arc<PoolView>> {
        let roles = self.base.roles.as_ref()?;
        let previous = previous.and_then(|previous| previous.readers.as_deref());
        let rank = |node: &NodeView| roles.rank_for_reads(node);
        let rules = TierRules {
            rank: &rank,
            may: &|_| true,
        };

        let mut readers = self.with_rules(rules, Some(roles), previous);
        readers.away = self.without_shifted_regions(&rank, Some(roles), previous);
        Some(Arc::new(readers))
    }

    /// Builds the variant for shifted requests; `None` unless some nodes are in shifted regions and some are not.
    fn without_shifted_regions(
        &self,
        rank: &dyn Fn(&NodeView) -> NodeRank,
        roles: Option<&Arc<ReplicationRoles>>,
        previous: Option<&PoolView>,
    ) -> Option<Arc<PoolView>> {
        let is_unshifted = |node: &NodeView| {
            let region = node.settings().region.as_ref().unwrap_or(self.regions.own());
            self.regions.shifts().iter().all(|shift| shift.region != *region)
        };
        let unshifted_count = self.base.nodes.iter().filter(|node| is_unshifted(node)).count();
        if unshifted_count == 0 || unshifted_count == self.base.nodes.len() {
            return None;
        }

        let previous = previous.and_then(|previous| previous.away.as_deref());
        let rules = TierRules {
            rank,
            may: &is_unshifted,
        };
        Some(Arc::new(self.with_rules(rules, roles, previous)))
    }

    fn with_rules(
        &self,
        rules: TierRules<'_>,
        roles: Option<&Arc<ReplicationRoles>>,
        previous: Option<&PoolView>,
    ) -> PoolView {
        let Self { base, regions, near } = *self;
        let previous_tiers = previous.map(|previous| &previous.tiers);
        let tiers = Tiers::new(base.settings(), &base.instances, regions, near, rules, previous_tiers);

        PoolView {
            pool: Arc::clone(base.settings()),
            live: Arc::clone(&base.live),
            nodes: base.nodes.clone(),
            instances: base.instances.clone(),
            tiers,
            away: None,
            due: None,
            observers: base.observers,
            tally: Arc::clone(&base.tally),
            roles: roles.map(Arc::clone),
            readers: None,
        }
    }
}

/// Calculates the effective weights of the nodes. Returns true if one of them is in slow start, so that its weight has
/// to rise again soon.
fn update_weights(pool: &Pool, nodes: &mut [Arc<NodeView>], now: Instant) -> bool {
    // Backup nodes never share traffic with the others, so their slow start is calculated separately.
    let mut find_earliest_start = |backup: bool| {
        let siblings = instances_in(nodes).filter(|node| node.settings().backup == backup);
        siblings.filter_map(|node| usable_since(node)).min()
    };
    let earliest_regular = find_earliest_start(false);
    let earliest_backup = find_earliest_start(true);
    let factor_since = |start| weight::slow_start_factor(now.saturating_duration_since(start), pool.slow_start);

    let mut is_ramping = false;
    for node in instances_in(nodes) {
        let degraded = node.state.verdict == Verdict::Degraded;
        let earliest = if node.settings().backup {
            earliest_backup
        } else {
            earliest_regular
        };
        let (factor, highest_factor) = match usable_since(node).zip(earliest) {
            Some((own, earliest)) if own >= earliest + STARTED_TOGETHER => (factor_since(own), factor_since(earliest)),
            _ => (1.0, 1.0),
        };
        is_ramping |= factor < highest_factor;

        let weight = weight::effective_weight(node.settings().weight, factor, highest_factor, degraded) * node.share;
        if (weight - node.effective_weight).abs() > f64::EPSILON {
            Arc::make_mut(node).effective_weight = weight;
        }
    }
    is_ramping
}

/// Returns the start of the slow start of a node; `None` if the node is not usable.
fn usable_since(node: &NodeView) -> Option<Instant> {
    node.usable_since.filter(|_since| node.is_usable())
}
