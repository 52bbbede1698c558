//! Moves the body of a response to the client, until it ends or a limit of time or memory is reached.

use std::future::poll_fn;
use std::io::ErrorKind;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use evenkeel_core::sys;
use evenkeel_core::view::PickedNode;
use tokio::io::empty;

use super::read_ahead::ReadAhead;
use crate::access_log::ExchangeEnd;
use crate::client_disconnect::{ClientPresence, HALF_CLOSED_TIMEOUT, LOOK_INTERVAL};
use crate::copy::{PumpError, PumpSide};
use crate::http::body_memory::{BodyMemory, STALLED_RESPONSES};
use crate::http::client_connection::{ClientConnection, ConnectionContext};
use crate::http::exchange::Exchange;
use crate::http::invalid_responses::log_tolerated_response;
use crate::http::message::Length;
use crate::http::status_reply::StatusReply;
use crate::http::upload::reply_for_body_error;
use crate::http::upstream_connection::UpstreamConnection;
use crate::request_limits::is_node_in_demand;
use crate::settings::HttpSettings;
use crate::stream::{AbortOnClose, BufferedStream, Stream};

/// Maximum time for which a success is held back while its node has not taken the request body. If the response ends
/// meanwhile, the client can still get an error in its place. If it goes on, it belongs to a stream in both directions.
const EARLY_SUCCESS_HOLD: Duration = Duration::from_millis(500);

/// The result of forwarding a response.
pub(super) enum ForwardingResult {
    Whole,
    /// The node closed the connection before the end of the response, or the body is malformed.
    Cut(PumpError),
    /// The node has completed a successful response before it has taken a request body that could not be buffered.
    BodyIgnored,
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
    /// Converts the result of copying the response body from the node to the client.
    fn from_download(result: Result<(), PumpError>) -> Self {
        match result {
            Ok(()) => Self::Whole,
            Err(PumpError::Write(_)) => Self::ClientGone,
            Err(error) => Self::Cut(error),
        }
    }

    /// Returns the result as the access log shows it.
    pub(super) fn exchange_end(&self) -> ExchangeEnd {
        match self {
            Self::Whole => ExchangeEnd::Whole,
            Self::Cut(_) | Self::BodyIgnored => ExchangeEnd::NodeCut,
            Self::ClientGone | Self::ClientFault(_) => ExchangeEnd::ClientGone,
            Self::Idle | Self::Stalled => ExchangeEnd::Idle,
            Self::Drained => ExchangeEnd::Drained,
        }
    }
}

/// The node from which a response comes.
pub(super) struct ResponseSource {
    pub(super) picked: PickedNode,
    /// `None` once the whole response was read.
    pub(super) connection: Option<Box<UpstreamConnection>>,
    /// True if the node no longer reads the request body.
    pub(super) upload_broken: bool,
}

impl ResponseSource {
    /// Frees the node for other requests after the whole response was read. Keeps its connection open where possible.
    pub(super) fn release(&mut self, context: &ConnectionContext<'_>, exchange: &Exchange, now: Instant) {
        let Some(node) = self.connection.take() else { return };
        let Exchange {
            request,
            response,
            upload,
            download,
            ..
        } = exchange;

        let tolerated = download.tolerated_error();
        // After a protocol error, the node and this peer may disagree on where the response ends, so the connection is
        // not reused.
        if tolerated.is_none() && upload.is_done() && response.persistent {
            let may_receive_more = response.may_precede_stray_body(request);
            node.keep(context.worker, &self.picked, now, may_receive_more);
        } else {
            drop(node);
        }

        if let Some(error) = tolerated {
            log_tolerated_response(&self.picked, error);
        }
        self.picked.release();
    }
}

pub(super) struct ResponseForwarder<'s, 'a> {
    connection: &'s mut ClientConnection<'a>,
    upstream: &'s mut ResponseSource,
    progress: u64,
    pub(super) last_progress_at: Instant,
    /// Time of the last check of a client that reads nothing, or whose request body the node does not read.
    checked_at: Instant,
    /// `None` unless the response waits for the client.
    stall: Option<Stall>,
    read_ahead: ReadAhead,
    /// The time until which the client gets nothing of an early success.
    held_until: Option<Instant>,
    pub(super) client_ended: bool,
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

impl<'s, 'a> ResponseForwarder<'s, 'a> {
    pub(super) fn new(
        connection: &'s mut ClientConnection<'a>,
        upstream: &'s mut ResponseSource,
        now: Instant,
        must_reset: bool,
    ) -> Self {
        let is_success_early = connection.exchange.is_success_early();
        connection.exchange.download.forbid_end(is_success_early);
        Self {
            connection,
            upstream,
            progress: 0,
            last_progress_at: now,
            checked_at: now,
            stall: None,
            read_ahead: ReadAhead::new(now),
            held_until: is_success_early.then(|| now + EARLY_SUCCESS_HOLD),
            client_ended: false,
            must_reset,
        }
    }

