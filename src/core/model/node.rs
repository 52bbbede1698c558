//! Nodes: their settings in `[[pool.node]]`, and the states that operators and drivers give them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::{NonZeroU16, NonZeroU32};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize, Serializer};

use super::address::{NodeAddress, placeholder_address};
use super::member::Member;
use super::server::LABELS;
use super::term::Revision;
use crate::model::{NodeId, PeerId, RegionName, ServerId};
use crate::settings::{Bool, Custom, Field, SectionReader, SettingType, defaults, inline, integer, section};

/// The share of traffic of a node relative to the other nodes of its pool: 1 to 1000.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct Weight(u16);

impl Weight {
    /// Default weight of a node.
    pub const DEFAULT: Self = Self(1);
    /// Maximum weight of a node.
    pub const MAX: u16 = 1_000;

    /// Creates the weight of a node; `None` outside of 1 to 1000.
    pub fn new(weight: u16) -> Option<Self> {
        (1..=Self::MAX).contains(&weight).then_some(Self(weight))
    }

    /// Returns the weight of the node as a number.
    pub fn get(self) -> u16 {
        self.0
    }
}

/// The administrative state of a node, set by an operator.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
pub enum AdminState {
    /// The node can be used.
    #[default]
    Enabled,
    /// The node gets no new requests and finishes active ones.
    Draining {
        /// Revision of the catalog with which the drain began. A drain that was ended and started again counts as
        /// another one.
        begun: Revision,
        /// Time that active requests may take to finish; then they are aborted. It starts when the first peer applies
        /// the drain. A peer that cannot learn this time from others starts with its own. `None`: no limit.
        timeout: Option<Duration>,
    },
    /// The node is neither used nor checked.
    Disabled,
}

impl AdminState {
    /// Returns the name of the node's administrative state in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Enabled => "enabled",
            Self::Draining { .. } => "draining",
            Self::Disabled => "disabled",
        }
    }
}

impl Serialize for AdminState {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

/// The lifecycle state of a node. Nodes that are not started and stopped by Evenkeel are always running.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum RunState {
    /// The node was started, and has not been up yet.
    Starting,
    /// The node is running.
    #[default]
    Running,
    /// The node finishes its active requests, and is then stopped.
    Stopping,
}

impl RunState {
    /// Returns the name of the node's lifecycle state in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Stopping => "stopping",
        }
    }
}

/// The way in which a node has come into the catalog.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum NodeOrigin {
    /// A user has written the node, or scaling has started it.
    #[default]
    Catalog,
    /// A source has found the node, or it has registered itself.
    Discovered,
    /// Like [`Self::Discovered`], and only this peer can reach the node.
    DiscoveredLocally,
}

/// The peers for which the address of a node leads to it. Only they connect to the node and check it.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub enum NodeScope {
    /// All peers.
    #[default]
    Cluster,
    /// The peers in the region of the node. Without a region, each region has a machine of its own at the address.
    Region,
    /// The peer that has discovered the node.
    Peer(PeerId),
}

impl NodeScope {
    /// Returns whether a peer is in the scope of a node that is in this region.
    pub fn includes(&self, region: Option<&RegionName>, peer: &Member) -> bool {
        match self {
            Self::Cluster => true,
            Self::Region => region.is_none_or(|region| *region == peer.region),
            Self::Peer(id) => *id == peer.id,
        }
    }
}

/// Requests and connections that one peer still has at a draining node.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct DrainProgress {
    /// Number of active requests and connections.
    pub in_flight: u32,
    /// Number of requests and connections that were aborted because the drain took too long.
    pub cut: u64,
}

/// The state of a node's drain at one peer.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct DrainStatus {
    /// Revision of the catalog with which the drain began. It identifies the drain.
    pub begun: Revision,
    /// Time since the drain began, in milliseconds, as far as the peer knows.
    pub passed_ms: u64,
    /// Requests and connections that the peer still has at the node.
    pub left: DrainProgress,
}

const WEIGHT: Custom<Weight> = Custom {
    allowed: || integer::<u16>(1, Weight::MAX.into()).allowed(),
    parse: |content| integer(1, Weight::MAX.into()).parse_value(content).map(Weight),
    show: |weight| weight.0.to_string(),
};

const CONNECTIONS_DEFAULT: NonZeroU32 = NonZeroU32::new(1_024).expect("it is not 0");

