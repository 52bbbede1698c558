//! The state of all links, for the API and for metrics.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use evenkeel_core::model::{ClusterId, PeerId, RegionName};

use super::{Channel, SeenRefusal};
use crate::wire::RejectReason;

/// A snapshot of all links of a peer.
#[derive(Clone, Debug, Default)]
pub struct LinksSnapshot {
    /// All peers that were linked and not forgotten, sorted by id.
    pub peers: Vec<PeerLink>,
    /// Addresses that lead to a linked peer which advertises another one, such as those of seeds behind NAT.
    pub aliases: Vec<(SocketAddr, PeerId)>,
    /// Addresses that are being dialed, and at which nothing has answered the last dial.
    pub silent_addresses: Vec<SocketAddr>,
    /// The ids that two running processes claim.
    pub taken_ids: Vec<TakenId>,
    /// Recent rejections, by reason and address.
    pub refusals: Vec<SeenRefusal>,
    /// Counters of all links since this peer started.
    pub counts: LinkCounts,
    /// Id of this cluster; `None` until this peer knows it.
    pub cluster_id: Option<ClusterId>,
}

/// An id that two running processes claim.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct TakenId {
    /// The id that both have.
    pub id: PeerId,
    /// The address of the process that this peer refuses; `None`: the others refuse this peer.
    pub rival: Option<IpAddr>,
}

/// The link to one peer.
#[derive(Clone, Debug)]
pub struct PeerLink {
    /// Id of the peer at the other end of the link.
    pub id: PeerId,
    /// Region of the peer at the other end of the link.
    pub region: RegionName,
    /// Address at which the peer can be dialed.
    pub address: SocketAddr,
    /// Address of the other end of the current connection, as this peer sees it.
    pub remote: Option<SocketAddr>,
    /// Last known incarnation of the peer.
    pub incarnation: u64,
    /// Name and version of the peer's software.
    pub software: String,
    /// State of the link: up, being dialed, or down.
    pub state: LinkState,
    /// Time of the last change between up and lost.
    pub since: Instant,
    /// Number of dropped messages to this peer.
    pub dropped: u64,
    /// Round-trip time, while the link is up.
    pub rtt: Option<Duration>,
    /// The shortest round-trip time of the current connection. Busy peers and full queues do not change it.
    pub min_rtt: Option<Duration>,
    /// Bytes sent on the current connection, including overhead.
    pub bytes_sent: u64,
    /// Bytes received on the current connection, including overhead.
    pub bytes_received: u64,
    /// Datagrams received on the current connection. While the number increases, the link works, even without messages.
    pub datagrams_received: u64,
    /// Time of the last authenticated packet, while the link is up. Keep-alives renew it at least every two seconds.
    pub heard_at: Option<Instant>,
    /// The reason for which this peer's own last dial of `address` was rejected, by either side. `None` if the link is
    /// up, or if that dial got no response.
    pub dial_refusal: Option<RejectReason>,
}

/// State of a link.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum LinkState {
    /// The link is up.
    Up,
    /// The link is down, and the peer is being dialed.
    Dialing,
    /// The link is down.
    Lost,
}

/// Counters of all links of a peer since it started.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct LinkCounts {
    /// Counters of each channel, in the order of [`Channel::ALL`].
    pub channels: [ChannelCounts; Channel::ALL.len()],
    /// Number of rejections for each reason, in the order of [`RejectReason::ALL`].
    pub refusals: [u64; RejectReason::ALL.len()],
    /// Number of times that this peer dialed another one.
    pub dials: u64,
    /// Number of dials that did not lead to a link.
    pub dials_failed: u64,
    /// Number of times that a link came up.
    pub ups: u64,
    /// Number of lost links, without those closed on shutdown.
    pub losses: u64,
}

impl LinkCounts {
    /// Returns the counters of a channel.
    pub fn of(&self, channel: Channel) -> &ChannelCounts {
        &self.channels[channel as usize]
    }

    /// Returns the number of rejections for a reason.
    pub fn refused(&self, reason: RejectReason) -> u64 {
        self.refusals[reason as usize]
    }
}

/// Counters of one channel.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct ChannelCounts {
    /// Messages passed to the network.
    pub sent: u64,
    /// Bytes of the messages passed to the network.
    pub bytes_sent: u64,
    /// Messages received completely.
    pub received: u64,
    /// Bytes of the messages received completely.
    pub bytes_received: u64,
    /// Messages dropped before they were sent: the outbox was full, or the peer is unknown or did not respond.
    pub dropped: u64,
    /// Messages that were not written or read in time.
    pub late: u64,
    /// Messages, sent or received, that exceed the maximum length of the channel.
    pub oversized: u64,
    /// Messages dropped after they were received, because the inbox was full or closed.
    pub untaken: u64,
}
