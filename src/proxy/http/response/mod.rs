//! Forwards the response of a node to the client, while the rest of the request may still be on its way to the node.

mod forwarder;
pub(crate) mod read_ahead;

use std::sync::atomic::Ordering::Relaxed;

use evenkeel_core::sys;
use evenkeel_core::view::PickedNode;

use self::forwarder::{ForwardingResult, ResponseForwarder, ResponseSource};
use super::body::Encoder;
use super::body_reader::drain_body;
use super::client_connection::{ClientConnection, ConnectionAction, ConnectionContext};
use super::exchange::{Exchange, UpstreamRequest, count_response};
use super::failure_record::{record_failed_body, record_response};
use super::forward::ResponsePlan;
use super::h1::error::ProtocolError;
use super::invalid_responses::log_rejected_response;
use super::message::Length;
use super::reply::Reply;
use super::response_head::{adapt_node_response, start_response};
use super::status_reply::StatusReply;
use super::upstream_connection::UpstreamConnection;
use super::{cache, grpc};
use crate::copy::PumpError;
use crate::drains::count_closed_by_drain;
use crate::listener_counters::increment;

/// Forwards the response whose head was received, and returns what follows on the connection. If forwarding fails and
/// the client is gone or can still get an error reply, returns `Err` with the reply for the caller to handle.
pub(super) async fn forward_response(
    connection: &mut ClientConnection<'_>,
    UpstreamRequest {
        picked,
        connection: node,
        upload_broken,
    }: UpstreamRequest,
) -> Result<ConnectionAction, Reply> {
    let ClientConnection { context, exchange, .. } = &mut *connection;
    record_response(context, exchange, &picked);

    adapt_node_response(context, exchange, &picked);
    cache::finish_forwarded(context, exchange);

    let may_persist = may_keep_client_connection(context, exchange);
    let decoder = node.body_decoder(&picked, &exchange.response, exchange.request.client_version.is_http2());
    let has_whole_body = decoder
        .remaining()
        .is_some_and(|left| left <= node.stream.input.len() as u64);
    let mut upstream = ResponseSource {
        picked,
        connection: Some(node),
        upload_broken,
    };

    let now = sys::now();
    let plan = start_response(context, exchange, decoder, may_persist, now);
    // With a `Content-Length`, chunks or frames, the client detects by itself that a response is incomplete.
    let client_detects_cut = plan.encoder != Encoder::Plain || matches!(exchange.response.length, Length::Counted(_));
    if has_whole_body && !plan.persistent {
        connection.client.io.hold_output_until_close();
    }

    let (result, last_progress_at, client_ended) = {
        let mut forwarder = ResponseForwarder::new(connection, &mut upstream, now, !client_detects_cut);
        let result = forwarder.run().await;
        (result, forwarder.last_progress_at, forwarder.client_ended)
    };

    let status = grpc::status_for_node(&connection.exchange);
    count_response(status, &upstream.picked);
    count_bytes(&connection.context, &connection.exchange, &upstream.picked);
    if client_ended {
        connection.end_after_pipelined_requests();
    }
    connection.exchange.record(|note| note.end = result.exchange_end());

    let error_reply = match result {
        ForwardingResult::Whole => {
            upstream.release(&connection.context, &connection.exchange, last_progress_at);
            record_grpc_result(connection, &upstream.picked, status);
            return Ok(finish_request(connection, plan).await);
        }
        ForwardingResult::Cut(error) => report_cut_response(connection, &upstream, &error),
        ForwardingResult::BodyIgnored => StatusReply::BODY_IGNORED,
        ForwardingResult::ClientGone => return Err(Reply::ClientGone),
        ForwardingResult::ClientFault(reply) => reply,
        ForwardingResult::Stalled => {
            increment(&connection.context.listener.failures.stalled_readers_cut);
            return Ok(ConnectionAction::Abort);
        }
        ForwardingResult::Drained => {
            count_closed_by_drain(connection.context.listener, &upstream.picked.node().live);
            StatusReply::DRAINED
        }
        ForwardingResult::Idle => {
            report_idle_response(connection, &upstream, status);
            if connection.exchange.grpc.is_none() {
                return Ok(ConnectionAction::Abort);
            }
            StatusReply::IDLE
        }
    };

    end_failed_response(connection, &upstream.picked, status, error_reply, client_detects_cut).map_err(Reply::Last)
}

/// Records the failure of a response with `status`. Returns `Err` with `error_reply` if the client can still get that
/// reply. Otherwise returns how to end the connection so that the client notices the incomplete response.
fn end_failed_response(
    connection: &mut ClientConnection<'_>,
    picked: &PickedNode,
    status: u16,
    error_reply: StatusReply,
    client_detects_cut: bool,
) -> Result<ConnectionAction, StatusReply> {
    let ClientConnection { context, exchange, .. } = connection;
    // A gRPC status can follow a partial response. Any other reply has to replace the whole response.
    let can_still_reply = exchange.download.bytes_written() == 0 || exchange.grpc.is_some();
    if can_still_reply {
        exchange.timeline.record_failure(picked, error_reply.reason);
        return Err(error_reply);
    }

    if error_reply.is_failure() {
        record_failed_body(context, exchange, picked, status, error_reply.reason);
    }
    if client_detects_cut {
        Ok(ConnectionAction::Close)
    } else {
        Ok(ConnectionAction::Abort)
    }
}

