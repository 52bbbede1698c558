//! Decides which requests `evenkeel requests` lists, describes them, and counts the errors of sites.

use evenkeel_core::model::sanitize_line;
use evenkeel_core::route::{host_of, path};
use evenkeel_core::sys;
use evenkeel_core::telemetry::failed_requests::{FailedRequest, NodeAttempt};
use evenkeel_core::view::PickedNode;

use super::client_connection::ConnectionContext;
use super::exchange::{Exchange, UpstreamRequest};
use super::local_reply::LocalReply;
use super::status_reply::StatusReply;
use super::timeline::{Timeline, ms_between};
use crate::listener_counters::increment;

/// Maximum length of a path or a host that is kept.
const TEXT_BYTES_MAX: usize = 256;
/// The start of a TLS record with an alert: its type, and the major version of every TLS.
const ALERT_RECORD: &[u8] = &[21, 3];

/// Returns true if the current attempt has responded too late for its pool, or has not responded for that long.
pub(super) fn is_slow(context: &ConnectionContext<'_>, exchange: &Exchange, picked: &PickedNode) -> bool {
    let response_time = exchange.timeline.response_time(exchange.began);
    let failed_requests = &context.worker.shared.failed_requests;
    failed_requests.is_slow(picked.pool().settings(), response_time)
}

/// Lists a request whose node has sent the head of its response, if that is an error or late, or if another node has
/// failed before.
pub(super) fn record_response(context: &ConnectionContext<'_>, exchange: &mut Exchange, picked: &PickedNode) {
    let status = exchange.response.status;
    let is_slow = is_slow(context, exchange, picked);
    let Some(cause) = cause_of_response(status, &exchange.timeline, picked, is_slow) else {
        return;
    };

    if status >= 500 {
        count_error(exchange);
    }
    add_to_failed_requests(context, exchange, Some(status), cause, Some(picked));
}

/// Returns the reason to list a request to which this node has responded, if there is one.
pub(crate) fn cause_of_response(
    status: u16,
    timeline: &Timeline,
    picked: &PickedNode,
    is_slow: bool,
) -> Option<&'static str> {
    // Retries at the same node do not count: they only mean that the node has closed an idle connection.
    let has_other_node_failed = timeline
        .failed
        .iter()
        .any(|attempt| attempt.node.as_ref() != Some(&picked.node().settings().id));
    match status {
        500.. => Some("the node responded with an error"),
        _ if has_other_node_failed => Some("another node had to respond"),
        _ if is_slow => Some("the response was slow"),
        _ => None,
    }
}

/// Lists a request whose response has failed after its head.
pub(super) fn record_failed_body(
    context: &ConnectionContext<'_>,
    exchange: &mut Exchange,
    picked: &PickedNode,
    status: u16,
    cause: &'static str,
) {
    count_error(exchange);
    add_to_failed_requests(context, exchange, Some(status), cause, Some(picked));
}

/// Lists a request whose response from the cache has ended early.
pub(super) fn record_cut_body(context: &ConnectionContext<'_>, exchange: &mut Exchange, status: u16) {
    count_error(exchange);
    add_to_failed_requests(context, exchange, Some(status), StatusReply::BROKEN.reason, None);
}

/// Lists a request that has failed at its nodes, and gets a stale response with this status instead.
pub(super) fn record_stale_response(context: &ConnectionContext<'_>, exchange: &Exchange, status: u16) {
    let cause = "no node could answer, so the cache sent a stale response";
    add_to_failed_requests(context, exchange, Some(status), cause, None);
}

/// Lists a request to which this peer responds with an error, and returns the id for the error page.
pub(super) fn record_local_reply(
    context: &ConnectionContext<'_>,
    exchange: &mut Exchange,
    reply: &LocalReply,
) -> Option<String> {
    let status = match reply {
        LocalReply::Grpc(..) => 504,
        // A fixed response without a route answers an ACME challenge or a health check, whose 503 is no failure.
        LocalReply::Fixed(_) if exchange.routed.decision.end.is_none() => return None,
        _ => reply.status(),
    };
    if status < 400 {
        return None;
    }

    let is_maintenance = matches!(reply, LocalReply::Status(reply) if reply.is_maintenance());
    if status >= 500 && !is_maintenance {
        count_error(exchange);
    }
    add_to_failed_requests(context, exchange, Some(status), reply.reason(), None)
}

/// Lists a request whose client has disconnected, if it has waited too long or an attempt has failed.
pub(super) fn record_disconnect(context: &ConnectionContext<'_>, exchange: &Exchange) {
    if !exchange.timeline.failed.is_empty() {
        let cause = "the client disconnected before the response";
        add_to_failed_requests(context, exchange, None, cause, None);
    }
}

