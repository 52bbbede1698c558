//! The combined states of three to five peers, and the transitions between them.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use evenkeel_core::model::{ClusterId, Electors, EntryHeader, MinElectionTimeout, PeerId, Revision, Term, ValueHash};
use evenkeel_core::sys::{self, Rng};
use stateright::{Model, Property};

use super::memo::{Fault, Local, Memo, PeerStep, StepResult};
use super::properties;
use super::scenario::{Disk, STEP, Scenario, electors};
use crate::election::ballot::{Ballot, Vote};
use crate::election::clock::ClockReading;
use crate::election::event::{Event, Leadership, Output};
use crate::election::machine::{Election, ElectionRole};
use crate::election::settings::{ElectionSettings, ElectionTiming};
use crate::wire::{BallotMemory, ElectionMessage, Message, VotePhase, VoteResult};

const PEERS_MAX: usize = 5;
const MESSAGE_WORDS: usize = 16;
const TERMS_MAX: usize = 8;
const REVISIONS_MAX: usize = 5;

/// The state of all peers.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(super) struct State {
    peers: [u32; PEERS_MAX],
    network: [u64; MESSAGE_WORDS],
    /// The leader of each term. Peers are counted from 1.
    pub(super) leaders: [u8; TERMS_MAX],
    /// The committed entries, by revision.
    pub(super) committed: [u16; REVISIONS_MAX],
    pub(super) fault: Option<Fault>,
    crashes: u8,
    wipes: u8,
    writes: u8,
    changes: u8,
    heartbeats: u8,
    pauses: u8,
    pub(super) clock: u8,
}

#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(super) enum Action {
    Deliver { to: usize, message: u16 },
    Timeout(usize),
    Pause(usize),
    Written(usize),
    Crash(usize),
    Wipe(usize),
    Propose(usize),
    Change(usize),
    Tick,
}

pub(super) struct Space {
    pub(super) scenario: Scenario,
    pub(super) ids: Vec<PeerId>,
    base: Instant,
    memo: Mutex<Memo>,
}

impl Space {
    pub(super) fn new(scenario: Scenario) -> Self {
        let ids = scenario.peers.iter().map(|(id, ..)| id.parse().unwrap()).collect();
        Self {
            scenario,
            ids,
            base: sys::now(),
            memo: Mutex::default(),
        }
    }

    /// Returns a log of actions, one line each, with the delivered messages.
    pub(super) fn trace(&self, actions: &[Action]) -> String {
        let memo = self.memo();
        let line = |action: &Action| match action {
            Action::Deliver { to, message } => {
                let (_, from, message) = &memo.messages[usize::from(*message)];
                format!("{} hears {from}: {:?}\n", self.ids[*to], message.content)
            }
            other => format!("{other:?}\n"),
        };
        actions.iter().map(line).collect()
    }

