//! Blacklist of servers to which no node is moved.

use evenkeel_cluster::catalog::{CatalogChange, ManagedServer, WriteReceipt};
use evenkeel_core::model::ServerId;
use evenkeel_core::sys;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{DAYS_30, find_server};
use crate::api::operation::{
    ApiError, ApiRoute, Call, Operation, Operator, check_reason, parse_duration_field, rfc3339_from_ms, whole_ms,
};

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Blacklist")]
pub(crate) struct BlacklistServer {
    /// The server to exclude: the id of a `[[server]]`.
    pub(crate) server: String,
    /// Duration, such as 24h; default: until the server is removed from the blacklist.
    #[cfg_attr(feature = "cli", arg(long = "for", value_name = "TIME"))]
    pub(crate) duration: Option<String>,
    /// Reason, shown to other operators.
    #[cfg_attr(feature = "cli", arg(long, value_name = "TEXT"))]
    pub(crate) reason: Option<String>,
}

impl Operation for BlacklistServer {
    const ROUTE: ApiRoute = ApiRoute::post(
        "/api/v1/servers/{server}/blacklist",
        Operator,
        "Add a server to the blacklist: no node is moved to it",
    )
    .idempotent();
    type Response = WriteReceipt;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let duration_ms = parse_duration_field("duration", self.duration.as_deref(), DAYS_30)?.map(whole_ms);
        let server = find_server(&call.handles, &self.server)?;
        let reason = check_reason(self.reason)?;
        call.write(CatalogChange::Blacklist {
            server,
            duration_ms,
            reason,
        })
        .await
    }
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
pub(super) struct AllowServer {
    /// The server: the id of a `[[server]]`.
    pub(super) server: String,
}

impl Operation for AllowServer {
    const ROUTE: ApiRoute = ApiRoute::delete(
        "/api/v1/servers/{server}/blacklist",
        Operator,
        "Remove a server from the blacklist",
    )
    .idempotent();
    type Response = WriteReceipt;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        call.write(CatalogChange::Unblacklist {
            server: find_server(&call.handles, &self.server)?,
        })
        .await
    }
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct GetBlacklisting {
    server: String,
}

impl Operation for GetBlacklisting {
    const ROUTE: ApiRoute = ApiRoute::get(
        "/api/v1/servers/{server}/blacklist",
        "Get whether a server is on the blacklist",
    );
    type Response = BlacklistStatus;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let server = find_server(&call.handles, &self.server)?;
        let applied = call.handles.catalog.applied();
        let entry = applied.managed().and_then(|managed| managed.servers.get(&server));
        let entry = entry.filter(|entry| entry.is_blacklisted(sys::wall_now_ms()));

        let since = entry.map(|entry| rfc3339_from_ms(entry.at_ms));
        Ok(BlacklistStatus {
            blacklisted: entry.is_some(),
            since,
            entry: BlacklistEntry::new(server, entry),
        })
    }
}

#[derive(JsonSchema, Serialize)]
pub(super) struct BlacklistStatus {
    #[serde(flatten)]
    entry: BlacklistEntry,
    blacklisted: bool,
    since: Option<String>,
}

/// A server. The other fields are `null` if it is not on the blacklist.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
pub(super) struct BlacklistEntry {
    pub(super) server: ServerId,
    /// Also `null` if the entry does not end by itself.
    pub(super) until: Option<String>,
    pub(super) reason: Option<String>,
    pub(super) by: Option<String>,
}

impl BlacklistEntry {
    pub(super) fn new(server: ServerId, entry: Option<&ManagedServer>) -> Self {
        let until = entry.and_then(|entry| entry.blacklisted_until_ms).map(rfc3339_from_ms);
        Self {
            server,
            until,
            reason: entry.map(|entry| entry.reason.clone()),
            by: entry.map(|entry| entry.by.clone()),
        }
    }
}
