//! Restarts of the peer's process without downtime. `evenkeel run` carries them out; a program that embeds a peer does
//! not.

#[cfg(feature = "cli")]
pub(crate) mod command;
pub(crate) mod control;

use axum::http::StatusCode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use self::control::{NewProcess, RestartControl, RestartError, RestartRequest, RestartStatus};
use super::operation::{Admin, ApiError, ApiRoute, ApiState, Call, Endpoint, Operation, endpoints_of};

pub(crate) fn endpoints() -> Vec<Endpoint> {
    endpoints_of![GetRestart, Restart]
}

/// The new process of a peer, which has checked its settings.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "RestartBegun")]
pub(crate) struct RestartResponse {
    /// The id of the old process. It finishes its active requests.
    pub(crate) process: u32,
    /// The id of the new process.
    pub(crate) new_process: u32,
    /// The new address of the API, such as `http://127.0.0.1:8080`; `null` if it stays the same.
    pub(crate) new_api: Option<String>,
}

#[derive(Deserialize, JsonSchema, Serialize)]
struct GetRestart {}

impl Operation for GetRestart {
    const ROUTE: ApiRoute = ApiRoute::get("/api/v1/restart", "Get the state of the peer's process");
    type Response = RestartStatus;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        Ok(restart_control(&call.api)?.status.borrow().clone())
    }
}

/// Replaces the process by a new one, and returns once that has checked its settings.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
pub(crate) struct Restart {
    /// Restart although another peer is restarting, or changes cannot be saved.
    #[cfg_attr(feature = "cli", arg(long))]
    #[serde(default)]
    force: bool,
}

impl Operation for Restart {
    const ROUTE: ApiRoute = ApiRoute::post("/api/v1/restart", Admin, "Restart the peer without downtime")
        .with_query(&["force"])
        .with_statuses(&[202]);
    type Response = RestartResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let Self { force } = self;
        call.require_address_of_peer()?;
        let by = call.author()?;
        let control = restart_control(&call.api)?;
        let process = control.status.borrow().process;
        tracing::info!(by = by.as_str(), force, "A restart was requested");

        let new_process = start_new_process(control, force)
            .await
            .map_err(|error| restart_error(&error))?;
        Ok(RestartResponse {
            process,
            new_process: new_process.id,
            new_api: new_process.new_api,
        })
    }
}

/// Asks the program for a new process, and waits until that has checked its settings.
async fn start_new_process(control: &RestartControl, force: bool) -> Result<NewProcess, RestartError> {
    if control.status.borrow().restarting {
        return Err(RestartError::Busy);
    }

    let (reply, response) = oneshot::channel();
    if control.requests.try_send(RestartRequest { force, reply }).is_err() {
        return Err(RestartError::Busy);
    }
    response.await.unwrap_or(Err(RestartError::Busy))
}

fn restart_control(state: &ApiState) -> Result<&RestartControl, ApiError> {
    let embedded = RestartError::Unsupported("it runs inside another program");
    state.restarts.get().ok_or_else(|| restart_error(&embedded))
}

fn restart_error(error: &RestartError) -> ApiError {
    let (code, hint) = match error {
        RestartError::OtherPeers(_) => (
            "peer_restarting",
            "Wait until it is ready, or use ?force=true to restart this peer at the same time.",
        ),
        RestartError::Busy => ("restarting", "GET /api/v1/restart shows when it is done."),
        RestartError::Unsupported(_) => (
            "restart_unsupported",
            "Restart the container, the service or the program in which the peer runs.",
        ),
        RestartError::Failed(_) => (
            "restart_failed",
            "The old process goes on. Correct the error, and try again; see also the log of the peer.",
        ),
    };
    ApiError::new(
        StatusCode::CONFLICT,
        code,
        format!("Cannot restart this peer: {error}"),
        hint,
    )
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use axum::http::{Request, header};
    use http_body_util::BodyExt;
    use serde_json::{Value, json};
    use tower::ServiceExt;

    use super::control::RestartCell;
    use super::*;
    use crate::api::access::UserList;
    use crate::api::server::router::create_router;
    use crate::api::tests::{api_state, gate, handles};
    use std::sync::Arc;
    use tokio::sync::{mpsc, watch};

    async fn send(restarts: &RestartCell, method: &str, path: &str) -> (u16, Value) {
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::HOST, "localhost");
        let router = create_router(
            ApiState {
                restarts: Arc::clone(restarts),
                ..api_state(handles())
            },
            gate(UserList::default()),
        );
        let response = router.oneshot(request.body(Body::empty()).unwrap()).await.unwrap();
        let status = response.status().as_u16();
        let bytes = response.into_body().collect().await.unwrap().to_bytes();
        (status, serde_json::from_slice(&bytes).unwrap())
    }

    #[tokio::test]
    async fn a_peer_inside_another_program_rejects_restarts() {
        for method in ["GET", "POST"] {
            let (status, body) = send(&RestartCell::default(), method, "/api/v1/restart").await;
            assert_eq!(
                (status, &body["error"]["code"]),
                (409, &json!("restart_unsupported")),
                "{body}"
            );
        }
    }

    #[tokio::test]
    async fn a_restart_returns_the_new_process_or_the_reason_why_there_is_none() {
        let status = RestartStatus {
            process: 7,
            restarting: false,
            error: None,
        };
        let (requests, mut received) = mpsc::channel(1);
        let restarts = RestartCell::default();
        restarts
            .set(RestartControl {
                requests,
                reloads: mpsc::channel(1).0,
                status: watch::channel(status).1,
            })
            .unwrap();
        let other_peer = RestartError::OtherPeers(vec!["fra-1".parse().unwrap()]);
        for (path, force, answer, expected) in [
            (
                "/api/v1/restart",
                false,
                Err(other_peer),
                (409, json!("peer_restarting")),
            ),
            (
                "/api/v1/restart?force=true",
                true,
                Ok(NewProcess { id: 8, new_api: None }),
                (202, Value::Null),
            ),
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
