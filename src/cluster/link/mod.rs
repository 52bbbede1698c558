//! Links between peers: one connection between each pair of peers, which carries all traffic of the cluster.
//!
//! A link sends a message on a [`Channel`] to a peer ([`Link::send`]), sends a request and returns the response
//! ([`Link::ask`]), and reports links that come up or are lost ([`Link::events`]), which is the fastest sign of a dead
//! peer. It does not depend on the content of messages. A message arrives complete and once, or not at all. The order
//! is not guaranteed. `call.rs` encodes requests and decodes their responses: each type of request is a [`PeerCall`].
//!
//! The link is a trait with two implementations: [`QuicLink`], and [`memory::SimulatedNetwork`] for simulations in
//! virtual time. Both use the same pure state machine (`machine/`: dialing, the choice between two connections,
//! rejections) and pass the same test suite. All queues are bounded, and [`Link::send`] never waits: a message that
//! cannot be sent is dropped and counted.

mod call;
mod events;
mod gate;
mod invitation;
mod machine;
pub mod memory;
mod obstacles;
mod outbox;
mod protocols;
mod quic;
mod rejections;
mod silence;
mod table;
#[cfg(test)]
mod test_suite;
mod tie_break;
mod timing;
mod trust;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::net::SocketAddr;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use evenkeel_core::model::bounds::{
    CATALOG_BYTES_MAX, ELECTION_BYTES_MAX, GOSSIP_BYTES_MAX, HINT_BYTES_MAX, INBOX_MESSAGES_MAX, PACE_BYTES_MAX,
    QUERY_BYTES_MAX, SPEED_BYTES_MAX,
};
use evenkeel_core::model::{ClusterId, ClusterName, PeerId, RegionName};
use tokio::sync::{mpsc, oneshot};

use crate::wire::{AdvertisedAddress, Hello, SoftwareVersion};

pub use call::{CallError, Forwarded, PeerCall, Relayed};
pub use events::{LinkEvent, LinkEvents};
pub use gate::LinkGate;
pub use invitation::{Admission, Invitation, InvitationError};
pub use obstacles::{LinkObstacle, find_obstacles};
pub use protocols::Protocols;
pub use quic::{InviteError, LinkStartError, OnAdmission, QuicLink};
pub use rejections::SeenRefusal;
pub use table::{ChannelCounts, LinkCounts, LinkState, LinksSnapshot, PeerLink, TakenId};
pub use timing::LinkTiming;
pub(crate) use timing::slow_line_allowance;
pub(crate) use trust::PeerTlsConfig;
pub use trust::{AuthorityFiles, TrustError, TrustSource};

/// The future of a method of [`Link`].
pub type LinkFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The links of this peer to all others.
pub trait Link: Send + Sync + Debug {
    /// Adds a message to the outbox of a peer and returns. An outbox holds a few messages per channel; another one
    /// displaces the oldest. If there is no link to the peer, it is dialed. A message to an unknown id is dropped.
    ///
    /// Messages on [`Channel::Query`] are dropped here: use [`Link::ask`].
    fn send(&self, to: MessageTarget, channel: Channel, bytes: Bytes);

    /// Sends a request to a linked peer and returns its response, which may depend on other events there. Only a few
    /// such requests to one peer are active at a time; the next one waits, which counts towards its timeout `limit`.
    /// On a slow line, the timeout grows with the round trip.
    fn ask(&self, to: PeerId, request: Bytes, limit: Duration) -> LinkFuture<'_, Result<Bytes, PeerRequestError>>;

