//! Picks the node for a request, in this order: usable nodes, backup nodes, temporarily avoided nodes, nodes that only
//! this peer cannot reach, and as a last resort nodes that are down.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::detours::AvoidedRegions;
use super::node_view::NodeView;
use super::region_strategy::RegionChooser;
use super::regions::Regions;
use super::snapshot::{PoolView, View};
use super::tiers::{RegionTiers, Tier, Tiers, id_hash};
use crate::balance::pace::{ActiveWork, WaitRule, Work};
use crate::balance::{NodeActivity, NodeCounts, PickError, PickInput, hash};
use crate::model::{
    AdminState, ListenerRole, NodeId, NodeKey, PanicMode, PoolName, RegionChoice, RegionName, RegionStrategy, Strategy,
};
use crate::sys::Rng;

/// Number of attempted nodes that are stored for a request without an allocation.
const TRIED_INLINE: usize = 4;

/// Properties of a request that influence which node is picked.
#[derive(Clone, Copy, Debug)]
pub struct PickContext {
    /// Address of the client, for `ip_hash`.
    pub client: IpAddr,
    /// Hash, by [`crate::balance::hash::hash_bytes`], of the part of the request that the pool's `HashKey` names.
    /// `None` if the request does not have that part; then the client's address is hashed instead.
    pub hash: Option<u64>,
    /// Session affinity of the request.
    pub stick: Affinity,
    /// The HTTP request or gRPC call; `None` for connections, and for requests that become one.
    pub work: Option<Work>,
    /// Time of the pick.
    pub now: Instant,
}

impl PickContext {
    /// Creates a context with only the client's address: without a hash key and without session affinity.
    pub fn of(client: IpAddr, now: Instant) -> Self {
        Self {
            client,
            hash: None,
            stick: Affinity::Free,
            work: None,
            now,
        }
    }

    /// Returns the same context for a pick that no learned limit holds back.
    #[must_use]
    pub fn never_held(self) -> Self {
        Self {
            work: self.work.map(Work::never_held),
            ..self
        }
    }

    /// Returns whether the session of this request may stay at `node`, which was picked for it.
    pub fn stays_at(&self, node: &NodeView) -> bool {
        let is_at_home = match self.stick {
            Affinity::Free => false,
            Affinity::Node(home) => node.key == home,
            // A hash does not tell an old session from a new one, so a node that drains without a deadline keeps no
            // sessions by hash.
            Affinity::Key(_) => !matches!(node.state.admin, AdminState::Draining { timeout: None, .. }),
        };
        is_at_home && node.keeps_sessions()
    }
}

/// Session affinity of a request: the node to which its session is bound, if any.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum Affinity {
    /// No affinity: the request has no session yet.
    #[default]
    Free,
    /// The session is bound to this node.
    Node(NodeKey),
    /// The session belongs to the node that this hash selects.
    Key(u64),
}

/// Pool that a request is sent to, with its preferences for a node, regions and a PostgreSQL role.
#[derive(Clone, Copy, Debug)]
pub struct PickRequest<'a> {
    /// Pool from which a node is picked.
    pub pool: &'a PoolName,
    /// Preferred node of the pool; it is used if it is available.
    pub node: Option<PreferredNode<'a>>,
    /// Region of the client; `None` stands for the region of the peer. It matters only if the pool [has several
    /// regions](PoolView::has_regions).
    pub client_region: Option<&'a RegionName>,
    /// Regions that a route names.
    pub regions: Option<&'a RegionChoice>,
    /// PostgreSQL role of the listener: writer or reader. `None` if the listener has no role.
    pub role: Option<ListenerRole>,
    /// Client, hash key and session affinity of the request.
    pub ask: PickContext,
}

impl<'a> PickRequest<'a> {
    /// Creates a request for any node of this pool, without further preferences.
    pub fn one_of(pool: &'a PoolName, ask: PickContext) -> Self {
        Self {
            pool,
            node: None,
            client_region: None,
            regions: None,
            role: None,
            ask,
        }
    }
}

/// Specific node that a request prefers or requires.
#[derive(Clone, Copy, Debug)]
pub struct PreferredNode<'a> {
    /// Id of the preferred or required node.
    pub id: &'a NodeId,
    /// Disables the fallback to other nodes.
    pub strict: bool,
}