/// Returns true if the request and this peer permit another request on the client connection.
fn may_keep_client_connection(context: &ConnectionContext<'_>, exchange: &Exchange) -> bool {
    // A client that waits for 100 (Continue) and gets a final response may send its body or not.
    let is_body_uncertain = !exchange.upload.is_done() && exchange.request.expects_continue;
    exchange.request.persistent && context.keeps_connection() && !is_body_uncertain
}

/// Records how a gRPC call has ended. `status` is the HTTP status that was counted for the node, which differs from the
/// status of the response only after a gRPC server error.
fn record_grpc_result(connection: &mut ClientConnection<'_>, picked: &PickedNode, status: u16) {
    let ClientConnection { context, exchange, .. } = connection;
    grpc::record_status(exchange);
    if status != exchange.response.status {
        let cause = "the gRPC call ended with a server error";
        record_failed_body(context, exchange, picked, status, cause);
    }
}

/// Counts and logs a response that has ended early or is malformed, and returns the reply that describes it.
fn report_cut_response(connection: &ClientConnection<'_>, upstream: &ResponseSource, error: &PumpError) -> StatusReply {
    let failures = &connection.context.listener.failures;
    let is_malformed = matches!(error, PumpError::Body(fault) if *fault != ProtocolError::Incomplete);
    if is_malformed {
        increment(&failures.answers_malformed);
    } else {
        increment(&failures.answers_cut);
    }
    tracing::debug!(node = %upstream.picked.node().settings().id, %error, "A response was cut off.");

    let node_connection = upstream.connection.as_deref();
    let cause = match error {
        PumpError::Body(error) => Some(*error),
        PumpError::Read(_) => node_connection.map(UpstreamConnection::read_error),
        PumpError::Write(_) | PumpError::Compress(_) => None,
    };

    // The node is not to blame if a peer in between has lost the connection.
    let carry_error = node_connection.and_then(|node| node.setup.carry_error());
    if carry_error.is_none() {
        upstream
            .picked
            .count_incomplete_response(connection.exchange.response.status);
        if let Some(cause) = cause {
            log_rejected_response(&upstream.picked, cause);
        }
    }
    cause.map_or(StatusReply::BROKEN, StatusReply::for_response_error)
}

/// Counts a response in which no bytes have moved for too long, also against the node if it owes the rest.
fn report_idle_response(connection: &mut ClientConnection<'_>, upstream: &ResponseSource, status: u16) {
    let ClientConnection { context, exchange, .. } = connection;
    increment(&context.listener.failures.timeouts_stream_idle);

    // A response without a length may be a stream that has nothing to send.
    if matches!(exchange.response.length, Length::Counted(_)) && exchange.is_waiting_for_node(upstream.upload_broken) {
        increment(&upstream.picked.node().live.counts.timeouts);
        upstream.picked.count_incomplete_response(exchange.response.status);
        let cause = "the node stopped in the middle of its response";
        record_failed_body(context, exchange, &upstream.picked, status, cause);
    }
}

/// Ends a request whose response was forwarded completely. Keeps the client connection open where possible.
async fn finish_request(connection: &mut ClientConnection<'_>, plan: ResponsePlan) -> ConnectionAction {
    let ClientConnection {
        context,
        client,
        exchange,
        ..
    } = &mut *connection;

    if !plan.persistent || !exchange.request.persistent {
        return ConnectionAction::Close;
    }
    if exchange.upload.is_done() {
        return ConnectionAction::Request;
    }

    // The response is complete before the whole request body was sent, so the rest of the body is not needed.
    let decoder = exchange.upload.stop(client);
    let is_drained = Box::pin(drain_body(client, &context.worker.buffers, decoder)).await;
    if is_drained {
        ConnectionAction::Request
    } else {
        ConnectionAction::Close
    }
}

fn count_bytes(context: &ConnectionContext<'_>, exchange: &Exchange, picked: &PickedNode) {
    let uploaded = exchange.upload.bytes_moved();
    let downloaded = exchange.download.bytes_moved();
    let body_bytes = exchange.download.body_bytes_sent();
    let live = &picked.node().live.counts;
    let counts = &context.listener.counts;

    if uploaded > 0 {
        live.bytes_sent.fetch_add(uploaded, Relaxed);
        counts.bytes_received.fetch_add(uploaded, Relaxed);
    }
    if downloaded > 0 {
        live.bytes_received.fetch_add(downloaded, Relaxed);
        counts.bytes_sent.fetch_add(body_bytes, Relaxed);
    }
}
