//! The view, a snapshot of a peer's routing state: immutable, replaced as a whole, and read by each worker through a
//! cache of its own.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rustc_hash::FxHashMap;

use super::instances::Instances;
use super::node_view::NodeView;
use super::peer_reports::{NearbyObservers, NodePosition, OWN, ObserverSet, Observers};
use super::regions::Regions;
use super::replication_roles::ReplicationRoles;
use super::tiers::Tiers;
use super::verdict::VoteTally;
use crate::balance::PoolActivity;
use crate::model::{
    AdminState, Health, KnownTimelines, Members, Node, NodeHealthReport, NodeId, NodeKey, PeerId, Pool, PoolName,
    RegionName, Route, Verdict,
};
use crate::route::{ClientLists, Table};

/// Snapshot of everything that one peer may send traffic to: pools, nodes, routes, regions and cluster members.
#[derive(Clone, Debug)]
pub struct View {
    pub(super) pools: Vec<Arc<PoolView>>,
    pub(super) index: Arc<ViewIndex>,
    /// Routes, compiled for lookups.
    pub(super) routes: Arc<RouteSet>,
    pub(super) client_lists: Arc<ClientLists>,
    pub(super) regions: Arc<Regions>,
    /// Members of the cluster that are alive, this peer included.
    pub(super) members: Arc<Members>,
    /// Peers that have reported observations, with the state of their reports.
    pub(super) observers: Observers,
    /// Observers whose votes are ignored because they contradict all others.
    pub(super) doubtful: ObserverSet,
    /// Time at which the view changes next without an event.
    pub(super) due: Option<Instant>,
    /// Number of observations and reports that were dropped.
    pub(super) dropped: u64,
    /// Number of times that a drain deadline changed without a new catalog.
    pub(super) deadlines_moved: u64,
    /// Timelines from before the start of this peer, of PostgreSQL servers that have not reported one since.
    pub(super) saved_timelines: KnownTimelines,
}

/// Routes as configured, and the table that is compiled from them.
#[derive(Debug, Default)]
pub(super) struct RouteSet {
    pub(super) written: Vec<Route>,
    pub(super) table: Table,
}

/// Positions of pools and nodes in a view. Views share it until a catalog or a host name changes the nodes.
#[derive(Debug, Default)]
pub(super) struct ViewIndex {
    /// Each request looks up its pool several times. Clients choose no names here, so a fast hash is safe.
    pub(super) pools: FxHashMap<PoolName, usize>,
    /// The nodes of the catalog.
    pub(super) nodes: FxHashMap<NodeId, NodePosition>,
    /// These nodes, the instances behind their host names, and the only addresses of host names.
    pub(super) keys: FxHashMap<NodeKey, NodePosition>,
    /// The pools that have instances behind a host name.
    pub(super) pools_with_instances: Vec<usize>,
}

/// Maximum time that a new leader waits for the first check of every node. Some nodes can never be checked, for example
/// because their name does not resolve or the check's command is missing.
const FIRST_CHECKS_TIMEOUT: Duration = Duration::from_secs(30);

/// Number of nodes that a periodic pass over all nodes visits in a second, in a large catalog.
const NODES_PER_S: usize = 2_500;

/// Largest number of nodes, pools and peers together in a view that counts as small.
const SMALL_VIEW_MAX: usize = 32;

impl View {
    /// Returns true if a pass over all nodes, pools and peers is too short to be worth waking another thread.
    pub fn is_small(&self) -> bool {
        self.index.nodes.len() + self.pools.len() + self.members().iter().count() <= SMALL_VIEW_MAX
    }

    /// Returns the interval for work that visits every node: a second, or up to four with thousands of nodes.
    pub fn pass_interval(&self) -> Duration {
        Duration::from_secs((self.index.nodes.len() / NODES_PER_S).clamp(1, 4) as u64)
    }

    /// Returns whether a peer that has been the leader for `led_for` may act on this view.
    pub fn is_settled(&self, led_for: Duration) -> bool {
        led_for >= FIRST_CHECKS_TIMEOUT || self.is_checked()
    }