/// Describes an attempt that has failed with `reply`, with a hint if the node seems to expect TLS.
pub(super) fn describe_failed_send(upstream: &UpstreamRequest, reply: StatusReply) -> String {
    let connection = &upstream.connection;
    let reason = reply.reason;
    if connection.setup.tls.is_some() || connection.setup.carry_error().is_some() {
        return reason.to_owned();
    }
    if connection.stream.input.filled().starts_with(ALERT_RECORD) {
        return "the node expects TLS; write https:// before its address".to_owned();
    }

    // Servers that use OpenSSL close the connection without an alert, which looks like a crash.
    let is_closed_silently = reason == StatusReply::BROKEN.reason && !connection.has_received;
    let has_ever_responded = upstream.picked.node().live.latest_answered_request().is_some();
    if is_closed_silently && !has_ever_responded {
        return format!("{reason}; if the node expects TLS, write https:// before its address");
    }
    reason.to_owned()
}

/// Counts a request as an error of its site, at most once.
fn count_error(Exchange { routed, timeline, .. }: &mut Exchange) {
    if !timeline.is_counted
        && let Some((_, counts)) = routed.decision.site()
    {
        increment(&counts.errors);
        timeline.is_counted = true;
    }
}

/// Adds a request to the list of failed requests, and returns the id that it gets there. Returns `None` if the list has
/// too many recent failures of this kind. `responding` is the node whose response the client gets.
#[cold]
fn add_to_failed_requests(
    context: &ConnectionContext<'_>,
    exchange: &Exchange,
    status: Option<u16>,
    cause: &'static str,
    responding: Option<&PickedNode>,
) -> Option<String> {
    let Exchange {
        request,
        routed,
        timeline,
        ..
    } = exchange;

    let client = if routed.client.is_unspecified() {
        context.origin.client.ip()
    } else {
        routed.client
    };
    let final_route = routed.decision.end.as_ref().map(|entry| &entry.route.name);
    let route = timeline.refused_by.as_ref().or(final_route);
    let site = routed.decision.site().map(|(site, _)| site);
    let path = path::without_query(&request.target);

    let now = sys::now();
    let listener = &context.listener.settings().name;
    let failure_kind = (listener, site, route, status, cause);
    let failed_requests = &context.worker.shared.failed_requests;

    // The list calls the closure only if it keeps the request, so no other request gets an id.
    let mut kept_id = None;
    failed_requests.keep(failure_kind, (client, path), now, || {
        // It is the beginning of `{request_id}`, if the request has that.
        let id = FailedRequest::format_id(match routed.values.request_id {
            [0, _] => context.worker.rng.borrow_mut().bits(),
            [bits, _] => bits,
        });
        kept_id = Some(id.clone());

        let printable = |bytes: &[u8]| printable_request_part(exchange, bytes);
        let began = if timeline.is_unreadable { now } else { exchange.began };
        let attempts = list_attempts(exchange, responding);
        let elapsed_ms = now.saturating_duration_since(began).as_millis();
        FailedRequest {
            id,
            at_ms: sys::wall_now_ms().saturating_sub(u64::try_from(elapsed_ms).unwrap_or_default()),
            client: client.to_canonical(),
            method: printable(request.method.as_bytes()),
            host: printable(host_of(&request.authority)).to_ascii_lowercase(),
            path: printable(&path::without_secrets(path)),
            site: site.map(ToString::to_string),
            route: route.cloned(),
            status,
            cause: cause.to_owned(),
            duration_ms: ms_between(began, now),
            attempts,
        }
    });
    kept_id
}

/// Returns a part of the request head as one short line, which is empty if the head could not be read.
fn printable_request_part(exchange: &Exchange, bytes: &[u8]) -> String {
    if exchange.timeline.is_unreadable {
        return String::new();
    }
    printable_line(bytes)
}

/// Returns the start of a text from a request as one line.
pub(crate) fn printable_line(bytes: &[u8]) -> String {
    sanitize_line(&String::from_utf8_lossy(&bytes[..bytes.len().min(TEXT_BYTES_MAX)]))
}

/// Returns the failed attempts of a request, followed by the attempt at the `responding` node.
fn list_attempts(exchange: &Exchange, responding: Option<&PickedNode>) -> Vec<NodeAttempt> {
    let Exchange { response, timeline, .. } = exchange;
    let last_attempt = responding.map(|node| timeline.describe_attempt(node, format!("status {}", response.status)));
    timeline.failed.iter().cloned().chain(last_attempt).collect()
}
