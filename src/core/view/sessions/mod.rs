//! Session affinity: finds the node that a session belongs to, decides whether the session stays there, and acquires a
//! permit.

use std::sync::Arc;

use super::node_view::NodeView;
use super::pick::{Affinity, AttemptedNodes, PickContext, PickRequest, PickedNode, UnavailableError};
use super::regions::Regions;
use super::snapshot::{PoolView, View};
use crate::balance::hash::hash_bytes;
use crate::model::{ListenerRole, NodeId, RegionChoice, RegionName, RegionStrategy};

impl View {
    /// Returns the position of the node that the request's session belongs to, whether or not that node can be used.
    pub(super) fn find_session_node(
        &self,
        pool: &PoolView,
        request: &PickRequest<'_>,
        attempted: &AttemptedNodes,
    ) -> Option<usize> {
        match request.ask.stick {
            Affinity::Free => None,
            Affinity::Node(key) => {
                let place = self.index.keys.get(&key)?;
                if self.pools.get(place.pool)?.settings().name != pool.settings().name {
                    return None;
                }
                pool.instances.with_sessions_of(place.node)
            }
            Affinity::Key(hash) => pool
                .find_node_by_session_hash(hash, &self.regions, request, attempted, &[])
                .map(|home| home.position),
        }
    }

    /// Acquires a connection permit at the node that the request's session belongs to. Returns `None` if there is no
    /// such node, or if the session cannot stay there.
    pub(super) fn pick_session_node(
        &self,
        pool: &Arc<PoolView>,
        request: &PickRequest<'_>,
        attempted: &AttemptedNodes,
    ) -> Option<Result<PickedNode, UnavailableError>> {
        if self.is_session_held(pool, request, attempted) {
            return Some(Err(UnavailableError::Busy));
        }
        if let Affinity::Key(hash) = request.ask.stick {
            return pool.pick_by_session_hash(hash, &self.regions, request, attempted, None);
        }

        let position = self.find_session_node(pool, request, attempted)?;
        let settled = pool.pick_session_node_at(position, request.regions, &self.regions, attempted)?;
        if let Ok(picked) = &settled {
            PoolView::charge_region(picked.node(), &self.regions, request, attempted);
        }
        Some(settled)
    }

    /// Returns whether the request waits because the node of its session is at its learned limit.
    fn is_session_held(&self, pool: &PoolView, request: &PickRequest<'_>, attempted: &AttemptedNodes) -> bool {
        let PickContext { work, stick, now, .. } = request.ask;
        let pace = &pool.live.pace;
        if stick != Affinity::Free
            && let Some(work) = work
            && pace.is_overloaded(now)
            && pool.may_hold(&work)
            && let Some(index) = self.find_session_node(pool, request, attempted)
            && let Some(node) = pool.find_usable_session_node(index, request.regions, &self.regions, attempted)
        {
            return pace.must_wait_for(&node.live.pace, &work, now);
        }
        false
    }

    /// Returns the node that the request's session belongs to, if the session can stay there.
    pub fn home_of_session(&self, request: &PickRequest<'_>) -> Option<&NodeId> {
        if request.role == Some(ListenerRole::Writer) {
            return None;
        }
        let pool = self.pool(request.pool)?.for_role(request.role);
        let node = &pool.instances[self.find_session_node(pool, request, &AttemptedNodes::default())?];
        node.keeps_sessions().then_some(&node.settings().id)
    }

    /// Returns the node that has to release a slot for this request: its session stays there, and every slot is taken.
    /// `None`: the request may use other nodes, or a slot is free.
    pub fn full_session_node(&self, request: &PickRequest<'_>, attempted: &AttemptedNodes) -> Option<&Arc<NodeView>> {
        if request.role == Some(ListenerRole::Writer) || request.node.is_some() {
            return None;
        }
        let pool = self.pool(request.pool)?.for_role(request.role);
        let index = self.find_session_node(pool, request, attempted)?;
        let node = pool.find_usable_session_node(index, request.regions, &self.regions, attempted)?;
        (node.is_full() && !self.may_leave_full_node(pool, node, request)).then_some(node)
    }
}