/// Nodes that a request was already sent to, or that it must not be sent to. They are not picked, even if the view
/// changes in between.
#[derive(Clone, Debug, Default)]
pub struct AttemptedNodes {
    keys: [u64; TRIED_INLINE],
    /// Number of entries in `keys` that are in use.
    count: usize,
    /// Keys that do not fit into `keys`, and those of excluded nodes.
    more: BTreeSet<u64>,
    /// Regions whose nodes are all excluded, during the pick for a detour.
    pub(super) avoided_regions: Option<Box<AvoidedRegions>>,
    /// True for traffic that stays in a region which fails its requests.
    pub(super) ignores_detours: bool,
}

/// Reason why no node was picked for a request.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum UnavailableError {
    /// No node may be used, or every allowed node was already tried.
    NoNode,
    /// Every usable node is at its connection limit: wait in the pool's queue.
    Full,
    /// The nodes are at their learned limits: wait in the pool's queue.
    Busy,
    /// Every region that the request may go to is at its capacity.
    OverCapacity,
    /// The request needs the PostgreSQL primary, and no primary is known: wait for one.
    NoPrimary,
}

/// A picked node together with a connection permit, which is released on drop.
#[derive(Debug)]
pub struct PickedNode {
    pool: Arc<PoolView>,
    index: usize,
    /// Strategy that picked the node; `None` if something else decided, such as session affinity.
    strategy: Option<Strategy>,
    permit: Permit,
    /// The HTTP request or gRPC call.
    pub(super) work: Option<ActiveWork>,
    /// The side of a detour for which the request counts too.
    pub(super) detour_counts: Option<Arc<NodeCounts>>,
    /// True if the request has left its region only as a sample.
    pub(super) is_sample: bool,
}

/// The state of the permit of a picked node.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Permit {
    Request,
    Relay,
    Released,
}

impl PickedNode {
    pub(super) fn new(pool: &Arc<PoolView>, index: usize) -> Self {
        Self {
            pool: Arc::clone(pool),
            index,
            strategy: None,
            permit: Permit::Request,
            work: None,
            detour_counts: None,
            is_sample: false,
        }
    }

    /// Releases the permit of a node that is not used after all. Wakes no queued request: each of them would pick,
    /// decline and wake the others again.
    pub(super) fn release_unused(mut self) {
        self.pool.live.release_unused_slot(&self.node().live);
        self.permit = Permit::Released;
    }

    /// Releases the permit before this is dropped, because the node has done its work.
    pub fn release(&mut self) {
        if let Some(work) = self.work.take() {
            self.pool.live.pace.end(&self.node().live.pace, &work);
        }
        match std::mem::replace(&mut self.permit, Permit::Released) {
            Permit::Request => {}
            Permit::Relay => self.node().live.end_relay(),
            Permit::Released => return,
        }
        self.pool.live.release_slot(&self.node().live);
    }

    /// Marks the permit as that of a relay, which counts against `max_connections` only if the node
    /// [limits relays](crate::model::Node::limits_relays).
    pub fn begin_relay(&mut self) {
        if self.permit == Permit::Request {
            self.permit = Permit::Relay;
            if self.node().live.begin_relay() {
                self.pool.live.queue.wake_one_for(&self.node().live);
            }
        }
    }

    /// Returns the picked node.
    pub fn node(&self) -> &NodeView {
        &self.pool.instances[self.index]
    }

    /// Returns true if the request has left its region only as a sample, so that no session may be bound to the node.
    pub fn is_sample(&self) -> bool {
        self.is_sample
    }

    /// Returns the pool of the picked node.
    pub fn pool(&self) -> &Arc<PoolView> {
        &self.pool
    }

