//! The bans of clients: their list, and the requests that add and remove one.

#[cfg(feature = "cli")]
pub(crate) mod command;

use std::time::Duration;

use axum::http::StatusCode;
use evenkeel_control::limits::{Ban, BanError};
use evenkeel_core::model::Cidr;
use evenkeel_core::model::bounds::BAN_MAX;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::operation::{
    ApiError, ApiRoute, Call, Endpoint, ListResponse, Operation, Operator, check_reason, endpoints_of,
    parse_duration_field, rfc3339_from_ms,
};
use crate::peer::Handles;

pub(crate) fn endpoints() -> Vec<Endpoint> {
    endpoints_of![ListBans, AddBan, RemoveBan]
}

const DURATION_DEFAULT: Duration = Duration::from_secs(3_600);

/// A client whose requests and connections all peers reject.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "Ban")]
pub(crate) struct BanResponse {
    /// An address, or a range of addresses.
    pub(crate) client: String,
    pub(crate) since: String,
    pub(crate) until: String,
    /// The route whose limit the client has exceeded, or who has added the ban and why.
    pub(crate) reason: String,
}

impl From<Ban> for BanResponse {
    fn from(
        Ban {
            client,
            since_ms,
            until_ms,
            reason,
            ..
        }: Ban,
    ) -> Self {
        Self {
            client: client.to_string(),
            since: rfc3339_from_ms(since_ms),
            until: rfc3339_from_ms(until_ms),
            reason,
        }
    }
}

#[derive(Deserialize, JsonSchema, Serialize)]
struct ListBans {}

impl Operation for ListBans {
    const ROUTE: ApiRoute = ApiRoute::list("/api/v1/bans", "List banned clients");
    type Response = ListResponse<BanResponse>;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        Ok(call.paginate(
            call.handles.limits.bans(),
            |ban| ban.client.to_string(),
            BanResponse::from,
        ))
    }
}

/// A new ban.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
#[serde(deny_unknown_fields)]
#[schemars(rename = "BanRequest")]
struct AddBan {
    /// An address, or a range such as 203.0.113.0/24.
    #[schemars(with = "String")]
    client: Cidr,
    /// Duration of the ban, from 1s to 30d; default: 1h.
    #[cfg_attr(feature = "cli", arg(long = "for"))]
    duration: Option<String>,
    /// Reason, which the list of bans shows.
    #[cfg_attr(feature = "cli", arg(long, value_name = "TEXT"))]
    reason: Option<String>,
}

impl Operation for AddBan {
    const ROUTE: ApiRoute = ApiRoute::post("/api/v1/bans", Operator, "Ban a client at all peers");
    type Response = BanResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let by = call.author()?;
        let client = self.client;
        let duration = parse_duration_field("duration", self.duration.as_deref(), Duration::from_secs(1)..=BAN_MAX)?;
        let duration = duration.unwrap_or(DURATION_DEFAULT);
        let reason = format!("added by {}: {}", by.as_str(), check_reason(self.reason)?);
        let ban = call
            .handles
            .limits
            .ban(client, duration, reason.trim_end_matches(": ").to_owned());
        let ban = ban.map_err(|error| to_api_error(&format!("Cannot ban {client}"), error))?;
        tracing::info!(by = by.as_str(), %client, seconds = duration.as_secs(), "Banned a client");
        confirm(ban, &call.handles).await
    }
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
struct RemoveBan {
    /// The banned address, or a range such as 203.0.113.0/24.
    #[schemars(with = "String", example = &"203.0.113.7")]
    client: Cidr,
}

impl Operation for RemoveBan {
    const ROUTE: ApiRoute = ApiRoute::delete("/api/v1/bans", Operator, "End the ban of a client at all peers");
    type Response = BanResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let client = self.client;
        let by = call.author()?;
        let ban = call.handles.limits.remove_ban(client);
        let ban = ban.map_err(|error| to_api_error(&format!("Cannot remove the ban of {client}"), error))?;
        tracing::info!(by = by.as_str(), %client, "Removed the ban of a client");
        confirm(ban, &call.handles).await
    }
}

/// Responds with a ban when its change is on the disk of this peer.
async fn confirm(ban: Ban, handles: &Handles) -> Result<BanResponse, ApiError> {
    let unsaved = handles
        .limits
        .save()
        .await
        .err()
        .map(|error| (handles.id.clone(), error));
    ApiError::unless_saved(&unsaved.into_iter().collect())?;
    Ok(ban.into())
}

fn to_api_error(action: &str, error: BanError) -> ApiError {
    let (status, code, hint) = match error {
        BanError::Protected => (
            StatusCode::CONFLICT,
            "address_protected",
            "Ban a narrower range, or use a route with then.refuse.",
        ),
        BanError::NotBanned | BanError::Within(_) => (
            StatusCode::NOT_FOUND,
            "not_banned",
            "`evenkeel bans` or GET /api/v1/bans lists the bans.",
        ),
    };
    ApiError::new(status, code, format!("{action}: {error}"), hint)
}