    /// Sends a request that the other peer can respond to immediately. It never waits for requests of [`Link::ask`].
    /// The data that a majority needs to commit a write is requested in this way, while writes wait for the commit.
    fn ask_at_once(
        &self,
        to: PeerId,
        request: Bytes,
        limit: Duration,
    ) -> LinkFuture<'_, Result<Bytes, PeerRequestError>> {
        self.ask(to, request, limit)
    }

    /// Returns true if `peer` accepts a new connection at `address`. A link does not show that, because a peer behind
    /// NAT or a firewall may have dialed it. The attempt has a timeout, and affects no link.
    fn can_dial(&self, peer: PeerId, address: SocketAddr) -> LinkFuture<'_, bool>;

    /// Returns the current state of all links, with the counters and the recent rejections.
    fn known(&self) -> LinksSnapshot;

    /// Subscribes to future events. Subscribe first, and then read [`Link::known`].
    fn events(&self) -> LinkEvents;

    /// Sets the id of this cluster. Links to peers of a cluster with another id are closed, and such peers are rejected
    /// from now on. With `None`, peers of any cluster are accepted again.
    fn set_cluster_id(&self, cluster_id: Option<ClusterId>);

    /// Returns the peer that answers at an address, which may be this one. While that is unknown, the address is dialed.
    fn identify(&self, address: SocketAddr) -> Option<PeerId>;

    /// Sets which peers have to wait for a link.
    fn set_gate(&self, gate: LinkGate);

    /// Has an address dialed. If the previous dial has met another cluster there, returns the id of that cluster. No
    /// messages are exchanged with it, and the attempt has a timeout.
    fn other_cluster_at(&self, address: SocketAddr) -> LinkFuture<'_, Option<ClusterId>>;

    /// Sets the peers whose links have other timeouts than those of the preset.
    fn set_timings(&self, timings: BTreeMap<PeerId, LinkTiming>);

    /// Closes the link to a peer that is permanently gone, and forgets the peer until it dials.
    fn forget(&self, peer: &PeerId);

    /// Closes all links, which the other peers see at once, and waits until they have acknowledged it. Messages in
    /// transit may be lost. Afterwards, the link dials no peers and reports no events.
    fn close(&self) -> LinkFuture<'_, ()>;
}

/// The purpose of a message. Each channel has its own limits and queues, so that none blocks another.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Channel {
    /// Membership and shared state.
    Gossip,
    /// Nodes that have just failed.
    Hint,
    /// Requests and responses.
    Query,
    /// Votes and heartbeats.
    Election,
    /// Distribution of the catalog.
    Catalog,
    /// Speed tests between peers.
    Speed,
    /// Active requests and response times of nodes.
    Pace,
}

impl Channel {
    /// All channels, in the order of their numbers on the wire.
    pub const ALL: [Self; 7] = [
        Self::Gossip,
        Self::Hint,
        Self::Query,
        Self::Election,
        Self::Catalog,
        Self::Speed,
        Self::Pace,
    ];
    /// The channels for messages without a response.
    pub(super) const ONE_WAY: [Self; 6] = [
        Self::Gossip,
        Self::Hint,
        Self::Election,
        Self::Catalog,
        Self::Speed,
        Self::Pace,
    ];

    /// Returns the maximum length of a message in bytes, which is checked before decoding.
    pub fn bytes_max(self) -> usize {
        match self {
            Self::Gossip => GOSSIP_BYTES_MAX,
            Self::Hint => HINT_BYTES_MAX,
            Self::Query => QUERY_BYTES_MAX,
            Self::Election => ELECTION_BYTES_MAX,
            Self::Catalog => CATALOG_BYTES_MAX,
            Self::Speed => SPEED_BYTES_MAX,
            Self::Pace => PACE_BYTES_MAX,
        }
    }

    /// Returns the name for metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Gossip => "gossip",
            Self::Hint => "hint",
            Self::Query => "query",
            Self::Election => "election",
            Self::Catalog => "catalog",
            Self::Speed => "speed",
            Self::Pace => "pace",
        }
    }

    /// Returns the timeout for writing or reading a message. A late message is worthless because a newer one replaces
    /// it, but a catalog is worth waiting for.
    pub(super) fn timeout(self) -> Duration {
        match self {
            Self::Gossip | Self::Hint | Self::Election | Self::Speed | Self::Pace => Duration::from_millis(500),
            Self::Query | Self::Catalog => Duration::from_secs(10),
        }
    }

    /// Returns the number of the channel, which never changes: the first byte of a stream. 0 is a ping.
    pub(super) fn number(self) -> u8 {
        self as u8 + 1
    }

    pub(super) fn from_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|channel| channel.number() == number)
    }
}

