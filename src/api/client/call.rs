//! Calls operations at the API of a peer: reads all pages of a list, and repeats a write whose outcome is unknown.

use std::io::{self, Write};
use std::marker::PhantomData;
use std::sync::Once;

use axum::http::{Method, StatusCode};
use evenkeel_cluster::catalog::{Etag, InvalidSetting};
use evenkeel_cluster::election::IdempotencyId;
use evenkeel_core::http_client::percent_encode;
use evenkeel_core::model::bounds::API_BODY_BYTES_MAX;
use evenkeel_core::sys::Rng;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::connection::ApiConnection;
use super::error::CliError;
use super::transport::{ApiRequest, ApiRequestError, StreamEnd, name_for_header, read_lines, send};
use crate::api::membership::GetCommandSocket;
use crate::api::operation::error::ErrorResponse;
use crate::api::operation::input::InputLayout;
use crate::api::operation::list::ListResponse;
use crate::api::operation::{ApiRoute, Operation};
use crate::config;

/// Maximum number of attempts of a write. During each, the API waits for a leader.
const WRITE_ATTEMPTS_MAX: usize = 3;

/// An operation that a command can call.
pub(crate) trait Callable: Operation<Response: DeserializeOwned> + Serialize {}

impl<O: Operation<Response: DeserializeOwned> + Serialize> Callable for O {}

/// The response `T` as a peer has sent it, with the fields that this version does not know.
#[derive(Clone, Debug)]
pub(crate) struct Reply<T> {
    pub(crate) json: Value,
    response: PhantomData<T>,
}

impl<T: DeserializeOwned> Reply<T> {
    pub(crate) fn new(json: Value) -> Self {
        Self {
            json,
            response: PhantomData,
        }
    }

    /// Returns the response for a terminal: spaces replace control characters, which could move the cursor.
    pub(crate) fn read(&self) -> Result<T, CliError> {
        let mut json = without_control_characters(&self.json);
        loop {
            match serde_path_to_error::deserialize(&json) {
                Ok(response) => return Ok(response),
                Err(error) => remove_unknown_item(&mut json, &error)?,
            }
        }
    }

    /// Returns a part of the response for the output of `--json`.
    pub(crate) fn json_of(&self, field: &str) -> Value {
        self.json[field].clone()
    }

    /// Returns the response with its texts as they are.
    pub(crate) fn read_verbatim(&self) -> Result<T, CliError> {
        serde_path_to_error::deserialize(&self.json).map_err(unreadable_response)
    }
}

fn unreadable_response(error: impl std::fmt::Display) -> CliError {
    let hint = "Check the address of the API. If the peer has another version, use its program, or --json.";
    CliError::new(format_args!("Cannot read the response: {error}"), hint)
}

/// If `error` is about an unknown enum variant, as a peer of a later version may send, removes the list item that
/// contains the variant and warns once. Any other error makes the response unreadable.
fn remove_unknown_item(
    json: &mut Value,
    error: &serde_path_to_error::Error<serde_json::Error>,
) -> Result<(), CliError> {
    static WARNING: Once = Once::new();

    if !error.inner().to_string().starts_with("unknown variant") {
        return Err(unreadable_response(error));
    }

    let path = error.path().to_string();
    let Some((items, index)) = find_list_item(json, &path) else {
        return Err(unreadable_response(error));
    };
    items.remove(index);

    let warning = format!("warning: items with values of a later version are left out; --json shows them ({path})");
    WARNING.call_once(|| drop(writeln!(io::stderr(), "{warning}")));
    Ok(())
}

/// Returns the innermost list on a path, and the index of the item in it: for `a.b[3].kind`, the list `a.b` and 3.
fn find_list_item<'j>(json: &'j mut Value, path: &str) -> Option<(&'j mut Vec<Value>, usize)> {
    let (list_path, after_bracket) = path.rsplit_once('[')?;
    let (index, _) = after_bracket.split_once(']')?;
    let index: usize = index.parse().ok()?;

    let pointer = format!("/{}", list_path.replace(['.', '['], "/").replace(']', ""));
    let items = json.pointer_mut(&pointer)?.as_array_mut()?;
    (index < items.len()).then_some((items, index))
}

