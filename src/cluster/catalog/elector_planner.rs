//! Decides which electors the leader adds and removes by itself, one at a time:
//!
//! - If the only elector founded the cluster and no user has ever changed the electors, it adds two peers: at once
//!   if they are its seeds, have joined by invitation or have joined early, and else after an
//!   hour. It does not if the settings name the electors, or if a release that does not record the founder created
//!   the cluster. Two founders get a third elector in the same way. It chooses among the peers that
//!   `elector_candidates.rs` finds, and prefers regions without an elector.
//! - If several electors lost their votes, they wait for each other, because each needs the status of all others. It
//!   removes them until the last one can vote again, and then adds them again.
//!
//! The list that it aims at is in the catalog ([`ManagedState::target_electors`](super::ManagedState)), so that the
//! next leader continues. A change of the electors by a user removes it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use evenkeel_core::model::{Electors, PeerId, PeerState, RegionName};

use super::elector_candidates::ElectorFitness;
use super::elector_faults::ELECTORS_MIN;
use crate::gossip::PeerRow;
use crate::wire::{BallotMemory, ElectorsChange};

/// Time for which a peer must have run before the leader makes it an elector.
const TENURE_MIN: Duration = Duration::from_secs(3_600);
/// Time for which the leader waits for the tenure of a peer in another region. The peers of one installation start
/// minutes apart.
const REGION_WAIT_MAX: Duration = Duration::from_secs(600);
/// Time after which electors without votes are waiting for each other. A single one votes again sooner.
const MUTUAL_WAIT_MIN: Duration = Duration::from_secs(5);

/// The next step of the leader.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum ElectorStep {
    /// Write this list to the catalog as the one to establish; `None`: there is nothing left to do.
    Aim(Option<Electors>),
    /// Add or remove an elector.
    Change(ElectorsChange),
}

/// Decides about the electors, and remembers for how long the other peers have been running.
#[derive(Debug)]
pub(super) struct ElectorPlanner {
    own_region: RegionName,
    running: BTreeMap<PeerId, RunningPeer>,
}

/// A living peer.
#[derive(Debug)]
struct RunningPeer {
    incarnation: u64,
    region: Option<RegionName>,
    fitness: ElectorFitness,
    memory: BallotMemory,
    /// Time since which the incarnation and the completeness of the ballot are the same.
    since: Instant,
    /// False if no path to the leader works. Such a peer cannot become an elector.
    knows_leader: bool,
    /// Time for which it must have run to become the second or third elector.
    tenure_min: Duration,
}

impl ElectorPlanner {
    pub(super) fn new(own_region: RegionName) -> Self {
        Self {
            own_region,
            running: BTreeMap::new(),
        }
    }

    /// Returns true if an elector has lost its votes, so that a step may become due by the passing of time alone.
    pub(super) fn awaits_votes(&self, electors: &Electors) -> bool {
        self.running
            .iter()
            .any(|(id, peer)| peer.memory == BallotMemory::Lost && electors.contains(id))
    }

    /// Records the state of the other peers. `counts_as_seed` is true for this peer's seeds and early joiners.
    pub(super) fn observe(
        &mut self,
        rows: &[PeerRow],
        counts_as_seed: impl Fn(&PeerRow) -> bool,
        fitness: impl Fn(&PeerRow) -> ElectorFitness,
        now: Instant,
    ) {
        let mut running = BTreeMap::new();
        for row in rows.iter().filter(|row| row.state != PeerState::Dead && !row.leaving) {
            let Some(report) = &row.election else { continue };

            let since = match self.running.get(&row.id) {
                Some(before) if before.incarnation == row.incarnation && before.memory == report.memory => before.since,
                _ => now,
            };
            let is_meant_to_stay = counts_as_seed(row) || row.setup.is_some_and(|setup| setup.has_joined);

            let peer = RunningPeer {
                incarnation: row.incarnation,
                region: row.region.clone(),
                fitness: fitness(row),
                memory: report.memory,
                since,
                knows_leader: report.leader.is_some(),
                tenure_min: if is_meant_to_stay { Duration::ZERO } else { TENURE_MIN },
            };
            running.insert(row.id.clone(), peer);
        }
        self.running = running;
    }

