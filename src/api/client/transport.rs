//! HTTP client for the API of a running peer. Each request has a connection of its own.

use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use evenkeel_core::http_client::{self, BoxError, BoxedStream, RESPONSE_BYTES_MAX};
use evenkeel_core::tls::{ClientHandshakeError, server_name};
use http_body_util::Full;
use hyper::header::{AUTHORIZATION, HOST, HeaderValue};
use hyper::{Method, Request, StatusCode};
use serde_json::Value;
use tokio::net::{TcpStream, UnixStream};
use tokio::runtime;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::address::ApiAddress;
use super::connection::{ApiConnection, ApiTarget, ConnectionOptionsError};
use super::error::CliError;
use super::format::{as_rows, format_value};

pub(crate) use evenkeel_core::http_client::percent_encode;

/// Time limit for a response of the API.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest pause within a streaming response. Peers send a keep-alive more often.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// A response of the API.
#[derive(Debug)]
pub(crate) struct ApiResponse {
    pub(crate) status: StatusCode,
    pub(crate) body: Value,
}

impl ApiResponse {
    /// Returns the body of a successful response, or the error in any other response.
    pub(crate) fn into_body(self) -> Result<Value, CliError> {
        if self.status.is_success() { Ok(self.body) } else { Err(api_error(&self.body)) }
    }
}

/// Converts an error response of the API to the error of a command.
pub(crate) fn api_error(body: &Value) -> CliError {
    let error = &body["error"];
    let message = error["message"].as_str().unwrap_or("The response is not from the API of a peer");
    let faults = faults_text(error);
    if !faults.is_empty() {
        return CliError::new(format_args!("{message}{faults}"), "Correct these errors, and send the request again.");
    }
    CliError::new(
        message,
        error["hint"].as_str().unwrap_or("Check the address of the API: --api, EVENKEEL_API or the context."),
    )
}

/// Formats the `faults` of an API error: a paragraph for each error in the catalog. Empty if there are none.
pub(crate) fn faults_text(error: &Value) -> String {
    let mut text = String::new();
    for fault in as_rows(&error["faults"]) {
        text += &format!("\n\n{}", format_value(&fault["key"]));
        for name in ["found", "wrong", "allowed", "hint"] {
            if fault[name].is_string() {
                text += &format!("\n    {:<9}{}", format!("{name}:"), format_value(&fault[name]));
            }
        }
    }
    text
}

/// Headers and body of a request to the API.
#[derive(Clone, Debug, Default)]
pub(crate) struct RequestContent {
    /// Names and values of the headers.
    pub(crate) fields: Vec<(&'static str, String)>,
    body: bytes::Bytes,
}

impl RequestContent {
    /// Creates a request with a JSON body.
    pub(crate) fn from_json(body: &Value) -> Self {
        let fields = vec![("content-type", "application/json".to_owned())];
        Self { fields, body: bytes::Bytes::from(body.to_string()) }
    }

