//! One HTTP/2 connection of a client. Its streams are requests that are handled at the same time. At the end, GOAWAY
//! tells the client which of them were handled.

use std::future::{Future, poll_fn};
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use h2::Reason;
use h2::server::{Builder, Connection};
use tokio::sync::futures::Notified;
use tokio::time::timeout;

use super::handlers::Handlers;
use super::stream::H2Stream;
use super::wire::{ConnectionStats, H2Transport};
use crate::deadline_timer::DeadlineTimer;
use crate::http::origin::RequestOrigin;
use crate::listen::OpenListener;
use crate::listener_counters::increment;
use crate::model::bounds::{
    H2_CONNECTION_WINDOW_BYTES, H2_RESETS_PENDING_MAX, H2_SEND_BUFFER_BYTES, H2_STREAM_WINDOW_BYTES, H2_STREAMS_MAX,
    HEAD_BYTES_MAX,
};
use crate::settings::HttpSettings;
use crate::stream::{BufferedStream, Stream};
use crate::sys;
use crate::worker::Worker;

/// The start of the HTTP/2 preface, which has the form of an HTTP/1.1 head (RFC 9113 section 3.4).
pub(crate) const PREFACE_HEAD: &[u8] = b"PRI * HTTP/2.0\r\n\r\n";

/// Maximum time until a client without streams closes its connection after GOAWAY.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);
/// Time without requests after which a connection frees the memory that only requests need.
const SHRINK_AFTER: Duration = Duration::from_secs(1);
/// Maximum time until the requests of a closed connection end.
const WIND_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// Serves an HTTP/2 connection of a client, beginning with the preface. `client` contains the bytes that were already
/// read.
pub(crate) async fn serve(
    worker: &Rc<Worker>,
    listener: &Arc<OpenListener>,
    settings: &HttpSettings,
    (client, origin): (BufferedStream<Stream>, RequestOrigin),
) {
    increment(&listener.counts.http2_connections_total);
    let stats = Rc::new(ConnectionStats::default());
    let wire = H2Transport::new(client, Rc::clone(&stats));
    let connection = match timeout(settings.head_timeout, server_builder().handshake(wire)).await {
        Ok(Ok(connection)) => connection,
        Ok(Err(error)) => return count_connection_error(listener, origin.client, &error),
        Err(_) => return increment(&listener.failures.timeouts_head),
    };
    let mut serving = H2Connection {
        worker,
        listener,
        settings,
        stats,
        connection,
        handlers: Handlers::new(worker, listener, origin),
        was_busy: false,
        had_request: false,
        shutdown: None,
        quiet_since: sys::now(),
        bytes_written: 0,
        timer: DeadlineTimer::new(sys::now() + settings.head_timeout),
    };
    let drained = pin!(worker.drain.notified());
    let ended = serving.run(drained).await;
    let H2Connection { connection, handlers, .. } = serving;
    if let Err(error) = ended {
        count_connection_error(listener, origin.client, &error);
    }
    // This ends all streams. Requests notice it the next time that they use their stream.
    drop(connection);
    let requests_ended = poll_fn(|cx| handlers.poll_idle(cx));
    // Requests that do not use it, because they wait for a node, are dropped with their handlers.
    let _ = timeout(WIND_UP_TIMEOUT, requests_ended).await;
}

#[expect(clippy::cast_possible_truncation, reason = "heads are bounded by far less than 4 GiB")]
fn server_builder() -> Builder {
    let mut builder = Builder::new();
    builder
        .max_concurrent_streams(H2_STREAMS_MAX)
        .initial_window_size(H2_STREAM_WINDOW_BYTES)
        .initial_connection_window_size(H2_CONNECTION_WINDOW_BYTES)
        .max_header_list_size(HEAD_BYTES_MAX as u32)
        .max_pending_accept_reset_streams(H2_RESETS_PENDING_MAX)
        .max_send_buffer_size(H2_SEND_BUFFER_BYTES)
        .enable_connect_protocol();
    builder
}

/// Counts an HTTP/2 connection that ended with an error.
fn count_connection_error(listener: &OpenListener, client: SocketAddr, error: &h2::Error) {
    // Clients that disconnect are counted by the requests that they leave unfinished.
    if error.is_io() || error.is_remote() {
        return;
    }
    let is_flood = error.reason() == Some(Reason::ENHANCE_YOUR_CALM);
    let failures = &listener.failures;
    increment(if is_flood { &failures.http2_floods } else { &failures.http2_faults });
    tracing::debug!(%client, listener = %listener.settings().name, %error, "An HTTP/2 connection failed.");
}

