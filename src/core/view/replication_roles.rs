//! The replication roles of the PostgreSQL servers of a pool: which one is the primary, and which replicas lag.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::node_view::NodeView;
use super::saved_timelines::{newest_saved_timeline, reported_timelines};
use super::tiers::{NodeRank, node_rank};
use crate::model::{AdminState, KnownTimelines, ListenerRole, NodeKey, Pool, PostgresRole, ReplicationState, Verdict};

/// Replication roles of the PostgreSQL servers in a pool.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct ReplicationRoles {
    /// Newest timeline that any of the servers has reached.
    pub(super) newest: u32,
    /// The timelines that the servers have reported since this peer started.
    pub(super) reported: KnownTimelines,
    /// Positions of the servers on that timeline that report themselves as the primary. If there is only one, it is the
    /// primary.
    pub(super) primaries: Vec<usize>,
    /// True if a server on an earlier timeline also reports itself as the primary. It may have replicas of its own.
    is_split: bool,
    /// Time since which the pool has had no primary; `None` if it has one, or has never had one.
    pub(super) headless_since: Option<Instant>,
    /// Maximum replication lag of a replica that serves reads.
    lag_max: Duration,
    /// Replicas that exceed the maximum lag while better servers are available, and the time since which they do. Empty
    /// if the pool does not close connections to lagging replicas.
    pub(super) behind: BTreeMap<NodeKey, Instant>,
}

impl ReplicationRoles {
    /// Determines the roles from the judged nodes of a pool. Returns `None` if they are not PostgreSQL servers.
    pub(super) fn from_nodes(
        pool: &Pool,
        nodes: &[Arc<NodeView>],
        previous: Option<&Self>,
        saved: &KnownTimelines,
        now: Instant,
    ) -> Option<Self> {
        let check = pool.checks.postgres()?;
        let is_in_service = |node: &NodeView| node.state.admin != AdminState::Disabled;
        let newest_timeline = nodes
            .iter()
            .filter(|node| is_in_service(node))
            .filter_map(|node| node.replication)
            .map(|replication| replication.timeline)
            .chain(newest_saved_timeline(nodes, saved))
            .max()
            .unwrap_or_default();

        let mut primaries = Vec::new();
        let mut has_outdated_primary = false;
        for (position, node) in nodes.iter().enumerate() {
            let Some(replication) = node.replication else { continue };
            let is_healthy_primary = is_in_service(node) && replication.is_primary() && is_healthy(node);
            if !is_healthy_primary {
                continue;
            }

            if replication.timeline < newest_timeline {
                has_outdated_primary = true;
            } else if !node.has_left() {
                // An instance that has left DNS is not checked any more, so its last role may be outdated.
                primaries.push(position);
            }
        }

        let mut roles = Self {
            newest: newest_timeline,
            reported: reported_timelines(nodes),
            primaries: Self::resolve_primary_conflict(primaries, nodes),
            is_split: has_outdated_primary,
            headless_since: None,
            lag_max: check.lag_max,
            behind: BTreeMap::new(),
        };

        let has_primary = roles
            .primary_position()
            .is_some_and(|position| nodes[position].is_enabled_with_address());
        if !has_primary && let Some(previous) = previous {
            roles.headless_since = previous.primary_lost_at(now);
        }

        if pool.cut_lagging_after.is_some() {
            roles.behind = roles.lagging_replicas(nodes, previous, now);
        }
        Some(roles)
    }

    /// Returns when a pool that had these roles, and has no primary `now`, lost its primary. Returns `None` if the pool
    /// has never had a primary.
    fn primary_lost_at(&self, now: Instant) -> Option<Instant> {
        let had_primary = !self.primaries.is_empty();
        match self.headless_since {
            Some(since) => Some(since),
            None if had_primary => Some(now),
            None => None,
        }
    }

    /// Returns the position of the only enabled primary if there is exactly one, and otherwise all `primaries`. An
    /// operator resolves a conflict of primaries by draining all but one.
    fn resolve_primary_conflict(primaries: Vec<usize>, nodes: &[Arc<NodeView>]) -> Vec<usize> {
        let is_enabled = |position: &usize| nodes[*position].state.admin == AdminState::Enabled;
        let enabled: Vec<usize> = primaries.iter().copied().filter(is_enabled).collect();
        if enabled.len() == 1 { enabled } else { primaries }
    }

