//! Random faults of peers, links and nodes, and of the machines of peers.

use std::fmt;
use std::time::Duration;

use evenkeel::sys::Rng;

use super::nodes::NodeCondition;
use super::peers::Peers;
use super::setup::SEEDS;
use super::trace::Trace;
use super::{choose, random_time};

/// Shortest and longest duration of a fault.
const FAULT_MS: (usize, usize) = (200, 9_000);
/// Shortest and longest time between two faults.
const PAUSE_MS: (usize, usize) = (100, 1_500);
/// The errors of wrong clocks, in seconds.
const CLOCK_ERRORS_S: [i64; 6] = [-3_600, -60, -5, 5, 60, 3_600];

/// A temporary fault.
#[derive(Clone, Debug, Eq, PartialEq)]
enum Fault {
    Killed(usize),
    Left(usize),
    Starved(usize),
    /// Links that are cut, each as sender and receiver.
    Cut(Vec<(usize, usize)>),
    /// Share of lost packets, in thousandths.
    Loss(usize),
    Node(usize, NodeCondition),
    /// A peer that cannot reach these nodes.
    Unreached(usize, Vec<usize>),
    PowerCut(usize),
    Wiped(usize),
    DiskFull(usize),
    DiskSlow(usize),
    /// A peer whose wall clock is ahead by these seconds.
    Clock(usize, i64),
    /// A peer that reaches neither peers nor nodes. Clients still reach it.
    Stranded(usize),
    /// A peer that reaches nothing.
    Unplugged(usize),
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Killed(peer) => write!(f, "p{peer:02} killed"),
            Self::Left(peer) => write!(f, "p{peer:02} leaving"),
            Self::Starved(peer) => write!(f, "p{peer:02} starved"),
            Self::Cut(links) => {
                f.write_str("cut")?;
                links
                    .iter()
                    .try_for_each(|(from, to)| write!(f, " p{from:02}>p{to:02}"))
            }
            Self::Loss(thousandths) => write!(f, "{thousandths} of 1000 packets lost"),
            Self::Node(node, condition) => write!(f, "n{node:03} made {condition:?}"),
            Self::Unreached(peer, nodes) => write!(f, "p{peer:02} cut from {nodes:?}"),
            Self::PowerCut(peer) => write!(f, "p{peer:02} without power"),
            Self::Wiped(peer) => write!(f, "p{peer:02} has lost its disk"),
            Self::DiskFull(peer) => write!(f, "p{peer:02} has a full disk"),
            Self::DiskSlow(peer) => write!(f, "p{peer:02} has a slow disk"),
            Self::Clock(peer, error_s) => write!(f, "p{peer:02} has a clock error of {error_s:+} s"),
            Self::Stranded(peer) => write!(f, "p{peer:02} cut from all peers and nodes"),
            Self::Unplugged(peer) => write!(f, "p{peer:02} unplugged"),
        }
    }
}

impl Fault {
    /// Begins or ends the part of the fault that leaves processes running.
    fn set_condition(&self, peers: &Peers, is_active: bool) {
        let cut_nodes = |peer: usize, node: usize| peers.nodes().set_cut(peer, node, is_active);
        match *self {
            Self::Cut(ref links) => links.iter().for_each(|(from, to)| peers.set_cut(*from, *to, is_active)),
            Self::Loss(thousandths) => peers.set_loss(if is_active { thousandths as f64 / 1_000.0 } else { 0.0 }),
            Self::Node(node, condition) => {
                peers
                    .nodes()
                    .set(node, if is_active { condition } else { NodeCondition::Up });
            }
            Self::Unreached(peer, ref nodes) => nodes.iter().for_each(|node| cut_nodes(peer, *node)),
            Self::DiskFull(peer) => peers.machine(peer).change(|machine| machine.is_full = is_active),
            Self::DiskSlow(peer) => peers.machine(peer).change(|machine| machine.is_slow = is_active),
            Self::Clock(peer, error_s) => {
                peers
                    .machine(peer)
                    .change(|machine| machine.clock_error_s = if is_active { error_s } else { 0 });
            }
            Self::Stranded(peer) => {
                Self::Cut(links_of(peer, peers.count())).set_condition(peers, is_active);
                (0..peers.nodes().count()).for_each(|node| cut_nodes(peer, node));
            }
            Self::Unplugged(peer) => {
                Self::Stranded(peer).set_condition(peers, is_active);
                peers.set_unplugged(peer, is_active);
            }
            Self::Killed(_) | Self::Left(_) | Self::Starved(_) | Self::PowerCut(_) | Self::Wiped(_) => {}
        }
    }
}

