//! HTTP check: sends one `GET` and checks the status and, if configured, a header, a text in the body, or a field of
//! its JSON. Also reads the usage that the node reports in JSON.

use std::pin::{Pin, pin};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::request::Builder;
use http_body_util::{BodyExt, Empty, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http2;
use hyper::header::{CONNECTION, HOST, HeaderName, HeaderValue, USER_AGENT};
use hyper::{Method, Request, Response, Uri};
use hyper_util::rt::{TokioExecutor, TokioIo};
use memchr::memmem;
use serde_json::Value;
use tokio::time::timeout;

use super::connect::{ProbeConnection, RESPONSE_TOO_LARGE, open, with_deadline};
use super::error::{ProbeError, ProbePhase, sanitize_message};
use super::identity::ExpectedText;
use super::report::{ProbeMeasurements, ProbeSuccess};
use super::reported_health;
use crate::http_client;
use crate::model::bounds::{CHECK_ANSWER_BYTES_MAX, HEAD_BYTES_MAX};
use crate::model::{BodyCheck, CheckTarget, ExpectedField, HttpCheck, NodeId, ResourceUsage, Transport};
use crate::sys;
use crate::tls::{InnerProtocol, NodeTls};

/// Maximum time to read and discard the rest of a response body once the result of a health check is known, so that the
/// node sees its connection closed and not reset. An endless body does not delay the result any longer.
const DRAIN_TIME_MAX: Duration = Duration::from_millis(100);

/// Runs an HTTP health check, over HTTP/2 or HTTP/1.1. Returns the result and the time at which it was known.
pub(super) async fn check(
    target: &CheckTarget,
    check: &HttpCheck,
    is_http2: bool,
    tls: &NodeTls,
    deadline: Instant,
    measurements: &mut ProbeMeasurements,
) -> (Result<ProbeSuccess, ProbeError>, Instant) {
    let request = match build_request(target, check, is_http2) {
        Ok(request) => request,
        Err(error) => return (Err(error), sys::now()),
    };
    let protocol = if is_http2 {
        InnerProtocol::Http2
    } else {
        InnerProtocol::Http
    };
    let connection = match open(target, tls, protocol, deadline, measurements).await {
        Ok(connection) => connection,
        Err(error) => return (Err(error), sys::now()),
    };

    // If the head of the response decides the check, the result is saved here. It then counts even if the deadline
    // passes while the body is read.
    let mut result_from_head = None;
    let outcome_or_timeout = with_deadline(deadline, ProbePhase::Answer, async {
        let (answer, connection) = receive_head(connection, request, is_http2).await?;
        let head_outcome = check_head(&answer, check, &target.node);
        let needs_body = head_outcome.is_ok() && check.body != BodyCheck::Any;
        if needs_body {
            return read_and_check_body(connection, answer, check, &target.node, head_outcome, measurements).await;
        }

        result_from_head = Some((head_outcome.clone(), sys::now()));
        if head_outcome.is_ok() {
            record_reported_usage(connection, answer, check, measurements).await;
        } else {
            connection.discard_and_close(answer).await;
        }
        head_outcome
    })
    .await;

    let (outcome, decided_at) = result_from_head.unwrap_or_else(|| (outcome_or_timeout, sys::now()));
    let has_responded = !matches!(outcome, Err(ProbeError::TimedOut(_) | ProbeError::Own(_)));
    if check.accepts_any_response() && has_responded {
        (Ok(ProbeSuccess::Connected), decided_at)
    } else {
        (outcome, decided_at)
    }
}

/// Sends the request and waits for the head of the response. Also returns the connection, which delivers the body.
async fn receive_head(
    connection: ProbeConnection,
    request: Request<Empty<Bytes>>,
    is_http2: bool,
) -> Result<(Response<Incoming>, DrivenConnection), ProbeError> {
    let sent = send_request(connection, request, is_http2).await;
    let (pending_answer, connection) = sent.map_err(|error| ProbeError::from_hyper(&error))?;
    let mut connection = DrivenConnection {
        connection,
        is_open: true,
    };
    let answer = connection.drive(pending_answer).await;
    let answer = answer.map_err(|error| ProbeError::from_hyper(&error))?;
    Ok((answer, connection))
}

/// Reads the whole body, records the resource usage that the node reports in it, and returns the result of the check.
async fn read_and_check_body(
    mut connection: DrivenConnection,
    answer: Response<Incoming>,
    check: &HttpCheck,
    node: &NodeId,
    head_outcome: Result<ProbeSuccess, ProbeError>,
    measurements: &mut ProbeMeasurements,
) -> Result<ProbeSuccess, ProbeError> {
    let body = connection.read_whole_body(answer).await?;
    let json = serde_json::from_slice(&body);
    if let Ok(json) = &json {
        (measurements.usage, measurements.refused) = reported_health::read_usage(json, &check.usage);
    }
    check_body(&body, json, &check.body, node, head_outcome)
}

/// Records the resource usage that the node reports in the body, if the body ends within [`DRAIN_TIME_MAX`].
async fn record_reported_usage(
    mut connection: DrivenConnection,
    answer: Response<Incoming>,
    check: &HttpCheck,
    measurements: &mut ProbeMeasurements,
) {
    let body = timeout(DRAIN_TIME_MAX, connection.drive(read_body(answer))).await;
    if let Ok((body_start, is_whole)) = body {
        (measurements.usage, measurements.refused) = read_usage_in_body(&body_start, is_whole, check);
    }
}

/// Returns the usage that a node reports in a body with this beginning, and a message if it is invalid.
fn read_usage_in_body(begin: &[u8], is_whole: bool, check: &HttpCheck) -> (ResourceUsage, Option<String>) {
    // Many programs send JSON with the content type of text, so the type is ignored.
    match serde_json::from_slice(begin) {
        Ok(json) => reported_health::read_usage(&json, &check.usage),
        Err(_) if !is_whole && begin.trim_ascii_start().starts_with(b"{") => {
            let why = format!("its JSON is larger than {CHECK_ANSWER_BYTES_MAX} bytes");
            (ResourceUsage::default(), Some(why))
        }
        Err(_) => (ResourceUsage::default(), None),
    }
}

/// A future of hyper.
type Pending<T> = Pin<Box<dyn Future<Output = hyper::Result<T>> + Send>>;

/// Sends the request. Returns its response, and the connection, which makes progress only while it is polled.
async fn send_request(
    connection: ProbeConnection,
    request: Request<Empty<Bytes>>,
    is_http2: bool,
) -> hyper::Result<(Pending<Response<Incoming>>, Pending<()>)> {
    if !is_http2 {
        let (mut sender, connection) = http_client::handshake(connection, HEAD_BYTES_MAX).await?;
        return Ok((
            Box::pin(async move { sender.send_request(request).await }),
            Box::pin(connection),
        ));
    }

    let mut builder = http2::Builder::new(TokioExecutor::new());
    builder.max_header_list_size(u32::try_from(HEAD_BYTES_MAX).unwrap_or(u32::MAX));
    let (mut sender, connection) = builder.handshake(TokioIo::new(connection)).await?;
    Ok((
        Box::pin(async move { sender.send_request(request).await }),
        Box::pin(connection),
    ))
}

fn build_request(target: &CheckTarget, check: &HttpCheck, is_http2: bool) -> Result<Request<Empty<Bytes>>, ProbeError> {
    let authority = check.host.as_deref().unwrap_or(&target.authority);
    let method = if check.accepts_any_response() {
        Method::OPTIONS
    } else {
        Method::GET
    };

    let mut request = Request::builder().method(method);
    if is_http2 {
        let uri = absolute_uri(&target.transport, authority, &check.path)?;
        request = request.uri(uri).header(USER_AGENT, http_client::USER_AGENT);
    } else {
        request = request
            .uri(&*check.path)
            .header(HOST, authority)
            .header(USER_AGENT, http_client::USER_AGENT)
            .header(CONNECTION, "close");
    }
    if let Some(scheme) = check.forwarded_proto {
        request = request.header("x-forwarded-proto", scheme);
    }

    finish_request(request, check).map_err(|error| ProbeError::Own(sanitize_message(error)))
}

/// Returns a URI with a scheme and an authority, as HTTP/2 requires.
fn absolute_uri(transport: &Transport, authority: &str, path: &str) -> Result<Uri, ProbeError> {
    let scheme = if *transport == Transport::Plain {
        "http"
    } else {
        "https"
    };
    let uri = Uri::builder().scheme(scheme).authority(authority).path_and_query(path);
    uri.build().map_err(|error| ProbeError::Own(sanitize_message(error)))
}

/// Sets the written headers of a check, which replace those that the request has.
fn finish_request(request: Builder, check: &HttpCheck) -> http::Result<Request<Empty<Bytes>>> {
    let mut request = request.body(Empty::new())?;

    for (name, value) in check.request_headers.iter() {
        let mut value = HeaderValue::from_bytes(value)?;
        value.set_sensitive(true);
        request.headers_mut().insert(HeaderName::try_from(name)?, value);
    }

    Ok(request)
}

fn check_head(answer: &Response<Incoming>, check: &HttpCheck, node: &NodeId) -> Result<ProbeSuccess, ProbeError> {
    let status = answer.status().as_u16();
    let header = check.header.as_ref();
    let outcome = header.map_or(Ok(()), |expected| check_header(answer, expected, node));
    let has_header = header.is_some_and(|expected| answer.headers().contains_key(expected.name.as_str()));
    match outcome {
        // Another id proves that another server responds, whatever the status is. Without any id, a bad status may be
        // an error page of the node.
        Err(error) if has_header && error.is_other_server() => Err(error),
        _ if !check.statuses.contains(status) => Err(ProbeError::Status(status)),
        outcome => outcome.map(|()| ProbeSuccess::Status(status)),
    }
}

/// Returns an error unless the response has the header `name`, with the expected `value` if one is given.
fn check_header(
    answer: &Response<Incoming>,
    ExpectedField { name, value }: &ExpectedField,
    node: &NodeId,
) -> Result<(), ProbeError> {
    let mut received = answer.headers().get_all(name.as_str()).iter();
    let expected = value.as_ref().map(|value| ExpectedText::new(value.as_bytes(), node));
    let is_expected = |received: &HeaderValue| {
        expected
            .as_ref()
            .is_none_or(|expected| received.as_bytes() == &*expected.text)
    };
    if received.any(is_expected) {
        return Ok(());
    }

    let value_suffix = value.as_ref().map(|value| format!(": {value}")).unwrap_or_default();
    let error = ProbeError::Silent(format!("it has no header {name}{value_suffix}"));
    Err(match expected {
        Some(expected) => expected.other_server_error_or(error),
        None => error,
    })
}

/// Checks the body of a response; `json` is the same body, parsed. Returns `head_outcome` if any body is accepted.
fn check_body(
    body: &[u8],
    json: Result<Value, serde_json::Error>,
    check: &BodyCheck,
    node: &NodeId,
    head_outcome: Result<ProbeSuccess, ProbeError>,
) -> Result<ProbeSuccess, ProbeError> {
    match check {
        BodyCheck::Any => head_outcome,
        BodyCheck::Contains(text) => {
            let expected = ExpectedText::new(text, node);
            match memmem::find(body, &expected.text) {
                Some(_) => Ok(ProbeSuccess::Expected),
                None => Err(expected.other_server_error_or(ProbeError::ExpectedMissing { received: body.len() })),
            }
        }
        BodyCheck::Json(field) => {
            let json = json.map_err(|error| {
                ProbeError::Silent(format!("its body is not valid JSON ({})", sanitize_message(error)))
            })?;
            reported_health::read_health(&json, field)
        }
    }
}

/// Reads a response body to its end. Returns its beginning, up to the maximum size for health checks, and whether that
/// is the whole body.
async fn read_body(answer: Response<Incoming>) -> (Vec<u8>, bool) {
    let mut body = answer.into_body();
    let mut begin = Vec::new();
    let mut is_whole = true;
    while let Some(Ok(frame)) = body.frame().await {
        let data = frame.into_data().unwrap_or_default();
        let room = CHECK_ANSWER_BYTES_MAX - begin.len();
        is_whole &= data.len() <= room;
        begin.extend_from_slice(&data[..data.len().min(room)]);
    }
    (begin, is_whole)
}

/// An HTTP connection that is driven only while its health check waits for something, so that it needs no task.
struct DrivenConnection {
    connection: Pending<()>,
    is_open: bool,
}

impl DrivenConnection {
    /// Runs a future while driving the connection. The connection may end at the moment in which it delivers the
    /// response, so its end is no error.
    async fn drive<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            tokio::select! {
                biased;
                done = &mut work => break done,
                _ = &mut self.connection, if self.is_open => self.is_open = false,
            }
        }
    }

    /// Reads a response body, and fails if it is too large for a health check.
    async fn read_whole_body(&mut self, answer: Response<Incoming>) -> Result<Bytes, ProbeError> {
        let body = Limited::new(answer.into_body(), CHECK_ANSWER_BYTES_MAX);
        let collected = self.drive(body.collect()).await;
        let collected = collected.map_err(|error| match error.downcast_ref() {
            Some(error) => ProbeError::from_hyper(error),
            None => ProbeError::Malformed(RESPONSE_TOO_LARGE.to_owned()),
        })?;
        Ok(collected.to_bytes())
    }

    /// Discards a response body and lets the connection close, within [`DRAIN_TIME_MAX`].
    async fn discard_and_close(self, answer: Response<Incoming>) {
        let closed = async {
            if self.is_open {
                let _ = self.connection.await;
            }
        };
        let _ = timeout(DRAIN_TIME_MAX, async { tokio::join!(read_body(answer), closed) }).await;
    }
}
