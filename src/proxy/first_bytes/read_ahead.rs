//! The reader of the first bytes of a connection, for all protocols.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use evenkeel_core::model::bounds::RELAY_BUFFER_BYTES;
use evenkeel_core::sys;

use crate::buffer::BufferPool;
use crate::deadline_timer::DeadlineTimer;
use crate::stream::{BufferedStream, Stream};

/// The reason why the expected first bytes of a connection did not arrive.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum ReadAheadError {
    /// The connection has ended.
    Ended,
    Timeout,
    /// The buffer is full at its maximum size.
    TooLong,
}

/// Reads the first bytes of a connection until the function `find` returns something for them. The bytes stay in the
/// buffer of the connection.
pub(crate) async fn read_ahead<T>(
    from: &mut BufferedStream<Stream>,
    timer: &mut DeadlineTimer,
    buffers: &BufferPool,
    timeout: Duration,
    find: impl Fn(&[u8]) -> Option<T>,
) -> Result<T, ReadAheadError> {
    timer.set_deadline(sys::now() + timeout);
    poll_fn(|cx| {
        loop {
            if let Some(found) = find(from.input.filled()) {
                return Poll::Ready(Ok(found));
            }
            if from.input.len() >= RELAY_BUFFER_BYTES {
                return Poll::Ready(Err(ReadAheadError::TooLong));
            }

            match from.poll_fill(cx, buffers) {
                Poll::Ready(Ok(1..)) => {}
                // The relay reads the end of the connection again.
                Poll::Ready(_) => return Poll::Ready(Err(ReadAheadError::Ended)),
                Poll::Pending if timer.poll(cx).is_ready() => return Poll::Ready(Err(ReadAheadError::Timeout)),
                Poll::Pending => return Poll::Pending,
            }
        }
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::TcpListener;

    use evenkeel_core::sys::StreamSocket;
    use tokio::net::TcpStream;

    use super::*;

    #[tokio::test]
    async fn a_first_message_may_be_larger_than_the_initial_buffer() {
        const LENGTH: usize = 10_000;
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (stream, _) = listener.accept().unwrap();
        stream.set_nonblocking(true).unwrap();
        let mut from = BufferedStream::new(Stream::Plain(StreamSocket::Kernel(
            TcpStream::from_std(stream).unwrap(),
        )));
        client.write_all(&[b'x'; LENGTH]).unwrap();
        let (mut timer, buffers) = (DeadlineTimer::new(sys::now()), BufferPool::default());
        let is_whole = |bytes: &[u8]| (bytes.len() == LENGTH).then_some(());
        let found = read_ahead(&mut from, &mut timer, &buffers, Duration::from_secs(10), is_whole).await;
        assert_eq!(found, Ok(()));
    }
}
