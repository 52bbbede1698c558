//! Makes the spans of a request that has ended: one for the request, and a child span for each attempt at a node.
//!
//! Attributes have the names of the OpenTelemetry semantic conventions for HTTP spans. Those without a convention begin
//! with `evenkeel.`.

use std::num::{NonZeroU64, NonZeroU128};
use std::time::{Instant, SystemTime};

use evenkeel_core::route::host_of;
use evenkeel_core::route::path::without_secrets;

use super::request_trace::{RequestTrace, TracedAttempt};
use crate::access_log::{AccessLogRecord, ExchangeEnd, LoggedRequest};

/// Maximum length of an attribute that a client chose, in bytes.
const TEXT_BYTES_MAX: usize = 1_024;

/// The HTTP methods that the OpenTelemetry conventions define. Any other method is reported as `_OTHER`.
const METHODS: [&str; 9] = [
    "GET", "HEAD", "POST", "PUT", "DELETE", "CONNECT", "OPTIONS", "TRACE", "PATCH",
];
const OTHER_METHOD: &str = "_OTHER";

/// A trace span that has ended.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Span {
    pub(super) trace: NonZeroU128,
    pub(super) id: NonZeroU64,
    pub(super) parent: Option<NonZeroU64>,
    pub(super) kind: Kind,
    pub(super) name: String,
    pub(super) began: SystemTime,
    pub(super) ended: SystemTime,
    /// The error with which the request or the attempt ended, if there was one.
    pub(super) error: Option<String>,
    pub(super) attributes: Vec<(&'static str, AttributeValue)>,
}

/// The kind of a trace span.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Kind {
    /// The request, as this peer served it.
    Served,
    /// An attempt to get a response from a node.
    Asked,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum AttributeValue {
    Text(String),
    Number(i64),
}

