//! Runs simulated peers in lockstep. Each peer has its own runtime with a virtual clock, and one thread runs all
//! runtimes in turn, one step at a time.
//!
//! Separate runtimes make it possible to kill and to starve a peer. Killing a peer drops its runtime, whatever it was
//! doing. A starved peer's runtime does not run for a while, and then finds all its timers late. The links between
//! the peers, the nodes and the clients share one more runtime, which runs first in every step.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel::sys::simulation::{SimulatedMachine, SimulatedTcp};
use evenkeel::sys::{self, Rng};
use evenkeel_cluster::carry::SimulatedUdp;
use evenkeel_cluster::link::memory::{NetworkPath, SimulatedNetwork};
use evenkeel_core::model::{AdminState, Catalog, NodeId, PeerState, TrafficFailure, Verdict};
use evenkeel_driver::Driver;
use http::Extensions;
use tokio::runtime::Runtime;

use super::authority::Authority;
use super::clients::HttpClients;
use super::driver::{Journal, RecordingDriver};
use super::machine::Machine;
use super::nodes::{self, Nodes};
use super::process::{Process, new_runtime, run_until};
use super::segment::Segment;
use super::setup::{Setup, peer_address, peer_number};
use super::sockets::Sockets;

/// Virtual time of one step. A message arrives within two steps.
pub(super) const STEP: Duration = Duration::from_millis(2);

/// A simulated cluster with its surroundings.
#[derive(Debug)]
pub(super) struct Peers {
    slots: Vec<PeerSlot>,
    pub(super) setup: Setup,
    pub(super) segment: Segment,
    pub(super) authority: Authority,
    pub(super) journal: Journal,
    pub(super) clients: HttpClients,
    nodes: Nodes,
    sockets: Sockets,
    network: SimulatedNetwork,
    network_runtime: Runtime,
    rng: Rng,
    began: Instant,
    elapsed: Duration,
    steps: usize,
}

#[derive(Debug)]
struct PeerSlot {
    process: Option<Process>,
    machine: Arc<Machine>,
    /// The first incarnation of each start. Gossip takes the following ones when it restarts.
    incarnations: Vec<u64>,
    started_at: Duration,
    power_cut_at: Option<Duration>,
    wiped_at: Option<Duration>,
}

/// The state of the cluster as one peer sees it.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(super) struct PeerView {
    /// The other peers that it knows: number, state and start count.
    pub(super) peers: Vec<(usize, PeerState, usize)>,
    /// Its verdict on every node.
    pub(super) verdicts: Vec<Verdict>,
    /// Peers that it considers unreliable; their votes do not count.
    pub(super) doubtful: Vec<usize>,
}

impl Peers {
    /// Creates a cluster with this many nodes. No peer runs yet.
    pub(super) fn new(setup: Setup, nodes: usize, rng: &mut Rng) -> Self {
        let network_runtime = new_runtime();
        let (network, began) = network_runtime.block_on(async { (SimulatedNetwork::new(rng.bits()), sys::now()) });
        let mut fork = || Rng::from_seed(rng.bits());
        let slot = |_| {
            let machine = Arc::new(Machine::new(began, fork()));
            PeerSlot {
                process: None,
                machine,
                incarnations: Vec::new(),
                started_at: Duration::ZERO,
                power_cut_at: None,
                wiped_at: None,
            }
        };
        let (slots, segment) = ((0..setup.peers).map(slot).collect(), Segment::new(setup.peers));
        let authority = Authority::new(began, segment.clone());
        let sockets = Sockets::new(fork());
        let nodes = Nodes::new(nodes, sockets.clone(), network_runtime.handle().clone(), fork());
        let clients = HttpClients::new(&sockets, network_runtime.handle().clone());
        let rng = fork();
        let (journal, elapsed, steps) = Default::default();
        Self {
            slots,
            setup,
            segment,
            authority,
            journal,
            clients,
            nodes,
            sockets,
            network,
            network_runtime,
            rng,
            began,
            elapsed,
            steps,
        }
    }

    /// Returns the number of peers, running or not.
    pub(super) fn count(&self) -> usize {
        self.slots.len()
    }

    /// Returns the virtual time since the simulation started.
    pub(super) fn elapsed(&self) -> Duration {
        self.elapsed
    }

    pub(super) fn now(&self) -> Instant {
        self.began + self.elapsed
    }

