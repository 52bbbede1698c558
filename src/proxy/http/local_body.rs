//! Writes a body that this peer has itself, from a file or the cache, as fast as the client receives it.

use std::future::poll_fn;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};

use evenkeel_core::sys;
use tokio::io::AsyncRead;

use super::client_connection::{ClientConnection, ConnectionAction};
use super::forward::ResponsePlan;
use super::reply::record_disconnect;
use crate::access_log::ExchangeEnd;
use crate::buffer::BufferSize;
use crate::client_disconnect::ClientPresence;
use crate::copy::{Pump, PumpError};
use crate::listener_counters::increment;
use crate::stream::{BufferedStream, Framed, Stream};

/// The result of writing a body.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum LocalBodyEnd {
    Whole,
    /// The body could not be read to its end.
    Cut,
    Idle,
    ClientGone,
}

/// Writes the response that has been started, with the body from a reader.
pub(super) async fn write_from_reader(
    connection: &mut ClientConnection<'_>,
    body: impl AsyncRead + Framed + Unpin,
) -> LocalBodyEnd {
    let buffers = &connection.context.worker.buffers;
    let mut from = BufferedStream::new(body);
    from.input.resize_if_empty(BufferSize::Large, buffers);

    let mut is_first_poll = true;
    let poll_download = |cx: &mut Context<'_>, download: &mut Pump, client: &mut Stream| {
        // Reading before the first write lets the first bytes of the body leave together with the head.
        if std::mem::take(&mut is_first_poll)
            && let Poll::Ready(Err(error)) = from.poll_fill(cx, buffers)
        {
            return Poll::Ready(Err(PumpError::Read(error)));
        }
        download.poll(cx, &mut from, client, buffers, 0)
    };
    let sent = write_until_idle(connection, poll_download).await;

    from.input.release_if_empty(buffers);
    sent
}

/// Writes the response that has been started, with a body that needs neither chunks nor compression.
pub(super) async fn write_from_memory(connection: &mut ClientConnection<'_>, body: &[u8]) -> LocalBodyEnd {
    write_until_idle(connection, |cx, download, client| {
        download.poll_from_memory(cx, body, client)
    })
    .await
}

/// Calls `poll_download` until it has written the response, the client is gone, or nothing moves for too long.
async fn write_until_idle(
    connection: &mut ClientConnection<'_>,
    mut poll_download: impl FnMut(&mut Context<'_>, &mut Pump, &mut Stream) -> Poll<Result<(), PumpError>>,
) -> LocalBodyEnd {
    let ClientConnection {
        context,
        client,
        timer,
        exchange,
    } = connection;
    let download = &mut exchange.download;
    let mut progress = None;

    poll_fn(|cx| {
        match poll_download(cx, download, &mut client.io) {
            Poll::Ready(Ok(())) => return Poll::Ready(LocalBodyEnd::Whole),
            Poll::Ready(Err(PumpError::Write(_))) => return Poll::Ready(LocalBodyEnd::ClientGone),
            Poll::Ready(Err(_)) => return Poll::Ready(LocalBodyEnd::Cut),
            Poll::Pending => {}
        }

        if client.poll_presence_by_reading(cx, &context.worker.buffers) == ClientPresence::Gone {
            return Poll::Ready(LocalBodyEnd::ClientGone);
        }

        if progress != Some(download.progress()) {
            progress = Some(download.progress());
            timer.set_deadline(sys::now() + context.settings.stream_idle_timeout);
        }
        timer.poll(cx).map(|()| LocalBodyEnd::Idle)
    })
    .await
}

/// Counts a response that was written with this result, and returns what follows on the connection.
pub(super) fn end_local_body(
    connection: &mut ClientConnection<'_>,
    sent: LocalBodyEnd,
    plan: ResponsePlan,
) -> ConnectionAction {
    let listener = connection.context.listener;
    let bytes_sent = connection.exchange.download.body_bytes_sent();
    listener.counts.bytes_sent.fetch_add(bytes_sent, Relaxed);

    let end = match sent {
        LocalBodyEnd::Whole if plan.persistent => return ConnectionAction::Request,
        LocalBodyEnd::Whole => return ConnectionAction::Close,
        LocalBodyEnd::Cut => ExchangeEnd::NodeCut,
        LocalBodyEnd::Idle => {
            increment(&listener.failures.timeouts_stream_idle);
            ExchangeEnd::Idle
        }
        LocalBodyEnd::ClientGone => return record_disconnect(connection),
    };
    connection.exchange.record(|note| note.end = end);
    ConnectionAction::Abort
}
