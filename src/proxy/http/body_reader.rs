//! Reads bodies that are not forwarded: the unread rest of a request, or a response that only this peer needs.

use std::future::poll_fn;
use std::time::Duration;

use tokio::time::timeout;

use super::body::{DecodeStep, Decoder};
use super::fields::Fields;
use super::h1::error::ProtocolError;
use crate::buffer::BufferPool;
use crate::stream::{BufferedStream, Stream};

/// Maximum size in bytes of an unread body that is read and discarded to keep the connection open (RFC 9112 section
/// 9.3).
pub(super) const DRAIN_BYTES_MAX: u64 = 64 * 1024;
/// Maximum time for reading and discarding the unread body of a message.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Passes the data of a body to the function `take` as long as it returns true. Returns true if the body has ended.
pub(super) async fn read_body(
    from: &mut BufferedStream<Stream>,
    buffers: &BufferPool,
    decoder: &mut Decoder,
    mut take: impl FnMut(&[u8]) -> bool,
) -> Result<bool, ProtocolError> {
    let mut trailers = Fields::default();
    loop {
        match decoder.decode_next(from.input.filled(), &mut trailers)? {
            DecodeStep::Data { skip, len } => {
                if !take(&from.input.filled()[skip..skip + len]) {
                    return Ok(false);
                }
                from.input.consume(skip + len);
            }
            DecodeStep::End { skip } => {
                from.input.consume(skip);
                return Ok(true);
            }
            DecodeStep::More { skip } => {
                from.input.consume(skip);
                let filled = poll_fn(|cx| from.poll_fill(cx, buffers)).await;
                let count = filled.map_err(|_| ProtocolError::Incomplete)?;
                if count == 0 {
                    decoder.end_input()?;
                }
            }
        }
    }
}

/// Reads and discards the rest of a message body, if it is short. Returns true if the connection can be used again.
pub(super) async fn drain_body(from: &mut BufferedStream<Stream>, buffers: &BufferPool, mut decoder: Decoder) -> bool {
    if decoder.remaining().is_some_and(|bytes| bytes > DRAIN_BYTES_MAX) {
        return false;
    }

    let mut drained = 0;
    let discard = |data: &[u8]| {
        drained += data.len() as u64;
        drained <= DRAIN_BYTES_MAX
    };
    timeout(DRAIN_TIMEOUT, read_body(from, buffers, &mut decoder, discard)).await == Ok(Ok(true))
}
