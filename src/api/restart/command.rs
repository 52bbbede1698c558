//! `evenkeel restart`: replaces the process of a peer by a new one, without downtime.

use std::io;
use std::time::Duration;

use evenkeel_core::sys;
use tokio::time::{sleep, timeout};

use super::control::RestartStatus;
use super::{GetRestart, Restart, RestartResponse};
use crate::api::client::address::ApiAddress;
use crate::api::client::transport::{ApiRequestError, open_stream};
use crate::api::client::{ApiCallError, ApiConnection, CliError, OperationArgs, Reply, report_progress};
use crate::api::operation::{ErrorResponse, Operation};

/// Longest time to wait for other peers.
const TURN_MAX: Duration = Duration::from_secs(600);
/// Interval at which the command asks whether other peers are still restarting.
const TURN_INTERVAL: Duration = Duration::from_secs(1);
/// Longest time to wait until the new process accepts connections, or the old one has taken its work back.
const START_MAX: Duration = Duration::from_secs(90);
/// Interval at which the command asks whether the new process accepts connections.
const START_INTERVAL: Duration = Duration::from_millis(250);

/// Runs `evenkeel restart`.
pub(crate) async fn restart(OperationArgs { operation, request }: &OperationArgs<Restart>) -> Result<(), CliError> {
    let reply = request_restart(&request.api, operation).await?;
    let begun = &reply.read()?;
    let RestartResponse {
        process, new_process, ..
    } = begun;
    report_progress(format_args!(
        "Process {new_process} has checked its settings, and takes the place of process {process}"
    ));

    wait_restarted(&request.api, begun).await?;
    request.print(&reply.json, &restarted_text(begun))
}

/// Restarts the peer for another command, and waits until the new process accepts connections.
pub(crate) async fn restart_and_wait(api: &ApiConnection) -> Result<(), CliError> {
    wait_restarted(api, &request_restart(api, &Restart { force: false }).await?.read()?).await
}

/// Formats the result of a successful restart. `begun`: the response to the request.
fn restarted_text(begun: &RestartResponse) -> String {
    let text = format!("Restarted: process {} accepts connections\n", begun.new_process);
    match begun.new_api.as_deref() {
        Some(address) => format!("{text}The address of the API has changed to {address}\n"),
        None => text,
    }
}

/// Asks the peer to restart, and returns its response. Retries for up to `TURN_MAX` while another peer is restarting.
async fn request_restart(api: &ApiConnection, operation: &Restart) -> Result<Reply<RestartResponse>, CliError> {
    let began = sys::now();
    let mut has_announced_wait = false;

    loop {
        let error = match api.try_call(operation).await {
            Ok(reply) => return Ok(reply),
            Err(error) => error,
        };
        let message = match error.response() {
            Some(ErrorResponse { code, message, .. }) if code == "peer_restarting" => message,
            _ => return Err(error.into_cli_error(api, Restart::ROUTE.path)),
        };

        if began.elapsed() >= TURN_MAX {
            return Err(CliError::new(
                format_args!("{message}, for {} minutes already", TURN_MAX.as_secs() / 60),
                "Check `evenkeel peers`. With --force, this peer restarts at the same time.",
            ));
        }
        if !has_announced_wait {
            has_announced_wait = true;
            report_progress(format_args!(
                "{message}. Waiting up to {} minutes; --force restarts at the same time.",
                TURN_MAX.as_secs() / 60
            ));
        }
        sleep(TURN_INTERVAL).await;
    }
}

/// Waits up to `START_MAX` until the new process accepts connections. `begun` is the response to the restart request.
async fn wait_restarted(api: &ApiConnection, begun: &RestartResponse) -> Result<(), CliError> {
    timeout(START_MAX, poll_until_restart_ends(api, begun))
        .await
        .unwrap_or_else(|_| {
            let address = begun.new_api.clone().unwrap_or_else(|| api.to_string());
            Err(CliError::new(
                format_args!("It is not known whether the peer has restarted: its API does not respond at {address}"),
                "See the log of the peer. If the settings of its API have changed, check the new address.",
            ))
        })
}

/// Polls the API until the restart has succeeded or failed.
async fn poll_until_restart_ends(api: &ApiConnection, begun: &RestartResponse) -> Result<(), CliError> {
    while !has_restart_succeeded(api, begun).await? {
        sleep(START_INTERVAL).await;
    }
    Ok(())
}

