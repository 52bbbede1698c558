//! `evenkeel restart`: replaces the process of a peer by a new one, without downtime.

use std::io::{self, Write};
use std::time::Duration;

use clap::Args;
use evenkeel_core::sys;
use hyper::Method;
use serde_json::Value;
use tokio::time::{sleep, timeout};

use crate::api::client::RequestArgs;
use crate::api::client::address::ApiAddress;
use crate::api::client::call::user_header;
use crate::api::client::connection::ApiConnection;
use crate::api::client::error::{CliError, print_result};
use crate::api::client::format::format_value;
use crate::api::client::transport::{
    ApiRequestError, ApiResponse, RequestContent, api_error, block_on, open_stream, send, try_send,
};

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Starts the installed program, which may be a new version. It first checks its settings. If it cannot start, the old \
process goes on. Waits up to 10 minutes while another peer of the cluster restarts.
Not for containers: replace the container instead.")]
pub(crate) struct RestartArgs {
    /// Restart although another peer is restarting, or changes cannot be saved
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    request: RequestArgs,
}

const PATH: &str = "/api/v1/restart";
/// Longest time to wait for other peers.
const TURN_MAX: Duration = Duration::from_secs(600);
/// Interval at which the command asks whether other peers are still restarting.
const TURN_INTERVAL: Duration = Duration::from_secs(1);
/// Longest time to wait until the new process accepts connections, or the old one has taken its work back.
const START_MAX: Duration = Duration::from_secs(90);
/// Interval at which the command asks whether the new process accepts connections.
const START_INTERVAL: Duration = Duration::from_millis(250);

/// Runs `evenkeel restart`.
pub(crate) fn restart(args: &RestartArgs) -> Result<(), CliError> {
    block_on(async {
        let begun = request_restart(args).await?;
        show_progress(format_args!(
            "Process {} has checked its settings, and takes the place of process {}",
            format_value(&begun["new_process"]),
            format_value(&begun["process"])
        ));
        wait_restarted(&args.request.api, &begun).await?;
        print_result(&args.request, &begun, || restarted_text(&begun))
    })
}

/// Formats the result of a successful restart. `begun`: the response to the request.
fn restarted_text(begun: &Value) -> String {
    let text = format!("Restarted: process {} accepts connections\n", format_value(&begun["new_process"]));
    match begun["new_api"].as_str() {
        Some(address) => format!("{text}The address of the API has changed to {address}\n"),
        None => text,
    }
}

/// Asks the peer to restart, again and again while other peers do. Returns the response.
async fn request_restart(args: &RestartArgs) -> Result<Value, CliError> {
    let path = if args.force { format!("{PATH}?force=true") } else { PATH.to_owned() };
    let mut content = RequestContent::default();
    content.fields.extend(user_header());
    let (began, mut has_waited) = (sys::now(), false);
    loop {
        let ApiResponse { status, body } = send(&args.request.api, Method::POST, &path, &content).await?;
        let error = &body["error"];
        if status.is_success() {
            return Ok(body);
        }
        if error["code"] != "peer_restarting" {
            return Err(api_error(&body));
        }
        if began.elapsed() >= TURN_MAX {
            return Err(CliError::new(
                format_args!("{}, for {} minutes already", format_value(&error["message"]), TURN_MAX.as_secs() / 60),
                "Check `evenkeel peers`. With --force, this peer restarts at the same time.",
            ));
        }
        if !std::mem::replace(&mut has_waited, true) {
            show_progress(format_args!(
                "{}. Waiting up to {} minutes; --force restarts at the same time.",
                format_value(&error["message"]),
                TURN_MAX.as_secs() / 60
            ));
        }
        sleep(TURN_INTERVAL).await;
    }
}

/// Waits until the new process accepts connections. `begun`: the response to the request.
async fn wait_restarted(api: &ApiConnection, begun: &Value) -> Result<(), CliError> {
    let ended = async {
        loop {
            // Between the two processes, nobody responds for a moment.
            let response = try_send(api, Method::GET, PATH, &RequestContent::default()).await;
            if let Some(new_api) = moved_api(begun, &response) {
                if accepts_connections(api, new_api).await {
                    return Ok(());
                }
            } else if let Ok(ApiResponse { status, body }) = response {
                if !status.is_success() {
                    return Err(api_error(&body));
                }
                if let Some(result) = restart_result(begun, &body) {
                    return result;
                }
            }
            sleep(START_INTERVAL).await;
        }
    };
    timeout(START_MAX, ended).await.unwrap_or_else(|_| {
        let address = begun["new_api"].as_str().map_or_else(|| api.to_string(), str::to_owned);
        Err(CliError::new(
            format_args!("It is not known whether the peer has restarted: its API does not respond at {address}"),
            "See the log of the peer. If the settings of its API have changed, check the new address.",
        ))
    })
}