    /// Picks a hanging node of the same pool that is due for a probe: a copy of this request, which shows whether the
    /// node responds again (see [`NodeActivity::claim_probe`]). Returns `None` if no node is due, or if it is full.
    pub fn pick_hanging_node(&self, request: &PickRequest<'_>, now: Instant) -> Option<Self> {
        if request.node.is_some() {
            return None;
        }

        let strict_choice = request.regions.filter(|choice| choice.strict);
        let is_allowed_region = |region: Option<&RegionName>| {
            let Some(choice) = strict_choice else { return true };
            region == self.node().settings().region.as_ref()
                || region.is_some_and(|region| choice.prefer.contains(region))
        };
        let may_get_copy = |node: &NodeView| {
            node.live.is_hanging() && node.is_usable() && is_allowed_region(node.settings().region.as_ref())
        };

        for (index, node) in self.pool.instances.with_positions() {
            if !may_get_copy(node) {
                continue;
            }
            let has_claimed_probe = node.live.claim_probe(now);
            if has_claimed_probe {
                let max_connections = node.settings().max_connections.get();
                let took_slot = self.pool.live.try_take_slot(&node.live, max_connections);
                return took_slot.then(|| Self::new(&self.pool, index));
            }
        }
        None
    }

    /// Counts a request or connection that is sent to the picked node.
    pub fn count_request(&self) {
        self.count(|counts| {
            counts.requests.fetch_add(1, Relaxed);
        });
        if self.strategy == Some(Strategy::RoundRobin) {
            self.node().live.counts.turns.fetch_add(1, Relaxed);
        }
    }

    /// Counts that the request has failed after it was sent.
    pub fn count_exchange_failure(&self, now: Instant) {
        self.record_status(502, now);
        self.count(|counts| {
            counts.exchange_failures.fetch_add(1, Relaxed);
        });
    }

    /// Counts that the response with this status has not arrived completely.
    pub fn count_incomplete_response(&self, status: u16) {
        self.count(|counts| counts.count_incomplete_response(status));
    }

    /// Calls `update` with all totals to which the outcome of the request belongs: those of its node and of its detour.
    #[inline]
    pub fn count(&self, update: impl Fn(&NodeCounts)) {
        update(&self.node().live.counts);
        if let Some(counts) = &self.detour_counts {
            update(counts);
        }
    }

    /// Releases this node for another one of the same region, which takes its place in a detour.
    #[must_use]
    pub fn replace_with(mut self, mut other: Self) -> Self {
        other.detour_counts = self.detour_counts.take();
        other.is_sample = self.is_sample;
        other
    }
}

impl Drop for PickedNode {
    fn drop(&mut self) {
        self.release();
    }
}

impl AttemptedNodes {
    /// Creates the empty list for a connection of a TCP listener or a forward proxy. Failed HTTP requests say nothing
    /// about such a connection, so it follows no detour.
    pub fn for_relay() -> Self {
        Self {
            ignores_detours: true,
            ..Self::default()
        }
    }

    /// Records that the request was sent to this node.
    pub fn add(&mut self, picked: &PickedNode) {
        let key = picked.node().instance_hash();
        if let Some(free) = self.keys.get_mut(self.count) {
            *free = key;
            self.count += 1;
        } else {
            self.more.insert(key);
        }
    }

    /// Excludes the node with this id from further picks, although the request was not sent to it.
    pub fn exclude(&mut self, node: &NodeId) {
        self.more.insert(id_hash(node));
    }

    /// Returns whether this node was tried or excluded.
    pub fn contains_node(&self, node: &NodeView) -> bool {
        self.contains(node.instance_hash())
    }

    /// Returns whether the request was not sent to any node yet.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub(super) fn contains(&self, key: u64) -> bool {
        self.keys[..self.count].contains(&key)
            || self.more.contains(&key)
            || self
                .avoided_regions
                .as_ref()
                .is_some_and(|regions| regions.contains_node(key))
    }
}

