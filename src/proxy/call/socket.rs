//! The socket of an HTTP connection. hyper owns it, or the program after an upgrade, and the peer can still close it.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker, ready};

use evenkeel_core::sys;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::Notify;

use super::connect::Io;
use super::ping::PingWriter;

/// A socket, as the peer sees it.
#[derive(Debug)]
pub(super) struct WatchedSocket {
    state: Mutex<WatchedSocketState>,
    /// Notified when the owner has processed all input, and waits for more.
    pub(super) input_processed: Notify,
}

#[derive(Debug)]
struct WatchedSocketState {
    /// The socket, or the reason why it was closed.
    io: Result<Box<dyn Io>, &'static str>,
    /// `None`: the protocol is not HTTP/2.
    ping: Option<PingWriter>,
    reads: u64,
    writes: u64,
    reader: Waker,
    writer: Waker,
}

impl WatchedSocket {
    pub(super) fn new(io: Box<dyn Io>, is_http2: bool) -> Self {
        Self {
            state: Mutex::new(WatchedSocketState {
                io: Ok(io),
                ping: is_http2.then(PingWriter::new),
                reads: 0,
                writes: 0,
                reader: Waker::noop().clone(),
                writer: Waker::noop().clone(),
            }),
            input_processed: Notify::new(),
        }
    }

    /// Returns a number that grows whenever the node sends something.
    pub(super) fn reads(&self) -> u64 {
        sys::lock(&self.state).reads
    }

    /// Returns a number that grows whenever data moves in either direction.
    pub(super) fn transfers(&self) -> u64 {
        let state = sys::lock(&self.state);
        state.reads + state.writes
    }

    pub(super) fn is_closed(&self) -> bool {
        sys::lock(&self.state).io.is_err()
    }

    /// Sends a PING of HTTP/2, now or as soon as the socket takes it. The response counts in [`Self::reads`].
    pub(super) fn send_ping(&self) {
        let mut state = sys::lock(&self.state);
        let Some(ping) = &mut state.ping else { return };
        ping.queue_ping();
        let owner = state.reader.clone();
        drop(state);

        // One task reads and writes the connection, and it flushes whenever it runs.
        owner.wake();
    }

    /// Closes the socket. Its owner gets an error with this reason.
    pub(super) fn close(&self, reason: &'static str) {
        let mut state = sys::lock(&self.state);
        state.io = Err(reason);
        let reader = std::mem::replace(&mut state.reader, Waker::noop().clone());
        let writer = std::mem::replace(&mut state.writer, Waker::noop().clone());
        drop(state);

        reader.wake();
        writer.wake();
    }
}

impl WatchedSocketState {
    fn open_io(&mut self) -> io::Result<Pin<&mut Box<dyn Io>>> {
        match &mut self.io {
            Ok(io) => Ok(Pin::new(io)),
            Err(reason) => Err(io::Error::new(io::ErrorKind::ConnectionAborted, *reason)),
        }
    }

    fn poll_send_ping(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = match (&mut self.ping, &mut self.io) {
            (Some(ping), Ok(io)) => ping.poll_send(io, cx),
            _ => Poll::Ready(Ok(())),
        };
        self.keep_writer_if_pending(cx, result)
    }

    /// Records that the socket has taken the first `count` bytes of `bufs`.
    fn record_write(&mut self, bufs: &[IoSlice<'_>], mut count: usize) {
        self.writes += 1;
        let Some(ping) = &mut self.ping else { return };
        for buf in bufs {
            let taken = count.min(buf.len());
            ping.advance(&buf[..taken]);
            count -= taken;
        }
    }

    fn keep_writer_if_pending<T>(&mut self, cx: &Context<'_>, result: Poll<T>) -> Poll<T> {
        if result.is_pending() {
            self.writer.clone_from(cx.waker());
        }
        result
    }
}

/// A socket, as its owner sees it. Dropping this value closes the socket.
pub(super) struct WatchedIo(pub(super) Arc<WatchedSocket>);

impl Drop for WatchedIo {
    fn drop(&mut self) {
        self.0.close("the connection has ended");
    }
}

impl AsyncRead for WatchedIo {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut state = sys::lock(&self.0.state);
        let result = state.open_io()?.poll_read(cx, buf);
        if result.is_ready() {
            state.reads += 1;
        } else {
            state.reader.clone_from(cx.waker());
            self.0.input_processed.notify_one();
        }
        result
    }
}

impl AsyncWrite for WatchedIo {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let mut state = sys::lock(&self.0.state);
        ready!(state.poll_send_ping(cx))?;
        let result = state.open_io()?.poll_write(cx, buf);
        if let Poll::Ready(Ok(count)) = result {
            state.record_write(&[IoSlice::new(buf)], count);
        }
        state.keep_writer_if_pending(cx, result)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut state = sys::lock(&self.0.state);
        ready!(state.poll_send_ping(cx))?;
        let result = state.open_io()?.poll_write_vectored(cx, bufs);
        if let Poll::Ready(Ok(count)) = result {
            state.record_write(bufs, count);
        }
        state.keep_writer_if_pending(cx, result)
    }

    fn is_write_vectored(&self) -> bool {
        sys::lock(&self.0.state)
            .io
            .as_ref()
            .is_ok_and(AsyncWrite::is_write_vectored)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = sys::lock(&self.0.state);
        ready!(state.poll_send_ping(cx))?;
        let result = state.open_io()?.poll_flush(cx);
        state.keep_writer_if_pending(cx, result)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = sys::lock(&self.0.state);
        let result = state.open_io()?.poll_shutdown(cx);
        state.keep_writer_if_pending(cx, result)
    }
}
