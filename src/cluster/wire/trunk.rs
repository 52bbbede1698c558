//! Messages on a trunk for traffic. Each is the content of one unidirectional stream.

use std::collections::BTreeMap;

use evenkeel_core::model::bounds::NODES_MAX;
use evenkeel_core::model::{NodeKey, PeerId};
use serde::{Deserialize, Serialize};

use super::codec::{WireError, decode, encode};

/// The nodes to which a carrier connects, each with whether its own checks reach it.
pub type Offer = BTreeMap<NodeKey, bool>;

/// The process at one end of a trunk.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct TrunkEnd {
    /// Id of the peer.
    pub id: PeerId,
    /// Incarnation of the peer. During a restart, two of its processes have trunks.
    pub incarnation: u64,
}

/// A message on a trunk.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub enum TrunkMessage {
    /// The first message of the side that has dialed.
    Hello {
        /// The side that has the clients, and opens the streams.
        entry: TrunkEnd,
        /// The side that connects to the nodes.
        carrier: TrunkEnd,
    },
    /// The carrier replaces its offer.
    Offer(Offer),
    /// The receiver of a stream takes more data.
    Credit {
        /// Index of the stream.
        stream: u64,
        /// Total number of bytes that were read.
        read: u64,
        /// Total number of bytes that may be sent.
        limit: u64,
    },
    /// The node has reset its connection. A reset of the stream would discard what the node had sent before.
    Broken {
        /// Index of the stream.
        stream: u64,
        /// Number of bytes after which the stream fails.
        after: u64,
    },
    /// The entry has no stream left, and opens no more.
    Unused,
}

impl TrunkMessage {
    /// Maximum length of a message: an offer of all nodes, with room to spare.
    pub const BYTES_MAX: usize = 16 * NODES_MAX;

    /// Encodes the message.
    pub fn encode(&self) -> Result<Vec<u8>, WireError> {
        encode::<{ Self::BYTES_MAX }>(self)
    }

    /// Decodes a message.
    pub fn decode(message: &[u8]) -> Result<Self, WireError> {
        decode::<Self, { Self::BYTES_MAX }>(message)
    }
}
