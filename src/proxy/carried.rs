//! Connections to nodes through another peer. Bytes can be written before that peer has connected, which saves a round
//! trip. Only its explicit refusal shows that the node has received none of them.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

use evenkeel_core::peer_trunk::{CarriedStream, CarryError};
use tokio::io::AsyncWrite;

use super::buffer::BufferPool;
use super::client_disconnect::ClientPresence;
use super::stream::{BufferedStream, Stream};

/// Waits until the peer in between has connected to the node, if there is such a peer.
pub(crate) async fn wait_connected(node: &mut Stream) -> Result<(), CarryError> {
    let Stream::Carried(node) = node else { return Ok(()) };
    poll_fn(|cx| node.poll_connected(cx)).await
}

/// Sends the bytes of a TCP client while the peer in between connects, unless the function `withholds` returns true for
/// the first ones. They stay in the input buffer of the client, for another node. Returns the result of the connection
/// and the number of bytes that were sent; `None`: the client has disconnected.
pub(crate) async fn send_until_connected(
    client: &mut BufferedStream<Stream>,
    node: &mut Box<dyn CarriedStream>,
    buffers: &BufferPool,
    withholds: &dyn Fn(&[u8]) -> bool,
) -> Option<(Result<(), CarryError>, usize)> {
    let mut sent = 0;
    poll_fn(|cx| {
        if let Poll::Ready(connected) = node.poll_connected(cx) {
            return Poll::Ready(Some((connected, sent)));
        }
        if client.poll_presence_by_reading(cx, buffers) == ClientPresence::Gone {
            return Poll::Ready(None);
        }

        let input = client.input.filled();
        if sent < input.len()
            && (sent > 0 || !withholds(input))
            && let Poll::Ready(Ok(count)) = Pin::new(&mut *node).poll_write(cx, &input[sent..])
        {
            sent += count;
        }
        Poll::Pending
    })
    .await
}