/// The receiver of a message.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum MessageTarget {
    /// The peer at this address, which may be a seed or known from gossip.
    Address(SocketAddr),
    /// The same, but without a link the address is dialed only once, because dials cost traffic.
    AddressDialedOnce(SocketAddr),
    /// A peer that was linked before.
    Peer(PeerId),
}

/// A received message.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ReceivedMessage {
    /// Id of the sender, verified with its certificate.
    pub from: PeerId,
    /// Address at which the sender can be dialed.
    pub address: SocketAddr,
    /// Channel on which the message was sent.
    pub channel: Channel,
    /// The message, at most [`Channel::bytes_max`] long.
    pub bytes: Bytes,
}

/// A request of another peer.
#[derive(Debug)]
pub struct PeerRequest {
    /// Id of the peer that sent the request.
    pub from: PeerId,
    /// The encoded request.
    pub bytes: Bytes,
    /// Sends the response to the requesting peer.
    pub reply: ResponseSender,
}

/// Sends the response to a request. If it is dropped without a response, the sender of the request is notified at once.
#[derive(Debug)]
pub struct ResponseSender(oneshot::Sender<Bytes>);

impl ResponseSender {
    /// Sends the response, if the sender of the request still waits.
    pub fn send(self, bytes: Bytes) {
        // The sender of the request may be gone; then nothing needs the response.
        let _ = self.0.send(bytes);
    }
}

/// The reason why a request has no response.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum PeerRequestError {
    /// There is no link to the peer. The request was not sent.
    #[error("there is no link to the peer; try again when it is connected, or use another peer")]
    NotLinked,
    /// The request is too long and was not sent, or the response is too long and was dropped.
    #[error("the request or its response has more than {QUERY_BYTES_MAX} bytes")]
    TooLong,
    /// There was no response in time. The request may have been executed.
    #[error("the peer did not respond in time; the request may have been executed")]
    TimedOut,
    /// The link was lost. The request may have been executed.
    #[error("the link was lost before the response; the request may have been executed")]
    Lost,
    /// The peer is overloaded or not ready for requests. The request was not executed.
    #[error("the peer accepts no requests at the moment; try again later, or use another peer")]
    NotTaken,
}

/// Queues of received messages. If a queue is full, further messages are dropped and counted.
#[derive(Debug)]
pub struct Inboxes {
    /// Messages on [`Channel::Gossip`].
    pub gossip: mpsc::Receiver<ReceivedMessage>,
    /// Messages on [`Channel::Hint`].
    pub hint: mpsc::Receiver<ReceivedMessage>,
    /// Requests on [`Channel::Query`].
    pub query: mpsc::Receiver<PeerRequest>,
    /// Messages on [`Channel::Election`].
    pub election: mpsc::Receiver<ReceivedMessage>,
    /// Messages on [`Channel::Catalog`].
    pub catalog: mpsc::Receiver<ReceivedMessage>,
    /// Messages on [`Channel::Speed`].
    pub speed: mpsc::Receiver<ReceivedMessage>,
    /// Messages on [`Channel::Pace`].
    pub pace: mpsc::Receiver<ReceivedMessage>,
}

impl Inboxes {
    /// Returns the queues of a peer without a link, in which nothing arrives.
    pub fn closed() -> Self {
        InboxSenders::new().1
    }
}

/// The sending ends of the [`Inboxes`].
#[derive(Debug)]
pub(super) struct InboxSenders {
    one_way: [mpsc::Sender<ReceivedMessage>; Channel::ONE_WAY.len()],
    query: mpsc::Sender<PeerRequest>,
}

