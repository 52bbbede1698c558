//! The peers and servers of the demo, which keys kill and start. Nothing here tells the cluster how to react.

use std::net::SocketAddr;
use std::path::Path;

use evenkeel_cluster::gossip::Seed;
use evenkeel_control::speed_test::{PeerSelection, SpeedTestJob};
use evenkeel_core::model::NodeId;
use evenkeel_core::sys;
use tokio::sync::mpsc;

use super::outcome::Disturbance;
use super::peer::DemoPeer;
use super::region::{DemoRegion, start_regions};
use super::server::SLOW_TIMES;
use super::snapshot::{DemoSnapshot, find_placement};
use super::{PEERS, start_error};
use crate::Peer;
use crate::api::client::error::CliError;

/// All that runs in the demo. A peer and its region have the same index.
pub(super) struct DemoCluster {
    pub(super) peers: Vec<DemoPeer>,
    pub(super) regions: Vec<DemoRegion>,
}

/// The immediate effect of a key.
pub(super) struct KeyEffect {
    pub(super) line: String,
    /// `None`: the peers have nothing to agree on.
    pub(super) disturbance: Option<Disturbance>,
}

impl KeyEffect {
    fn new(line: String, disturbance: Disturbance) -> Self {
        Self {
            line,
            disturbance: Some(disturbance),
        }
    }

    fn unchanged(line: &str) -> Self {
        Self {
            line: line.to_owned(),
            disturbance: None,
        }
    }
}

impl DemoCluster {
    /// Starts all servers, and all peers with their data in `folder`.
    pub(super) async fn start_new(folder: &Path) -> Result<Self, CliError> {
        let regions = start_regions().await.map_err(|error| start_error(&error))?;
        let peers = start_peers(&regions, folder).await?;
        Ok(Self { peers, regions })
    }

    pub(super) fn snapshot(&self) -> DemoSnapshot {
        DemoSnapshot::take(&self.peers, &self.regions)
    }

    /// Returns the listeners of the peers that are ready, as DNS answers would.
    pub(super) fn listeners(&self) -> Vec<SocketAddr> {
        let is_ready = |peer: &&DemoPeer| peer.running().is_some_and(|running| running.handles().ready().is_ok());
        self.peers
            .iter()
            .filter(is_ready)
            .filter_map(DemoPeer::traffic_address)
            .collect()
    }

    fn any_running_peer(&self) -> Option<&Peer> {
        self.peers.iter().find_map(DemoPeer::running)
    }

    /// Requests speed tests of all nodes and between the regions, because the regular ones begin too late for a demo.
    pub(super) fn request_speed_tests(&self) {
        let Some(peer) = self.any_running_peer() else { return };
        let view = peer.handles().view.load();
        let nodes: Vec<NodeId> = self
            .regions
            .iter()
            .filter_map(|region| region.node.parse().ok())
            .collect();
        let jobs = [
            SpeedTestJob::of_nodes(&view, &nodes, &PeerSelection::AsPool, None),
            SpeedTestJob::of_peers(&view, None),
        ];

        // A job runs only while its events are read. The results arrive in the state of the peers.
        let (sender, mut events) = mpsc::channel(1);
        let speed_tests = peer.handles().speed_tests.clone();
        sys::spawn(async move {
            for job in jobs {
                speed_tests.run(job, sender.clone()).await;
            }
        });
        sys::spawn(async move { while events.recv().await.is_some() {} });
    }

    /// Starts the killed servers of a region, or if there are none, kills the server of its node.
    pub(super) async fn toggle_node(&mut self, index: usize) -> KeyEffect {
        if self.regions[index].has_killed_server() {
            return start_killed(&mut self.regions[index..=index], &mut []).await;
        }
        let Some(observer) = self.any_running_peer() else {
            return KeyEffect::unchanged("No peer is running that could move a node. Press s to start the peers.");
        };
        let Some(placement) = find_placement(observer.handles(), &self.regions[index]) else {
            return KeyEffect::unchanged("The catalog no longer has this node on a server of the demo.");
        };

        let region = &mut self.regions[index];
        for server in &mut region.servers {
            if server.name() == placement.server.as_str() {
                server.stop().await;
            }
        }
        let line = format!("Killed server {} with node {}.", placement.server, region.node);
        KeyEffect::new(line, Disturbance::NodeKilled(index))
    }

    /// Slows down the first node on either server, or gives it its speed back. Returns the line for that.
    pub(super) fn toggle_slowness(&self) -> String {
        let region = &self.regions[0];
        let mut is_slow = false;
        for server in &region.servers {
            is_slow = server.toggle_slowness();
        }
        if is_slow {
            format!(
                "Made {} {SLOW_TIMES} times slower. It still passes its health checks.",
                region.node
            )
        } else {
            format!("Gave {} its speed back.", region.node)
        }
    }

