//! Hints about failed nodes as messages between peers.

use evenkeel_cluster::link::{Channel, Link, MessageTarget, ReceivedMessage};
use evenkeel_cluster::wire::{FailureHint, SilenceHint};
use evenkeel_core::model::NodeId;

use super::hints::Hint;

/// Sends a hint to the one peer that it is for: the nodes that do not respond, and then all failed ones.
pub(super) fn send_hint(link: &dyn Link, Hint { to, nodes, silent }: &Hint) {
    // It goes first: a peer that knows it asks for a response at once, and not whether the node takes connections.
    let silent = SilenceHint::new(silent.clone()).map(|hint| hint.encode());
    let all = FailureHint::new(nodes.clone()).map(|hint| hint.encode());
    for encoded in [silent, all].into_iter().flatten() {
        match encoded {
            Ok(bytes) => link.send(MessageTarget::Peer(to.clone()), Channel::Hint, bytes.into()),
            Err(error) => tracing::error!(%error, "Cannot encode a health check hint for another peer"),
        }
    }
}

/// Returns the nodes in the hint of another peer, and whether they accept requests but respond to none.
pub(super) fn read_hint(ReceivedMessage { from, bytes, .. }: &ReceivedMessage) -> (Vec<NodeId>, bool) {
    let silent = SilenceHint::decode(bytes).map(|hint| (hint.nodes().to_vec(), true));
    let read = silent.or_else(|_| FailureHint::decode(bytes).map(|hint| (hint.nodes().to_vec(), false)));
    read.inspect_err(
        |error| tracing::debug!(peer = %from, %error, "Cannot decode a health check hint from another peer"),
    )
    .unwrap_or_default()
}