impl View {
    /// Picks a node for this request and acquires a connection permit at it.
    ///
    /// A preferred node gets the request if it is usable, is not avoided, and has a free permit. A `strict` node also
    /// gets it after a failed connection, and even while it is down if the pool's `panic` setting allows that. If a
    /// `strict` node cannot be used, no other node replaces it. Only a `strict` node ignores the detour of its region.
    pub fn pick_node(
        &self,
        request: &PickRequest<'_>,
        attempted: &AttemptedNodes,
        rng: &mut Rng,
    ) -> Result<PickedNode, UnavailableError> {
        let whole_pool = self.pool(request.pool).ok_or(UnavailableError::NoNode)?;
        if request.role == Some(ListenerRole::Writer) {
            return self.pick_primary(whole_pool, request, attempted);
        }

        let pool = whole_pool.for_role(request.role);
        if let Some(PreferredNode { id, strict }) = request.node {
            let picked = match self.position_in_pool(id, whole_pool) {
                Some(position) => pool.pick_specific_node(position, strict, attempted, rng),
                None => Err(UnavailableError::NoNode),
            };
            match picked {
                Ok(picked) => {
                    PoolView::charge_region(picked.node(), &self.regions, request, attempted);
                    if !strict && pool.live.has_detours() {
                        return Ok(self.follow_detour(picked, pool, request, attempted, rng));
                    }
                    return Ok(picked);
                }
                Err(error) if strict => return Err(error),
                // Another node may serve the request.
                Err(_) => {}
            }
        }

        let picked = self.pick_by_session_or_region(pool, request, attempted, rng);
        if matches!(picked, Err(UnavailableError::Busy)) {
            return self
                .pick_if_moved(pool, request, attempted, rng)
                .ok_or(UnavailableError::Busy);
        }

        // While traffic is shifted away from some regions, `away` is the pool without the nodes of those regions.
        let picked = match (picked, &pool.away) {
            (Ok(picked), Some(unshifted)) => Ok(self.redirect_if_shifted(picked, unshifted, request, attempted, rng)),
            (Err(UnavailableError::Full), Some(unshifted)) => {
                let elsewhere = self.redirect_from_full_node(pool, unshifted, request, attempted, rng);
                elsewhere.ok_or(UnavailableError::Full)
            }
            (picked, _) => picked,
        }?;

        if pool.live.has_detours() {
            return Ok(self.follow_detour(picked, pool, request, attempted, rng));
        }
        Ok(picked)
    }

    fn pick_by_session_or_region(
        &self,
        pool: &Arc<PoolView>,
        request: &PickRequest<'_>,
        attempted: &AttemptedNodes,
        rng: &mut Rng,
    ) -> Result<PickedNode, UnavailableError> {
        self.pick_session_node(pool, request, attempted)
            .unwrap_or_else(|| pool.pick_by_region(&self.regions, request, attempted, rng))
    }

    /// Picks a node for a request that would wait for a worker, if a shift or a detour moves it out of that region.
    fn pick_if_moved(
        &self,
        pool: &Arc<PoolView>,
        request: &PickRequest<'_>,
        attempted: &AttemptedNodes,
        rng: &mut Rng,
    ) -> Option<PickedNode> {
        // This takes a slot and releases it, so queued requests would wake each other without end.
        let is_queued = request.ask.work.is_some_and(|work| work.queued_for.is_some());
        if is_queued || pool.away.is_none() && !pool.live.has_detours() {
            return None;
        }

        let unheld = PickRequest {
            ask: request.ask.never_held(),
            ..*request
        };
        let mut picked = self.pick_by_session_or_region(pool, &unheld, attempted, rng).ok()?;
        let busy_node = picked.node().instance_hash();
        if let Some(unshifted) = &pool.away {
            picked = self.redirect_if_shifted(picked, unshifted, request, attempted, rng);
        }
        if pool.live.has_detours() {
            picked = self.follow_detour(picked, pool, request, attempted, rng);
        }
        (picked.node().instance_hash() != busy_node).then_some(picked)
    }

    /// Returns the position of a node in `pool`; `None` if the node is unknown or belongs to another pool.
    fn position_in_pool(&self, id: &NodeId, pool: &Arc<PoolView>) -> Option<usize> {
        let place = self.index.nodes.get(id)?;
        let pool_of_node = self.pools.get(place.pool)?;
        Arc::ptr_eq(pool_of_node, pool).then_some(place.node)
    }
}

