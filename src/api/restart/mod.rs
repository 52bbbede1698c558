//! Restarts of the peer's process without downtime. `evenkeel run` carries them out; a program that embeds a peer does
//! not.

pub(crate) mod command;

use std::sync::{Arc, OnceLock};

use axum::Json;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use evenkeel_core::model::PeerId;
use schemars::JsonSchema;
use serde::Serialize;
use tokio::sync::{mpsc, oneshot, watch};

use super::operation::error::ApiError;
use super::operation::list::QueryParams;
use super::operation::state::ApiState;
use super::operation::write::WriteHeaders;

/// The means to restart the process; empty: a program embeds the peer.
pub(crate) type RestartCell = Arc<OnceLock<RestartControl>>;

/// The means to restart the process of a peer.
#[derive(Clone, Debug)]
pub(crate) struct RestartControl {
    /// Channel for requests to restart the process.
    pub(crate) requests: mpsc::Sender<RestartRequest>,
    /// Tells whether the process is restarting, and how that goes.
    pub(crate) status: watch::Receiver<RestartStatus>,
}

/// A request to restart the process.
#[derive(Debug)]
pub(crate) struct RestartRequest {
    /// True if the process restarts although another peer is restarting, or changes cannot be saved.
    pub(crate) force: bool,
    /// Receives the new process once it has checked its settings, or the reason why there is none.
    pub(crate) reply: oneshot::Sender<Result<NewProcess, RestartError>>,
}

/// The process that takes the place of the current one.
#[derive(Debug)]
pub(crate) struct NewProcess {
    /// The id of the process.
    pub(crate) id: u32,
    /// The new address of the API; `None` if it stays the same.
    pub(crate) new_api: Option<String>,
}

/// The reason why a process is not restarted.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub(crate) enum RestartError {
    /// Other peers are restarting.
    #[error("{} {} restarting", .0.iter().map(PeerId::as_str).collect::<Vec<_>>().join(", "), is_or_are(.0))]
    OtherPeers(Vec<PeerId>),
    /// This process is restarting already, or is starting or shutting down.
    #[error("it is starting, restarting or shutting down")]
    Busy,
    /// This process cannot be replaced by another one.
    #[error("{0}")]
    Unsupported(&'static str),
    /// The new process did not start, or rejected its settings. This one goes on.
    #[error("{0}")]
    Failed(String),
}

fn is_or_are(peers: &[PeerId]) -> &'static str {
    if peers.len() == 1 { "is" } else { "are" }
}

/// The state of a peer's process.
#[derive(Clone, Debug, JsonSchema, Serialize)]
#[schemars(rename = "Restart")]
pub(crate) struct RestartStatus {
    /// The id of the process.
    pub(crate) process: u32,
    /// True while the process starts, or while another one takes its place.
    pub(crate) restarting: bool,
    /// The reason why the last restart failed; `null` if it did not.
    pub(crate) error: Option<String>,
}

/// The new process of a peer, which has checked its settings.
#[derive(JsonSchema, Serialize)]
#[schemars(rename = "RestartBegun")]
pub(crate) struct RestartResponse {
    /// The id of the old process. It finishes its active requests.
    process: u32,
    /// The id of the new process.
    new_process: u32,
    /// The new address of the API, such as `http://127.0.0.1:8080`; `null` if it stays the same.
    new_api: Option<String>,
}

/// `GET /api/v1/restart`: returns the state of the peer's process.
pub(crate) async fn status(State(state): State<ApiState>, uri: Uri) -> Result<Response, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    let status = restart_control(&state)?.status.borrow().clone();
    Ok(Json(status).into_response())
}

