//! Simulates random faults: crashes, lost disks, network partitions, pauses, clock drift, lost and duplicated messages,
//! together with writes and changes of electors. After each event [`TestCluster`] checks that no term has two leaders,
//! that no two leaders have a lease, that no revision has two values, and that no disk went back in time. At the end
//! all faults are repaired, and the cluster must recover.
//!
//! `ELECTION_SEED=7` runs one simulation, `ELECTION_STORIES=10000` that many.

use std::collections::BTreeSet;
use std::slice::from_ref;
use std::time::Duration;

use evenkeel_core::model::{Electors, PeerId, Term};
use evenkeel_testing::size;

use crate::election::event::{ElectorsChange, Event, Leadership};
use crate::election::test_cluster::{Faults, TestCluster, id};
use crate::wire::BallotMemory;

const STEPS: usize = 150;

#[expect(clippy::disallowed_methods, reason = "the environment selects the seeds")]
fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok().and_then(|number| number.parse().ok())
}

struct Simulation {
    cluster: TestCluster,
    all: Vec<PeerId>,
    wiped: BTreeSet<PeerId>,
    writes: u32,
}

impl Simulation {
    fn new(seed: u64) -> Self {
        let mut cluster = TestCluster::new(seed);
        let all: Vec<PeerId> = ["a", "b", "c", "d", "e"].map(id).into();
        let first = Electors::new(all[..3].iter().cloned()).unwrap();
        for peer in &all {
            cluster.add_peer(peer.clone(), Some(first.clone()));
            // Clocks are up to 4 % slow or fast. Leases tolerate 10 %.
            cluster.peers.get_mut(peer).unwrap().rate = 0.96 + 0.08 * cluster.rng.fraction();
        }
        all.iter().for_each(|peer| cluster.start_peer(peer));
        Self {
            cluster,
            all,
            wiped: BTreeSet::new(),
            writes: 0,
        }
    }

    fn random_peer(&mut self) -> PeerId {
        let at = self.cluster.rng.below(self.all.len());
        self.all[at].clone()
    }

    fn leader(&self) -> Option<PeerId> {
        self.cluster.leader().map(|leader| id(&leader))
    }

    fn write_next_value(&mut self) {
        let Some(leader) = self.leader() else { return };
        self.writes += 1;
        self.cluster.propose_value(&leader, &format!("v{}", self.writes));
    }

    /// Returns whether a disk may be lost: only one at a time, and the next one after the peer has recovered.
    fn may_wipe(&mut self) -> bool {
        let peers = &self.cluster.peers;
        self.wiped.retain(|id| {
            peers[id]
                .machine
                .as_ref()
                .is_none_or(|machine| machine.ballots.durable().memory == BallotMemory::Lost)
        });
        self.wiped.is_empty()
    }

    fn run_random_step(&mut self) {
        for peer in self.all.clone() {
            self.cluster.handle_event_at(&peer, Event::CatchUp);
        }
        let peer = self.random_peer();
        let is_up = self.cluster.peers[&peer].machine.is_some();
        match self.cluster.rng.below(21) {
            0 | 1 if is_up => self.cluster.crash(&peer),
            2 if self.may_wipe() => {
                self.wiped.insert(peer.clone());
                self.cluster.wipe(&peer);
            }
            20 if self.may_wipe() => {
                self.wiped.insert(peer.clone());
                self.cluster.damage(&peer);
            }
            3 => {
                let other_peers: Vec<PeerId> = self.all.iter().filter(|id| **id != peer).cloned().collect();
                self.cluster.cut(&[peer], &other_peers);
            }
            4 => {
                let other_peer = self.random_peer();
                if other_peer != peer {
                    self.cluster.cut(&[peer], &[other_peer]);
                }
            }
            5 | 6 => self.cluster.heal(),
            7 => {
                let pause = Duration::from_millis(self.cluster.rng.below(1_000) as u64);
                self.cluster.peers.get_mut(&peer).unwrap().paused_until = self.cluster.clock + pause;
            }
            8 => {
                let Some(leader) = self.leader() else { return };
                // A single elector loses its values with its disk. Users are warned of that, and it is not simulated.
                let electors = self.cluster.peers[&leader]
                    .machine
                    .as_ref()
                    .unwrap()
                    .electors()
                    .map_or(0, Electors::len);
                let adds = self.cluster.rng.below(2) == 0 || electors < 3;
                let change = if adds {
                    ElectorsChange::Add(peer)
                } else {
                    ElectorsChange::Remove(peer)
                };
                self.cluster.handle_event_at(&leader, Event::Change(change));
            }
            9 if is_up => self.cluster.handle_event_at(&peer, Event::Stop),
            10 => self.cluster.faults = Faults::MANY,
            11 => self.cluster.faults = Faults::NONE,
            12..=15 if !is_up => self.cluster.start_peer(&peer),
            _ => self.write_next_value(),
        }
        let ms = self.cluster.rng.below(400) as u64;
        self.cluster.run(Duration::from_millis(ms));
    }

