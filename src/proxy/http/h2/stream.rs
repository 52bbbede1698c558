//! One HTTP/2 stream of a client.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};

use ::http::request::Parts;
use ::http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode};
use bytes::{Buf, Bytes};
use h2::server::SendResponse;
use h2::{Reason, RecvStream, SendStream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::hpack;
use crate::http::body::add_trailer;
use crate::http::fields::Fields;
use crate::http::h1::error::ProtocolError;
use crate::http::head_writer::HeadWriter;
use crate::model::bounds::H2_SEND_BUFFER_BYTES;

/// One HTTP/2 stream. If it is dropped before its response is complete, it is reset, so that no client takes a part for
/// the whole response (RFC 9113 section 8.1).
#[derive(Debug)]
pub(crate) struct H2Stream(Option<Box<OpenStream>>);

#[derive(Debug)]
struct OpenStream {
    head: Option<Parts>,
    body: RecvStream,
    unread: Bytes,
    respond: SendResponse<Bytes>,
    download: Option<SendStream<Bytes>>,
    /// The last head and data, which wait until it is known whether they end the response.
    last_head: Option<Response<()>>,
    last_data: Bytes,
    has_ended: bool,
}

impl H2Stream {
    pub(super) fn new(request: Request<RecvStream>, respond: SendResponse<Bytes>) -> Self {
        let ((head, body), (unread, last_data)) = (request.into_parts(), Default::default());
        let head = Some(head);
        let stream =
            OpenStream { head, body, unread, respond, download: None, last_head: None, last_data, has_ended: false };
        Self(Some(Box::new(stream)))
    }

    fn open(&mut self) -> io::Result<&mut OpenStream> {
        self.0.as_deref_mut().ok_or(io::ErrorKind::BrokenPipe.into())
    }

    /// Returns the head of the request, and true if no body follows.
    pub(super) fn take_head(&mut self) -> Option<(Parts, bool)> {
        let stream = self.0.as_mut()?;
        Some((stream.head.take()?, stream.body.is_end_stream()))
    }

    /// Returns true if the response is complete and the client is still sending its request.
    pub(super) fn is_answered_early(&self) -> bool {
        self.0.as_ref().is_some_and(|stream| stream.has_ended && !stream.body.is_end_stream())
    }

    /// Ends the use of the stream, and resets it unless the response is complete.
    pub(super) fn finish(&mut self) {
        if let Some(mut stream) = self.0.take().filter(|stream| !stream.has_ended) {
            stream.respond.send_reset(Reason::INTERNAL_ERROR);
        }
    }

    /// Becomes ready once the client has reset the stream or its connection has ended.
    pub(crate) fn poll_reset(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        match self.0.as_deref_mut() {
            Some(OpenStream { download: Some(download), .. }) => download.poll_reset(cx).map(drop),
            Some(stream) => stream.respond.poll_reset(cx).map(drop),
            None => Poll::Ready(()),
        }
    }

    /// Sends the head of an interim or final response.
    pub(crate) fn send_head(&mut self, head: &[u8]) -> io::Result<()> {
        let (stream, head) = (self.open()?, to_response(head)?);
        if head.status().is_informational() {
            return stream.respond.send_informational(head).map_err(io::Error::other);
        }
        stream.last_head = Some(head);
        Ok(())
    }

    /// Ends the response after its data.
    pub(crate) fn send_end(&mut self, trailers: &Fields) -> io::Result<()> {
        let stream = self.open()?;
        if std::mem::replace(&mut stream.has_ended, true) {
            return Ok(());
        }
        stream.flush(trailers.is_empty())?;
        if let Some(download) = stream.download.as_mut().filter(|_| !trailers.is_empty()) {
            let mut head = Vec::new();
            HeadWriter::write_trailers(trailers, true, &mut head);
            download.send_trailers(to_response(&head)?.into_parts().0.headers).map_err(io::Error::other)?;
        }
        Ok(())
    }

    /// Adds the trailers of the request to `trailers`.
    pub(crate) fn take_trailers(&mut self, trailers: &mut Fields) -> Result<(), ProtocolError> {
        let mut cx = Context::from_waker(Waker::noop());
        let Some(Poll::Ready(Ok(Some(fields)))) = self.0.as_mut().map(|stream| stream.body.poll_trailers(&mut cx))
        else {
            return Ok(());
        };
        fields.iter().try_for_each(|(name, value)| add_trailer(name.as_str().as_bytes(), value.as_bytes(), trailers))
    }
}

impl OpenStream {
    fn flush(&mut self, is_end: bool) -> io::Result<()> {
        if let Some(head) = self.last_head.take() {
            let is_end = is_end && self.last_data.is_empty();
            self.download = Some(self.respond.send_response(head, is_end).map_err(io::Error::other)?);
            if is_end {
                return Ok(());
            }
        }
        match &mut self.download {
            Some(download) if is_end || !self.last_data.is_empty() => {
                download.send_data(std::mem::take(&mut self.last_data), is_end).map_err(io::Error::other)
            }
            _ => Ok(()),
        }
    }
}

fn to_response(head: &[u8]) -> io::Result<Response<()>> {
    let (mut head, mut response) = (Bytes::copy_from_slice(head), Response::new(()));
    *response.headers_mut() = HeaderMap::with_capacity(12);
    while let (Some(name), Some(value)) = (hpack::take_text(&mut head), hpack::take_text(&mut head)) {
        if name == ":status" {
            *response.status_mut() = StatusCode::from_bytes(&value).map_err(io::Error::other)?;
            continue;
        }
        let name = HeaderName::from_bytes(&name).map_err(io::Error::other)?;
        response.headers_mut().append(name, HeaderValue::from_maybe_shared(value).map_err(io::Error::other)?);
    }
    Ok(response)
}

impl Drop for H2Stream {
    fn drop(&mut self) {
        self.finish();
    }
}

impl AsyncRead for H2Stream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let stream = self.get_mut().open()?;
        while stream.unread.is_empty() {
            let Some(data) = ready!(stream.body.poll_data(cx)) else { return Poll::Ready(Ok(())) };
            stream.unread = data.map_err(io::Error::other)?;
        }
        let count = stream.unread.len().min(buf.remaining());
        buf.put_slice(&stream.unread[..count]);
        stream.unread.advance(count);
        Poll::Ready(stream.body.flow_control().release_capacity(count).map_err(io::Error::other))
    }
}

impl AsyncWrite for H2Stream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        let stream = self.get_mut().open()?;
        stream.flush(false)?;
        let download = stream.download.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
        download.reserve_capacity(data.len().min(H2_SEND_BUFFER_BYTES));
        while download.capacity() == 0 {
            ready!(download.poll_capacity(cx)).ok_or(io::ErrorKind::BrokenPipe)?.map_err(io::Error::other)?;
        }
        let count = download.capacity().min(data.len());
        stream.last_data = Bytes::copy_from_slice(&data[..count]);
        Poll::Ready(Ok(count))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.get_mut().open()?.flush(false))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.get_mut().send_end(&Fields::default()))
    }
}