    /// Returns the next step that takes the current `electors` toward the `target` in the catalog, or `None` if the
    /// leader `own` has nothing to do now.
    ///
    /// An elector that has lost its votes needs the status of all others to vote again, so two such electors are in a
    /// deadlock. The leader then saves the current list as the target, removes all but one of them, and adds them back.
    pub(super) fn next_step(
        &self,
        own: &PeerId,
        electors: &Electors,
        target: Option<&Electors>,
        now: Instant,
    ) -> Option<ElectorStep> {
        let without_votes: Vec<&PeerId> = electors
            .others(own)
            .filter(|id| self.has_run(id, BallotMemory::Lost, MUTUAL_WAIT_MIN, now))
            .collect();
        let is_deadlocked = without_votes.len() > 1;

        let Some(target) = target else {
            let are_all_running = electors.others(own).all(|id| self.running.contains_key(id));
            if is_deadlocked && are_all_running {
                let save_as_target = ElectorStep::Aim(Some(electors.clone()));
                return Some(save_as_target);
            }
            return None;
        };

        let clear_target = ElectorStep::Aim(None);
        if electors.iter().any(|id| !target.contains(id)) {
            // A user has added an elector through a leader of an earlier release, which does not clear the target.
            return Some(clear_target);
        }
        if electors.len() == 1 {
            return self.step_towards_three(own, target, now);
        }
        if electors.len() == 2 && target == electors {
            return Some(ElectorStep::Aim(Some(self.choose_three(electors, now)?)));
        }
        if is_deadlocked {
            return without_votes.last().copied().map(remove);
        }

        match target.iter().find(|id| !electors.contains(id)) {
            Some(missing) => self.step_for_missing_elector(own, electors, missing, now),
            None if without_votes.is_empty() => Some(clear_target),
            // The list is complete, but the target stays until every elector can vote again.
            None => None,
        }
    }

    /// Returns the step that adds `missing` if that peer is ready. Otherwise two electors go back to one, and a longer
    /// list stays as it is.
    fn step_for_missing_elector(
        &self,
        own: &PeerId,
        electors: &Electors,
        missing: &PeerId,
        now: Instant,
    ) -> Option<ElectorStep> {
        if self.is_ready(missing, Duration::ZERO, now) {
            return Some(add(missing));
        }
        if electors.len() == 2 {
            // The third elector is not ready, and two are worse than one: the loss of either would stop the cluster.
            return electors.others(own).next().map(remove);
        }
        None
    }

    /// Returns the next step of the only elector; `None` until two other peers have run for long enough.
    fn step_towards_three(&self, own: &PeerId, target: &Electors, now: Instant) -> Option<ElectorStep> {
        let three = self.choose_three(&Electors::alone(own.clone()), now)?;
        if *target == three {
            target.others(own).next().map(add)
        } else {
            Some(ElectorStep::Aim(Some(three)))
        }
    }

    /// Extends the electors to three; `None` until enough peers are ready, or while more regions are within reach.
    fn choose_three(&self, electors: &Electors, now: Instant) -> Option<Electors> {
        let mut ready = Vec::new();
        let mut ready_soon = Vec::new();
        for (id, peer) in &self.running {
            if peer.fitness == ElectorFitness::Fit && self.is_ready(id, peer.tenure_min, now) {
                ready.push(id);
            }
            if peer.fitness != ElectorFitness::Unfit && self.is_ready(id, peer.tenure_min, now + REGION_WAIT_MAX) {
                ready_soon.push(id);
            }
        }

        let chosen = self.spread_over_regions(electors, &ready)?;
        let chosen_soon = self.spread_over_regions(electors, &ready_soon)?;
        if self.count_regions(&chosen_soon) > self.count_regions(&chosen) {
            return None;
        }
        Some(chosen)
    }

