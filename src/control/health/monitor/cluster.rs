//! Simulates whole clusters in virtual time. Every peer has its own health monitor and its own view, and check results
//! are simulated. Hints arrive at once, and peers publish their observations five times a second.

use std::collections::BTreeSet;

use evenkeel_core::model::{
    Check, CheckKind, Health, Member, Node, NodeHealthReport, NodeKey, PeerId, Pool, RegionName, TcpCheck, Verdict,
};
use evenkeel_core::sys;
use evenkeel_core::view::{Event, LocalStatus, NodeView, View, ViewChanges, first_view};

use super::*;
use crate::health::vote::SuspicionCause;

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
/// Interval of gossip.
const GOSSIP: Duration = Duration::from_millis(200);

struct Peer {
    id: PeerId,
    monitor: HealthMonitor,
    view: View,
    alive: bool,
    sent_sweep: Option<Instant>,
}

struct Cluster {
    now: Instant,
    peers: Vec<Peer>,
    nodes: usize,
    /// Nodes that refuse all connections.
    dead: BTreeSet<usize>,
    /// Pairs of a peer and a node that cannot reach each other.
    cut: BTreeSet<(usize, usize)>,
    gossip_at: Instant,
    sweep_at: Instant,
    /// Number of checks of each node.
    probes: Vec<usize>,
    /// Number of hints that arrived.
    hints: usize,
    /// Pairs of a peer and a node that was down for it at any time.
    seen_down: BTreeSet<(usize, usize)>,
}

fn node_id(number: usize) -> NodeId {
    format!("n{number:02}").parse().unwrap()
}

impl Cluster {
    fn new(peers: usize, nodes: usize, check: Check) -> Self {
        let now = sys::now();
        let mut pool = Pool::new("web".parse().unwrap());
        pool.checks = check.into();
        pool.nodes = (0..nodes)
            .map(|number| Node::new(node_id(number), "192.0.2.1:80".parse().unwrap()))
            .collect();
        let catalog = Catalog::new(vec![pool]).unwrap();
        let ids: Vec<PeerId> = (0..peers)
            .map(|number| format!("p{number:02}").parse().unwrap())
            .collect();
        let members = |own: usize| members(own, &ids, |_| true);
        let peer = |own: usize| Peer {
            id: ids[own].clone(),
            monitor: HealthMonitor::new(
                &catalog,
                HashMap::new(),
                members(own),
                now,
                Rng::from_seed(own as u64),
                now,
            ),
            view: first_view(&catalog, members(own), now),
            alive: true,
            sent_sweep: None,
        };
        let mut cluster = Self {
            now,
            peers: (0..peers).map(peer).collect(),
            nodes,
            dead: BTreeSet::new(),
            cut: BTreeSet::new(),
            gossip_at: now,
            sweep_at: now,
            probes: vec![0; nodes],
            hints: 0,
            seen_down: BTreeSet::new(),
        };
        // Afterwards all peers are trusted, and the checks are spread over the interval.
        cluster.run(6 * SECOND);
        cluster
    }

    fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.round();
            let due = self
                .peers
                .iter()
                .filter(|peer| peer.alive)
                .filter_map(|peer| peer.monitor.next_due());
            let views = self
                .peers
                .iter()
                .filter(|peer| peer.alive)
                .filter_map(|peer| peer.view.due());
            let next = due.chain(views).chain([self.gossip_at, self.sweep_at]).min().unwrap();
            self.now = next.max(self.now + MS).min(end);
        }
        self.round();
    }

    /// Runs the cluster until `holds` is true for every live peer, and returns the elapsed time.
    fn until(&mut self, condition: &str, holds: impl Fn(&View) -> bool) -> Duration {
        let began = self.now;
        while !self
            .peers
            .iter()
            .filter(|peer| peer.alive)
            .all(|peer| holds(&peer.view))
        {
            assert!(self.now - began < 60 * SECOND, "never: {condition}");
            self.run(10 * MS);
        }
        self.now - began
    }

    fn round(&mut self) {
        if self.sweep_at <= self.now {
            self.sweep_at = self.now + SECOND;
            self.peers
                .iter_mut()
                .for_each(|peer| peer.monitor.run_periodic_tasks(self.now));
        }
        for at in 0..self.peers.len() {
            if self.peers[at].alive {
                self.run_checks(at);
                self.deliver_hints(at);
                self.apply_outputs(at);
            }
        }
        if self.gossip_at <= self.now {
            self.gossip_at = self.now + GOSSIP;
            self.gossip();
        }
        for (at, peer) in self.peers.iter().enumerate().filter(|(_, peer)| peer.alive) {
            let down = (0..self.nodes).filter(|node| verdict(&peer.view, *node) == Verdict::Down);
            self.seen_down.extend(down.map(|node| (at, node)));
        }
    }

    fn run_checks(&mut self, at: usize) {
        let peer = &mut self.peers[at];
        while let Some(request) = peer.monitor.take_due_check(self.now) {
            self.probes[request.index] += 1;
            let is_there = !self.dead.contains(&request.index) && !self.cut.contains(&(at, request.index));
            let result = if is_there {
                Ok(Health::Up)
            } else {
                Err(CheckFailure::Hard)
            };
            let finding = Finding {
                connect: is_there.then_some(MS),
                ..Finding::new(result, String::new())
            };
            let check_result = CheckResult {
                began: self.now,
                finding,
                responding: is_there.then_some(0),
            };
            if let Some((node, _)) = peer.monitor.on_check_result(request.index, check_result, self.now) {
                let live = &peer.view.node_by_key(node).unwrap().1.live;
                let _ = if is_there {
                    live.clear_suspicion()
                } else {
                    live.suspect()
                };
            }
        }
    }

    fn deliver_hints(&mut self, at: usize) {
        for hint in self.peers[at].monitor.take_due_hints(self.now) {
            let to = self.peers.iter_mut().find(|peer| peer.id == hint.to).unwrap();
            self.hints += 1;
            hint.nodes.iter().for_each(|node| to.monitor.on_hint(node, self.now));
        }
    }

    /// Applies the outputs of the monitor and the current time to the view.
    fn apply_outputs(&mut self, at: usize) {
        let peer = &mut self.peers[at];
        let mut changes = ViewChanges::default();
        while let Some(event) = peer.monitor.take_output() {
            changes.add(&peer.view, event);
        }
        if !changes.is_empty() || peer.view.due().is_some_and(|due| due <= self.now) {
            peer.view = peer.view.with_changes(changes, self.now);
        }
    }

    fn gossip(&mut self) {
        let mut events = Vec::new();
        for peer in self.peers.iter_mut().filter(|peer| peer.alive) {
            let nodes: Vec<(NodeKey, NodeHealthReport)> = (0..self.nodes)
                .map(|number| node(&peer.view, number))
                .map(|node| (node.key, node.own_report()))
                .collect();
            events.push(Event::Heard {
                observer: peer.id.clone(),
                page: 0,
                nodes,
            });
            if std::mem::replace(&mut peer.sent_sweep, peer.view.own_checks_ran_at()) != peer.view.own_checks_ran_at() {
                events.push(Event::Swept {
                    observer: peer.id.clone(),
                    at: self.now,
                });
            }
        }
        for peer in self.peers.iter_mut().filter(|peer| peer.alive) {
            let mut changes = ViewChanges::default();
            let received = events.iter().filter(|event| {
                !matches!(event, Event::Heard { observer, .. } | Event::Swept { observer, .. } if *observer == peer.id)
            });
            received.for_each(|event| changes.add(&peer.view, event.clone()));
            peer.view = peer.view.with_changes(changes, self.now);
        }
    }

    /// Simulates a request from a client of this peer to a node that refuses the connection.
    fn traffic_fails(&mut self, peer: usize, number: usize) {
        let peer = &mut self.peers[peer];
        node(&peer.view, number).live.suspect();
        let key = node(&peer.view, number).key;
        peer.monitor.on_suspicion(key, SuspicionCause::Gone, self.now);
    }

    /// Kills a peer and notifies the others.
    fn kill(&mut self, dead: usize) {
        self.peers[dead].alive = false;
        let ids: Vec<PeerId> = self.peers.iter().map(|peer| peer.id.clone()).collect();
        let living: Vec<bool> = self.peers.iter().map(|peer| peer.alive).collect();
        for own in (0..self.peers.len()).filter(|own| living[*own]) {
            let now = members(own, &ids, |other| living[other]);
            let peer = &mut self.peers[own];
            let existing: BTreeSet<NodeId> = (0..self.nodes)
                .filter(|number| verdict(&peer.view, *number) != Verdict::Unknown)
                .map(node_id)
                .collect();
            peer.monitor
                .set_members(Arc::clone(&now), |node| existing.contains(node), self.now);
            let mut changes = ViewChanges::default();
            changes.add(&peer.view, Event::Members(now));
            peer.view = peer.view.with_changes(changes, self.now);
        }
    }

    /// Returns the number of fresh votes on a node in the view of a peer.
    fn votes(&self, peer: usize, number: usize) -> usize {
        let opinions = self.peers[peer].view.opinions(&node_id(number)).unwrap();
        opinions.iter().filter(|of| of.fresh && of.heard.vote.is_some()).count()
    }
}