/// Returns the new address of the API once the old process has closed the previous one, which it does when the new
/// process accepts connections. `response`: the last one at the previous address. `None`: the address stays the same,
/// or is still open.
fn moved_api<'b>(begun: &'b Value, response: &Result<ApiResponse, ApiRequestError>) -> Option<&'b str> {
    let is_closed = match response {
        // A listener of the new process may have the address now.
        Ok(ApiResponse { body, .. }) => body["process"] != begun["process"],
        Err(ApiRequestError::NotJson(_)) => true,
        Err(ApiRequestError::Connect(error)) => {
            matches!(error.kind(), io::ErrorKind::ConnectionRefused | io::ErrorKind::NotFound)
        }
        Err(_) => false,
    };
    begun["new_api"].as_str().filter(|_| is_closed)
}

/// Returns true if a process accepts connections at the new address of the API. This sends no request, because the
/// users and certificates of the API may have changed too.
async fn accepts_connections(api: &ApiConnection, new_api: &str) -> bool {
    let (Ok(target), Ok(new_api)) = (api.load_address_and_credentials(), new_api.parse::<ApiAddress>()) else {
        return false;
    };
    open_stream(&target.address.after_move(new_api)).await.is_ok()
}

/// Returns the result of a restart by the state of the process that responds; `None`: the restart has not ended.
fn restart_result(begun: &Value, status: &Value) -> Option<Result<(), CliError>> {
    if status["restarting"] != false {
        return None;
    }
    if status["process"] != begun["process"] {
        return Some(Ok(()));
    }
    let reason = status["error"].as_str().unwrap_or("the new process has ended");
    Some(Err(CliError::new(
        format_args!("The restart failed, and the old process goes on: {reason}"),
        "See the log of the peer.",
    )))
}

/// Prints a line about the progress to standard error.
fn show_progress(line: std::fmt::Arguments<'_>) {
    // There is no other place to report an error of standard error.
    let _ = writeln!(io::stderr(), "{line}");
}

#[cfg(test)]
mod tests {
    use hyper::StatusCode;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_restart_ends_when_a_process_accepts_connections() {
        let begun = json!({ "process": 7, "new_process": 8 });
        let result = |process: u32, restarting: bool, error: Option<&str>| {
            let status = json!({ "process": process, "restarting": restarting, "error": error });
            restart_result(&begun, &status).map(|result| result.map_err(|error| error.to_string()))
        };
        assert_eq!(result(7, true, None), None);
        assert_eq!(result(8, true, None), None);
        assert_eq!(result(8, false, None), Some(Ok(())));
        let Some(Err(error)) = result(7, false, Some("the port is in use")) else { panic!("the restart has failed") };
        assert!(error.contains("the old process goes on: the port is in use"), "{error}");
    }

    #[test]
    fn an_api_has_moved_when_the_old_process_has_closed_its_address() {
        let moves = json!({ "process": 7, "new_process": 8, "new_api": "http://127.0.0.1:9090" });
        let response = |body: Value| Ok(ApiResponse { status: StatusCode::OK, body });
        let refused = || Err(ApiRequestError::Connect(io::ErrorKind::ConnectionRefused.into()));
        for (response, has_moved) in [
            (response(json!({ "process": 7, "restarting": true })), false),
            (Err(ApiRequestError::Timeout), false),
            (refused(), true),
            (response(json!({ "items": [] })), true),
            (Err(ApiRequestError::NotJson(StatusCode::NOT_FOUND)), true),
        ] {
            assert_eq!(moved_api(&moves, &response).is_some(), has_moved);
        }
        assert!(restarted_text(&moves).ends_with("\nThe address of the API has changed to http://127.0.0.1:9090\n"));
        let stays = json!({ "process": 7, "new_process": 8, "new_api": null });
        assert_eq!(moved_api(&stays, &refused()), None);
        assert_eq!(restarted_text(&stays), "Restarted: process 8 accepts connections\n");
    }
}