impl PoolView {
    /// Acquires a connection permit at one specific node, or at one of the instances behind its host name. `strict` is
    /// true if no other node may serve the request.
    fn pick_specific_node(
        self: &Arc<Self>,
        index: usize,
        strict: bool,
        attempted: &AttemptedNodes,
        rng: &mut Rng,
    ) -> Result<PickedNode, UnavailableError> {
        if let Some(order) = self.instances.least_loaded_first(index, rng) {
            // The first pass is never strict, so that a healthy instance wins over an avoided or down instance.
            return match self.pick_first_instance(&order, false, attempted, rng) {
                Err(UnavailableError::NoNode) if strict => self.pick_first_instance(&order, true, attempted, rng),
                picked => picked,
            };
        }

        let node = &self.instances[index];
        let is_reachable = node.is_usable() && !node.is_out_of_reach();
        let is_acceptable = if strict {
            // The request has no alternative, so it also tries a node that is avoided after a failed connection.
            (is_reachable || self.settings().panic == PanicMode::Open) && !node.live.awaits_report()
        } else {
            is_reachable && !node.live.is_avoided()
        };
        if !self.may_serve(node) || !is_acceptable || attempted.contains(node.instance_hash()) {
            return Err(UnavailableError::NoNode);
        }

        let took_slot = self
            .live
            .try_take_slot(&node.live, node.settings().max_connections.get());
        if took_slot {
            Ok(PickedNode::new(self, index))
        } else {
            Err(UnavailableError::Full)
        }
    }

    /// Acquires a connection permit at the first of the instances at these positions that can take the request.
    fn pick_first_instance(
        self: &Arc<Self>,
        positions: &[usize],
        strict: bool,
        attempted: &AttemptedNodes,
        rng: &mut Rng,
    ) -> Result<PickedNode, UnavailableError> {
        let mut error = UnavailableError::NoNode;
        for &position in positions {
            match self.pick_specific_node(position, strict, attempted, rng) {
                Ok(picked) => return Ok(picked),
                Err(UnavailableError::Full) => error = UnavailableError::Full,
                Err(_) => {}
            }
        }
        Err(error)
    }

    /// Returns whether a region is chosen before a node: the pool has nodes in several regions, and its region strategy
    /// is not `any`.
    pub fn has_regions(&self) -> bool {
        self.tiers.regions.is_some() && self.settings().region_strategy != RegionStrategy::Any
    }

    /// Returns whether the region of a node makes a difference for a request: its pool [`Self::has_regions`], or it has
    /// nodes in several regions and the route of the request names some of them.
    pub(super) fn has_regions_for(&self, request: &PickRequest<'_>) -> bool {
        self.has_regions() || request.regions.is_some() && self.tiers.regions.is_some()
    }

    /// Picks a node region by region, in the order that the request and the region strategy prefer, and then in any
    /// region, unless the request is restricted to the regions that it names.
    ///
    /// Skips a region without a usable node, and also one whose nodes are all full, because another region may have
    /// free permits.
    pub(super) fn pick_by_region(
        self: &Arc<Self>,
        regions: &Regions,
        request: &PickRequest<'_>,
        attempted: &AttemptedNodes,
        rng: &mut Rng,
    ) -> Result<PickedNode, UnavailableError> {
        let has_capacity_limits = !regions.counters().is_empty();
        if has_capacity_limits && self.settings().region_strategy != RegionStrategy::Any {
            return self.pick_within_capacity(regions, request, attempted, rng);
        }

        if let Some(by_region) = &self.tiers.regions
            && self.has_regions_for(request)
        {
            return self.pick_among_regions(by_region, regions, request, attempted, rng);
        }

        // All nodes are in one region, or regions make no difference.
        let only_region = self.tiers.only_region.as_ref();
        let names_only_region = |choice: &RegionChoice| only_region.is_some_and(|only| choice.prefer.contains(only));
        let needs_other_region = request
            .regions
            .is_some_and(|choice| choice.strict && !names_only_region(choice));
        if needs_other_region {
            return Err(UnavailableError::NoNode);
        }
        self.pick_node(&request.ask, attempted, rng)
    }