    pub(super) fn nodes(&self) -> &Nodes {
        &self.nodes
    }

    pub(super) fn machine(&self, peer: usize) -> &Machine {
        &self.slots[peer].machine
    }

    /// Returns a hash of all network traffic.
    pub(super) fn trace(&self) -> u64 {
        self.network.trace_hash() ^ self.sockets.trace_hash()
    }

    /// Returns the peers that run, including starved ones but not those that are leaving.
    pub(super) fn running(&self) -> impl Iterator<Item = usize> {
        (0..self.slots.len()).filter(|peer| self.is_running(*peer))
    }

    pub(super) fn is_running(&self, peer: usize) -> bool {
        self.process(peer).is_some_and(|process| process.peer().is_some())
    }

    pub(super) fn is_starved(&self, peer: usize) -> bool {
        self.process(peer).is_some_and(|process| process.is_starved)
    }

    /// Returns the process of a peer, also while it leaves.
    pub(super) fn process(&self, peer: usize) -> Option<&Process> {
        self.slots[peer].process.as_ref()
    }

    /// Returns the process of a peer if it runs and gets CPU time.
    pub(super) fn responsive(&self, peer: usize) -> Option<&Process> {
        self.process(peer)
            .filter(|process| process.peer().is_some() && !process.is_starved)
    }

    /// Returns true if a peer has started at this time or later.
    pub(super) fn has_started_since(&self, peer: usize, since: Duration) -> bool {
        self.slots[peer].started_at >= since
    }

    /// Returns true if the machine of a peer has lost power at this time or later.
    pub(super) fn has_lost_power_since(&self, peer: usize, since: Duration) -> bool {
        self.slots[peer].power_cut_at.is_some_and(|at| at >= since)
    }

    /// Returns true if a peer has lost its disk at this time or later.
    pub(super) fn was_wiped_since(&self, peer: usize, since: Duration) -> bool {
        self.slots[peer].wiped_at >= Some(since)
    }

    /// Returns the bytes of all messages that a peer has sent since it started.
    pub(super) fn bytes_sent(&self, peer: usize) -> u64 {
        let links = self
            .process(peer)
            .and_then(|of| of.enter(|parts| Some(parts.context.link.as_ref()?.known())));
        links.map_or(0, |links| {
            links.counts.channels.iter().map(|counts| counts.bytes_sent).sum()
        })
    }

    /// Returns the number of connections that peers have begun to open to nodes.
    pub(super) fn connections_to_nodes(&self) -> u64 {
        (0..self.count())
            .map(|peer| self.sockets.connections_from(peer_address(peer).ip()))
            .sum()
    }

    /// Returns how often a peer has started.
    pub(super) fn starts(&self, peer: usize) -> usize {
        self.slots[peer].incarnations.len()
    }

    /// Returns the cluster as a peer sees it; `None` if the peer is stopped.
    pub(super) fn view(&self, peer: usize) -> Option<PeerView> {
        let context = &self.process(peer)?.parts.context;
        let (state, view) = (context.state.load(), context.view.load());
        let peers = state.peers.iter().filter_map(|row| {
            let other = peer_number(&row.id)?;
            let starts = self.slots[other]
                .incarnations
                .iter()
                .zip(1..)
                .filter(|(first, _)| **first <= row.incarnation);
            Some((other, row.state, starts.max().map_or(0, |(_, start)| start)))
        });
        Some(PeerView {
            peers: peers.collect(),
            verdicts: view
                .pools()
                .flat_map(|pool| &pool.nodes)
                .map(|node| node.state.verdict)
                .collect(),
            doubtful: view.doubtful().iter().filter_map(peer_number).collect(),
        })
    }

    /// Returns a peer's verdicts on the nodes of its catalog that are not disabled; `None` if the peer is stopped.
    pub(super) fn verdicts(&self, peer: usize) -> Option<BTreeMap<NodeId, Verdict>> {
        let view = self.process(peer)?.parts.context.view.load();
        let nodes = view
            .pools()
            .flat_map(|pool| &pool.nodes)
            .filter(|node| node.settings().admin != AdminState::Disabled);
        Some(
            nodes
                .map(|node| (node.settings().id.clone(), node.state.verdict))
                .collect(),
        )
    }

