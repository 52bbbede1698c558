//! Changes through the API. Each write to the catalog takes effect only once.

use evenkeel_cluster::election::IdempotencyId;
use evenkeel_core::sys::Rng;
use hyper::Method;
use serde_json::Value;

use super::RequestArgs;
use super::connection::ApiConnection;
use super::error::CliError;
use super::format::{as_rows, format_value};
use super::transport::{ApiResponse, RequestContent, api_error, block_on, faults_text, send, try_send};
use crate::config;

/// Sends a write with an idempotency key, so that it takes effect only once. If the outcome is unknown, the write is
/// sent again, and only a success can settle it: an error of a later attempt says nothing about the first one.
pub(crate) async fn send_write(
    api: &ApiConnection,
    method: Method,
    path: &str,
    mut content: RequestContent,
) -> Result<Value, CliError> {
    /// Maximum number of attempts. During each, the API waits for a leader.
    const TRIES_MAX: usize = 3;
    let id = IdempotencyId::random(&mut Rng::new()).to_string();
    content.fields.push(("idempotency-key", id));
    content.fields.extend(user_header());
    let mut why = String::new();
    for _ in 0..TRIES_MAX {
        match try_send(api, method.clone(), path, &content).await {
            Ok(ApiResponse { status, body }) if status.is_success() => return Ok(body),
            Ok(ApiResponse { body, .. }) if !why.is_empty() || may_be_made(&body["error"]) => {
                why = format_value(&body["error"]["message"]);
            }
            Ok(ApiResponse { body, .. }) => return Err(write_error(&body, path)),
            Err(error) if error.may_have_succeeded() || !why.is_empty() => why = format!("{api}: {error}"),
            Err(error) => return Err(error.into_cli_error(api)),
        }
    }
    Err(CliError::new(
        format_args!("It is not known whether the change was made: {why}"),
        "Before you run the command again, check `evenkeel catalog history`, on another peer with --api if needed.",
    ))
}

/// Returns true if the change may still be made after this error of the API.
fn may_be_made(error: &Value) -> bool {
    matches!(error["code"].as_str(), Some("write_outcome_unknown" | "too_slow"))
}

/// Returns the request header with the name of the user who runs this command.
pub(crate) fn user_header() -> Option<(&'static str, String)> {
    let name = config::os_user_name()?;
    Some(("evenkeel-user", name.chars().filter(char::is_ascii_graphic).take(64).collect()))
}

/// Returns the hint for a write to this API path that would cause errors in the catalog.
fn hint_for_invalid_catalog(path: &str) -> &'static str {
    match path {
        "/api/v1/catalog" => "Correct the file. `evenkeel check FILE` shows the line numbers.",
        "/api/v1/catalog/rollback" => "Choose another revision. `evenkeel catalog history` lists them.",
        _ => "Correct the catalog with `evenkeel apply FILE`, then run the command again.",
    }
}

/// Converts the API's error response for a write to `path` to the error of a command, with all errors in the catalog.
pub(crate) fn write_error(body: &Value, path: &str) -> CliError {
    let error = &body["error"];
    // The hints of the API are for users of the API, not of the command line.
    let hint = match error["code"].as_str() {
        Some("changed") => "Run the same command again, and check the difference.",
        Some("not_found") if path.starts_with("/api/v1/nodes/") => "`evenkeel nodes` lists all nodes.",
        Some("invalid") => hint_for_invalid_catalog(path),
        _ => return api_error(body),
    };
    let message = match error["code"] == "changed" {
        true => "Nothing was changed, because somebody else changed the catalog in the meantime".to_owned(),
        false => format_value(&error["message"]),
    };
    CliError::new(message + &faults_text(error), hint)
}

/// Describes the catalog revision that a write has created, and whether the peer has applied it.
pub(crate) fn describe_revision(written: &Value) -> String {
    let not_applied = if written["applied"] == false { ", which the contacted peer has not applied yet" } else { "" };
    format!("revision {}{not_applied}", format_value(&written["revision"]))
}