    /// Repairs all faults, and checks that within a few seconds all peers follow one leader, which can commit.
    fn assert_recovers(&mut self, seed: u64) {
        self.cluster.faults = Faults::NONE;
        self.cluster.heal();
        for peer in self.all.clone() {
            self.cluster.peers.get_mut(&peer).unwrap().paused_until = Duration::ZERO;
            // A stopped peer does not campaign any more, so it is restarted.
            if self.cluster.peers[&peer].machine.is_some() {
                self.cluster.crash(&peer);
            }
            self.cluster.start_peer(&peer);
        }
        self.cluster.run(Duration::from_secs(8));
        self.write_next_value();
        self.cluster.run(Duration::from_secs(2));
        let committed: BTreeSet<_> = self
            .cluster
            .peers
            .values()
            .map(|peer| {
                let entry = peer.machine.as_ref().unwrap().committed();
                entry.map(|entry| (entry.revision, entry.hash, entry.electors.clone()))
            })
            .collect();
        let log = || self.cluster.log.join("\n");
        assert!(
            self.leader().is_some(),
            "seed {seed}: no leader\n{}\n{:#?}",
            log(),
            self.cluster.describe_peers()
        );
        assert!(
            committed.len() == 1 && !committed.contains(&None),
            "seed {seed}: {committed:?}\n{}\n{:#?}",
            log(),
            self.cluster.describe_peers()
        );
    }
}

#[test]
fn random_faults_neither_lose_commits_nor_allow_two_active_leaders() {
    let first = env_number("ELECTION_SEED");
    let count = if first.is_some() {
        1
    } else {
        env_number("ELECTION_STORIES").unwrap_or(size(40, 1_000))
    };
    let first = first.unwrap_or(1);
    let mut writes = 0;
    for seed in first..first + count {
        println!("seed {seed}");
        let mut simulation = Simulation::new(seed);
        // The first commit needs every founder.
        simulation.cluster.run(Duration::from_secs(2));
        simulation.write_next_value();
        simulation.cluster.run(Duration::from_secs(1));
        (0..STEPS).for_each(|_| simulation.run_random_step());
        simulation.assert_recovers(seed);
        writes += simulation.writes;
    }
    println!("{count} runs, {writes} attempted writes");
}

#[test]
fn the_same_seed_gives_the_same_run() {
    let run = || {
        let mut simulation = Simulation::new(3);
        (0..STEPS).for_each(|_| simulation.run_random_step());
        simulation.cluster.log
    };
    assert_eq!(run(), run());
}

/// Returns a cluster of this many peers that has committed a value.
fn working_cluster(seed: u64, peers: usize) -> TestCluster {
    let mut cluster = TestCluster::new(seed);
    let all: Vec<PeerId> = ["a", "b", "c", "d", "e"][..peers].iter().map(|name| id(name)).collect();
    let first = Electors::new(all.iter().cloned()).unwrap();
    all.iter()
        .for_each(|peer| cluster.add_peer(peer.clone(), Some(first.clone())));
    all.iter().for_each(|peer| cluster.start_peer(peer));
    cluster.run(Duration::from_secs(2));
    let leader = cluster.leader().unwrap();
    cluster.propose_value(&id(&leader), "first");
    cluster.run(Duration::from_secs(1));
    cluster
}

/// Returns the leader and the term that each running peer knows.
fn known_leaders(cluster: &TestCluster) -> BTreeSet<(Option<PeerId>, Term)> {
    let machines = cluster
        .peers
        .iter()
        .filter_map(|(id, peer)| Some((id, peer.machine.as_ref()?)));
    let leaders = machines.map(|(id, machine)| match machine.leadership() {
        Leadership::Own { .. } => (Some(id.clone()), machine.term()),
        Leadership::Other { leader, .. } => (Some(leader), machine.term()),
        Leadership::Nobody => (None, machine.term()),
    });
    leaders.collect()
}

