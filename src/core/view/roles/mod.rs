//! Roles of the PostgreSQL servers in a pool: which one takes writes, which ones serve reads, and which connections
//! have to close.
//!
//! It is not enough that a server reports itself as the primary. A server that was frozen, cut off or restarted in its
//! old role does so too, and writes to it are lost. Each promotion begins a new timeline, so the primary is the one on
//! the newest timeline that any server of the pool has reached, even a server that is down by now. If several primaries
//! are on the newest timeline, it is unknown which of them is right, and none gets new connections.
//!
//! The health checks read the role of a server (`probe/postgres.rs`), and gossip spreads it like a vote. `builder.rs`
//! prepares each pool of PostgreSQL servers twice: for all clients, and for those that only read. Other pools, and
//! listeners without a role, are not affected. `ViewCell::roles` notifies of every change: workers then close
//! connections, the health checks run more often while there is no primary, and `health/role_changes.rs` records
//! events. Clients that wait for a primary have a queue of their own (`PoolActivity::writers`), so that readers are not
//! rejected because of them.

use std::sync::Arc;
use std::time::Instant;

use super::node_view::NodeView;
use super::pick::{AttemptedNodes, PickRequest, PickedNode, UnavailableError};
use super::replication_roles::is_healthy;
use super::snapshot::{PoolView, View};
use super::tiers::NodeRank;
use crate::balance::NodeActivity;
use crate::model::{ListenerRole, ReplicationState};

/// Connections to a PostgreSQL server that have to close because its role changed.
#[derive(Clone, Debug)]
pub struct ConnectionClosure {
    /// Live counters of the node, which identify it.
    pub live: Arc<NodeActivity>,
    /// Role of the listeners at which the connections arrived.
    pub of: ListenerRole,
    /// Time at which the connections close; `None`: immediately.
    pub at: Option<Instant>,
}

impl PoolView {
    /// Returns the priority of a node for clients of this role, and the reason why its own role speaks against it.
    pub(super) fn rank_and_reason_for_role(
        &self,
        node: &NodeView,
        role: Option<ListenerRole>,
    ) -> (NodeRank, Option<&'static str>) {
        let Some((roles, role)) = self.roles.as_ref().zip(role) else {
            return (node.rank(), None);
        };
        let is_primary = self
            .primary()
            .is_some_and(|primary| primary.settings().id == node.settings().id);
        let rank = match role {
            ListenerRole::Reader => roles.rank_for_reads(node),
            ListenerRole::Writer if is_primary && node.is_enabled_with_address() => NodeRank::Usable,
            ListenerRole::Writer => NodeRank::Excluded,
        };
        (rank, roles.rank_reason(node, role))
    }

    /// Returns true if the nodes are PostgreSQL servers whose health check finds out their roles.
    pub fn has_roles(&self) -> bool {
        self.roles.is_some()
    }

    /// Returns whether a listener with this role would pick among the nodes of this one's rank, if none were full.
    pub fn is_first_choice(&self, node: &NodeView, role: ListenerRole) -> bool {
        let rank_of = |node: &NodeView| self.rank_and_reason_for_role(node, Some(role)).0;
        let rank = rank_of(node);
        rank != NodeRank::Excluded && self.nodes.iter().all(|other| rank <= rank_of(other))
    }

    /// Returns the PostgreSQL server that takes the pool's writes; `None` if there is none, or if several servers claim
    /// to be it.
    pub fn primary(&self) -> Option<&Arc<NodeView>> {
        self.instances
            .with_nodes()
            .get(self.roles.as_ref()?.primary_position()?)
    }

    /// Returns the PostgreSQL servers that claim to be the primary on the same timeline, so that none of them gets new
    /// connections. The result is empty or has at least two servers.
    pub fn rival_primaries(&self) -> Vec<&Arc<NodeView>> {
        let rivals = self
            .roles
            .iter()
            .map(|roles| &roles.primaries)
            .filter(|primaries| primaries.len() > 1);
        rivals
            .flatten()
            .filter_map(|at| self.instances.with_nodes().get(*at))
            .collect()
    }

    /// Returns whether a PostgreSQL server still acts as the primary, although another one was promoted later. It gets
    /// no connections.
    pub fn is_outdated_primary(&self, node: &NodeView) -> bool {
        let newest = self.timeline().unwrap_or_default();
        let is_former = |replication: ReplicationState| replication.is_primary() && replication.timeline < newest;
        is_healthy(node) && node.replication.is_some_and(is_former)
    }