    /// Returns the number of requests at all nodes that a peer counts for their pace: its own, and those of other peers.
    pub(super) fn working_requests(&self, peer: usize) -> Option<(u32, u32)> {
        let view = self.process(peer)?.parts.context.view.load();
        let paces = || view.pools().flat_map(|pool| &pool.nodes).map(|node| &node.live.pace);
        let own: u32 = paces().map(|pace| pace.working_here()).sum();
        let all: u32 = paces().map(|pace| pace.working()).sum();
        Some((own, all - own))
    }

    /// Replaces the catalog of a peer.
    pub(super) fn set_catalog(&self, peer: usize, catalog: &Arc<Catalog>) {
        if let Some(peer) = self.process(peer).and_then(Process::peer) {
            peer.set_catalog(Arc::clone(catalog));
        }
    }

    /// Returns whether a peer has a first check result for every node.
    pub(super) fn is_checked(&self, peer: usize) -> bool {
        let context = self.process(peer).map(|process| &process.parts.context);
        context.is_some_and(|context| context.state.load().is_checked && context.view.load().is_checked())
    }

    /// Describes a part of a running peer that was restarted. Any restart is a defect.
    pub(super) fn restarted_part(&self) -> Option<String> {
        self.running().find_map(|peer| {
            let child = self
                .process(peer)?
                .handles
                .children
                .children()
                .into_iter()
                .find(|child| child.restarts > 0)?;
            Some(format!("p{peer:02} restarted a failed part: {child:?}"))
        })
    }

    /// Starts a peer. If it is still leaving, it is killed first.
    pub(super) fn start(&mut self, peer: usize) {
        self.kill(peer);
        let (machine, mut fakes) = (Arc::clone(&self.slots[peer].machine), Extensions::new());
        fakes.insert::<Arc<dyn SimulatedMachine>>(Arc::<Machine>::clone(&machine));
        fakes.insert(self.network.clone());
        let ip = peer_address(peer).ip();
        self.sockets.restore_power(ip);
        fakes.insert::<Arc<dyn SimulatedTcp>>(Arc::new(self.sockets.on(ip)));
        fakes.insert::<Arc<dyn SimulatedUdp>>(Arc::new(self.sockets.on(ip)));
        fakes.insert(self.segment.open(peer));
        fakes.insert(self.authority.seen_by(peer));
        let driver: Arc<dyn Driver> = Arc::new(RecordingDriver {
            peer,
            journal: Arc::clone(&self.journal),
        });
        let drivers = BTreeMap::from([("recording".parse().expect("the name is valid"), driver)]);
        machine.change(|condition| condition.is_starting = true);
        let process = Process::start(self.setup.settings(peer, &machine), fakes, drivers, self.elapsed);
        machine.change(|condition| condition.is_starting = false);
        self.authority
            .set_answers(peer, Some(process.parts.context.tls.clone()));
        let slot = &mut self.slots[peer];
        slot.incarnations
            .extend(process.handles.cluster.as_ref().map(|cluster| cluster.incarnation));
        (slot.process, slot.started_at) = (Some(process), self.elapsed);
    }

    /// Kills a peer without notice to the others.
    pub(super) fn kill(&mut self, peer: usize) {
        self.on_network(|network| network.kill(peer_address(peer)));
        self.sockets.close_all(peer_address(peer).ip());
        self.authority.set_answers(peer, None);
        self.slots[peer].process = None;
        self.machine(peer).sync();
    }

    /// Kills a peer with its machine.
    pub(super) fn cut_power(&mut self, peer: usize) {
        self.machine(peer).cut_power(self.now());
        self.segment.cut_power(peer);
        self.sockets.cut_power(peer_address(peer).ip());
        self.slots[peer].power_cut_at = Some(self.elapsed);
        self.kill(peer);
    }

    /// Kills a peer with its machine, and gives it an empty disk.
    pub(super) fn wipe(&mut self, peer: usize) {
        self.cut_power(peer);
        self.machine(peer).wipe();
        self.slots[peer].wiped_at = Some(self.elapsed);
    }

    /// Makes a peer leave gracefully, which takes a while.
    pub(super) fn leave(&mut self, peer: usize) {
        self.slots[peer].process.iter_mut().for_each(Process::leave);
    }

    /// Starves a peer of CPU time: its timers and incoming messages have to wait.
    pub(super) fn starve(&mut self, peer: usize) {
        if let Some(process) = &mut self.slots[peer].process {
            process.is_starved = true;
            self.on_network(|network| network.pause(peer_address(peer)));
        }
    }

