//! The state of a peer, as seen by another peer.

use serde::{Deserialize, Serialize};

/// The state of a peer, as seen by another peer.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum PeerState {
    /// The peer is reachable.
    Alive,
    /// The link to the peer is broken and being dialed again, or only other peers can reach it.
    Suspect,
    /// The peer does not respond, or has shut down.
    Dead,
    /// The peer was rejected: it has a wrong key, is of another cluster, or uses the id of another peer.
    Refused,
}

impl PeerState {
    /// Returns the name of the peer's state in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Alive => "alive",
            Self::Suspect => "suspect",
            Self::Dead => "dead",
            Self::Refused => "refused",
        }
    }
}
