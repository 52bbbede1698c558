//! Runs simulated peers in lockstep. Each peer has its own runtime with a virtual clock, and one thread runs all
//! runtimes in turn, one step at a time.
//!
//! Separate runtimes make it possible to kill and to starve a peer. Killing a peer drops its runtime, whatever it was
//! doing. A starved peer's runtime does not run for a while, and then finds all its timers late. The network between
//! the peers also has a runtime, which runs first in every step.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel::model::{AdminState, Catalog, NodeId, PeerId, PeerState, RegionName, Verdict};
use evenkeel::sys::{self, Rng};
use evenkeel_cluster::gossip::{GossipCounts, Seed};
use evenkeel_cluster::link::memory::{NetworkPath, SimulatedNetwork};
use evenkeel_cluster::link::{LinkTiming, PeerIdentity};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;
use tokio::time::{advance, sleep_until};

use super::bare_peer::{BarePeer, Environment};
use super::nodes::Nodes;

/// Virtual time of one step. A message arrives within two steps.
pub const STEP: Duration = Duration::from_millis(2);
/// Number of peers that are the seeds of all peers.
const SEEDS: usize = 3;
/// Difference between the incarnations of two starts of one peer. It is larger than the number of times that gossip
/// restarts within one start.
const INCARNATIONS_PER_START: u64 = 1_000_000;

/// A simulated cluster.
#[derive(Debug)]
pub struct Peers {
    network_runtime: Runtime,
    network: SimulatedNetwork,
    nodes: Nodes,
    catalog: Arc<Catalog>,
    slots: Vec<PeerSlot>,
    rng: Rng,
    began: Instant,
    elapsed: Duration,
    steps: usize,
}

#[derive(Debug)]
struct PeerSlot {
    id: PeerId,
    address: SocketAddr,
    starts: u64,
    process: Option<Process>,
}

#[derive(Debug)]
struct Process {
    state: ProcessState,
    peer: BarePeer,
    is_starved: bool,
    // The last field, because the fields above must be dropped before the runtime.
    runtime: Runtime,
}

#[derive(Debug)]
enum ProcessState {
    Running(Box<BarePeer>),
    Leaving(JoinHandle<()>),
}

/// The state of the cluster as one peer sees it.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct PeerView {
    /// The other peers that it knows: number, state and start count.
    pub peers: Vec<(usize, PeerState, u64)>,
    /// Its verdict on every node.
    pub verdicts: Vec<Verdict>,
    /// Peers that it considers unreliable; their votes do not count.
    pub doubtful: Vec<usize>,
}

impl Peers {
    /// Creates a cluster of `count` peers, none of which runs yet.
    pub fn new(count: usize, nodes: Nodes, mut rng: Rng) -> Self {
        let network_runtime = runtime();
        let network = network_runtime.block_on(async { SimulatedNetwork::new(rng.bits()) });
        let began = network_runtime.block_on(async { sys::now() });
        let slot = |number: usize| {
            let host = u32::try_from(number).expect("the network has enough addresses") + 1;
            let address = SocketAddr::from((Ipv4Addr::from(u32::from(Ipv4Addr::new(10, 0, 0, 0)) + host), 7940));
            let id = format!("p{number:02}").parse().expect("the name is valid");
            PeerSlot { id, address, starts: 0, process: None }
        };
        let slots = (0..count).map(slot).collect();
        let catalog = Arc::new(nodes.catalog());
        Self { network_runtime, network, nodes, catalog, slots, rng, began, elapsed: Duration::ZERO, steps: 0 }
    }

    /// Returns the number of peers, running or not.
    pub fn count(&self) -> usize {
        self.slots.len()
    }

    /// Returns the virtual time since the simulation started.
    pub fn elapsed(&self) -> Duration {
        self.elapsed
    }

    /// Returns the simulated nodes.
    pub fn nodes(&self) -> &Nodes {
        &self.nodes
    }

    /// Returns a hash of all network traffic.
    pub fn trace(&self) -> u64 {
        self.network.trace_hash()
    }

    /// Returns the peers that run, including starved ones but not those that are leaving.
    pub fn running(&self) -> impl Iterator<Item = usize> {
        (0..self.slots.len()).filter(|peer| self.is_running(*peer))
    }

    /// Returns whether a peer runs.
    pub fn is_running(&self, peer: usize) -> bool {
        let process = self.slots[peer].process.as_ref();
        process.is_some_and(|process| matches!(process.state, ProcessState::Running(_)))
    }