    pub(super) async fn run(&mut self) -> ForwardingResult {
        let result = poll_fn(|cx| self.poll(cx)).await;
        self.must_reset = false;
        match result {
            ForwardingResult::Cut(_) if self.connection.exchange.download.is_at_forbidden_end() => {
                ForwardingResult::BodyIgnored
            }
            result => result,
        }
    }

    /// Copies the request body and the response body as far as possible. Ready once the response is complete or has
    /// failed.
    fn poll_bodies(&mut self, cx: &mut Context<'_>) -> Poll<ForwardingResult> {
        let worker = self.connection.context.worker;
        let still_uses_node = self.upstream.connection.is_some();
        if still_uses_node && worker.is_drain_expired(&self.upstream.picked.node().live) {
            return Poll::Ready(ForwardingResult::Drained);
        }

        // This precedes the upload, because some servers read and discard the request body after their response.
        if self.held_until.is_some()
            && let Err(error) = self.read_held_response(cx)
        {
            return Poll::Ready(ForwardingResult::Cut(error));
        }
        if let Some(result) = self.poll_upload(cx) {
            return Poll::Ready(result);
        }

        if !self.connection.exchange.is_success_early() {
            self.connection.exchange.download.forbid_end(false);
            self.held_until = None;
        }
        if self.held_until.is_some() {
            return Poll::Pending;
        }
        self.poll_download(cx)
    }

    /// Reads what has arrived of a response that is held back, and fails at its end. A long one is held no longer.
    fn read_held_response(&mut self, cx: &mut Context<'_>) -> Result<(), PumpError> {
        let ClientConnection { context, exchange, .. } = &mut *self.connection;
        if let Some(node) = self.upstream.connection.as_deref_mut() {
            let buffers = &context.worker.buffers;
            exchange.download.read_short_rest(cx, &mut node.stream, buffers)?;
        }

        if !exchange.download.may_have_short_rest() {
            self.held_until = None;
        }
        Ok(())
    }

    /// Copies the rest of the request body to the node. Returns a result only if the client ends the exchange, by
    /// disconnecting or with an invalid body.
    fn poll_upload(&mut self, cx: &mut Context<'_>) -> Option<ForwardingResult> {
        let ClientConnection {
            context,
            client,
            exchange: Exchange { upload, .. },
            ..
        } = &mut *self.connection;
        let node = self.upstream.connection.as_deref_mut()?;
        if upload.is_done() || self.upstream.upload_broken {
            return None;
        }

        match upload.poll(cx, client, &mut node.stream.io, &context.worker.buffers, 0) {
            Poll::Ready(Ok(())) | Poll::Pending => None,
            // A node that has responded may stop reading the request. Its response is still valid.
            Poll::Ready(Err(PumpError::Write(_))) => {
                self.upstream.upload_broken = true;
                None
            }
            Poll::Ready(Err(error)) => {
                let reply = reply_for_body_error(context, &error);
                Some(reply.map_or(ForwardingResult::ClientGone, ForwardingResult::ClientFault))
            }
        }
    }

    /// Copies the response body to the client. Ready once the response is complete or has failed.
    fn poll_download(&mut self, cx: &mut Context<'_>) -> Poll<ForwardingResult> {
        let ClientConnection {
            context,
            client,
            exchange,
            ..
        } = &mut *self.connection;
        let read_ahead = &mut self.read_ahead;
        let download = &mut exchange.download;

        let Some(UpstreamConnection { stream, .. }) = self.upstream.connection.as_deref_mut() else {
            // The whole response was read, so only its rest has to be written.
            let nothing = &mut BufferedStream::new(empty());
            let written = read_ahead.poll_download(cx, context, download, nothing, &mut client.io);
            return written.map(ForwardingResult::from_download);
        };
        let mut downloaded = read_ahead.poll_download(cx, context, download, stream, &mut client.io);

        // If the rest of the response can be read to its end, the node need not wait for a slow client.
        let waits_for_client = downloaded.is_pending() && download.waits_for() == PumpSide::Sink;
        if waits_for_client && exchange.upload.is_done() {
            match take_rest(cx, context, exchange, stream, read_ahead) {
                Ok(has_ended) if has_ended => {
                    self.upstream.release(context, exchange, sys::now());
                    return Poll::Pending;
                }
                Ok(_) => {}
                Err(error) => downloaded = Poll::Ready(Err(error)),
            }
        }

        // A node that closes its connection without reading the whole request body causes a reset. If the response is
        // delimited by the end of the connection, the reset counts as its regular end.
        if let Poll::Ready(Err(PumpError::Read(error))) = &downloaded
            && matches!(error.kind(), ErrorKind::ConnectionReset | ErrorKind::BrokenPipe)
            && exchange.request.length != Length::None
            && !stream.io.is_http2()
        {
            let is_complete = exchange.download.end_input().is_ok();
            if is_complete {
                downloaded = read_ahead.poll_download(cx, context, &mut exchange.download, stream, &mut client.io);
            }
        }
        downloaded.map(ForwardingResult::from_download)
    }