impl<T: DeserializeOwned> Reply<ListResponse<T>> {
    /// Removes the items for which the function `keep` returns false.
    pub(crate) fn retain(&mut self, keep: impl Fn(&T) -> bool) {
        retain_items(&mut self.json, "items", keep);
    }
}

/// Removes items from a list in the output of `--json`, if the function `keep` returns false for them.
pub(crate) fn retain_items<T: DeserializeOwned>(json: &mut Value, list: &str, keep: impl Fn(&T) -> bool) {
    if let Some(items) = json.get_mut(list).and_then(Value::as_array_mut) {
        items.retain(|item| T::deserialize(item).ok().is_none_or(|item| keep(&item)));
    }
}

fn without_control_characters(json: &Value) -> Value {
    match json {
        Value::String(text) => text.replace(char::is_control, " ").into(),
        Value::Array(items) => items.iter().map(without_control_characters).collect(),
        Value::Object(fields) => fields
            .iter()
            .map(|(name, value)| (name.clone(), without_control_characters(value)))
            .collect(),
        other => other.clone(),
    }
}

/// The reason why a call has no result.
#[derive(Debug)]
pub(crate) enum ApiCallError {
    /// The response has this status and body, which may not be those of an API.
    Rejected(StatusCode, Value),
    NoResponse(ApiRequestError),
}

/// The error of a write, after all of its attempts.
#[derive(Debug)]
pub(crate) struct WriteCallError {
    pub(crate) error: CliError,
    /// True if the change may have been made nevertheless.
    pub(crate) may_be_written: bool,
}

impl ApiCallError {
    /// Returns the error that the API has sent, if it has sent one.
    pub(crate) fn response(&self) -> Option<ErrorResponse> {
        let Self::Rejected(_, body) = self else { return None };
        ErrorResponse::from_json(&without_control_characters(body))
    }

    /// Returns true if the API does not accept the password or the token.
    pub(crate) fn is_unauthenticated(&self) -> bool {
        matches!(self, Self::Rejected(StatusCode::UNAUTHORIZED, _))
    }

    /// Returns true if the change may still be made.
    pub(crate) fn may_have_succeeded(&self) -> bool {
        let is_unknown = |error: ErrorResponse| ["write_outcome_unknown", "too_slow"].contains(&error.code.as_str());
        matches!(self, Self::NoResponse(error) if error.may_have_succeeded()) || self.response().is_some_and(is_unknown)
    }

    /// Converts the error of a request for this path to that of a command. Some hints of the API are replaced by
    /// those for the command line.
    pub(crate) fn into_cli_error(self, api: &ApiConnection, path: &str) -> CliError {
        if let Self::NoResponse(error) = self {
            return error.into_cli_error(api);
        }
        let Some(response) = self.response() else {
            let hint = "Check the address of the API: --api, EVENKEEL_API or the context.";
            return CliError::new("The response is not from the API of a peer", hint);
        };

        let mut message = response.message;
        for fault in response.faults {
            message += &describe_fault(fault);
        }
        if let Some(violation) = &response.against {
            for candidate in &violation.candidates {
                message += &format!("\n  {}: {}", candidate.server, candidate.found);
            }
            return CliError::new(message, hint_for_constraint(&violation.constraint));
        }
        if response.code == "changed" {
            return CliError::new(
                "Nothing was changed, because somebody else changed the catalog in the meantime",
                "Run the same command again, and check the difference.",
            );
        }

        let hint = hint_for_code(&response.code, path).unwrap_or(&response.hint);
        CliError::new(message, hint)
    }
}