    /// Returns whether a peer is stopped: neither running nor leaving.
    pub fn is_empty(&self, peer: usize) -> bool {
        self.slots[peer].process.is_none()
    }

    /// Returns whether a peer is starved of CPU time.
    pub fn is_starved(&self, peer: usize) -> bool {
        self.slots[peer].process.as_ref().is_some_and(|process| process.is_starved)
    }

    /// Returns the gossip counters of a peer since it started.
    pub fn counted(&self, peer: usize) -> GossipCounts {
        self.slots[peer].process.as_ref().map(|process| process.peer.gossip.read()).unwrap_or_default()
    }

    /// Returns the bytes of all messages that a peer has sent since it started.
    pub fn bytes_sent(&self, peer: usize) -> u64 {
        let _entered = self.network_runtime.enter();
        let links = self.slots[peer].process.as_ref().map(|process| process.peer.link.known());
        links.map_or(0, |links| links.counts.channels.iter().map(|counts| counts.bytes_sent).sum())
    }

    /// Returns how often a peer has started.
    pub fn starts(&self, peer: usize) -> u64 {
        self.slots[peer].starts
    }

    /// Returns the cluster as a peer sees it; `None` if the peer is stopped.
    pub fn view(&self, peer: usize) -> Option<PeerView> {
        let process = self.slots[peer].process.as_ref()?;
        let rows = Arc::clone(&process.peer.context.state.load().peers);
        let peers = rows.iter().filter_map(|row| {
            let start = row.incarnation / INCARNATIONS_PER_START;
            Some((self.number(&row.id)?, row.state, start))
        });
        let view = process.peer.context.view.load();
        let nodes = view.pools().flat_map(|pool| &pool.nodes);
        Some(PeerView {
            peers: peers.collect(),
            verdicts: nodes.map(|node| node.state.verdict).collect(),
            doubtful: view.doubtful().iter().filter_map(|id| self.number(id)).collect(),
        })
    }

    /// Returns a peer's verdicts on the nodes of its catalog that are not disabled; `None` if the peer is stopped.
    pub fn verdicts(&self, peer: usize) -> Option<BTreeMap<NodeId, Verdict>> {
        let view = self.slots[peer].process.as_ref()?.peer.context.view.load();
        let nodes = view.pools().flat_map(|pool| &pool.nodes).filter(|node| node.node.admin != AdminState::Disabled);
        Some(nodes.map(|node| (node.node.id.clone(), node.state.verdict)).collect())
    }

    /// Replaces the catalog of a peer.
    pub fn set_catalog(&self, peer: usize, catalog: &Arc<Catalog>) {
        let Some(Process { state: ProcessState::Running(running), runtime, .. }) = &self.slots[peer].process else {
            return;
        };
        let _entered = runtime.enter();
        running.set_catalog(Arc::clone(catalog));
    }

    /// Returns whether a peer has a first check result for every node.
    pub fn is_checked(&self, peer: usize) -> bool {
        match self.slots[peer].process.as_ref().map(|process| &process.state) {
            Some(ProcessState::Running(running)) => running.has_checked_nodes(),
            _ => false,
        }
    }

    /// Returns how often components of a peer were restarted. Any restart is a defect.
    pub fn restarts(&self, peer: usize) -> u64 {
        match self.slots[peer].process.as_ref().map(|process| &process.state) {
            Some(ProcessState::Running(running)) => {
                running.children.children().iter().map(|child| child.restarts).sum()
            }
            _ => 0,
        }
    }

    /// Starts a stopped peer.
    pub fn start(&mut self, peer: usize) {
        let id = self.slots[peer].id.clone();
        let (address, region) = (self.slots[peer].address, RegionName::default());
        let slot = &mut self.slots[peer];
        assert!(slot.process.is_none(), "{id} is already running");
        slot.starts += 1;
        let incarnation = slot.starts * INCARNATIONS_PER_START;
        let cluster = "simulated".parse().expect("the name is valid");
        let own = PeerIdentity { cluster, id: id.clone(), region: region.clone(), incarnation };
        let (link, inboxes) = {
            let _entered = self.network_runtime.enter();
            self.network.start_peer(&own, LinkTiming::LAN, Some(address))
        };
        let seeds = self.slots.iter().take(SEEDS).map(|seed| Seed::Address(seed.address)).collect();
        let (nodes, rng) = (self.nodes.seen_by(peer), Rng::from_seed(self.rng.bits()));
        let environment = Environment { link: Arc::new(link), inboxes, advertise: address, seeds, nodes, rng };
        let catalog = Arc::clone(&self.catalog);
        let runtime = runtime();
        let elapsed = self.elapsed;
        let running = runtime.block_on(async move {
            advance(elapsed).await;
            BarePeer::start(own, catalog, environment).await
        });
        let process = Process {
            state: ProcessState::Running(Box::new(running.clone())),
            peer: running,
            is_starved: false,
            runtime,
        };
        self.slots[peer].process = Some(process);
    }