    /// Returns whether the address of every node is known and, for nodes with checks, also a first result, from this
    /// peer or from another one. Nodes that are disabled or down need no address.
    pub fn is_checked(&self) -> bool {
        let is_known = |node: &NodeView, is_checked: bool| {
            let is_asked = node.observation.checks_total > 0 || node.state.verdict != Verdict::Unknown;
            node.settings().admin == AdminState::Disabled
                // Its name does not resolve, or no driver locates it. Peers in its region may have found that out.
                || node.observation.vote == Some(Health::Down)
                || node.state.verdict == Verdict::Down
                || !self.members.iter().any(|member| node.settings().is_reached_by(member))
                || (!node.addresses.is_empty() && (is_asked || !is_checked))
        };

        self.pools.iter().all(|pool| {
            let is_checked = pool.settings().checks.are_periodic();
            pool.nodes.iter().all(|node| is_known(node, is_checked))
        })
    }

    /// Returns the members of the cluster that are alive, this peer included.
    pub fn members(&self) -> &Arc<Members> {
        &self.members
    }

    /// Returns the region of a node. The result is the same at every peer.
    pub fn region_of<'v>(&'v self, node: &'v Node) -> &'v RegionName {
        node.region
            .as_ref()
            .unwrap_or_else(|| self.members.default_node_region())
    }

    /// Returns the peers whose votes are ignored because they contradict all others. This peer may be one of them.
    pub fn doubtful(&self) -> Vec<PeerId> {
        let observers = self.doubtful.iter().filter_map(|slot| self.observers.get(slot));
        observers.map(|observer| observer.id.clone()).collect()
    }

    /// Returns the last time at which this peer's health part reported that it runs on schedule. While that time
    /// advances, its observations are worth sending to other peers.
    pub fn own_checks_ran_at(&self) -> Option<Instant> {
        self.observers.get(OWN)?.swept
    }

    /// Returns the number of dropped reports from other peers: about nodes that this catalog does not have, or beyond
    /// the limits on peers and pages.
    pub fn dropped_reports(&self) -> u64 {
        self.dropped
    }

    /// Returns what each live peer reports about a node, this peer included, sorted by peer id.
    pub fn opinions(&self, id: &NodeId) -> Option<Vec<PeerObservation>> {
        self.opinions_on(self.node(id)?.1.key)
    }

    /// Returns what each live peer, this peer included, reports about the node or instance with this key, sorted by
    /// peer id. Returns `None` if the key is unknown.
    pub(super) fn opinions_on(&self, key: NodeKey) -> Option<Vec<PeerObservation>> {
        let place = *self.index.keys.get(&key)?;
        let (pool, node) = self.node_by_key(key)?;
        let near =
            NearbyObservers::new(&self.observers, &self.members).observers_of(node.settings(), pool.settings().observe);

        let opinion_if_member = |slot: usize, report: NodeHealthReport, in_flight: u32| {
            let peer = &self.observers.get(slot)?.id;
            if !self.members.contains(peer) {
                return None;
            }
            Some(PeerObservation {
                peer: peer.clone(),
                heard: report,
                fresh: pool.observers.fresh.contains(slot),
                doubtful: self.doubtful.contains(slot),
                near: near.contains(slot),
                in_flight,
            })
        };

        // A host name may resolve differently at each peer. Reports on the address that this peer uses take precedence
        // over reports on the node as a whole.
        let has_votes_on_address = node.has_votes_on_address(pool.observers.counting.intersection(near));
        let peer_opinions = node.reports.iter().filter_map(|on_node| {
            let slot = on_node.slot;
            let on_address = node.address_reports.iter().find(|stored| stored.slot == slot);
            let report = match on_address {
                Some(on_address) => on_address.report,
                // The reporting peer may have checked another machine, so its vote is left out.
                None if has_votes_on_address => NodeHealthReport {
                    vote: None,
                    ..on_node.report
                },
                None => on_node.report,
            };
            opinion_if_member(slot, report, self.observers.in_flight(slot, place))
        });

        let own_opinion = opinion_if_member(OWN, node.own_report(), node.live.in_flight());
        let mut opinions: Vec<PeerObservation> = own_opinion.into_iter().chain(peer_opinions).collect();
        opinions.sort_unstable_by(|a, b| a.peer.cmp(&b.peer));
        Some(opinions)
    }

    /// Returns the table of routes.
    pub fn routes(&self) -> &Table {
        &self.routes.table
    }

    /// Returns the regions of the catalog.
    pub fn regions(&self) -> &Regions {
        &self.regions
    }

    /// Returns the pool with this name.
    pub fn pool(&self, name: &PoolName) -> Option<&Arc<PoolView>> {
        self.pools.get(*self.index.pools.get(name)?)
    }

