//! Simulates a few peers with a network and a clock, in one thread and from one seed. The transcripts and the
//! simulation use it. Messages are encoded, ballots have the format of the file, and the clock of each peer has its own
//! rate.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use evenkeel_core::model::{Electors, EntryHeader, MinElectionTimeout, PeerId, Preset, Revision, ValueHash};
use evenkeel_core::sys::{self, Rng};

use crate::election::ballot::{Ballot, Vote};
use crate::election::clock::ClockReading;
use crate::election::event::{Event, Leadership, Output};
use crate::election::machine::Election;
use crate::election::settings::{ElectionSettings, ElectionTiming};
use crate::wire::{BallotMemory, ElectionMessage};

pub(super) struct TestCluster {
    start: Instant,
    pub(super) clock: Duration,
    pub(super) peers: BTreeMap<PeerId, Peer>,
    queue: BTreeMap<(Duration, u64), QueuedEvent>,
    queued: u64,
    cut: BTreeSet<(PeerId, PeerId)>,
    pub(super) rng: Rng,
    pub(super) faults: Faults,
    /// The log of events, one line each.
    pub(super) log: Vec<String>,
    /// The number of messages that each peer has received, and the last of them.
    pub(super) received: BTreeMap<PeerId, (usize, ElectionMessage)>,
    names: BTreeMap<ValueHash, String>,
    /// The leaders by term and first electors. Clusters that were founded separately have separate terms.
    leaders: BTreeMap<(u64, Option<Electors>), PeerId>,
    committed: BTreeMap<Revision, EntryHeader>,
    /// Set if an operator removed a lost elector. Then a revision may have different electors on different peers.
    pub(super) has_forgotten_elector: bool,
}

/// The faults of the network and the disks.
#[derive(Clone, Copy, Debug)]
pub(super) struct Faults {
    pub(super) delay_ms: (u64, u64),
    pub(super) loss_rate: f64,
    pub(super) duplicate_rate: f64,
    pub(super) disk_ms: (u64, u64),
}

impl Faults {
    pub(super) const NONE: Self = Self {
        delay_ms: (1, 1),
        loss_rate: 0.0,
        duplicate_rate: 0.0,
        disk_ms: (2, 2),
    };
    pub(super) const MANY: Self = Self {
        delay_ms: (0, 80),
        loss_rate: 0.1,
        duplicate_rate: 0.1,
        disk_ms: (0, 40),
    };
}

pub(super) struct Peer {
    pub(super) named: Option<Electors>,
    /// The content of the ballot file, and the hashes of the stored values.
    file: Option<Vec<u8>>,
    values: BTreeSet<ValueHash>,
    /// Set if a value was lost while the ballot was kept.
    is_damaged: bool,
    pub(super) machine: Option<Election>,
    starts: u64,
    /// The rate of its clock; 1.0 is exact.
    pub(super) rate: f64,
    /// The time until which the peer is paused.
    pub(super) paused_until: Duration,
    /// Set if the peer leaves the first election to others.
    pub(super) yields: bool,
}

enum QueuedEvent {
    Message {
        from: PeerId,
        to: PeerId,
        bytes: Vec<u8>,
    },
    Written {
        peer: PeerId,
        starts: u64,
        number: u64,
        file: Vec<u8>,
    },
    Fetched {
        peer: PeerId,
        starts: u64,
        value: ValueHash,
        from: PeerId,
    },
}

pub(super) fn id(text: &str) -> PeerId {
    text.parse().unwrap()
}

