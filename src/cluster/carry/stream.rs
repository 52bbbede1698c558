//! One stream of a trunk, with its flow control.
//!
//! The windows of QUIC have one size for all streams. A fast download over a long distance needs megabytes, which each
//! client that reads nothing would then occupy too. So a stream starts with a small window, which grows only while its
//! reader waits for data. Beyond that small window, the writer pays for each unread byte from the budget of its
//! process. So an idle stream costs nothing, however large its window has become.
//!
//! The entry begins a stream with the key of the node and the timeout in milliseconds. The carrier responds with one
//! byte when it has connected, or resets the stream with the code of its refusal.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use evenkeel_core::model::NodeKey;
use evenkeel_core::peer_trunk::{CarriedStream, Carrier, CarryError};
use evenkeel_core::sys;
use quinn::{ReadError, RecvStream, SendStream, VarInt, WriteError};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::congestion::StreamPriority;
use super::trunk::Trunk;
use crate::wire::TrunkMessage;

/// The first and smallest window of a stream. It has room for the head and the body of a request that can be repeated.
pub(super) const WINDOW_MIN: u64 = 128 * 1024;
/// The largest window of a stream.
pub(super) const WINDOW_MAX: u64 = 4 * 1024 * 1024;
/// The part of its window that a reader takes before it gives new credit, but at most [`WINDOW_MIN`].
const CREDIT_PART: u64 = 4;
/// The byte with which the carrier reports that it has connected.
pub(super) const CONNECTED: [u8; 1] = [0];
/// The refusals of a carrier. The code of each is its position plus one; 0 aborts a stream.
const REFUSALS: [CarryError; 4] = [
    CarryError::NotCarried,
    CarryError::Busy,
    CarryError::Refused,
    CarryError::Unreachable,
];
const ABORTED: VarInt = VarInt::from_u32(0);

/// The credit and the failure of a stream, as the other side has reported them.
#[derive(Debug, Default)]
pub(super) struct StreamSignals {
    /// Total number of bytes that may be sent, if it is more than the first window.
    limit: u64,
    /// Total number of bytes that the other side has read.
    read: u64,
    /// The part of the budget for the unread bytes beyond [`WINDOW_MIN`], one permit for each byte.
    paid: Option<OwnedSemaphorePermit>,
    /// Number of received bytes after which the stream fails.
    broken_after: Option<u64>,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl StreamSignals {
    pub(super) fn credit(&mut self, read: u64, limit: u64) {
        if let Some(paid) = &mut self.paid {
            let taken = usize::try_from(read.saturating_sub(self.read)).unwrap_or(usize::MAX);
            drop(paid.split(taken.min(paid.num_permits())));
        }

        self.read = self.read.max(read);
        self.limit = self.limit.max(limit);
        if let Some(writer) = self.writer.take() {
            writer.wake();
        }
    }

    /// Returns the total number of bytes that may be written now, at most `wanted`, and pays for them.
    fn reserve(&mut self, wanted: u64, budget: &Arc<Semaphore>) -> u64 {
        let wanted = wanted.min(self.limit.max(WINDOW_MIN));
        let paid = self.paid.as_ref().map_or(0, |paid| paid.num_permits() as u64);
        let covered = self.read.saturating_add(WINDOW_MIN + paid);

        let Ok(missing @ 1..) = u32::try_from(wanted.saturating_sub(covered)) else {
            return wanted.min(covered);
        };
        let Ok(more) = Arc::clone(budget).try_acquire_many_owned(missing) else {
            return covered;
        };

        match &mut self.paid {
            Some(paid) => paid.merge(more),
            None => self.paid = Some(more),
        }
        wanted
    }

    pub(super) fn break_after(&mut self, bytes: u64) {
        self.broken_after = Some(bytes);
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }
}

/// The entry of a stream in its trunk, which lasts as long as one of its halves.
#[derive(Debug)]
struct StreamRegistration {
    trunk: Arc<Trunk>,
    index: u64,
    signals: Arc<Mutex<StreamSignals>>,
}

impl StreamRegistration {
    fn signals(&self) -> MutexGuard<'_, StreamSignals> {
        sys::lock(&self.signals)
    }
}

impl Drop for StreamRegistration {
    fn drop(&mut self) {
        self.trunk.remove_stream(self.index);
    }
}