    /// Returns the replicas whose connections are closed because of their lag, with the time since which they lag.
    fn lagging_replicas(
        &self,
        nodes: &[Arc<NodeView>],
        previous: Option<&Self>,
        now: Instant,
    ) -> BTreeMap<NodeKey, Instant> {
        // Connections are closed only if a better server is available.
        let is_better = |node: &Arc<NodeView>| matches!(self.rank_for_reads(node), NodeRank::Usable | NodeRank::Backup);
        if !nodes.iter().any(is_better) {
            return BTreeMap::new();
        }

        let mut lagging = BTreeMap::new();
        for node in nodes {
            let is_replica = node.replication.is_some_and(|replication| !replication.is_primary());
            if is_healthy(node) && is_replica && !self.is_within_lag(node) {
                let since = previous.and_then(|previous| previous.behind.get(&node.key));
                lagging.insert(node.key, since.copied().unwrap_or(now));
            }
        }
        lagging
    }

    /// Returns the position of the primary in the pool; `None` if there is no primary, or if several servers claim to
    /// be it.
    pub(super) fn primary_position(&self) -> Option<usize> {
        if let [primary] = self.primaries[..] {
            Some(primary)
        } else {
            None
        }
    }

    /// Returns whether a PostgreSQL server is a replica within the maximum lag.
    pub(super) fn is_within_lag(&self, node: &NodeView) -> bool {
        let Some(ReplicationState {
            role: PostgresRole::Replica { lag_ms: Some(lag_ms) },
            timeline,
        }) = node.replication
        else {
            return false;
        };
        // A replica may report its new timeline late, so an earlier one matters only if a primary on an earlier
        // timeline exists.
        Duration::from_millis(lag_ms.into()) <= self.lag_max && (timeline == self.newest || !self.is_split)
    }

    /// Returns the priority of a node for read-only clients: replicas within the maximum lag, then the primary, then
    /// other replicas. A server that wrongly claims to be the primary is excluded, because clients of read listeners
    /// may write.
    pub(super) fn rank_for_reads(&self, node: &NodeView) -> NodeRank {
        let is_primary = node.replication.is_some_and(ReplicationState::is_primary);
        match node_rank(node) {
            _ if is_primary && self.is_doubtful_primary(node) => NodeRank::Excluded,
            NodeRank::Usable if is_primary => NodeRank::Backup,
            NodeRank::Usable | NodeRank::Backup if !is_primary && !self.is_within_lag(node) => NodeRank::OutOfReach,
            rank => rank,
        }
    }

    /// Returns whether a server's report that it is the PostgreSQL primary is false or doubtful.
    fn is_doubtful_primary(&self, node: &NodeView) -> bool {
        self.primaries.len() > 1
            || node
                .replication
                .is_none_or(|replication| replication.timeline < self.newest)
    }

    /// Returns whether a PostgreSQL server certainly takes no writes any more: it reports so, or another one was
    /// promoted since. A server that does not respond may still be the primary. If several primaries are on one
    /// timeline, it is unknown which is right, so their existing connections stay open.
    pub(super) fn is_demoted(&self, node: &NodeView) -> bool {
        node.replication
            .is_some_and(|replication| !replication.is_primary() || replication.timeline < self.newest)
    }

    /// Returns the machine-readable reason why a node's own role speaks against it for clients of this role.
    pub(super) fn rank_reason(&self, node: &NodeView, role: ListenerRole) -> Option<&'static str> {
        let Some(replication) = node.replication else {
            return Some("role_unknown");
        };
        match (replication.is_primary(), role) {
            (true, _) if replication.timeline < self.newest => Some("old_timeline"),
            (true, _) if self.primaries.len() > 1 => Some("rival_primaries"),
            (false, ListenerRole::Writer) => Some("replica"),
            (true, ListenerRole::Reader) => Some("primary"),
            (false, ListenerRole::Reader) if !self.is_within_lag(node) => Some("behind"),
            (true, ListenerRole::Writer) | (false, ListenerRole::Reader) => None,
        }
    }
}

pub(super) fn is_healthy(node: &NodeView) -> bool {
    matches!(node.state.verdict, Verdict::Up | Verdict::Degraded)
}