fn members(own: usize, ids: &[PeerId], is_alive: impl Fn(usize) -> bool) -> Arc<Members> {
    let member = |number: usize| Member {
        id: ids[number].clone(),
        region: RegionName::default(),
    };
    Arc::new(Members::new(
        member(own),
        (0..ids.len()).filter(|other| is_alive(*other)).map(member),
    ))
}

fn node(view: &View, number: usize) -> &NodeView {
    view.node(&node_id(number)).unwrap().1
}

fn verdict(view: &View, number: usize) -> Verdict {
    node(view, number).state.verdict
}

fn tcp() -> Check {
    Check::of(CheckKind::Tcp(TcpCheck::default()))
}

#[test]
fn one_failed_connection_at_one_peer_takes_a_dead_node_down_at_all_of_them() {
    for peers in [2, 5, 20] {
        // The next regular check is minutes away.
        let mut cluster = Cluster::new(
            peers,
            4,
            Check {
                interval: 600 * SECOND,
                ..tcp()
            },
        );
        cluster.dead.insert(0);
        cluster.probes = vec![0; 4];
        cluster.traffic_fails(peers - 1, 0);
        let took = cluster.until("down at all", |view| verdict(view, 0) == Verdict::Down);
        println!(
            "{peers} peers: down at all after {} ms, {} hints",
            took.as_millis(),
            cluster.hints
        );
        assert!(took <= 2 * GOSSIP + 50 * MS, "{peers} peers: {took:?}");
        assert!(
            cluster.hints <= 4,
            "a peer that received a hint must not send further hints"
        );
        let other_probes: usize = cluster.probes[1..].iter().sum();
        assert_eq!(other_probes, 0, "other nodes must not be checked");
        // The node recovers, and its observers detect that by themselves.
        cluster.dead.clear();
        let took = cluster.until("up at all", |view| verdict(view, 0) == Verdict::Up);
        println!("{peers} peers: up at all after {} ms", took.as_millis());
        assert!(took <= SECOND + GOSSIP, "{peers} peers: {took:?}");
    }
}