    /// Begins or ends the stall of the response, after it has moved as far as possible.
    fn update_stall(&mut self) {
        let ClientConnection {
            context,
            exchange: Exchange { download, .. },
            ..
        } = &*self.connection;

        let is_blocked = download.waits_for() == PumpSide::Sink;
        let written = download.bytes_written();
        if let Some(stall) = &self.stall
            && (!is_blocked || stall.is_over(written))
        {
            self.stall = None;
        }

        if is_blocked {
            let stall = self
                .stall
                .get_or_insert_with(|| Stall::new(sys::now(), written, context.settings));
            // Once the node is released, its request limit no longer bounds the number of stalled responses. So the
            // memory of this response is counted at once.
            if self.upstream.connection.is_none() {
                stall.count_memory(download.output_capacity());
            }
        }
    }

    /// Returns true if the response has to end because its client does not read it.
    fn must_end_stall(&mut self, now: Instant) -> bool {
        let Some(stall) = &mut self.stall else { return false };
        let ClientConnection {
            context,
            client,
            exchange,
            ..
        } = &*self.connection;
        let ResponseSource {
            picked,
            connection: node,
            ..
        } = &*self.upstream;

        let bytes = exchange.download.output_capacity() + node.as_deref().map_or(0, UpstreamConnection::input_capacity);
        let is_window_closed = matches!(&client.io, Stream::Http2(stream) if stream.is_window_closed());
        let holds_node_too_long = node.is_some() && stall.must_give_way(context.settings, is_window_closed, now);

        // An HTTP/1 connection has one response, so the limit of connections already bounds the memory.
        let lacks_memory = client.io.is_http2() && stall.lacks_memory(bytes, now);
        lacks_memory || (holds_node_too_long && is_node_in_demand(picked))
    }

    /// Copies the bodies, and watches the client and the timeouts. Ready once forwarding has ended.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<ForwardingResult> {
        if let Poll::Ready(result) = self.poll_bodies(cx) {
            return Poll::Ready(result);
        }

        let ClientConnection {
            context,
            client,
            exchange: Exchange { upload, .. },
            ..
        } = &mut *self.connection;
        let buffers = &context.worker.buffers;
        if client.io.poll_http2_reset(cx).is_ready() {
            return Poll::Ready(ForwardingResult::ClientGone);
        }

        let is_upload_over = upload.is_done() || self.upstream.upload_broken;
        let node_blocks_upload = !is_upload_over && upload.waits_for() == PumpSide::Sink;

        // After the upload, nothing else reads from the client. Without this read, a client that has disconnected would
        // occupy the node until the node sends something.
        if is_upload_over && !self.client_ended {
            match client.poll_presence_by_reading(cx, buffers) {
                ClientPresence::Here => {}
                ClientPresence::Gone => return Poll::Ready(ForwardingResult::ClientGone),
                ClientPresence::Ended => {
                    self.client_ended = true;
                    self.last_progress_at = sys::now();
                }
            }
        }

        self.update_stall();
        self.poll_timeouts(cx, node_blocks_upload)
    }

