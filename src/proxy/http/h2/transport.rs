//! Moves the bytes of an HTTP/2 connection between its socket and its [`Session`].
//!
//! Requests only add their frames to the session and wake the task of the connection. That task runs after all other
//! requests that are ready, so one system call writes the frames of many. A stream that adds much data
//! writes the frames itself, while they are still in the cache of the processor.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use evenkeel_core::sys;
use tokio::io::AsyncWrite;
use tokio::time::timeout;

use super::frame::ErrorCode;
use super::session::Session;
use crate::buffer::{BufferPool, BufferSize};
use crate::http::retry::is_machine_silent;
use crate::stream::{BufferedStream, Stream};

/// Maximum time for writing the last frames of a connection, and for the other side to close it too.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// An HTTP/2 connection. Dropping it ends its streams.
pub(super) struct Transport {
    pub(super) session: Rc<RefCell<Session>>,
    pub(super) socket: Rc<RefCell<FrameSocket>>,
    /// True until the socket has taken all frames, also those that TLS holds back.
    is_writing: bool,
}

/// The socket of an HTTP/2 connection.
pub(super) struct FrameSocket {
    stream: BufferedStream<Stream>,
    /// The frames that are being written, from `written` on.
    batch: Vec<u8>,
    written: usize,
    bytes_written: u64,
}

impl FrameSocket {
    /// Writes the output of the session. Ready once there is no more.
    pub(super) fn poll_write(&mut self, cx: &mut Context<'_>, session: &mut Session) -> Poll<io::Result<()>> {
        loop {
            if self.written == self.batch.len() {
                self.batch.clear();
                self.written = 0;
                if session.output_bytes() == 0 {
                    return Pin::new(&mut self.stream.io).poll_flush(cx);
                }
                session.take_output(&mut self.batch);
            }

            let written = ready!(Pin::new(&mut self.stream.io).poll_write(cx, &self.batch[self.written..]));
            // The kernel reports an error only once, so the next read would find an orderly end.
            let count = written.inspect_err(|error| session.is_machine_silent |= is_machine_silent(error))?;
            if count == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.written += count;
            self.bytes_written += count as u64;
        }
    }
}

impl Transport {
    /// Begins HTTP/2 on a connection. `socket` contains the bytes that were already read.
    pub(super) fn new(session: Session, socket: BufferedStream<Stream>) -> Self {
        let session = Rc::new(RefCell::new(session));
        let socket = Rc::new(RefCell::new(FrameSocket {
            stream: socket,
            batch: Vec::new(),
            written: 0,
            bytes_written: 0,
        }));
        Self {
            session,
            socket,
            is_writing: false,
        }
    }

    /// Reads and writes what is possible now. Ready once the connection has ended, with the error of the other side if
    /// that is the reason.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>, buffers: &BufferPool) -> Poll<Result<(), ErrorCode>> {
        // While this task runs, new output need not wake it.
        self.session.borrow_mut().set_writer(None);
        loop {
            if let Poll::Ready(ended) = self.poll_read(cx, buffers) {
                let code = ended.err().unwrap_or(ErrorCode::NoError);
                self.session.borrow_mut().close(code);
                return Poll::Ready(ended);
            }

            // The session pauses reading while too much output waits to be written.
            let was_reading_paused = !self.session.borrow().wants_input();
            // A write error is ignored: reading will end soon too, and until then the other side may still report which
            // requests it has processed.
            self.is_writing = self.poll_write(cx).is_pending();

            let session = &mut *self.session.borrow_mut();
            if session.has_ended() && !self.is_writing {
                return Poll::Ready(Ok(()));
            }
            let can_resume_reading = was_reading_paused && session.wants_input();
            if !can_resume_reading {
                session.set_writer(Some(cx.waker().clone()));
                return Poll::Pending;
            }
        }
    }

    /// Passes the input to the session. Ready once the input has ended.
    fn poll_read(&self, cx: &mut Context<'_>, buffers: &BufferPool) -> Poll<Result<(), ErrorCode>> {
        let session = &mut *self.session.borrow_mut();
        let socket = &mut self.socket.borrow_mut().stream;

        while session.wants_input() {
            if !socket.input.is_empty() {
                let count = session.receive(socket.input.filled(), sys::now())?;
                socket.input.consume(count);
            }
            // A frame of data does not fit into a small buffer.
            socket.input.resize_if_empty(BufferSize::Large, buffers);
            let read = ready!(socket.poll_fill(cx, buffers));
            if !matches!(read, Ok(1..)) {
                session.is_machine_silent |= read.is_err_and(|error| is_machine_silent(&error));
                return Poll::Ready(Ok(()));
            }
        }
        Poll::Pending
    }

    fn poll_write(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket.borrow_mut().poll_write(cx, &mut self.session.borrow_mut())
    }

    /// Returns the number of bytes written so far. It grows while the other side reads.
    pub(super) fn bytes_written(&self) -> u64 {
        self.socket.borrow().bytes_written
    }

    /// Returns true if frames wait for the other side to read.
    pub(super) fn is_writing(&self) -> bool {
        self.is_writing
    }

    /// Frees the memory that only requests need.
    pub(super) fn shrink(&self) {
        self.socket.borrow_mut().batch.shrink_to_fit();
        self.session.borrow_mut().shrink();
    }

    /// Ends the open streams, writes GOAWAY and closes the connection. Further input is discarded: otherwise the kernel
    /// would respond to it with a reset that overtakes the last frames.
    pub(super) async fn close(self, buffers: &BufferPool) {
        self.session.borrow_mut().close(ErrorCode::NoError);
        let closed = async {
            poll_fn(|cx| self.poll_write(cx)).await?;
            poll_fn(|cx| Pin::new(&mut self.socket.borrow_mut().stream.io).poll_shutdown(cx)).await?;

            let mut discard = |cx: &mut Context<'_>| {
                let socket = &mut self.socket.borrow_mut().stream;
                socket.input.consume(socket.input.len());
                socket.poll_fill(cx, buffers)
            };
            while poll_fn(&mut discard).await? > 0 {}
            io::Result::Ok(())
        };

        // Best effort: the connection is of no further use.
        let _ = timeout(CLOSE_TIMEOUT, closed).await;
    }
}

impl Drop for Transport {
    fn drop(&mut self) {
        self.session.borrow_mut().close(ErrorCode::NoError);
    }
}