/// Asks the API once. Returns false while the result of the restart is unknown, and an error if the restart has failed
/// or the API rejects the request.
async fn has_restart_succeeded(api: &ApiConnection, begun: &RestartResponse) -> Result<bool, CliError> {
    let response = api.try_call(&GetRestart {}).await.map(|reply| reply.read().ok());
    if let Some(new_api) = moved_api(begun, &response) {
        // The old address is closed, so only the new address can show that the new process runs.
        return Ok(accepts_connections(api, new_api).await);
    }

    let status = match response {
        Ok(Some(status)) => status,
        Err(error @ ApiCallError::Rejected(..)) => return Err(error.into_cli_error(api, GetRestart::ROUTE.path)),
        // The response is unreadable (`None`) or missing. Between the two processes, nobody responds for a moment.
        Ok(None) | Err(_) => return Ok(false),
    };
    match restart_result(begun, &status) {
        Some(final_result) => final_result.map(|()| true),
        None => Ok(false),
    }
}

/// Returns the new address of the API once the old process has closed the previous one, which it does when the new
/// process accepts connections. `response`: the last one at the previous address. `None`: the address stays the same,
/// or is still open.
fn moved_api<'b>(
    begun: &'b RestartResponse,
    response: &Result<Option<RestartStatus>, ApiCallError>,
) -> Option<&'b str> {
    let is_closed = match response {
        // A listener of the new process may have the address now.
        Ok(status) => status.as_ref().is_none_or(|status| status.process != begun.process),
        Err(ApiCallError::Rejected(..) | ApiCallError::NoResponse(ApiRequestError::NotJson(_))) => true,
        Err(ApiCallError::NoResponse(ApiRequestError::Connect(error))) => {
            matches!(error.kind(), io::ErrorKind::ConnectionRefused | io::ErrorKind::NotFound)
        }
        Err(_) => false,
    };
    if is_closed { begun.new_api.as_deref() } else { None }
}

/// Returns true if a process accepts connections at the new address of the API. This sends no request, because the
/// users and certificates of the API may have changed too.
async fn accepts_connections(api: &ApiConnection, new_api: &str) -> bool {
    let Ok(target) = api.load_address_and_credentials() else {
        return false;
    };
    let Ok(new_api) = new_api.parse::<ApiAddress>() else {
        return false;
    };
    open_stream(&target.address.after_move(new_api)).await.is_ok()
}

/// Returns the result of a restart by the state of the process that responds; `None`: the restart has not ended.
fn restart_result(begun: &RestartResponse, status: &RestartStatus) -> Option<Result<(), CliError>> {
    if status.restarting {
        return None;
    }
    if status.process != begun.process {
        return Some(Ok(()));
    }
    let reason = status.error.as_deref().unwrap_or("the new process has ended");
    Some(Err(CliError::new(
        format_args!("The restart failed, and the old process goes on: {reason}"),
        "See the log of the peer.",
    )))
}

#[cfg(test)]
mod tests {
    use hyper::StatusCode;
    use serde_json::json;

    use super::*;
    use crate::api::tests::complete;
    use serde_json::Value;

    #[test]
    fn a_restart_ends_when_a_process_accepts_connections() {
        let begun = complete(&json!({ "process": 7, "new_process": 8 }));
        let result = |process: u32, restarting: bool, error: Option<&str>| {
            let status = complete(&json!({ "process": process, "restarting": restarting, "error": error }));
            restart_result(&begun, &status).map(|result| result.map_err(|error| error.to_string()))
        };
        assert_eq!(result(7, true, None), None);
        assert_eq!(result(8, true, None), None);
        assert_eq!(result(8, false, None), Some(Ok(())));
        let Some(Err(error)) = result(7, false, Some("the port is in use")) else {
            panic!("the restart has failed")
        };
        assert!(error.contains("the old process goes on: the port is in use"), "{error}");
    }

    #[test]
    fn an_api_has_moved_when_the_old_process_has_closed_its_address() {
        let moves = complete(&json!({ "process": 7, "new_process": 8, "new_api": "http://127.0.0.1:9090" }));
        let response = |body: Value| Ok(serde_json::from_value(body).ok());
        let refused = || {
            Err(ApiCallError::NoResponse(ApiRequestError::Connect(
                io::ErrorKind::ConnectionRefused.into(),
            )))
        };
        for (response, has_moved) in [
            (response(json!({ "process": 7, "restarting": true })), false),
            (Err(ApiCallError::NoResponse(ApiRequestError::Timeout)), false),
            (refused(), true),
            (response(json!({ "items": [] })), true),
            (
                Err(ApiCallError::NoResponse(ApiRequestError::NotJson(
                    StatusCode::NOT_FOUND,
                ))),
                true,
            ),
        ] {
            assert_eq!(moved_api(&moves, &response).is_some(), has_moved);
        }
        assert!(restarted_text(&moves).ends_with("\nThe address of the API has changed to http://127.0.0.1:9090\n"));
        let stays = complete(&json!({ "process": 7, "new_process": 8, "new_api": null }));
        assert_eq!(moved_api(&stays, &refused()), None);
        assert_eq!(restarted_text(&stays), "Restarted: process 8 accepts connections\n");
    }
}