struct H2Connection<'a> {
    worker: &'a Rc<Worker>,
    listener: &'a Arc<OpenListener>,
    settings: &'a HttpSettings,
    stats: Rc<ConnectionStats>,
    connection: Connection<H2Transport, Bytes>,
    handlers: Handlers,
    /// True if requests were in progress when the task last ran.
    was_busy: bool,
    /// True if the client has opened a stream.
    had_request: bool,
    shutdown: Option<ShutdownProgress>,
    /// Time since which the connection has had no request and nothing was written.
    quiet_since: Instant,
    bytes_written: u64,
    timer: DeadlineTimer,
}

/// The progress in closing an HTTP/2 connection.
#[derive(Clone, Copy, Eq, PartialEq)]
enum ShutdownProgress {
    /// GOAWAY was sent. Open streams continue.
    GoingAway,
    /// All streams were aborted. The remaining output is written if the client reads it.
    Cut,
}

impl H2Connection<'_> {
    async fn run(&mut self, mut drained: Pin<&mut Notified<'_>>) -> Result<(), h2::Error> {
        poll_fn(|cx| {
            if self.shutdown.is_none() {
                // This only wakes the task when the peer begins to drain.
                let _ = drained.as_mut().poll(cx);
                if self.worker.must_close_http2(self.had_request) || self.listener.is_retired() {
                    self.send_goaway();
                }
            }
            self.poll(cx)
        })
        .await
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), h2::Error>> {
        loop {
            while let Poll::Ready(accepted) = self.connection.poll_accept(cx) {
                match accepted {
                    Some(Ok((request, respond))) => self.start_request(H2Stream::new(request, respond)),
                    Some(Err(error)) => return Poll::Ready(Err(error)),
                    None => return Poll::Ready(Ok(())),
                }
            }
            if self.stats.is_flooding() && self.shutdown != Some(ShutdownProgress::Cut) {
                increment(&self.listener.failures.http2_floods);
                self.shut_down_abruptly(Reason::ENHANCE_YOUR_CALM);
                continue;
            }
            if self.handlers.poll_idle(cx).is_pending() && self.shutdown != Some(ShutdownProgress::Cut) {
                self.was_busy = true;
                return Poll::Pending;
            }
            if std::mem::take(&mut self.was_busy) || self.bytes_written != self.stats.bytes_written() {
                self.bytes_written = self.stats.bytes_written();
                self.quiet_since = sys::now();
            }
            let (deadline, shrink_at) = (self.idle_deadline(), self.quiet_since + SHRINK_AFTER);
            let shrinks = !self.handlers.is_empty() && shrink_at < deadline;
            self.timer.set_deadline(if shrinks { shrink_at } else { deadline });
            if self.timer.poll(cx).is_pending() {
                return Poll::Pending;
            }
            if shrinks {
                self.handlers.clear();
                continue;
            }
            if self.advance_shutdown() {
                return Poll::Ready(Ok(()));
            }
        }
    }

    fn start_request(&mut self, stream: H2Stream) {
        self.had_request = true;
        if self.shutdown.is_none() && !self.worker.keeps_connections() {
            self.send_goaway();
        }
        self.handlers.start_request(stream);
    }

    /// Returns the time at which the connection times out if it has no request and no other activity.
    fn idle_deadline(&self) -> Instant {
        let timeout = match self.shutdown {
            Some(ShutdownProgress::Cut) => LEAVE_TIMEOUT,
            // A response is still on its way to the client.
            _ if self.connection.has_streams() => self.settings.stream_idle_timeout,
            Some(ShutdownProgress::GoingAway) => LEAVE_TIMEOUT,
            None if self.had_request => self.settings.keep_alive_timeout,
            None => self.settings.head_timeout,
        };
        self.quiet_since + timeout
    }

    /// Takes the next step to close the connection, after a timeout has expired. Returns true if it ends now.
    fn advance_shutdown(&mut self) -> bool {
        let failures = &self.listener.failures;
        let is_stuck = self.connection.has_streams();
        match self.shutdown {
            Some(ShutdownProgress::Cut) => return true,
            _ if is_stuck => {
                increment(&failures.timeouts_stream_idle);
                self.shut_down_abruptly(Reason::NO_ERROR);
            }
            Some(ShutdownProgress::GoingAway) => self.shut_down_abruptly(Reason::NO_ERROR),
            None => {
                increment(if self.had_request { &failures.timeouts_keep_alive } else { &failures.timeouts_head });
                self.send_goaway();
            }
        }
        self.quiet_since = sys::now();
        false
    }

    /// Sends GOAWAY, so that the client opens no further streams. Streams that are already on their way are accepted.
    fn send_goaway(&mut self) {
        self.connection.graceful_shutdown();
        self.shutdown = Some(ShutdownProgress::GoingAway);
    }

    /// Aborts all streams and ends the connection once the remaining output is written.
    fn shut_down_abruptly(&mut self, reason: Reason) {
        self.connection.abrupt_shutdown(reason);
        self.handlers.clear();
        self.shutdown = Some(ShutdownProgress::Cut);
        self.quiet_since = sys::now();
    }
}
