//! Connections to clients and nodes, and their input buffers. Code that reads and writes uses [`Stream`], whether the
//! connection uses TLS, HTTP/2 or neither.

use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use evenkeel_core::peer_trunk::CarriedStream;
use evenkeel_core::sys::StreamSocket;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use super::buffer::{BufferPool, InputBuffer};
use super::http::fields::Fields;
use super::http::h1::error::ProtocolError;
use super::http::h2::H2Stream;
use super::http::message::HttpVersion;
use super::tls_stream::TlsStream;

/// A connection to a client or to a node.
#[derive(Debug)]
pub(crate) enum Stream {
    Plain(StreamSocket),
    Tls(Box<TlsStream>),
    /// A stream of an HTTP/2 connection. Its bytes are the data of the bodies; see [`Framed`] for the other parts.
    Http2(H2Stream),
    /// A connection to a node through another peer.
    Carried(Box<dyn CarriedStream>),
    /// The client of a fetch for the cache. It never sends or disconnects, and discards interim responses.
    Detached,
}

impl Stream {
    /// Returns true if an idle connection was closed or has received unexpected data, according to the runtime.
    pub(crate) fn is_stale(&mut self) -> bool {
        let mut byte = [0; 1];
        let mut context = Context::from_waker(Waker::noop());
        Pin::new(self)
            .poll_read(&mut context, &mut ReadBuf::new(&mut byte))
            .is_ready()
    }

    /// Returns true if an idle connection was closed or has received unexpected data, according to the kernel. This
    /// needs a system call, so use it where an error would cost a request.
    pub(crate) fn kernel_reports_stale(&mut self) -> bool {
        let mut byte = [MaybeUninit::uninit(); 1];
        let Some(tcp) = self.tcp() else {
            return !self.is_http2() && self.is_stale();
        };
        !matches!(SockRef::from(tcp).peek(&mut byte), Err(error) if error.kind() == io::ErrorKind::WouldBlock)
    }

    /// Announces the end of the data if the protocol has a message for that, without waiting.
    pub(crate) fn send_close_notify(&mut self) {
        if let Self::Tls(stream) = self {
            stream.send_close_notify();
        }
    }

    /// Lets the last bytes share a packet with the end of the connection, which has to follow immediately.
    pub(crate) fn hold_output_until_close(&self) {
        if let Some(tcp) = self.tcp() {
            // Best effort: a Unix socket has no such option.
            let _ = SockRef::from(tcp).set_tcp_cork(true);
        }
    }

    /// Lets writes wait while the other side reads nothing. Otherwise, the kernel accepts several MB.
    pub(crate) fn limit_unsent_bytes(&self) {
        const UNSENT_BYTES_MAX: u32 = 64 * 1024;
        if let Some(tcp) = self.tcp() {
            // Best effort: a Unix socket has no such option.
            let _ = SockRef::from(tcp).set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
        }
    }

    /// Acknowledges the received packets now, for a side that gets no bytes yet and may wait for that before it sends.
    pub(crate) fn send_delayed_ack(&self) {
        if let Some(tcp) = self.tcp() {
            // Best effort: a Unix socket has no such option.
            let _ = SockRef::from(tcp).set_tcp_quickack(true);
        }
    }

    /// Returns the certificate that the other side has presented in the TLS handshake, as DER.
    pub(crate) fn peer_certificate(&self) -> Option<Arc<[u8]>> {
        let Self::Tls(stream) = self else { return None };
        let certificate = stream.session().peer_certificates()?.first()?;
        Some(Arc::from(certificate.as_ref()))
    }

    /// Returns the version in which HTTP messages are written to this stream.
    pub(crate) fn http_version(&self) -> HttpVersion {
        match self {
            Self::Http2(_) => HttpVersion::Http2,
            Self::Plain(_) | Self::Tls(_) | Self::Carried(_) | Self::Detached => HttpVersion::Http1,
        }
    }

    /// Returns true for a stream of an HTTP/2 connection.
    pub(crate) fn is_http2(&self) -> bool {
        matches!(self, Self::Http2(_))
    }

    /// Writes a head or its beginning, and returns the number of bytes that were written.
    pub(crate) fn poll_write_head(&mut self, cx: &mut Context<'_>, head: &[u8]) -> Poll<io::Result<usize>> {
        match self {
            Self::Http2(stream) => Poll::Ready(stream.send_head(head).map(|()| head.len())),
            Self::Plain(_) | Self::Tls(_) | Self::Carried(_) | Self::Detached => Pin::new(self).poll_write(cx, head),
        }
    }

    /// Returns the socket, if it carries only this stream.
    pub(crate) fn socket(&self) -> Option<&StreamSocket> {
        match self {
            Self::Plain(socket) => Some(socket),
            Self::Tls(stream) => stream.transport().socket(),
            Self::Http2(_) | Self::Carried(_) | Self::Detached => None,
        }
    }

    /// Returns [`Self::socket`] if it is one of the kernel.
    pub(crate) fn tcp(&self) -> Option<&TcpStream> {
        self.socket()?.kernel()
    }

