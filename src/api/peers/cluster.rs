//! Summary of the cluster as this peer sees it.

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use axum::response::{IntoResponse, Response};
use evenkeel_cluster::gossip::GossipCounts;
use evenkeel_core::model::{ClusterName, Health, NodeId, PeerId, PeerState, Preset};
use evenkeel_core::sys;
use evenkeel_core::view::View;
use schemars::JsonSchema;
use serde::Serialize;

use crate::api::nodes::counts::VerdictCounts;
use crate::api::operation::error::ApiError;
use crate::api::operation::list::QueryParams;
use crate::api::operation::values::rfc3339;
use crate::api::peers;
use crate::peer::Handles;

/// Maximum number of nodes listed under `disagreements`; the others are only counted.
const DISAGREEMENTS_MAX: usize = 100;

/// `GET /api/v1/cluster`: returns an overview of the cluster, as this peer sees it.
pub(crate) async fn get(State(handles): State<Handles>, uri: Uri) -> Result<Response, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    Ok(Json(ClusterResponse::from_handles(&handles)).into_response())
}

#[derive(JsonSchema, Serialize)]
#[schemars(rename = "Cluster")]
pub(crate) struct ClusterResponse {
    /// `null` if the peer runs alone and no other peer can join.
    name: Option<ClusterName>,
    preset: Option<Preset>,
    /// The peer that responds.
    peer: PeerId,
    peers: PeerCounts,
    /// Peers whose health votes do not count, because they contradict most other peers.
    doubtful: Vec<PeerId>,
    nodes: VerdictCounts,
    /// Nodes on which the current votes of the peers differ.
    disagreements: Vec<VoteDisagreement>,
    disagreements_unlisted: usize,
    gossip: Option<GossipResponse>,
    as_of: String,
    missing_peers: Vec<PeerId>,
}

#[derive(Default, JsonSchema, Serialize)]
#[schemars(rename = "PeerTally")]
pub(crate) struct PeerCounts {
    total: usize,
    alive: usize,
    suspect: usize,
    dead: usize,
    refused: usize,
}

#[derive(JsonSchema, Serialize)]
#[schemars(rename = "Disagreement")]
struct VoteDisagreement {
    node: NodeId,
    up: Vec<PeerId>,
    degraded: Vec<PeerId>,
    down: Vec<PeerId>,
}

/// Gossip traffic of this peer.
#[derive(JsonSchema, Serialize)]
#[schemars(rename = "GossipCost")]
struct GossipResponse {
    messages_sent_total: u64,
    sent_bytes_total: u64,
    messages_received_total: u64,
    received_bytes_total: u64,
    rounds_over_budget_total: u64,
    unreadable_total: u64,
    refused_total: u64,
    left_out_total: u64,
    values_unreadable_total: u64,
    peers_refused_total: u64,
}

impl ClusterResponse {
    pub(crate) fn from_handles(handles: &Handles) -> Self {
        let view = handles.view.load();
        let peers = PeerCounts::from_handles(handles);
        let nodes = view.pools().flat_map(|pool| &pool.nodes);
        let mut disagreements: Vec<VoteDisagreement> =
            nodes.filter_map(|node| VoteDisagreement::from_votes(&view, &node.node.id)).collect();
        let disagreements_unlisted = disagreements.len().saturating_sub(DISAGREEMENTS_MAX);
        disagreements.truncate(DISAGREEMENTS_MAX);
        let cluster = handles.cluster.as_ref();
        Self {
            name: cluster.map(|cluster| cluster.name.clone()),
            preset: cluster.map(|cluster| cluster.preset),
            peer: handles.id.clone(),
            peers,
            doubtful: view.doubtful(),
            nodes: VerdictCounts::from_nodes(view.pools().flat_map(|pool| &pool.nodes)),
            disagreements,
            disagreements_unlisted,
            gossip: cluster.map(|cluster| GossipResponse::from_counters(&cluster.gossip.read())),
            as_of: rfc3339(sys::wall_now()),
            missing_peers: peers::dead_peers(handles),
        }
    }
}

impl PeerCounts {
    pub(crate) fn from_handles(handles: &Handles) -> Self {
        let mut tally = Self::default();
        for peer in peers::all_peers(handles) {
            tally.total += usize::from(peer.state() != PeerState::Refused);
            *match peer.state() {
                PeerState::Alive => &mut tally.alive,
                PeerState::Suspect => &mut tally.suspect,
                PeerState::Dead => &mut tally.dead,
                PeerState::Refused => &mut tally.refused,
            } += 1;
        }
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
            let those = opinions.iter().filter(|opinion| opinion.fresh && opinion.heard.vote == Some(vote));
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
