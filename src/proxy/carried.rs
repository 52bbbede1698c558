//! Connections to nodes through another peer. Bytes can be written before that peer has connected, which saves a round
//! trip. Only its explicit refusal shows that the node has received none of them.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Poll, ready};

use evenkeel_core::peer_trunk::{CarriedStream, CarryError};
use tokio::io::AsyncWrite;

use super::buffer::BufferPool;
use super::client_disconnect::ClientPresence;
use super::stream::{BufferedStream, Stream};
use super::trunk_watch::TrunkWatch;

/// Waits until the peer in between has connected to the node, if there is such a peer.
pub(crate) async fn wait_connected(node: &mut Stream) -> Result<(), CarryError> {
    let Stream::Carried(node) = node else { return Ok(()) };
    poll_fn(|cx| node.poll_connected(cx)).await
}

/// Sends the bytes of a TCP client ahead, while the peer that carries the connection is still connecting to the node.
/// The bytes also stay in the input buffer of the client, so that a retry can send them to another node. Nothing is
/// sent while `must_hold_back` returns true for the first bytes. As long as nothing was sent, a silent trunk is given
/// up if `has_other_way` returns true.
///
/// Returns the result of connecting and the number of bytes sent, or `None` if the client has disconnected.
pub(crate) async fn send_until_connected(
    client: &mut BufferedStream<Stream>,
    node: &mut Box<dyn CarriedStream>,
    buffers: &BufferPool,
    must_hold_back: &dyn Fn(&[u8]) -> bool,
    mut watch: TrunkWatch,
    has_other_way: &dyn Fn() -> bool,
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
        let has_begun = sent > 0;
        let may_send = sent < input.len() && (has_begun || !must_hold_back(input));
        if may_send && let Poll::Ready(Ok(count)) = Pin::new(&mut *node).poll_write(cx, &input[sent..]) {
            sent += count;
        }

        ready!(watch.poll_leave(cx, |watch| watch.is_wait_over() || (sent == 0 && has_other_way())));
        node.abort_on_close();
        Poll::Ready(Some((Err(CarryError::Lost), sent)))
    })
    .await
}