    fn memo(&self) -> MutexGuard<'_, Memo> {
        self.memo.lock().unwrap()
    }

    pub(super) fn is_timed(&self) -> bool {
        self.scenario.steps > 0
    }

    pub(super) fn now(&self, clock: u8) -> ClockReading {
        // Every peer was started long ago, so that it may vote.
        let at = self.base
            + if self.is_timed() {
                Duration::from_secs(10) + STEP * u32::from(clock)
            } else {
                Duration::ZERO
            };
        ClockReading {
            at,
            asleep: Duration::ZERO,
        }
    }

    /// Returns the random number generator for one process of a peer. If the clock advances in the scenario, the first
    /// numbers are small, so that the random election timeouts are short.
    fn rng(&self, peer: usize, restarts: u8) -> Rng {
        let first = (peer as u64 * 100 + u64::from(restarts)) * 100_000;
        if !self.is_timed() {
            return Rng::from_seed(first);
        }
        let early = |seed: &u64| {
            let mut rng = Rng::from_seed(*seed);
            let _run_id = rng.bits();
            rng.fraction() < 0.01 && Rng::from_seed(*seed).fraction() < 0.01
        };
        // Two small random numbers in a row are rare. Without such a seed, any seed will do.
        let seed = (first..first + 50_000).find(early).unwrap_or(first);
        Rng::from_seed(seed)
    }

    fn start_peer(&self, peer: usize, restarts: u8, disk: &Ballot, clock: Option<u8>) -> Local {
        let timing = if self.is_timed() {
            ElectionTiming::from_preset(evenkeel_core::model::Preset::Lan).without_turns()
        } else {
            ElectionTiming::without_delays()
        };
        let settings = ElectionSettings {
            own: self.ids[peer].clone(),
            timing,
        };
        let now = clock.map_or(
            ClockReading {
                at: self.base,
                asleep: Duration::ZERO,
            },
            |clock| self.now(clock),
        );
        let machine = Election::with_rules(
            settings,
            disk.clone(),
            self.scenario.rules,
            now,
            &mut self.rng(peer, restarts),
        );
        Local {
            machine,
            disk: disk.clone(),
            writing: None,
            restarts,
            answered_at: 0,
        }
    }

    /// Handles an event and applies all outputs except sent messages.
    #[expect(clippy::too_many_arguments, reason = "a test's inner loop")]
    fn handle_event(
        &self,
        memo: &mut Memo,
        peer: usize,
        local: &mut Local,
        event: Event,
        clock: u8,
        rng: &mut Rng,
        result: &mut StepResult,
    ) {
        let now = self.now(clock);
        local.machine.handle(event, now, rng);
        let mut won: Option<Message> = None;
        loop {
            let Some(output) = local.machine.poll_output() else {
                let Some(content) = won.take() else { break };
                let term = local.machine.term();
                let (cluster, electors) = (local.machine.cluster(), local.machine.electors().map(Electors::hash));
                for from in self.ids.iter().filter(|id| **id != self.ids[peer]).cloned() {
                    let message = ElectionMessage {
                        cluster,
                        electors,
                        term,
                        content: content.clone(),
                    };
                    local.machine.handle(Event::Received { from, message }, now, rng);
                }
                continue;
            };
            match output {
                Output::Persist { number, ballot } if self.scenario.slow_disk => {
                    local.writing = Some((number, ballot));
                }
                Output::Persist { number, ballot } => {
                    self.write_ballot(local, ballot, result);
                    local.machine.handle(Event::Persisted(number), now, rng);
                }
                Output::Send { message, .. } if self.scenario.omits_redundant && has_no_lasting_effect(&message) => {
                    if let Message::VoteRequest {
                        run_id,
                        phase,
                        campaign_term,
                        ..
                    } = message.content
                    {
                        won = Some(Message::VoteResponse {
                            run_id,
                            phase,
                            campaign_term,
                            result: VoteResult::Granted,
                        });
                    }
                }
                Output::Send { to, mut message } => {
                    if let Message::HeartbeatResponse { number, .. } = &mut message.content
                        && !self.is_timed()
                    {
                        // The number of the heartbeat only tells when it was sent. Without a clock it does not matter.
                        *number = 0;
                    }
                    if let Some(to) = self.ids.iter().position(|id| *id == to) {
                        result
                            .sent
                            .push(memo.intern_message((to, self.ids[peer].clone(), message)));
                    }
                }
                Output::Fetch { value, .. } => local.machine.handle(Event::Fetched(value), now, rng),
                Output::Committed(entry) => {
                    assert!(entry.revision.get() < REVISIONS_MAX as u64);
                    result.committed.push(memo.intern_entry(&entry));
                }
                Output::LeaderChanged(Leadership::Own { term, .. }) => {
                    result.led.push(term.get());
                    let accepted = local.machine.ballots.latest.accepted.clone();
                    result.elected_with = Some(accepted.map(|entry| memo.intern_entry(&entry)));
                }
                Output::LeaderChanged(_) | Output::Declined(_) | Output::Stranger { .. } => {}
            }
        }
    }

    fn write_ballot(&self, local: &mut Local, ballot: Ballot, result: &mut StepResult) {
        let old = &local.disk;
        let vote_kept = matches!(old.vote, Vote::Open) || old.vote == ballot.vote || ballot.vote == Vote::Forgotten;
        let gone_back = ballot.term < old.term || (ballot.term == old.term && !vote_kept);
        if gone_back && old.memory == BallotMemory::Whole && ballot.memory == BallotMemory::Whole {
            result.fault = Some(Fault::WentBack);
        }
        local.disk = ballot;
    }

    fn run_step(&self, peer: usize, before: u32, step: &PeerStep, clock: u8) -> Arc<StepResult> {
        let mut memo = self.memo();
        let clock_key = if self.is_timed() { clock } else { 0 };
        // The state includes the name of the peer, so the key does not need it.
        let key = (before, step.clone(), clock_key);
        if let Some(result) = memo.steps.get(&key) {
            return Arc::clone(result);
        }
        let mut local = (*memo.locals[before as usize]).clone();
        let mut result = StepResult {
            after: 0,
            sent: vec![],
            led: vec![],
            committed: vec![],
            fault: None,
            elected_with: None,
        };
        let mut rng = self.rng(peer, local.restarts);
        let event = match step {
            PeerStep::Receive(message) => {
                let (_, from, mut message) = memo.messages[usize::from(*message)].clone();
                if let Message::HeartbeatResponse { number, .. } = &mut message.content {
                    local.answered_at = clock_key;
                    if let (ElectionRole::Leader(leader), false) = (&local.machine.role, self.is_timed()) {
                        *number = leader.number;
                    }
                }
                Some(Event::Received { from, message })
            }
            PeerStep::Timeout => Some(Event::DeadlineReached),
            PeerStep::Pause => Some(Event::Paused),
            PeerStep::Written => {
                let (number, ballot) = local.writing.take().unwrap();
                self.write_ballot(&mut local, ballot, &mut result);
                Some(Event::Persisted(number))
            }
            PeerStep::Crash | PeerStep::Wipe => {
                let disk = match step {
                    PeerStep::Crash => local.disk.clone(),
                    PeerStep::Wipe if self.scenario.damaged => {
                        let hash = |entry: &Option<EntryHeader>| entry.as_ref().map(|entry| entry.hash);
                        let committed_is_there = hash(&local.disk.committed) != hash(&local.disk.accepted);
                        local.disk.clone().after_value_loss(committed_is_there)
                    }
                    _ => Ballot::lost(MinElectionTimeout::default()),
                };
                local = self.start_peer(peer, local.restarts + 1, &disk, Some(clock));
                rng = self.rng(peer, local.restarts);
                self.initialize(&mut memo, peer, &mut local, clock, &mut rng, &mut result);
                None
            }
            PeerStep::Propose(number) => {
                let on = local
                    .machine
                    .ballots
                    .latest
                    .accepted
                    .as_ref()
                    .map(|entry| entry.revision)
                    .unwrap_or_default();
                let value = ValueHash::new([u8::try_from(peer).unwrap() * 16 + number + 1; 32]);
                Some(Event::Propose { on, value })
            }
            PeerStep::Change(number) => Some(Event::Change(self.scenario.changes[usize::from(*number)].clone())),
        };
        if let Some(event) = event {
            self.handle_event(&mut memo, peer, &mut local, event, clock, &mut rng, &mut result);
        }
        result.after = memo.intern_local(local);
        let result = Arc::new(result);
        memo.steps.insert(key, Arc::clone(&result));
        result
    }

    /// Tells a peer its first electors and its links after a start.
    fn initialize(
        &self,
        memo: &mut Memo,
        peer: usize,
        local: &mut Local,
        clock: u8,
        rng: &mut Rng,
        result: &mut StepResult,
    ) {
        let mut events: Vec<Event> = Vec::new();
        // Links come first: a peer without links might found a cluster of its own.
        events.extend(
            self.ids
                .iter()
                .filter(|id| **id != self.ids[peer])
                .cloned()
                .map(Event::Linked),
        );
        let (_, _, named) = self.scenario.peers[peer];
        events.push(Event::FirstElectors(named.map(electors)));
        for event in events {
            self.handle_event(memo, peer, local, event, clock, rng, result);
        }
    }

    fn apply_step(&self, state: &mut State, peer: usize, step: &PeerStep) {
        let result = self.run_step(peer, state.peers[peer], step, state.clock);
        state.peers[peer] = result.after;
        // A peer that lost its disk does not vote until it has received enough statuses. So a late status is like an
        // early one followed by inactivity, and statuses can be delivered at once.
        // Other peers may adopt the committed value in it at any time.
        let is_status = |message: &u16| {
            let (to, _, message) = self.memo().messages[usize::from(*message)].clone();
            matches!(message.content, Message::Status(_)) && !self.scenario.catch_up.contains(&to)
        };
        let (statuses, sent): (Vec<u16>, Vec<u16>) = result.sent.iter().partition(|message| is_status(message));
        for message in statuses {
            let to = self.memo().messages[usize::from(message)].0;
            self.apply_step(state, to, &PeerStep::Receive(message));
        }
        for message in sent {
            let message = usize::from(message);
            assert!(message < MESSAGE_WORDS * 64, "too many different messages");
            state.network[message / 64] |= 1 << (message % 64);
        }
        if result.fault.is_some() {
            state.fault = result.fault;
        }
        for &term in &result.led {
            let leader = &mut state.leaders[usize::try_from(term).unwrap() - 1];
            let own = u8::try_from(peer + 1).unwrap();
            if *leader != 0 && *leader != own {
                state.fault = Some(Fault::TwoLeaders);
            }
            *leader = own;
        }
        let memo = self.memo();
        let revision_of = |entry: u16| memo.entries[usize::from(entry - 1)].revision.get();
        let newest = (1..REVISIONS_MAX)
            .rev()
            .find(|&at| state.committed[at] != 0)
            .unwrap_or(0);
        // A late winner of an earlier term may lack entries that were committed in later terms. No peer follows it.
        let newest_term = state
            .leaders
            .iter()
            .rposition(|leader| *leader != 0)
            .map_or(0, |at| at as u64 + 1);
        if let Some(with) = result.elected_with
            && result.led.contains(&newest_term)
            && with.map_or(0, revision_of) < newest as u64
        {
            state.fault = Some(Fault::CommittedLost);
        }
        for &entry in &result.committed {
            let revision = usize::try_from(revision_of(entry)).unwrap();
            let committed = &mut state.committed[revision];
            if (*committed != 0 && *committed != entry) || revision > newest + 1 {
                state.fault = Some(Fault::CommittedLost);
            }
            *committed = entry;
        }
    }

    pub(super) fn local(&self, state: &State, peer: usize) -> Arc<Local> {
        Arc::clone(&self.memo().locals[state.peers[peer] as usize])
    }

    fn initial_ballot(&self, disk: Disk) -> Ballot {
        let min_timeout = if self.is_timed() {
            ElectionTiming::from_preset(evenkeel_core::model::Preset::Lan).min_timeout
        } else {
            MinElectionTimeout::default()
        };
        let Disk::Committed(ids) = disk else {
            return Ballot::lost(min_timeout);
        };
        let term = Term::ZERO.next().unwrap();
        let entry = EntryHeader {
            stamp: term,
            revision: Revision::ZERO.next().unwrap(),
            hash: ValueHash::new([0; 32]),
            electors: electors(ids),
            cluster: ClusterId([1; 16]),
        };
        Ballot {
            memory: BallotMemory::Whole,
            term,
            vote: Vote::For(electors(ids).iter().next().unwrap().clone()),
            founding: None,
            accepted: Some(entry.clone()),
            committed: Some(entry),
            min_timeout,
        }
    }

    /// Delivers all messages until no new ones are sent.
    fn deliver_all(&self, state: &mut State) {
        loop {
            let before = state.clone();
            for message in (0..MESSAGE_WORDS * 64).filter(|at| before.network[at / 64] >> (at % 64) & 1 == 1) {
                let message = u16::try_from(message).unwrap();
                let to = self.memo().messages[usize::from(message)].0;
                self.apply_step(state, to, &PeerStep::Receive(message));
                while self.local(state, to).writing.is_some() {
                    self.apply_step(state, to, &PeerStep::Written);
                }
            }
            if before == *state {
                break;
            }
        }
    }
}

