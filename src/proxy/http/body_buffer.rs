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
use std::task::Poll;
use std::time::{Duration, Instant};

use evenkeel_core::model::Pool;
use evenkeel_core::model::bounds::BODY_BUFFERS_BYTES_MAX;
use evenkeel_core::sys;
use evenkeel_core::view::View;
use tokio::io::sink;

use super::body::{Decoder, Encoder};
use super::body_memory::REQUEST_BUFFERS;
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

    let pool_limit = || worker.with_view(|view| view.pool(&target.pool)?.settings().max_body);
    routed.max_body = routed.max_body.or_else(pool_limit);
    matches!((request.length, routed.max_body), (Length::Counted(length), Some(max)) if length > max)
}

/// Reads the body of a request before a node is picked, if the pool permits that.
pub(super) async fn read_body_ahead(
    connection: &mut ClientConnection<'_>,
    target: &UpstreamTarget<'_>,
) -> ControlFlow<Reply> {
    let ClientConnection {
        context,
        client,
        exchange: Exchange {
            request, replay, grpc, ..
        },
        ..
    } = &*connection;

    let is_incomplete = match request.length {
        Length::None | Length::UntilClose => false,
        Length::Counted(length) => (client.input.len() as u64) < length,
        Length::Chunked => true,
    };
    let is_unread = matches!(replay, Replay::Whole);
    let may_read_ahead = is_incomplete && is_unread && grpc.is_none();
    if !may_read_ahead {
        return Continue(());
    }

    let find_pool = |view: &View| view.pool(&target.pool).map(|pool| Arc::clone(pool.settings()));
    let Some(pool) = context.worker.with_view(find_pool) else {
        return Continue(());
    };

    let needs_length = request.length == Length::Chunked && pool.waits_for_body_length();
    if request.may_buffer_body(&pool) && (needs_length || REQUEST_BUFFERS.has_room()) {
        // On the heap, so that other requests do not need the memory.
        if request.expects_continue {
            Box::pin(ask_for_body(connection)).await?;
        }
        Box::pin(read_body(connection, &pool, needs_length)).await?;

        let ClientConnection { client, exchange, .. } = connection;
        let Exchange { request, upload, .. } = exchange;
        // Some applications know no chunks, and take a body without a length for an empty one.
        if request.length == Length::Chunked && upload.is_done() && upload.trailers().is_empty() {
            request.set_length(upload.bytes_moved());
        }
        exchange.stop_upload(client);
    }

    if connection.exchange.request.length == Length::Chunked && !pool.http2 {
        increment(&connection.context.listener.counts.requests_chunked);
    }
    Continue(())
}

/// Sends 100 (Continue) to a client that waits for it.
async fn ask_for_body(connection: &mut ClientConnection<'_>) -> ControlFlow<Reply> {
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
    let buffer_bytes_max = usize::try_from(pool.buffer.min(BODY_BUFFERS_BYTES_MAX)).unwrap_or(usize::MAX);
    let ClientConnection {
        context,
        client,
        timer,
        exchange,
    } = connection;
    let Exchange {
        request,
        routed,
        upload,
        body_memory,
        ..
    } = exchange;

    let settings = context.settings;
    let began = sys::now();
    upload.restart(Decoder::for_request(request, routed.max_body), Encoder::Keep, |_| {});

    let (expected_bytes, wait_until) = match request.length {
        Length::Counted(length) => (length.min(EXPECTED_MAX), None),
        _ if needs_length => (0, Some(began + pool.buffer_wait)),
        _ => (0, Some(began + UNKNOWN_LENGTH_WAIT)),
    };
    // A copy that grows step by step would take up to twice the memory.
    upload.start_replay_copy(usize::try_from(expected_bytes).unwrap_or(0));
    let is_stored_twice = pool.http2 || routed.keeps_body_copy(request);
    let copies = if is_stored_twice { 2 } else { 1 };

    let mut deadlines = BodyDeadlines::new(began, None);
    poll_fn(|cx| {
        loop {
            let may_grow = if needs_length { body_memory.claim_room() } else { true };
            let allowed_bytes = if may_grow {
                buffer_bytes_max
            } else {
                buffer_bytes_max.min(SMALL_BODY_BYTES)
            };
            // The pump only collects the body. It is ready at the end, or once it has more than `allowed_bytes`.
            let polled = upload.poll(cx, client, &mut sink(), &context.worker.buffers, allowed_bytes);
            let has_memory = body_memory.grow_to(copies * upload.bytes_moved());

            let now = sys::now();
            let has_time = wait_until.is_none_or(|wait_until| now < wait_until);
            let may_wait = has_time && (has_memory || needs_length);
            let stopped_for_memory = !upload.is_done() && upload.bytes_moved() <= buffer_bytes_max as u64;
            let next_check = match polled {
                Poll::Ready(Err(error)) => {
                    let reply = reply_for_body_error(context, &error);
                    return Poll::Ready(Break(reply.map_or(Reply::ClientGone, Reply::Last)));
                }
                Poll::Ready(Ok(())) if may_wait && stopped_for_memory => {
                    // The wait for memory does not count against the client.
                    deadlines.restart(now);
                    now + MEMORY_CHECK_INTERVAL
                }
                Poll::Pending if may_wait => {
                    deadlines.record_progress(upload.progress(), upload.waits_for(), now);
                    deadlines.next_check(settings, upload, None)
                }
                Poll::Ready(Ok(())) | Poll::Pending => return Poll::Ready(Continue(())),
            };
            timer.set_deadline(wait_until.map_or(next_check, |wait_until| wait_until.min(next_check)));
            if timer.poll(cx).is_pending() {
                return Poll::Pending;
            }

            if let Break(reply) = enforce_deadlines(context, upload, &mut deadlines, now) {
                return Poll::Ready(Break(reply));
            }
        }
    })
    .await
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
