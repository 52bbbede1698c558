//! Manual health checks.

use axum::Json;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::Uri;
use axum::response::{IntoResponse, Response};
use evenkeel_control::health::{ManualCheckResult, NodeFilter};
use evenkeel_core::model::{NodeId, PeerId, PoolName, RegionName};
use evenkeel_core::sys;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::operation::error::ApiError;
use crate::api::operation::list::QueryParams;
use crate::api::operation::values::rfc3339;
use crate::api::operation::write::parse_optional_body;
use crate::peer::{CheckOrigin, Handles};

/// Value of the parameter `from` that selects all peers which monitor a node.
const EVERY: &str = "every";

#[derive(Default, Deserialize, JsonSchema)]
#[schemars(rename = "ChecksAsked")]
#[serde(deny_unknown_fields)]
pub(crate) struct CheckNodesRequest {
    #[serde(default)]
    node: Option<String>,
    #[serde(default)]
    pool: Option<String>,
    #[serde(default)]
    region: Option<String>,
    #[serde(default)]
    from: Option<String>,
}

#[derive(JsonSchema, Serialize)]
#[schemars(rename = "Checks")]
pub(crate) struct CheckNodesResponse {
    items: Vec<NodeCheckResponse>,
    /// The number of checks that were skipped, because there were too many or no time was left.
    left_out: usize,
    as_of: String,
    missing_peers: Vec<PeerId>,
}

#[derive(JsonSchema, Serialize)]
#[schemars(rename = "CheckDone")]
struct NodeCheckResponse {
    /// The peer that ran the check.
    peer: PeerId,
    #[serde(flatten)]
    row: ManualCheckResult,
}

/// `POST /api/v1/lb/health/check`: checks nodes immediately; the results do not count as votes. The parameters are in
/// the query or in the body.
pub(crate) async fn run(State(handles): State<Handles>, uri: Uri, bytes: Bytes) -> Result<Response, ApiError> {
    let params = QueryParams::from_uri(&uri, &["node", "pool", "region", "from"])?;
    let request: CheckNodesRequest = parse_optional_body(&bytes)?;
    let word = |in_body: Option<String>, name: &str| in_body.or_else(|| params.get(name).map(str::to_owned));
    let view = handles.view.load();
    let node = word(request.node, "node");
    let node = node.map(|id| {
        let ids = || view.pools().flat_map(|pool| pool.nodes.iter().map(|node| node.node.id.as_str()));
        let found = id.parse::<NodeId>().ok().filter(|node| view.node(node).is_some());
        found.ok_or_else(|| ApiError::unknown("node", &id, ids()))
    });
    let pool = word(request.pool, "pool");
    let pool = pool.map(|name| {
        let names = || view.pools().map(|pool| pool.pool.name.as_str());
        let found = name.parse::<PoolName>().ok().filter(|found| view.pool(found).is_some());
        found.ok_or_else(|| ApiError::unknown("pool", &name, names()))
    });
    let region = word(request.region, "region");
    let region = region.map(|name| {
        let regions: Vec<&RegionName> =
            view.pools().flat_map(|pool| &pool.nodes).map(|node| view.region_of(&node.node)).collect();
        let found = name.parse::<RegionName>().ok().filter(|found| regions.contains(&found));
        found.ok_or_else(|| ApiError::unknown("region", &name, regions.iter().map(|region| region.as_str())))
    });
    let from = match word(request.from, "from") {
        None => CheckOrigin::Here,
        Some(word) if word == EVERY => CheckOrigin::Observers,
        Some(id) => {
            let peers = crate::api::peers::peer_states(&handles);
            let found = peers.iter().find(|peer| peer.id.as_str() == id);
            let ids = peers.iter().map(|peer| peer.id.as_str());
            CheckOrigin::Peer(found.ok_or_else(|| ApiError::unknown("peer", &id, ids))?.id.clone())
        }
    };
    let filter =
        NodeFilter { node: node.transpose()?, pool: pool.transpose()?, region: region.transpose()?, observed: false };
    let (found, missing_peers) = handles.check_now(filter, from).await;
    let left_out = found.iter().map(|(_, report)| report.left_out).sum();
    let rows = |(peer, report): (PeerId, evenkeel_control::health::ManualCheckReport)| {
        report.items.into_iter().map(move |row| NodeCheckResponse { peer: peer.clone(), row })
    };
    let items = found.into_iter().flat_map(rows).collect();
    Ok(Json(CheckNodesResponse { items, left_out, as_of: rfc3339(sys::wall_now()), missing_peers }).into_response())
}