/// Adds a stream to its trunk, and returns its halves.
pub(super) fn register(trunk: Arc<Trunk>, send: SendStream, recv: RecvStream) -> (StreamReader, StreamWriter) {
    let index = send.id().index();
    let stream = Arc::new(StreamRegistration {
        signals: trunk.add_stream(index),
        trunk,
        index,
    });

    let writer = StreamWriter {
        send,
        stream: Arc::clone(&stream),
        written: 0,
        priority: StreamPriority::new(index),
    };
    let reader = StreamReader {
        recv,
        stream,
        read: 0,
        credited_at: 0,
        window: WINDOW_MIN,
        has_waited: false,
    };
    (reader, writer)
}

/// The receiving half of a stream.
#[derive(Debug)]
pub(super) struct StreamReader {
    recv: RecvStream,
    stream: Arc<StreamRegistration>,
    read: u64,
    /// Value of `read` at the last credit.
    credited_at: u64,
    window: u64,
    /// True if the reader has waited for data since the last credit.
    has_waited: bool,
}

impl StreamReader {
    /// Reads the node and the timeout with which the entry begins a stream.
    pub(super) async fn read_request(&mut self) -> io::Result<(NodeKey, Duration)> {
        let mut key = [0; NodeKey::BYTES];
        self.read_exact(&mut key).await?;
        let timeout_ms = self.read_u32().await?;
        Ok((NodeKey::from_bytes(key), Duration::from_millis(timeout_ms.into())))
    }

    /// Takes no more data. The writer gets an error, also if it waits for credit.
    pub(super) fn stop(&mut self) {
        let _ = self.recv.stop(ABORTED);
        self.stream.trunk.send_soon(TrunkMessage::Credit {
            stream: self.stream.index,
            read: u64::MAX,
            limit: u64::MAX,
        });
    }

    /// Reads into `buf`, and gives the sender new flow control credit when enough was read. If the sender has broken
    /// off the stream, fails once all bytes before the break are read.
    fn poll_bytes(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<Result<(), ReadError>> {
        let filled_before = buf.filled().len();
        if self.recv.poll_read_buf(cx, buf)?.is_pending() {
            self.has_waited = true;
            let mut signals = self.stream.signals();
            signals.reader = Some(cx.waker().clone());
            let is_broken = signals.broken_after.is_some_and(|after| self.read >= after);
            return if is_broken {
                Poll::Ready(Err(ReadError::Reset(ABORTED)))
            } else {
                Poll::Pending
            };
        }

        self.read += (buf.filled().len() - filled_before) as u64;
        let read_since_credit = self.read - self.credited_at;
        let credit_threshold = WINDOW_MIN.min(self.window / CREDIT_PART);
        if read_since_credit >= credit_threshold {
            self.give_credit();
        }
        Poll::Ready(Ok(()))
    }

    /// Gives credit for what was read. With each whole window, a reader that waits doubles it, and another halves it.
    fn give_credit(&mut self) {
        let taken = self.read - self.credited_at;
        let window = if self.has_waited {
            self.window + taken
        } else {
            self.window.saturating_sub(taken / 2)
        };
        self.window = window.clamp(WINDOW_MIN, WINDOW_MAX);
        self.credited_at = self.read;
        self.has_waited = false;

        self.stream.trunk.send_soon(TrunkMessage::Credit {
            stream: self.stream.index,
            read: self.read,
            limit: self.read + self.window,
        });
    }
}

impl AsyncRead for StreamReader {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.get_mut().poll_bytes(cx, buf).map_err(io::Error::from)
    }
}

/// The sending half of a stream. Dropping it ends the data normally.
#[derive(Debug)]
pub(super) struct StreamWriter {
    send: SendStream,
    stream: Arc<StreamRegistration>,
    written: u64,
    priority: StreamPriority,
}

impl StreamWriter {
    /// Tells the entry that nothing of its data has reached the node.
    pub(super) fn refuse(mut self, mut reader: StreamReader, error: CarryError) {
        let position = (1..).zip(REFUSALS).find(|(_, refusal)| *refusal == error);
        let code = position.map_or(ABORTED, |(code, _)| VarInt::from_u32(code));
        // These fail only if the entry has given up.
        let _ = self.send.reset(code);
        let _ = reader.recv.stop(code);
    }

    /// Makes the stream fail at once. The node may have received data.
    pub(super) fn abort(&mut self) {
        // This fails only if the stream has ended.
        let _ = self.send.reset(ABORTED);
    }

    /// Makes the stream fail when the other side has read what was written.
    pub(super) fn break_off(&self) {
        self.stream.trunk.send_soon(TrunkMessage::Broken {
            stream: self.stream.index,
            after: self.written,
        });
    }