/// Before the first commit, a leader can do nothing without all electors, and while there is a leader, an operator
/// cannot forget an elector.
#[test]
fn a_new_cluster_that_loses_an_elector_has_no_leader_until_it_is_forgotten() {
    let mut cluster = TestCluster::new(1);
    let all = ["a", "b", "c"].map(id);
    let first = Electors::new(all.iter().cloned()).unwrap();
    all.iter()
        .for_each(|peer| cluster.add_peer(peer.clone(), Some(first.clone())));
    all.iter().for_each(|peer| cluster.start_peer(peer));
    cluster.run(Duration::from_secs(1));
    let leader = id(&cluster.leader().unwrap());
    let lost = all.iter().find(|peer| **peer != leader).unwrap();
    cluster.crash(lost);
    cluster.propose_value(&leader, "first");
    cluster.run(Duration::from_secs(2));
    assert_eq!(cluster.leader(), None, "{}", cluster.log.join("\n"));

    cluster.has_forgotten_elector = true;
    for peer in cluster.running() {
        cluster.handle_event_at(&peer, Event::Forget(lost.clone()));
    }
    cluster.run(Duration::from_secs(2));
    let machines = cluster.peers.values().filter_map(|peer| peer.machine.as_ref());
    let revisions: Vec<u64> = machines
        .filter_map(|machine| Some(machine.committed()?.revision.get()))
        .collect();
    assert_eq!(revisions, [1, 1], "{}", cluster.log.join("\n"));
}

#[test]
fn a_dead_leader_is_replaced_in_a_third_of_a_second() {
    for peers in [3, 5] {
        let mut times_ms = Vec::new();
        for seed in 0..size(80, 200) {
            let mut cluster = working_cluster(seed, peers);
            // A real network, and disks that are used by others.
            cluster.faults = Faults {
                delay_ms: (0, 2),
                disk_ms: (1, 20),
                ..Faults::NONE
            };
            cluster.run(Duration::from_millis(500 + seed % 100));
            let leader = id(&cluster.leader().unwrap());
            cluster.crash(&leader);
            let crashed = cluster.clock;
            let is_replaced = |cluster: &TestCluster| {
                let known = known_leaders(cluster);
                known.len() == 1
                    && known
                        .iter()
                        .all(|(known, _)| known.as_ref().is_some_and(|known| *known != leader))
            };
            while !is_replaced(&cluster) {
                cluster.run(Duration::from_millis(1));
            }
            times_ms.push((cluster.clock - crashed).as_millis());
        }
        times_ms.sort_unstable();
        let (median, worst) = (times_ms[times_ms.len() / 2], times_ms[times_ms.len() - 1]);
        println!("{peers} peers: median {median} ms, worst {worst} ms");
        assert!(median <= 310 && worst <= 400, "{peers} peers: {times_ms:?}");
    }
}

/// Writing a vote takes most of the time for which a candidate usually waits, and it needs two writes.
#[test]
fn a_dead_leader_is_also_replaced_if_all_disks_are_slow() {
    for seed in 0..100 {
        let mut cluster = working_cluster(seed, 3);
        cluster.faults = Faults {
            delay_ms: (0, 40),
            disk_ms: (200, 300),
            ..Faults::NONE
        };
        let leader = id(&cluster.leader().unwrap());
        cluster.crash(&leader);
        cluster.run(Duration::from_secs(8));
        let next = cluster.leader().map(|next| id(&next));
        assert!(
            next.is_some_and(|next| next != leader),
            "seed {seed}:\n{}",
            cluster.log.join("\n")
        );
    }
}

/// A peer without pools has no catalog for a new cluster.
#[test]
fn a_new_cluster_elects_one_leader_and_prefers_those_with_a_catalog() {
    for (yielding, seconds) in [(&["a"][..], 2), (&["a", "b"], 2), (&["a", "b", "c"], 6)] {
        for seed in 0..100 {
            let mut cluster = TestCluster::new(seed);
            let all = ["a", "b", "c"].map(id);
            let first = Electors::new(all.iter().cloned()).unwrap();
            for peer in &all {
                cluster.add_peer(peer.clone(), Some(first.clone()));
                cluster.peers.get_mut(peer).unwrap().yields = yielding.contains(&peer.as_str());
            }
            all.iter().for_each(|peer| cluster.start_peer(peer));
            cluster.run(Duration::from_secs(seconds));
            let leaders: Vec<&String> = cluster.log.iter().filter(|line| line.contains("leads")).collect();
            assert_eq!(leaders.len(), 1, "seed {seed}:\n{}", cluster.log.join("\n"));
            let leader = cluster.leader().unwrap();
            assert!(
                yielding.len() == 3 || !yielding.contains(&leader.as_str()),
                "seed {seed}: {leader}"
            );
        }
    }
}