    /// Kills a running peer, or starts a killed one.
    pub(super) async fn toggle_peer(&mut self, index: usize) -> KeyEffect {
        if self.peers[index].running().is_some() {
            return self.kill_peer(index);
        }
        start_killed(&mut [], &mut self.peers[index..=index]).await
    }

    pub(super) fn kill_leader(&mut self) -> KeyEffect {
        match self.peers.iter().position(is_leader) {
            Some(index) => self.kill_peer(index),
            None if self.snapshot().has_quorum() => {
                KeyEffect::unchanged("No leader to kill: the peers are electing one. Try again.")
            }
            None => KeyEffect::unchanged("No leader to kill: an election needs two peers. Press s to start them."),
        }
    }

    fn kill_peer(&mut self, index: usize) -> KeyEffect {
        let (role, disturbance) = if is_leader(&self.peers[index]) {
            ("the leader", Disturbance::LeaderKilled(index))
        } else {
            ("peer", Disturbance::FollowerKilled(index))
        };
        self.peers[index].crash();

        let mut line = format!("Killed {role} {}.", self.peers[index].id());
        // The user's browser may show the dashboard of the killed peer.
        if let Some(api) = self.any_running_peer().and_then(Peer::api_address) {
            line += &format!(" Dashboard: http://{api}/");
        }
        KeyEffect::new(line, disturbance)
    }

    /// Kills the peer and the servers of a region. A region whose peer is killed already comes first, so that the
    /// quorum lasts as long as possible. The first region comes last, because the user has opened its dashboard.
    pub(super) async fn kill_region(&mut self) -> KeyEffect {
        let candidates = (0..self.regions.len()).filter(|index| self.regions[*index].has_running_server());
        let Some(index) = candidates.max_by_key(|index| self.peers[*index].running().is_none()) else {
            return KeyEffect::unchanged("No region is left to kill. Press s to start them.");
        };

        let peer = &mut self.peers[index];
        let region = &mut self.regions[index];
        peer.crash();
        for server in &mut region.servers {
            server.stop().await;
        }

        let line = format!(
            "Killed region {}: peer {}, node {} and its spare server.",
            region.name,
            peer.id(),
            region.node
        );
        KeyEffect::new(line, Disturbance::RegionKilled(index))
    }

    pub(super) async fn start_all(&mut self) -> KeyEffect {
        start_killed(&mut self.regions, &mut self.peers).await
    }
}

fn is_leader(peer: &DemoPeer) -> bool {
    peer.running()
        .is_some_and(|running| running.handles().state().leader() == Some(peer.id()))
}

/// Starts the killed servers of these regions, and those of these peers that are killed.
async fn start_killed(regions: &mut [DemoRegion], peers: &mut [DemoPeer]) -> KeyEffect {
    let mut started = Vec::new();
    let mut errors = String::new();

    let servers = regions.iter_mut().flat_map(|region| &mut region.servers);
    for server in servers.filter(|server| !server.is_running()) {
        match server.start().await {
            Ok(()) => started.push(format!("server {}", server.name())),
            Err(error) => errors += &format!(" Cannot start {}: {error}. Try again.", server.name()),
        }
    }
    for peer in peers.iter_mut().filter(|peer| peer.running().is_none()) {
        match peer.start_again().await {
            Ok(()) => started.push(format!("peer {}", peer.id())),
            Err(error) => errors += &format!(" Cannot start {}: {error}. Try again.", peer.id()),
        }
    }

    if !started.is_empty() {
        KeyEffect::new(format!("Started {}.{errors}", started.join(", ")), Disturbance::Started)
    } else if errors.is_empty() {
        KeyEffect::unchanged("Nothing to start: all peers and servers are running.")
    } else {
        KeyEffect::unchanged(errors.trim_start())
    }
}

/// Starts the peers one after another. For later starts, each one gets all of them as seeds.
async fn start_peers(regions: &[DemoRegion], folder: &Path) -> Result<Vec<DemoPeer>, CliError> {
    let mut peers: Vec<DemoPeer> = Vec::new();
    for number in 0..PEERS {
        let peer = DemoPeer::start_new(number, regions, seeds(&peers), folder)
            .await
            .map_err(|error| start_error(&error))?;
        peers.push(peer);
    }

    let all_seeds = seeds(&peers);
    for peer in &mut peers {
        peer.set_seeds(&all_seeds);
    }
    Ok(peers)
}

/// Returns the cluster addresses of these peers, as seeds for others.
fn seeds(peers: &[DemoPeer]) -> Vec<Seed> {
    peers
        .iter()
        .filter_map(DemoPeer::cluster_address)
        .map(Seed::Address)
        .collect()
}
