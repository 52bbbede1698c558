//! Moves bytes from one socket to another through a pipe (splice(2)), so that the kernel need not copy them.
//!
//! A worker has one pipe for all of its connections. No bytes stay in it: those that the second socket does not accept
//! go to the input buffer of the first, as if they had been read.

use std::cell::Cell;
use std::io::{self, PipeReader, PipeWriter, Read};

use evenkeel_core::model::bounds::BULK_BUFFER_BYTES;
use rustix::io::Errno;
use rustix::pipe::{SpliceFlags, fcntl_setpipe_size, splice};
use tokio::net::TcpStream;

use super::buffer::{BufferPool, BufferSize, InputBuffer};

/// The pipe of a worker, once it was needed.
#[derive(Default)]
pub(crate) struct SplicePipe(Cell<Option<(PipeReader, PipeWriter)>>);

/// Moves up to `bytes_max` bytes from `from` through a pipe to `to`, and returns the number that `to` has accepted.
/// Bytes that `to` does not accept go into `input`, the input buffer of `from`, which must be empty.
///
/// Returns only read errors. The caller notices a write error or the end of the input with its next read or write.
pub(crate) fn splice_bytes(
    from: &TcpStream,
    input: &mut InputBuffer,
    to: &TcpStream,
    bytes_max: u64,
    buffers: &BufferPool,
) -> io::Result<usize> {
    // The pipe is put back only when it is empty, so no error can leave bytes for another connection.
    let Some((mut reader, writer)) = buffers.pipe.0.take().or_else(open_pipe) else {
        return Ok(0);
    };

    let length = usize::try_from(bytes_max).unwrap_or(usize::MAX).min(BULK_BUFFER_BYTES);
    let taken = match splice(from, None, &writer, None, length, SpliceFlags::NONBLOCK) {
        Ok(taken) => taken,
        // A sandbox may forbid the call.
        Err(Errno::AGAIN | Errno::INTR | Errno::INVAL | Errno::NOSYS | Errno::PERM) => 0,
        Err(error) => return Err(error.into()),
    };

    let written = if taken == 0 {
        0
    } else {
        splice(&reader, None, to, None, taken, SpliceFlags::NONBLOCK).unwrap_or(0)
    };
    if written < taken {
        let left_in_pipe = taken - written;
        input.resize_if_empty(BufferSize::Bulk, buffers);
        reader.read_exact(&mut input.free_space(buffers)[..left_in_pipe])?;
        input.mark_filled(left_in_pipe);
    }

    buffers.pipe.0.set(Some((reader, writer)));
    Ok(written)
}

fn open_pipe() -> Option<(PipeReader, PipeWriter)> {
    let (reader, writer) = io::pipe().ok()?;
    // Best effort: a smaller pipe only needs more calls.
    let _ = fcntl_setpipe_size(&writer, BULK_BUFFER_BYTES);
    Some((reader, writer))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    async fn connected() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let near = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        (near, listener.accept().await.unwrap().0)
    }

    #[tokio::test]
    async fn bytes_that_a_socket_does_not_accept_never_reach_another_connection() {
        let (buffers, mut input) = (BufferPool::default(), InputBuffer::default());
        let ((mut sender, from), (mut closed, _other_end)) = (connected().await, connected().await);
        closed.shutdown().await.unwrap();
        sender.write_all(b"first second next").await.unwrap();
        from.readable().await.unwrap();
        assert_eq!(splice_bytes(&from, &mut input, &closed, 6, &buffers).unwrap(), 0);
        assert_eq!(input.filled(), b"first ");

        let ((to, mut receiver), mut input) = (connected().await, InputBuffer::default());
        assert_eq!(splice_bytes(&from, &mut input, &to, 6, &buffers).unwrap(), 6);
        drop(to);
        let mut received = String::new();
        receiver.read_to_string(&mut received).await.unwrap();
        assert_eq!((received.as_str(), input.len()), ("second", 0));
    }
}