/// Formats the result of a write, with a line for each warning.
pub(crate) fn with_warnings(written: &Value, line: &str) -> String {
    format!("{line}\n{}", format_warnings(as_rows(&written["warnings"])))
}

/// Formats warnings, one in each line.
pub(crate) fn format_warnings(warnings: &[Value]) -> String {
    warnings.iter().map(|warning| format!("warning: {}\n", format_value(warning))).collect()
}

/// Sends a change that is no write to the catalog, and returns the response.
pub(crate) fn send_change(
    request: &RequestArgs,
    method: Method,
    path: &str,
    mut content: RequestContent,
) -> Result<Value, CliError> {
    content.fields.extend(user_header());
    let response = block_on(send(&request.api, method, path, &content))?;
    if response.status.is_success() { Ok(response.body) } else { Err(api_error(&response.body)) }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;
    use crate::api::client::address::ApiAddress;

    #[tokio::test]
    async fn after_an_unclear_attempt_only_a_success_settles_a_write() {
        const OK: &str = "200 {\"revision\":7}";
        const NO_LEADER: &str = "503 {\"error\":{\"code\":\"no_leader\",\"message\":\"no leader\"}}";
        const CHANGED: &str = "412 {\"error\":{\"code\":\"changed\",\"message\":\"changed\"}}";
        const UNKNOWN: &str = "503 {\"error\":{\"code\":\"write_outcome_unknown\",\"message\":\"unclear\"}}";
        const TOO_SLOW: &str = "503 {\"error\":{\"code\":\"too_slow\",\"message\":\"slow\"}}";
        const FROM_A_PROXY: &str = "502 <html>";
        for (responses, expected) in [
            (&[OK][..], "revision 7"),
            (&[NO_LEADER], "no leader"),
            (&[UNKNOWN, OK], "revision 7"),
            (&[UNKNOWN, NO_LEADER, OK], "revision 7"),
            (&[UNKNOWN, NO_LEADER, NO_LEADER], "It is not known whether the change was made: no leader"),
            (&[TOO_SLOW, CHANGED, CHANGED], "It is not known whether the change was made: changed"),
            (&[FROM_A_PROXY, UNKNOWN, NO_LEADER], "It is not known whether the change was made: no leader"),
        ] {
            let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let api = server.local_addr().unwrap().to_string().parse::<ApiAddress>().unwrap().into();
            let respond = async {
                for response in responses {
                    let (mut stream, _) = server.accept().await.unwrap();
                    assert!(stream.read(&mut [0; 4_096]).await.unwrap() > 0);
                    let (status, body) = response.split_once(' ').unwrap();
                    let response = format!("HTTP/1.1 {status} x\r\ncontent-length: {}\r\n\r\n{body}", body.len());
                    stream.write_all(response.as_bytes()).await.unwrap();
                }
            };
            let write = send_write(&api, Method::PUT, "/api/v1/catalog", RequestContent::default());
            let result = match tokio::join!(respond, write).1 {
                Ok(written) => describe_revision(&written),
                Err(CliError::Failed { message, .. }) => message,
                Err(error) => panic!("{error:?}"),
            };
            assert_eq!(result, expected, "{responses:?}");
        }
    }

    #[test]
    fn only_errors_about_nodes_refer_to_the_list_of_nodes() {
        let body = json!({ "error": { "code": "not_found", "message": "not found", "hint": "List the shifts." } });
        for (path, expected) in [
            ("/api/v1/nodes/web-9/drain", "`evenkeel nodes` lists all nodes."),
            ("/api/v1/regions/eu/shift", "List the shifts."),
        ] {
            let CliError::Failed { hint, .. } = write_error(&body, path) else { panic!("{path}: there is no hint") };
            assert_eq!(hint, expected, "{path}");
        }
    }
}