    /// Iterates over all pools, in the order of the catalog.
    pub fn pools(&self) -> impl Iterator<Item = &Arc<PoolView>> {
        self.pools.iter()
    }

    /// Returns a node and its pool.
    pub fn node(&self, id: &NodeId) -> Option<(&Arc<PoolView>, &Arc<NodeView>)> {
        let place = self.index.nodes.get(id)?;
        let pool = self.pools.get(place.pool)?;
        Some((pool, pool.nodes.get(place.node)?))
    }

    /// Returns the node, or the instance behind the host name of a node, with this key, and its pool.
    pub fn node_by_key(&self, key: NodeKey) -> Option<(&Arc<PoolView>, &Arc<NodeView>)> {
        let place = self.index.keys.get(&key)?;
        let pool = self.pools.get(place.pool)?;
        Some((pool, pool.instances.with_nodes().get(place.node)?))
    }

    /// Returns whether this view has the server that `node` was in an earlier one. Health checks end when a node is
    /// removed, disabled or moved, and when its host name no longer leads to the server.
    pub fn is_still_checked(&self, node: &NodeView) -> bool {
        self.node_by_key(node.key).is_some_and(|(_, current)| {
            let is_there = current.addresses.iter().any(|address| node.addresses.contains(address));
            is_there && current.state.admin != AdminState::Disabled
        })
    }

    /// Returns the banned clients, and the lists of clients that routes use.
    pub fn client_lists(&self) -> &ClientLists {
        &self.client_lists
    }

    /// Returns the time at which the view changes next without an event; `None` if only events change it.
    pub fn due(&self) -> Option<Instant> {
        self.due
    }
}

/// A pool with its nodes and the data that its strategy prepared.
#[derive(Debug)]
pub struct PoolView {
    /// The [settings](Self::settings), by the name that released programs use.
    pub pool: Arc<Pool>,
    /// Live counters of the pool.
    pub live: Arc<PoolActivity>,
    /// Nodes of the pool, in the order of the catalog.
    pub nodes: Vec<Arc<NodeView>>,
    /// Everything that the requests for these nodes are sent to.
    pub instances: Instances,
    /// Nodes by priority, prepared for picks.
    pub(super) tiers: Tiers,
    /// The same pool without the nodes of regions that traffic is shifted away from. `None` if no traffic is shifted
    /// away, or if no node would be left.
    pub(super) away: Option<Arc<PoolView>>,
    /// Time at which the pool changes next without an event: a slow-start step, the expiry of an old verdict, or the
    /// end of a drain.
    pub(super) due: Option<Instant>,
    /// Observers whose votes the current verdicts are based on.
    pub(super) observers: PoolObservers,
    /// Agreement between the fresh votes on the nodes of this pool.
    pub(super) tally: Arc<VoteTally>,
    /// Replication roles of the nodes, if they are PostgreSQL servers.
    pub(super) roles: Option<Arc<ReplicationRoles>>,
    /// The same pool for clients that only read, if its nodes have roles. `None` in the readers' pool itself.
    pub(super) readers: Option<Arc<PoolView>>,
}

impl PoolView {
    /// Returns the settings of the pool.
    #[inline]
    pub fn settings(&self) -> &Arc<Pool> {
        &self.pool
    }
}

/// Observers whose reports on the nodes of a pool are valid.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct PoolObservers {
    /// Observers that are alive and have recently run their checks.
    pub(super) fresh: ObserverSet,
    /// Fresh observers that are not doubtful: their votes count.
    pub(super) counting: ObserverSet,
}

/// The report of one peer on one node, with the reasons why its vote counts or not.
#[derive(Clone, Debug, PartialEq)]
pub struct PeerObservation {
    /// Peer that made the report.
    pub peer: PeerId,
    /// Content of the report.
    pub heard: NodeHealthReport,
    /// True if the peer is alive and has recently run its checks. Otherwise its vote does not count.
    pub fresh: bool,
    /// True if the peer contradicts all others. Then its votes do not count.
    pub doubtful: bool,
    /// True if the peer is in the node's region, or if no peer is. Votes of other peers do not count. For a Unix
    /// socket, only true for this peer.
    pub near: bool,
    /// Number of requests and connections that the peer has in flight at the node, by its last report.
    pub in_flight: u32,
}

impl PeerObservation {
    /// Returns whether the peer's vote on the node counts.
    pub fn counts(&self) -> bool {
        self.fresh && self.near && !self.doubtful
    }
}
