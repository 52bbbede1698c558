//! Forwards one plain proxy request, such as `GET http://example.com/`, and its response. Then the connection ends.
//!
//! The bytes are not relayed as they are: the next request of the client would reach the website with its password.

use std::future::poll_fn;
use std::task::{Context, Poll, ready};

use evenkeel_core::http_client::tunnel::basic_credentials;
use evenkeel_core::model::{ExitSettings, Scheme};
use evenkeel_core::sys;

use super::error::ProxyError;
use super::request::{ProxyClient, close_after_response};
use crate::buffer::BufferPool;
use crate::client_disconnect::{ClientPresence, HALF_CLOSED_TIMEOUT};
use crate::copy::{Pump, PumpError};
use crate::http::body::{Decoder, Encoder};
use crate::http::fields::KnownField;
use crate::http::forward::{ResponsePlan, write_interim_head, write_response_head};
use crate::http::h1::error::Tolerance;
use crate::http::h1::response::ResponseReader;
use crate::http::head_writer::HeadWriter;
use crate::http::message::{HttpVersion, Length, RequestHead, ResponseHead};
use crate::relay::{RelayEnd, RelayLimits};
use crate::stream::{AbortOnClose, BufferedStream, Stream};

/// Sends a plain HTTP request to the server, passes the response on to the client, and returns how the transfer ended.
/// An error means that the client has got no final response, so the caller can still send one.
///
/// `exit` is the HTTP proxy that gets the request, if there is no tunnel. `count_up` and `count_down` are called with
/// the number of bytes written to the server and to the client.
pub(super) async fn forward(
    client: &mut ProxyClient<'_>,
    server: &mut BufferedStream<Stream>,
    request: &RequestHead,
    exit: Option<&ExitSettings>,
    limits: &RelayLimits<'_>,
    count_up: &dyn Fn(u64),
    count_down: &dyn Fn(u64),
) -> Result<RelayEnd, ProxyError> {
    let ProxyClient {
        stream: client,
        timer,
        buffers,
        ..
    } = client;

    let mut upload = RequestUpload::new(request, exit);
    let mut download = Download::new();

    let mut last_activity = None;
    let ended = poll_fn(|cx| {
        if let Some(end) = (limits.closing_reason)() {
            return Poll::Ready(end);
        }

        let Ok(presence) = upload.advance(cx, client, &mut server.io, buffers) else {
            return Poll::Ready(RelayEnd::Broken);
        };
        match download.poll(cx, server, &mut client.io, request, buffers) {
            Poll::Ready(end) => return Poll::Ready(end),
            Poll::Pending if presence == ClientPresence::Gone => return Poll::Ready(RelayEnd::Broken),
            Poll::Pending => {}
        }

        // The timer restarts whenever bytes have moved, or the client has closed its sending side.
        let progress = upload.pump.progress() + download.pump.progress();
        if last_activity != Some((progress, presence)) {
            last_activity = Some((progress, presence));
            let timeout = match presence {
                ClientPresence::Here => limits.idle,
                ClientPresence::Ended | ClientPresence::Gone => HALF_CLOSED_TIMEOUT,
            };
            timer.set_deadline(sys::now() + timeout);
        }
        timer.poll(cx).map(|()| RelayEnd::Idle)
    })
    .await;

    count_up(upload.pump.bytes_written());
    count_down(download.pump.bytes_written());
    match ended {
        RelayEnd::Closed => close_after_response(&mut client.io).await,
        _ if !download.has_final_head => return Err(ProxyError::NO_RESPONSE),
        _ => client.io.abort_on_close(),
    }
    Ok(ended)
}

/// A request on its way to the server.
struct RequestUpload {
    pump: Pump,
    /// True once the whole request is sent, or the server takes no more of it.
    is_over: bool,
}

impl RequestUpload {
    fn new(request: &RequestHead, exit: Option<&ExitSettings>) -> Self {
        let decoder = Decoder::for_request(request, None);
        let encoder = Encoder::new(request.length, HttpVersion::Http1);
        let mut pump = Pump::until_close();
        pump.restart(decoder, encoder, |out| {
            write_request_head(request, exit, HeadWriter::new(HttpVersion::Http1, out));
        });
        Self { pump, is_over: false }
    }

