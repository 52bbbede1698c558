//! HTTP requests to the API of a running peer. Each has a connection of its own.

use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use evenkeel_core::http_client::{self, BoxError, BoxedStream, RESPONSE_BYTES_MAX, ResponseBody};
use evenkeel_core::sys;
use evenkeel_core::tls::ClientHandshakeError;
use evenkeel_proxy::REVISION_FIELD;
use http_body_util::Full;
use hyper::header::{AUTHORIZATION, HOST, HeaderValue};
use hyper::{Method, Request, StatusCode};
use tokio::net::{TcpStream, UnixStream};
use tokio::runtime;
use tokio::time::{sleep, timeout};

use super::address::ApiAddress;
use super::connection::{ApiConnection, ApiTarget, ConnectionOptionsError};
use super::error::CliError;
use crate::api::operation::ErrorResponse;
use crate::api::operation::write::SUDO_USER;
use crate::config::Environment;

/// Time limit for a response of the API.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest pause within a streaming response. Peers send a keep-alive more often.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for which a request to a site is repeated. Distant peers elect a new leader within it.
const REPEAT_TIME_MAX: Duration = Duration::from_secs(20);
const REPEAT_PAUSE: Duration = Duration::from_millis(500);

/// A request to the API.
#[derive(Clone, Debug)]
pub(crate) struct ApiRequest {
    pub(crate) method: Method,
    /// The path with its query.
    pub(crate) target: String,
    pub(crate) headers: Vec<(&'static str, String)>,
    /// JSON; empty if there is no body.
    pub(crate) body: Bytes,
}

/// Runs a future to completion, on a runtime of its own.
pub(crate) fn block_on<T>(future: impl Future<Output = Result<T, CliError>>) -> Result<T, CliError> {
    let runtime = runtime::Builder::new_current_thread().enable_all().build();
    let runtime =
        runtime.map_err(|error| CliError::new(error, "The system may be out of memory or file descriptors."))?;
    runtime.block_on(future)
}

/// Sends a request, and returns the status and the body of its response. The address of a site stands for the whole
/// cluster, so a request is repeated there while the cluster recovers from the loss of a peer.
pub(crate) async fn send(api: &ApiConnection, request: &ApiRequest) -> Result<(StatusCode, Bytes), ApiRequestError> {
    // This comes before the timeout, because the user may take a while to type a password.
    let ApiTarget { peers, .. } = api.load_address_and_credentials().map_err(ApiRequestError::Options)?;
    let deadline = sys::now() + REPEAT_TIME_MAX;

    loop {
        let result = send_to_one_peer(api, request).await;
        let is_repeatable = match &result {
            Ok((status, body)) => is_rejected_for_now(*status, body),
            Err(error) => request.method.is_safe() || !error.may_have_succeeded(),
        };

        let is_site = peers.site_revision().is_some();
        if is_site && (is_repeatable || result.is_err()) {
            peers.prefer_another();
        }
        if !is_site || !is_repeatable || sys::now() >= deadline {
            return result;
        }
        sleep(REPEAT_PAUSE).await;
    }
}

/// Returns true if a request has changed nothing, and may succeed in a moment or at another peer.
fn is_rejected_for_now(status: StatusCode, body: &[u8]) -> bool {
    if status != StatusCode::SERVICE_UNAVAILABLE {
        return false;
    }
    let json: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
    ErrorResponse::from_json(&json).is_some_and(|error| error.code == "no_leader" || error.code == "busy")
}

async fn send_to_one_peer(api: &ApiConnection, request: &ApiRequest) -> Result<(StatusCode, Bytes), ApiRequestError> {
    let exchange = async {
        let response = begin_exchange(api, request).await?;
        let status = response.status();
        let body = response.into_body().read_to_end(RESPONSE_BYTES_MAX).await;
        Ok((status, body.map_err(ApiRequestError::Connection)?))
    };
    timeout(RESPONSE_TIMEOUT, exchange)
        .await
        .unwrap_or(Err(ApiRequestError::Timeout))
}

/// Error of a request to the API that got no valid response.
#[derive(Debug)]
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
            Self::Connect(_)
                if api
                    .load_address_and_credentials()
                    .is_ok_and(|target| target.address.is_tls()) =>
            {
                "Check the host and the port in --api, EVENKEEL_API or the context, and that a peer runs there."
            }
            Self::Connect(_) => {
                "Start a peer with `evenkeel run` or `evenkeel demo`, or set the address of its API with --api or \
                    EVENKEEL_API. If it runs as a service, see `journalctl -u evenkeel`."
            }
            Self::Tls(ref error) => match error.advice() {
                Some(advice) => {
                    let hint = format!(
                        "{advice}; then set it for the site or in [api.tls] of the peer, and here with --ca-file"
                    );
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
            Self::NotJson(status) => hint_for_page(status),
        };
        CliError::new(format_args!("Request to {api} failed: {self}"), hint)
    }
}

