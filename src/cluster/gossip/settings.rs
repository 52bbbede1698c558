//! Gossip settings.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use evenkeel_core::model::bounds::GOSSIP_BYTES_PER_SECOND_MAX;
use evenkeel_core::model::{ClusterName, PeerId, Preset, RegionName};

use super::description::PeerSetup;

/// Time between two rounds with the preset `wan`, and toward quiet peers.
pub(super) const WAN_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of other peers in a small cluster, in which almost every pair has an exchange in each round.
pub(super) const SMALL_CLUSTER_OTHERS_MAX: usize = 4;

/// Gossip settings of a peer.
#[derive(Clone, Debug)]
pub struct GossipSettings {
    /// Name of the cluster that this peer belongs to.
    pub cluster: ClusterName,
    /// Id of this peer.
    pub id: PeerId,
    /// Region of this peer.
    pub region: RegionName,
    /// Address on which other peers reach this one.
    pub advertise: SocketAddr,
    /// Address on which the API listens, for display.
    pub api: String,
    /// Addresses at which clients reach this peer, for DNS answers; empty: answers do not name it.
    pub public_addresses: Vec<IpAddr>,
    /// The settings that matter to other peers.
    pub setup: PeerSetup,
    /// Addresses of the peers to contact first.
    pub seeds: Vec<Seed>,
    /// Interval, failure detection and traffic limit.
    pub timing: GossipTiming,
}

/// Address of a peer to contact first.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Seed {
    /// An IP address and a port.
    Address(SocketAddr),
    /// A host name and a port. The name is looked up again until it resolves, and when its addresses may have changed.
    Name(String, u16),
}

impl fmt::Display for Seed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(address) => address.fmt(f),
            Self::Name(name, port) => write!(f, "{name}:{port}"),
        }
    }
}

/// Interval, failure detection and traffic limit of gossip.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct GossipTiming {
    /// Time between two rounds. At phi 8, all peers have detected a dead peer after six to nine rounds, and after
    /// twelve in a cluster of 20 to 100 peers, which begin only every second exchange.
    pub interval: Duration,
    /// The phi threshold: how many times its usual interval a peer may be silent, in the exponential model of phi.
    /// Healthy clusters of up to 100 peers never exceeded 5.3.
    pub phi: f64,
    /// Time for which a dead peer stays in the state. It stays in the digests for half of this time.
    pub grace: Duration,
    /// Maximum bytes per second of exchanges and responses. Above it, this peer begins no new exchanges.
    pub bytes_per_second: u32,
}

impl GossipTiming {
    /// Returns the values of a preset.
    pub fn from_preset(preset: Preset) -> Self {
        let (interval, phi) = match preset {
            Preset::Local => (Duration::from_millis(50), 8.0),
            Preset::Lan => (Duration::from_millis(100), 8.0),
            Preset::Wan => (WAN_INTERVAL, 8.0),
        };
        Self {
            interval,
            phi,
            // Each restart leaves the id of the previous process in the digests of all peers. After a longer partition,
            // a cluster is reunited by its seeds, not by dead peers in the state.
            grace: Duration::from_secs(120),
            bytes_per_second: GOSSIP_BYTES_PER_SECOND_MAX,
        }
    }

    /// Returns the time until a dead peer is detected. Phi is the silence divided by its usual length, which is at most
    /// the interval in a cluster of up to 8 peers, and half as much again in a large one.
    pub fn detection_time(&self) -> Duration {
        self.interval.mul_f64(self.phi)
    }

    /// Returns the longest pause between two heartbeats that is a sample for phi. A longer pause is an outage, in which
    /// the peer would have been declared dead. The pauses of quiet peers must count, or chitchat would forget them.
    pub fn phi_sample_max(&self) -> Duration {
        self.detection_time().max(WAN_INTERVAL * 3 / 2)
    }

    /// Returns the maximum time for which gossip keeps a silent peer: the time until phi detects it if all samples have
    /// the maximum length, and then the grace period.
    pub fn retention_max(&self) -> Duration {
        self.grace + self.phi_sample_max().mul_f64(self.phi) + self.interval
    }
}