/// Returns the command-line hint for a request that violates this constraint.
fn hint_for_constraint(constraint: &str) -> &'static str {
    match constraint {
        "moves_per_hour" | "cooldown" => "Wait, or use --ignore-limits.",
        "executor" => "Start a peer that has this driver, or correct [[driver]] in its settings file.",
        _ => "Nothing was changed. `evenkeel failover` lists active plans, if there are any.",
    }
}

/// Returns the command-line hint for an error code at this path, or `None` if the hint of the API fits.
fn hint_for_code(code: &str, path: &str) -> Option<&'static str> {
    Some(match (code, path) {
        ("not_found", _) if path.starts_with("/api/v1/nodes/") => "`evenkeel nodes` lists all nodes.",
        ("invalid", "/api/v1/catalog" | "/api/v1/catalog/diff") => {
            "Correct the file. `evenkeel check FILE` shows the line numbers."
        }
        ("invalid", "/api/v1/catalog/rollback") => "Choose another revision. `evenkeel catalog history` lists them.",
        // `evenkeel api` passes no path.
        ("invalid", "") => "Correct these errors, and send the request again.",
        ("invalid", _) => "Correct the catalog with `evenkeel apply FILE`, then run the command again.",
        _ => return None,
    })
}

/// Formats an invalid setting as a further paragraph of an error message.
fn describe_fault(fault: InvalidSetting) -> String {
    let details = [
        ("found:", fault.found),
        ("wrong:", Some(fault.wrong)),
        ("allowed:", fault.allowed),
        ("hint:", fault.hint),
    ];

    let mut paragraph = format!("\n\n{}", fault.key);
    for (name, text) in details {
        if let Some(text) = text {
            paragraph += &format!("\n    {name:<9}{text}");
        }
    }
    paragraph
}

impl ApiRequest {
    /// Creates the request for an operation.
    pub(crate) fn of<O: Operation + Serialize>(operation: &O) -> Self {
        let (target, body) = InputLayout::write_operation(operation);
        Self::from_os_user(O::ROUTE.method, target, body)
    }

    /// Creates a request that names the user who runs this command.
    fn from_os_user(method: Method, target: String, body: Option<Value>) -> Self {
        let user = config::os_user_name().map(|name| name_for_header(&name));
        let headers = Vec::from_iter(user.map(|name| ("evenkeel-user", name)));
        Self {
            method,
            target,
            headers,
            body: body.map(|body| body.to_string().into()).unwrap_or_default(),
        }
    }
}

impl ApiConnection {
    /// Calls an operation. A list comes with all of its pages, and a write takes effect only once.
    pub(crate) async fn call<O: Callable>(&self, operation: &O) -> Result<Reply<O::Response>, CliError> {
        self.send_to_route(ApiRequest::of(operation), O::ROUTE)
            .await
            .map(Reply::new)
    }

    /// Calls an operation, which fails if the catalog has another ETag than this one.
    pub(crate) async fn call_if_match<O: Callable>(
        &self,
        operation: &O,
        etag: Option<Etag>,
    ) -> Result<Reply<O::Response>, CliError> {
        let mut request = ApiRequest::of(operation);
        if let Some(etag) = etag {
            request.headers.push(("if-match", format!("\"{etag}\"")));
        }
        self.send_to_route(request, O::ROUTE).await.map(Reply::new)
    }

    /// Calls an idempotent write, for commands that have to clean up if its outcome is unknown.
    pub(crate) async fn try_write<O: Callable>(&self, operation: &O) -> Result<Reply<O::Response>, WriteCallError> {
        self.send_with_retries(ApiRequest::of(operation), &O::ROUTE)
            .await
            .map(Reply::new)
    }