impl Model for Space {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let mut state = State {
            peers: [0; PEERS_MAX],
            network: [0; MESSAGE_WORDS],
            leaders: [0; TERMS_MAX],
            committed: [0; REVISIONS_MAX],
            fault: None,
            crashes: self.scenario.crashes,
            wipes: self.scenario.wipes,
            writes: self.scenario.writes,
            changes: u8::try_from(self.scenario.changes.len()).unwrap(),
            heartbeats: self.scenario.heartbeats,
            pauses: self.scenario.pauses,
            clock: 0,
        };
        for (peer, (_, disk, _)) in self.scenario.peers.iter().enumerate() {
            let disk = self.initial_ballot(*disk);
            let mut result = StepResult {
                after: 0,
                sent: vec![],
                led: vec![],
                committed: vec![],
                fault: None,
                elected_with: None,
            };
            let mut local = self.start_peer(peer, 0, &disk, None);
            let mut memo = self.memo();
            let mut rng = self.rng(peer, 0);
            self.initialize(&mut memo, peer, &mut local, 0, &mut rng, &mut result);
            if let Some(entry) = &disk.committed {
                state.committed[1] = memo.intern_entry(entry);
                state.leaders[0] = 1;
            }
            state.peers[peer] = memo.intern_local(local);
            drop(memo);
            for message in result.sent {
                assert!(!matches!(
                    self.memo().messages[usize::from(message)].2.content,
                    Message::Status(_)
                ));
                state.network[usize::from(message) / 64] |= 1 << (message % 64);
            }
        }
        if let Some(leader) = self.scenario.led_by {
            self.apply_step(&mut state, leader, &PeerStep::Timeout);
            while self.local(&state, leader).writing.is_some() {
                self.apply_step(&mut state, leader, &PeerStep::Written);
            }
            self.deliver_all(&mut state);
            assert!(
                matches!(self.local(&state, leader).machine.role, ElectionRole::Leader(_)),
                "{state:?}"
            );
            // All peers have received these messages, and they must not be delivered again.
            state.network = [0; MESSAGE_WORDS];
        }
        for &from in self.scenario.catch_up {
            for to in (0..self.ids.len()).filter(|to| *to != from) {
                let request = self
                    .local(&state, from)
                    .machine
                    .message(Message::StatusRequest { run_id: 0 });
                let message = usize::from(self.memo().intern_message((to, self.ids[from].clone(), request)));
                state.network[message / 64] |= 1 << (message % 64);
            }
        }
        vec![state]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.fault.is_some() {
            return;
        }
        let count = self.ids.len();
        {
            let memo = self.memo();
            for (at, word) in state.network.iter().enumerate() {
                let mut left = *word;
                while left != 0 {
                    let message = u16::try_from(at * 64).unwrap() + u16::try_from(left.trailing_zeros()).unwrap();
                    left &= left - 1;
                    let to = memo.messages[usize::from(message)].0;
                    actions.push(Action::Deliver { to, message });
                }
            }
        }
        let now = self.now(state.clock);
        for peer in 0..count {
            let local = self.local(state, peer);
            let machine = &local.machine;
            let leads = matches!(machine.role, ElectionRole::Leader(_));
            let is_due = machine.next_deadline().is_some_and(|at| at <= now.at);
            let may_fire = if leads {
                self.is_timed() && state.heartbeats > 0
            } else {
                self.scenario.candidates.contains(&peer)
                    && machine.memory() == BallotMemory::Whole
                    && machine.term().get() < self.scenario.term_max
            };
            if is_due && may_fire {
                actions.push(Action::Timeout(peer));
            }
            // A follower that notices a pause does no more than one whose timer is late.
            if is_due && leads && state.pauses > 0 {
                actions.push(Action::Pause(peer));
            }
            if local.writing.is_some() {
                actions.push(Action::Written(peer));
            }
            if state.crashes > 0 && self.scenario.crash_peers.contains(&peer) {
                actions.push(Action::Crash(peer));
            }
            if state.wipes > 0 && self.scenario.wipe_peers.contains(&peer) {
                actions.push(Action::Wipe(peer));
            }
            if leads {
                let is_first = machine.ballots.latest.accepted.is_none();
                if state.writes > 0 || is_first {
                    actions.push(Action::Propose(peer));
                }
                if state.changes > 0 {
                    actions.push(Action::Change(peer));
                }
            }
        }
        if state.clock < self.scenario.steps {
            actions.push(Action::Tick);
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = last.clone();
        match action {
            Action::Deliver { to, message } => self.apply_step(&mut state, to, &PeerStep::Receive(message)),
            Action::Timeout(peer) => {
                if matches!(self.local(last, peer).machine.role, ElectionRole::Leader(_)) {
                    state.heartbeats -= 1;
                }
                self.apply_step(&mut state, peer, &PeerStep::Timeout);
            }
            Action::Pause(peer) => {
                state.pauses -= 1;
                self.apply_step(&mut state, peer, &PeerStep::Pause);
            }
            Action::Written(peer) => self.apply_step(&mut state, peer, &PeerStep::Written),
            Action::Crash(peer) => {
                state.crashes -= 1;
                self.apply_step(&mut state, peer, &PeerStep::Crash);
            }
            Action::Wipe(peer) => {
                state.wipes -= 1;
                self.apply_step(&mut state, peer, &PeerStep::Wipe);
            }
            Action::Propose(peer) => {
                let is_first = self.local(last, peer).machine.ballots.latest.accepted.is_none();
                self.apply_step(&mut state, peer, &PeerStep::Propose(last.writes));
                let declined = state.peers == last.peers;
                state.writes -= u8::from(!is_first && !declined);
                if declined {
                    return None;
                }
            }
            Action::Change(peer) => {
                self.apply_step(&mut state, peer, &PeerStep::Change(last.changes - 1));
                if state.peers == last.peers {
                    return None;
                }
                state.changes -= 1;
            }
            Action::Tick => state.clock += 1,
        }
        // Most repeated messages change nothing.
        (state != *last).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        properties::of(self)
    }
}

/// Returns whether a message has no lasting effect.
fn has_no_lasting_effect(message: &ElectionMessage) -> bool {
    match &message.content {
        Message::VoteRequest { phase, .. } => *phase == VotePhase::PreVote,
        Message::VoteResponse {
            result, campaign_term, ..
        } => *result == VoteResult::Forgotten || (*result == VoteResult::Refused && message.term <= *campaign_term),
        // The leader has neither proposed nor committed anything in its term.
        Message::Heartbeat {
            proposed, committed, ..
        } => proposed.iter().chain(committed).all(|entry| entry.stamp < message.term),
        // The sender has accepted nothing in this term, and knows no later one.
        Message::HeartbeatResponse { accepted, .. } => accepted.stamp == Term::ZERO || accepted.stamp < message.term,
        Message::StatusRequest { .. } | Message::Status(_) | Message::Resign => false,
    }
}
