//! Pools and their nodes, as users write them.

use std::collections::BTreeMap;
use std::num::{NonZeroU16, NonZeroU32};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize, Serializer};

use super::address::NodeAddress;
use super::alert::AlertPolicy;
use super::check::{Check, CheckKind, Checks};
use super::failover::FailoverPolicy;
use super::id::{CheckName, NodeId, PoolName, RegionName, ServerId, TlsName};
use super::region::RegionStrategy;
use super::scaling::Scaling;
use super::slot::Revision;
use super::speed_testing::SpeedTestSettings;
use super::sticky::Sticky;
use super::strategy::{HashKey, Strategy};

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

/// A node: one endpoint of a pool.
#[derive(Clone, Debug, PartialEq)]
pub struct Node {
    /// Id of the node, unique in the cluster.
    pub id: NodeId,
    /// Address on which the node listens.
    pub address: NodeAddress,
    /// Region of the node; `None`: each peer treats the node as one of its own region.
    pub region: Option<RegionName>,
    /// Region that users want, if the cluster has put the node on a server that is in another region now.
    pub wanted_region: Option<RegionName>,
    /// Server on which the node runs; `None`: unknown.
    pub server: Option<ServerId>,
    /// Lifecycle state.
    pub run: RunState,
    /// Share of traffic relative to the other nodes.
    pub weight: Weight,
    /// Makes this a backup node. It is used only while no other node of the pool is usable.
    pub backup: bool,
    /// Maximum number of concurrent requests or connections from each peer.
    pub max_connections: NonZeroU32,
    /// Port for the first health check of the pool; `None`: the port in the settings of the check.
    pub check_port: Option<NonZeroU16>,
    /// Administrative state, set by an operator.
    pub admin: AdminState,
    /// Labels from the settings.
    pub labels: Arc<BTreeMap<Arc<str>, Arc<str>>>,
}

impl Node {
    /// Default for the maximum number of concurrent requests or connections of a node from each peer.
    pub const MAX_CONNECTIONS_DEFAULT: NonZeroU32 = NonZeroU32::new(1_024).unwrap();

    /// Creates a node with default settings.
    pub fn new(id: NodeId, address: NodeAddress) -> Self {
        Self {
            id,
            address,
            region: None,
            wanted_region: None,
            server: None,
            run: RunState::default(),
            weight: Weight::DEFAULT,
            backup: false,
            max_connections: Self::MAX_CONNECTIONS_DEFAULT,
            check_port: None,
            admin: AdminState::Enabled,
            labels: Arc::default(),
        }
    }

    /// Returns the region in which the node has to run; `None`: that of each peer.
    pub fn target_region(&self) -> Option<&RegionName> {
        self.wanted_region.as_ref().or(self.region.as_ref())
    }
}

/// The source of the `Host` header in requests to nodes.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum HostHeaderSource {
    /// The host that the client sent.
    #[default]
    Client,
    /// The host of the node's address.
    Node,
}

/// The behavior of a pool without usable nodes.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum PanicMode {
    /// Nodes with problems are tried, and finally those that are down, because one may still respond.
    #[default]
    Open,
    /// Only usable nodes and backup nodes are tried. Without any, the response is 503.
    Closed,
}

/// The setting for the peers that check a node: a few or all.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum ObserverPolicy {
    /// A few peers, so that more peers do not cause more checks.
    #[default]
    Divided,
    /// Every peer, for networks in which peers reach nodes on different paths. This causes peers × nodes checks in each
    /// interval.
    Everywhere,
}

/// A pool: a named group of nodes that serve the same thing.
#[derive(Clone, Debug, PartialEq)]
pub struct Pool {
    /// Name of the pool, unique in the catalog.
    pub name: PoolName,
    /// Strategy that selects a node.
    pub strategy: Strategy,
    /// Other strategies for some regions. Strategies based on a hash are not allowed here.
    pub strategies: BTreeMap<RegionName, Strategy>,
    /// Strategy that selects a region before a node is selected.
    pub region_strategy: RegionStrategy,
    /// Part of a request that the strategy `consistent_hash` uses.
    pub hash: HashKey,
    /// Session persistence; `None`: the strategy selects a node for each request.
    pub sticky: Option<Sticky>,
    /// Other parts of a request that identify its session. If a request lacks the one in `sticky`, the first of these
    /// that it has is used.
    pub sticky_fallback: Vec<HashKey>,
    /// Makes `health_score` select the best node instead of the better of two random nodes.
    pub exact: bool,
    /// Health checks of the nodes.
    pub checks: Checks,
    /// Peers that check the nodes.
    pub observe: ObserverPolicy,
    /// Source of the `Host` header in requests to nodes.
    pub host_sent: HostHeaderSource,
    /// TLS profile for connections to the nodes; `None`: TLS depends on the address of each node, with the CA
    /// certificates of the system.
    pub tls: Option<TlsName>,
    /// Behavior without usable nodes.
    pub panic: PanicMode,
    /// Time in which a node that is up again gets from a tenth of its weight to its full weight. Zero disables the slow
    /// start.
    pub slow_start: Duration,
    /// Maximum number of retries of a request, each on another node. A failed connection counts only when no healthy
    /// node is left.
    pub retries: u8,
    /// Timeout for connections to nodes.
    pub connect_timeout: Duration,
    /// Maximum time from the end of a request to the response headers.
    pub response_timeout: Duration,
    /// Retries requests that may be repeated on another node if theirs has stopped responding.
    pub avoid_silent_nodes: bool,
    /// Sends fewer requests to nodes that fail more of them than the others, and none for a while to those that fail
    /// most.
    pub avoid_failing_nodes: bool,
    /// Accepts ambiguous HTTP/1 responses and reads them as nginx 1.22 does. Otherwise, they are rejected.
    pub accept_invalid_responses: bool,
    /// Sends requests to the nodes over HTTP/2, except those that change the protocol.
    pub http2: bool,
    /// Maximum size of a request body in bytes; `None`: any size.
    pub max_body: Option<u64>,
    /// Maximum size of a request body that is read completely before a node is picked, in bytes.
    pub buffer: u64,
    /// Maximum number of requests that wait while every node is full. With 0, no request waits.
    pub queue: u32,
    /// Maximum time that a request waits in the queue.
    pub queue_timeout: Duration,
    /// Time after which connections of readers are closed if their PostgreSQL replica lags too far behind while another
    /// node does not; `None`: they stay open.
    pub cut_lagging_after: Option<Duration>,
    /// Closes long-lived connections to a node as soon as it is down.
    pub cut_when_down: bool,
    /// Settings for moving nodes to other servers; `None`: nodes are not moved automatically.
    pub failover: Option<FailoverPolicy>,
    /// Settings for starting and stopping nodes according to the load; `None`: the pool is not scaled.
    pub scaling: Option<Scaling>,
    /// Settings of regular speed tests; `None`: nodes are only tested on request, and only the latency is measured.
    pub speed_test: Option<SpeedTestSettings>,
    /// Settings of alerts for this pool; `None`: those of the catalog apply.
    pub alerts: Option<Arc<AlertPolicy>>,
    /// The nodes, in the order of the settings.
    pub nodes: Vec<Node>,
}

