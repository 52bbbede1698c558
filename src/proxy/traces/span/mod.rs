//! Makes the spans of a request that has ended: one for the request, and a child span for each attempt at a node.
//!
//! Attributes have the names of the OpenTelemetry semantic conventions for HTTP spans. Those without a convention begin
//! with `evenkeel.`.

use std::num::{NonZeroU64, NonZeroU128};
use std::time::{Instant, SystemTime};

use evenkeel_core::model::RouteName;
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
    let AccessLogRecord {
        request: Some(request), ..
    } = record
    else {
        return Vec::new();
    };
    let of_tries = trace
        .tries
        .iter()
        .enumerate()
        .map(|(number, attempt)| client_span(trace, number, attempt, request, record, began));
    std::iter::once(server_span(trace, request, record))
        .chain(of_tries)
        .collect()
}

fn server_span(trace: &RequestTrace, request: &LoggedRequest<'_>, record: &AccessLogRecord<'_>) -> Span {
    let note = record.note;
    let method = known_method(request);
    let name = record.route.map_or_else(
        || method_for_span_name(method).to_owned(),
        |route| format!("{} {route}", method_for_span_name(method)),
    );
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
    let mut add = |name, value: Option<AttributeValue>| attributes.extend(value.map(|value| (name, value)));
    add(
        "http.request.method_original",
        (method == OTHER_METHOD).then(|| truncated_text(request.method)),
    );
    let host = host_of(request.authority);
    add("server.address", (!host.is_empty()).then(|| truncated_text(host)));
    add(
        "user_agent.original",
        request
            .fields
            .first_value_including_dropped(b"user-agent")
            .map(truncated_text),
    );
    add("http.response.status_code", note.status.map(AttributeValue::from));
    add(
        "rpc.grpc.status_code",
        note.grpc_status.map(|status| u16::from(status.code()).into()),
    );
    add(
        "evenkeel.route",
        record.route.map(RouteName::as_str).map(AttributeValue::from),
    );
    add("evenkeel.pool", note.pool.as_ref().map(|pool| pool.as_str().into()));
    add("evenkeel.node", note.node.as_ref().map(|node| node.as_str().into()));
    add("evenkeel.own", note.own.map(AttributeValue::from));
    let error = match (note.server_error().or(note.status), note.end) {
        (Some(status @ 500..), _) => Some(status.to_string()),
        // A client may disconnect at any time, which is no error.
        (_, ExchangeEnd::Whole | ExchangeEnd::ClientGone) => None,
        (_, end) => Some(end.name().to_owned()),
    };
    let wall = SystemTime::from(record.began);
    let kind = Kind::Served;
    build_span(
        trace,
        (trace.span, trace.parent, kind),
        name,
        (wall, wall + record.duration),
        error,
        attributes,
    )
}

fn client_span(
    trace: &RequestTrace,
    number: usize,
    attempt: &TracedAttempt,
    request: &LoggedRequest<'_>,
    record: &AccessLogRecord<'_>,
    exchange_began: Instant,
) -> Span {
    let wall = |at: Instant| SystemTime::from(record.began) + at.saturating_duration_since(exchange_began);
    let ended = attempt
        .ended
        .map_or_else(|| SystemTime::from(record.began) + record.duration, wall);
    let method = known_method(request);
    let mut attributes: Vec<(&'static str, AttributeValue)> = vec![
        ("http.request.method", method.into()),
        ("server.address", attempt.address.host.to_string().into()),
        ("server.port", attempt.address.port.into()),
        ("url.full", attempt_url(attempt)),
        ("evenkeel.pool", attempt.pool.as_str().into()),
        ("evenkeel.node", attempt.node.as_str().into()),
    ];
    attributes.extend(
        attempt
            .through
            .as_ref()
            .map(|peer| ("evenkeel.through", peer.as_str().into())),
    );
    if number > 0 {
        attributes.push(("http.request.resend_count", (number as u64).into()));
    }
    attributes.extend(
        attempt
            .status
            .map(|status| ("http.response.status_code", status.into())),
    );
    let broke = attempt.ended.is_none() && !matches!(record.note.end, ExchangeEnd::Whole | ExchangeEnd::ClientGone);
    let error = match (attempt.status, attempt.failure) {
        (Some(status @ 400..), _) => Some(status.to_string()),
        (Some(_), _) => broke.then(|| record.note.end.name().to_owned()),
        (None, failure) => Some(
            failure
                .unwrap_or("the request ended before the node responded")
                .to_owned(),
        ),
    };
    let times = (wall(attempt.began), ended);
    build_span(
        trace,
        (attempt.span, Some(trace.span), Kind::Asked),
        method_for_span_name(method).to_owned(),
        times,
        error,
        attributes,
    )
}

fn build_span(
    trace: &RequestTrace,
    (id, parent, kind): (NonZeroU64, Option<NonZeroU64>, Kind),
    name: String,
    (began, ended): (SystemTime, SystemTime),
    error: Option<String>,
    mut attributes: Vec<(&'static str, AttributeValue)>,
) -> Span {
    attributes.extend(error.clone().map(|error| ("error.type", error.into())));
    Span {
        trace: trace.id,
        id,
        parent,
        kind,
        name,
        began,
        ended,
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
    truncated_text(
        &[
            scheme.as_bytes(),
            attempt.address.authority().as_bytes(),
            &without_secrets(&attempt.target),
        ]
        .concat(),
    )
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
