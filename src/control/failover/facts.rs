//! Facts about the cluster on which a leader bases its decisions.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Instant;

use evenkeel_cluster::catalog::ManagedState;
use evenkeel_core::model::{
    AdminState, Catalog, DriverName, Node, NodeAddress, NodeId, PeerId, PlanKind, Pool, PoolName, RegionName, RunState,
    Scaling, Term, Verdict,
};
use evenkeel_core::report::Traffic;
use evenkeel_driver::ContainerAddresses;

/// Numbers of requests and new connections by pool and region of the nodes.
pub type RequestCounts = BTreeMap<PoolName, BTreeMap<RegionName, u64>>;

/// A snapshot of all facts about the cluster on which the leader bases its decisions.
#[derive(Clone, Debug)]
pub struct Facts<'a> {
    /// Region of nodes without a region of their own. It does not depend on the leader.
    pub home: &'a RegionName,
    /// Regions of all live peers.
    pub peer_regions: BTreeSet<&'a RegionName>,
    /// Term in which this peer is the leader.
    pub term: Term,
    /// Revision of the catalog on which the facts are based.
    pub revision: u64,
    /// The catalog: the desired state, with the changes that the cluster has made itself.
    pub catalog: &'a Catalog,
    /// State that the cluster manages itself: plans, shifts, drills, started nodes.
    pub managed: &'a ManagedState,
    /// Nodes of pools that have failover, scaling, or a plan in progress.
    pub nodes: BTreeMap<NodeId, NodeFacts>,
    /// Regions that have nodes.
    pub regions: BTreeMap<RegionName, RegionFacts>,
    /// Requests and new connections to the nodes of scaled pools by pool and region, from all peers, each counted since
    /// this peer got its first report. A pool without an entry is not known yet.
    pub requests: RequestCounts,
    /// Live peers with a recent report.
    pub executors: BTreeMap<PeerId, ExecutorFacts>,
    /// Addresses of the nodes' containers, each with the peer whose driver runs the container.
    pub locations: BTreeMap<NodeId, Vec<(PeerId, ContainerAddresses)>>,
    /// True if the state of every node was determined since this peer started. Before that, no node is known to be
    /// down.
    pub is_checked: bool,
    /// Current time in milliseconds since 1970. Times that outlast a leader are measured by the clocks of all
    /// leaders.
    pub wall_now_ms: u64,
}

impl<'a> Facts<'a> {
    /// Returns the region of a node.
    pub fn region_of<'n>(&'n self, node: &'n Node) -> &'n RegionName {
        node.region.as_ref().unwrap_or(self.home)
    }

    /// Returns whether the settings have a server for a pool in a region.
    pub(super) fn has_server_in(&self, pool: &Pool, region: &RegionName) -> bool {
        self.catalog
            .servers()
            .iter()
            .any(|server| server.region == *region && server.admits(&pool.name))
    }

    /// Returns the region in which a node has to run. Its server may be in another one now.
    pub(super) fn target_region_of<'n>(&'n self, node: &'n Node) -> &'n RegionName {
        node.target_region().unwrap_or(self.home)
    }

    /// Returns whether scaling has started a node at a peer that is retired, and still responds.
    pub(super) fn runs_at_retired_peer(&self, id: &NodeId) -> bool {
        let Some(started) = self.managed.started.get(id) else {
            return false;
        };
        let (_, peer) = self.managed.locate_started_node(id, started);
        self.executors.get(peer).is_some_and(|executor| executor.is_retired)
    }

    /// Returns a node and its pool.
    pub fn node(&self, id: &NodeId) -> Option<(&'a Pool, &'a Node)> {
        self.catalog.nodes().find(|(_, node)| node.id == *id)
    }
}