#[test]
fn electors_that_wait_for_each_other_vote_again_after_one_was_removed_and_added() {
    for seed in 0..size(24, 60) {
        let mut cluster = working_cluster(seed, 5);
        let leader = id(&cluster.leader().unwrap());
        let others: Vec<PeerId> = cluster.running().into_iter().filter(|peer| *peer != leader).collect();
        let lost = [&others[0], &others[usize::try_from(1 + seed % 3).unwrap()]];
        lost.iter().for_each(|peer| cluster.wipe(peer));
        lost.iter().for_each(|peer| cluster.start_peer(peer));
        cluster.run(Duration::from_secs(5));
        let memory = |cluster: &TestCluster, peer: &PeerId| cluster.peers[peer].machine.as_ref().unwrap().memory();
        assert!(
            lost.iter().all(|peer| memory(&cluster, peer) == BallotMemory::Lost),
            "they need each other's status"
        );
        for change in [
            ElectorsChange::Remove(lost[1].clone()),
            ElectorsChange::Add(lost[1].clone()),
        ] {
            let count = if matches!(change, ElectorsChange::Add(_)) { 5 } else { 4 };
            for _ in 0..100 {
                let Some(leader) = cluster.leader().map(|leader| id(&leader)) else {
                    cluster.run(Duration::from_millis(100));
                    continue;
                };
                if cluster.peers[&leader]
                    .machine
                    .as_ref()
                    .unwrap()
                    .committed()
                    .unwrap()
                    .electors
                    .len()
                    == count
                {
                    break;
                }
                cluster.handle_event_at(&leader, Event::Change(change.clone()));
                // Any peer may crash before the change is committed.
                let ms = cluster.rng.below(20) as u64;
                cluster.run(Duration::from_millis(ms));
                let peers = cluster.running();
                let crashed = peers[cluster.rng.below(peers.len())].clone();
                cluster.crash(&crashed);
                cluster.run(Duration::from_millis(300));
                cluster.start_peer(&crashed);
                cluster.run(Duration::from_secs(3));
            }
        }
        let log = cluster.log.join("\n");
        for peer in cluster.running() {
            let electors = cluster.peers[&peer]
                .machine
                .as_ref()
                .unwrap()
                .committed()
                .unwrap()
                .electors
                .len();
            assert_eq!(
                (memory(&cluster, &peer), electors),
                (BallotMemory::Whole, 5),
                "seed {seed}, {peer}:\n{log}"
            );
        }
    }
}

/// One of three electors is a candidate almost all the time; one that lost its disk does not vote.
#[test]
fn a_peer_without_a_path_to_the_leader_gets_changes_from_the_others() {
    for (peers, seed) in [3, 5]
        .into_iter()
        .flat_map(|peers| (0..20).map(move |seed| (peers, seed)))
    {
        let has_disk = seed % 2 == 0;
        let mut cluster = working_cluster(seed, peers);
        let leader = id(&cluster.leader().unwrap());
        let behind = cluster.running().into_iter().find(|peer| *peer != leader).unwrap();
        cluster.cut(from_ref(&leader), from_ref(&behind));
        if !has_disk {
            cluster.wipe(&behind);
            cluster.start_peer(&behind);
        }
        cluster.run(Duration::from_secs(1));
        // Another change comes before each request.
        for revision in 2..12 {
            cluster.propose_value(&leader, &format!("v{revision}"));
            cluster.run(Duration::from_millis(500));
            cluster.handle_event_at(&behind, Event::CatchUp);
        }
        cluster.run(Duration::from_millis(100));
        let machine = cluster.peers[&behind].machine.as_ref().unwrap();
        let committed = machine.committed().map_or(0, |entry| entry.revision.get());
        assert!(
            committed >= 9,
            "{peers} peers, seed {seed}: {committed}\n{}",
            cluster.log.join("\n")
        );
        assert_eq!(cluster.leader(), Some(leader.to_string()), "{peers} peers, seed {seed}");
    }
}

#[test]
fn a_leader_stays_although_all_peers_pause_again_and_again() {
    for seed in 0..size(2, 5) {
        let mut cluster = working_cluster(seed, 3);
        cluster.faults = Faults {
            delay_ms: (0, 20),
            disk_ms: (0, 100),
            ..Faults::NONE
        };
        let before = known_leaders(&cluster);
        for round in 0..6_000 {
            let peer = id(["a", "b", "c"][round % 3]);
            let pause = Duration::from_millis(cluster.rng.below(150) as u64);
            cluster.peers.get_mut(&peer).unwrap().paused_until = cluster.clock + pause;
            cluster.run(Duration::from_millis(100));
        }
        cluster.run(Duration::from_secs(1));
        assert_eq!(
            known_leaders(&cluster),
            before,
            "seed {seed}:\n{}",
            cluster.log.join("\n")
        );
    }
}
