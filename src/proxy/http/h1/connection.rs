//! One HTTP/1.1 connection of a client. Reads one request head after the other and handles each request. If the client
//! uses HTTP/2, `h2/` serves the connection.

use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use evenkeel_core::model::ConnectionInfo;
use evenkeel_core::sys;

use super::head::{self, HeadScanner, ScanResult};
use crate::http::client_connection::{ClientConnection, ConnectionAction, ConnectionContext};
use crate::http::handle_request::handle_request;
use crate::http::message::{Length, Method, RequestError};
use crate::http::origin::RequestOrigin;
use crate::http::reply::{Reply, send_reply};
use crate::http::status_reply::StatusReply;
use crate::http::tunnel::relay_tunnel;
use crate::http::{access_log_record, h2};
use crate::listen::OpenListener;
use crate::listener_counters::increment;
use crate::settings::HttpSettings;
use crate::stream::{AbortOnClose, BufferedStream, Stream};
use crate::worker::Worker;

/// Maximum time until the next request on a new connection, or after a response, while the peer is draining.
const DRAIN_HEAD_TIMEOUT: Duration = Duration::from_secs(1);
/// Number of bytes that a new connection sends without waiting for the client: ten segments (RFC 6928).
const FIRST_FLIGHT_BYTES: u64 = 12_000;

enum HeadResult {
    Request,
    /// The client uses HTTP/2.
    Http2,
    Refused(RequestError),
    Timeout,
    End,
}

/// Serves one HTTP/1.1 connection of a client from its first byte to its last.
pub(crate) async fn serve(
    worker: &Rc<Worker>,
    listener: &Arc<OpenListener>,
    settings: &HttpSettings,
    client: BufferedStream<Stream>,
    info: &ConnectionInfo,
) {
    let mut connection = ClientConnection::accept(worker, listener, settings, client, info);
    let over_tls = connection.context.origin.over_tls;
    let has_negotiated_http2 = matches!(&connection.client.io, Stream::Tls(tls) if tls.has_negotiated(b"h2"));

    let mut is_first = true;
    loop {
        let head = if has_negotiated_http2 {
            HeadResult::Http2
        } else {
            connection.read_head(is_first).await
        };
        match head {
            HeadResult::Request => increment(&listener.counts.requests_total),
            HeadResult::Refused(refusal) => {
                increment(&listener.counts.requests_refused);
                return connection.reject_unreadable_request(refusal.into()).await;
            }
            HeadResult::Timeout => return connection.reject_unreadable_request(StatusReply::HEAD_TIMEOUT).await,
            HeadResult::Http2 => {
                let ClientConnection {
                    context: ConnectionContext { origin, .. },
                    client,
                    ..
                } = connection;
                return Box::pin(h2::serve(worker, listener, settings, client, origin, info)).await;
            }
            HeadResult::End => return connection.client.io.send_close_notify(),
        }

        let request = &connection.exchange.request;
        // Nothing follows a single request without a body, except over TLS, where the client sends `close_notify`.
        let expects_no_more_input = is_first && !over_tls && !request.persistent && request.length == Length::None;
        is_first = false;
        connection.client.input.release_if_empty(&worker.buffers);

        match handle_request(&mut connection).await {
            ConnectionAction::Request => connection.exchange.clear_and_shrink(),
            ConnectionAction::Close if expects_no_more_input && connection.needs_no_lingering() => return,
            ConnectionAction::Close => return connection.close().await,
            ConnectionAction::Abort => return connection.client.io.abort_on_close(),
            ConnectionAction::Tunnel(node, picked) => return Box::pin(relay_tunnel(connection, *node, picked)).await,
        }
    }
}

impl<'a> ClientConnection<'a> {
    /// Creates the state of a new connection, with what its transport says about the client.
    fn accept(
        worker: &'a Rc<Worker>,
        listener: &'a Arc<OpenListener>,
        settings: &'a HttpSettings,
        client: BufferedStream<Stream>,
        info: &'a ConnectionInfo,
    ) -> Self {
        let over_tls = matches!(client.io, Stream::Tls(_));
        let mut origin = RequestOrigin::new(info.client, over_tls, &listener.settings().trusted_proxies);
        origin.tls = access_log_record::tls_version(&client.io);
        origin.has_server_name |= info.server_name.is_some();

        let context = ConnectionContext::new(worker, listener, settings, origin, info);
        Self::new(context, client)
    }

    /// Returns true if the connection can close at once after its only request. The client has no reason to send more,
    /// and if it does, the whole response is ahead of the reset that this causes.
    fn needs_no_lingering(&self) -> bool {
        self.client.input.is_empty() && (1..=FIRST_FLIGHT_BYTES).contains(&self.exchange.download.bytes_written())
    }

