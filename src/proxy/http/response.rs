//! Forwards the response of a node to the client, while the rest of the request may still be on its way to the node.

use std::future::poll_fn;
use std::io::ErrorKind;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};
use std::time::Instant;

use tokio::io::empty;

use super::body::Encoder;
use super::body_memory::STALLED_RESPONSES;
use super::body_reader::drain_body;
use super::client_connection::{ClientConnection, ConnectionAction, ConnectionContext};
use super::exchange::{Exchange, UpstreamRequest, count_response};
use super::failure_log::FailedAt;
use super::forward::ResponsePlan;
use super::grpc;
use super::h1::error::ProtocolError;
use super::invalid_responses::{log_rejected_response, log_tolerated_response};
use super::message::Length;
use super::reply::Reply;
use super::response_head::start_response;
use super::stalled_reader::Stall;
use super::status_reply::StatusReply;
use super::upload::reply_for_body_error;
use super::upstream_connection::UpstreamConnection;
use crate::access_log::ExchangeEnd;
use crate::client_disconnect::{ClientPresence, HALF_CLOSED_TIMEOUT, LOOK_INTERVAL};
use crate::copy::{PumpError, PumpSide};
use crate::drains::count_closed_by_drain;
use crate::listener_counters::increment;
use crate::request_limits::is_node_in_demand;
use crate::stream::{AbortOnClose, BufferedStream};
use crate::sys;
use crate::view::PickedNode;

/// The result of forwarding a response.
enum ForwardingResult {
    Whole,
    /// The node closed the connection before the end of the response, or the body is malformed.
    Cut(PumpError),
    /// The client has disconnected.
    ClientGone,
    /// The rest of the request body is malformed or too large, as the reply says.
    ClientFault(StatusReply),
    /// No bytes moved in either direction for `stream_idle_timeout`.
    Idle,
    /// The client does not read the response, and its node or its memory is needed.
    Stalled,
    /// The node was drained, and the time limit for its active requests has expired.
    Drained,
}

impl ForwardingResult {
    /// Returns the result as the access log shows it.
    fn exchange_end(&self) -> ExchangeEnd {
        match self {
            Self::Whole => ExchangeEnd::Whole,
            Self::Cut(_) => ExchangeEnd::NodeCut,
            Self::ClientGone | Self::ClientFault(_) => ExchangeEnd::ClientGone,
            Self::Idle | Self::Stalled => ExchangeEnd::Idle,
            Self::Drained => ExchangeEnd::Drained,
        }
    }
}

