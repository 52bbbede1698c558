//! A stream that closes without losing the last response.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

/// Time limit for a client that is still sending when its connection is closed.
const LINGER_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of bytes from a client that are read and discarded at once while its connection is closed.
const READ_BYTES: usize = 4 * 1024;

/// A stream that reads and discards data of a client that is still sending when the stream is closed, for example a
/// body that was rejected early. If the data were left unread, the kernel would reset the connection, and the client
/// could lose the response.
pub(crate) struct LingeringStream<S> {
    stream: S,
    /// Timer of the close. It is set while the client is still sending.
    timer: Option<Pin<Box<Sleep>>>,
}

impl<S> LingeringStream<S> {
    pub(crate) fn new(stream: S) -> Self {
        Self { stream, timer: None }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for LingeringStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, into)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for LingeringStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    /// Shuts down the write side. If the client is still sending, discards its data until the client closes the
    /// connection or `LINGER_TIMEOUT` expires.
    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if let Some(timer) = &mut this.timer {
            // An earlier poll has shut down the write side. Check the timer before reading: endless reads use up
            // tokio's cooperative budget of the task, and a timer that is polled after them would never fire.
            if timer.as_mut().poll(cx).is_ready() {
                return Poll::Ready(Ok(()));
            }
        } else {
            ready!(Pin::new(&mut this.stream).poll_shutdown(cx))?;
        }

        this.poll_discard_input(cx).map(Ok)
    }
}

impl<S: AsyncRead + Unpin> LingeringStream<S> {
    /// Reads and discards the data of the client, whose first bytes start the timer. Is ready when the connection may
    /// be closed.
    fn poll_discard_input(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let mut bytes = [0; READ_BYTES];
        loop {
            let mut discarded = ReadBuf::new(&mut bytes);
            let Poll::Ready(result) = Pin::new(&mut self.stream).poll_read(cx, &mut discarded) else {
                break;
            };
            let has_input_ended = result.is_err() || discarded.filled().is_empty();
            if has_input_ended {
                return Poll::Ready(());
            }
            self.timer.get_or_insert_with(|| Box::pin(sleep(LINGER_TIMEOUT)));
        }

        match &mut self.timer {
            Some(timer) => timer.as_mut().poll(cx),
            // The client has sent nothing since the shutdown, so there is no reason to wait for more.
            None => Poll::Ready(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::sys;
    use tokio::io::{AsyncWriteExt, duplex};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_client_can_finish_its_upload() {
        let (server, mut client) = duplex(64);
        let mut server = LingeringStream::new(server);
        let upload = async {
            client.write_all(&[0; 1_000]).await.unwrap();
            drop(client);
        };
        let close = async {
            server.shutdown().await.unwrap();
            drop(server);
        };
        tokio::join!(upload, close);
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_keeps_sending_is_disconnected_after_the_timeout() {
        let (server, mut client) = duplex(64);
        let mut server = LingeringStream::new(server);
        client.write_all(b"first").await.unwrap();
        let started = sys::now();
        let upload = tokio::spawn(async move {
            while client.write_all(b"more").await.is_ok() {
                sleep(Duration::from_millis(100)).await;
            }
        });
        server.shutdown().await.unwrap();
        let took = sys::now() - started;
        assert!(
            (LINGER_TIMEOUT..LINGER_TIMEOUT + Duration::from_secs(1)).contains(&took),
            "{took:?}"
        );
        drop(server);
        upload.await.unwrap();

        // An idle client is disconnected at once.
        let (server, _idle) = duplex(64);
        let started = sys::now();
        LingeringStream::new(server).shutdown().await.unwrap();
        assert_eq!(sys::now(), started);
    }
}