#[test]
fn a_peer_that_is_cut_off_from_a_node_never_takes_it_down_for_anybody() {
    for (peers, cut_off) in [(5, 1), (5, 2), (2, 1)] {
        let mut cluster = Cluster::new(peers, 4, tcp());
        cluster.cut.extend((0..cut_off).map(|peer| (peer, 0)));
        cluster.traffic_fails(0, 0);
        cluster.run(60 * SECOND);
        assert!(
            cluster.seen_down.is_empty(),
            "{cut_off} of {peers}: {:?}",
            cluster.seen_down
        );
        for (at, peer) in cluster.peers.iter().enumerate() {
            let expected = if at < cut_off {
                LocalStatus::Ejected
            } else {
                LocalStatus::Admitted
            };
            assert_eq!(node(&peer.view, 0).local(), expected, "{at} of {peers}");
        }
        cluster.cut.clear();
        cluster.run(5 * SECOND);
        assert!(
            cluster
                .peers
                .iter()
                .all(|peer| node(&peer.view, 0).local() == LocalStatus::Admitted)
        );
    }
}

#[test]
fn most_of_the_peers_cut_off_take_the_node_down_for_all_and_only_that_node() {
    let mut cluster = Cluster::new(5, 4, tcp());
    cluster.cut.extend((0..3).map(|peer| (peer, 0)));
    let took = cluster.until("down at all", |view| verdict(view, 0) == Verdict::Down);
    println!("3 of 5 cut off: down at all after {} ms", took.as_millis());
    cluster.run(30 * SECOND);
    assert_eq!(cluster.seen_down, (0..5).map(|peer| (peer, 0)).collect());
}

#[test]
fn a_peer_that_reaches_no_node_is_doubted_by_all_and_takes_no_node_down() {
    for peers in [3, 5, evenkeel_testing::size(10, 20)] {
        let mut cluster = Cluster::new(peers, 12, tcp());
        cluster.cut.extend((0..12).map(|node| (0, node)));
        let doubted: PeerId = cluster.peers[0].id.clone();
        cluster.until("doubted", |view| view.doubtful() == [doubted.clone()]);
        cluster.run(30 * SECOND);
        assert!(cluster.seen_down.is_empty(), "{peers} peers: {:?}", cluster.seen_down);
        cluster.cut.clear();
        cluster.until("believed", |view| view.doubtful().is_empty());
    }
}

#[test]
fn when_an_observer_dies_no_node_is_without_votes_and_another_looks_within_two_intervals() {
    let mut cluster = Cluster::new(20, 10, tcp());
    let counts = |cluster: &Cluster| (0..10).map(|node| cluster.votes(7, node)).collect::<Vec<_>>();
    assert_eq!(counts(&cluster), [3; 10]);
    cluster.kill(3);
    assert!(counts(&cluster).iter().all(|&votes| votes >= 2));
    cluster.run(2 * Check::default().interval);
    assert_eq!(counts(&cluster), [3; 10]);
    assert!(cluster.seen_down.is_empty());
    cluster.probes = vec![0; 10];
    cluster.run(20 * Check::default().interval);
    assert!(
        cluster.probes.iter().all(|probes| (54..=66).contains(probes)),
        "60 of each: {:?}",
        cluster.probes
    );
}

#[test]
fn every_peer_comes_to_the_same_verdicts() {
    let mut cluster = Cluster::new(7, 20, tcp());
    let mut rng = Rng::from_seed(0x51);
    for _ in 0..evenkeel_testing::size(5, 20) {
        match rng.below(3) {
            0 => drop(cluster.dead.insert(rng.below(20))),
            1 => drop(cluster.dead.pop_first()),
            _ => drop(cluster.cut.insert((rng.below(7), rng.below(20)))),
        }
        cluster.run(20 * SECOND);
        let verdicts = |peer: &Peer| (0..20).map(|node| verdict(&peer.view, node)).collect::<Vec<_>>();
        let first = verdicts(&cluster.peers[0]);
        assert!(cluster.peers.iter().all(|peer| verdicts(peer) == first));
        for dead in &cluster.dead {
            assert_eq!(first[*dead], Verdict::Down);
        }
    }
}