/// Facts about a node.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeFacts {
    /// Address to which this peer sends requests for the node.
    pub address: NodeAddress,
    /// State of the node by the votes of all peers.
    pub verdict: Verdict,
    /// True if the node can get new requests.
    pub is_usable: bool,
    /// True if the node has an address. It has none while its name does not resolve, and after its container has
    /// ended.
    pub has_address: bool,
    /// Number of active requests and connections to the node, over all peers.
    pub connections: u32,
    /// CPU usage in percent of the available processors.
    pub cpu_percent: Option<f64>,
    /// Memory usage in millions of bytes.
    pub memory_mb: Option<f64>,
    /// True if the node is an exit: a proxy through which clients reach the internet.
    pub is_exit: bool,
    /// Health score of the node; `None` if only latency and connections are known.
    pub score: Option<f64>,
    /// Result of the test whether endpoints are reachable through the node; `None`: not tested.
    pub reaches_endpoints: Option<bool>,
    /// Reason why the node is down as text, such as the result of the last health check. Empty if it is not down.
    pub down_because: String,
}

impl NodeFacts {
    /// Creates the facts of a node of which only the address is known.
    pub fn from_address(address: NodeAddress) -> Self {
        Self {
            address,
            verdict: Verdict::Unknown,
            is_usable: false,
            has_address: true,
            connections: 0,
            cpu_percent: None,
            memory_mb: None,
            is_exit: false,
            score: None,
            reaches_endpoints: None,
            down_because: String::new(),
        }
    }

    /// Returns whether the verdict of the cluster allows requests.
    pub fn is_up(&self) -> bool {
        matches!(self.verdict, Verdict::Up | Verdict::Degraded)
    }
}

/// Facts about a region.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct RegionFacts {
    /// Number of nodes in the region, without backup nodes and those that an operator has taken out.
    pub nodes: u32,
    /// Number of these nodes that can be used.
    pub usable: u32,
    /// Traffic of all peers to the region, each counted since this leader got the first report of the peer.
    pub traffic: Traffic,
}

impl RegionFacts {
    /// Adds a node to the counts of its region. Nodes that an operator has taken out, and nodes that are starting, do
    /// not count. Nodes that are being moved do, because the cluster drains them itself.
    pub fn count_node(&mut self, node: &Node, is_usable: bool, managed: &ManagedState) {
        let is_moved = || {
            managed
                .plans
                .values()
                .any(|plan| plan.node == node.id && plan.kind == PlanKind::Move)
        };
        if node.backup || node.run == RunState::Starting || (node.admin != AdminState::Enabled && !is_moved()) {
            return;
        }
        self.nodes += 1;
        self.usable += u32::from(is_usable);
    }
}

/// A peer that can carry out plans.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ExecutorFacts {
    /// True if the peer is the leader itself.
    pub is_leader: bool,
    /// True if the peer is retired. It then starts no nodes, and its own are the first to stop.
    pub is_retired: bool,
    /// Region of the peer that has the drivers.
    pub region: RegionName,
    /// The period up to its last report in which the peer has seen that region healthy without a break.
    pub region_healthy: Option<Range<Instant>>,
    /// Working drivers of the peer, each with the nodes that it runs.
    pub drivers: BTreeMap<DriverName, BTreeSet<NodeId>>,
    /// Drivers of the peer that do not work at the moment, each with its error.
    pub failing: BTreeMap<DriverName, String>,
    /// Working drivers of the peer that do not know the addresses of their nodes.
    pub cannot_locate: BTreeSet<DriverName>,
    /// Drivers of the peer that start nodes without a server on its machine, whatever their region is.
    pub ignoring_regions: BTreeSet<DriverName>,
}

impl ExecutorFacts {
    /// Returns whether the settings put this peer in another region than this one. They may not name any region.
    pub(super) fn is_outside(&self, region: &RegionName) -> bool {
        self.region != *region && self.region != RegionName::default()
    }
}

/// Returns the regions in which a pool is scaled.
pub(super) fn scaled_regions(pool: &Pool, scaling: &Scaling, facts: &Facts<'_>) -> Vec<RegionName> {
    if let Some(regions) = &scaling.regions {
        return regions.clone();
    }
    let is_written = |node: &&Node| !facts.managed.started.contains_key(&node.id);
    let mut regions: Vec<RegionName> = pool
        .nodes
        .iter()
        .filter(is_written)
        .map(|node| facts.region_of(node).clone())
        .collect();
    regions.sort_unstable();
    regions.dedup();
    regions
}

/// Returns whether a node counts for the scaling of a region.
pub(super) fn counts_for_scaling(node: &Node, region: &RegionName, facts: &Facts<'_>) -> bool {
    facts.region_of(node) == region && !node.backup
}