    /// Returns the size of the request body in bytes.
    pub(crate) fn body_length(&self) -> usize {
        self.body.len()
    }
}

/// Runs a future to completion, on a runtime of its own.
pub(crate) fn block_on<T>(future: impl Future<Output = Result<T, CliError>>) -> Result<T, CliError> {
    let runtime = runtime::Builder::new_current_thread().enable_all().build();
    let runtime =
        runtime.map_err(|error| CliError::new(error, "The system may be out of memory or file descriptors."))?;
    runtime.block_on(future)
}

/// Sends a `GET` request to the API.
pub(crate) async fn get(api: &ApiConnection, path: &str) -> Result<ApiResponse, CliError> {
    send(api, Method::GET, path, &RequestContent::default()).await
}

/// Gets all pages of a list from the API. The result names the missing peers of every page, and its other fields are
/// those of the last page.
pub(crate) async fn get_all_pages(api: &ApiConnection, path: &str, query: &str) -> Result<Value, CliError> {
    let (mut items, mut missing, mut after) = (Vec::new(), Vec::new(), String::new());
    loop {
        let ApiResponse { status, mut body } = get(api, &format!("{path}?{query}{after}")).await?;
        let Some(page) = body["items"].as_array_mut().filter(|_| status.is_success()) else {
            return Err(api_error(&body));
        };
        items.append(page);
        // A peer can be missing in one page, and respond again for the next one.
        if let Some(peers) = body.get_mut("missing_peers").and_then(Value::as_array_mut) {
            peers.retain(|peer| !missing.contains(peer));
            missing.append(peers);
            peers.clone_from(&missing);
        }
        match body["next"].as_str() {
            Some(next) => after = format!("after={}", percent_encode(next)),
            None => {
                body["items"] = Value::Array(items);
                return Ok(body);
            }
        }
    }
}

/// Sends a request to the API, and returns the response.
pub(crate) async fn send(
    api: &ApiConnection,
    method: Method,
    path: &str,
    content: &RequestContent,
) -> Result<ApiResponse, CliError> {
    try_send(api, method, path, content).await.map_err(|error| error.into_cli_error(api))
}

/// Sends a request to the API. The error tells whether the caller can send the request again.
pub(crate) async fn try_send(
    api: &ApiConnection,
    method: Method,
    path: &str,
    content: &RequestContent,
) -> Result<ApiResponse, ApiRequestError> {
    let (status, bytes) = try_send_raw(api, method, path, content).await?;
    let body = serde_json::from_slice(&bytes).map_err(|_| ApiRequestError::NotJson(status))?;
    Ok(ApiResponse { status, body })
}

/// Sends a request to the API whose response may have any content type.
pub(crate) async fn send_raw(
    api: &ApiConnection,
    method: Method,
    path: &str,
    content: &RequestContent,
) -> Result<(StatusCode, bytes::Bytes), CliError> {
    try_send_raw(api, method, path, content).await.map_err(|error| error.into_cli_error(api))
}

async fn try_send_raw(
    api: &ApiConnection,
    method: Method,
    path: &str,
    content: &RequestContent,
) -> Result<(StatusCode, bytes::Bytes), ApiRequestError> {
    // This comes before the timeout, because the user may take a while to type a password.
    api.load_address_and_credentials().map_err(ApiRequestError::Options)?;
    let response = timeout(RESPONSE_TIMEOUT, send_and_receive(api, method, path, content)).await;
    response.unwrap_or(Err(ApiRequestError::Timeout))
}

/// Error of a request to the API that got no valid response.
pub(crate) enum ApiRequestError {
    /// The connection options are incomplete or invalid.
    Options(ConnectionOptionsError),
    Connect(io::Error),
    /// The TLS handshake failed.
    Tls(ClientHandshakeError),
    Timeout,
    Connection(BoxError),
    NotJson(StatusCode),
}

impl ApiRequestError {
    /// Returns true if the API may have processed the request.
    pub(crate) fn may_have_succeeded(&self) -> bool {
        match self {
            Self::Timeout | Self::Connection(_) => true,
            // The error page of a proxy in front of the API.
            Self::NotJson(status) => status.is_server_error(),
            Self::Options(_) | Self::Connect(_) | Self::Tls(_) => false,
        }
    }

