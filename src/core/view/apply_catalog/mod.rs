//! Applies a new catalog to the next view. Everything that stays keeps its state, and everything new begins as at the
//! start of the peer.
//!
//! A node is the same if its id and its address are; at another address it is another node, with counters and votes of
//! its own. Reports of other peers refer to nodes by their places, which a new catalog changes, so they are updated.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use super::builder::{PoolDraft, ViewDraft};
use super::instances::Expansion;
use super::node_view::{DrainStart, NodeState, NodeView};
use super::peer_reports::{ObserverSet, Observers};
use super::regions::Regions;
use super::snapshot::{RouteSet, View};
use crate::balance::NodeActivity;
use crate::model::{
    Catalog, Health, KnownTimelines, Members, Node, NodeKey, Observation, Pool, ResourceUsage, Strategy, Verdict,
};

impl<'v> ViewDraft<'v> {
    /// Replaces the catalog of the view, unless nothing in it is new.
    pub(super) fn apply_catalog(&mut self, catalog: &Catalog, now: Instant) {
        let previous = self.previous;
        if previous.is_of(catalog) {
            return;
        }

        self.pools = catalog
            .pools()
            .iter()
            .map(|pool| self.pool_with_previous_state(pool, now))
            .collect();
        self.has_moved_nodes = true;

        let next = &mut self.next;
        if next.routes.written != catalog.routes() {
            let table = next.routes.table.with_routes(catalog.routes());
            next.routes = Arc::new(RouteSet {
                written: catalog.routes().to_vec(),
                table,
            });
        }

        let own = &next.members.own().region;
        let are_regions_current = next
            .regions
            .matches_configuration(own, catalog.regions(), catalog.shifts())
            && next.regions.has_counters_for(catalog.pools());
        if !are_regions_current {
            let regions = Regions::new(own.clone(), catalog.regions(), catalog.shifts());
            next.regions = Arc::new(regions.with_counters(catalog.pools(), &next.regions, now));
        }
    }

    /// Creates the pool for the new catalog, with the previous state of its nodes.
    fn pool_with_previous_state(&self, pool: &Pool, now: Instant) -> PoolDraft<'v> {
        let previous_pool = self
            .previous
            .index
            .pools
            .get(&pool.name)
            .map(|&position| &self.pools[position]);
        if let Some(same) = previous_pool.filter(|previous| *previous.pool == *pool) {
            return same.clone();
        }

        let mut nodes: Vec<_> = pool
            .nodes
            .iter()
            .map(|node| self.node_with_previous_state(pool, node, now))
            .collect();
        self.add_previous_instances(pool, &mut nodes);
        if let Some(previous_pool) = previous_pool {
            reset_turns_for_new_round_robin(&previous_pool.pool, pool, &nodes, &self.next.members);
        }

        let previous = previous_pool.and_then(|draft| draft.previous);
        PoolDraft {
            pool: Arc::new(pool.clone()),
            previous,
            nodes: Cow::Owned(nodes),
            has_other_nodes: false,
        }
    }

    /// Creates the node for the new catalog, with its previous state if its id, address and `is_carried` are unchanged.
    fn node_with_previous_state(&self, pool: &Pool, node: &Node, now: Instant) -> Arc<NodeView> {
        let previous_node = self.previous.index.nodes.get(&node.id).map(|&place| self.node(place));
        let is_same = |previous: &Node| previous.is_at_same_place(node) && previous.is_service == node.is_service;
        let Some(previous) = previous_node.filter(|previous| is_same(previous.settings())) else {
            let new = NodeView {
                is_from_start: self.previous.pools.is_empty(),
                // Failed checks cause a move within seconds, often before anybody has read their counter.
                checks_total: previous_node.map_or(0, |previous| previous.checks_total),
                checks_failed: previous_node.map_or(0, |previous| previous.checks_failed),
                ..new_node(node, pool, now)
            };
            // An address is stale if the node's container is no longer there. The new address inherits that mark until
            // the component that follows containers reports whether the container is at the new address.
            let was_address_stale = previous_node
                .is_some_and(|previous| !previous.settings().is_service && previous.live.is_address_stale());
            new.live.set_address_stale(was_address_stale);
            return Arc::new(new);
        };

        let needs_confirmed_id = pool.checks.identify_nodes();
        if previous.settings() == node && previous.needs_confirmed_id == needs_confirmed_id {
            return Arc::clone(previous);
        }
        Arc::new(NodeView {
            node: node.clone(),
            needs_confirmed_id,
            state: NodeState {
                admin: node.admin,
                run: node.run,
                ..previous.state
            },
            drain: DrainStart::from_admin(node.admin, previous.drain, &previous.live, now),
            ..NodeView::clone(previous)
        })
    }
}