impl Pool {
    /// Creates a pool with default settings and without nodes.
    pub fn new(name: PoolName) -> Self {
        Self {
            name,
            strategy: Strategy::default(),
            strategies: BTreeMap::new(),
            region_strategy: RegionStrategy::default(),
            hash: HashKey::default(),
            sticky: None,
            sticky_fallback: Vec::new(),
            exact: false,
            checks: Checks::default(),
            observe: ObserverPolicy::default(),
            host_sent: HostHeaderSource::default(),
            tls: None,
            panic: PanicMode::default(),
            slow_start: Duration::from_secs(30),
            retries: 2,
            connect_timeout: Duration::from_secs(3),
            response_timeout: Duration::from_secs(60),
            avoid_silent_nodes: true,
            avoid_failing_nodes: true,
            accept_invalid_responses: false,
            http2: false,
            max_body: None,
            buffer: 1_000_000,
            queue: 1_024,
            queue_timeout: Duration::from_secs(5),
            cut_lagging_after: None,
            cut_when_down: false,
            failover: None,
            scaling: None,
            speed_test: None,
            alerts: None,
            nodes: Vec::new(),
        }
    }
}

impl Pool {
    /// Returns the strategy for selecting a node in this region.
    pub fn strategy_in(&self, region: &RegionName) -> Strategy {
        self.strategies.get(region).copied().unwrap_or(self.strategy)
    }

    /// Returns the health checks of a node. The first one connects to the port to which requests are sent, and is used
    /// to verify the node after traffic has failed. If no critical check connects there, the list begins with an
    /// additional check that only connects, and only after such a failure.
    pub fn checks_of(&self, node: &Node) -> Vec<Arc<Check>> {
        let mut checks: Vec<Arc<Check>> = self.checks.iter().cloned().collect();
        if let (Some(port), Some(first)) = (node.check_port, checks.first_mut()) {
            *first = Arc::new(Check { port: Some(port), ..Check::clone(first) });
        }
        let is_at_the_door = |check: &Arc<Check>| {
            check.critical && check.kind.connects() && check.port.is_none_or(|port| port.get() == node.address.port)
        };
        match checks.iter().position(is_at_the_door) {
            Some(at) => checks[..=at].rotate_right(1),
            None => checks.insert(0, Arc::new(Check { name: connection_check_name(), ..Check::of(CheckKind::None) })),
        }
        let is_for_requests = |check: &&mut Arc<Check>| check.port.is_none_or(|port| port.get() == node.address.port);
        for check in checks.iter_mut().filter(|_| self.http2).filter(is_for_requests) {
            Arc::make_mut(check).http2 = true;
        }
        checks
    }
}

/// Returns the name of the additional health check in [`Pool::checks_of`].
fn connection_check_name() -> CheckName {
    "connection".parse().expect("a legal name")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_check_connects_to_the_address_for_requests() {
        let check = |name: &str, port, critical| Check {
            name: name.parse().unwrap(),
            port: NonZeroU16::new(port),
            critical,
            ..Check::default()
        };
        let names = |checks: Vec<Check>, check_port| {
            let pool = Pool { checks: Checks::new(checks).unwrap(), ..Pool::new("web".parse().unwrap()) };
            let node = Node::new("web-1".parse().unwrap(), "10.0.0.1:80".parse().unwrap());
            let checks = pool.checks_of(&Node { check_port: NonZeroU16::new(check_port), ..node });
            checks.iter().map(|check| check.name.to_string()).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(names(vec![check("a", 0, true)], 0), "a");
        assert_eq!(names(vec![check("a", 9_000, true), check("b", 0, false), check("c", 80, true)], 0), "c a b");
        assert_eq!(names(vec![check("a", 9_000, true), check("b", 0, false)], 0), "connection a b");
        assert_eq!(names(vec![check("a", 0, true)], 9_000), "connection a");
        assert_eq!(names(vec![check("a", 9_000, true)], 80), "a");
    }
}