/// Forwards the response whose head was received. If it fails, returns the reply that can still take its place: the
/// client has got none of it, or gets the status of a gRPC call after it.
pub(super) async fn forward_response(
    connection: &mut ClientConnection<'_>,
    UpstreamRequest { picked, connection: node, upload_broken }: UpstreamRequest,
) -> Result<ConnectionAction, Reply> {
    let ClientConnection { context, exchange, .. } = &mut *connection;
    let upload_open = !exchange.upload.is_done();
    // A client that waits for 100 (Continue) and gets a final response may send its body or not.
    let may_persist = exchange.request.persistent
        && context.keeps_connection()
        && !(upload_open && exchange.request.expects_continue);
    let decoder = node.body_decoder(&picked, &exchange.response, exchange.request.is_http2);
    let mut upstream = ResponseSource { picked, connection: Some(node), upload_broken };
    let now = sys::now();
    let plan = start_response(context, exchange, decoder, may_persist, now);
    // With a `Content-Length`, chunks or frames, the client detects by itself that a response is incomplete.
    let cut_shows = plan.encoder != Encoder::Plain || matches!(exchange.response.length, Length::Counted(_));
    let (result, ended, client_ended) = {
        let mut forwarder = ResponseForwarder {
            connection,
            upstream: &mut upstream,
            progress: 0,
            progressed: now,
            checked_at: now,
            stall: None,
            client_ended: false,
            must_reset: !cut_shows,
        };
        (forwarder.run().await, forwarder.progressed, forwarder.client_ended)
    };
    count_response(grpc::status_for_node(&connection.exchange), &upstream.picked);
    count_bytes(&connection.context, &connection.exchange, &upstream.picked);
    if client_ended {
        connection.end_after_pipelined_requests();
    }
    connection.exchange.record(|note| note.end = result.exchange_end());
    let error = match result {
        ForwardingResult::Whole => {
            upstream.release(&connection.context, &connection.exchange, ended);
            grpc::record_status(&mut connection.exchange);
            return Ok(finish_request(connection, plan).await);
        }
        ForwardingResult::Cut(error) => {
            let is_malformed = matches!(error, PumpError::Body(fault) if fault != ProtocolError::Incomplete);
            let counts = &connection.context.listener.failures;
            increment(if is_malformed { &counts.answers_malformed } else { &counts.answers_cut });
            upstream.picked.node().live.counts.count_incomplete_response(connection.exchange.response.status);
            tracing::debug!(node = %upstream.picked.node().node.id, %error, "A response was cut off.");
            let cause = match error {
                PumpError::Body(error) => Some(error),
                PumpError::Read(_) => upstream.connection.as_ref().map(UpstreamConnection::read_error),
                PumpError::Write(_) | PumpError::Compress(_) => None,
            };
            cause.into_iter().for_each(|cause| log_rejected_response(&upstream.picked, cause));
            cause.map_or(StatusReply::BROKEN, StatusReply::for_response_error)
        }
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
            increment(&connection.context.listener.failures.timeouts_stream_idle);
            // A response without a length may be a stream that has nothing to send.
            let exchange = &connection.exchange;
            if matches!(exchange.response.length, Length::Counted(_))
                && exchange.is_waiting_for_node(upstream.upload_broken)
            {
                let counts = &upstream.picked.node().live.counts;
                increment(&counts.timeouts);
                counts.count_incomplete_response(exchange.response.status);
            }
            if exchange.grpc.is_none() {
                return Ok(ConnectionAction::Abort);
            }
            StatusReply::IDLE
        }
    };
    if connection.exchange.download.bytes_written() == 0 || connection.exchange.grpc.is_some() {
        connection.exchange.failed_at = Some(FailedAt::node(&upstream.picked, None));
        return Err(Reply::Last(error));
    }
    Ok(if cut_shows { ConnectionAction::Close } else { ConnectionAction::Abort })
}

/// Ends a request whose response was forwarded completely. Keeps the client connection open where possible.
async fn finish_request(connection: &mut ClientConnection<'_>, plan: ResponsePlan) -> ConnectionAction {
    let ClientConnection { context, client, exchange, .. } = &mut *connection;
    if !plan.persistent || !exchange.request.persistent {
        return ConnectionAction::Close;
    }
    if exchange.upload.is_done() {
        return ConnectionAction::Request;
    }
    // The response is complete before the whole request body was sent, so the rest of the body is not needed.
    let decoder = exchange.upload.stop(client);
    let is_drained = Box::pin(drain_body(client, &context.worker.buffers, decoder)).await;
    if is_drained { ConnectionAction::Request } else { ConnectionAction::Close }
}

fn count_bytes(context: &ConnectionContext<'_>, exchange: &Exchange, picked: &PickedNode) {
    let (up, down) = (exchange.upload.bytes_moved(), exchange.download.bytes_moved());
    let body_bytes = exchange.download.body_bytes_sent();
    let live = &picked.node().live.counts;
    let counts = &context.listener.counts;
    if up > 0 {
        live.bytes_sent.fetch_add(up, Relaxed);
        counts.bytes_received.fetch_add(up, Relaxed);
    }
    if down > 0 {
        live.bytes_received.fetch_add(down, Relaxed);
        counts.bytes_sent.fetch_add(body_bytes, Relaxed);
    }
}

/// The node from which a response comes.
struct ResponseSource {
    picked: PickedNode,
    /// `None` once the whole response was read.
    connection: Option<UpstreamConnection>,
    /// True if the node no longer reads the request body.
    upload_broken: bool,
}