    /// Calls an operation that exists only at the command socket.
    pub(crate) async fn call_at_command_socket<O: Callable>(
        &self,
        operation: &O,
    ) -> Result<Reply<O::Response>, CliError> {
        let mut outcome = self.try_call(operation).await;
        // Without a service manager, the socket is in the data folder, of which only the peer knows the place.
        if matches!(outcome, Err(ApiCallError::Rejected(StatusCode::NOT_FOUND, _)))
            && let Ok(reply) = self.try_call(&GetCommandSocket {}).await
            && self.switch_to_command_socket(reply.read_verbatim()?.path)
        {
            outcome = self.try_call(operation).await;
        }
        outcome.map_err(|error| self.explain_command_socket_error(error, O::ROUTE.path))
    }

    fn explain_command_socket_error(&self, error: ApiCallError, path: &str) -> CliError {
        match error {
            ApiCallError::Rejected(StatusCode::NOT_FOUND | StatusCode::UNAUTHORIZED, _) if self.needs_other_user() => {
                CliError::new(
                    "This command needs root, or the user that runs the peer",
                    "Run it again with sudo.",
                )
            }
            ApiCallError::Rejected(StatusCode::NOT_FOUND | StatusCode::UNAUTHORIZED, _) => CliError::new(
                "This command works only at the command socket of a peer of this version",
                "Run it on the machine of the peer, with sudo or as the user that runs the peer, and without a context. \
                 If the API needs a login, add --api unix:DATA_FOLDER/commands.sock.",
            ),
            error => error.into_cli_error(self, path),
        }
    }

    /// Returns the items of a list that only adds to the output of a command; none if that fails.
    pub(crate) async fn list_or_nothing<T: DeserializeOwned>(
        &self,
        operation: &impl Callable<Response = ListResponse<T>>,
    ) -> Vec<T> {
        self.call(operation)
            .await
            .and_then(|reply| reply.read())
            .map(|list| list.items)
            .unwrap_or_default()
    }

    /// Sends one request for an operation, for commands that handle its errors themselves.
    pub(crate) async fn try_call<O: Callable>(&self, operation: &O) -> Result<Reply<O::Response>, ApiCallError> {
        self.send_once(&ApiRequest::of(operation), &O::ROUTE)
            .await
            .map(Reply::new)
    }

    /// Sends a request whose response is a stream, and passes each line to the function `on_line`, until that fails.
    ///
    /// The outer error comes from `on_line`. The inner error means that the request or the stream failed, so the caller
    /// may want to reconnect.
    pub(crate) async fn follow(
        &self,
        request: &ApiRequest,
        mut on_line: impl FnMut(&str) -> Result<(), CliError>,
    ) -> Result<Result<(), ApiCallError>, CliError> {
        let mut callback_result = Ok(());
        let reading = read_lines(self, request, |line| {
            callback_result = on_line(String::from_utf8_lossy(line).trim_end());
            callback_result.is_ok()
        });

        let stream_result = match reading.await {
            Ok(StreamEnd::Finished) => Ok(()),
            Ok(StreamEnd::Rejected(status, body)) => match parse_json(status, &body) {
                Ok(json) => Err(ApiCallError::Rejected(status, json)),
                Err(not_json) => Err(not_json),
            },
            Err(error) => Err(ApiCallError::NoResponse(error)),
        };
        callback_result?;
        Ok(stream_result)
    }

    /// Sends a request as its route requires: page by page, once, or with retries. Returns the body of the response.
    async fn send_to_route(&self, request: ApiRequest, route: ApiRoute) -> Result<Value, CliError> {
        // The peer would close the connection during the upload, and the error message would not tell why.
        if request.body.len() > API_BODY_BYTES_MAX {
            let message = format!(
                "The request has {} bytes; the maximum is {API_BODY_BYTES_MAX}",
                request.body.len()
            );
            return Err(CliError::new(
                message,
                "Nothing was changed. Make the catalog or the file smaller.",
            ));
        }

        let convert = |error: ApiCallError| error.into_cli_error(self, route.path);
        if route.is_paged {
            return self.get_all_pages(&request, &route).await.map_err(convert);
        }
        if !route.is_idempotent {
            return self.send_once(&request, &route).await.map_err(convert);
        }
        self.send_with_retries(request, &route)
            .await
            .map_err(|failure| failure.error)
    }

