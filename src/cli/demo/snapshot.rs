//! The state of the demo at one moment: what runs, and what the running peers agree on.

use evenkeel_core::model::{AdminState, PeerId, PeerState, ServerId, Verdict};

use super::PEERS;
use super::peer::DemoPeer;
use super::region::DemoRegion;
use crate::Peer;
use crate::peer::Handles;

/// The state of all regions at one moment.
#[derive(Clone, Debug)]
pub(super) struct DemoSnapshot {
    /// The running peer that all running peers name as the leader.
    pub(super) leader: Option<PeerId>,
    pub(super) regions: Vec<RegionSnapshot>,
}

/// The state of a region. An optional value is `None` while the running peers disagree about it.
#[derive(Clone, Debug)]
pub(super) struct RegionSnapshot {
    pub(super) name: &'static str,
    pub(super) peer: PeerId,
    pub(super) is_peer_running: bool,
    /// True if the running peers see the peer alive, false if they see it dead.
    pub(super) is_peer_alive: Option<bool>,
    pub(super) has_running_server: bool,
    pub(super) has_killed_server: bool,
    /// True if the cluster counts a server as down, because the node has failed on it.
    pub(super) has_down_server: Option<bool>,
    pub(super) node: &'static str,
    pub(super) placement: Option<NodePlacement>,
    /// Measured speed of the node on its current server, from any running peer.
    pub(super) download_mbps: Option<f64>,
    /// Percentage of its traffic that the region gets: 100 without a shift.
    pub(super) traffic_percent: Option<u8>,
}

/// The server of a node, and the state of the node on that server.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct NodePlacement {
    pub(super) server: ServerId,
    pub(super) is_server_running: bool,
    pub(super) verdict: Verdict,
    pub(super) is_enabled: bool,
}

impl DemoSnapshot {
    /// Reads the state of all running peers.
    pub(super) fn take(peers: &[DemoPeer], regions: &[DemoRegion]) -> Self {
        let observers: Vec<&Handles> = peers.iter().filter_map(DemoPeer::running).map(Peer::handles).collect();
        let leader = agreed(&observers, &|observer| observer.state().leader().cloned());

        let regions = regions.iter().zip(peers).map(|(region, peer)| RegionSnapshot {
            name: region.name,
            peer: peer.id().clone(),
            is_peer_running: peer.running().is_some(),
            is_peer_alive: agreed(&observers, &|observer| sees_alive(observer, peer.id())),
            has_running_server: region.has_running_server(),
            has_killed_server: region.has_killed_server(),
            has_down_server: agreed(&observers, &|observer| has_down_server(observer, region)),
            node: region.node,
            placement: agreed(&observers, &|observer| find_placement(observer, region)),
            download_mbps: observers.iter().find_map(|observer| find_speed(observer, region)),
            traffic_percent: agreed(&observers, &|observer| Some(traffic_percent(observer, region))),
        });
        Self {
            leader: leader.filter(|leader| observers.iter().any(|observer| observer.id == *leader)),
            regions: regions.collect(),
        }
    }

    pub(super) fn running_peers(&self) -> usize {
        self.regions.iter().filter(|region| region.is_peer_running).count()
    }

    /// Returns true if enough peers run to elect a leader.
    pub(super) fn has_quorum(&self) -> bool {
        self.running_peers() * 2 > usize::from(PEERS)
    }

    /// Returns the names of the regions whose node is up.
    pub(super) fn regions_up(&self) -> Vec<&'static str> {
        let regions = self.regions.iter().filter(|region| region.is_node_up());
        regions.map(|region| region.name).collect()
    }
}

impl RegionSnapshot {
    /// Returns true if the server of the node runs, and all running peers know that.
    pub(super) fn is_node_up(&self) -> bool {
        self.placement
            .as_ref()
            .is_some_and(|node| node.is_server_running && matches!(node.verdict, Verdict::Up | Verdict::Degraded))
    }

    /// Returns true if all running peers see the node down.
    pub(super) fn is_node_down(&self) -> bool {
        self.placement
            .as_ref()
            .is_some_and(|node| node.verdict == Verdict::Down)
    }
}

/// Returns the value that `read` gives for each observer, if it is the same for all.
fn agreed<T: PartialEq>(observers: &[&Handles], read: &dyn Fn(&Handles) -> Option<T>) -> Option<T> {
    let (first, others) = observers.split_first()?;
    let value = read(first)?;
    let is_shared = others.iter().all(|other| read(other).as_ref() == Some(&value));
    is_shared.then_some(value)
}

/// Returns true if the observer sees a peer alive; `None` while it suspects the peer.
fn sees_alive(observer: &Handles, peer: &PeerId) -> Option<bool> {
    if observer.id == *peer {
        return Some(true);
    }

    let state = observer.state();
    match state.peers.iter().find(|row| row.id == *peer).map(|row| row.state) {
        Some(PeerState::Alive) => Some(true),
        Some(PeerState::Suspect) => None,
        Some(PeerState::Dead | PeerState::Refused) | None => Some(false),
    }
}

/// Returns the node of a region as one peer sees it; `None` if a user has taken it off the servers of the demo.
pub(super) fn find_placement(observer: &Handles, region: &DemoRegion) -> Option<NodePlacement> {
    let view = observer.view.load();
    let node = view
        .pools()
        .flat_map(|pool| &pool.nodes)
        .find(|node| node.settings().id.as_str() == region.node)?;
    let id = node.settings().server.clone()?;
    let server = region.servers.iter().find(|server| server.name() == id.as_str())?;

    Some(NodePlacement {
        server: id,
        is_server_running: server.is_running(),
        verdict: node.state.verdict,
        is_enabled: node.settings().admin == AdminState::Enabled,
    })
}

fn traffic_percent(observer: &Handles, region: &DemoRegion) -> u8 {
    let state = observer.state();
    let shift = state
        .applied
        .managed()
        .and_then(|managed| managed.shifts.get(region.name));
    shift.map_or(100, |shift| shift.stays_percent)
}

fn has_down_server(observer: &Handles, region: &DemoRegion) -> Option<bool> {
    let state = observer.state();
    let managed = state.applied.managed()?;
    let mut servers = region
        .servers
        .iter()
        .filter_map(|server| server.name().parse::<ServerId>().ok());
    Some(servers.any(|server| managed.server_down_since_ms(&server).is_some()))
}

fn find_speed(observer: &Handles, region: &DemoRegion) -> Option<f64> {
    let state = observer.state();
    let (_, node) = state
        .applied
        .catalog
        .nodes()
        .find(|(_, node)| node.id.as_str() == region.node)?;
    let (_, speed) = state.speed_of(node)?;
    speed.download_mbps
}
