//! Summary of the cluster as this peer sees it.

use evenkeel_cluster::gossip::GossipCounts;
use evenkeel_core::model::{ClusterName, Health, NodeId, PeerId, PeerState, Preset};
use evenkeel_core::view::View;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::all_peers;
use crate::api::nodes::counts::VerdictCounts;
use crate::api::operation::{ApiError, ApiRoute, Call, Open, Operation, now_rfc3339};
use crate::peer::Handles;

/// Maximum number of nodes listed under `disagreements`; the others are only counted.
const DISAGREEMENTS_MAX: usize = 100;

#[derive(Deserialize, JsonSchema, Serialize)]
pub(crate) struct GetCluster {}

impl Operation for GetCluster {
    const ROUTE: ApiRoute = ApiRoute::get("/api/v1/cluster", "Get an overview of the cluster");
    type Response = ClusterResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        Ok(ClusterResponse::from_handles(&call.handles))
    }
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "Cluster")]
pub(crate) struct ClusterResponse {
    /// `null` if the peer runs alone and no other peer can join.
    pub(crate) name: Option<ClusterName>,
    pub(crate) preset: Option<Open<Preset>>,
    /// The peer that responds.
    pub(crate) peer: PeerId,
    pub(crate) peers: PeerCounts,
    /// Peers whose health votes do not count, because they contradict most other peers.
    pub(crate) doubtful: Vec<PeerId>,
    pub(crate) nodes: VerdictCounts,
    /// Nodes on which the current votes of the peers differ.
    pub(crate) disagreements: Vec<VoteDisagreement>,
    pub(crate) disagreements_unlisted: usize,
    pub(crate) gossip: Option<GossipResponse>,
    pub(crate) as_of: String,
    pub(crate) missing_peers: Vec<PeerId>,
}

#[derive(Clone, Debug, Default, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "PeerTally")]
pub(crate) struct PeerCounts {
    pub(crate) total: usize,
    pub(crate) alive: usize,
    pub(crate) suspect: usize,
    pub(crate) dead: usize,
    pub(crate) refused: usize,
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "Disagreement")]
pub(crate) struct VoteDisagreement {
    pub(crate) node: NodeId,
    pub(crate) up: Vec<PeerId>,
    pub(crate) degraded: Vec<PeerId>,
    pub(crate) down: Vec<PeerId>,
}

/// Gossip traffic of this peer.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "GossipCost")]
pub(crate) struct GossipResponse {
    pub(crate) messages_sent_total: u64,
    pub(crate) sent_bytes_total: u64,
    pub(crate) messages_received_total: u64,
    pub(crate) received_bytes_total: u64,
    pub(crate) rounds_over_budget_total: u64,
    pub(crate) unreadable_total: u64,
    pub(crate) refused_total: u64,
    pub(crate) left_out_total: u64,
    pub(crate) values_unreadable_total: u64,
    pub(crate) peers_refused_total: u64,
}

impl ClusterResponse {
    pub(crate) fn from_handles(handles: &Handles) -> Self {
        let view = handles.view.load();
        let peers = PeerCounts::from_handles(handles);

        let nodes = view.pools().flat_map(|pool| &pool.nodes);
        let mut disagreements: Vec<VoteDisagreement> = nodes
            .filter_map(|node| VoteDisagreement::from_votes(&view, &node.settings().id))
            .collect();
        let disagreements_unlisted = disagreements.len().saturating_sub(DISAGREEMENTS_MAX);
        disagreements.truncate(DISAGREEMENTS_MAX);

        let cluster = handles.cluster.as_ref();
        Self {
            name: cluster.map(|cluster| cluster.name.clone()),
            preset: cluster.map(|cluster| cluster.preset.into()),
            peer: handles.id.clone(),
            peers,
            doubtful: view.doubtful(),
            nodes: VerdictCounts::from_nodes(view.pools().flat_map(|pool| &pool.nodes)),
            disagreements,
            disagreements_unlisted,
            gossip: cluster.map(|cluster| GossipResponse::from_counters(&cluster.gossip.read())),
            as_of: now_rfc3339(),
            missing_peers: handles.dead_peers(),
        }
    }
}

impl PeerCounts {
    pub(crate) fn from_handles(handles: &Handles) -> Self {
        let mut tally = Self::default();
        for state in all_peers(handles).iter().filter_map(|peer| peer.state.known()) {
            match state {
                PeerState::Alive => tally.alive += 1,
                PeerState::Suspect => tally.suspect += 1,
                PeerState::Dead => tally.dead += 1,
                PeerState::Refused => tally.refused += 1,
            }
        }

        tally.total = tally.alive + tally.suspect + tally.dead;
        tally
    }

    pub(crate) fn by_state(&self) -> [(PeerState, usize); 4] {
        [
            (PeerState::Alive, self.alive),
            (PeerState::Suspect, self.suspect),
            (PeerState::Dead, self.dead),
            (PeerState::Refused, self.refused),
        ]
    }
}

impl VoteDisagreement {
    /// Returns the votes of the peers on a node; `None` if all current votes agree.
    fn from_votes(view: &View, node: &NodeId) -> Option<Self> {
        let opinions = view.opinions(node)?;
        let peers_with = |vote: Health| -> Vec<PeerId> {
            let those = opinions
                .iter()
                .filter(|opinion| opinion.fresh && opinion.heard.vote == Some(vote));
            those.map(|opinion| opinion.peer.clone()).collect()
        };
        let disagreement = Self {
            node: node.clone(),
            up: peers_with(Health::Up),
            degraded: peers_with(Health::Degraded),
            down: peers_with(Health::Down),
        };

        let camps = [&disagreement.up, &disagreement.degraded, &disagreement.down];
        (camps.iter().filter(|camp| !camp.is_empty()).count() > 1).then_some(disagreement)
    }
}

impl GossipResponse {
    fn from_counters(counted: &GossipCounts) -> Self {
        Self {
            messages_sent_total: counted.messages_sent,
            sent_bytes_total: counted.bytes_sent,
            messages_received_total: counted.messages_received,
            received_bytes_total: counted.bytes_received,
            rounds_over_budget_total: counted.over_budget,
            unreadable_total: counted.unreadable,
            refused_total: counted.refused,
            left_out_total: counted.left_out,
            values_unreadable_total: counted.values_unreadable,
            peers_refused_total: counted.peers_refused,
        }
    }
}