    /// Waits until the other side reads no more.
    pub(super) fn stopped(&self) -> impl Future<Output = ()> + use<> {
        let stopped = self.send.stopped();
        async { _ = stopped.await }
    }

    fn poll_bytes(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<Result<usize, WriteError>> {
        let mut signals = self.stream.signals();
        let end = signals.reserve(self.written + bytes.len() as u64, &self.stream.trunk.window_budget);
        let room = usize::try_from(end.saturating_sub(self.written)).unwrap_or(0);
        // This includes each writer that has to wait for credit.
        if self.written.saturating_sub(signals.read) >= WINDOW_MIN {
            self.priority.continue_message();
        }
        if room == 0 && !bytes.is_empty() {
            signals.writer = Some(cx.waker().clone());
            return Poll::Pending;
        }
        drop(signals);

        if let Some(priority) = self.priority.on_write(sys::now(), room) {
            // This fails only if the stream has ended, which the write reports.
            let _ = self.send.set_priority(priority);
        }

        let count = ready!(Pin::new(&mut self.send).poll_write(cx, &bytes[..room]))?;
        self.written += count as u64;
        Poll::Ready(Ok(count))
    }
}

impl AsyncWrite for StreamWriter {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.get_mut().poll_bytes(cx, bytes).map_err(io::Error::from)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        // This fails only if the stream has ended already.
        let _ = self.get_mut().send.finish();
        Poll::Ready(Ok(()))
    }
}

/// A stream at the entry.
#[derive(Debug)]
pub(super) struct EntryStream {
    reader: StreamReader,
    writer: StreamWriter,
    carrier: Arc<Carrier>,
    /// The total silence of the trunk when the stream was opened.
    silence_before: Duration,
}

impl EntryStream {
    /// Asks for a connection to a node on a new stream.
    pub(super) fn request(
        reader: StreamReader,
        mut writer: StreamWriter,
        node: NodeKey,
        timeout: Duration,
        carrier: Arc<Carrier>,
    ) -> Result<Self, CarryError> {
        let timeout_ms = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
        let request = [&node.to_bytes()[..], &timeout_ms.to_be_bytes()].concat();
        match writer.poll_bytes(&mut Context::from_waker(Waker::noop()), &request) {
            Poll::Ready(Ok(count)) if count == request.len() => Ok(Self {
                reader,
                writer,
                silence_before: carrier.trunk.total_silence(),
                carrier,
            }),
            _ => Err(CarryError::NoTrunk),
        }
    }

    /// Stores the refusal that has this code, if any.
    fn note_refusal(&self, code: VarInt) {
        let found = (1..)
            .zip(REFUSALS)
            .find(|(number, _)| VarInt::from_u32(*number) == code);
        let Some((_, mut refusal)) = found else { return };

        // A carrier that was frozen or cut off has reached no node meanwhile, which is not the fault of this one.
        if refusal == CarryError::Unreachable && self.carrier.trunk.total_silence() > self.silence_before {
            refusal = CarryError::NoTrunk;
        }
        let _ = self.carrier.refusal.set(refusal);
    }
}

impl CarriedStream for EntryStream {
    fn poll_connected(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), CarryError>> {
        if self.reader.read == 0
            && let Err(ReadError::Reset(code)) = ready!(self.reader.poll_bytes(cx, &mut ReadBuf::new(&mut [0])))
        {
            self.note_refusal(code);
        }

        if self.reader.read > 0 {
            return Poll::Ready(Ok(()));
        }
        let error = self.carrier.refusal.get().copied().unwrap_or(CarryError::Lost);
        Poll::Ready(Err(error))
    }

    fn abort_on_close(&self) {
        self.carrier.abort_on_close();
    }
}

impl AsyncRead for EntryStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_connected(cx)).map_err(io::Error::other)?;
        Pin::new(&mut self.reader).poll_read(cx, buf)
    }
}

impl AsyncWrite for EntryStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(self.writer.poll_bytes(cx, bytes));
        if let Err(WriteError::Stopped(code)) = written {
            self.note_refusal(code);
        }
        Poll::Ready(written.map_err(io::Error::from))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.writer).poll_shutdown(cx)
    }
}

impl Drop for EntryStream {
    fn drop(&mut self) {
        if self.carrier.aborts_on_close() {
            let _ = self.writer.send.reset(ABORTED);
        }
    }
}
