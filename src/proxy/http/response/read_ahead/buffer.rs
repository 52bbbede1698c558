//! The bytes of a response that wait for its client: a queue of pieces, of which only a few are in memory.
//!
//! A piece leaves the memory only after it is on the disk. So a disk that is full or slow loses and delays nothing: the
//! buffer just accepts no more.
//!
//! A full buffer accepts as much as its client takes, and uses the places in its file again. If it waited until it is
//! empty, its node would give up a response that nobody reads for minutes.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use tokio::io::AsyncWrite;

use crate::http::buffer_disk::{BufferDisk, BufferFile, SpaceReservation};
use crate::http::fields::Fields;
use crate::stream::Framed;

pub(super) const PIECE_BYTES: usize = 64 * 1024;
/// Number of pieces in memory from which on the newest one moves to the disk.
pub(super) const MEMORY_PIECES_MAX: usize = 3;

struct BufferPiece {
    /// Position among all bytes that the buffer has accepted.
    offset: u64,
    /// Position in the file, while the bytes are on the disk.
    place: u64,
    /// The bytes that are not sent yet; `None`: they are on the disk, and there are [`PIECE_BYTES`].
    bytes: Option<Bytes>,
}

/// The result of work on the disk.
enum DiskResult {
    /// The piece at `offset` was to be written at `place` in the file.
    Written {
        offset: u64,
        place: u64,
        result: io::Result<()>,
    },
    /// The first piece was to be read.
    Read(io::Result<Bytes>),
}

/// The bytes that a pump has written, and that its client has not accepted yet.
pub(in crate::http::response) struct ResponseBuffer {
    pieces: VecDeque<BufferPiece>,
    memory_pieces: usize,
    /// The bytes after the last piece.
    tail: Vec<u8>,
    accepted: u64,
    sent: u64,
    reservation: SpaceReservation,
    /// True once a limit has kept the reservation from growing.
    is_at_limit: bool,
    disk: Rc<BufferDisk>,
    file: BufferFile,
    file_bytes: u64,
    /// Positions in the file whose pieces have left it.
    free_places: Vec<u64>,
    /// True once a write has failed. The file then grows no more.
    has_write_failed: bool,
    disk_work: Option<Pin<Box<dyn Future<Output = DiskResult>>>>,
}

impl ResponseBuffer {
    pub(super) fn new(reservation: SpaceReservation, disk: &Rc<BufferDisk>) -> Self {
        Self {
            pieces: VecDeque::new(),
            memory_pieces: 0,
            tail: Vec::new(),
            accepted: 0,
            sent: 0,
            reservation,
            is_at_limit: false,
            disk: Rc::clone(disk),
            file: disk.new_file(),
            file_bytes: 0,
            free_places: Vec::new(),
            has_write_failed: false,
            disk_work: None,
        }
    }

    /// Returns the number of bytes that wait.
    pub(super) fn len(&self) -> u64 {
        self.accepted - self.sent
    }

    /// Returns true once the node had to wait because the buffer cannot grow.
    pub(super) fn is_full(&self) -> bool {
        self.is_at_limit || self.has_write_failed
    }

    /// Returns true if the buffer was full, and is empty now.
    pub(super) fn is_used_up(&self) -> bool {
        self.is_full() && self.len() == 0
    }

    /// Returns a writer that sends to the client, and keeps in this buffer what the client does not accept at once.
    pub(super) fn before<'b, C>(&'b mut self, client: &'b mut C) -> BufferedClient<'b, C> {
        BufferedClient {
            buffer: self,
            client,
            is_end_held: false,
        }
    }

    /// Appends as much of `data` as there is room for, and returns its length.
    fn push(&mut self, data: &[u8]) -> usize {
        if self.tail.len() == PIECE_BYTES {
            if self.memory_pieces >= MEMORY_PIECES_MAX {
                return 0;
            }
            self.seal_tail();
        }

        let count = data.len().min(PIECE_BYTES - self.tail.len());
        if !self.reservation.grow_to(self.len() + count as u64) {
            self.is_at_limit = true;
            return 0;
        }

        self.tail.reserve_exact(PIECE_BYTES - self.tail.len());
        self.tail.extend_from_slice(&data[..count]);
        self.accepted += count as u64;
        count
    }

    fn seal_tail(&mut self) {
        let tail = std::mem::take(&mut self.tail);
        self.pieces.push_back(BufferPiece {
            offset: self.accepted - tail.len() as u64,
            place: 0,
            bytes: Some(tail.into()),
        });
        self.memory_pieces += 1;
    }