    /// Sends a write, and repeats it while its outcome is unknown. An idempotency key keeps the cluster from applying
    /// the write twice.
    async fn send_with_retries(&self, mut request: ApiRequest, route: &ApiRoute) -> Result<Value, WriteCallError> {
        let idempotency_key = IdempotencyId::random(&mut Rng::new()).to_string();
        request.headers.push(("idempotency-key", idempotency_key));

        let mut last_error = String::new();
        for _ in 0..WRITE_ATTEMPTS_MAX {
            let error = match self.send_once(&request, route).await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };

            // After an attempt with an unknown outcome, even a rejected retry does not prove that nothing was written.
            let has_unknown_attempt = !last_error.is_empty();
            let may_be_written = has_unknown_attempt || error.may_have_succeeded();
            if !may_be_written {
                let error = error.into_cli_error(self, route.path);
                return Err(WriteCallError { error, may_be_written });
            }
            last_error = match error.response() {
                Some(response) => response.message,
                None => error.into_cli_error(self, route.path).to_string(),
            };
        }

        let error = CliError::new(
            format_args!("It is not known whether the change was made: {last_error}"),
            "Before you run the command again, check `evenkeel catalog history`, on another peer with --api if needed.",
        );
        Err(WriteCallError {
            error,
            may_be_written: true,
        })
    }

    /// Joins all pages of a list. The result names the missing peers of every page, and its other fields are those of
    /// the last page.
    async fn get_all_pages(&self, first: &ApiRequest, route: &ApiRoute) -> Result<Value, ApiCallError> {
        let mut items = Vec::new();
        let mut missing = Vec::new();
        let mut request = first.clone();
        loop {
            let mut body = self.send_once(&request, route).await?;
            let Ok(mut page) = ListResponse::<Value>::deserialize(&body) else {
                return Err(ApiCallError::Rejected(StatusCode::OK, body));
            };

            items.append(&mut page.items);
            // A peer can be missing in one page, and respond again for the next one.
            page.missing_peers.retain(|peer| !missing.contains(peer));
            missing.append(&mut page.missing_peers);

            let Some(next) = page.next else {
                body["items"] = items.into();
                body["missing_peers"] = json!(missing);
                return Ok(body);
            };
            let separator = if first.target.contains('?') { '&' } else { '?' };
            request.target = format!("{}{separator}after={}", first.target, percent_encode(&next));
        }
    }

    async fn send_once(&self, request: &ApiRequest, route: &ApiRoute) -> Result<Value, ApiCallError> {
        let (status, bytes) = send(self, request).await.map_err(ApiCallError::NoResponse)?;
        let body = parse_json(status, &bytes)?;
        // Health reports also come with status 503.
        let is_result = route.statuses.contains(&status.as_u16()) && ErrorResponse::from_json(&body).is_none();
        if status.is_success() || is_result {
            Ok(body)
        } else {
            Err(ApiCallError::Rejected(status, body))
        }
    }
}

