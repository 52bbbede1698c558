//! One HTTP/2 stream, as its request uses it. Its bytes are the data of the two bodies.

use std::cell::RefCell;
use std::io;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use evenkeel_core::model::bounds::H2_SEND_BUFFER_BYTES;
use evenkeel_core::sys;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep_until};

use super::block::HeaderBlock;
use super::head;
use super::session::{Role, Session, StreamError};
use super::transport::FrameSocket;
use crate::http::body::add_trailer;
use crate::http::fields::{Fields, KnownField};
use crate::http::h1::error::ProtocolError;
use crate::http::head_writer::HeadWriter;
use crate::http::message::{HttpVersion, RequestHead, ResponseHead};

/// One HTTP/2 stream. If it is dropped before both messages are complete, it is reset.
#[derive(Debug)]
pub(crate) struct H2Stream {
    session: Rc<RefCell<Session>>,
    socket: Weak<RefCell<FrameSocket>>,
    slot: usize,
    /// The time after which the client no longer wants the response, if it has named one.
    deadline: Option<Pin<Box<Sleep>>>,
}

impl H2Stream {
    /// Takes over the stream in this slot of a session.
    pub(super) fn new(session: &Rc<RefCell<Session>>, socket: Weak<RefCell<FrameSocket>>, slot: usize) -> Self {
        Self {
            session: Rc::clone(session),
            socket,
            slot,
            deadline: None,
        }
    }

    /// Waits for the next received head, and returns what the function `parse` makes of it.
    pub(super) fn poll_head<T>(
        &mut self,
        cx: &Context<'_>,
        parse: impl FnOnce(&mut HeaderBlock) -> T,
    ) -> Poll<Result<T, StreamError>> {
        let session = &mut *self.session.borrow_mut();
        let stream = &mut session.slots[self.slot];
        let Some(mut block) = stream.heads.pop_front() else {
            stream.register(cx);
            return stream.error.map_or(Poll::Pending, |error| Poll::Ready(Err(error)));
        };

        let parsed = parse(&mut block);
        session.recycle(block);
        Poll::Ready(Ok(parsed))
    }

    /// Returns true if the other side permits no more data on this stream.
    pub(crate) fn is_window_closed(&self) -> bool {
        self.session.borrow().data_window(self.slot) == 0
    }

    /// Returns the reason why the stream has failed, if it has.
    pub(crate) fn error(&self) -> Option<StreamError> {
        self.session.borrow().slots[self.slot].error
    }

    /// Returns true if the connection has ended because the other machine does not respond.
    pub(crate) fn is_machine_silent(&self) -> bool {
        self.session.borrow().is_machine_silent
    }

    /// Returns true if the response is complete and the client is still sending its request.
    pub(super) fn is_answered_early(&self) -> bool {
        let stream = &self.session.borrow().slots[self.slot];
        stream.has_sent_end && !stream.has_received_end && stream.error.is_none()
    }

    /// Ends the stream as dropping it would.
    pub(super) fn finish(&mut self) {
        self.session.borrow_mut().finish(self.slot);
        self.deadline = None;
    }

    /// Waits for the head of the next response, interim or final, and parses it into `response`.
    pub(crate) fn poll_response(
        &mut self,
        cx: &Context<'_>,
        request: &RequestHead,
        response: &mut ResponseHead,
    ) -> Poll<Result<(), StreamError>> {
        let parsed = self.poll_head(cx, |block| head::parse_response(block, request, response));
        parsed.map(|parsed| parsed?.map_err(StreamError::Malformed))
    }

    /// Makes the stream count as reset by the client from this time on. A response can still be sent.
    pub(crate) fn set_deadline(&mut self, deadline: Instant) {
        self.deadline = Some(Box::pin(sleep_until(deadline.into())));
    }

    /// Becomes ready once the client has reset the stream, its connection has ended, or its deadline has passed.
    pub(crate) fn poll_reset(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if let Some(deadline) = &mut self.deadline
            && deadline.as_mut().poll(cx).is_ready()
        {
            return Poll::Ready(());
        }

        let stream = &mut self.session.borrow_mut().slots[self.slot];
        stream.register(cx);
        if stream.error.is_some() {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }

    /// Sends a head that a [`HeadWriter`] has written.
    pub(crate) fn send_head(&mut self, head: &[u8]) -> io::Result<()> {
        Ok(self.session.borrow_mut().send_block(self.slot, head)?)
    }

    /// Ends the message after its data.
    pub(crate) fn send_end(&mut self, trailers: &Fields) -> io::Result<()> {
        if !trailers.is_empty() {
            let mut block = Vec::with_capacity(128);
            HeadWriter::write_trailers(trailers, HttpVersion::Http2, &mut block);
            self.send_head(&block)?;
        }
        Ok(self.session.borrow_mut().send_end(self.slot)?)
    }

    /// Adds the trailers of the received message to `trailers`, after its data has ended.
    pub(crate) fn take_trailers(&mut self, trailers: &mut Fields) -> Result<(), ProtocolError> {
        let session = &mut *self.session.borrow_mut();
        let Some(block) = session.slots[self.slot].trailers.take() else {
            return Ok(());
        };

        for field in block.fields.iter() {
            // The metadata at the end of a gRPC response can have any name.
            if session.role == Role::Client && field.known == KnownField::Other {
                trailers.push(field.name, field.value);
            } else {
                add_trailer(field.name, field.value, trailers)?;
            }
        }
        session.recycle(block);
        Ok(())
    }
}

impl Drop for H2Stream {
    fn drop(&mut self) {
        self.session.borrow_mut().release(self.slot);
    }
}

impl AsyncRead for H2Stream {
    /// Reads the data that has arrived. An error of the stream is returned only after all buffered data, and not at all
    /// if the whole message has arrived.
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let session = &mut *self.session.borrow_mut();
        let stream = &mut session.slots[self.slot];
        if !stream.data.is_empty() {
            let (data, _) = stream.data.as_slices();
            let count = data.len().min(buf.remaining());
            buf.put_slice(&data[..count]);
            stream.data.drain(..count);
            session.raise_receive_window(self.slot, sys::now());
            return Poll::Ready(Ok(()));
        }

        if stream.has_received_end {
            let is_truncated = stream.missing.is_some_and(|bytes| bytes > 0);
            if is_truncated {
                return Poll::Ready(Err(StreamError::Malformed(ProtocolError::Incomplete).into()));
            }
            return Poll::Ready(Ok(()));
        }
        if let Some(error) = stream.error {
            return Poll::Ready(Err(error.into()));
        }

        stream.register(cx);
        Poll::Pending
    }
}

impl AsyncWrite for H2Stream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        let session = &mut *self.session.borrow_mut();
        let count = session.send_data(self.slot, data)?;
        if count == 0 && !data.is_empty() {
            session.slots[self.slot].register(cx);
            return Poll::Pending;
        }

        if count > 0
            && session.output_bytes() >= H2_SEND_BUFFER_BYTES
            && let Some(socket) = self.socket.upgrade()
        {
            // The new frames have woken the task of the connection. It writes the rest, and notices errors.
            let _ = socket
                .borrow_mut()
                .poll_write(&mut Context::from_waker(Waker::noop()), session);
        }
        Poll::Ready(Ok(count))
    }

    /// Does nothing. The task of the connection writes the frames as soon as it runs.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        let session = &mut *self.session.borrow_mut();
        if !session.slots[self.slot].has_sent_end {
            session.send_end(self.slot)?;
        }
        Poll::Ready(Ok(()))
    }
}