/// Node that a session by hash belongs to.
struct SessionNode<'v> {
    /// Position of the node in its pool.
    position: usize,
    /// Region of the node that the session would belong to if every node were usable; `None` if regions make no
    /// difference.
    regular_region: Option<&'v RegionName>,
}

impl PoolView {
    /// Chooses the node through which a session of a proxy listener exits; every peer chooses the same node. Returns
    /// `Affinity::Free` if no node can take the session now.
    ///
    /// The most preferred region wins, then a regular node over a backup, then the highest hash of session and node
    /// (rendezvous hashing). This needs no `sticky` setting, and a new node takes only its share of the sessions.
    pub fn exit_for_session(
        &self,
        session: u64,
        choice: Option<&RegionChoice>,
        regions: &Regions,
        attempted: &AttemptedNodes,
    ) -> Affinity {
        let is_usable = |(position, node): &(usize, &Arc<NodeView>)| {
            self.find_usable_session_node(*position, choice, regions, attempted)
                .is_some()
                && node.keeps_sessions_by_hash()
                && node.is_usable()
                && !node.is_full()
        };

        let rank = |node: &&Arc<NodeView>| {
            let region = node.settings().region.as_ref().unwrap_or(regions.own());
            // Higher is better: with `prefer = [a, b]`, region a gets `Some(1)`, b `Some(0)`, and the rest `None`.
            let preference = choice.and_then(|choice| choice.prefer.iter().rev().position(|name| name == region));
            let hash = hash_bytes(&[session, node.instance_hash()].map(u64::to_be_bytes).concat());
            let is_regular = !node.settings().backup;
            (preference, is_regular, hash)
        };

        let usable = self.instances.with_positions().filter(is_usable).map(|(_, node)| node);
        usable
            .max_by_key(rank)
            .map_or(Affinity::Free, |node| Affinity::Node(node.key))
    }

    /// Acquires a connection permit at the node that a session by hash belongs to. Returns `None` if no node can hold
    /// the session, so that the caller picks as usual, and an error if the node is full or no region has capacity left.
    ///
    /// The regular region of a session is where it would be if every node were usable, or `shifted_from` if a traffic
    /// shift has moved it. There, the session is admitted whatever the capacity is. Any other region admits it only as
    /// a guest, within its spare capacity.
    pub(super) fn pick_by_session_hash(
        self: &Arc<Self>,
        hash: u64,
        regions: &Regions,
        request: &PickRequest<'_>,
        attempted: &AttemptedNodes,
        shifted_from: Option<&RegionName>,
    ) -> Option<Result<PickedNode, UnavailableError>> {
        let capacity_applies = !regions.counters().is_empty() && self.settings().region_strategy != RegionStrategy::Any;
        let is_retry = !attempted.is_empty();
        let mut regions_at_capacity: Vec<&RegionName> = Vec::new();
        let mut regular_region = None;

        // Each round tries one node. If its region has no room for a guest, the next round leaves that region out.
        while let Some(target) = self.find_node_by_session_hash(hash, regions, request, attempted, &regions_at_capacity)
        {
            let picked = match self.pick_session_node_at(target.position, request.regions, regions, attempted) {
                Some(Ok(picked)) => picked,
                Some(Err(full)) => return Some(Err(full)),
                None => break,
            };
            if !capacity_applies {
                return Some(Ok(picked));
            }

            let node = &self.instances[target.position];
            let region = node.settings().region.as_ref().unwrap_or(regions.own());
            regular_region = shifted_from.or(target.regular_region);
            let is_guest = regular_region.is_some_and(|regular| regular != region);
            if !is_guest {
                Self::charge_region(picked.node(), regions, request, attempted);
                return Some(Ok(picked));
            }

            let accepts_guest = regions.try_admit(region, is_guest, request.ask.now);
            if accepts_guest {
                Self::count_guest_request(regular_region, regions, is_retry);
                return Some(Ok(picked));
            }

            picked.release_unused();
            regions_at_capacity.push(region);
        }

        if regions_at_capacity.is_empty() {
            return None;
        }
        // Every region that was tried has rejected the guest. The request still counts as demand.
        Self::count_guest_request(regular_region, regions, is_retry);
        Some(Err(UnavailableError::OverCapacity))
    }