/// Creates a node of the view without observations and counters, as at the start of the peer.
pub(super) fn new_node(node: &Node, pool: &Pool, now: Instant) -> NodeView {
    let live = Arc::new(NodeActivity::default());
    // Until the peers have divided `max_connections_total`, each may open one connection. 0 stands for no limit.
    let has_total_limit = node.max_connections_total.is_some();
    live.set_places(u32::from(has_total_limit));
    live.set_lacks_trunk(node.is_carried);
    if node.is_service {
        live.mark_as_service();
    }

    NodeView {
        node: node.clone(),
        key: NodeKey::of(&node.id, &node.address),
        addresses: node.fixed_address().into_iter().collect(),
        state: NodeState {
            admin: node.admin,
            run: node.run,
            verdict: Verdict::Unknown,
        },
        observation: Observation {
            // A node without checks counts as up until its traffic shows otherwise.
            vote: (!pool.checks.are_periodic()).then_some(Health::Up),
            ..Observation::default()
        },
        checks_total: 0,
        checks_failed: 0,
        reports: Vec::new(),
        address_key: None,
        address_reports: Vec::new(),
        share: 1.0,
        latency_through: None,
        download_mbps: None,
        effective_weight: f64::from(node.weight.get()),
        latency: None,
        usage: ResourceUsage::default(),
        replication: None,
        usable_since: None,
        silent_since: Some(now),
        voted_verdict: Verdict::Unknown,
        was_judged: false,
        needs_confirmed_id: pool.checks.identify_nodes(),
        is_from_start: false,
        drain: DrainStart::from_admin(node.admin, None, &live, now),
        drain_is_over: false,
        expansion: Expansion::default(),
        live,
    }
}

/// Resets the turn counters of nodes whose strategy changes to `round_robin`.
fn reset_turns_for_new_round_robin(previous: &Pool, pool: &Pool, nodes: &[Arc<NodeView>], members: &Members) {
    for node in nodes {
        let region = node
            .settings()
            .region
            .as_ref()
            .unwrap_or_else(|| members.default_node_region());
        let is_by_turn = |pool: &Pool| pool.strategy_in(region) == Strategy::RoundRobin;
        if is_by_turn(pool) && !is_by_turn(previous) {
            node.live.counts.turns.store(0, Relaxed);
        }
    }
}

impl View {
    /// Creates a view without a catalog.
    pub(super) fn empty(members: Arc<Members>, observers: Observers) -> Self {
        Self {
            pools: Vec::new(),
            index: Arc::default(),
            routes: Arc::default(),
            client_lists: Arc::default(),
            regions: Arc::new(Regions::new(members.own().region.clone(), &[], &[])),
            members,
            observers,
            doubtful: ObserverSet::default(),
            due: None,
            dropped: 0,
            deadlines_moved: 0,
            saved_timelines: KnownTimelines::new(),
        }
    }

    /// Returns whether this view was built from `catalog`.
    pub fn is_of(&self, catalog: &Catalog) -> bool {
        self.pools
            .iter()
            .map(|pool| pool.settings().as_ref())
            .eq(catalog.pools())
            && self.routes.written == catalog.routes()
            && self
                .regions
                .matches_configuration(self.regions.own(), catalog.regions(), catalog.shifts())
    }

    /// Returns whether both views were built from the same catalog.
    pub(super) fn has_same_catalog_as(&self, other: &Self) -> bool {
        self.pools.len() == other.pools.len()
            && self
                .pools
                .iter()
                .zip(&other.pools)
                .all(|(pool, other)| Arc::ptr_eq(pool.settings(), other.settings()))
            && Arc::ptr_eq(&self.routes, &other.routes)
            && Arc::ptr_eq(&self.regions, &other.regions)
    }

    /// Returns whether both views were built from the same catalog, and host names stand for the same instances.
    pub fn has_same_catalog_and_instances_as(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.index, &other.index)
    }
}

#[cfg(test)]
mod tests;