impl InboxSenders {
    pub(super) fn new() -> (Self, Inboxes) {
        let (gossip_in, gossip) = mpsc::channel(INBOX_MESSAGES_MAX);
        let (hint_in, hint) = mpsc::channel(INBOX_MESSAGES_MAX);
        let (query_in, query) = mpsc::channel(INBOX_MESSAGES_MAX);
        let (election_in, election) = mpsc::channel(INBOX_MESSAGES_MAX);
        let (catalog_in, catalog) = mpsc::channel(INBOX_CATALOGS_MAX);
        let (speed_in, speed) = mpsc::channel(INBOX_MESSAGES_MAX);
        let (pace_in, pace) = mpsc::channel(INBOX_MESSAGES_MAX);

        let inbox_senders = Self {
            one_way: [gossip_in, hint_in, election_in, catalog_in, speed_in, pace_in],
            query: query_in,
        };
        let inboxes = Inboxes {
            gossip,
            hint,
            query,
            election,
            catalog,
            speed,
            pace,
        };
        (inbox_senders, inboxes)
    }

    /// Adds a message to its inbox. Returns false if it was dropped, because the inbox is full or closed.
    pub(super) fn deliver_message(&self, message: ReceivedMessage) -> bool {
        let Some(position) = Channel::ONE_WAY.iter().position(|channel| *channel == message.channel) else {
            return false;
        };
        self.one_way[position].try_send(message).is_ok()
    }

    /// Adds a request to its inbox and returns the channel for the response; `None` if the request was dropped.
    pub(super) fn deliver_request(&self, from: PeerId, bytes: Bytes) -> Option<oneshot::Receiver<Bytes>> {
        let (sender, response) = oneshot::channel();
        self.query
            .try_send(PeerRequest {
                from,
                bytes,
                reply: ResponseSender(sender),
            })
            .ok()?;
        Some(response)
    }
}

/// The identity that a peer claims.
#[derive(Clone, Debug)]
pub struct PeerIdentity {
    /// Name of its cluster.
    pub cluster: ClusterName,
    /// Id of the peer.
    pub id: PeerId,
    /// Region of the peer.
    pub region: RegionName,
    /// Incarnation of the peer, which increases with every start.
    pub incarnation: u64,
}

impl PeerIdentity {
    /// Returns the hello of this peer with the given address, before the cluster has an id.
    pub(super) fn hello(&self, advertised: AdvertisedAddress) -> Hello {
        let Self {
            cluster,
            id,
            region,
            incarnation,
        } = self.clone();
        Hello {
            cluster,
            id,
            region,
            incarnation,
            advertised,
            cluster_id: None,
            software: SoftwareVersion::own(),
        }
    }
}

/// Settings of the links of a peer.
#[derive(Clone, Debug)]
pub struct LinkSettings {
    /// Identity of this peer.
    pub own: PeerIdentity,
    /// UDP address to listen on.
    pub listen: SocketAddr,
    /// Address at which other peers dial this one; `None`: the listening address.
    pub advertise: Option<SocketAddr>,
    /// Source of the certificates, which decides which peers are accepted.
    pub trust: TrustSource,
    /// Timeouts for silent links.
    pub timing: LinkTiming,
    /// Supported protocol versions.
    pub protocols: Protocols,
}

/// Maximum number of received catalogs in the inbox: they are large, and only the newest counts.
const INBOX_CATALOGS_MAX: usize = 4;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn channel_numbers_never_change() {
        for (at, channel) in Channel::ALL.into_iter().enumerate() {
            assert_eq!(usize::from(channel.number()), at + 1);
            assert_eq!(Channel::from_number(channel.number()), Some(channel));
        }
        assert_eq!(Channel::from_number(0), None, "0 is a ping");
        assert_eq!(Channel::from_number(8), None);
    }
}