fn parse_json(status: StatusCode, bytes: &[u8]) -> Result<Value, ApiCallError> {
    serde_json::from_slice(bytes).map_err(|_| ApiCallError::NoResponse(ApiRequestError::NotJson(status)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;
    use crate::api::client::address::ApiAddress;
    use crate::api::nodes::drain::UndrainNode;
    use crate::api::nodes::{ListNodes, NodeResponse};
    use crate::api::tests::complete;
    use serde_json::Value;

    #[tokio::test]
    async fn after_an_unclear_attempt_only_a_success_settles_a_write() {
        const OK: &str = "200 {\"revision\":7}";
        const NO_LEADER: &str = "503 {\"error\":{\"hint\":\"\",\"code\":\"no_leader\",\"message\":\"no leader\"}}";
        const CHANGED: &str = "412 {\"error\":{\"hint\":\"\",\"code\":\"changed\",\"message\":\"changed\"}}";
        const UNKNOWN: &str =
            "503 {\"error\":{\"hint\":\"\",\"code\":\"write_outcome_unknown\",\"message\":\"unclear\"}}";
        const TOO_SLOW: &str = "503 {\"error\":{\"hint\":\"\",\"code\":\"too_slow\",\"message\":\"slow\"}}";
        const FROM_A_PROXY: &str = "502 <html>";
        for (responses, expected) in [
            (&[OK][..], "revision 7"),
            (&[NO_LEADER], "no leader"),
            (&[UNKNOWN, OK], "revision 7"),
            (&[UNKNOWN, NO_LEADER, OK], "revision 7"),
            (
                &[UNKNOWN, NO_LEADER, NO_LEADER],
                "It is not known whether the change was made: no leader",
            ),
            (
                &[TOO_SLOW, CHANGED, CHANGED],
                "It is not known whether the change was made: changed",
            ),
            (
                &[FROM_A_PROXY, UNKNOWN, NO_LEADER],
                "It is not known whether the change was made: no leader",
            ),
        ] {
            let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let api: ApiConnection = server
                .local_addr()
                .unwrap()
                .to_string()
                .parse::<ApiAddress>()
                .unwrap()
                .into();
            let change: UndrainNode = complete(&json!({}));
            let respond = async {
                for response in responses {
                    let (mut stream, _) = server.accept().await.unwrap();
                    assert!(stream.read(&mut [0; 4_096]).await.unwrap() > 0);
                    let (status, body) = response.split_once(' ').unwrap();
                    let response = format!("HTTP/1.1 {status} x\r\ncontent-length: {}\r\n\r\n{body}", body.len());
                    stream.write_all(response.as_bytes()).await.unwrap();
                }
            };
            let write = api.call(&change);
            let result = match tokio::join!(respond, write).1 {
                Ok(written) => format!("revision {}", written.json["revision"]),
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
            let CliError::Failed { hint, .. } = cli_error(body.clone(), path) else {
                panic!("{path}: there is no hint")
            };
            assert_eq!(hint, expected, "{path}");
        }
    }

    fn cli_error(body: Value, path: &str) -> CliError {
        ApiCallError::Rejected(StatusCode::CONFLICT, body).into_cli_error(&ApiConnection::default(), path)
    }

    #[test]
    fn an_error_of_the_api_contains_all_errors_in_the_catalog() {
        let faults = json!([
            {"key": "pool", "wrong": "it is missing", "hint": "add ?pool=NAME to the request path"},
            {"key": "pool \"web\" retries", "found": "-1", "wrong": "it is less than 0"},
        ]);
        let error = json!({"code": "invalid", "message": "The catalog would have 2 errors.", "hint": "See `faults`.", "faults": faults});
        let CliError::Failed { message, hint } = cli_error(json!({ "error": error }), "") else {
            panic!("another kind of error")
        };
        assert_eq!(
            message,
            "The catalog would have 2 errors.\n\npool\n    wrong:   it is missing\n    hint:    add ?pool=NAME to the \
                request path\n\npool \"web\" retries\n    found:   -1\n    wrong:   it is less than 0"
        );
        assert_eq!(hint, "Correct these errors, and send the request again.");
    }

    #[tokio::test]
    async fn a_failed_connection_gets_a_hint_to_start_a_peer() {
        let unused = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let api = ApiConnection::from(unused.local_addr().unwrap().to_string().parse::<ApiAddress>().unwrap());
        drop(unused);
        let Err(CliError::Failed { message, hint }) = api.call(&ListNodes { pool: None }).await else {
            panic!("the request succeeded")
        };
        assert!(message.contains("cannot connect"), "{message}");
        assert!(hint.contains("evenkeel run"), "{hint}");
    }

    #[tokio::test]
    async fn all_pages_are_requested_and_errors_of_the_api_are_passed_on() {
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let api = server.local_addr().unwrap().to_string();
        let api = ApiConnection::from(api.parse::<ApiAddress>().unwrap());
        let respond = async {
            let mut request_lines = Vec::new();
            for (status, body) in [
                (
                    "200 OK",
                    json!({"as_of": "x", "items": [1, 2], "next": "b c", "missing_peers": ["fra-1"]}),
                ),
                (
                    "200 OK",
                    json!({"as_of": "x", "items": [3], "next": null, "missing_peers": ["fra-1", "waw-1"]}),
                ),
                (
                    "404 Not Found",
                    json!({"error": {"code": "unknown_pool", "message": "no such pool", "hint": "look"}}),
                ),
            ] {
                let (mut stream, _) = server.accept().await.unwrap();
                let mut head = vec![0; 4_096];
                let length = stream.read(&mut head).await.unwrap();
                request_lines.push(
                    String::from_utf8_lossy(&head[..length])
                        .lines()
                        .next()
                        .unwrap()
                        .to_owned(),
                );
                let body = body.to_string();
                let response = format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
                stream.write_all(response.as_bytes()).await.unwrap();
            }
            request_lines
        };
        let request = async {
            let list = api.call(&ListNodes { pool: None }).await.unwrap().json;
            let error = api
                .call(&ListNodes {
                    pool: Some("x".to_owned().into()),
                })
                .await
                .unwrap_err();
            (list, error)
        };
        let (request_lines, (list, error)) = tokio::join!(respond, request);
        assert_eq!(
            list,
            json!({"as_of": "x", "items": [1, 2, 3], "next": null, "missing_peers": ["fra-1", "waw-1"]})
        );
        assert!(matches!(error, CliError::Failed { message, hint } if message == "no such pool" && hint == "look"));
        let request_lines: Vec<_> = request_lines
            .iter()
            .map(|line| line.split(' ').nth(1).unwrap())
            .collect();
        assert_eq!(
            request_lines,
            ["/api/v1/nodes", "/api/v1/nodes?after=b%20c", "/api/v1/nodes?pool=x"]
        );
    }

    #[test]
    fn a_response_of_another_version_may_lack_fields_and_have_unknown_ones() {
        let mut node = json!(complete::<NodeResponse>(&json!({ "id": "web-1" })));
        node.as_object_mut()
            .unwrap()
            .retain(|name, _| !["source", "per_address", "speed"].contains(&name.as_str()));
        (node["state"]["verdict"], node["later"]) = (json!("sleeping\u{1b}"), json!(7));
        let reply = Reply::<NodeResponse>::new(node.clone());
        let verdict = reply.read().unwrap().state.verdict;
        assert_eq!(
            (verdict.known(), verdict.as_str(), &reply.json),
            (None, "sleeping ", &node)
        );

        node["weight"] = json!("heavy");
        let error = Reply::<NodeResponse>::new(node).read().unwrap_err().to_string();
        assert!(
            error.starts_with("Cannot read the response: weight: invalid type"),
            "{error}"
        );
    }

    #[test]
    fn only_the_items_with_an_unknown_value_are_left_out() {
        let child = |state: &str| json!({ "name": state, "state": state, "critical": false, "restarts": 0 });
        let read = |items: Value| {
            let list = json!({ "items": items, "next": null, "as_of": "", "missing_peers": [] });
            let list = Reply::<ListResponse<evenkeel_cluster::supervise::ChildStatus>>::new(list).read();
            list.map(|list| Vec::from_iter(list.items.into_iter().map(|item| item.name)))
                .ok()
        };
        let names = read(json!([
            child("paused"),
            child("running"),
            child("asleep"),
            child("stopped")
        ]));
        assert_eq!(names.unwrap(), ["running", "stopped"]);
        assert_eq!(read(json!([child("running"), { "name": 7 }])), None);
    }
}