    /// Tries the regions that the request names, then those of the region strategy, and then all.
    fn pick_among_regions(
        self: &Arc<Self>,
        by_region: &RegionTiers,
        regions: &Regions,
        request: &PickRequest<'_>,
        attempted: &AttemptedNodes,
        rng: &mut Rng,
    ) -> Result<PickedNode, UnavailableError> {
        let input = self.pick_input(&request.ask);
        let is_allowed = |key: u64, live: &NodeActivity| !live.is_avoided() && !attempted.contains(key);
        let pick_in = |name: &RegionName, rng: &mut Rng| {
            let tier = by_region.tiers.get(name).ok_or(UnavailableError::NoNode)?;
            self.pick_in_tier(tier, input, rng, is_allowed)
                .unwrap_or(Err(UnavailableError::NoNode))
        };

        // The result of a region is final if it has a node, or if the request is to wait for one there.
        let may_spill = self.may_spill(&request.ask);
        let is_final = |result: &Result<PickedNode, UnavailableError>| match result {
            Ok(_) => true,
            Err(error) => *error == UnavailableError::Busy && !may_spill,
        };

        if let Some(choice) = request.regions {
            let mut lacking = None;
            for name in &choice.prefer {
                match pick_in(name, rng) {
                    result if is_final(&result) => return result,
                    Err(UnavailableError::Busy) => lacking = Some(UnavailableError::Busy),
                    Err(UnavailableError::Full) => lacking = lacking.or(Some(UnavailableError::Full)),
                    _ => {}
                }
            }
            if choice.strict {
                return match lacking {
                    Some(error) => Err(error),
                    None => self.pick_fallback_in_regions(choice, input, attempted, rng),
                };
            }
        }

        let by_strategy = match self.settings().region_strategy {
            RegionStrategy::Any => None,
            RegionStrategy::Nearest => {
                let nearest_first = by_region.nearest_first(regions, request.client_region);
                nearest_first.map(|name| pick_in(name, rng)).find(is_final)
            }
            RegionStrategy::RoundRobin | RegionStrategy::LeastLatency | RegionStrategy::Weighted => {
                by_region.choose(rng).map(|name| pick_in(name, rng)).filter(is_final)
            }
        };
        by_strategy.unwrap_or_else(|| self.pick_node(&request.ask, attempted, rng))
    }

    /// Returns whether a request leaves a region whose nodes are at their learned limits. Only reads do, because the
    /// data of a region may be its own, and only after a wait, because short queues are normal and other regions far.
    pub(super) fn may_spill(&self, ask: &PickContext) -> bool {
        /// About the round trip to another continent. After a shorter wait, the detour would cost more than it saves.
        const WAIT_MIN: Duration = Duration::from_millis(200);

        let pace = &self.live.pace;
        ask.work.is_some_and(|work| {
            // A session that began elsewhere would take its writes there.
            let begins_no_session = work.wait_rule == WaitRule::Always;
            let has_waited = work.waited() >= WAIT_MIN.max(pace.doubling_time() / 2);
            work.is_read && begins_no_session && (has_waited || pace.is_overloaded(ask.now))
        })
    }