    /// Sends as much of the request as possible, and returns whether the client is still connected. Fails if the body
    /// cannot be read from the client.
    fn advance(
        &mut self,
        cx: &mut Context<'_>,
        client: &mut BufferedStream<Stream>,
        server: &mut Stream,
        buffers: &BufferPool,
    ) -> Result<ClientPresence, PumpError> {
        if !self.is_over {
            match self.pump.poll(cx, client, server, buffers, 0) {
                // A server may respond without reading the whole request.
                Poll::Ready(Ok(()) | Err(PumpError::Write(_))) => self.is_over = true,
                Poll::Ready(Err(error)) => return Err(error),
                Poll::Pending => return Ok(ClientPresence::Here),
            }
        }
        Ok(client.poll_presence_by_reading(cx, buffers))
    }
}

/// Writes the head of a request without the fields for the proxy. None is added that would reveal the client.
fn write_request_head(request: &RequestHead, exit: Option<&ExitSettings>, mut out: HeadWriter<'_>) {
    // A proxy needs the whole URL (RFC 9112 section 3.2.2).
    let url = exit.map(|_| [b"http://", &request.authority[..], &request.target].concat());
    out.request_line(
        request.method.as_bytes(),
        Scheme::Http,
        &request.authority,
        url.as_ref().unwrap_or(&request.target),
    );

    for field in request.fields.iter() {
        let is_left_out = field.dropped
            || field.known.is_hop_by_hop()
            || matches!(field.known, KnownField::Host | KnownField::Disguised);
        if !is_left_out {
            out.field(field.name, field.value);
        }
    }

    if request.length == Length::Chunked {
        out.field(b"Transfer-Encoding", b"chunked");
    }
    if let Some(login) = exit.and_then(|exit| exit.login.as_ref()) {
        out.field(b"Proxy-Authorization", basic_credentials(login).as_bytes());
    }
    out.field(b"Connection", b"close");
    out.end();
}

/// The responses to a request, on their way to the client.
struct Download {
    reader: ResponseReader,
    pump: Pump,
    /// True once the head of the final response has arrived.
    has_final_head: bool,
}

impl Download {
    fn new() -> Self {
        let pump = Pump::without_message();
        Self {
            reader: ResponseReader::new(Tolerance::Lenient),
            pump,
            has_final_head: false,
        }
    }

    /// Passes the interim (1xx) responses and then the final response from the server to the client. Ready with
    /// [`RelayEnd::Closed`] once the final response is complete.
    fn poll(
        &mut self,
        cx: &mut Context<'_>,
        server: &mut BufferedStream<Stream>,
        client: &mut Stream,
        request: &RequestHead,
        buffers: &BufferPool,
    ) -> Poll<RelayEnd> {
        loop {
            // The pump first passes on the last head that was read, and the body if that head was the final one.
            match ready!(self.pump.poll(cx, server, client, buffers, 0)) {
                Ok(()) if self.has_final_head => return Poll::Ready(RelayEnd::Closed),
                Ok(()) => {}
                Err(_) => return Poll::Ready(RelayEnd::Broken),
            }

            let mut head = ResponseHead::default();
            let Ok(head_length) = self.reader.read_head(server.input.filled(), request, &mut head) else {
                return Poll::Ready(RelayEnd::Broken);
            };
            let Some(head_length) = head_length else {
                // The head is incomplete.
                match ready!(server.poll_fill(cx, buffers)) {
                    Ok(0) | Err(_) => return Poll::Ready(RelayEnd::Broken),
                    Ok(_) => continue,
                }
            };

            // No upgrade (101) was requested. A 407 of the exit would look as if this proxy rejected the client.
            if matches!(head.status, 101 | 407) {
                return Poll::Ready(RelayEnd::Broken);
            }
            server.input.consume(head_length);

            self.start_response(request, &head);
        }
    }

    /// Gives the pump a response to pass on: a final head with its body, or an interim head. Clients of HTTP/1.0 get
    /// no interim responses.
    fn start_response(&mut self, request: &RequestHead, head: &ResponseHead) {
        self.has_final_head = head.status >= 200;
        if self.has_final_head {
            let plan = ResponsePlan::new(request, head, false);
            let date = httpdate::fmt_http_date(sys::wall_now());
            let decoder = Decoder::for_response(head.length, Tolerance::Lenient);
            self.pump.restart(decoder, plan.encoder, |out| {
                write_response_head(request, head, plan, &date, None, out);
            });
        } else if !request.is_http10 {
            self.pump.restart(Decoder::Ended, Encoder::Plain, |out| {
                write_interim_head(request, head, out);
            });
        }
    }
}