    /// Converts the error to that of a command: a message with a hint.
    pub(crate) fn into_cli_error(self, api: &ApiConnection) -> CliError {
        let hint = match self {
            Self::Options(ConnectionOptionsError { message, hint }) => return CliError::new(message, hint),
            Self::Connect(_) | Self::Connection(_) | Self::NotJson(_) if api.needs_other_user() => {
                "Run the command with sudo, or as the user that runs the peer. Other users need --api and a login."
            }
            // The system was not asked for a connection, as after a host name that does not resolve.
            Self::Connect(ref error) if error.raw_os_error().is_none() => {
                "Check the name in the address of the API: --api, EVENKEEL_API or the context."
            }
            Self::Connect(_) => {
                "Start a peer with `evenkeel run` or `evenkeel demo`, or set the address of its API with --api or \
                    EVENKEEL_API. If it runs as a service, see `journalctl -u evenkeel`."
            }
            Self::Tls(ref error) => match error.advice() {
                Some(advice) => {
                    let hint = format!("{advice}; then set it in [api.tls] of the peer, and here with --ca-file");
                    return CliError::new(format_args!("Request to {api} failed: {self}"), hint);
                }
                None => {
                    "Set --ca-file to the certificate of the API or of its CA. If the API does not use TLS, use \
                        http://."
                }
            },
            Self::Timeout => "Check the network, and the log of the peer.",
            Self::Connection(_) => {
                "Check that this is the address of an API, with https:// if the API uses TLS, and check the log of the \
                    peer."
            }
            Self::NotJson(_) => "Check that this is the address of an API, not of a listener.",
        };
        CliError::new(format_args!("Request to {api} failed: {self}"), hint)
    }
}

impl fmt::Display for ApiRequestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Options(error) => f.write_str(&error.message),
            Self::Connect(error) => write!(f, "cannot connect: {error}"),
            Self::Tls(error) => write!(f, "TLS error: {}", error.error()),
            Self::Timeout => write!(f, "no response within {RESPONSE_TIMEOUT:?}"),
            Self::Connection(error) => write!(f, "connection error: {error}"),
            Self::NotJson(status) => write!(f, "status {status}, but the response is not JSON"),
        }
    }
}

/// Sends a `POST` request to the API whose response has one JSON object per line, and passes each object to the
/// function `on_value` as it arrives. Returns the error response, if there is one.
pub(crate) async fn post_and_follow(
    api: &ApiConnection,
    path: &str,
    content: &RequestContent,
    mut on_value: impl FnMut(Value),
) -> Result<Option<Value>, CliError> {
    let line = |line: &[u8]| {
        on_value(serde_json::from_slice(line).map_err(|error| ApiRequestError::Connection(error.into()))?);
        Ok(())
    };
    read_lines(api, Method::POST, path, content, line).await.map_err(|error| error.into_cli_error(api))
}

/// Follows an event stream of the API, and passes each event to the function `on_event`. The stream resumes after the
/// event with the id `last`, or begins now if `last` is empty. `last` is updated with each event. Returns the error
/// response, if there is one.
pub(crate) async fn follow_events(
    api: &ApiConnection,
    path: &str,
    last: &mut String,
    mut on_event: impl FnMut(&Value) -> io::Result<()>,
) -> Result<Option<Value>, CliError> {
    let mut sent = RequestContent::default();
    sent.fields.push(("accept", "text/event-stream".to_owned()));
    if !last.is_empty() {
        sent.fields.push(("last-event-id", last.clone()));
    }
    let (mut id, mut output_error) = (last.clone(), None);
    let line = |line: &[u8]| {
        let line = String::from_utf8_lossy(line);
        if let Some(value) = line.strip_prefix("id: ") {
            id = value.trim_end().to_owned();
        }
        if let Some(data) = line.strip_prefix("data: ") {
            let event = serde_json::from_str(data).map_err(|error| ApiRequestError::Connection(error.into()))?;
            if let Err(error) = on_event(&event) {
                output_error = Some(error);
                return Err(ApiRequestError::Timeout);
            }
        }
        // An empty line ends an event, which then counts as received.
        if line.trim_end().is_empty() {
            last.clone_from(&id);
        }
        Ok(())
    };
    let ended = read_lines(api, Method::GET, path, &sent, line).await;
    match output_error {
        Some(error) => Err(CliError::Output(error)),
        None => ended.map_err(|error| error.into_cli_error(api)),
    }
}

