//! The beginning of a request body on the disk. It is written before a node is picked, and then read once.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use tokio::time::timeout;

use super::file::{BufferDisk, BufferFile};
use super::space::UploadCount;

/// Time after which a disk that hangs counts as failed.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// The uploads of one client leave a byte free for each three that they take, for other clients and for responses.
const OTHERS_SHARE_DIVISOR: u64 = 3;

/// A part of a request body that was received, and that no node has yet.
pub(crate) struct UploadFile {
    file: BufferFile,
    written: UploadCount,
    bytes_read: u64,
    reading: Option<Pin<Box<dyn Future<Output = io::Result<Bytes>> + Send>>>,
    /// The bytes in memory that follow those of the file.
    tail: Vec<u8>,
}

impl UploadFile {
    /// Size of the pieces that move to the disk and back.
    pub(in crate::http) const PIECE_BYTES: usize = 256 * 1024;

    pub(in crate::http) fn new(disk: &BufferDisk, written: UploadCount) -> Self {
        Self {
            file: disk.new_file(),
            written,
            bytes_read: 0,
            reading: None,
            tail: Vec::new(),
        }
    }

    /// Moves `bytes` to the end of the file. They stay where they are if that fails, or if the disk has no room for the
    /// whole body, which has `length` bytes if that is known.
    pub(in crate::http) async fn append(&mut self, bytes: &mut Vec<u8>, length: Option<u64>) -> io::Result<()> {
        let piece = Bytes::from(std::mem::take(bytes));
        let bytes_to_come = length.map_or(piece.len() as u64, |length| length - self.written.bytes());
        let bytes_of_client = self.written.bytes_of_client().saturating_add(bytes_to_come);
        let needed_bytes = bytes_to_come.saturating_add(bytes_of_client / OTHERS_SHARE_DIVISOR);

        let writing = self.file.write(self.written.bytes(), piece.clone(), needed_bytes);
        let result = timeout(WRITE_TIMEOUT, writing)
            .await
            .unwrap_or_else(|late| Err(late.into()));
        match result {
            Ok(()) => self.written.add(piece.len() as u64),
            Err(_) => *bytes = piece.into(),
        }
        result
    }

    /// Sets the bytes that follow those of the file.
    pub(in crate::http) fn set_tail(&mut self, tail: Vec<u8>) {
        self.tail = tail;
    }

    /// Returns the next piece of the body, which is empty after the last one.
    pub(crate) fn poll_piece(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Bytes>> {
        let bytes_left = usize::try_from(self.written.bytes() - self.bytes_read).unwrap_or(usize::MAX);
        if bytes_left == 0 {
            return Poll::Ready(Ok(std::mem::take(&mut self.tail).into()));
        }

        let reading = self
            .reading
            .get_or_insert_with(|| Box::pin(self.file.read(self.bytes_read, bytes_left.min(Self::PIECE_BYTES))));
        let result = ready!(reading.as_mut().poll(cx));
        self.reading = None;

        match &result {
            Ok(piece) => self.bytes_read += piece.len() as u64,
            Err(error) => tracing::warn!(%error, "Cannot read an upload from the disk. Check the disk of data_dir."),
        }
        Poll::Ready(result)
    }
}

impl fmt::Debug for UploadFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "UploadFile({} of {} bytes read)",
            self.bytes_read,
            self.written.bytes()
        )
    }
}