/// Injects random faults into a cluster.
#[derive(Debug)]
pub(super) struct FaultInjector {
    rng: Rng,
    /// True if machines fail too, and all peers at once.
    has_machine_faults: bool,
    /// True if nodes may freeze, which a check of their port does not notice.
    pub(super) freezes_nodes: bool,
    /// True if a disk was lost since all faults have ended. Two lost disks may lose the catalog.
    has_wiped: bool,
    /// True once a clock was wrong.
    pub(super) has_set_clock: bool,
    next: Duration,
    /// Active faults with their end times.
    active: Vec<(Duration, Fault)>,
}

impl FaultInjector {
    pub(super) fn new(rng: Rng, has_machine_faults: bool) -> Self {
        let (has_wiped, has_set_clock, next, active) = Default::default();
        Self {
            rng,
            has_machine_faults,
            freezes_nodes: false,
            has_wiped,
            has_set_clock,
            next,
            active,
        }
    }

    /// Ends faults that have expired, and starts the next one when it is due.
    pub(super) fn tick(&mut self, peers: &mut Peers, trace: &mut Trace) {
        let now = peers.elapsed();
        self.end_if(peers, trace, |until, _| until <= now);
        if self.next <= now {
            self.next = now + random_time(&mut self.rng, PAUSE_MS);
            let is_of_machine = self.has_machine_faults && self.rng.below(2) == 0;
            let faults = if is_of_machine {
                self.pick_machine_faults(peers)
            } else {
                Vec::from_iter(self.pick(peers))
            };
            for fault in faults {
                let until = now + random_time(&mut self.rng, FAULT_MS);
                self.begin(until, fault, peers, trace);
            }
        }
    }

    /// Ends all active faults, except that each of those that can last for long stays with a probability of one half.
    pub(super) fn clear(&mut self, peers: &mut Peers, trace: &mut Trace) {
        use Fault::{Clock, Killed, Left, Node, PowerCut, Stranded};
        let mut rng = Rng::from_seed(self.rng.bits());
        self.end_if(peers, trace, |_, fault| {
            !matches!(
                fault,
                Killed(_) | Left(_) | Node(..) | PowerCut(_) | Clock(..) | Stranded(_)
            ) || rng.below(2) == 0
        });
        // Without a seed, the other peers cannot find each other after a restart.
        if peers.count() > SEEDS && (0..SEEDS).all(|seed| !peers.is_running(seed) || self.is_stranded(seed)) {
            self.end_if(peers, trace, |_, fault| {
                matches!(fault, Killed(0) | Left(0) | PowerCut(0) | Stranded(0))
            });
        }
    }

    /// Ends all active faults.
    pub(super) fn clear_all(&mut self, peers: &mut Peers, trace: &mut Trace) {
        self.end_if(peers, trace, |_, _| true);
        self.has_wiped = false;
    }

    /// Returns true if a peer is cut from all peers and nodes.
    pub(super) fn is_stranded(&self, peer: usize) -> bool {
        self.active.iter().any(|(_, fault)| *fault == Fault::Stranded(peer))
    }

    fn begin(&mut self, until: Duration, fault: Fault, peers: &mut Peers, trace: &mut Trace) {
        trace.event(peers.elapsed(), &format_args!("-- {fault}"));
        self.has_wiped |= matches!(fault, Fault::Wiped(_));
        self.has_set_clock |= matches!(fault, Fault::Clock(..));
        match fault {
            Fault::Killed(peer) => peers.kill(peer),
            Fault::Left(peer) => peers.leave(peer),
            Fault::Starved(peer) => peers.starve(peer),
            Fault::PowerCut(peer) => peers.cut_power(peer),
            Fault::Wiped(peer) => peers.wipe(peer),
            _ => fault.set_condition(peers, true),
        }
        self.active.push((until, fault));
    }