    /// Reads the head of the next request. Between requests the connection is idle, and it is closed soon if the peer
    /// is draining.
    async fn read_head(&mut self, is_first: bool) -> HeadResult {
        let mut scan = HeadScanner::default();
        let waits_from = sys::now();
        let first_byte_timeout = if is_first {
            self.context.settings.head_timeout
        } else {
            self.context.settings.keep_alive_timeout
        };
        // Between requests, `head_timeout` replaces `keep_alive_timeout` once the first bytes arrive.
        let mut is_head_timeout_set = is_first;
        let mut is_drain_timeout_set = false;
        self.timer.set_deadline(waits_from + first_byte_timeout);

        poll_fn(|cx| {
            loop {
                if let Some(result) = self.take_buffered_head(&mut scan, is_first) {
                    return Poll::Ready(result);
                }

                let has_partial_head = !self.client.input.is_empty();
                if has_partial_head && !is_head_timeout_set {
                    is_head_timeout_set = true;
                    self.timer.set_deadline(sys::now() + self.context.settings.head_timeout);
                }
                if self.timer.poll(cx).is_ready() {
                    return Poll::Ready(self.count_head_timeout(is_first, is_drain_timeout_set));
                }

                match self.client.poll_fill(cx, &self.context.worker.buffers) {
                    Poll::Ready(Ok(0) | Err(_)) => return Poll::Ready(self.count_disconnect()),
                    Poll::Ready(Ok(_)) => {}
                    Poll::Pending if !is_drain_timeout_set && self.is_idle_while_draining() => {
                        // A client that has just connected or received a response may be about to send a request, so it
                        // gets a short time for that. The next turn of the loop polls the shortened timer.
                        is_drain_timeout_set = true;
                        let since = if is_first { sys::now() } else { waits_from };
                        self.timer.set_deadline_if_earlier(since + DRAIN_HEAD_TIMEOUT);
                    }
                    Poll::Pending => return Poll::Pending,
                }
            }
        })
        .await
    }

    /// Returns true if no request has begun and the peer drains. The worker wakes this task when the drain begins.
    fn is_idle_while_draining(&self) -> bool {
        self.client.input.is_empty() && self.context.worker.is_draining()
    }

    /// Counts a failure if the client has disconnected in the middle of a head. The connection ends in any case.
    fn count_disconnect(&self) -> HeadResult {
        if !self.client.input.is_empty() {
            increment(&self.context.listener.failures.clients_gone);
        }
        HeadResult::End
    }

    /// Parses and consumes the head in the input buffer, or rejects it. Returns `None` if more input is needed.
    fn take_buffered_head(&mut self, scan: &mut HeadScanner, is_first: bool) -> Option<HeadResult> {
        let input = &mut self.client.input;
        match head::leading_empty_lines_length(input.filled()) {
            Ok(count) => input.consume(count),
            Err(refusal) => return Some(HeadResult::Refused(refusal)),
        }
        if input.is_empty() {
            return None;
        }

        match scan.find_head_end(input.filled()) {
            ScanResult::More => None,
            ScanResult::Whole(length) => Some(self.parse_head(length, is_first)),
            ScanResult::BareLineFeed => {
                let refusal = RequestError::bad_request("lines must end with CR LF");
                Some(HeadResult::Refused(refusal))
            }
            ScanResult::TooLong => Some(HeadResult::Refused(head::too_long_error(input.filled()))),
        }
    }

    /// Parses the complete head of this length at the start of the input.
    fn parse_head(&mut self, length: usize, is_first: bool) -> HeadResult {
        let over_tls = self.context.origin.over_tls;
        let bytes = &self.client.input.filled()[..length];
        let parsed = head::parse_request(bytes, over_tls, &mut self.exchange.request);

        // Prior knowledge (RFC 9113 section 3.3). Over TLS, the client would have negotiated HTTP/2.
        let may_begin_http2 = is_first && self.context.settings.http2 && !over_tls;
        if parsed.is_err() && may_begin_http2 && bytes == h2::PREFACE_HEAD {
            return HeadResult::Http2;
        }

        self.client.input.consume(length);
        match parsed {
            Ok(()) => HeadResult::Request,
            Err(refusal) => HeadResult::Refused(refusal),
        }
    }

    /// Counts that no complete head has arrived in time. `is_hurried`: the time was shortened because the peer drains.
    fn count_head_timeout(&self, is_first: bool, is_hurried: bool) -> HeadResult {
        let is_idle = self.client.input.is_empty();
        let counts = &self.context.listener.failures;
        match (is_idle, is_first) {
            // The client was not too slow. The peer is shutting down.
            (true, _) if is_hurried => {}
            (true, false) => increment(&counts.timeouts_keep_alive),
            _ => increment(&counts.timeouts_head),
        }

        if is_idle { HeadResult::End } else { HeadResult::Timeout }
    }

    /// Sends the reply to a request whose head could not be read, records the request and closes the connection.
    async fn reject_unreadable_request(&mut self, reply: StatusReply) {
        // A reply to HEAD would have no body, and the rest of the head may be invalid too.
        self.exchange.request.method = Method::Get;
        self.exchange.timeline.is_unreadable = true;
        Box::pin(send_reply(self, Reply::Last(reply))).await;
        access_log_record::record_unreadable_request(&self.context, &mut self.exchange);
        self.close().await;
    }
}
