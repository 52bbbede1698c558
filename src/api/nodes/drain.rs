//! Draining of nodes.

use std::time::Duration;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::Uri;
use axum::response::{IntoResponse, Response};
use evenkeel_cluster::catalog::{CatalogChange, CatalogSource};
use evenkeel_cluster::drains::PeerDrain;
use evenkeel_core::model::{DrainProgress, NodeId, PeerId};
use evenkeel_core::settings::parse_duration;
use evenkeel_core::sys;
use evenkeel_core::view::View;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::api::operation::error::ApiError;
use crate::api::operation::list::QueryParams;
use crate::api::operation::values::{rfc3339_from_ms, whole_ms};
use crate::api::operation::write::{WriteHeaders, parse_optional_body};
use crate::api::peers::dead_peers;
use crate::peer::Handles;

#[derive(Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Drain")]
pub(crate) struct DrainRequest {
    /// Time for active requests to finish, such as `30s`; then their connections are closed. Default: no limit.
    #[serde(default)]
    timeout: Option<String>,
}

/// `POST /api/v1/nodes/{node}/drain`: drains a node.
pub(crate) async fn drain(
    State(handles): State<Handles>,
    Path(id): Path<String>,
    uri: Uri,
    headers: WriteHeaders,
    bytes: Bytes,
) -> Result<Response, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    let DrainRequest { timeout } = parse_optional_body(&bytes)?;
    let timeout_ms = timeout.map(|text| parse_timeout(&text)).transpose()?.map(whole_ms);
    let node = parse_node_id(&handles, &id)?;
    let mut written = headers.write(&handles, CatalogChange::Drain { node: node.clone(), timeout_ms }).await?;
    // This check follows the write, because other requests may drain other nodes of the pool at the same time.
    written.warnings.extend(outage_warning(&handles.view.load(), &node));
    Ok(Json(written).into_response())
}

/// Returns a warning if the pool that a node belongs to has no usable nodes.
fn outage_warning(view: &View, id: &NodeId) -> Option<String> {
    let (pool, _) = view.node(id)?;
    let has_usable_node = pool.nodes.iter().any(|node| node.is_usable());
    let name = &pool.pool.name;
    (!has_usable_node).then(|| format!("Pool {name} has no usable node left. {}", view.outage_handling(pool)))
}

/// `POST /api/v1/nodes/{node}/undrain`: lets a drained node get requests again.
pub(crate) async fn undrain(
    State(handles): State<Handles>,
    Path(id): Path<String>,
    uri: Uri,
    headers: WriteHeaders,
) -> Result<Response, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    let change = CatalogChange::Undrain { node: parse_node_id(&handles, &id)? };
    Ok(Json(headers.write(&handles, change).await?).into_response())
}

fn parse_node_id(handles: &Handles, id: &str) -> Result<NodeId, ApiError> {
    let view = handles.view.load();
    let ids = || view.pools().flat_map(|pool| pool.nodes.iter().map(|node| node.node.id.as_str()));
    id.parse().map_err(|_| ApiError::unknown("node", id, ids()))
}

fn parse_timeout(text: &str) -> Result<Duration, ApiError> {
    parse_duration(text, Duration::ZERO, Duration::from_secs(7 * 24 * 3_600))
        .map_err(|why| ApiError::bad_body(format!("Invalid value for \"timeout\": {why}")))
}

/// Describes the progress of a drain: the active requests on each peer, and the peers that are missing. `None` if the
/// node is not being drained.
pub(crate) async fn drain_progress(handles: &Handles, id: &NodeId) -> Option<Value> {
    let applied = handles.catalog.applied();
    let CatalogSource::Committed { body, .. } = &applied.source else { return None };
    let managed = body.managed.nodes.get(id).filter(|node| node.is_draining())?;
    let cut_at = handles.view.load().node(id).and_then(|(_, node)| node.drain_deadline());
    let drains = handles.context().query_drain_states(id).await;
    let missing: Vec<&PeerId> =
        drains.iter().filter(|(_, drain)| drain.left().is_none()).map(|(peer, _)| peer).collect();
    let unreachable: Vec<&PeerId> =
        drains.iter().filter(|(_, drain)| *drain == PeerDrain::NoResponse).map(|(peer, _)| peer).collect();
    let dead = dead_peers(handles);
    let reported = || drains.iter().filter_map(|(peer, drain)| Some((peer, drain.left()?)));
    let by_peer: Vec<Value> = reported()
        .filter(|(_, left)| *left != DrainProgress::default())
        .map(|(peer, left)| json!({ "peer": peer, "in_flight": left.in_flight, "cut": left.cut }))
        .collect();
    let cut_in = cut_at.map(|at| at.saturating_duration_since(sys::now()).as_millis());
    Some(json!({
        "since": rfc3339_from_ms(managed.at_ms),
        "by": managed.by,
        "timeout_ms": managed.drain_timeout_ms,
        "cut_in_ms": cut_in.map(|ms| u64::try_from(ms).unwrap_or(u64::MAX)),
        "in_flight": reported().map(|(_, left)| u64::from(left.in_flight)).sum::<u64>(),
        "cut": reported().map(|(_, left)| left.cut).sum::<u64>(),
        "by_peer": by_peer,
        "dead_peers": missing.iter().filter(|peer| dead.contains(peer)).collect::<Vec<_>>(),
        "missing_peers": missing,
        "unreachable_peers": unreachable,
    }))
}
