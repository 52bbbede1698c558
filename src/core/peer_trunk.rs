//! Connections to nodes that lead through another peer, the *carrier*. The proxy uses them by these traits, and
//! `cluster/carry/` implements them with QUIC.

use std::fmt::Debug;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};

use crate::model::{NodeKey, PeerId};

/// The longest time for which a trunk is silent before it counts as lost. Before that, no node is blamed for a delay.
pub const TRUNK_SILENCE_MAX: Duration = Duration::from_millis(1_500);

/// The trunk from this peer to a carrier.
pub trait PeerTrunk: Debug + Send + Sync {
    /// Returns the id of the carrier.
    fn peer(&self) -> &PeerId;

    /// Returns true if the trunk gets no new requests: it is lost, or ends with its last stream.
    fn is_retired(&self) -> bool;

    /// Returns true if the streams of the trunk have failed with it.
    fn is_lost(&self) -> bool;

    /// Returns the round-trip time to the carrier.
    fn round_trip(&self) -> Duration;

    /// Returns the number of packets that have arrived. It grows several times a second while the carrier lives.
    fn packets_received(&self) -> u64;

    /// Returns the number of open streams.
    fn streams(&self) -> usize;

    /// Asks the carrier to connect to a node within `timeout`, and returns the stream at once. If the carrier does not
    /// connect, the stream fails and stores the reason in `carrier`.
    fn open(
        self: Arc<Self>,
        node: NodeKey,
        timeout: Duration,
        carrier: Arc<Carrier>,
    ) -> Result<Box<dyn CarriedStream>, CarryError>;
}

/// The bytes of one connection to a node through a carrier. They can be written before the carrier has connected.
pub trait CarriedStream: AsyncRead + AsyncWrite + Debug + Send + Unpin {
    /// Returns ready once the carrier has connected to the node, or the stream has failed.
    fn poll_connected(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), CarryError>>;

    /// Makes the carrier reset the connection to the node when this stream is dropped.
    fn abort_on_close(&self);
}

/// The reason why a carrier does not connect a stream to its node, or no longer does.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum CarryError {
    /// This peer has no trunk to a carrier of the node.
    #[error("there is no path to a peer that reaches the node")]
    NoTrunk,
    /// The trunk was lost. Unlike with all other errors, the node may have received data.
    #[error("the path to the peer in between was lost")]
    Lost,
    /// The carrier does not know the node, or may not connect to it.
    #[error("the peer in between does not carry connections to the node")]
    NotCarried,
    /// The trunk has its maximum number of streams, or the carrier has no free file descriptors, ports or memory.
    #[error("the peer in between has too many connections")]
    Busy,
    /// The node has refused the connection.
    #[error("the node refuses the connection of the peer in between")]
    Refused,
    /// The machine of the node does not respond.
    #[error("the peer in between gets no connection to the node")]
    Unreachable,
}

/// The carrier of one stream.
#[derive(Debug)]
pub struct Carrier {
    /// The trunk on which the stream is.
    pub trunk: Arc<dyn PeerTrunk>,
    /// The reason why the carrier has not connected the stream.
    pub refusal: OnceLock<CarryError>,
}

impl Carrier {
    /// Opens a stream to a node on a trunk. See [`PeerTrunk::open`].
    pub fn open(
        trunk: Option<Arc<dyn PeerTrunk>>,
        node: NodeKey,
        timeout: Duration,
    ) -> Result<(Arc<Self>, Box<dyn CarriedStream>), CarryError> {
        let carrier = Arc::new(Self {
            trunk: trunk.ok_or(CarryError::NoTrunk)?,
            refusal: OnceLock::new(),
        });
        let stream = Arc::clone(&carrier.trunk).open(node, timeout, Arc::clone(&carrier))?;
        Ok((carrier, stream))
    }

    /// Returns the reason why the stream has failed; `None` if the node has ended it after it was connected.
    pub fn error(&self) -> Option<CarryError> {
        self.refusal
            .get()
            .copied()
            .or_else(|| self.trunk.is_lost().then_some(CarryError::Lost))
    }
}

/// The state of a trunk, for people.
#[derive(Clone, Debug)]
pub struct TrunkStatus {
    /// The peer at the other end.
    pub peer: PeerId,
    /// True if that peer carries the connections of this one, and false if this one carries its connections.
    pub is_outgoing: bool,
    /// Round-trip time of the trunk.
    pub round_trip: Duration,
    /// Number of open connections.
    pub streams: usize,
    /// Bytes sent on the trunk, including overhead.
    pub bytes_sent: u64,
    /// Bytes received on the trunk, including overhead.
    pub bytes_received: u64,
}

impl TrunkStatus {
    /// Returns the name of the direction in the API and in metrics.
    pub fn direction(&self) -> &'static str {
        if self.is_outgoing { "out" } else { "in" }
    }
}

/// The reason why this peer has no trunk to a carrier.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum TrunkObstacle {
    /// The two peers have no link, over which they could agree on a trunk.
    NoLink,
    /// The other peer carries no connections.
    NoOffer,
    /// Neither peer reaches the port of the other.
    Blocked {
        /// The port of this peer.
        here: u16,
        /// The port of the carrier.
        there: u16,
    },
    /// The carrier or this peer cannot open its port, as the text says.
    Port(String),
}