    /// Adds candidates until there are three electors. Each is the first one in a new region, or else the first one.
    fn spread_over_regions(&self, electors: &Electors, candidates: &[&PeerId]) -> Option<Electors> {
        let mut chosen = electors.clone();
        while chosen.len() < ELECTORS_MIN {
            let remaining = candidates.iter().copied().filter(|id| !chosen.contains(id));
            let extended: Vec<Electors> = remaining.filter_map(|id| chosen.with(id.clone()).ok()).collect();
            chosen = extended
                .into_iter()
                .min_by_key(|list| Reverse(self.count_regions(list)))?;
        }
        Some(chosen)
    }

    /// Counts the regions of electors, one of which is this peer.
    fn count_regions(&self, electors: &Electors) -> usize {
        let others = electors.iter().filter_map(|id| self.running.get(id)?.region.as_ref());
        let regions: BTreeSet<&RegionName> = others.chain([&self.own_region]).collect();
        regions.len()
    }

    /// Returns whether a peer has run with this state of its ballot for at least `duration`.
    fn has_run(&self, id: &PeerId, memory: BallotMemory, duration: Duration, now: Instant) -> bool {
        let Some(peer) = self.running.get(id) else { return false };
        peer.memory == memory && now.saturating_duration_since(peer.since) >= duration
    }

    /// Returns whether a peer knows the leader, and has had a complete ballot for at least `duration`.
    fn is_ready(&self, id: &PeerId, duration: Duration, now: Instant) -> bool {
        let knows_leader = self.running.get(id).is_some_and(|peer| peer.knows_leader);
        knows_leader && self.has_run(id, BallotMemory::Whole, duration, now)
    }
}

fn add(peer: &PeerId) -> ElectorStep {
    ElectorStep::Change(ElectorsChange::Add(peer.clone()))
}