impl TestCluster {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            start: sys::now(),
            clock: Duration::ZERO,
            peers: BTreeMap::new(),
            queue: BTreeMap::new(),
            queued: 0,
            cut: BTreeSet::new(),
            rng: Rng::from_seed(seed),
            faults: Faults::NONE,
            log: Vec::new(),
            received: BTreeMap::new(),
            names: BTreeMap::new(),
            leaders: BTreeMap::new(),
            committed: BTreeMap::new(),
            has_forgotten_elector: false,
        }
    }

    pub(super) fn add_peer(&mut self, peer: PeerId, named: Option<Electors>) {
        let peer_state = Peer {
            named,
            file: None,
            values: BTreeSet::new(),
            is_damaged: false,
            machine: None,
            starts: 0,
            rate: 1.0,
            paused_until: Duration::ZERO,
            yields: false,
        };
        self.peers.insert(peer, peer_state);
    }

    pub(super) fn start_peer(&mut self, peer: &PeerId) {
        let now = self.now(peer);
        let timing = ElectionTiming::from_preset(Preset::Lan);
        let state = self.peers.get_mut(peer).unwrap();
        assert!(state.machine.is_none(), "{peer} is already running");
        let mut ballot = match &state.file {
            Some(file) => Ballot::decode(file).unwrap(),
            None => Ballot::lost(MinElectionTimeout::default()),
        };
        let is_stored = |value| state.values.contains(&value);
        if !ballot.values().all(is_stored) {
            assert!(
                state.is_damaged,
                "a value must be written before the ballot that refers to it"
            );
            let committed_is_there = ballot.committed.as_ref().is_some_and(|entry| is_stored(entry.hash));
            ballot = ballot.after_value_loss(committed_is_there);
        }
        state.starts += 1;
        let timing = if state.yields {
            timing.yielding_first_election()
        } else {
            timing
        };
        let settings = ElectionSettings {
            own: peer.clone(),
            timing,
        };
        state.machine = Some(Election::new(settings, ballot, now, &mut self.rng));
        let named = state.named.clone();
        self.handle_event_at(peer, Event::FirstElectors(named));
        for other_peer in self.running() {
            self.set_link(peer, &other_peer, true);
        }
    }

    pub(super) fn crash(&mut self, peer: &PeerId) {
        self.peers.get_mut(peer).unwrap().machine = None;
        for other_peer in self.running() {
            self.handle_event_at(&other_peer, Event::Unlinked(peer.clone()));
        }
    }

    /// Crashes a peer and damages the file of its last accepted value.
    pub(super) fn damage(&mut self, peer: &PeerId) {
        self.crash(peer);
        let state = self.peers.get_mut(peer).unwrap();
        let ballot = state.file.as_ref().map(|file| Ballot::decode(file).unwrap());
        if let Some(entry) = ballot.and_then(|ballot| ballot.accepted) {
            state.values.remove(&entry.hash);
            state.is_damaged = true;
        }
    }

    pub(super) fn wipe(&mut self, peer: &PeerId) {
        self.crash(peer);
        let state = self.peers.get_mut(peer).unwrap();
        state.file = None;
        state.values.clear();
        if self.peers.values().all(|peer| peer.file.is_none()) {
            // No peer remembers anything, so the next start founds another cluster.
            self.leaders.clear();
            self.committed.clear();
        }
    }

    /// Cuts all links between two groups of peers.
    pub(super) fn cut(&mut self, group: &[PeerId], other_group: &[PeerId]) {
        for a in group {
            for b in other_group {
                self.cut.extend([(a.clone(), b.clone()), (b.clone(), a.clone())]);
                self.set_link(a, b, false);
            }
        }
    }

    pub(super) fn heal(&mut self) {
        for (a, b) in std::mem::take(&mut self.cut) {
            if a < b {
                self.set_link(&a, &b, true);
            }
        }
    }

    fn set_link(&mut self, a: &PeerId, b: &PeerId, is_up: bool) {
        if a == b || (is_up && self.cut.contains(&(a.clone(), b.clone()))) {
            return;
        }
        for (to, of) in [(a, b), (b, a)] {
            let event = if is_up {
                Event::Linked(of.clone())
            } else {
                Event::Unlinked(of.clone())
            };
            if self.peers[of].machine.is_some() {
                self.handle_event_at(to, event);
            }
        }
    }

    pub(super) fn running(&self) -> Vec<PeerId> {
        self.peers
            .iter()
            .filter(|(_, peer)| peer.machine.is_some())
            .map(|(id, _)| id.clone())
            .collect()
    }

    pub(super) fn now(&self, peer: &PeerId) -> ClockReading {
        let peer = &self.peers[peer];
        ClockReading {
            at: self.start + self.clock.mul_f64(peer.rate),
            asleep: Duration::ZERO,
        }
    }

    /// Proposes a value at a peer.
    pub(super) fn propose_value(&mut self, peer: &PeerId, text: &str) {
        let value = ValueHash::of(text.as_bytes());
        self.names.insert(value, text.to_owned());
        let Some(state) = self.peers.get_mut(peer) else { return };
        let Some(machine) = &state.machine else { return };
        state.values.insert(value);
        let on = machine.committed().map(|entry| entry.revision).unwrap_or_default();
        self.handle_event_at(peer, Event::Propose { on, value });
    }

    pub(super) fn run(&mut self, time: Duration) {
        let end = self.clock + time;
        loop {
            let item = self.queue.keys().next().map(|(at, _)| *at);
            let due = self
                .running()
                .into_iter()
                .filter_map(|id| Some((self.next_timer(&id)?, id)))
                .min();
            match (item, due) {
                (Some(at), due) if at <= end && due.as_ref().is_none_or(|(due, _)| at <= *due) => {
                    self.clock = self.clock.max(at);
                    let (_, item) = self.queue.pop_first().unwrap();
                    self.handle_queued(item);
                }
                (_, Some((at, peer))) if at <= end => {
                    self.clock = self.clock.max(at);
                    self.handle_event_at(&peer, Event::DeadlineReached);
                }
                _ => break,
            }
        }
        self.clock = end;
    }

    /// Returns the simulated time at which the timer of a peer fires.
    fn next_timer(&self, id: &PeerId) -> Option<Duration> {
        let peer = &self.peers[id];
        let at = peer
            .machine
            .as_ref()?
            .next_deadline()?
            .saturating_duration_since(self.start);
        // Without the extra microsecond, rounding could let the timer fire too early again and again.
        Some(
            (at.div_f64(peer.rate) + Duration::from_micros(1))
                .max(peer.paused_until)
                .max(self.clock),
        )
    }

    fn handle_queued(&mut self, item: QueuedEvent) {
        let to = match &item {
            QueuedEvent::Message { to, .. } => to,
            QueuedEvent::Written { peer, .. } | QueuedEvent::Fetched { peer, .. } => peer,
        };
        let paused_until = self.peers[to].paused_until;
        if paused_until > self.clock {
            return self.enqueue(paused_until, item);
        }
        match item {
            QueuedEvent::Message { from, to, bytes } => {
                let message = ElectionMessage::decode(&bytes).unwrap();
                let count = self.received.get(&to).map_or(0, |(count, _)| *count);
                self.received.insert(to.clone(), (count + 1, message.clone()));
                self.handle_event_at(&to, Event::Received { from, message });
            }
            QueuedEvent::Written {
                peer,
                starts,
                number,
                file,
            } => {
                let state = self.peers.get_mut(&peer).unwrap();
                if state.starts == starts && state.machine.is_some() {
                    let (old, new) = (state.file.replace(file), state.file.clone().unwrap());
                    check_disk(&peer, old.as_deref(), &new);
                    self.handle_event_at(&peer, Event::Persisted(number));
                }
            }
            QueuedEvent::Fetched {
                peer,
                starts,
                value,
                from,
            } => {
                let is_available = self.peers[&from].values.contains(&value) && self.peers[&from].machine.is_some();
                let is_cut = self.cut.contains(&(peer.clone(), from));
                let state = self.peers.get_mut(&peer).unwrap();
                if state.starts == starts {
                    let event = if is_available && !is_cut {
                        Event::Fetched(value)
                    } else {
                        Event::FetchFailed(value)
                    };
                    if matches!(event, Event::Fetched(_)) {
                        state.values.insert(value);
                    }
                    self.handle_event_at(&peer, event);
                }
            }
        }
    }

    fn enqueue(&mut self, at: Duration, item: QueuedEvent) {
        self.queued += 1;
        self.queue.insert((at, self.queued), item);
    }

    fn random_delay(&mut self, (least, most): (u64, u64)) -> Duration {
        Duration::from_millis(least) + Duration::from_millis(most - least).mul_f64(self.rng.fraction())
    }

    pub(super) fn handle_event_at(&mut self, peer: &PeerId, event: Event) {
        let now = self.now(peer);
        let Some(machine) = &mut self.peers.get_mut(peer).unwrap().machine else {
            return;
        };
        machine.handle(event, now, &mut self.rng);
        while let Some(output) = self
            .peers
            .get_mut(peer)
            .unwrap()
            .machine
            .as_mut()
            .unwrap()
            .poll_output()
        {
            self.apply_output(peer, output);
        }
        self.check_leases();
    }

    fn apply_output(&mut self, peer: &PeerId, output: Output) {
        let starts = self.peers[peer].starts;
        match output {
            Output::Persist { number, ballot } => {
                let at = self.clock + self.random_delay(self.faults.disk_ms);
                self.enqueue(
                    at,
                    QueuedEvent::Written {
                        peer: peer.clone(),
                        starts,
                        number,
                        file: ballot.encode().unwrap(),
                    },
                );
            }
            Output::Send { to, message } => {
                let is_cut = self.cut.contains(&(peer.clone(), to.clone()));
                let is_lost = self.faults.loss_rate > 0.0 && self.rng.fraction() < self.faults.loss_rate;
                if is_cut || is_lost || !self.peers.contains_key(&to) {
                    return;
                }
                let bytes = message.encode().unwrap();
                let copies = if self.faults.duplicate_rate > 0.0 && self.rng.fraction() < self.faults.duplicate_rate {
                    2
                } else {
                    1
                };
                for _ in 0..copies {
                    let at = self.clock + self.random_delay(self.faults.delay_ms);
                    let (from, to) = (peer.clone(), to.clone());
                    self.enqueue(
                        at,
                        QueuedEvent::Message {
                            from,
                            to,
                            bytes: bytes.clone(),
                        },
                    );
                }
            }
            Output::Fetch { value, from } => {
                let at = self.clock + self.random_delay(self.faults.delay_ms);
                self.enqueue(
                    at,
                    QueuedEvent::Fetched {
                        peer: peer.clone(),
                        starts,
                        value,
                        from,
                    },
                );
            }
            Output::Committed(entry) => {
                let name = self.names.get(&entry.hash).map_or("?", String::as_str);
                let (revision, electors) = (entry.revision, &entry.electors);
                self.log.push(format!(
                    "{peer} has committed revision {revision}: {name}, electors {electors}"
                ));
                self.check_commit(peer, &entry);
            }
            Output::LeaderChanged(leadership) => {
                let line = match leadership {
                    Leadership::Nobody => format!("{peer} follows nobody"),
                    Leadership::Other { leader, term } => format!("{peer} follows {leader} in term {term}"),
                    Leadership::Own { term, first } => {
                        let founders = self.peers[peer].named.clone();
                        let elected = self
                            .leaders
                            .entry((term.get(), founders))
                            .or_insert_with(|| peer.clone());
                        assert_eq!(elected, peer, "term {term} has two leaders");
                        format!(
                            "{peer} leads term {term}{}",
                            if first { ", and has no value yet" } else { "" }
                        )
                    }
                };
                self.log.push(line);
            }
            Output::Declined(why) => self.log.push(format!("{peer} declines: {why}")),
            Output::Stranger { peer: stranger, .. } => {
                self.log
                    .push(format!("{peer} meets {stranger}, which is of another cluster"));
            }
        }
    }

    /// Checks that each revision has one value in one cluster, and that revisions are consecutive.
    fn check_commit(&mut self, peer: &PeerId, entry: &EntryHeader) {
        let other_cluster = self
            .committed
            .iter()
            .find(|(_, other_cluster)| other_cluster.cluster != entry.cluster);
        if other_cluster.is_some() {
            // A transcript covers clusters that were founded separately. Each has its own revisions.
            return;
        }
        let newest = self.committed.keys().next_back().copied().unwrap_or_default();
        let revision = entry.revision;
        let committed = self.committed.entry(revision).or_insert_with(|| entry.clone());
        let electors = if self.has_forgotten_elector {
            entry.electors.clone()
        } else {
            committed.electors.clone()
        };
        assert!(
            entry.says_the_same(&EntryHeader {
                electors,
                ..committed.clone()
            }),
            "{peer}: revision {revision} has two values: {committed:?} {entry:?}"
        );
        assert!(
            revision.get() <= newest.get() + 1,
            "{peer}: revision {revision} follows {newest}"
        );
    }

    fn check_leases(&self) {
        let active: Vec<&PeerId> = self
            .peers
            .iter()
            .filter(|(id, peer)| {
                peer.machine
                    .as_ref()
                    .is_some_and(|machine| machine.leader_lease(self.now(id)).is_some())
            })
            .map(|(id, _)| id)
            .collect();
        let clusters: BTreeSet<_> = active
            .iter()
            .map(|id| self.peers[*id].machine.as_ref().unwrap().cluster())
            .collect();
        assert!(
            active.len() <= clusters.len(),
            "{active:?} have a lease at the same time"
        );
    }

    /// Returns the leader of the latest term that has one.
    pub(super) fn leader(&self) -> Option<String> {
        let leads = |machine: &Election| match machine.leadership() {
            Leadership::Own { term, .. } => Some(term),
            _ => None,
        };
        let all = self
            .peers
            .iter()
            .filter_map(|(id, peer)| Some((leads(peer.machine.as_ref()?)?, id)));
        all.max().map(|(_, id)| id.to_string())
    }

    /// Returns one line for each peer, with its state.
    pub(super) fn describe_peers(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for (id, peer) in &self.peers {
            let Some(machine) = &peer.machine else {
                lines.push(format!("{id}: down"));
                continue;
            };
            let ballot = machine.ballots.durable();
            let vote = match &ballot.vote {
                Vote::Open => "nobody".to_owned(),
                Vote::For(other) => other.to_string(),
                Vote::Forgotten => "it forgot whom".to_owned(),
            };
            let memory = match ballot.memory {
                BallotMemory::Whole => String::new(),
                BallotMemory::Lost => {
                    let missing: Vec<String> = machine
                        .peers_missing_for_recovery()
                        .iter()
                        .map(ToString::to_string)
                        .collect();
                    format!(", has forgotten, waits for {}", missing.join(","))
                }
            };
            let value = |entry: &Option<EntryHeader>| match entry {
                Some(entry) => {
                    let name = self.names.get(&entry.hash).map_or("?", String::as_str);
                    format!("{}.{} {name} {}", entry.stamp, entry.revision, entry.electors)
                }
                None => "nothing".to_owned(),
            };
            let lease = if machine.leader_lease(self.now(id)).is_some() {
                ", may act"
            } else {
                ""
            };
            lines.push(format!(
                "{id}: term {}, voted for {vote}, accepted {}, committed {}{memory}{lease}",
                ballot.term,
                value(&ballot.accepted),
                value(&ballot.committed)
            ));
        }
        lines
    }
}

/// Checks that the term on a disk never decreases, and that the vote does not change within a term.
fn check_disk(peer: &PeerId, old: Option<&[u8]>, new: &[u8]) {
    let Some(old) = old.map(|old| Ballot::decode(old).unwrap()) else {
        return;
    };
    let new = Ballot::decode(new).unwrap();
    assert!(new.term >= old.term, "{peer}: the term on disk decreased");
    if new.memory == BallotMemory::Lost || old.memory == BallotMemory::Lost {
        return;
    }
    // A peer that lost a value knows that it may have voted, and does not vote again in this term.
    let is_kept = old.vote == Vote::Open || old.vote == new.vote || new.vote == Vote::Forgotten;
    assert!(new.term > old.term || is_kept, "{peer}: the vote changed within a term");
}