impl ResponseSource {
    /// Frees the node for other requests after the whole response was read. Keeps its connection open where possible.
    fn release(&mut self, context: &ConnectionContext<'_>, exchange: &Exchange, now: Instant) {
        let Some(node) = self.connection.take() else { return };
        let Exchange { request, response, upload, download, .. } = exchange;
        match download.tolerated_error() {
            None if upload.is_done() && response.persistent => {
                node.keep(context.worker, &self.picked, now, response.may_precede_stray_body(request));
            }
            // After an error, the node may see the end of this response elsewhere.
            error => {
                drop(node);
                error.into_iter().for_each(|error| log_tolerated_response(&self.picked, error));
            }
        }
        self.picked.release();
    }
}

struct ResponseForwarder<'s, 'a> {
    connection: &'s mut ClientConnection<'a>,
    upstream: &'s mut ResponseSource,
    progress: u64,
    progressed: Instant,
    /// Time of the last check of a client that reads nothing, or whose request body the node does not read.
    checked_at: Instant,
    /// `None` unless the response waits for the client.
    stall: Option<Stall>,
    client_ended: bool,
    /// True if the client connection must be reset when this value is dropped early, because the peer stops and drops
    /// its tasks. Otherwise the client could take an incomplete response for a complete one.
    must_reset: bool,
}

impl Drop for ResponseForwarder<'_, '_> {
    fn drop(&mut self) {
        if self.must_reset {
            self.connection.client.io.abort_on_close();
        }
    }
}

impl ResponseForwarder<'_, '_> {
    async fn run(&mut self) -> ForwardingResult {
        let result = poll_fn(|cx| self.poll(cx)).await;
        self.must_reset = false;
        result
    }

    /// Moves both bodies as far as possible. Returns the state of the response, or why the request ends before it.
    fn poll_bodies(&mut self, cx: &mut Context<'_>) -> Result<Poll<Result<(), PumpError>>, ForwardingResult> {
        let ClientConnection { context, client, exchange, .. } = &mut *self.connection;
        let Exchange { request, upload, download, .. } = exchange;
        let buffers = &context.worker.buffers;
        let Some(UpstreamConnection { stream, .. }) = &mut self.upstream.connection else {
            return Ok(download.poll(cx, &mut BufferedStream::new(empty()), &mut client.io, buffers, 0));
        };
        if context.worker.is_drain_expired(&self.upstream.picked.node().live) {
            return Err(ForwardingResult::Drained);
        }
        if !upload.is_done() && !self.upstream.upload_broken {
            match upload.poll(cx, client, &mut stream.io, buffers, 0) {
                // A node that has responded may stop reading the request. Its response is still valid.
                Poll::Ready(Err(PumpError::Write(_))) => self.upstream.upload_broken = true,
                Poll::Ready(Err(error)) => {
                    let reply = reply_for_body_error(context, &error);
                    return Err(reply.map_or(ForwardingResult::ClientGone, ForwardingResult::ClientFault));
                }
                Poll::Ready(Ok(())) | Poll::Pending => {}
            }
        }
        let mut downloaded = download.poll(cx, stream, &mut client.io, buffers, 0);
        let is_blocked = downloaded.is_pending() && download.waits_for() == PumpSide::Sink;
        if is_blocked && upload.is_done() && download.may_have_short_rest() && STALLED_RESPONSES.has_room() {
            match download.read_short_rest(cx, stream, buffers) {
                Ok(true) => {
                    self.upstream.release(context, exchange, sys::now());
                    return Ok(Poll::Pending);
                }
                Ok(false) => {}
                Err(error) => downloaded = Poll::Ready(Err(error)),
            }
        }
        // A node that closes its connection without reading the whole request body resets it. That does not make a
        // response incomplete whose end is the end of the connection.
        if let Poll::Ready(Err(PumpError::Read(error))) = &downloaded
            && matches!(error.kind(), ErrorKind::ConnectionReset | ErrorKind::BrokenPipe)
            && request.length != Length::None
            && !stream.io.is_http2()
            && download.end_input().is_ok()
        {
            downloaded = download.poll(cx, stream, &mut client.io, buffers, 0);
        }
        Ok(downloaded)
    }

