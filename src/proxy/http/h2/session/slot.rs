//! The state of one HTTP/2 stream.

use std::collections::VecDeque;
use std::io;
use std::task::{Context, Waker};
use std::time::Instant;

use super::window::ReceiveWindow;
use crate::http::h1::error::ProtocolError;
use crate::http::h2::block::HeaderBlock;

/// Maximum capacity in bytes of the buffer for received data that a slot keeps for its next stream.
const KEPT_BYTES_MAX: usize = 2 * 1024;

/// The reason why an HTTP/2 stream has failed.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub(crate) enum StreamError {
    /// The node has refused the request or never got it, so it may be sent again (RFC 9113 section 8.7).
    #[error("the request was not processed")]
    Unprocessed,
    #[error("the stream was reset")]
    Reset,
    #[error("the connection has ended")]
    Lost,
    #[error(transparent)]
    Malformed(ProtocolError),
}

impl From<StreamError> for io::Error {
    fn from(error: StreamError) -> Self {
        Self::other(error)
    }
}

/// The state of one stream.
#[derive(Debug, Default)]
pub(crate) struct Slot {
    pub(super) is_open: bool,
    /// True until the request of the stream is finished.
    pub(super) has_request: bool,
    pub(crate) error: Option<StreamError>,
    /// The time at which a client has opened the stream.
    pub(super) opened_at: Option<Instant>,
    /// The task of the request.
    waker: Option<Waker>,

    /// Received heads that were not read yet: interim ones, and then the final one.
    pub(crate) heads: VecDeque<Box<HeaderBlock>>,
    pub(super) has_final_head: bool,
    /// Received data that was not read yet.
    pub(crate) data: VecDeque<u8>,
    pub(crate) trailers: Option<Box<HeaderBlock>>,
    pub(crate) has_received_end: bool,
    /// Number of bytes of the `Content-Length` that have not arrived.
    pub(crate) missing: Option<u64>,
    pub(super) receive_window: ReceiveWindow,

    /// Number of bytes that this side may still send.
    pub(super) send_window: i64,
    /// The batch of output with the head of a request; `None`: it was not sent yet.
    pub(super) first_batch: Option<usize>,
    /// The frames of this stream in the latest batch of output that has any.
    pub(super) queued: Option<QueuedFrames>,
    /// True if the request waits to send more data.
    pub(super) is_blocked: bool,
    pub(crate) has_sent_end: bool,
}

/// The frames of one stream in one batch of output.
#[derive(Clone, Copy, Debug)]
pub(super) struct QueuedFrames {
    pub(super) batch: usize,
    pub(super) data_bytes: usize,
    /// Position of the last DATA or HEADERS frame in the batch.
    pub(super) last_at: usize,
}

impl Slot {
    /// Begins another stream in this slot, with the memory of the last one.
    pub(super) fn begin(&mut self, send_window: i64) {
        let heads = std::mem::take(&mut self.heads);
        let data = std::mem::take(&mut self.data);
        *self = Self {
            is_open: true,
            has_request: true,
            heads,
            data,
            send_window,
            ..Self::default()
        };
    }

    /// Buffers received data. The buffer does not grow beyond the size of the window.
    pub(super) fn add_data(&mut self, data: &[u8]) {
        let length = self.data.len() + data.len();
        if length > self.data.capacity() {
            let capacity = length.next_power_of_two().min(self.receive_window.size()).max(length);
            self.data.reserve_exact(capacity - self.data.len());
        }
        self.data.extend(data);
    }

    /// Frees the memory of a window that has shrunk. It does so in a few steps, because each one copies the data.
    pub(super) fn shrink_buffer_to_window(&mut self) {
        let size = self.receive_window.size();
        if self.data.capacity() > size * 5 / 4 {
            // With `shrink_to`, mimalloc would keep the whole block unless more than half of it is given back.
            let mut smaller = VecDeque::with_capacity(size);
            smaller.append(&mut self.data);
            self.data = smaller;
        }
    }

    /// Gives back the growth of the window, on a stream that gets no more data, once all of it was read. The response
    /// to an upload may take long.
    pub(super) fn release_grown_window(&mut self) {
        if self.data.is_empty() && self.receive_window.has_grown() {
            self.data.shrink_to(KEPT_BYTES_MAX);
            self.receive_window = ReceiveWindow::default();
        }
    }

    /// Drops the parts of the received message that were not read.
    pub(super) fn discard_input(&mut self) {
        self.heads.clear();
        self.data.clear();
        self.data.shrink_to(KEPT_BYTES_MAX);
        self.receive_window = ReceiveWindow::default();
        self.trailers = None;
        self.waker = None;
    }

    /// Makes the next change of the stream wake the current task.
    pub(crate) fn register(&mut self, cx: &Context<'_>) {
        if !self.waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
            self.waker = Some(cx.waker().clone());
        }
    }

    pub(super) fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    pub(super) fn wake_if_blocked(&mut self) {
        if std::mem::take(&mut self.is_blocked) {
            self.wake();
        }
    }
}