fn remove(peer: &PeerId) -> ElectorStep {
    ElectorStep::Change(ElectorsChange::Remove(peer.clone()))
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use evenkeel_core::sys;

    use super::*;
    use crate::gossip::{ElectionReport, PeerSetup};

    /// A cluster whose leader is `a` and executes each step at once.
    struct Cluster {
        planner: ElectorPlanner,
        electors: Electors,
        target: Option<Electors>,
        rows: Vec<PeerRow>,
        seeds: Vec<SocketAddr>,
        /// Peers without an entry are fit.
        fitness: BTreeMap<&'static str, ElectorFitness>,
        now: Instant,
    }

    fn electors(ids: &str) -> Electors {
        Electors::new(ids.split(',').map(|id| id.parse().unwrap())).unwrap()
    }

    impl Cluster {
        fn new(ids: &str, target: Option<&str>, others: &str) -> Self {
            let now = sys::now();
            let row = |id: &str| {
                let election = Some(ElectionReport {
                    memory: BallotMemory::Whole,
                    leader: Some("a".parse().unwrap()),
                });
                PeerRow {
                    election,
                    ..PeerRow::new(id.parse().unwrap(), "192.0.2.1:7940".parse().unwrap(), now)
                }
            };
            let rows = others.split(',').map(row).collect();
            Self {
                planner: ElectorPlanner::new("eu".parse().unwrap()),
                electors: electors(ids),
                target: target.map(electors),
                rows,
                seeds: Vec::new(),
                fitness: BTreeMap::new(),
                now,
            }
        }

        fn set(&mut self, id: &str, state: PeerState, memory: BallotMemory) {
            let row = self.rows.iter_mut().find(|row| row.id.as_str() == id).unwrap();
            let leader = Some("a".parse().unwrap());
            (row.state, row.election) = (state, Some(ElectionReport { memory, leader }));
        }

        fn set_regions(&mut self, regions: &str) {
            for (row, region) in self.rows.iter_mut().zip(regions.split(',')) {
                row.region = Some(region.parse().unwrap());
            }
        }

        /// Lets time pass, and returns the electors after each change.
        fn run(&mut self, seconds: u64) -> Vec<String> {
            let mut changes = Vec::new();
            for _ in 0..seconds {
                self.now += Duration::from_secs(1);
                self.planner.observe(
                    &self.rows,
                    |row| self.seeds.contains(&row.address),
                    |row| {
                        self.fitness
                            .get(row.id.as_str())
                            .copied()
                            .unwrap_or(ElectorFitness::Fit)
                    },
                    self.now,
                );
                match self
                    .planner
                    .next_step(&"a".parse().unwrap(), &self.electors, self.target.as_ref(), self.now)
                {
                    None => continue,
                    Some(ElectorStep::Aim(target)) => self.target = target,
                    Some(ElectorStep::Change(change)) => {
                        self.electors = match change {
                            ElectorsChange::Add(id) => self.electors.with(id),
                            ElectorsChange::Remove(id) => self.electors.without(&id),
                        }
                        .unwrap();
                        changes.push(self.electors.to_string());
                    }
                }
                // An elector without votes recovers if all others have theirs.
                let lost = |row: &PeerRow| row.election.as_ref().unwrap().memory == BallotMemory::Lost;
                for at in 0..self.rows.len() {
                    let own = self.rows[at].id.clone();
                    let others = self
                        .rows
                        .iter()
                        .filter(|row| row.id != own && self.electors.contains(&row.id));
                    if !others.into_iter().any(lost) {
                        self.rows[at].election.as_mut().unwrap().memory = BallotMemory::Whole;
                    }
                }
            }
            changes
        }
    }

    #[test]
    fn a_founder_gets_two_more_electors_after_an_hour() {
        let mut cluster = Cluster::new("a", Some("a"), "b,c,d");
        assert_eq!(cluster.run(1_800), [""; 0]);
        // A restart begins the hour again.
        cluster.rows[0].incarnation += 1;
        assert_eq!(cluster.run(1_801), [""; 0]);
        assert_eq!(cluster.run(10), ["a,c", "a,c,d"]);
        assert_eq!((cluster.run(7_200), cluster.target), (vec![], None));
    }

    #[test]
    fn new_electors_are_in_as_many_regions_as_possible() {
        for (founders, regions, expected) in [
            ("a", "eu,us,us,ap", "a,c,e"),
            ("a", "eu,eu,eu,us", "a,b,e"),
            ("a", "eu,eu,eu,eu", "a,b,c"),
            ("a,b", "us,us,eu,ap", "a,b,e"),
            ("a,b,c", "eu,eu,us,ap", "a,b,c"),
        ] {
            let mut cluster = Cluster::new(founders, Some(founders), "b,c,d,e");
            cluster.set_regions(regions);
            cluster.run(60);
            // The tenure of the last peer ends a minute after that of the others.
            cluster.rows[3].incarnation += 1;
            cluster.run(3_610);
            assert_eq!(cluster.electors.to_string(), expected, "{regions}");
        }
    }

    #[test]
    fn unfit_peers_never_become_electors_even_as_seeds() {
        for founders in ["a", "a,b"] {
            let mut cluster = Cluster::new(founders, Some(founders), "b,c,d");
            cluster.seeds = vec![cluster.rows[0].address];
            cluster.fitness = BTreeMap::from([("c", ElectorFitness::Unfit), ("d", ElectorFitness::Untested)]);
            assert_eq!(cluster.run(7_200), [""; 0]);
        }
    }

    #[test]
    fn the_leader_waits_for_the_first_dial_of_a_peer_in_another_region() {
        for (result, expected) in [(ElectorFitness::Fit, "a,b,d"), (ElectorFitness::Unfit, "a,b,c")] {
            let mut cluster = Cluster::new("a", Some("a"), "b,c,d");
            cluster.set_regions("us,us,ap");
            cluster.seeds = vec![cluster.rows[0].address];
            cluster.fitness.insert("d", ElectorFitness::Untested);
            assert_eq!(cluster.run(5), [""; 0]);

            cluster.fitness.insert("d", result);
            assert_eq!(cluster.run(5), ["a,b", expected]);
        }
    }

    #[test]
    fn two_peers_keep_one_elector() {
        assert_eq!(Cluster::new("a", Some("a"), "b").run(7_200), [""; 0]);
        // The third peer dies after the second one was added.
        let mut cluster = Cluster::new("a,b", Some("a,b,c"), "b,c");
        cluster.set("c", PeerState::Dead, BallotMemory::Whole);
        assert_eq!(cluster.run(7_200), ["a"]);
        cluster.set("c", PeerState::Alive, BallotMemory::Whole);
        assert_eq!(
            (cluster.run(3_590), cluster.run(20)),
            (vec![], vec!["a,b".to_owned(), "a,b,c".to_owned()])
        );
    }

    #[test]
    fn a_peer_without_a_path_to_the_leader_does_not_become_an_elector() {
        for (electors, changes) in [("a", &["a,c", "a,c,d"][..]), ("a,c", &["a"])] {
            let mut cluster = Cluster::new(electors, Some(if electors == "a" { "a" } else { "a,b,c" }), "b,c,d");
            cluster.rows[0].election = Some(ElectionReport {
                memory: BallotMemory::Whole,
                leader: None,
            });
            assert_eq!(
                cluster.run(if electors == "a" { 3_610 } else { 10 }),
                changes,
                "{electors}"
            );
        }
    }

    #[test]
    fn electors_that_a_user_chose_stay() {
        // A user's change through a leader of an earlier release leaves the target in the catalog.
        for (chosen, target) in [("a", None), ("a,b", None), ("a,b", Some("a")), ("a,b,c,d", None)] {
            assert_eq!(
                Cluster::new(chosen, target, "b,c,d").run(7_200),
                [""; 0],
                "{chosen}, {target:?}"
            );
        }
    }

    #[test]
    fn electors_that_wait_for_each_other_are_removed_and_added_again() {
        for (all, lost, changes) in [
            ("a,b,c,d,e", "d,e", &["a,b,c,d", "a,b,c,d,e"][..]),
            (
                "a,b,c,d,e,f,g",
                "b,d,g",
                &["a,b,c,d,e,f", "a,b,c,e,f", "a,b,c,d,e,f", "a,b,c,d,e,f,g"],
            ),
            ("a,b,c,d,e", "c", &[]),
        ] {
            let mut cluster = Cluster::new(all, None, &all[2..]);
            lost.split(',')
                .for_each(|id| cluster.set(id, PeerState::Alive, BallotMemory::Lost));
            assert_eq!(cluster.run(4), [""; 0], "they may still recover");
            assert_eq!(
                (cluster.run(20), cluster.target),
                (changes.iter().map(ToString::to_string).collect(), None)
            );
        }
    }

    #[test]
    fn nothing_is_removed_while_an_elector_is_dead() {
        let mut cluster = Cluster::new("a,b,c,d,e,f,g", None, "b,c,d,e,f,g");
        cluster.set("b", PeerState::Dead, BallotMemory::Whole);
        ["f", "g"]
            .into_iter()
            .for_each(|id| cluster.set(id, PeerState::Alive, BallotMemory::Lost));
        assert_eq!((cluster.run(60), cluster.target), (vec![], None));
    }

    #[test]
    fn seeds_and_invited_peers_become_electors_at_once_unless_a_user_has_chosen_them() {
        for (target, expected) in [(Some("a"), &["a,c", "a,c,d"][..]), (None, &[])] {
            let mut cluster = Cluster::new("a", target, "b,c,d");
            cluster.rows[1].setup = Some(PeerSetup {
                has_joined: true,
                ..PeerSetup::default()
            });
            assert_eq!(cluster.run(60), [""; 0]);
            cluster.rows[2].address = "192.0.2.4:7940".parse().unwrap();
            cluster.seeds = vec![cluster.rows[2].address];
            assert_eq!(cluster.run(5), expected);
        }
    }
}