    /// Waits until the response has been idle or stalled for too long, or the client is gone. If `node_blocks_upload`,
    /// nothing is read from the client, so only periodic checks can detect a disconnect.
    fn poll_timeouts(&mut self, cx: &mut Context<'_>, node_blocks_upload: bool) -> Poll<ForwardingResult> {
        loop {
            self.record_progress();
            let deadline = self.last_progress_at + self.idle_timeout();
            let next_check = match &self.stall {
                Some(stall) => self
                    .read_ahead
                    .decides_at()
                    .unwrap_or(stall.next_check(self.checked_at)),
                None if node_blocks_upload => self.last_progress_at.max(self.checked_at) + LOOK_INTERVAL,
                None => deadline,
            };
            let next_check = self.held_until.unwrap_or(next_check);
            self.connection.timer.set_deadline(next_check.min(deadline));
            if self.connection.timer.poll(cx).is_pending() {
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

            if self.held_until.take().is_some() {
                cx.waker().wake_by_ref();
            }
            if self.read_ahead.decides_at().is_some_and(|time| now >= time) {
                let ClientConnection { context, exchange, .. } = &*self.connection;
                if self
                    .read_ahead
                    .decide(context, exchange, self.upstream.connection.as_deref())
                {
                    cx.waker().wake_by_ref();
                }
            }

            self.checked_at = now;
            match self.connection.client.last_known_presence() {
                ClientPresence::Gone => return Poll::Ready(ForwardingResult::ClientGone),
                ClientPresence::Ended => self.client_ended = true,
                ClientPresence::Here => {}
            }
            if self.must_end_stall(now) {
                return Poll::Ready(ForwardingResult::Stalled);
            }
        }
    }

    /// Updates `last_progress_at` if bytes have moved in either direction since the last call.
    fn record_progress(&mut self) {
        let exchange = &self.connection.exchange;
        let progress = exchange.upload.progress() + exchange.download.progress();
        if progress != self.progress {
            self.progress = progress;
            self.last_progress_at = sys::now();
        }
    }

    /// Returns the time without progress after which forwarding ends.
    fn idle_timeout(&self) -> Duration {
        let timeout = self.connection.context.settings.stream_idle_timeout;
        let waits_for_node = self.connection.exchange.download.waits_for() == PumpSide::Source;

        // A client that has closed its sending side may be gone, and only writing to it would show that. So the timeout
        // is shorter while there is nothing to write.
        if self.client_ended && waits_for_node {
            timeout.min(HALF_CLOSED_TIMEOUT)
        } else {
            timeout
        }
    }
}

/// Reads as much of a response as the limits permit, although its client accepts nothing. Returns true if the response
/// has ended, so that its node is free.
fn take_rest(
    cx: &mut Context<'_>,
    context: &ConnectionContext<'_>,
    exchange: &mut Exchange,
    node: &mut BufferedStream<Stream>,
    read_ahead: &mut ReadAhead,
) -> Result<bool, PumpError> {
    let download = &mut exchange.download;
    if read_ahead.is_active() {
        return Ok(download.has_read_all());
    }

    let may_be_short = download.may_have_short_rest() && STALLED_RESPONSES.has_room();
    if may_be_short && download.read_short_rest(cx, node, &context.worker.buffers)? {
        return Ok(true);
    }

    if read_ahead.try_start(context, exchange) {
        // The next poll fills the buffer.
        cx.waker().wake_by_ref();
    }
    Ok(false)
}

/// Memory of a request apart from the buffers of its response, in bytes.
const REQUEST_BYTES: usize = 16 * 1024;

/// Factor for the grace period of a response that waits for its socket. Linux reports room only once a third of the
/// send buffer is free, which may have 4 MiB: a client that reads 25 kB/s shows no progress for almost a minute.
const SOCKET_GRACE_FACTOR: u32 = 6;

/// A time in which a response waits for its client, and the client reads hardly anything.
struct Stall {
    since: Instant,
    /// Number of written bytes with which the stall is over.
    ends_at_bytes: u64,
    memory: BodyMemory,
}

impl Stall {
    /// Begins a stall of a response of which this many bytes were written.
    fn new(now: Instant, bytes_written: u64, settings: &HttpSettings) -> Self {
        let due = settings.body_rate_min.saturating_mul(grace(settings).as_secs()).max(1);
        let memory = BodyMemory::new(&STALLED_RESPONSES);
        Self {
            since: now,
            ends_at_bytes: bytes_written.saturating_add(due),
            memory,
        }
    }

    /// Returns true if the client has read enough since the stall began.
    fn is_over(&self, bytes_written: u64) -> bool {
        bytes_written >= self.ends_at_bytes
    }

    /// Returns the time of the next check, after the last one at `checked_at`.
    fn next_check(&self, checked_at: Instant) -> Instant {
        self.since.max(checked_at) + LOOK_INTERVAL
    }

    /// Counts the memory of a response whose buffers have this size. Returns false if all together exceed their limit.
    fn count_memory(&mut self, buffer_bytes: usize) -> bool {
        self.memory.grow_to((REQUEST_BYTES + buffer_bytes) as u64)
    }

    /// Counts the memory of a response, and returns true if it has to end for lack of memory. None ends at its first
    /// check, so that those that have stalled for longer make room for it.
    fn lacks_memory(&mut self, buffer_bytes: usize, now: Instant) -> bool {
        now >= self.since + LOOK_INTERVAL && !self.count_memory(buffer_bytes) && now >= self.since + 2 * LOOK_INTERVAL
    }

    /// Returns true if the response has to end as soon as another request needs its node. `is_window_closed`: it waits
    /// for the flow control of HTTP/2, and not for its socket.
    fn must_give_way(&self, settings: &HttpSettings, is_window_closed: bool, now: Instant) -> bool {
        let factor = if is_window_closed { 1 } else { SOCKET_GRACE_FACTOR };
        settings.body_rate_min > 0 && now >= self.since + grace(settings) * factor
    }
}

fn grace(settings: &HttpSettings) -> Duration {
    settings.body_rate_grace.max(LOOK_INTERVAL)
}