/// Reads a response of the API line by line as it arrives. Fails if the response does not begin within
/// [`RESPONSE_TIMEOUT`], or if no line arrives for [`READ_TIMEOUT`].
async fn read_lines(
    api: &ApiConnection,
    method: Method,
    path: &str,
    content: &RequestContent,
    mut on_line: impl FnMut(&[u8]) -> Result<(), ApiRequestError>,
) -> Result<Option<Value>, ApiRequestError> {
    let late = |_| ApiRequestError::Timeout;
    // This comes before the timeout, because the user may take a while to type a password.
    api.load_address_and_credentials().map_err(ApiRequestError::Options)?;
    let stream = timeout(RESPONSE_TIMEOUT, connect(api)).await.map_err(late)??;
    let response = http_client::send_request(stream, build_request(api, method, path, content)?);
    let response = timeout(RESPONSE_TIMEOUT, response).await.map_err(late)?;
    let response = response.map_err(|error| ApiRequestError::Connection(error.into()))?;
    let (status, mut body) = (response.status(), response.into_body());
    if !status.is_success() {
        let body = timeout(READ_TIMEOUT, body.read_to_end(RESPONSE_BYTES_MAX)).await.map_err(late)?;
        let body = body.map_err(ApiRequestError::Connection)?;
        return serde_json::from_slice(&body).map(Some).map_err(|_| ApiRequestError::NotJson(status));
    }
    while let Some(line) =
        timeout(READ_TIMEOUT, body.next_line()).await.map_err(late)?.map_err(ApiRequestError::Connection)?
    {
        on_line(&line)?;
    }
    Ok(None)
}

/// Connects to the address of an API, without a TLS handshake.
pub(crate) async fn open_stream(address: &ApiAddress) -> io::Result<BoxedStream> {
    match address {
        ApiAddress::Unix(path) => Ok(Box::new(UnixStream::connect(path).await?)),
        ApiAddress::Net(address) => {
            let host = address.host.to_string();
            let host = host.trim_start_matches('[').trim_end_matches(']');
            Ok(Box::new(TcpStream::connect((host, address.port)).await?))
        }
    }
}

async fn connect(api: &ApiConnection) -> Result<BoxedStream, ApiRequestError> {
    let ApiTarget { address, tls, .. } = api.load_address_and_credentials().map_err(ApiRequestError::Options)?;
    let stream = open_stream(address).await.map_err(ApiRequestError::Connect)?;
    let (ApiAddress::Net(address), Some(tls)) = (address, tls) else { return Ok(stream) };
    let name = server_name(&address.host).map_err(|error| ApiRequestError::Connect(io::Error::other(error)))?;
    let connector = TlsConnector::from(Arc::clone(tls));
    let stream = connector.connect(name.clone(), stream).await;
    Ok(Box::new(stream.map_err(|error| ApiRequestError::Tls(ClientHandshakeError::new(error, name)))?))
}

fn build_request(
    api: &ApiConnection,
    method: Method,
    path: &str,
    content: &RequestContent,
) -> Result<Request<Full<bytes::Bytes>>, ApiRequestError> {
    let ApiTarget { address, authorization, .. } =
        api.load_address_and_credentials().map_err(ApiRequestError::Options)?;
    let request = Request::builder().method(method).uri(path).header(HOST, address.authority());
    let request = content.fields.iter().fold(request, |request, (name, value)| request.header(*name, value));
    let mut request =
        request.body(Full::new(content.body.clone())).map_err(|error| ApiRequestError::Connection(error.into()))?;
    if let Some(value) = authorization {
        let mut field = HeaderValue::from_str(value).map_err(|error| ApiRequestError::Connection(error.into()))?;
        field.set_sensitive(true);
        request.headers_mut().insert(AUTHORIZATION, field);
    }
    Ok(request)
}

