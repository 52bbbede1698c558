//! The reply to a request, and the one place that sends it.
//!
//! The errors with which this peer itself responds are logged, each reason at a limited rate in each worker.

use evenkeel_core::model::GrpcStatus;
use evenkeel_core::sys;
use evenkeel_core::telemetry::failed_requests::NodeAttempt;

use super::body::{Decoder, Encoder};
use super::body_reader::{DRAIN_BYTES_MAX, drain_body};
use super::cache::{CachedReply, send_cached};
use super::client_connection::{ClientConnection, ConnectionAction, ConnectionContext};
use super::encoded_message::EncodedMessage;
use super::exchange::{Exchange, Replay, UpstreamRequest, count_response};
use super::h2::websocket;
use super::local_reply::LocalReply;
use super::message::Length;
use super::response::forward_response;
use super::response_head::adapt_node_response;
use super::site_api::{ApiStream, send_stream};
use super::static_files::{FoundFile, send_file};
use super::status_reply::StatusReply;
use super::{failure_record, forward, grpc};
use crate::access_log::ExchangeEnd;
use crate::listener_counters::increment;
use crate::stream::Framed;

/// The reply that the steps of a request have found.
pub(crate) enum Reply {
    /// The response of a node, whose head was received.
    Node(UpstreamRequest),
    /// A response of this peer itself.
    Local(LocalReply),
    /// An error after which the connection closes, because the rest of the request cannot be read.
    Last(StatusReply),
    /// A static file.
    File(Box<FoundFile>),
    /// A response from the cache.
    Cached(CachedReply),
    /// A stream of the API, such as that of events.
    ApiStream(Box<ApiStream>),
    /// No response, because the client has disconnected.
    ClientGone,
}

impl From<StatusReply> for Reply {
    fn from(reply: StatusReply) -> Self {
        Self::Local(LocalReply::Status(reply))
    }
}

/// Sends the reply to the current request, and returns what follows on the connection.
pub(super) async fn send_reply(connection: &mut ClientConnection<'_>, mut reply: Reply) -> ConnectionAction {
    let exchange = &mut connection.exchange;
    if exchange.request.client_version.is_http2() && exchange.request.upgrade {
        reply = replace_false_websocket(exchange, reply);
    }

    // The loop repeats only if the response of a node fails and another reply takes its place.
    let local = loop {
        let ClientConnection { context, exchange, .. } = &mut *connection;
        match reply {
            Reply::Node(upstream) if exchange.response.status == 101 => {
                return Box::pin(switch_protocols(connection, upstream)).await;
            }
            Reply::Node(upstream) => match forward_response(connection, upstream).await {
                Ok(next) => return next,
                Err(replacement) => reply = replacement,
            },
            Reply::File(file) => return Box::pin(send_file(connection, *file)).await,
            Reply::Cached(cached) => return send_cached(connection, cached).await,
            Reply::ApiStream(stream) => return Box::pin(send_stream(connection, *stream)).await,
            Reply::Local(local) => break log_and_apply_deadline(context, exchange, local),
            Reply::Last(error) => {
                exchange.request.persistent = false;
                break log_and_apply_deadline(context, exchange, LocalReply::Status(error));
            }
            // A gRPC call whose deadline has passed looks as if its client had disconnected, but still gets a status.
            Reply::ClientGone => match grpc_deadline_reply(exchange) {
                Some(deadline_reply) => break deadline_reply,
                None => return end_without_reply(connection),
            },
        }
    };

    let id = failure_record::record_local_reply(&connection.context, &mut connection.exchange, &local);
    let local = if connection.exchange.grpc.is_some() {
        grpc::convert_reply(local)
    } else {
        local
    };
    Box::pin(send_local_reply(connection, &local, id)).await
}

/// Logs `reply` if it reports a failure. Returns `reply`, or `DEADLINE_EXCEEDED` for a gRPC call past its deadline.
fn log_and_apply_deadline(context: &ConnectionContext<'_>, exchange: &Exchange, reply: LocalReply) -> LocalReply {
    if let LocalReply::Status(status_reply) = &reply {
        log_failure(context, *status_reply, exchange.timeline.failed.last());
    }
    grpc_deadline_reply(exchange).unwrap_or(reply)
}

/// Returns a reply if the request is a gRPC call whose deadline has passed.
fn grpc_deadline_reply(exchange: &Exchange) -> Option<LocalReply> {
    exchange.grpc?.reply_after_deadline(sys::now())
}

/// Ends a request whose client has disconnected. If the response has not begun, the request is logged without a status.
fn end_without_reply(connection: &mut ClientConnection<'_>) -> ConnectionAction {
    let exchange = &mut connection.exchange;
    if exchange.download.progress() == 0 {
        exchange.record(|note| note.status = None);
        failure_record::record_disconnect(&connection.context, exchange);
    }
    record_disconnect(connection)
}

/// Replaces a reply that an HTTP/2 client would take for a WebSocket, although no node has accepted one. The node is
/// not to blame: it may not have a WebSocket there.
fn replace_false_websocket(exchange: &mut Exchange, reply: Reply) -> Reply {
    let status = match &reply {
        Reply::Node(_) if websocket::take_acceptance(&exchange.request, &mut exchange.response) => return reply,
        Reply::Node(_) => exchange.response.status,
        Reply::Local(local) => local.status(),
        Reply::File(file) => file.status(),
        Reply::ApiStream(stream) => stream.head.status,
        Reply::Cached(_) | Reply::Last(_) | Reply::ClientGone => return reply,
    };
    if status >= 300 {
        return reply;
    }

    if let Reply::Node(upstream) = &reply {
        exchange.record_discarded_response(&upstream.picked);
    }
    StatusReply::NOT_WEBSOCKET.into()
}

