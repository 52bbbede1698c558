//! The reply to a request, and the one place that sends it.
//!
//! The errors with which this peer itself responds are logged, each reason at a limited rate in each worker.

use evenkeel_core::sys;
use evenkeel_core::telemetry::failed_requests::NodeAttempt;

use super::body::{Decoder, Encoder};
use super::body_reader::{DRAIN_BYTES_MAX, drain_body};
use super::client_connection::{ClientConnection, ConnectionAction, ConnectionContext};
use super::encoded_message::EncodedMessage;
use super::exchange::{Exchange, Replay, UpstreamRequest, count_response};
use super::h2::websocket;
use super::local_reply::LocalReply;
use super::message::Length;
use super::response::forward_response;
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
    loop {
        let exchange = &mut connection.exchange;
        let local_unless_gone = match reply {
            Reply::Node(upstream) if exchange.response.status == 101 => {
                return Box::pin(switch_protocols(connection, upstream)).await;
            }
            Reply::Node(upstream) => match forward_response(connection, upstream).await {
                Ok(next) => return next,
                Err(replacement) => {
                    reply = replacement;
                    continue;
                }
            },
            Reply::File(file) => return Box::pin(send_file(connection, *file)).await,
            Reply::Local(local) => Some(local),
            Reply::Last(error) => {
                exchange.request.persistent = false;
                Some(LocalReply::Status(error))
            }
            Reply::ClientGone => None,
        };

        if let Some(LocalReply::Status(status_reply)) = &local_unless_gone {
            log_failure(&connection.context, *status_reply, exchange.timeline.failed.last());
        }

        // A gRPC call whose deadline has passed looks as if its client had disconnected, but it still gets a status.
        let deadline_reply = exchange.grpc.and_then(|call| call.reply_after_deadline(sys::now()));
        if let Some(local) = deadline_reply.or(local_unless_gone) {
            let id = failure_record::record_local_reply(&connection.context, exchange, &local);
            let local = if exchange.grpc.is_some() {
                grpc::convert_reply(local)
            } else {
                local
            };
            return Box::pin(send_local_reply(connection, &local, id)).await;
        }

        // The client has disconnected, so there is nothing to send.
        if exchange.download.progress() == 0 {
            exchange.record(|note| note.status = None);
            failure_record::record_disconnect(&connection.context, exchange);
        }
        return record_disconnect(connection);
    }
}

/// Replaces a reply that an HTTP/2 client would take for a WebSocket, although no node has accepted one. The node is
/// not to blame: it may not have a WebSocket there.
fn replace_false_websocket(exchange: &mut Exchange, reply: Reply) -> Reply {
    let status = match &reply {
        Reply::Node(_) if websocket::take_acceptance(&exchange.request, &mut exchange.response) => return reply,
        Reply::Node(_) => exchange.response.status,
        Reply::Local(local) => local.status(),
        Reply::File(file) => file.status(),
        Reply::Last(_) | Reply::ClientGone => return reply,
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
    let ConnectionContext {
        worker,
        listener,
        settings,
        ..
    } = *context;
    let may_persist = exchange.request.persistent && context.keeps_connection();
    // Before the next request, the unread request body has to be discarded, even an empty one. With `None`, the
    // connection closes instead.
    let body_to_drain = if may_persist { short_unread_body(exchange) } else { None };
    let stays_open = body_to_drain.is_some();

    if let LocalReply::Grpc(status, reason) = reply
        && let Some(call) = &mut exchange.grpc
    {
        call.status = Some(*status);
        // The response of the node has begun, so the status follows it.
        if exchange.download.bytes_written() > 0 {
            exchange.record(|note| note.own = Some(reason));
            let is_sent = client.io.send_end(&grpc::status_fields(*status, reason)).is_ok();
            return if is_sent {
                ConnectionAction::Close
            } else {
                ConnectionAction::Abort
            };
        }
    }

    increment(&listener.counts.answers_own);
    let message = worker.with_date(sys::now(), |date| {
        let edits = exchange.routed.local_reply_edits(listener, &exchange.request, settings);
        reply.encode(
            &exchange.request,
            stays_open,
            &settings.error_pages,
            id.as_deref(),
            date,
            edits.as_ref(),
        )
    });

    let is_sent = message.send(&mut client.io).await;
    exchange.record(|note| note.record_local_reply(reply.status(), reply.reason(), message.body_length()));
    if !is_sent {
        exchange.record(|note| note.end = ExchangeEnd::ClientGone);
        return ConnectionAction::Abort;
    }

    let Some(decoder) = body_to_drain else {
        return ConnectionAction::Close;
    };
    if drain_body(client, &worker.buffers, decoder).await {
        ConnectionAction::Request
    } else {
        ConnectionAction::Close
    }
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
    let Exchange {
        request,
        response,
        routed,
        ..
    } = &connection.exchange;
    let edits = routed.response_edits(connection.context.listener, request);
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