    fn end_if(&mut self, peers: &mut Peers, trace: &mut Trace, mut ends: impl FnMut(Duration, &Fault) -> bool) {
        let ended: Vec<_> = self
            .active
            .extract_if(.., |(until, fault)| ends(*until, fault))
            .collect();
        for (_, fault) in ended {
            trace.event(peers.elapsed(), &format_args!("-- ended: {fault}"));
            match fault {
                Fault::Killed(peer) | Fault::Left(peer) | Fault::PowerCut(peer) | Fault::Wiped(peer) => {
                    peers.start(peer);
                }
                Fault::Starved(peer) => peers.end_starvation(peer),
                _ => fault.set_condition(peers, false),
            }
            // Other faults may concern the same link or disk.
            self.active
                .iter()
                .for_each(|(_, other)| other.set_condition(peers, true));
        }
    }

    /// Picks a random fault; `None` if it is not possible now.
    fn pick(&mut self, peers: &Peers) -> Option<Fault> {
        let count = peers.count();
        let nodes = peers.nodes().count();
        let peer = self.rng.below(count);
        let other = (peer + 1 + self.rng.below(count - 1)) % count;
        let node = self.rng.below(nodes);
        let is_healthy = peers.responsive(peer).is_some();
        let can_stop = is_healthy && (self.has_machine_faults || peers.running().count() > 2);
        let fault = match self.rng.below(20) {
            0..2 => Fault::Killed(peer),
            2 => Fault::Left(peer),
            3..6 => Fault::Starved(peer),
            6..8 => Fault::Cut(vec![(peer, other), (other, peer)]),
            8..10 => Fault::Cut(vec![(peer, other)]),
            10 => Fault::Cut(self.partition(count)),
            11..13 => Fault::Loss(self.rng.below(300)),
            14 if self.freezes_nodes => Fault::Node(node, NodeCondition::Frozen),
            13..15 => Fault::Node(node, NodeCondition::Refuses),
            15 => Fault::Node(node, NodeCondition::Silent),
            16..18 => Fault::Unreached(peer, vec![node]),
            18 => Fault::Unreached(peer, (0..nodes).collect()),
            _ => {
                peers.suspect(peer, node);
                return None;
            }
        };
        let is_possible = match &fault {
            Fault::Killed(_) | Fault::Left(_) => can_stop,
            Fault::Starved(_) => is_healthy,
            Fault::Node(node, _) => peers.nodes().condition(*node) == NodeCondition::Up,
            _ => true,
        };
        is_possible.then_some(fault)
    }

    /// Picks a random fault of one machine or of all. The holder of the floating address gets more than its share.
    fn pick_machine_faults(&mut self, peers: &Peers) -> Vec<Fault> {
        let healthy: Vec<usize> = (0..peers.count())
            .filter(|peer| peers.responsive(*peer).is_some())
            .collect();
        let holder = peers
            .segment
            .client_target(peers.now())
            .filter(|_| self.rng.below(3) == 0);
        let peer = holder.unwrap_or_else(|| self.rng.below(peers.count()));
        match self.rng.below(20) {
            0..2 if healthy.contains(&peer) => vec![Fault::PowerCut(peer)],
            2 => healthy.into_iter().map(Fault::PowerCut).collect(),
            3 if healthy.contains(&peer) && !self.has_wiped => vec![Fault::Wiped(peer)],
            4..6 => vec![Fault::DiskFull(peer)],
            6 => (0..peers.count()).map(Fault::DiskFull).collect(),
            7..9 => vec![Fault::DiskSlow(peer)],
            9..13 => Vec::from_iter(choose(&mut self.rng, &CLOCK_ERRORS_S).map(|error_s| Fault::Clock(peer, error_s))),
            13..17 => vec![Fault::Cut(links_of(peer, peers.count()))],
            17..19 => vec![Fault::Stranded(peer)],
            19 => vec![Fault::Unplugged(peer)],
            _ => Vec::new(),
        }
    }

    /// Returns all links between two random halves of the cluster.
    fn partition(&mut self, count: usize) -> Vec<(usize, usize)> {
        let sides: Vec<bool> = (0..count).map(|_| self.rng.below(2) == 0).collect();
        let pairs = (0..count).flat_map(|from| (0..count).map(move |to| (from, to)));
        pairs.filter(|(from, to)| sides[*from] != sides[*to]).collect()
    }
}

/// Returns all links from and to a peer.
fn links_of(peer: usize, count: usize) -> Vec<(usize, usize)> {
    (0..count)
        .filter(|other| *other != peer)
        .flat_map(|other| [(peer, other), (other, peer)])
        .collect()
}
