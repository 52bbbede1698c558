//! The reports of each peer about a node.

use axum::extract::{Path, State};
use axum::http::Uri;
use axum::response::Response;
use evenkeel_core::model::{Health, NodeId, Observation, PeerId};
use evenkeel_core::view::{NodeView, PeerObservation};
use schemars::JsonSchema;
use serde::Serialize;

use super::find_node;
use crate::api::operation::error::ApiError;
use crate::api::operation::list::{PageRequest, QueryParams};
use crate::api::operation::values::to_ms;
use crate::peer::Handles;

/// `GET /api/v1/nodes/{node}/observations`: lists the reports of all peers about a node.
pub(crate) async fn list(
    State(handles): State<Handles>,
    Path(id): Path<String>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let params = QueryParams::from_uri(&uri, &PageRequest::PARAMS)?;
    let page = PageRequest::from_params(&params)?;
    let view = handles.view.load();
    let (_, node) = find_node(&view, &id)?;
    let opinions = view.opinions(&node.node.id).unwrap_or_default();
    let own = &handles.id;
    let show = |opinion: &PeerObservation| {
        ObservationResponse::from_opinion(opinion, node, (opinion.peer == *own).then_some(&node.observation))
    };
    Ok(page.paginate(opinions, |opinion| opinion.peer.as_str(), show, &handles))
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
    fn from_opinion(opinion: &PeerObservation, view: &NodeView, own: Option<&Observation>) -> Self {
        let report = &opinion.heard;
        Self {
            observer: opinion.peer.clone(),
            node: view.node.id.clone(),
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
            last_result: own.map(|own| own.last_result.clone()),
            checks_total: own.map(|own| own.checks_total),
            streak: own.map(|own| own.streak),
        }
    }
}