    /// Begins or ends the stall of the response, after it has moved as far as possible.
    fn update_stall(&mut self) {
        let ClientConnection { context, exchange: Exchange { download, .. }, .. } = &*self.connection;
        let (is_blocked, written) = (download.waits_for() == PumpSide::Sink, download.bytes_written());
        self.stall.take_if(|stall| !is_blocked || stall.is_over(written));
        if is_blocked {
            let stall = self.stall.get_or_insert_with(|| Stall::new(sys::now(), written, context.settings));
            // No limit of a node bounds the number of these responses, so they count at once.
            if self.upstream.connection.is_none() {
                stall.count_memory(download.output_capacity());
            }
        }
    }

    /// Returns true if the response has to end because its client does not read it.
    fn must_end_stall(&mut self, now: Instant) -> bool {
        let Some(stall) = &mut self.stall else { return false };
        let ClientConnection { context, client, exchange, .. } = &*self.connection;
        let ResponseSource { picked, connection: node, .. } = &*self.upstream;
        let bytes = exchange.download.output_capacity() + node.as_ref().map_or(0, UpstreamConnection::input_capacity);
        // An HTTP/1 connection has one response, so the limit of connections bounds the memory.
        (client.io.is_http2() && stall.lacks_memory(bytes, now))
            || (node.is_some() && stall.must_give_way(context.settings, now) && is_node_in_demand(picked))
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<ForwardingResult> {
        let downloaded = match self.poll_bodies(cx) {
            Ok(downloaded) => downloaded,
            Err(result) => return Poll::Ready(result),
        };
        let ClientConnection { context, client, exchange: Exchange { upload, .. }, .. } = &mut *self.connection;
        let buffers = &context.worker.buffers;
        match downloaded {
            Poll::Ready(Ok(())) => return Poll::Ready(ForwardingResult::Whole),
            Poll::Ready(Err(PumpError::Write(_))) => return Poll::Ready(ForwardingResult::ClientGone),
            Poll::Ready(Err(error)) => return Poll::Ready(ForwardingResult::Cut(error)),
            Poll::Pending => {}
        }
        if client.io.poll_http2_reset(cx).is_ready() {
            return Poll::Ready(ForwardingResult::ClientGone);
        }
        // A client that has disconnected must not occupy the node until the node sends something.
        let reads_client = upload.is_done() || self.upstream.upload_broken;
        let holds_client_up = !reads_client && upload.waits_for() == PumpSide::Sink;
        if reads_client && !self.client_ended {
            match client.poll_presence_by_reading(cx, buffers) {
                ClientPresence::Here => {}
                ClientPresence::Gone => return Poll::Ready(ForwardingResult::ClientGone),
                ClientPresence::Ended => {
                    self.client_ended = true;
                    self.progressed = sys::now();
                }
            }
        }
        self.update_stall();
        loop {
            let ClientConnection { context, client, timer, exchange } = &mut *self.connection;
            let progress = exchange.upload.progress() + exchange.download.progress();
            if progress != self.progress {
                self.progress = progress;
                self.progressed = sys::now();
            }
            let idle_timeout = context.settings.stream_idle_timeout;
            // While data is on its way to the client, a reset shows whether it is gone. It may read slowly.
            let may_be_gone = self.client_ended && exchange.download.waits_for() == PumpSide::Source;
            let idle_timeout = if may_be_gone { idle_timeout.min(HALF_CLOSED_TIMEOUT) } else { idle_timeout };
            let deadline = self.progressed + idle_timeout;
            let look_at = holds_client_up.then(|| self.progressed.max(self.checked_at) + LOOK_INTERVAL);
            let look_at = self.stall.as_ref().map(|stall| stall.next_check(self.checked_at)).or(look_at);
            timer.set_deadline(look_at.map_or(deadline, |look_at| look_at.min(deadline)));
            if timer.poll(cx).is_pending() {
                return Poll::Pending;
            }
            let now = sys::now();
            if now >= deadline {
                return Poll::Ready(if self.client_ended {
                    ForwardingResult::ClientGone
                } else {
                    ForwardingResult::Idle
                });
            }
            self.checked_at = now;
            match client.last_known_presence() {
                ClientPresence::Gone => return Poll::Ready(ForwardingResult::ClientGone),
                ClientPresence::Ended => self.client_ended = true,
                ClientPresence::Here => {}
            }
            if self.must_end_stall(now) {
                return Poll::Ready(ForwardingResult::Stalled);
            }
        }
    }
}