/// Records that the client has disconnected before its response was complete, and returns the action that follows.
pub(super) fn record_disconnect(connection: &mut ClientConnection<'_>) -> ConnectionAction {
    increment(&connection.context.listener.failures.clients_gone);
    connection.exchange.record(|note| note.end = ExchangeEnd::ClientGone);
    ConnectionAction::Abort
}

/// Sends a local reply, with the error page of the listener and the field changes of the routes. Keeps the connection
/// open if the rest of the request permits it. `id` finds the request in the list of failed ones.
async fn send_local_reply(
    connection: &mut ClientConnection<'_>,
    reply: &LocalReply,
    id: Option<String>,
) -> ConnectionAction {
    let ClientConnection {
        context,
        client,
        exchange,
        ..
    } = connection;
    let may_persist = exchange.request.persistent && context.keeps_connection();
    // Before the next request, the unread request body has to be discarded, even an empty one. With `None`, the
    // connection closes instead.
    let body_to_drain = if may_persist { short_unread_body(exchange) } else { None };
    let stays_open = body_to_drain.is_some();

    if let LocalReply::Grpc(status, reason) = reply
        && let Some(call) = &mut exchange.grpc
    {
        call.status = Some(*status);
        if exchange.download.bytes_written() > 0 {
            return end_with_grpc_status(connection, *status, reason);
        }
    }

    increment(&context.listener.counts.answers_own);
    let message = encode_local_reply(context, exchange, reply, stays_open, id.as_deref());
    let is_sent = message.send(&mut client.io).await;
    exchange.record(|note| note.record_local_reply(reply.status(), reply.reason(), message.body_length()));
    if !is_sent {
        exchange.record(|note| note.end = ExchangeEnd::ClientGone);
        return ConnectionAction::Abort;
    }

    let Some(decoder) = body_to_drain else {
        return ConnectionAction::Close;
    };
    if drain_body(client, &context.worker.buffers, decoder).await {
        ConnectionAction::Request
    } else {
        ConnectionAction::Close
    }
}

/// Ends a gRPC response that a node has begun, by sending a status in its trailers.
fn end_with_grpc_status(
    connection: &mut ClientConnection<'_>,
    status: GrpcStatus,
    reason: &'static str,
) -> ConnectionAction {
    connection.exchange.record(|note| note.own = Some(reason));
    let sent = connection.client.io.send_end(&grpc::status_fields(status, reason));
    if sent.is_ok() {
        ConnectionAction::Close
    } else {
        ConnectionAction::Abort
    }
}

/// Encodes a local reply with the current date, the error page of the listener and the field changes of the routes.
fn encode_local_reply(
    context: &ConnectionContext<'_>,
    exchange: &Exchange,
    reply: &LocalReply,
    stays_open: bool,
    id: Option<&str>,
) -> EncodedMessage {
    let Exchange { request, routed, .. } = exchange;
    let settings = context.settings;
    context.worker.with_date(sys::now(), |date| {
        let edits = routed.local_reply_edits(context.listener, request, settings, reply.status());
        reply.encode(request, stays_open, &settings.error_pages, id, date, edits.as_ref())
    })
}

/// Returns the decoder for the unread rest of the request body, if that is short enough to be discarded.
fn short_unread_body(exchange: &Exchange) -> Option<Decoder> {
    let Exchange {
        request,
        upload,
        replay,
        ..
    } = exchange;
    let unread = match (request.length, replay) {
        (Length::None, _) => 0,
        (_, Replay::Kept(_, decoder)) => decoder.remaining().filter(|&bytes| bytes == 0)?,
        // A client that waits for 100 (Continue) may send its body or not, so the meaning of the next bytes is unknown.
        (Length::Counted(length), _) if upload.has_read_nothing() && !request.expects_continue => length,
        _ => return None,
    };
    (unread <= DRAIN_BYTES_MAX).then(|| Decoder::new(Length::Counted(unread)))
}

/// Sends the response that changes the protocol to the client.
async fn switch_protocols(connection: &mut ClientConnection<'_>, upstream: UpstreamRequest) -> ConnectionAction {
    adapt_node_response(&connection.context, &mut connection.exchange, &upstream.picked);

    let Exchange {
        request,
        response,
        routed,
        ..
    } = &connection.exchange;
    let edits = routed.response_edits(connection.context.listener, request, response.status);
    let head = |out: &mut Vec<u8>| forward::write_upgrade_head(request, response, edits.as_ref(), out);
    let message = EncodedMessage::new(head, &[], Encoder::Plain);

    count_response(response.status, &upstream.picked);
    connection.exchange.record(|note| note.record_response(101));
    if !message.send_without_end(&mut connection.client.io).await {
        return record_disconnect(connection);
    }
    ConnectionAction::Tunnel(Box::new(upstream.connection.stream), upstream.picked)
}

/// Logs a reply of this peer if it reports a failure.
fn log_failure(context: &ConnectionContext<'_>, reply: StatusReply, failed_at: Option<&NodeAttempt>) {
    if !reply.is_failure() {
        return;
    }

    let StatusReply { status, reason, .. } = reply;
    let due = context
        .worker
        .requests_failed
        .borrow_mut()
        .entry(reason)
        .or_default()
        .count_and_take_if_due(sys::now());
    if let Some(times) = due {
        let result = failed_at.map(|attempt| &attempt.result);
        tracing::warn!(
            listener = %context.listener.settings().name,
            pool = failed_at.map(|attempt| tracing::field::display(&attempt.pool)),
            node = failed_at.and_then(|attempt| attempt.node.as_ref()).map(tracing::field::display),
            error = result.filter(|result| *result != reason).map(tracing::field::display),
            times,
            "A request failed with {status}: {reason}. See docs/manual/messages.md."
        );
    }
}
