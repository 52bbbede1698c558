//! Relays or refuses requests of PostgreSQL clients for encryption. Most clients begin with one, also before a cancel
//! request, and go on without encryption if the server refuses.

use std::io;
use std::time::Duration;

use tokio::io::AsyncWriteExt;

use super::FIRST_MESSAGE_TIMEOUT;
use super::first_message::{ENCRYPTION_REQUEST_BYTES, FirstMessage, parse_first_message};
use crate::buffer::BufferPool;
use crate::deadline_timer::DeadlineTimer;
use crate::first_bytes::read_ahead;
use crate::stream::{BufferedStream, Stream};

/// Maximum number of encryption requests on a connection: a client sends one for GSSAPI and one for TLS.
const REQUESTS_MAX: usize = 2;
/// The response of a PostgreSQL server that does not encrypt.
const REFUSAL: u8 = b'N';
/// Maximum time for a client that gets no session to send a cancel request. It is short, because the client may speak
/// another protocol, in which the server sends first.
const REJECTED_TIMEOUT: Duration = Duration::from_millis(500);

/// Relays the encryption request at the front of the client's input buffer, and the response of the server. Returns the
/// next message of the client after a refusal. `None`: the server agreed, or one side is silent or has disconnected,
/// and a normal relay can continue. The functions `count_from_client` and `count_to_client` are called with the number
/// of relayed bytes.
pub(crate) async fn relay_encryption_requests(
    client: &mut BufferedStream<Stream>,
    server: &mut BufferedStream<Stream>,
    timer: &mut DeadlineTimer,
    buffers: &BufferPool,
    count_from_client: &dyn Fn(u64),
    count_to_client: &dyn Fn(u64),
) -> Option<FirstMessage> {
    for _ in 0..REQUESTS_MAX {
        forward_buffered(client, server, ENCRYPTION_REQUEST_BYTES, count_from_client)
            .await
            .ok()?;

        let first_byte = |bytes: &[u8]| bytes.first().copied();
        let response = read_ahead(server, timer, buffers, FIRST_MESSAGE_TIMEOUT, first_byte)
            .await
            .ok()?;
        forward_buffered(server, client, 1, count_to_client).await.ok()?;
        if response != REFUSAL {
            return None;
        }

        let next = read_ahead(client, timer, buffers, FIRST_MESSAGE_TIMEOUT, parse_first_message)
            .await
            .ok()?;
        if next != FirstMessage::EncryptionRequest {
            return Some(next);
        }
    }
    None
}

/// Reads the first messages of a client that gets no session, and refuses its requests for encryption. Returns the
/// length of its cancel request, which stays at the front of its input buffer. `None`: it did not send one.
pub(crate) async fn refuse_encryption_and_read_cancel_request(
    client: &mut BufferedStream<Stream>,
    timer: &mut DeadlineTimer,
    buffers: &BufferPool,
) -> Option<usize> {
    let mut timeout = REJECTED_TIMEOUT;
    for _ in 0..=REQUESTS_MAX {
        let message = read_ahead(client, timer, buffers, timeout, parse_first_message).await;
        match message.ok()? {
            FirstMessage::CancelRequest { length } => return Some(length),
            FirstMessage::EncryptionRequest => {
                client.input.consume(ENCRYPTION_REQUEST_BYTES);
                client.io.write_all(&[REFUSAL]).await.ok()?;
                client.io.flush().await.ok()?;
                timeout = FIRST_MESSAGE_TIMEOUT;
            }
            FirstMessage::Other => return None,
        }
    }
    None
}

/// Sends the first `length` bytes of one side's input buffer to the other side. The function `count` is called with
/// their number.
async fn forward_buffered(
    from: &mut BufferedStream<Stream>,
    to: &mut BufferedStream<Stream>,
    length: usize,
    count: &dyn Fn(u64),
) -> io::Result<()> {
    to.io.write_all(&from.input.filled()[..length]).await?;
    to.io.flush().await?;
    from.input.consume(length);
    count(length as u64);
    Ok(())
}