/// Returns the hint for a response of a listener, where the command has expected the API.
fn hint_for_page(status: StatusCode) -> &'static str {
    match status.as_u16() {
        300..=399 => "Commands follow no redirect. For a site, use https://, and set api = true in its `dashboard`.",
        401 => "This site asks for a login. Set api = true in its `dashboard`, and use a token of `evenkeel tokens`.",
        403 | 429 => {
            "A ban, a limit or a route may refuse this client: see `evenkeel requests` at a peer. A site also needs \
             https://, and api = true in its `dashboard`."
        }
        _ => {
            "Check that this is the address of an API, not of a listener. A site serves the API only with api = true \
             in its `dashboard`."
        }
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

/// The way in which [`read_lines`] ends if the connection does not fail.
#[derive(Debug)]
pub(crate) enum StreamEnd {
    /// The peer has ended the stream, or the reader wants no more lines.
    Finished,
    /// The peer has responded with this unsuccessful status and body, instead of a stream.
    Rejected(StatusCode, Bytes),
}

/// Sends a request, and passes each line of a successful response to the function `on_line`, until that returns false.
/// Fails if the response does not begin within [`RESPONSE_TIMEOUT`], or pauses for [`READ_TIMEOUT`].
pub(crate) async fn read_lines(
    api: &ApiConnection,
    request: &ApiRequest,
    mut on_line: impl FnMut(&[u8]) -> bool,
) -> Result<StreamEnd, ApiRequestError> {
    let timed_out = |_| ApiRequestError::Timeout;
    api.load_address_and_credentials().map_err(ApiRequestError::Options)?;
    let response = timeout(RESPONSE_TIMEOUT, begin_exchange(api, request))
        .await
        .map_err(timed_out)??;

    let status = response.status();
    let mut body = response.into_body();
    if !status.is_success() {
        let body = timeout(READ_TIMEOUT, body.read_to_end(RESPONSE_BYTES_MAX))
            .await
            .map_err(timed_out)?;
        return Ok(StreamEnd::Rejected(status, body.map_err(ApiRequestError::Connection)?));
    }

    loop {
        let read = timeout(READ_TIMEOUT, body.next_line()).await.map_err(timed_out)?;
        let Some(line) = read.map_err(ApiRequestError::Connection)? else {
            return Ok(StreamEnd::Finished);
        };
        let wants_more = on_line(&line);
        if !wants_more {
            return Ok(StreamEnd::Finished);
        }
    }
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

/// Returns the part of a user name that is valid in a header.
pub(super) fn name_for_header(name: &str) -> String {
    name.chars().filter(char::is_ascii_graphic).take(64).collect()
}

/// Sends a request on a new connection, and waits for the head of its response.
async fn begin_exchange(
    api: &ApiConnection,
    request: &ApiRequest,
) -> Result<http::Response<ResponseBody>, ApiRequestError> {
    let ApiTarget {
        address,
        authorization,
        tls,
        peers,
    } = api.load_address_and_credentials().map_err(ApiRequestError::Options)?;
    let ApiRequest {
        method,
        target,
        headers,
        body,
    } = request;

    let mut head = Request::builder()
        .method(method)
        .uri(target)
        .header(HOST, address.authority());
    for (name, value) in headers {
        head = head.header(*name, value);
    }
    if !body.is_empty() {
        head = head.header("content-type", "application/json");
    }
    if let Some(revision) = peers.site_revision() {
        head = head.header(REVISION_FIELD, revision);
    }
    if address.is_command_socket()
        && let Some(name) = Environment::of_process().sudo_user()
    {
        head = head.header(SUDO_USER, name_for_header(name));
    }

    let mut request = head
        .body(Full::new(body.clone()))
        .map_err(|error| ApiRequestError::Connection(error.into()))?;
    if let Some(value) = authorization {
        let mut field = HeaderValue::from_str(value).map_err(|error| ApiRequestError::Connection(error.into()))?;
        field.set_sensitive(true);
        request.headers_mut().insert(AUTHORIZATION, field);
    }

    let stream = match address {
        ApiAddress::Net(address) => peers.connect(address, tls.as_ref()).await?,
        ApiAddress::Unix(_) => open_stream(address).await.map_err(ApiRequestError::Connect)?,
    };
    let response = http_client::send_request(stream, request).await;
    let response = response.map_err(|error| ApiRequestError::Connection(error.into()))?;
    peers.record_response(response.headers());
    Ok(response)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn a_write_to_a_site_is_repeated_only_while_it_has_certainly_changed_nothing() {
        let server = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let api = ApiConnection::from(ApiAddress::Net(server.local_addr().unwrap().into()));
        let respond = async {
            let mut names_revision = Vec::new();
            for code in ["no_leader", "write_outcome_unknown"] {
                let (mut stream, _) = server.accept().await.unwrap();
                let mut head = [0; 4_096];
                let length = stream.read(&mut head).await.unwrap();
                names_revision.push(
                    String::from_utf8_lossy(&head[..length])
                        .to_lowercase()
                        .contains("revision: 7\r\n"),
                );

                let body = serde_json::json!({ "error": { "code": code, "message": "", "hint": "" } });
                let response = format!("HTTP/1.1 503 x\r\n{REVISION_FIELD}: 7\r\n\r\n{body}");
                stream.write_all(response.as_bytes()).await.unwrap();
            }
            names_revision
        };
        let request = ApiRequest {
            method: Method::POST,
            target: "/".to_owned(),
            headers: Vec::new(),
            body: Bytes::new(),
        };

        let (names_revision, result) = tokio::join!(respond, send(&api, &request));
        assert_eq!(names_revision, [false, true]);
        assert!(String::from_utf8_lossy(&result.unwrap().1).contains("write_outcome_unknown"));
    }

    #[test]
    fn a_name_that_does_not_resolve_gets_a_hint_to_check_it() {
        let api = ApiConnection::from("lb.invalid:8080".parse::<ApiAddress>().unwrap());
        let error = ApiRequestError::Connect(io::Error::other("failed to lookup address information"));
        let CliError::Failed { hint, .. } = error.into_cli_error(&api) else {
            panic!("another kind of error")
        };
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
        let request = ApiRequest {
            method: Method::GET,
            target: "/".to_owned(),
            headers: Vec::new(),
            body: Bytes::new(),
        };
        let followed = read_lines(&api, &request, |_| true);
        let result = timeout(2 * RESPONSE_TIMEOUT, followed)
            .await
            .expect("an error after the timeout");
        let message = result.unwrap_err().to_string();
        assert!(message.contains("no response within 10s"), "{message}");
    }
}
