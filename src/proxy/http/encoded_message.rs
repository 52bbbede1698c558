//! Messages that are complete before they are sent: local replies, and requests of this peer itself.

use std::time::Duration;

use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

use super::body::Encoder;
use super::fields::Fields;
use crate::stream::{Framed, Stream};

/// Maximum time for which the other side may receive nothing of a message.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// A head and a body, in the version of HTTP that their receiver uses.
#[derive(Debug, Default)]
pub(crate) struct EncodedMessage {
    bytes: Vec<u8>,
    head_length: usize,
}

impl EncodedMessage {
    /// Creates a message whose head the function `head` writes.
    pub(crate) fn new(head: impl FnOnce(&mut Vec<u8>), body: &[u8], encoder: Encoder) -> Self {
        let mut bytes = Vec::with_capacity(512 + body.len());
        head(&mut bytes);
        let head_length = bytes.len();
        encoder.write_data(body, &mut bytes);
        encoder.write_end(&Fields::default(), &mut bytes);
        Self { bytes, head_length }
    }

    /// Returns the encoded head of the message.
    pub(crate) fn head(&self) -> &[u8] {
        &self.bytes[..self.head_length]
    }

    /// Returns the number of bytes after the head.
    pub(crate) fn body_length(&self) -> u64 {
        (self.bytes.len() - self.head_length) as u64
    }

    /// Sends the message. Returns false if the other side has disconnected or receives nothing for [`WRITE_TIMEOUT`].
    pub(crate) async fn send(&self, to: &mut Stream) -> bool {
        self.send_without_end(to).await && to.send_end(&Fields::default()).is_ok()
    }

    /// Sends the message like [`Self::send`], and leaves an HTTP/2 stream open for more data.
    pub(crate) async fn send_without_end(&self, to: &mut Stream) -> bool {
        let bytes = if to.is_http2() {
            &self.bytes[self.head_length..]
        } else {
            &self.bytes
        };
        to.send_head(self.head()).is_ok() && write_while_read(to, bytes).await
    }
}

/// Writes bytes as slowly as the other side reads them. Returns false if it has disconnected or reads nothing for
/// [`WRITE_TIMEOUT`].
pub(crate) async fn write_while_read(io: &mut (impl AsyncWrite + Unpin), mut out: &[u8]) -> bool {
    while !out.is_empty() {
        match timeout(WRITE_TIMEOUT, io.write(out)).await {
            Ok(Ok(count @ 1..)) => out = &out[count..],
            _ => return false,
        }
    }
    matches!(timeout(WRITE_TIMEOUT, io.flush()).await, Ok(Ok(())))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, duplex};
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_client_receives_a_long_reply_completely() {
        let reply = [b'x'; 10_000];
        let (mut client, mut io) = duplex(1_000);
        let read_slowly = async {
            let (mut received, mut part) = (0, [0; 1_000]);
            while received < reply.len() {
                sleep(WRITE_TIMEOUT / 2).await;
                received += client.read(&mut part).await.unwrap();
            }
        };
        let (is_sent, ()) = tokio::join!(write_while_read(&mut io, &reply), read_slowly);
        assert!(is_sent);
        assert!(
            !write_while_read(&mut io, &reply).await,
            "the client has stopped reading"
        );
    }
}
