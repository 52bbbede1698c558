//! Reads the bytes of a static file: at once if they are in memory, and otherwise on another thread.

use std::collections::VecDeque;
use std::io::{self, IoSliceMut};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use rustix::io::{ReadWriteFlags, preadv2};
use tokio::io::{AsyncRead, ReadBuf};
use tokio::sync::Semaphore;

use super::file::{FileContent, StaticFile};
use super::multipart::BodyPart;
use crate::disk_threads::on_disk_thread;
use crate::stream::Framed;

/// A reader for parts of a static file.
pub(super) struct FileReader {
    /// The file, and the bytes of it that are still to be returned; `None`: the response has no body.
    rest: Option<(Arc<StaticFile>, Range<u64>)>,
    /// The parts of a multipart body that follow these bytes.
    parts: VecDeque<BodyPart>,
    threads: Arc<Semaphore>,
    /// A read on another thread.
    disk_read: Option<Pin<Box<dyn Future<Output = io::Result<Bytes>>>>>,
    /// The result of that read, as far as it is not yet returned.
    buffered: Bytes,
}

impl FileReader {
    pub(super) fn new(
        rest: Option<(Arc<StaticFile>, Range<u64>)>,
        parts: VecDeque<BodyPart>,
        threads: Arc<Semaphore>,
    ) -> Self {
        Self {
            rest,
            parts,
            threads,
            disk_read: None,
            buffered: Bytes::new(),
        }
    }

    /// Returns the head of the next part, if there is one. After all of it, the bytes of that part are next.
    fn read_part_head(&mut self, into: &mut ReadBuf<'_>) {
        let (Some(part), Some((_, rest))) = (self.parts.front_mut(), &mut self.rest) else {
            return;
        };

        let count = part.head.len().min(into.remaining());
        into.put_slice(&part.head.split_to(count));

        if part.head.is_empty() {
            *rest = part.range.clone();
            self.parts.pop_front();
        }
    }

    /// Fills the beginning of `into` with the bytes of the file from `offset` on, and returns their number.
    fn poll_read_at(
        &mut self,
        cx: &mut Context<'_>,
        file: &Arc<StaticFile>,
        offset: u64,
        into: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        if self.buffered.is_empty() && self.disk_read.is_none() {
            // Bytes that the kernel has cached are read at once. Only a disk thread may wait for the disk.
            let may_wait = false;
            match read_at(file, offset, into, may_wait) {
                Ok(count) => return Poll::Ready(Ok(count)),
                Err(_) => self.start_disk_read(Arc::clone(file), offset, into.len()),
            }
        }

        if self.buffered.is_empty()
            && let Some(disk_read) = &mut self.disk_read
        {
            let result = ready!(disk_read.as_mut().poll(cx));
            self.disk_read = None;
            self.buffered = result?;
        }

        let piece = self.buffered.split_to(self.buffered.len().min(into.len()));
        into[..piece.len()].copy_from_slice(&piece);
        Poll::Ready(Ok(piece.len()))
    }

    /// Sets `disk_read` to a read of up to `length` bytes from `offset` on.
    fn start_disk_read(&mut self, file: Arc<StaticFile>, offset: u64, length: usize) {
        let reading = on_disk_thread(Arc::clone(&self.threads), move || {
            let mut bytes = vec![0; length];
            let may_wait = true;
            let count = read_at(&file, offset, &mut bytes, may_wait)?;
            Ok(Bytes::from(bytes).slice(..count))
        });
        self.disk_read = Some(Box::pin(reading));
    }
}

/// Reads bytes of a file. Unless it `may_wait`, it fails if they are not in memory or the file system cannot tell.
fn read_at(file: &StaticFile, offset: u64, into: &mut [u8], may_wait: bool) -> io::Result<usize> {
    match &file.content {
        FileContent::Memory(bytes) => {
            let start = usize::try_from(offset).map_err(io::Error::other)?;
            io::Read::read(&mut &bytes[start..], into)
        }
        FileContent::Open { file, is_in_memory, .. } if may_wait || *is_in_memory => file.read_at(into, offset),
        FileContent::Open { file, .. } => {
            match preadv2(file, &mut [IoSliceMut::new(into)], offset, ReadWriteFlags::NOWAIT)? {
                // Linux 5.9 and 5.10 return this also before the end of the file (readv(2)).
                0 => Err(io::ErrorKind::WouldBlock.into()),
                count => Ok(count),
            }
        }
    }
}

impl Framed for FileReader {}

impl AsyncRead for FileReader {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Some((file, rest)) = self.rest.clone().filter(|(_, rest)| !rest.is_empty()) else {
            self.read_part_head(buf);
            return Poll::Ready(Ok(()));
        };

        let length = buf
            .remaining()
            .min(usize::try_from(rest.end - rest.start).unwrap_or(usize::MAX));
        let count = ready!(self.poll_read_at(cx, &file, rest.start, buf.initialize_unfilled_to(length)))?;
        buf.advance(count);
        self.rest = Some((file, rest.start + count as u64..rest.end));
        Poll::Ready(Ok(()))
    }
}
