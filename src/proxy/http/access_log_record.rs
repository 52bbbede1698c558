//! Records requests in the access log and in traces.

use evenkeel_core::sys;
use evenkeel_core::view::PickedNode;
use rustls::ProtocolVersion;

use super::client_connection::{ClientConnection, ConnectionContext};
use super::exchange::Exchange;
use super::message::{HttpVersion, RequestHead};
use crate::access_log::{AccessLog, AccessLogRecord, ExchangeEnd, ExchangeNote, LoggedRequest, TlsVersionName};
use crate::relay::RelayEnd;
use crate::stream::Stream;
use crate::traces::RequestTrace;
use crate::worker::Worker;

/// Ensures that a request or upgraded connection is recorded however it ends, even if the peer stops and drops its
/// tasks.
pub(super) struct AccessLogGuard<'s, 'a>(pub(super) &'s mut ClientConnection<'a>);

impl<'s, 'a> AccessLogGuard<'s, 'a> {
    pub(super) fn new(connection: &'s mut ClientConnection<'a>) -> Self {
        connection.exchange.record(|note| note.is_open = true);
        Self(connection)
    }
}

impl Drop for AccessLogGuard<'_, '_> {
    fn drop(&mut self) {
        let ClientConnection {
            context,
            client,
            exchange,
            ..
        } = &mut *self.0;

        if exchange.note.as_ref().is_some_and(|note| note.is_open) {
            // An HTTP/2 connection drops its requests when it ends, and usually the client has ended it.
            let is_client_gone = matches!(client.io, Stream::Http2(_)) && !context.worker.is_draining();
            let end = if is_client_gone {
                ExchangeEnd::ClientGone
            } else {
                ExchangeEnd::PeerEnded
            };
            exchange.record(|note| note.end = end);
            record_request(context, exchange);
        }
    }
}

/// Assigns the request to a trace, if traces are enabled.
pub(super) fn begin_trace(context: &ConnectionContext<'_>, exchange: &mut Exchange) {
    let ConnectionContext { worker, origin, .. } = context;
    let (Some(traces), Some(note)) = (&worker.shared.traces, &mut exchange.note) else {
        return;
    };
    let rng = &mut worker.rng.borrow_mut();
    note.trace = Some(RequestTrace::begin(
        &traces.settings,
        &mut exchange.request.fields,
        origin.trusted,
        rng,
    ));
}

/// Records that the request is sent to this node after `retries` earlier attempts, and sends the trace context to the
/// node.
pub(super) fn record_attempt(worker: &Worker, exchange: &mut Exchange, picked: &PickedNode, retries: u8) {
    let Exchange {
        request,
        routed,
        note: Some(note),
        ..
    } = exchange
    else {
        return;
    };

    note.record_attempt(picked, retries);
    if let Some(trace) = &mut note.trace {
        let rng = &mut worker.rng.borrow_mut();
        if let Some(context) = trace.begin_attempt(picked, routed.target_for_node(request), rng) {
            context.set_traceparent(&mut request.fields);
        }
    }
}

/// Adds the trace context of the request itself to its fields, for copies to other pools.
pub(super) fn add_trace_context_for_copies(exchange: &mut Exchange) {
    let Exchange { request, note, .. } = exchange;
    if let Some(trace) = note.as_ref().and_then(|note| note.trace.as_ref()) {
        trace.set_request_traceparent(&mut request.fields);
    }
}

/// Records a request that has ended, and resets the data for the next one.
pub(super) fn record_request(context: &ConnectionContext<'_>, exchange: &mut Exchange) {
    let Some(note) = &mut exchange.note else { return };
    if note.is_silent {
        **note = ExchangeNote::default();
        return;
    }

    // The log has the id that the node has got, and not one that the client has chosen.
    if let Some(id) = exchange.routed.sent_request_id() {
        exchange.request.fields.remove_field_and_variants(b"x-request-id");
        exchange.request.fields.push(b"X-Request-Id", id.as_bytes());
    }

    let log = match context.listener.log.as_deref() {
        Some(log) if routes_permit_logging(exchange) => Some(log),
        _ => None,
    };
    write_record(context, exchange, log, true);
}

