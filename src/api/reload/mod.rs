//! Reloads of the peer's settings that report their result, which SIGHUP cannot do.

#[cfg(feature = "cli")]
pub(crate) mod command;

use std::time::Duration;

use axum::http::StatusCode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::operation::{Admin, ApiError, ApiRoute, Call, Endpoint, Operation, endpoints_of};

/// Time for the leader to commit the catalog of a settings file that the peer follows.
const CATALOG_TIMEOUT: Duration = Duration::from_secs(5);
/// Error code of a peer that can reload its settings in a moment.
const BUSY_CODE: &str = "reload_busy";

/// The sections that need a restart, or the reason why all or some of the settings were rejected.
pub(crate) type ReloadResult = Result<Vec<&'static str>, String>;

/// A request to reload the settings, which receives the result.
pub(crate) type ReloadRequest = oneshot::Sender<ReloadResult>;

pub(crate) fn endpoints() -> Vec<Endpoint> {
    endpoints_of![Reload]
}

/// The parts of accepted settings that are not in effect yet.
#[derive(Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "Reloaded")]
struct ReloadResponse {
    /// The changed sections that take effect only after a restart.
    needs_restart: Vec<String>,
    /// True if the peer follows its file, and still waits for a leader to commit the catalog of that file.
    catalog_pending: bool,
}

#[derive(Deserialize, JsonSchema, Serialize)]
struct Reload {}

impl Operation for Reload {
    const ROUTE: ApiRoute = ApiRoute::post("/api/v1/reload", Admin, "Reload the settings of the peer");
    type Response = ReloadResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        call.require_address_of_peer()?;
        let by = call.author()?;
        let control = call.api.restarts.get().ok_or_else(unsupported_error)?;
        tracing::info!(by = by.as_str(), "A reload was requested");

        let (request, result) = oneshot::channel();
        control.reloads.try_send(request).map_err(|_| busy_error())?;
        let result = result.await.map_err(|_| busy_error())?;
        let restart_sections = result.map_err(|reason| rejection_error(&reason, INVALID_HINT))?;

        let catalog_result = timeout(CATALOG_TIMEOUT, call.handles.catalog_file.wait_served_or_rejected()).await;
        if let Ok(Err(reason)) = &catalog_result {
            let reason = format!("the leader does not accept their catalog: {reason}");
            return Err(rejection_error(&reason, CONFLICT_HINT));
        }
        Ok(ReloadResponse {
            needs_restart: restart_sections.into_iter().map(str::to_owned).collect(),
            catalog_pending: catalog_result.is_err(),
        })
    }
}

const INVALID_HINT: &str =
    "The peer keeps running. Correct the file. The log and `evenkeel check FILE` have the details.";
/// The advice for a valid file that the leader rejects.
pub(crate) const CONFLICT_HINT: &str = "The file may conflict with a change of `apply` or the API. Undo that change, \
    or replace the whole catalog with `evenkeel apply evenkeel.toml`.";

fn rejection_error(reason: &str, hint: &'static str) -> ApiError {
    ApiError::new(
        StatusCode::CONFLICT,
        "reload_rejected",
        format!("The peer has rejected its settings: {reason}"),
        hint,
    )
}

fn busy_error() -> ApiError {
    ApiError::new(
        StatusCode::CONFLICT,
        BUSY_CODE,
        "Cannot reload the settings: the peer is reloading, restarting or shutting down",
        "Try again in a moment.",
    )
}

fn unsupported_error() -> ApiError {
    ApiError::new(
        StatusCode::CONFLICT,
        "reload_unsupported",
        "Cannot reload the settings: the peer runs inside another program",
        "Reload or restart that program.",
    )
}
