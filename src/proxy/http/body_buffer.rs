//! Request bodies before a node is picked: their maximum size, and those that are read first, so that a slow client
//! occupies no place at a node, and the node is told their length.
//!
//! A body without a length gets `Content-Length` if it ends in time, and is otherwise forwarded in chunks. Bodies of
//! gRPC calls are never read first. POST, PUT and PATCH requests without a body reach the node with `Content-Length:
//! 0`.

use std::future::poll_fn;
use std::ops::ControlFlow;
use std::ops::ControlFlow::{Break, Continue};
use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::{Duration, Instant};

use evenkeel_core::model::Pool;
use evenkeel_core::model::bounds::BODY_BUFFERS_BYTES_MAX;
use evenkeel_core::sys;
use evenkeel_core::view::View;
use tokio::io::sink;

use super::body::{Decoder, Encoder};
use super::body_memory::{BodyMemory, REQUEST_BUFFERS};
use super::client_connection::{ClientConnection, ConnectionContext};
use super::encoded_message::EncodedMessage;
use super::exchange::{Exchange, Replay};
use super::forward::write_continue;
use super::message::Length;
use super::reply::Reply;
use super::status_reply::StatusReply;
use super::upload::{BodyDeadlines, reply_for_body_error};
use crate::copy::Pump;
use crate::listener_counters::increment;
use crate::request_limits::has_few_connections_left;
use crate::upstream_target::UpstreamTarget;
use crate::worker::Worker;

/// Maximum time until the end of a body without a length, in a pool without `buffer_wait`. If it takes longer, it may
/// belong to a stream whose client waits for a response.
const UNKNOWN_LENGTH_WAIT: Duration = Duration::from_millis(50);
/// Maximum number of bytes for which a buffer gets memory before they arrive.
const EXPECTED_MAX: u64 = 256 * 1024;
/// Size up to which a body never waits for memory. Its connection has buffers of this size anyway.
const SMALL_BODY_BYTES: usize = 16 * 1024;
/// Interval at which a body that waits for memory checks for it.
const MEMORY_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Determines the maximum size of the request body. Returns true if the body is known to exceed it.
pub(super) fn exceeds_max_body(worker: &Worker, exchange: &mut Exchange, target: &UpstreamTarget<'_>) -> bool {
    let Exchange { request, routed, .. } = exchange;
    if request.length == Length::None {
        return false;
    }

    routed.max_body = worker.with_view(|view| routed.max_body_at(view, &target.pool));
    request.announces_body_over(routed.max_body)
}

/// Reads the body of a request before a node is picked, if the pool permits that.
pub(super) async fn read_body_ahead(
    connection: &mut ClientConnection<'_>,
    target: &UpstreamTarget<'_>,
) -> ControlFlow<Reply> {
    if !has_body_to_read_ahead(connection) {
        return Continue(());
    }

    let find_pool = |view: &View| view.pool(&target.pool).map(|pool| Arc::clone(pool.settings()));
    let Some(pool) = connection.context.worker.with_view(find_pool) else {
        return Continue(());
    };

    let request = &connection.exchange.request;
    let needs_length = request.length == Length::Chunked && pool.waits_for_body_length();
    if request.may_buffer_body(&pool) && (needs_length || REQUEST_BUFFERS.has_room()) {
        // Both futures are boxed, so that requests that skip this branch need no memory for them.
        if request.expects_continue {
            Box::pin(ask_for_body(connection)).await?;
        }
        Box::pin(read_body(connection, &pool, needs_length)).await?;
        set_length_if_complete(&mut connection.exchange);
        connection.exchange.stop_upload(&mut connection.client);
    }

    let node_gets_chunks = connection.exchange.request.length == Length::Chunked && !pool.http2;
    if node_gets_chunks {
        increment(&connection.context.listener.counts.requests_chunked);
    }
    Continue(())
}

/// Returns true if more of the request body may arrive, nothing has read from it yet, and it is not part of a gRPC
/// call.
fn has_body_to_read_ahead(connection: &ClientConnection<'_>) -> bool {
    let ClientConnection { client, exchange, .. } = connection;
    let expects_more_bytes = match exchange.request.length {
        Length::None | Length::UntilClose => false,
        Length::Counted(length) => (client.input.len() as u64) < length,
        Length::Chunked => true,
    };
    expects_more_bytes && matches!(exchange.replay, Replay::Whole) && exchange.grpc.is_none()
}

/// Gives a chunked request a length if its whole body was read and has no trailers. Some applications do not support
/// chunks, and treat a body without a length as empty.
fn set_length_if_complete(exchange: &mut Exchange) {
    let Exchange { request, upload, .. } = exchange;
    if request.length == Length::Chunked && upload.is_done() && upload.trailers().is_empty() {
        request.set_length(upload.bytes_moved());
    }
}

/// Sends 100 (Continue) to a client that waits for it.
pub(super) async fn ask_for_body(connection: &mut ClientConnection<'_>) -> ControlFlow<Reply> {
    let request = &mut connection.exchange.request;
    let message = EncodedMessage::new(|out| write_continue(request, out), &[], Encoder::Plain);
    if message.send_without_end(&mut connection.client.io).await {
        Continue(())
    } else {
        Break(Reply::ClientGone)
    }
}