    /// Kills a peer without notice to the others.
    pub fn kill(&mut self, peer: usize) {
        {
            let _entered = self.network_runtime.enter();
            self.network.kill(self.slots[peer].address);
        }
        self.slots[peer].process = None;
    }

    /// Makes a peer leave gracefully, which takes a few steps.
    pub fn leave(&mut self, peer: usize) {
        let Some(mut process) = self.slots[peer].process.take() else { return };
        process.state = match process.state {
            ProcessState::Running(running) => ProcessState::Leaving(process.runtime.spawn(running.stop())),
            leaving @ ProcessState::Leaving(_) => leaving,
        };
        self.slots[peer].process = Some(process);
    }

    /// Starves a peer of CPU time: its timers and incoming messages have to wait.
    pub fn starve(&mut self, peer: usize) {
        if let Some(process) = &mut self.slots[peer].process {
            process.is_starved = true;
            let _entered = self.network_runtime.enter();
            self.network.pause(self.slots[peer].address);
        }
    }

    /// Ends the starvation. The peer handles late timers first or waiting messages first, at random.
    pub fn end_starvation(&mut self, peer: usize) {
        let address = self.slots[peer].address;
        let Some(process) = self.slots[peer].process.as_mut().filter(|process| process.is_starved) else { return };
        process.is_starved = false;
        let now = self.began + self.elapsed;
        let wake = async { advance(now.saturating_duration_since(sys::now())).await };
        let resume = || {
            let _entered = self.network_runtime.enter();
            self.network.resume(address);
        };
        if self.rng.below(2) == 0 {
            process.runtime.block_on(wake);
            resume();
        } else {
            resume();
            run_until(&self.network_runtime, now + STEP / 2);
            process.runtime.block_on(wake);
        }
    }

    /// Cuts or restores the link from one peer to another, in this direction only.
    pub fn set_cut(&self, from: usize, to: usize, is_cut: bool) {
        let _entered = self.network_runtime.enter();
        let (from, to) = (self.slots[from].address, self.slots[to].address);
        if is_cut { self.network.cut(from, to) } else { self.network.heal(from, to) }
    }

    /// Sets the share of packets that are lost between peers.
    pub fn set_loss(&self, loss: f64) {
        let _entered = self.network_runtime.enter();
        self.network.set_default_path(NetworkPath { loss, ..NetworkPath::default() });
    }

    /// Reports a node to a peer as failed, as live traffic would.
    pub fn suspect(&self, peer: usize, node: usize) {
        let Some(Process { state: ProcessState::Running(running), runtime, .. }) = &self.slots[peer].process else {
            return;
        };
        let _entered = runtime.enter();
        running.simulate_failure(&super::nodes::id(node));
    }

    /// Advances the network and all peers by one step.
    pub fn step(&mut self) {
        self.elapsed += STEP;
        self.steps += 1;
        let until = self.began + self.elapsed;
        run_until(&self.network_runtime, until);
        let count = self.slots.len();
        for turn in 0..count {
            let slot = &mut self.slots[(turn + self.steps) % count];
            let Some(process) = slot.process.as_ref().filter(|process| !process.is_starved) else { continue };
            run_until(&process.runtime, until);
            if matches!(&process.state, ProcessState::Leaving(leaving) if leaving.is_finished()) {
                slot.process = None;
            }
        }
    }

    fn number(&self, id: &PeerId) -> Option<usize> {
        id.as_str().strip_prefix('p')?.parse().ok()
    }
}

/// Runs a runtime until its virtual clock reaches `until`. The clock jumps from timer to timer.
fn run_until(runtime: &Runtime, until: Instant) {
    runtime.block_on(async { sleep_until(until.into()).await });
}

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_time().start_paused(true).build().expect("can build a runtime without IO")
}