section! {
    /// A node: one endpoint of a pool.
    #[derive(Clone, Debug, PartialEq)]
    pub struct Node {
        /// ID of the node, unique in the cluster.
        id: NodeId = NodeId::SETTING.required("web-1").unique(),
        /// Address of the node. With https://, connections use TLS and verify the certificate and its name. A host name
        /// is resolved again when its TTL expires. If it has several addresses, each of them gets its share of the
        /// requests. A Unix socket is on the machine of each peer.
        address: NodeAddress = NodeAddress::SETTING.required("10.0.0.1:8000"),
        /// The `[[server]]` that the node runs on. If the pool has `failover`, the node can be moved from there to
        /// another server of its region.
        server: Option<ServerId> = ServerId::SETTING.optional("none").refers_to(&["server"]),
        /// Region of the node.
        region: Option<RegionName> = RegionName::SETTING.optional("the region of the peer that sends the request"),
        /// Share of traffic relative to the other nodes: a node with weight 2 gets twice as much as one with weight 1.
        weight: Weight = WEIGHT.default_value(Weight::DEFAULT),
        /// Uses the node only if no other node of the pool is usable.
        backup: bool = Bool.default(false),
        /// Maximum number of concurrent requests or connections from all peers together, which divide it by their
        /// demand. Each peer keeps at least one place, and idle connections only while it has more places than workers.
        max_connections_total: Option<NonZeroU32> = integer(1, 1_000_000).optional("unlimited"),
        /// Maximum number of concurrent requests or connections from each peer. More requests wait in the queue of the
        /// pool. With `max_connections_total`, the default is that value. If neither key is set, WebSockets and the
        /// connections of `tcp` and `proxy` listeners do not count against this limit.
        max_connections: NonZeroU32 = integer(1, 1_000_000)
            .derived_default(max_connections_total.flatten().unwrap_or(CONNECTIONS_DEFAULT), "1024")
            .map(move |max| max_connections_total.flatten().map_or(max, |total| max.min(total))),
        /// True if the settings name `max_connections`, even with its default value.
        is_max_connections_set: bool = inline(|s| Some(s.is_set("max_connections"))),
        /// Port for the first health check of the pool, if each node has a different one.
        check_port: Option<NonZeroU16> = integer(1, 65_535).optional("the `port` of the check"),
        /// Labels of your choice, shown by the API.
        labels: Arc<BTreeMap<Arc<str>, Arc<str>>> = LABELS.default_empty().map(Arc::new),
        /// Region that users want, if the cluster has put the node on a server that is in another region now.
        wanted_region: Option<RegionName> = Field::fixed(None),
        /// Lifecycle state.
        run: RunState = Field::fixed(RunState::default()),
        /// Administrative state, set by an operator.
        admin: AdminState = Field::fixed(AdminState::Enabled),
        /// Origin of the node: the catalog or discovery.
        origin: NodeOrigin = Field::fixed(NodeOrigin::Catalog),
        /// The peers that connect to the node.
        scope: NodeScope = Field::fixed(NodeScope::Cluster),
        /// True if this peer is not one of them, so that its connections to the node lead through another peer.
        is_carried: bool = Field::fixed(false),
        /// True if the program of an embedded peer has registered the node.
        is_service: bool = Field::fixed(false),
    }
    check: Self::check
}

impl Node {
    /// Creates a node with default settings.
    pub fn new(id: NodeId, address: NodeAddress) -> Self {
        Self {
            id,
            address,
            ..defaults(Self::read)
        }
    }

    fn check(&self, s: &mut SectionReader<'_>) {
        if self.server.is_some() && self.address.port == 0 {
            let why = "a Unix socket or a service with SRV records has no server of its own";
            s.error(
                "server",
                why,
                "remove \"server\", or write the address of a single machine",
            );
        }
    }

    /// Returns true if relays count against `max_connections`: upgraded connections, and those of `tcp` and `proxy`
    /// listeners. Only a limit that somebody has chosen applies to them, because most are idle and last for hours.
    pub fn limits_relays(&self) -> bool {
        self.is_max_connections_set
            || self.max_connections != CONNECTIONS_DEFAULT
            || self.max_connections_total.is_some()
    }

    /// Returns true if other peers cannot reach this node. Behind a Unix socket, each has a program of its own.
    pub fn is_local(&self) -> bool {
        self.origin == NodeOrigin::DiscoveredLocally || self.address.host.socket_path().is_some() && !self.is_carried
    }

    /// Returns whether a peer connects to the node by itself.
    pub fn is_reached_by(&self, peer: &Member) -> bool {
        self.scope.includes(self.region.as_ref(), peer)
    }

    /// Returns the address of the node for this peer; `None`: its host name has to be resolved. The address of a
    /// carried node may belong to another machine here, so this is one that leads nowhere.
    pub fn fixed_address(&self) -> Option<SocketAddr> {
        if self.is_carried {
            Some(placeholder_address(self.id.as_str()))
        } else {
            self.address.literal()
        }
    }

    /// Returns whether [`Self::fixed_address`] leads nowhere, and is not for people or DNS answers.
    pub fn has_placeholder_address(&self) -> bool {
        self.is_carried || self.address.host.socket_path().is_some()
    }

    /// Returns whether this peer reaches another node with the same id at the same place, so that its results stay.
    pub fn is_at_same_place(&self, other: &Self) -> bool {
        self.address == other.address && self.is_carried == other.is_carried
    }

    /// Returns the region in which the node has to run; `None`: that of each peer.
    pub fn target_region(&self) -> Option<&RegionName> {
        self.wanted_region.as_ref().or(self.region.as_ref())
    }
}