async fn send_and_receive(
    api: &ApiConnection,
    method: Method,
    path: &str,
    content: &RequestContent,
) -> Result<(StatusCode, bytes::Bytes), ApiRequestError> {
    let stream = connect(api).await?;
    let response = http_client::send_request(stream, build_request(api, method, path, content)?).await;
    let response = response.map_err(|error| ApiRequestError::Connection(error.into()))?;
    let status = response.status();
    let body = response.into_body().read_to_end(RESPONSE_BYTES_MAX).await.map_err(ApiRequestError::Connection)?;
    Ok((status, body))
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[test]
    fn an_error_of_the_api_contains_all_errors_in_the_catalog() {
        let faults = json!([
            {"key": "pool", "wrong": "it is missing", "hint": "add ?pool=NAME to the request path"},
            {"key": "pool \"web\" retries", "found": "-1", "wrong": "it is less than 0"},
        ]);
        let error = json!({"message": "The catalog would have 2 errors.", "hint": "See `faults`.", "faults": faults});
        let CliError::Failed { message, hint } = api_error(&json!({ "error": error })) else {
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
        let Err(CliError::Failed { message, hint }) = get(&api, "/health").await else {
            panic!("the request succeeded")
        };
        assert!(message.contains("cannot connect"), "{message}");
        assert!(hint.contains("evenkeel run"), "{hint}");
    }

    #[test]
    fn a_name_that_does_not_resolve_gets_a_hint_to_check_it() {
        let api = ApiConnection::from("lb.invalid:8080".parse::<ApiAddress>().unwrap());
        let error = ApiRequestError::Connect(io::Error::other("failed to lookup address information"));
        let CliError::Failed { hint, .. } = error.into_cli_error(&api) else { panic!("another kind of error") };
        assert!(hint.starts_with("Check the name"), "{hint}");
    }

    #[test]
    fn a_response_that_is_not_http_gets_a_hint_to_use_tls() {
        let error = ApiRequestError::Connection("invalid HTTP version parsed".into());
        let CliError::Failed { hint, .. } = error.into_cli_error(&ApiConnection::default()) else {
            panic!("another kind of error")
        };
        assert!(hint.contains("https:// if the API uses TLS"), "{hint}");
    }

    #[tokio::test(start_paused = true)]
    async fn an_event_stream_does_not_wait_forever_for_a_tls_handshake() {
        // The system accepts the connection, but nobody responds.
        let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let api = format!("https://{}", silent.local_addr().unwrap());
        let api = ApiConnection::from(api.parse::<ApiAddress>().unwrap());
        let mut last = String::new();
        let followed = follow_events(&api, "/api/v1/events", &mut last, |_| Ok(()));
        let result = timeout(2 * RESPONSE_TIMEOUT, followed).await.expect("an error after the timeout");
        let Err(CliError::Failed { message, .. }) = result else { panic!("the peer responded") };
        assert!(message.contains("no response within 10s"), "{message}");
    }

    #[tokio::test]
    async fn all_pages_are_requested_and_errors_of_the_api_are_passed_on() {
        let server = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let api = server.local_addr().unwrap().to_string();
        let api = ApiConnection::from(api.parse::<ApiAddress>().unwrap());
        let respond = async {
            let mut request_lines = Vec::new();
            for (status, body) in [
                ("200 OK", json!({"items": [1, 2], "next": "b c", "missing_peers": ["fra-1"]})),
                ("200 OK", json!({"items": [3], "next": null, "missing_peers": ["fra-1", "waw-1"]})),
                (
                    "404 Not Found",
                    json!({"error": {"code": "unknown_pool", "message": "no such pool", "hint": "look"}}),
                ),
            ] {
                let (mut stream, _) = server.accept().await.unwrap();
                let mut head = vec![0; 4_096];
                let length = stream.read(&mut head).await.unwrap();
                request_lines.push(String::from_utf8_lossy(&head[..length]).lines().next().unwrap().to_owned());
                let body = body.to_string();
                let response = format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
                stream.write_all(response.as_bytes()).await.unwrap();
            }
            request_lines
        };
        let request = async {
            let list = get_all_pages(&api, "/api/v1/nodes", "").await.unwrap();
            let error = get_all_pages(&api, "/api/v1/nodes", "pool=x&").await.unwrap_err();
            (list, error)
        };
        let (request_lines, (list, error)) = tokio::join!(respond, request);
        assert_eq!(list, json!({"items": [1, 2, 3], "next": null, "missing_peers": ["fra-1", "waw-1"]}));
        assert!(matches!(error, CliError::Failed { message, hint } if message == "no such pool" && hint == "look"));
        let request_lines: Vec<_> = request_lines.iter().map(|line| line.split(' ').nth(1).unwrap()).collect();
        assert_eq!(request_lines, ["/api/v1/nodes?", "/api/v1/nodes?after=b%20c", "/api/v1/nodes?pool=x&"]);
    }
}