/// Returns false if the last route that sets `access_log` turns it off.
fn routes_permit_logging(exchange: &Exchange) -> bool {
    let routes = exchange.routed.decision.routes();
    routes.filter_map(|route| route.then.access_log).last() != Some(false)
}

/// Records a request whose head could not be read.
pub(super) fn record_unreadable_request(context: &ConnectionContext<'_>, exchange: &mut Exchange) {
    exchange.began = sys::now();
    write_record(context, exchange, context.listener.log.as_deref(), false);
}

/// Writes the exchange to the access log and exports its trace, where these are enabled. Then resets `exchange.note`
/// for the next request. `has_request` is false if the head of the request could not be read.
fn write_record(context: &ConnectionContext<'_>, exchange: &mut Exchange, log: Option<&AccessLog>, has_request: bool) {
    let Some(note) = exchange.note.as_deref_mut() else {
        return;
    };
    if has_request {
        note.bytes_in += exchange.upload.bytes_moved();
        note.bytes_out += exchange.download.body_bytes_sent();
    }

    let is_traced = note.trace.as_ref().is_some_and(RequestTrace::is_recorded);
    if log.is_some() || is_traced {
        log_and_export(context, exchange, log, has_request);
    }
    exchange.record(|note| *note = ExchangeNote::default());
}

/// Builds the record of the exchange, and passes it to the access log and to the exporter of traces.
fn log_and_export(context: &ConnectionContext<'_>, exchange: &Exchange, log: Option<&AccessLog>, has_request: bool) {
    let ConnectionContext {
        worker,
        listener,
        origin,
        ..
    } = context;
    let Exchange { routed, began, .. } = exchange;
    let Some(note) = exchange.note.as_deref() else { return };

    let duration = sys::now().saturating_duration_since(*began);
    let wall = sys::wall_timestamp();
    let is_response_from_node = note.own.is_none();
    let record = AccessLogRecord {
        began: wall.checked_sub(duration).unwrap_or(wall),
        duration,
        // A request that was not routed has only the address of the sender.
        client: if routed.client.is_unspecified() {
            origin.client.ip()
        } else {
            routed.client
        },
        sender: origin.client,
        listener: &listener.settings().name,
        route: routed.decision.end.as_ref().map(|entry| &entry.route.name),
        scheme: routed.scheme(listener).as_str(),
        request: has_request.then(|| describe_request(&exchange.request)),
        response: is_response_from_node.then_some(&exchange.response.fields),
        tls: origin.tls,
        note,
    };

    // `worker.rng` can be borrowed already only if a destructor calls this function during a panic.
    if let Some(log) = log
        && let Ok(mut rng) = worker.rng.try_borrow_mut()
    {
        log.log_if_sampled(&record, &mut rng);
    }
    if let Some(traces) = &worker.shared.traces
        && let Some(trace) = &note.trace
    {
        traces.export(trace, &record, *began);
    }
}

fn describe_request(request: &RequestHead) -> LoggedRequest<'_> {
    LoggedRequest {
        method: request.method.as_bytes(),
        authority: &request.authority,
        target: &request.target,
        fields: &request.fields,
        protocol: match request.client_version {
            HttpVersion::Http1 if request.is_http10 => "HTTP/1.0",
            HttpVersion::Http1 => "HTTP/1.1",
            HttpVersion::Http2 => "HTTP/2.0",
        },
    }
}

/// Returns the TLS version of a client connection.
pub(crate) fn tls_version(stream: &Stream) -> Option<TlsVersionName> {
    let Stream::Tls(stream) = stream else { return None };
    Some(TlsVersionName(match stream.session().protocol_version()? {
        ProtocolVersion::TLSv1_2 => "TLSv1.2",
        ProtocolVersion::TLSv1_3 => "TLSv1.3",
        _ => "TLS",
    }))
}

impl From<RelayEnd> for ExchangeEnd {
    fn from(end: RelayEnd) -> Self {
        match end {
            RelayEnd::Closed | RelayEnd::Withheld => Self::Whole,
            RelayEnd::Broken => Self::Broken,
            RelayEnd::Idle => Self::Idle,
            RelayEnd::Drained => Self::Drained,
            RelayEnd::Demoted => Self::Demoted,
            RelayEnd::Behind => Self::Behind,
            RelayEnd::Moved => Self::Moved,
            RelayEnd::Revoked => Self::Refused,
        }
    }
}
