//! Explains why a node gets a request and others do not. Uses the same tiers, regions and exclusions as a pick.

use std::sync::Arc;

use super::node_view::NodeView;
use super::pick::{AttemptedNodes, PickRequest, UnavailableError};
use super::snapshot::{PeerObservation, PoolView, View};
use super::tiers::NodeRank;
use crate::model::{AdminState, Health, ListenerRole, NodeId, PeerId, RegionName, Verdict};
use crate::sys::Rng;

/// Maximum number of peers that the reason for a verdict names.
const PEERS_NAMED_MAX: usize = 5;

/// Reason why a node is not among those that are picked first.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct RankReason {
    /// Machine-readable reason, such as `draining`.
    pub reason: &'static str,
    /// Peers whose evidence supports the reason; empty if it does not rest on evidence.
    pub by: Vec<PeerId>,
}

/// Rank of one node in a pick, with the reasons for it.
#[derive(Clone, Debug)]
pub struct RankedNode<'v> {
    /// The node that has this rank.
    pub node: &'v NodeView,
    /// Region of the node.
    pub region: &'v RegionName,
    /// Priority of the node.
    pub rank: NodeRank,
    /// Reasons that speak against the node.
    pub against: Vec<RankReason>,
}

impl View {
    /// Returns the reason for the verdict on a node of this pool, for people: the last result of this peer's checks or,
    /// if that does not support the verdict, the names of peers whose checks do.
    pub fn verdict_reason(&self, pool: &PoolView, node: &NodeView) -> String {
        let supports = |vote: Option<Health>| vote.map(Verdict::from) == Some(node.state.verdict);
        if supports(node.observation.vote) {
            return node.observation.last_result.clone();
        }

        let reports = node
            .reports_from(pool.observers.counting)
            .filter(|(_, report)| supports(report.vote));
        let peers = reports
            .filter_map(|(slot, _)| self.observers.get(slot))
            .take(PEERS_NAMED_MAX);
        let names: Vec<&str> = peers.map(|observer| observer.id.as_str()).collect();
        if names.is_empty() {
            return node.observation.last_result.clone();
        }
        format!("according to the health checks of {}", names.join(", "))
    }

    /// Simulates the picks for a request and for its first retry, without side effects: no region's demand or capacity
    /// is used up, and the permits are released again. If nodes or regions take turns, the result is only one of the
    /// possible nodes.
    ///
    /// Returns the node of the first attempt and the result of the pick for the retry. The outer error means that even
    /// the first attempt gets no node. `is_suitable` returns whether the retry may be sent to a node.
    pub fn rehearse_with_retry(
        &self,
        request: &PickRequest<'_>,
        is_suitable: impl FnOnce(&NodeView) -> bool,
        rng: &mut Rng,
    ) -> Result<(NodeId, Result<NodeId, UnavailableError>), UnavailableError> {
        let rehearsal = Self {
            regions: Arc::new(self.regions.with_separate_counters()),
            ..self.clone()
        };
        let first = rehearsal.pick_node(request, &AttemptedNodes::default(), rng)?;

        let mut attempted = AttemptedNodes::default();
        attempted.add(&first);
        let retry = rehearsal.pick_node(request, &attempted, rng).and_then(|second| {
            if is_suitable(second.node()) {
                Ok(second.node().settings().id.clone())
            } else {
                Err(UnavailableError::NoNode)
            }
        });
        Ok((first.node().settings().id.clone(), retry))
    }