    /// Sends to the client and moves pieces, until all of that has to wait.
    fn deliver(&mut self, cx: &mut Context<'_>, client: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        loop {
            if let Poll::Ready(Err(error)) = self.poll_send(cx, client) {
                return Err(error);
            }

            if self.disk_work.is_none() {
                self.disk_work = self.next_disk_work();
            }
            let Some(work) = &mut self.disk_work else { return Ok(()) };
            let Poll::Ready(result) = work.as_mut().poll(cx) else {
                return Ok(());
            };
            self.disk_work = None;
            self.finish_disk_work(result)?;
        }
    }

    /// Sends the pieces at the front that are in memory.
    fn poll_send(&mut self, cx: &mut Context<'_>, client: &mut (impl AsyncWrite + Unpin)) -> Poll<io::Result<()>> {
        loop {
            if self.pieces.is_empty() && !self.tail.is_empty() {
                self.seal_tail();
            }
            let Some(bytes) = self.pieces.front_mut().and_then(|piece| piece.bytes.as_mut()) else {
                return Poll::Ready(Ok(()));
            };

            let count = ready!(Pin::new(&mut *client).poll_write(cx, bytes))?;
            if count == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            bytes.advance(count);
            self.sent += count as u64;

            if bytes.is_empty() {
                self.pieces.pop_front();
                self.memory_pieces -= 1;
            }
        }
    }

    /// Returns the read of the piece that the client needs next, or else the write of the one that it needs last.
    fn next_disk_work(&mut self) -> Option<Pin<Box<dyn Future<Output = DiskResult>>>> {
        let first = self.pieces.front()?;
        if first.bytes.is_none() {
            let reading = self.file.read(first.place, PIECE_BYTES);
            return Some(Box::pin(async { DiskResult::Read(reading.await) }));
        }

        if self.memory_pieces < MEMORY_PIECES_MAX {
            return None;
        }
        // Only the first piece can be short, and it is not the newest of several.
        let mut newest_first = self.pieces.iter().rev();
        let (offset, bytes) = newest_first.find_map(|piece| Some((piece.offset, piece.bytes.clone()?)))?;
        let (place, needed_bytes) = match self.free_places.pop() {
            Some(place) => (place, 0),
            None if self.has_write_failed => return None,
            None => (self.file_bytes, PIECE_BYTES as u64),
        };

        let writing = self.file.write(place, bytes, needed_bytes);
        Some(Box::pin(async move {
            let result = writing.await;
            DiskResult::Written { offset, place, result }
        }))
    }

    fn finish_disk_work(&mut self, result: DiskResult) -> io::Result<()> {
        match result {
            DiskResult::Written {
                offset,
                place,
                result: Ok(()),
            } => {
                self.file_bytes = self.file_bytes.max(place + PIECE_BYTES as u64);
                // The client may have reached the piece meanwhile.
                let position = self.pieces.binary_search_by_key(&offset, |piece| piece.offset);
                if let Ok(position @ 1..) = position {
                    self.pieces[position].bytes = None;
                    self.pieces[position].place = place;
                    self.memory_pieces -= 1;
                } else {
                    self.free_places.push(place);
                }
            }
            DiskResult::Written { result: Err(error), .. } => {
                self.disk.log_failure(&error);
                self.has_write_failed = true;
            }
            DiskResult::Read(Ok(bytes)) => {
                self.free_places.push(self.pieces[0].place);
                self.pieces[0].bytes = Some(bytes);
                self.memory_pieces += 1;
            }
            DiskResult::Read(Err(error)) => {
                self.disk.log_failure(&error);
                return Err(error);
            }
        }
        Ok(())
    }
}

/// A client with a buffer before it, for one poll of a pump.
pub(super) struct BufferedClient<'b, C> {
    buffer: &'b mut ResponseBuffer,
    client: &'b mut C,
    /// True if the end of an HTTP/2 stream was not sent, because data was still waiting.
    is_end_held: bool,
}

impl<C: AsyncWrite + Unpin> AsyncWrite for BufferedClient<'_, C> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        let Self { buffer, client, .. } = self.get_mut();

        buffer.deliver(cx, client)?;
        if buffer.len() == 0
            && let Poll::Ready(written) = Pin::new(client).poll_write(cx, data)
        {
            return Poll::Ready(written);
        }

        match buffer.push(data) {
            // The client or the disk wakes the task.
            0 => Poll::Pending,
            count => Poll::Ready(Ok(count)),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self {
            buffer,
            client,
            is_end_held,
        } = self.get_mut();

        buffer.deliver(cx, client)?;
        if buffer.len() > 0 {
            return Poll::Pending;
        }
        if *is_end_held {
            // The pump sends the end again in its next poll.
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        Pin::new(client).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.as_mut().poll_flush(cx))?;
        Pin::new(&mut self.client).poll_shutdown(cx)
    }
}

impl<C: Framed> Framed for BufferedClient<'_, C> {
    fn send_head(&mut self, head: &[u8]) -> io::Result<()> {
        self.client.send_head(head)
    }

    fn send_end(&mut self, trailers: &Fields) -> io::Result<()> {
        self.is_end_held = self.buffer.len() > 0;
        if self.is_end_held {
            return Ok(());
        }
        self.client.send_end(trailers)
    }
}