/// `POST /api/v1/restart?force=`: replaces the peer's process by a new one, and returns once that has checked its
/// settings.
pub(crate) async fn restart(
    State(state): State<ApiState>,
    uri: Uri,
    headers: WriteHeaders,
) -> Result<Response, ApiError> {
    let params = QueryParams::from_uri(&uri, &["force"])?;
    let force = match params.get("force") {
        None | Some("false") => false,
        Some("true") => true,
        Some(_) => return Err(ApiError::bad_query("Invalid value for \"force\"", "Use true or false.")),
    };
    let by = headers.reject_conditions_and_key()?.into_unconditional_author()?;
    let control = restart_control(&state)?;
    let process = control.status.borrow().process;
    tracing::info!(by = by.as_str(), force, "A restart was requested");
    let (reply, answer) = oneshot::channel();
    let is_free = !control.status.borrow().restarting;
    let is_sent = is_free && control.requests.try_send(RestartRequest { force, reply }).is_ok();
    let answer = if is_sent { answer.await.unwrap_or(Err(RestartError::Busy)) } else { Err(RestartError::Busy) };
    let NewProcess { id: new_process, new_api } = answer.map_err(|error| restart_error(&error))?;
    Ok((StatusCode::ACCEPTED, Json(RestartResponse { process, new_process, new_api })).into_response())
}

fn restart_control(state: &ApiState) -> Result<&RestartControl, ApiError> {
    let embedded = RestartError::Unsupported("it runs inside another program");
    state.restarts.get().ok_or_else(|| restart_error(&embedded))
}

fn restart_error(error: &RestartError) -> ApiError {
    let (code, hint) = match error {
        RestartError::OtherPeers(_) => {
            ("peer_restarting", "Wait until it is ready, or use ?force=true to restart this peer at the same time.")
        }
        RestartError::Busy => ("restarting", "GET /api/v1/restart shows when it is done."),
        RestartError::Unsupported(_) => {
            ("restart_unsupported", "Restart the container, the service or the program in which the peer runs.")
        }
        RestartError::Failed(_) => (
            "restart_failed",
            "The old process goes on. Correct the error, and try again; see also the log of the peer.",
        ),
    };
    ApiError::rejected(StatusCode::CONFLICT, code, format!("Cannot restart this peer: {error}"), hint)
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use axum::http::{Request, header};
    use http_body_util::BodyExt;
    use serde_json::{Value, json};
    use tower::ServiceExt;

    use super::*;
    use crate::api::access::UserList;
    use crate::api::server::router::router_with_restarts;
    use crate::api::tests::{gate, handles};

    async fn send(restarts: &RestartCell, method: &str, path: &str) -> (u16, Value) {
        let request = Request::builder().method(method).uri(path).header(header::HOST, "localhost");
        let router = router_with_restarts(handles(), gate(UserList::default()), Arc::clone(restarts));
        let response = router.oneshot(request.body(Body::empty()).unwrap()).await.unwrap();
        let status = response.status().as_u16();
        let bytes = response.into_body().collect().await.unwrap().to_bytes();
        (status, serde_json::from_slice(&bytes).unwrap())
    }

    #[tokio::test]
    async fn a_peer_inside_another_program_rejects_restarts() {
        for method in ["GET", "POST"] {
            let (status, body) = send(&RestartCell::default(), method, "/api/v1/restart").await;
            assert_eq!((status, &body["error"]["code"]), (409, &json!("restart_unsupported")), "{body}");
        }
    }

    #[tokio::test]
    async fn a_restart_returns_the_new_process_or_the_reason_why_there_is_none() {
        let status = RestartStatus { process: 7, restarting: false, error: None };
        let (requests, mut received) = mpsc::channel(1);
        let restarts = RestartCell::default();
        restarts.set(RestartControl { requests, status: watch::channel(status).1 }).unwrap();
        let other_peer = RestartError::OtherPeers(vec!["fra-1".parse().unwrap()]);
        for (path, force, answer, expected) in [
            ("/api/v1/restart", false, Err(other_peer), (409, json!("peer_restarting"))),
            ("/api/v1/restart?force=true", true, Ok(NewProcess { id: 8, new_api: None }), (202, Value::Null)),
        ] {
            let responding = async {
                let request: RestartRequest = received.recv().await.unwrap();
                assert_eq!(request.force, force);
                request.reply.send(answer).unwrap();
            };
            let ((status, body), ()) = tokio::join!(send(&restarts, "POST", path), responding);
            assert_eq!((status, body["error"]["code"].clone()), expected, "{body}");
            let begun = json!({ "process": 7, "new_process": 8, "new_api": null });
            assert!(status != 202 || body == begun, "{body}");
        }
        assert_eq!(send(&restarts, "GET", "/api/v1/restart").await.1["process"], 7);
    }
}