/// Reads the body of the request into memory, until it ends or exceeds the `buffer` of its pool, or there is no time or
/// memory left for it. The node gets the rest as it arrives. Breaks with a reply if the body is invalid or too slow.
///
/// With `needs_length`, a lack of memory only pauses the reading, until the `buffer_wait` of the pool is over.
async fn read_body(connection: &mut ClientConnection<'_>, pool: &Pool, needs_length: bool) -> ControlFlow<Reply> {
    let ClientConnection {
        context,
        client,
        timer,
        exchange,
    } = connection;
    let began = sys::now();
    start_collecting(exchange);
    let limits = BufferLimits::new(exchange, pool, needs_length, began);
    let Exchange {
        upload, body_memory, ..
    } = exchange;

    let mut deadlines = BodyDeadlines::new(began, None);
    poll_fn(|cx| {
        loop {
            // The pump only collects the body. It is ready at the end, or once it has more than `allowed_bytes`.
            let allowed_bytes = limits.claim_bytes(body_memory);
            let polled = upload.poll(cx, client, &mut sink(), &context.worker.buffers, allowed_bytes);
            let has_memory = body_memory.grow_to(limits.copies * upload.bytes_moved());

            let now = sys::now();
            let next_check = match polled {
                Poll::Ready(Err(error)) => {
                    let reply = reply_for_body_error(context, &error);
                    return Poll::Ready(Break(reply.map_or(Reply::ClientGone, Reply::Last)));
                }
                _ if !limits.may_wait(has_memory, now) => return Poll::Ready(Continue(())),
                Poll::Ready(Ok(())) if limits.has_read_enough(upload) => return Poll::Ready(Continue(())),
                Poll::Ready(Ok(())) => {
                    // The pump has stopped for lack of memory. This wait does not count against the client.
                    deadlines.restart(now);
                    now + MEMORY_CHECK_INTERVAL
                }
                Poll::Pending => {
                    deadlines.record_progress(upload.progress(), upload.waits_for(), now);
                    deadlines.next_check(context.settings, upload, None)
                }
            };
            timer.set_deadline(limits.wait_until.map_or(next_check, |until| until.min(next_check)));
            ready!(timer.poll(cx));

            if let Break(reply) = enforce_deadlines(context, upload, &mut deadlines, now) {
                return Poll::Ready(Break(reply));
            }
        }
    })
    .await
}

/// Prepares the upload to collect the request body in memory.
fn start_collecting(exchange: &mut Exchange) {
    let Exchange {
        request,
        routed,
        upload,
        ..
    } = exchange;
    upload.restart(Decoder::for_request(request, routed.max_body), Encoder::Keep, |_| {});

    // A copy that grows step by step would take up to twice the memory.
    let expected_bytes = match request.length {
        Length::Counted(length) => length.min(EXPECTED_MAX),
        _ => 0,
    };
    upload.start_replay_copy(usize::try_from(expected_bytes).unwrap_or(0));
}

/// The memory and the time that reading one body ahead may take.
struct BufferLimits {
    bytes_max: usize,
    /// Number of times that each byte of the body is stored.
    copies: u64,
    /// The time at which a body without a length is forwarded, even if it is incomplete.
    wait_until: Option<Instant>,
    /// True if a lack of memory pauses the reading, and false if it ends the reading.
    waits_for_memory: bool,
}

impl BufferLimits {
    fn new(exchange: &Exchange, pool: &Pool, needs_length: bool, began: Instant) -> Self {
        let wait_until = match exchange.request.length {
            Length::Counted(_) => None,
            _ if needs_length => Some(began + pool.buffer_wait),
            _ => Some(began + UNKNOWN_LENGTH_WAIT),
        };
        let is_stored_twice = pool.http2 || exchange.routed.keeps_body_copy(&exchange.request);
        Self {
            bytes_max: usize::try_from(pool.buffer.min(BODY_BUFFERS_BYTES_MAX)).unwrap_or(usize::MAX),
            copies: if is_stored_twice { 2 } else { 1 },
            wait_until,
            waits_for_memory: needs_length,
        }
    }

    /// Returns the size to which the body may grow now. A body that waits for memory first claims room in `memory`.
    fn claim_bytes(&self, memory: &mut BodyMemory) -> usize {
        if !self.waits_for_memory {
            return self.bytes_max;
        }

        let has_room = memory.claim_room();
        if has_room {
            self.bytes_max
        } else {
            self.bytes_max.min(SMALL_BODY_BYTES)
        }
    }

    /// Returns true if the request may go on waiting for the rest of its body.
    fn may_wait(&self, has_memory: bool, now: Instant) -> bool {
        let has_time = self.wait_until.is_none_or(|until| now < until);
        has_time && (has_memory || self.waits_for_memory)
    }

    /// Returns true if the body has ended or exceeds the buffer.
    fn has_read_enough(&self, upload: &Pump) -> bool {
        upload.is_done() || upload.bytes_moved() > self.bytes_max as u64
    }
}

/// Counts a timeout and breaks with its reply if the client has been idle for too long, or sends its body too slowly.
/// Without `body_rate_always`, a slow client is tolerated while enough connections are left.
fn enforce_deadlines(
    context: &ConnectionContext<'_>,
    upload: &Pump,
    deadlines: &mut BodyDeadlines,
    now: Instant,
) -> ControlFlow<Reply> {
    let settings = context.settings;
    let failures = &context.listener.failures;
    let is_slow = deadlines
        .rate_deadline(settings, upload)
        .is_some_and(|deadline| now >= deadline);

    if now >= deadlines.idle_deadline(settings) {
        increment(&failures.timeouts_stream_idle);
        return Break(Reply::Last(StatusReply::BODY_TIMEOUT));
    }
    if is_slow && (settings.body_rate_always || has_few_connections_left(context.listener, &context.worker.shared.cap))
    {
        increment(&failures.timeouts_body_rate);
        return Break(Reply::Last(StatusReply::BODY_TIMEOUT));
    }
    deadlines.tolerated = is_slow.then_some(now);
    Continue(())
}