    /// Acquires a connection permit at the node of a session. Returns `None` if the node cannot be used now. If it is
    /// full, the request waits.
    pub(super) fn pick_session_node_at(
        self: &Arc<Self>,
        index: usize,
        choice: Option<&RegionChoice>,
        regions: &Regions,
        attempted: &AttemptedNodes,
    ) -> Option<Result<PickedNode, UnavailableError>> {
        let node = self.find_usable_session_node(index, choice, regions, attempted)?;
        let has_place = self
            .live
            .try_take_slot(&node.live, node.settings().max_connections.get());
        Some(if has_place {
            Ok(PickedNode::new(self, index))
        } else {
            Err(UnavailableError::Full)
        })
    }

    /// Returns the node of a session, unless it cannot be used now.
    fn find_usable_session_node(
        &self,
        index: usize,
        choice: Option<&RegionChoice>,
        regions: &Regions,
        attempted: &AttemptedNodes,
    ) -> Option<&Arc<NodeView>> {
        let node = &self.instances[index];
        let region = node.settings().region.as_ref().unwrap_or(regions.own());
        let is_elsewhere = choice.is_some_and(|choice| choice.strict && !choice.prefer.contains(region));
        let is_usable = !is_elsewhere
            && node.keeps_sessions()
            && !node.live.must_move_sessions()
            && !attempted.contains(node.instance_hash());
        is_usable.then_some(node)
    }

    /// Returns the node that sessions with this hash belong to, which is the same at every peer. Sessions of an
    /// unusable node are distributed over the others, no other session moves, and they return when the node is usable
    /// again. Regions in `regions_at_capacity` get no sessions.
    ///
    /// Regions are searched in the client's order, provided that every peer can tell the client's region. The peer at
    /// which the client arrived does not matter, because the next request may arrive at another one. Strategies that
    /// choose among regions are ignored, because they would break up sessions.
    fn find_node_by_session_hash<'v>(
        &'v self,
        hash: u64,
        regions: &'v Regions,
        request: &PickRequest<'v>,
        attempted: &AttemptedNodes,
        regions_at_capacity: &[&RegionName],
    ) -> Option<SessionNode<'v>> {
        let tables = self.tiers.homes.as_ref()?;
        let region_at = |position: usize| {
            let node = &self.instances[position];
            node.settings().region.as_ref().unwrap_or(regions.own())
        };
        let can_take_session = |position: usize| {
            let node = &self.instances[position];
            node.keeps_sessions_by_hash()
                && self.may_hold_session(node)
                && !node.live.must_move_sessions()
                && !attempted.contains(node.instance_hash())
                && !regions_at_capacity.contains(&region_at(position))
        };
        if !self.has_regions_for(request) {
            let position = tables.global_table().find_node(hash, can_take_session)?;
            return Some(SessionNode {
                position,
                regular_region: None,
            });
        }

        // Where the session would be if every node could take it.
        let regular_region = self
            .session_region_order(regions, request)
            .find(|name| tables.region_table(name).is_some())
            .or_else(|| tables.global_table().find_node(hash, |_| true).map(region_at));
        // Where the session goes now: to the first region with a node for it, or else to any node of the pool.
        let position = self
            .session_region_order(regions, request)
            .find_map(|name| tables.region_table(name)?.find_node(hash, can_take_session))
            .or_else(|| tables.global_table().find_node(hash, can_take_session))?;
        Some(SessionNode {
            position,
            regular_region,
        })
    }

    /// Returns the regions to search for a session by hash: first those that the request prefers, and then, with the
    /// strategy `nearest`, those near the client.
    fn session_region_order<'v>(
        &self,
        regions: &'v Regions,
        request: &PickRequest<'v>,
    ) -> impl Iterator<Item = &'v RegionName> {
        let preferred = request.regions.map(|choice| &choice.prefer[..]).unwrap_or_default();
        let client_region = match self.settings().region_strategy {
            RegionStrategy::Nearest => request.client_region,
            _ => None,
        };
        let near_client = client_region
            .into_iter()
            .flat_map(move |name| regions.session_order(name));
        preferred.iter().chain(near_client)
    }
}

#[cfg(test)]
mod tests;
