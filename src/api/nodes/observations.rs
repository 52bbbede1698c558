//! The reports of each peer about a node.

use evenkeel_core::model::{Health, NodeId, Observation, PeerId};
use evenkeel_core::view::{NodeView, PeerObservation};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::operation::{ApiError, ApiRoute, Call, ListResponse, Operation, find_node, to_ms};

#[derive(Deserialize, JsonSchema)]
pub(super) struct ListObservations {
    node: String,
}

impl Operation for ListObservations {
    const ROUTE: ApiRoute = ApiRoute::list(
        "/api/v1/nodes/{node}/observations",
        "List what each peer reports about a node",
    );
    type Response = ListResponse<ObservationResponse>;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let view = call.handles.view.load();
        let (_, node) = find_node(&view, &self.node)?;
        let opinions = view.opinions(&node.settings().id).unwrap_or_default();
        let own = &call.handles.id;
        let show = |opinion: &PeerObservation| {
            ObservationResponse::from_opinion(opinion, node, (opinion.peer == *own).then_some(&node.observation))
        };
        Ok(call.paginate(&opinions, |opinion| opinion.peer.to_string(), show))
    }
}

/// Report of one peer about a node. `last_result`, `checks_total` and `streak` are known only for the peer that
/// responds.
#[derive(JsonSchema, Serialize)]
#[schemars(rename = "Observation")]
pub(crate) struct ObservationResponse {
    observer: PeerId,
    node: NodeId,
    vote: Option<Health>,
    reached_before: bool,
    /// True if the observer avoids the node, whatever other peers report.
    ejected: bool,
    latency_ms: Option<f64>,
    /// The role of a PostgreSQL server, as it told the observer.
    role: Option<&'static str>,
    timeline: Option<u32>,
    replication_lag_ms: Option<u32>,
    /// Active requests and connections of the observer.
    in_flight: u32,
    /// True if the observer is alive and has run its checks recently; otherwise its vote does not count.
    fresh: bool,
    /// True if the observer contradicts most other peers; its vote does not count then.
    doubtful: bool,
    /// True if the observer is in the region of the node, or if no peer is; otherwise its vote does not count. For a
    /// Unix socket, only true for the peer that responds.
    near: bool,
    last_result: Option<String>,
    checks_total: Option<u64>,
    streak: Option<i32>,
}

impl ObservationResponse {
    /// Describes what one peer reports about a node. `local` has further details if that peer is this one.
    fn from_opinion(opinion: &PeerObservation, view: &NodeView, local: Option<&Observation>) -> Self {
        let report = &opinion.heard;
        Self {
            observer: opinion.peer.clone(),
            node: view.settings().id.clone(),
            vote: report.vote,
            reached_before: report.reached_before,
            ejected: report.ejected,
            latency_ms: report.latency.map(to_ms),
            role: report.replication.map(|replication| replication.role.name()),
            timeline: report.replication.map(|replication| replication.timeline),
            replication_lag_ms: report.replication.and_then(|replication| replication.role.lag_ms()),
            in_flight: opinion.in_flight,
            fresh: opinion.fresh,
            doubtful: opinion.doubtful,
            near: opinion.near,
            last_result: local.map(|local| local.last_result.clone()),
            checks_total: local.map(|local| local.checks_total),
            streak: local.map(|local| local.streak),
        }
    }
}