    /// Returns ready once the client has reset its HTTP/2 stream. Never ready for connections without HTTP/2, which
    /// have no message for that.
    pub(crate) fn poll_http2_reset(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        match self {
            Self::Plain(_) | Self::Tls(_) | Self::Carried(_) | Self::Detached => Poll::Pending,
            Self::Http2(stream) => stream.poll_reset(cx),
        }
    }
}

/// The parts of a message that an HTTP/2 stream carries beside the data of its body. On other connections they are
/// bytes like the data, and these functions do nothing.
pub(crate) trait Framed {
    /// Returns the socket if its bytes are those of this stream, without encryption or frames.
    fn plain_socket(&self) -> Option<&TcpStream> {
        None
    }

    /// Sends a head that a `HeadWriter` has written.
    fn send_head(&mut self, _head: &[u8]) -> io::Result<()> {
        Ok(())
    }

    /// Ends the message after its data.
    fn send_end(&mut self, _trailers: &Fields) -> io::Result<()> {
        Ok(())
    }

    /// Adds the trailers of the received message to `trailers`, after its data has ended.
    fn take_trailers(&mut self, _trailers: &mut Fields) -> Result<(), ProtocolError> {
        Ok(())
    }
}

impl Framed for Stream {
    fn plain_socket(&self) -> Option<&TcpStream> {
        if let Self::Plain(socket) = self {
            socket.kernel()
        } else {
            None
        }
    }

    fn send_head(&mut self, head: &[u8]) -> io::Result<()> {
        if let Self::Http2(stream) = self {
            stream.send_head(head)
        } else {
            Ok(())
        }
    }

    fn send_end(&mut self, trailers: &Fields) -> io::Result<()> {
        if let Self::Http2(stream) = self {
            stream.send_end(trailers)
        } else {
            Ok(())
        }
    }

    fn take_trailers(&mut self, trailers: &mut Fields) -> Result<(), ProtocolError> {
        if let Self::Http2(stream) = self {
            stream.take_trailers(trailers)
        } else {
            Ok(())
        }
    }
}

impl Framed for tokio::io::Sink {}

impl Framed for tokio::io::Empty {}

/// A connection that can be closed so that the other side does not mistake an abort for a normal end.
pub(crate) trait AbortOnClose {
    /// Makes the connection reset when it is closed.
    fn abort_on_close(&self);
}

impl AbortOnClose for Stream {
    fn abort_on_close(&self) {
        match self {
            Self::Plain(stream) => stream.abort_on_close(),
            Self::Tls(stream) => stream.transport().abort_on_close(),
            Self::Carried(stream) => stream.abort_on_close(),
            // It is reset anyway, unless it is complete.
            Self::Http2(_) | Self::Detached => {}
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_read(cx, buf),
            Self::Tls(stream) => Pin::new(stream).poll_read(cx, buf),
            Self::Http2(stream) => Pin::new(stream).poll_read(cx, buf),
            Self::Carried(stream) => Pin::new(stream).poll_read(cx, buf),
            Self::Detached => Poll::Pending,
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write(cx, buf),
            Self::Tls(stream) => Pin::new(stream).poll_write(cx, buf),
            Self::Http2(stream) => Pin::new(stream).poll_write(cx, buf),
            Self::Carried(stream) => Pin::new(stream).poll_write(cx, buf),
            Self::Detached => Poll::Ready(Ok(buf.len())),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write_vectored(cx, bufs),
            Self::Tls(stream) => Pin::new(stream).poll_write_vectored(cx, bufs),
            Self::Http2(stream) => Pin::new(stream).poll_write_vectored(cx, bufs),
            Self::Carried(stream) => Pin::new(stream).poll_write_vectored(cx, bufs),
            Self::Detached => Poll::Ready(Ok(bufs.iter().map(|buf| buf.len()).sum())),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(_) | Self::Carried(_) | Self::Detached => Poll::Ready(Ok(())),
            Self::Tls(stream) => Pin::new(stream).poll_flush(cx),
            Self::Http2(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Tls(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Http2(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Carried(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Detached => Poll::Ready(Ok(())),
        }
    }
}

/// A connection with its input buffer: the bytes that were read and not yet consumed.
#[derive(Debug)]
pub(crate) struct BufferedStream<S> {
    pub(crate) io: S,
    pub(crate) input: InputBuffer,
}

impl<S: AsyncRead + Unpin> BufferedStream<S> {
    pub(crate) fn new(io: S) -> Self {
        Self {
            io,
            input: InputBuffer::default(),
        }
    }

    /// Reads the available bytes into the input buffer, which must not be full. Returns their number, or 0 at the end
    /// of the connection.
    pub(crate) fn poll_fill(&mut self, cx: &mut Context<'_>, buffers: &BufferPool) -> Poll<io::Result<usize>> {
        let room = self.input.free_space(buffers);
        debug_assert!(!room.is_empty(), "whoever fills has used or bounded what is there");

        let mut buf = ReadBuf::new(room);
        let polled = Pin::new(&mut self.io).poll_read(cx, &mut buf);
        let count = buf.filled().len();
        self.input.mark_filled(count);

        // Also at the end of the connection: its request may go on, and thousands of clients may leave at once.
        self.input.release_if_empty(buffers);
        polled.map_ok(|()| count)
    }
}
