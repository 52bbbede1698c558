//! Request bodies before a node is picked: their maximum size, and those that are read first, so that a slow client
//! occupies no place at a node, and the node is told their length.
//!
//! A body is collected in memory, and moves to the disk if it is larger than the `buffer` of its pool. `limits.rs`
//! decides for how long. If the reading ends before the body does, the node gets the rest as it arrives, in chunks if
//! there is no length. Bodies of gRPC calls are never read first. POST, PUT and PATCH requests without a body reach the
//! node with `Content-Length: 0`.

mod limits;

use std::future::poll_fn;
use std::io;
use std::ops::ControlFlow;
use std::ops::ControlFlow::{Break, Continue};
use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::Instant;

use evenkeel_core::model::Pool;
use evenkeel_core::sys;
use evenkeel_core::view::View;
use tokio::io::sink;

use self::limits::{BufferLimits, may_buffer_body};
use super::body::{Decoder, Encoder};
use super::body_memory::REQUEST_BUFFERS;
use super::buffer_disk::UploadFile;
use super::client_connection::{ClientConnection, ConnectionContext};
use super::encoded_message::EncodedMessage;
use super::exchange::{Exchange, Replay};
use super::forward::write_continue;
use super::message::Length;
use super::reply::Reply;
use super::status_reply::StatusReply;
use super::upload::{BodyDeadlines, reply_for_body_error};
use crate::copy::{Pump, PumpSide};
use crate::listener_counters::increment;
use crate::request_limits::has_few_connections_left;
use crate::upstream_target::UpstreamTarget;
use crate::worker::Worker;

/// Maximum number of bytes for which a buffer gets memory before they arrive.
const EXPECTED_MAX: u64 = 256 * 1024;
/// Size up to which a body stays in memory even if other bodies have used it up. Its connection has buffers of this
/// size anyway.
const SMALL_BODY_BYTES: usize = 16 * 1024;

/// The reason why collecting a body in memory has ended.
enum Collected {
    Whole,
    /// The time for the body is over.
    Late,
    /// The body may take no more memory.
    MemoryFull,
}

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
    if may_buffer_body(request, &pool) {
        // Both futures are boxed, so that requests that skip this branch need no memory for them.
        if request.expects_continue {
            Box::pin(ask_for_body(connection)).await?;
        }
        Box::pin(read_body(connection, &pool)).await?;
        set_length_if_complete(&mut connection.exchange, &pool);
        connection.exchange.stop_upload(&mut connection.client);

        let lacks_length = connection.exchange.request.length == Length::Chunked;
        connection.exchange.must_take_body |= lacks_length && pool.waits_for_body_length();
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

/// Gives a chunked request a length if its whole body was read. Some applications do not support chunks, and treat a
/// body without a length as empty.
fn set_length_if_complete(exchange: &mut Exchange, pool: &Pool) {
    let Exchange { request, upload, .. } = exchange;
    if request.length != Length::Chunked || !upload.is_done() {
        return;
    }

    // In HTTP/1.1 only chunks can have trailers, and the body matters more. A recipient that removes the chunks may
    // discard them (RFC 9112 section 7.1.2).
    if pool.waits_for_body_length() {
        upload.drop_trailers();
        request.fields.drop_field(b"trailer");
    }
    if upload.trailers().is_empty() {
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

/// Reads the body of the request until it ends, or there is no time, room or need for more. The node gets the rest as
/// it arrives. Breaks with a reply if the body is invalid or too slow.
async fn read_body(connection: &mut ClientConnection<'_>, pool: &Pool) -> ControlFlow<Reply> {
    let began = sys::now();
    let Exchange { request, routed, .. } = &connection.exchange;
    let limits = BufferLimits::new(request, pool, routed.keeps_body_copy(request), began);
    let mut deadlines = BodyDeadlines::new(began, None);
    start_collecting(&mut connection.exchange);

    while let Collected::MemoryFull = collect(connection, &limits, &mut deadlines).await? {
        let upload = &connection.exchange.upload;
        let now = sys::now();
        if !limits.needs_disk(upload.bytes_moved(), now) {
            break;
        }

        // The wait for the disk does not count against the client.
        deadlines.record_progress(upload.progress(), PumpSide::Sink, now);
        if let Err(error) = move_to_disk(&connection.context, &mut connection.exchange).await {
            connection.context.worker.buffer_disk.log_failure(&error);
            increment(&connection.context.listener.failures.buffers_full);
            connection.exchange.must_take_body = true;
            break;
        }
    }
    Continue(())
}

/// Collects more of the request body in memory. Breaks with a reply if the body is invalid or too slow.
async fn collect(
    connection: &mut ClientConnection<'_>,
    limits: &BufferLimits,
    deadlines: &mut BodyDeadlines,
) -> ControlFlow<Reply, Collected> {
    let ClientConnection {
        context,
        client,
        timer,
        exchange,
    } = connection;
    let Exchange {
        upload,
        upload_file,
        body_memory,
        ..
    } = exchange;

    poll_fn(|cx| {
        loop {
            let now = sys::now();
            let mut allowed_bytes = limits.memory_bytes(upload_file.is_some(), now);
            if !REQUEST_BUFFERS.has_room() {
                allowed_bytes = allowed_bytes.min(SMALL_BODY_BYTES);
            }

            // The pump only collects the body. It is ready at the end, or once it holds more than `allowed_bytes`.
            let polled = upload.poll(cx, client, &mut sink(), &context.worker.buffers, allowed_bytes);
            body_memory.grow_to(limits.copies * upload.collected().len() as u64);

            let wait_until = limits.wait_until;
            match polled {
                Poll::Ready(Err(error)) => {
                    let reply = reply_for_body_error(context, &error);
                    return Poll::Ready(Break(reply.map_or(Reply::ClientGone, Reply::Last)));
                }
                Poll::Ready(Ok(())) if upload.is_done() => return Poll::Ready(Continue(Collected::Whole)),
                _ if wait_until.is_some_and(|until| now >= until) => return Poll::Ready(Continue(Collected::Late)),
                Poll::Ready(Ok(())) => return Poll::Ready(Continue(Collected::MemoryFull)),
                Poll::Pending => {}
            }

            deadlines.record_progress(upload.progress(), upload.waits_for(), now);
            let next_check = deadlines.next_check(context.settings, upload, None);
            timer.set_deadline(wait_until.map_or(next_check, |until| until.min(next_check)));
            ready!(timer.poll(cx));

            if let Break(reply) = enforce_deadlines(context, upload, deadlines, now) {
                return Poll::Ready(Break(reply));
            }
        }
    })
    .await
}

/// Moves the collected part of the request body to its file. After a failure, that part is still in memory.
async fn move_to_disk(context: &ConnectionContext<'_>, exchange: &mut Exchange) -> io::Result<()> {
    let length = match exchange.request.length {
        Length::Counted(length) => Some(length),
        Length::None | Length::Chunked | Length::UntilClose => None,
    };
    let file = exchange.upload_file.get_or_insert_with(|| {
        let count = context.worker.shared.buffer_space.count_upload(exchange.routed.client);
        Box::new(UploadFile::new(&context.worker.buffer_disk, count))
    });

    file.append(exchange.upload.collected(), length).await?;
    exchange.body_memory.release();
    Ok(())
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