    /// Returns the newest timeline that any PostgreSQL server of the pool has reached.
    pub fn timeline(&self) -> Option<u32> {
        Some(self.roles.as_ref()?.newest)
    }

    /// Returns the time since which the pool has had no primary; `None` if it has one, or has never had one.
    pub fn headless_since(&self) -> Option<Instant> {
        self.roles.as_ref()?.headless_since
    }

    /// Returns the connections to PostgreSQL servers that have to close because the role of their node changed.
    pub fn connection_closures(&self) -> impl Iterator<Item = ConnectionClosure> {
        self.roles.iter().flat_map(move |roles| {
            self.instances.with_nodes().iter().flat_map(move |node| {
                let ending = |of, at| ConnectionClosure {
                    live: Arc::clone(&node.live),
                    of,
                    at,
                };
                let writes = roles.is_demoted(node).then(|| ending(ListenerRole::Writer, None));
                let since = roles.behind.get(&node.key).zip(self.settings().cut_lagging_after);
                let reads = since.map(|(since, after)| ending(ListenerRole::Reader, Some(*since + after)));
                [writes, reads].into_iter().flatten()
            })
        })
    }

    /// Returns the pool as the clients of a listener with this role see it. Not for writers, which use only the
    /// primary.
    pub(super) fn for_role(self: &Arc<Self>, role: Option<ListenerRole>) -> &Arc<Self> {
        match (role, &self.readers) {
            (Some(ListenerRole::Reader), Some(readers)) => readers,
            _ => self,
        }
    }

    /// Returns whether a node of this pool may get any requests, given its role.
    pub(super) fn may_serve(&self, node: &NodeView) -> bool {
        // Of the pools with roles, only the one for readers has no `readers`.
        match &self.roles {
            Some(roles) if self.readers.is_none() => roles.rank_for_reads(node) != NodeRank::Excluded,
            _ => node.is_enabled_with_address(),
        }
    }

    /// Returns whether sessions by hash may belong to a node. For read-only clients only replicas within the maximum
    /// lag qualify.
    pub fn may_hold_session(&self, node: &NodeView) -> bool {
        self.readers.is_some() || self.roles.as_ref().is_none_or(|roles| roles.is_within_lag(node))
    }
}

impl View {
    /// Returns whether any PostgreSQL server has another role than in the other view.
    pub(super) fn has_different_roles(&self, other: &Self) -> bool {
        let same = |(a, b): (&Arc<PoolView>, &Arc<PoolView>)| Arc::ptr_eq(a, b) || a.roles == b.roles;
        !self.has_same_catalog_and_instances_as(other) || !self.pools().zip(other.pools()).all(same)
    }

    /// Returns whether connections to a node have to be closed by now, because it no longer has the PostgreSQL role
    /// that their listener needs.
    pub fn must_close_connections(&self, live: &Arc<NodeActivity>, role: ListenerRole, now: Instant) -> bool {
        let mut endings = self.pools().flat_map(|pool| pool.connection_closures());
        endings
            .any(|ending| ending.of == role && Arc::ptr_eq(&ending.live, live) && ending.at.is_none_or(|at| at <= now))
    }

    /// Acquires a connection permit at the PostgreSQL primary of a pool; no other node can replace it. After a failed
    /// connection the request waits for a check, or for the next primary.
    pub(super) fn pick_primary(
        &self,
        pool: &Arc<PoolView>,
        request: &PickRequest<'_>,
        attempted: &AttemptedNodes,
    ) -> Result<PickedNode, UnavailableError> {
        let position = pool
            .roles
            .as_ref()
            .and_then(|roles| roles.primary_position())
            .ok_or(UnavailableError::NoPrimary)?;
        let node = &pool.instances[position];

        let region = self.region_for_picks(node);
        let needs_other_node = request
            .node
            .is_some_and(|preferred| preferred.strict && *preferred.id != node.settings().id);
        let needs_other_region = request
            .regions
            .is_some_and(|choice| choice.strict && !choice.prefer.contains(region));
        if needs_other_node || needs_other_region {
            return Err(UnavailableError::NoNode);
        }

        if !node.is_enabled_with_address() || node.live.is_suspect() || node.live.awaits_report() {
            return Err(UnavailableError::NoPrimary);
        }
        let max_connections = node.settings().max_connections.get();
        let took_slot = pool.live.try_take_slot(&node.live, max_connections);
        if !took_slot {
            return Err(UnavailableError::Full);
        }

        PoolView::charge_region(node, &self.regions, request, attempted);
        Ok(PickedNode::new(pool, position))
    }
}

#[cfg(test)]
mod tests;