    /// Returns the regions in the order in which the region strategy tries them, as far as that order is predictable.
    pub(super) fn region_order<'a>(&'a self, regions: &'a Regions, request: &PickRequest<'a>) -> Vec<&'a RegionName> {
        let Some(by_region) = &self.tiers.regions else {
            return Vec::new();
        };
        match (self.settings().region_strategy, &by_region.chooser) {
            (RegionStrategy::Nearest, _) => by_region.nearest_first(regions, request.client_region).collect(),
            (_, RegionChooser::One(index)) => by_region.names.get(*index).into_iter().collect(),
            _ => Vec::new(),
        }
    }

    /// Picks a node of lower priority in the regions of `choice`: a backup node, then an avoided one, then, if the
    /// pool's `panic` setting allows it, one that is out of reach or down.
    pub(super) fn pick_fallback_in_regions(
        self: &Arc<Self>,
        choice: &RegionChoice,
        input: PickInput,
        attempted: &AttemptedNodes,
        rng: &mut Rng,
    ) -> Result<PickedNode, UnavailableError> {
        let Some(by_region) = &self.tiers.regions else {
            return Err(UnavailableError::NoNode);
        };

        let is_in_regions = |key: u64| {
            by_region
                .of_node
                .get(&key)
                .is_some_and(|name| choice.prefer.contains(name))
        };
        let is_untried_and_not_avoided =
            |key: u64, live: &NodeActivity| !live.is_avoided() && !attempted.contains(key) && is_in_regions(key);
        let is_untried =
            |key: u64, live: &NodeActivity| !live.awaits_report() && !attempted.contains(key) && is_in_regions(key);

        let Tiers {
            usable,
            backup,
            out_of_reach,
            rest: down_or_unknown,
            ..
        } = &self.tiers;
        if let Some(picked_or_full) = self.pick_in_tier(backup, input, rng, is_untried_and_not_avoided) {
            return picked_or_full;
        }

        let last_resorts: &[_] = match self.settings().panic {
            PanicMode::Open => &[usable, backup, out_of_reach, down_or_unknown],
            PanicMode::Closed => &[usable, backup],
        };
        last_resorts
            .iter()
            .find_map(|tier| self.pick_in_tier(tier, input, rng, is_untried))
            .unwrap_or(Err(UnavailableError::NoNode))
    }

    /// Returns the properties of a request that the strategy of this pool uses.
    pub(super) fn pick_input(&self, ask: &PickContext) -> PickInput {
        let by_address = || hash::hash_address(ask.client);
        PickInput {
            hash: match self.settings().strategy {
                Strategy::IpHash => by_address(),
                Strategy::ConsistentHash => ask.hash.unwrap_or_else(by_address),
                _ => 0,
            },
            work: ask.work.map(|work| work.among(self.instances.with_nodes().len())),
            now: ask.now,
        }
    }

    /// Picks a node in any region and acquires a connection permit at it. Takes at most 1 µs and does not allocate,
    /// with 10,000 nodes.
    ///
    /// The order is: usable nodes, backup nodes, avoided nodes and, if the pool's `panic` setting allows it, nodes that
    /// this peer cannot reach and nodes that are down. A node is avoided if a connection to it failed and no check has
    /// succeeded since, if it fails far more requests than the other nodes, or if it responds to none.
    ///
    /// If the usable nodes are all full, this returns `Full`: the request waits, and backup nodes stay idle.
    ///
    /// A new request that finds `live.queue` not empty must join the queue before it calls this, or it would overtake
    /// the requests that wait.
    pub fn pick_node(
        self: &Arc<Self>,
        ask: &PickContext,
        attempted: &AttemptedNodes,
        rng: &mut Rng,
    ) -> Result<PickedNode, UnavailableError> {
        let input = self.pick_input(ask);
        let is_untried = |key: u64, live: &NodeActivity| !live.awaits_report() && !attempted.contains(key);
        let is_untried_and_not_avoided = |key: u64, live: &NodeActivity| !live.is_avoided() && !attempted.contains(key);

        let Tiers {
            usable,
            backup,
            out_of_reach,
            rest: down_or_unknown,
            ..
        } = &self.tiers;
        for tier in [usable, backup] {
            if let Some(picked_or_full) = self.pick_in_tier(tier, input, rng, is_untried_and_not_avoided) {
                return picked_or_full;
            }
        }

        // The second pass accepts avoided nodes too: a failed connection does not prove that a node is down, so such a
        // node is better than none.
        let last_resorts: &[_] = match self.settings().panic {
            PanicMode::Open => &[usable, backup, out_of_reach, down_or_unknown],
            PanicMode::Closed => &[usable, backup],
        };
        for tier in last_resorts {
            if let Some(picked_or_full) = self.pick_in_tier(tier, input, rng, is_untried) {
                return picked_or_full;
            }
        }
        Err(UnavailableError::NoNode)
    }

    /// Picks a node of one tier. Returns `None` if no node of the tier may be used, so that the next tier is tried.
    pub(super) fn pick_in_tier(
        self: &Arc<Self>,
        tier: &Tier,
        input: PickInput,
        rng: &mut Rng,
        is_allowed: impl Fn(u64, &NodeActivity) -> bool,
    ) -> Option<Result<PickedNode, UnavailableError>> {
        match tier.picker.pick(&self.live, &input, rng, is_allowed) {
            Ok(candidate) => {
                let mut picked = PickedNode::new(self, tier.positions[candidate] as usize);
                picked.strategy = Some(tier.picker.strategy());
                Some(Ok(picked))
            }
            Err(PickError::Full) => Some(Err(UnavailableError::Full)),
            Err(PickError::Busy) => Some(Err(UnavailableError::Busy)),
            Err(PickError::NoCandidate) => None,
        }
    }
}
