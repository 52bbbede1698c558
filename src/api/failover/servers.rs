//! Blacklist of servers to which no node is moved.

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::Uri;
use axum::response::{IntoResponse, Response};
use evenkeel_cluster::catalog::CatalogChange;
use evenkeel_core::sys;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;

use super::{DAYS_30, check_reason, find_server, managed, parse_duration};
use crate::api::operation::error::ApiError;
use crate::api::operation::list::QueryParams;
use crate::api::operation::values::{rfc3339_from_ms, whole_ms};
use crate::api::operation::write::{WriteHeaders, parse_optional_body};
use crate::peer::Handles;

#[derive(Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Blacklist")]
pub(crate) struct BlacklistRequest {
    /// Duration, such as `24h`. Default: until the server is removed from the blacklist.
    #[serde(default)]
    duration: Option<String>,
    #[serde(default)]
    reason: Option<String>,
}

/// `POST /api/v1/servers/{server}/blacklist`: adds a server to the blacklist, so that no node is moved to it.
pub(crate) async fn blacklist(
    State(handles): State<Handles>,
    Path(id): Path<String>,
    uri: Uri,
    headers: WriteHeaders,
    bytes: Bytes,
) -> Result<Response, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    let BlacklistRequest { duration, reason } = parse_optional_body(&bytes)?;
    let duration = parse_duration(duration, DAYS_30)?;
    let change = CatalogChange::Blacklist {
        server: find_server(&handles, &id)?,
        duration_ms: duration.map(whole_ms),
        reason: check_reason("reason", reason)?,
    };
    Ok(Json(headers.write(&handles, change).await?).into_response())
}

/// `DELETE /api/v1/servers/{server}/blacklist`: removes a server from the blacklist.
pub(crate) async fn unblacklist(
    State(handles): State<Handles>,
    Path(id): Path<String>,
    uri: Uri,
    headers: WriteHeaders,
) -> Result<Response, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    let change = CatalogChange::Unblacklist { server: find_server(&handles, &id)? };
    Ok(Json(headers.write(&handles, change).await?).into_response())
}

/// `GET /api/v1/servers/{server}/blacklist`: returns whether a server is on the blacklist, and why.
pub(crate) async fn blacklist_status(
    State(handles): State<Handles>,
    Path(id): Path<String>,
    uri: Uri,
) -> Result<Response, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    let server = find_server(&handles, &id)?;
    let applied = handles.catalog.applied();
    let now_ms = sys::wall_now_ms();
    let entry = managed(&applied).and_then(|managed| managed.servers.get(&server));
    let entry = entry.filter(|entry| entry.is_blacklisted(now_ms));
    let shown = json!({
        "server": server,
        "blacklisted": entry.is_some(),
        "until": entry.and_then(|entry| entry.blacklisted_until_ms).map(rfc3339_from_ms),
        "reason": entry.map(|entry| &entry.reason),
        "by": entry.map(|entry| &entry.by),
        "since": entry.map(|entry| rfc3339_from_ms(entry.at_ms)),
    });
    Ok(Json(shown).into_response())
}