    /// Returns every node of a pool with its rank in picks for the clients of a listener with this role.
    pub fn rank_nodes<'v>(&'v self, pool: &'v PoolView, role: Option<ListenerRole>) -> Vec<RankedNode<'v>> {
        let ranked = |node: &'v Arc<NodeView>| {
            let (rank, role_reason) = pool.rank_and_reason_for_role(node, role);
            let mut against = self.rank_reasons(node);
            if let Some(reason) = role_reason {
                let by = self.peers_confirming_role(node);
                against.push(RankReason { reason, by });
            }

            RankedNode {
                region: self.region_for_picks(node),
                rank,
                against,
                node,
            }
        };
        pool.nodes.iter().map(ranked).collect()
    }

    /// Returns everything in a pool to which clients can connect, with its rank for new clients: each node, or each
    /// instance behind its host name.
    pub fn rank_instances<'v>(&'v self, pool: &'v PoolView) -> Vec<RankedNode<'v>> {
        let ranked = |node: &'v Arc<NodeView>| {
            let region = self.region_for_picks(node);
            RankedNode {
                region,
                rank: node.rank(),
                against: self.rank_reasons(node),
                node,
            }
        };
        pool.instances.current().map(ranked).collect()
    }

    /// Returns the peers whose reports agree with the role that a PostgreSQL server currently counts as having.
    fn peers_confirming_role(&self, node: &NodeView) -> Vec<PeerId> {
        let opinions = self.opinions(&node.settings().id).unwrap_or_default();
        let same = |opinion: &PeerObservation| match (opinion.heard.replication, node.replication) {
            (Some(reported), Some(current)) => {
                (reported.is_primary(), reported.timeline) == (current.is_primary(), current.timeline)
            }
            _ => false,
        };
        opinions.into_iter().filter(same).map(|opinion| opinion.peer).collect()
    }

    /// Returns the regions in the order in which they are searched for a node; empty if regions make no difference.
    /// Leaves out regions that `round_robin` and `weighted` choose, because those cannot be predicted.
    pub fn region_order<'v>(&'v self, request: &PickRequest<'v>) -> Vec<&'v RegionName> {
        if request.role == Some(ListenerRole::Writer) {
            return Vec::new();
        }
        let pool = self.pool(request.pool).map(|pool| pool.for_role(request.role));
        let Some(pool) = pool.filter(|pool| pool.has_regions_for(request)) else {
            return Vec::new();
        };

        let mut candidates: Vec<&RegionName> = Vec::new();
        if let Some(choice) = request.regions {
            candidates.extend(choice.prefer.iter());
        }
        let is_strict = request.regions.is_some_and(|choice| choice.strict);
        if !is_strict {
            candidates.extend(pool.region_order(self.regions(), request));
        }

        // A region that has lost its requests gets only those that have no other choice.
        if !is_strict || candidates.iter().any(|name| !pool.live.is_region_moved(name)) {
            candidates.retain(|name| !pool.live.is_region_moved(name));
        }

        let mut order = Vec::new();
        for name in candidates {
            if !order.contains(&name) {
                order.push(name);
            }
        }
        order
    }

    /// Returns the reasons why a node is not among those that are picked first, each with the peers that observed it.
    fn rank_reasons(&self, node: &NodeView) -> Vec<RankReason> {
        let mut reasons = Vec::new();
        let mut add = |reason, by| reasons.push(RankReason { reason, by });
        let this_peer = || vec![self.members().own().id.clone()];

        match node.state.admin {
            AdminState::Enabled => {}
            AdminState::Draining { .. } => add("draining", Vec::new()),
            AdminState::Disabled => add("disabled", Vec::new()),
        }
        let region = self.region_for_picks(node);
        if self.regions().shifts().iter().any(|shift| shift.region == *region) {
            add("region_shifted", Vec::new());
        }

        if node.addresses.is_empty() {
            let reason = match node.settings().address.literal() {
                None => "name_leads_nowhere",
                Some(_) if node.live.is_address_unconfirmed() => "container_unconfirmed",
                Some(_) => "container_gone",
            };
            add(reason, this_peer());
        }

        match node.state.verdict {
            Verdict::Up => {}
            Verdict::Degraded => add("degraded", self.peers_voting(node, Health::Degraded)),
            Verdict::Down => add("down", self.peers_voting(node, Health::Down)),
            Verdict::Unknown => add("unknown", Vec::new()),
        }

        for reason in self.local_reasons(node) {
            add(reason, this_peer());
        }
        reasons
    }

    /// Returns the reasons against a node that come from the checks, connections and requests of this peer.
    fn local_reasons(&self, node: &NodeView) -> Vec<&'static str> {
        let mut reasons = Vec::new();
        if node.is_usable() && node.is_out_of_reach() {
            reasons.push("out_of_reach");
        }
        if node.live.lacks_trunk() {
            reasons.push("no_path");
        }
        if node.live.is_silent() || node.live.is_hanging() {
            reasons.push("not_responding");
        } else if node.live.is_suspect() || node.live.awaits_report() {
            reasons.push("connection_failed");
        }
        if node.live.is_excluded() {
            reasons.push("requests_failed");
        }

        let Some((pool, _)) = self.node_by_key(node.key) else {
            return reasons;
        };
        if pool.live.is_region_moved(self.region_for_picks(node)) && !node.settings().backup {
            reasons.push("region_failing");
        }
        let is_avoided = |instance: &NodeView| {
            instance.state.verdict == Verdict::Down || instance.is_out_of_reach() || instance.live.is_avoided()
        };
        if pool.instances.behind(node).any(is_avoided) {
            reasons.push("some_addresses_avoided");
        }
        if pool.instances.of(node).all(NodeView::is_full) {
            reasons.push("full");
        }
        reasons
    }

    /// Returns the peers that have this vote on the node, without those whose reports are stale or doubtful.
    fn peers_voting(&self, node: &NodeView, vote: Health) -> Vec<PeerId> {
        let opinions = self.opinions_on(node.key).unwrap_or_default();
        opinions
            .into_iter()
            .filter(|opinion| opinion.fresh && !opinion.doubtful)
            .filter(|opinion| opinion.heard.vote == Some(vote))
            .map(|opinion| opinion.peer)
            .collect()
    }
}