    /// Ends the starvation. The peer handles late timers first or waiting messages first, at random.
    pub(super) fn end_starvation(&mut self, peer: usize) {
        let Some(process) = self.slots[peer].process.as_mut().filter(|process| process.is_starved) else {
            return;
        };
        process.is_starved = false;
        let (has_timers_first, now) = (self.rng.below(2) == 0, self.now());
        let wake = || self.process(peer).iter().for_each(|process| process.wake(now));
        let resume = || self.on_network(|network| network.resume(peer_address(peer)));
        if has_timers_first {
            wake();
            resume();
        } else {
            resume();
            run_until(&self.network_runtime, now + STEP / 2);
            wake();
        }
    }

    /// Cuts a peer's machine from its Ethernet segment and from all sockets of others, or connects it again.
    pub(super) fn set_unplugged(&self, peer: usize, is_unplugged: bool) {
        self.segment.set_unplugged(peer, is_unplugged);
        self.sockets.set_unplugged(peer_address(peer).ip(), is_unplugged);
    }

    /// Cuts or restores the link from one peer to another, in this direction only.
    pub(super) fn set_cut(&self, from: usize, to: usize, is_cut: bool) {
        let (from, to) = (peer_address(from), peer_address(to));
        self.sockets.set_cut(from.ip(), to.ip(), is_cut);
        self.on_network(|network| {
            if is_cut {
                network.cut(from, to);
            } else {
                network.heal(from, to);
            }
        });
    }

    /// Makes a further address lead to a peer, like that of a second network.
    pub(super) fn add_alias(&self, alias: SocketAddr, peer: usize) {
        self.on_network(|network| network.add_alias(alias, peer_address(peer)));
    }

    /// Cuts or restores the trunk between two peers, as a firewall does that lets their link pass.
    pub(super) fn set_trunk_cut(&self, one: usize, other: usize, is_cut: bool) {
        let (one, other) = (peer_address(one).ip(), peer_address(other).ip());
        self.sockets.set_cut(one, other, is_cut);
        self.sockets.set_cut(other, one, is_cut);
    }

    /// Sets the round-trip time between two peers.
    pub(super) fn set_distance(&self, one: usize, other: usize, round_trip: Duration) {
        let (one, other) = (peer_address(one), peer_address(other));
        let path = NetworkPath {
            delay: round_trip / 2,
            ..NetworkPath::default()
        };
        for (from, to) in [(one, other), (other, one)] {
            self.on_network(|network| network.set_path(from, to, path));
            self.sockets.set_delay(from.ip(), to.ip(), path.delay);
        }
    }

    /// Sets the share of packets that are lost between peers.
    pub(super) fn set_loss(&self, loss: f64) {
        self.sockets.set_loss(loss);
        self.on_network(|network| {
            network.set_default_path(NetworkPath {
                loss,
                ..NetworkPath::default()
            });
        });
    }

    /// Acts as if a node had refused a connection of a peer's traffic: the node gets no more requests, and is checked
    /// at once.
    pub(super) fn suspect(&self, peer: usize, node: usize) {
        let Some(process) = self.process(peer) else { return };
        process.enter(|parts| {
            if let Some((_, node)) = parts.context.view.load().node(&nodes::id(node))
                && node.live.suspect()
            {
                // If the queue is full, the health checks find the node in the view.
                let _ = parts.suspects.try_send(TrafficFailure::Hard(node.key));
            }
        });
    }

    /// Advances the network and all peers by one step.
    pub(super) fn step(&mut self) {
        self.step_by(STEP);
    }

    /// Advances the network and all peers by a step of this length. Longer steps cost less, and delay messages more.
    pub(super) fn step_by(&mut self, step: Duration) {
        self.sockets.advance(self.elapsed);
        self.elapsed += step;
        self.steps += 1;
        let (until, count) = (self.now(), self.count());
        run_until(&self.network_runtime, until);
        for turn in 0..count {
            let peer = (turn + self.steps) % count;
            let Some(process) = self.process(peer).filter(|process| !process.is_starved) else {
                continue;
            };
            process.run_until(until);
            if process.has_left() {
                self.kill(peer);
            }
        }
    }

    fn on_network(&self, change: impl FnOnce(&SimulatedNetwork)) {
        let _entered = self.network_runtime.enter();
        change(&self.network);
    }
}
