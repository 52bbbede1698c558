//! The bans of clients: their list, and the requests that add and remove one.

pub(crate) mod command;

use std::time::Duration;

use axum::Json;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::response::Response;
use evenkeel_control::limits::{Ban, BanError};
use evenkeel_core::model::Cidr;
use evenkeel_core::model::bounds::BAN_MAX;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::failover::{check_reason, parse_duration};
use super::operation::error::ApiError;
use super::operation::list::{PageRequest, QueryParams};
use super::operation::values::rfc3339_from_ms;
use super::operation::write::{WriteHeaders, parse_body};
use crate::peer::Handles;

const DURATION_DEFAULT: Duration = Duration::from_secs(3_600);

/// A client whose requests and connections all peers reject.
#[derive(JsonSchema, Serialize)]
#[schemars(rename = "Ban")]
pub(crate) struct BanResponse {
    /// An address, or a range of addresses.
    client: String,
    since: String,
    until: String,
    /// The route whose limit the client has exceeded, or who has added the ban and why.
    reason: String,
}

impl From<Ban> for BanResponse {
    fn from(Ban { client, since_ms, until_ms, reason, .. }: Ban) -> Self {
        Self { client: client.to_string(), since: rfc3339_from_ms(since_ms), until: rfc3339_from_ms(until_ms), reason }
    }
}

/// A new ban.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct BanRequest {
    /// An address, or a range such as 203.0.113.0/24.
    client: String,
    /// From 1s to 30d. Default: 1h.
    #[serde(default)]
    duration: Option<String>,
    #[serde(default)]
    reason: Option<String>,
}

/// `GET /api/v1/bans`: lists the bans.
pub(crate) async fn list(State(handles): State<Handles>, uri: Uri) -> Result<Response, ApiError> {
    let page = PageRequest::from_params(&QueryParams::from_uri(&uri, &PageRequest::PARAMS)?)?;
    let mut bans: Vec<BanResponse> = handles.limits.bans().into_iter().map(BanResponse::from).collect();
    bans.sort_unstable_by(|a, b| a.client.cmp(&b.client));
    Ok(page.paginate(bans, |ban| &ban.client, |ban| serde_json::json!(ban), &handles))
}

/// `POST /api/v1/bans`: bans a client at all peers.
pub(crate) async fn add(
    State(handles): State<Handles>,
    uri: Uri,
    headers: WriteHeaders,
    body: Bytes,
) -> Result<Json<BanResponse>, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    let by = headers.reject_conditions_and_key()?.into_unconditional_author()?;
    let BanRequest { client, duration, reason } = parse_body(&body)?;
    let client: Cidr =
        client.parse().map_err(|why| ApiError::bad_body(format!("Invalid value for \"client\": {why}")))?;
    let duration = parse_duration(duration, Duration::from_secs(1)..=BAN_MAX)?.unwrap_or(DURATION_DEFAULT);
    let reason = format!("added by {}: {}", by.as_str(), check_reason("reason", reason)?);
    let ban = handles.limits.ban(client, duration, reason.trim_end_matches(": ").to_owned());
    let ban = ban.map_err(|error| to_api_error(&format!("Cannot ban {client}"), error))?;
    tracing::info!(by = by.as_str(), %client, seconds = duration.as_secs(), "Banned a client");
    confirm(ban, &handles).await
}

/// `DELETE /api/v1/bans?client=`: ends a ban at all peers.
pub(crate) async fn remove(
    State(handles): State<Handles>,
    uri: Uri,
    headers: WriteHeaders,
) -> Result<Json<BanResponse>, ApiError> {
    let client = QueryParams::from_uri(&uri, &["client"])?.get("client").and_then(|text| text.parse::<Cidr>().ok());
    let invalid = || ApiError::bad_query("The client is missing or invalid", "Example: ?client=203.0.113.7");
    let (client, by) = (client.ok_or_else(invalid)?, headers.reject_conditions_and_key()?.into_unconditional_author()?);
    let ban = handles.limits.remove_ban(client);
    let ban = ban.map_err(|error| to_api_error(&format!("Cannot remove the ban of {client}"), error))?;
    tracing::info!(by = by.as_str(), %client, "Removed the ban of a client");
    confirm(ban, &handles).await
}

/// Responds with a ban when its change is on the disk of this peer.
async fn confirm(ban: Ban, handles: &Handles) -> Result<Json<BanResponse>, ApiError> {
    let unsaved = handles.limits.save().await.err().map(|error| (handles.id.clone(), error));
    ApiError::unless_saved(&unsaved.into_iter().collect())?;
    Ok(Json(ban.into()))
}

fn to_api_error(action: &str, error: BanError) -> ApiError {
    let (status, code, hint) = match error {
        BanError::Protected => {
            (StatusCode::CONFLICT, "address_protected", "Ban a narrower range, or use a route with then.refuse.")
        }
        BanError::NotBanned | BanError::Within(_) => {
            (StatusCode::NOT_FOUND, "not_banned", "`evenkeel bans` or GET /api/v1/bans lists the bans.")
        }
    };
    ApiError::rejected(status, code, format!("{action}: {error}"), hint)
}
