//! Connections to nodes that lead through another peer, the *carrier*. The proxy uses them by these traits, and
//! `cluster/carry/` implements them with QUIC.

use std::fmt::Debug;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};

use crate::model::{NodeKey, PeerId};

/// The silence of a trunk after which new requests no longer wait for it.
pub const TRUNK_WAIT_MAX: Duration = Duration::from_secs(10);
/// Interval at which a trunk looks for signs of life, and so the precision of its times.
pub const TRUNK_LOOK_INTERVAL: Duration = Duration::from_millis(250);
/// Interval at which the entry of an idle trunk asks for a sign of life.
pub const TRUNK_KEEP_ALIVE: Duration = Duration::from_millis(500);

/// Returns the time without a sign of life after which a trunk is silent. It is enough to repeat a lost keep-alive.
pub fn trunk_silence_limit(round_trip: Duration) -> Duration {
    TRUNK_KEEP_ALIVE + 3 * round_trip.clamp(Duration::from_millis(250), Duration::from_secs(2))
}

/// A wait for the silence of a trunk.
pub type SilenceFuture = Pin<Box<dyn Future<Output = ()> + Send>>;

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

    /// Returns the number of acknowledgments that have arrived. It grows about twice a second, or faster, while packets
    /// pass in both directions.
    fn acks_received(&self) -> u64;

    /// Returns the time since the last sign of life, if the trunk is silent. Its streams stay open meanwhile.
    fn silence(&self) -> Option<Duration>;

    /// Returns the sum of all silences, including the current one.
    fn total_silence(&self) -> Duration;

    /// Waits until the trunk is silent.
    fn wait_for_silence(self: Arc<Self>) -> SilenceFuture;

    /// Returns true if the trunk is neither retired nor silent.
    fn takes_requests(&self) -> bool {
        !self.is_retired() && self.silence().is_none()
    }

    /// Returns the longest time until a broken trunk counts as silent. No node is blamed for a shorter delay.
    fn detection_time(&self) -> Duration {
        trunk_silence_limit(self.round_trip()) + TRUNK_LOOK_INTERVAL
    }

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
    /// The trunk was lost or is silent. Unlike with all other errors, the node may have received data.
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
    aborts: AtomicBool,
}

impl Carrier {
    /// Creates the carrier of a stream on this trunk.
    pub fn new(trunk: Arc<dyn PeerTrunk>) -> Self {
        Self {
            trunk,
            refusal: OnceLock::new(),
            aborts: AtomicBool::new(false),
        }
    }

    /// Opens a stream to a node on a trunk. See [`PeerTrunk::open`].
    pub fn open(
        trunk: Option<Arc<dyn PeerTrunk>>,
        node: NodeKey,
        timeout: Duration,
    ) -> Result<(Arc<Self>, Box<dyn CarriedStream>), CarryError> {
        let carrier = Arc::new(Self::new(trunk.ok_or(CarryError::NoTrunk)?));
        let stream = Arc::clone(&carrier.trunk).open(node, timeout, Arc::clone(&carrier))?;
        Ok((carrier, stream))
    }

    /// Does the same as [`CarriedStream::abort_on_close`], for a caller that has given the stream away.
    pub fn abort_on_close(&self) {
        self.aborts.store(true, Ordering::Release);
    }

    /// Returns true if the stream is reset when it is dropped, which discards its unsent data.
    pub fn aborts_on_close(&self) -> bool {
        self.aborts.load(Ordering::Acquire)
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
    /// Time since the last sign of life, if the trunk is silent.
    pub silence: Option<Duration>,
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