impl From<&str> for AttributeValue {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

impl From<String> for AttributeValue {
    fn from(text: String) -> Self {
        Self::Text(text)
    }
}

impl From<u64> for AttributeValue {
    fn from(number: u64) -> Self {
        Self::Number(i64::try_from(number).unwrap_or(i64::MAX))
    }
}

impl From<u16> for AttributeValue {
    fn from(number: u16) -> Self {
        Self::Number(number.into())
    }
}

/// Returns the trace spans of the request in `record`, which started at `began`.
pub(super) fn spans_of_exchange(trace: &RequestTrace, record: &AccessLogRecord<'_>, began: Instant) -> Vec<Span> {
    let Some(request) = &record.request else {
        return Vec::new();
    };

    let attempt_spans = trace
        .tries
        .iter()
        .enumerate()
        .map(|(number, attempt)| client_span(trace, number, attempt, request, record, began));
    std::iter::once(server_span(trace, request, record))
        .chain(attempt_spans)
        .collect()
}

fn server_span(trace: &RequestTrace, request: &LoggedRequest<'_>, record: &AccessLogRecord<'_>) -> Span {
    let note = record.note;
    let method = known_method(request);
    let name = match record.route {
        Some(route) => format!("{} {route}", method_for_span_name(method)),
        None => method_for_span_name(method).to_owned(),
    };

    let error = match (note.server_error().or(note.status), note.end) {
        (Some(status @ 500..), _) => Some(status.to_string()),
        // A client may disconnect at any time, which is no error.
        (_, ExchangeEnd::Whole | ExchangeEnd::ClientGone) => None,
        (_, end) => Some(end.name().to_owned()),
    };
    let mut attributes = server_attributes(method, request, record);
    if let Some(error) = &error {
        attributes.push(("error.type", error.as_str().into()));
    }

    let began = SystemTime::from(record.began);
    Span {
        trace: trace.id,
        id: trace.span,
        parent: trace.parent,
        kind: Kind::Served,
        name,
        began,
        ended: began + record.duration,
        error,
        attributes,
    }
}

fn server_attributes(
    method: &str,
    request: &LoggedRequest<'_>,
    record: &AccessLogRecord<'_>,
) -> Vec<(&'static str, AttributeValue)> {
    let note = record.note;
    let mut attributes: Vec<(&'static str, AttributeValue)> = vec![
        ("http.request.method", method.into()),
        ("url.scheme", record.scheme.into()),
        ("url.path", truncated_text(&without_secrets(request.target))),
        ("client.address", record.client.to_string().into()),
        ("network.peer.address", record.sender.ip().to_string().into()),
        ("network.peer.port", record.sender.port().into()),
        ("network.protocol.version", protocol_version(request).into()),
        ("http.request.body.size", note.bytes_in.into()),
        ("http.response.body.size", note.bytes_out.into()),
        ("evenkeel.listener", record.listener.as_str().into()),
        ("evenkeel.end", note.end.name().into()),
    ];

    if method == OTHER_METHOD {
        attributes.push(("http.request.method_original", truncated_text(request.method)));
    }
    let host = host_of(request.authority);
    if !host.is_empty() {
        attributes.push(("server.address", truncated_text(host)));
    }
    if let Some(user_agent) = request.fields.first_value_including_dropped(b"user-agent") {
        attributes.push(("user_agent.original", truncated_text(user_agent)));
    }

    if let Some(status) = note.status {
        attributes.push(("http.response.status_code", status.into()));
    }
    if let Some(status) = note.grpc_status {
        attributes.push(("rpc.grpc.status_code", u16::from(status.code()).into()));
    }

    if let Some(route) = record.route {
        attributes.push(("evenkeel.route", route.as_str().into()));
    }
    if let Some(pool) = &note.pool {
        attributes.push(("evenkeel.pool", pool.as_str().into()));
    }
    if let Some(node) = &note.node {
        attributes.push(("evenkeel.node", node.as_str().into()));
    }
    if let Some(reason) = note.own {
        attributes.push(("evenkeel.own", reason.into()));
    }
    attributes
}

/// Returns the span of one attempt to send the request to a node.
fn client_span(
    trace: &RequestTrace,
    earlier_attempts: usize,
    attempt: &TracedAttempt,
    request: &LoggedRequest<'_>,
    record: &AccessLogRecord<'_>,
    exchange_began: Instant,
) -> Span {
    let method = known_method(request);
    let mut attributes: Vec<(&'static str, AttributeValue)> = vec![
        ("http.request.method", method.into()),
        ("server.address", attempt.address.host.to_string().into()),
        ("server.port", attempt.address.port.into()),
        ("url.full", attempt_url(attempt)),
        ("evenkeel.pool", attempt.pool.as_str().into()),
        ("evenkeel.node", attempt.node.as_str().into()),
    ];
    if let Some(peer) = &attempt.through {
        attributes.push(("evenkeel.through", peer.as_str().into()));
    }
    if earlier_attempts > 0 {
        attributes.push(("http.request.resend_count", (earlier_attempts as u64).into()));
    }
    if let Some(status) = attempt.status {
        attributes.push(("http.response.status_code", status.into()));
    }

    let lasted_until_end = attempt.ended.is_none();
    let has_exchange_failed = !matches!(record.note.end, ExchangeEnd::Whole | ExchangeEnd::ClientGone);
    let error = match (attempt.status, attempt.failure) {
        (Some(status @ 400..), _) => Some(status.to_string()),
        (Some(_), _) if lasted_until_end && has_exchange_failed => Some(record.note.end.name().to_owned()),
        (Some(_), _) => None,
        (None, Some(failure)) => Some(failure.to_owned()),
        (None, None) => Some("the request ended before the node responded".to_owned()),
    };
    if let Some(error) = &error {
        attributes.push(("error.type", error.as_str().into()));
    }

    let wall_began = SystemTime::from(record.began);
    let to_wall_time = |time: Instant| wall_began + time.saturating_duration_since(exchange_began);
    Span {
        trace: trace.id,
        id: attempt.span,
        parent: Some(trace.span),
        kind: Kind::Asked,
        name: method_for_span_name(method).to_owned(),
        began: to_wall_time(attempt.began),
        ended: attempt.ended.map_or(wall_began + record.duration, to_wall_time),
        error,
        attributes,
    }
}

fn known_method(request: &LoggedRequest<'_>) -> &'static str {
    METHODS
        .into_iter()
        .find(|method| method.as_bytes() == request.method)
        .unwrap_or(OTHER_METHOD)
}

/// Returns the HTTP method as it occurs in the name of a span.
fn method_for_span_name(method: &'static str) -> &'static str {
    if method == OTHER_METHOD { "HTTP" } else { method }
}

/// Returns the URL that was requested from a node.
fn attempt_url(attempt: &TracedAttempt) -> AttributeValue {
    let scheme = if attempt.address.tls { "https://" } else { "http://" };
    let authority = attempt.address.authority();
    let target = without_secrets(&attempt.target);
    truncated_text(&[scheme.as_bytes(), authority.as_bytes(), &target].concat())
}

fn protocol_version(request: &LoggedRequest<'_>) -> &'static str {
    match request.protocol {
        "HTTP/2.0" => "2",
        other => other.trim_start_matches("HTTP/"),
    }
}

/// Returns client data as text, truncated to [`TEXT_BYTES_MAX`] bytes.
fn truncated_text(bytes: &[u8]) -> AttributeValue {
    AttributeValue::Text(String::from_utf8_lossy(&bytes[..bytes.len().min(TEXT_BYTES_MAX)]).into_owned())
}

#[cfg(test)]
mod tests;
