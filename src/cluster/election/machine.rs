//! The election state machine: its state, its inputs and its outputs.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use evenkeel_core::model::bounds::ELECTORS_MAX;
use evenkeel_core::model::bounds::{PAUSES_EXCUSED_MAX, PEERS_MAX};
use evenkeel_core::model::{ClusterId, Electors, EntryHeader, PeerId, Term, ValueHash};
use evenkeel_core::sys::Rng;

use crate::election::ballot::{Ballot, Vote};
use crate::election::ballot_versions::BallotVersions;
use crate::election::candidate::CandidateState;
use crate::election::clock::ClockReading;
use crate::election::event::{Event, Leadership, Output};
use crate::election::follower::FollowerState;
use crate::election::leader::LeaderState;
use crate::election::recovery::Recovery;
use crate::election::safety_rules::{SafetyRule, SafetyRules};
use crate::election::settings::{ElectionSettings, ElectionTiming};
use crate::wire::{BallotMemory, ElectionMessage, Message};

/// The state machine of an elector, or of a peer that follows the electors. For its invariants see `election/mod.rs`.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct Election {
    pub(super) settings: ElectionSettings,
    pub(super) rules: SafetyRules,
    /// Random number of this start: see [`Message`].
    pub(super) run_id: u64,
    pub(super) ballots: BallotVersions,
    pub(super) role: ElectionRole,
    pub(super) recovery: Recovery,
    /// The first electors according to the settings of this peer.
    pub(super) first_electors: Option<Electors>,
    pub(super) linked: BTreeSet<PeerId>,
    /// The peers toward which this peer uses the timers of `wan`.
    pub(super) wan_peers: BTreeSet<PeerId>,
    /// End of the time without votes after the start of this peer.
    pub(super) silent_until: Instant,
    /// End of the time without votes after a heartbeat.
    pub(super) held_until: Instant,
    /// The value that is being fetched, and the peer that has it.
    pub(super) fetching: Option<(ValueHash, PeerId)>,
    /// The last value that was fetched or proposed here, in addition to those that the ballot names.
    pub(super) fetched: Option<ValueHash>,
    /// The committed value that another peer reported last, while this peer knew no leader.
    pub(super) reported: Option<(PeerId, EntryHeader)>,
    /// True if the last fetch failed. The next one begins at the next heartbeat, status or deadline.
    fetch_paused: bool,
    /// Number of times in a row that a fetched value could not be written, and the earliest time of the next fetch. A
    /// value may have megabytes, and a full disk often stays full for long.
    unwritten: Option<(u32, Instant)>,
    pub(super) stopping: bool,
    /// True while other peers refuse this one, because another process has its id.
    pub(super) is_id_taken: bool,
    /// True if this peer cannot keep a ballot, so that it never recovers one: it only follows.
    pub(super) never_votes: bool,
    /// Number of pauses that were excused since this peer heard its leader, or a quorum of its followers.
    pub(super) pauses: u8,
    strangers: BTreeMap<PeerId, ClusterId>,
    reported_leader: Leadership,
    reported_committed: Option<EntryHeader>,
    outputs: VecDeque<Output>,
}

/// The role of a peer. A peer that lost its ballot or is not an elector is always a follower.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(super) enum ElectionRole {
    Follower(FollowerState),
    Candidate(CandidateState),
    Leader(LeaderState),
}

/// Time until a ballot that could not be written is written again. It is also the first delay before a value that could
/// not be written is fetched again.
const WRITE_AGAIN_AFTER: Duration = Duration::from_millis(500);
/// Number of times that this delay is doubled for a value: up to 32 s.
const DOUBLED_MAX: u32 = 6;

impl Election {
    /// Returns the state at the start of a peer. `ballot` is the one on disk, or [`Ballot::lost`] if there is none or
    /// it cannot be read.
    pub fn new(settings: ElectionSettings, ballot: Ballot, now: ClockReading, rng: &mut Rng) -> Self {
        Self::with_rules(settings, ballot, SafetyRules::default(), now, rng)
    }

    pub(super) fn with_rules(
        settings: ElectionSettings,
        mut ballot: Ballot,
        rules: SafetyRules,
        now: ClockReading,
        rng: &mut Rng,
    ) -> Self {
        ballot.min_timeout = ballot.min_timeout.max(settings.timing.min_timeout);
        let min_timeout = ballot.min_timeout.get();
        let time_without_votes = if rules.is_enabled(SafetyRule::SilenceAfterStart) {
            min_timeout
        } else {
            Duration::ZERO
        };

        let timeout = ElectionTiming::random_election_timeout(min_timeout, rng);
        let founding_delay = if ballot.is_founding() {
            settings.timing.founding_delay
        } else {
            Duration::ZERO
        };
        let follower = FollowerState::without_leader(now.at + timeout + founding_delay);

        Self {
            settings,
            rules,
            run_id: rng.bits(),
            reported_committed: ballot.committed.clone(),
            ballots: BallotVersions::new(ballot),
            role: ElectionRole::Follower(follower),
            recovery: Recovery::new(now.at),
            first_electors: None,
            linked: BTreeSet::new(),
            wan_peers: BTreeSet::new(),
            silent_until: now.at + time_without_votes,
            held_until: now.at,
            fetching: None,
            fetched: None,
            reported: None,
            fetch_paused: false,
            unwritten: None,
            stopping: false,
            is_id_taken: false,
            never_votes: false,
            pauses: 0,
            strangers: BTreeMap::new(),
            reported_leader: Leadership::Nobody,
            outputs: VecDeque::new(),
        }
    }

    /// Processes an event. [`Election::poll_output`] returns the results afterwards.
    pub fn handle(&mut self, event: Event, now: ClockReading, rng: &mut Rng) {
        match event {
            Event::Received { from, message } => self.receive(&from, message, now, rng),
            Event::Linked(peer) => self.on_peer_linked(peer, now),
            Event::Unlinked(peer) => self.on_peer_unlinked(&peer),
            Event::WanPeers(peers) => self.set_wan_peers(peers, now),
            Event::DeadlineReached => self.on_deadline(now, rng),
            Event::Paused => self.excuse_pause(now),
            Event::Persisted(number) => {
                for (to, message) in self.ballots.on_written(number) {
                    self.outputs.push_back(Output::Send { to, message });
                }
                self.on_ballot_persisted(now, rng);
            }
            Event::PersistFailed(number) => {
                let was_current_write = self.ballots.on_write_failed(number, now.at + WRITE_AGAIN_AFTER);
                if was_current_write {
                    // Without a disk, this leader can commit nothing, so another one should be elected.
                    self.resign(now, rng);
                }
            }
            Event::Fetched(value) => self.on_fetched(value, now, rng),
            Event::FetchFailed(value) => {
                let was_current_fetch = self.end_fetch(value);
                if was_current_fetch {
                    self.fetch_paused = true;
                }
            }
            Event::FetchUnwritten(value) => self.on_fetch_unwritten(value, now),
            Event::CatchUp => self.catch_up(rng),
            Event::FirstElectors(first_electors) => self.set_first_electors(first_electors, now, rng),
            Event::NoFounderHasPools => self.stop_yielding(now, rng),
            Event::Propose { on, value } => self.propose(on, value, rng),
            Event::Change(change) => self.change_electors(change, now),
            Event::Forget(peer) => self.forget_elector(&peer, now),
            Event::Resign => self.resign(now, rng),
            Event::IdTaken(is_taken) => {
                self.is_id_taken = is_taken;
                if is_taken {
                    self.resign(now, rng);
                }
            }
            Event::Stop => {
                self.stopping = true;
                self.resign(now, rng);
            }
        }

        self.perform_possible_steps(now, rng);
    }

    /// Returns the next output.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Returns the time when [`Event::DeadlineReached`] is due.
    pub fn next_deadline(&self) -> Option<Instant> {
        let role = match &self.role {
            ElectionRole::Follower(follower) if self.may_campaign() => Some(follower.campaign_at),
            ElectionRole::Follower(follower) => self.leader_forgotten_at(follower),
            ElectionRole::Candidate(candidate) => Some(candidate.give_up_at),
            ElectionRole::Leader(leader) => leader.schedule.next_deadline(),
        };

        let recovery = self.is_recovering().then_some(self.recovery.status_request_at);
        [role, recovery, self.ballots.retry_at].into_iter().flatten().min()
    }

    /// Passes a message to its handler, unless it comes from this peer itself or from another cluster.
    fn receive(&mut self, from: &PeerId, message: ElectionMessage, now: ClockReading, rng: &mut Rng) {
        if *from == self.settings.own {
            return;
        }
        let is_from_other_cluster = self.report_if_stranger(from, message.cluster);
        if is_from_other_cluster {
            return;
        }

        let ElectionMessage {
            cluster: _,
            electors,
            term,
            content,
        } = message;
        match content {
            Message::StatusRequest { run_id } => self.send_status(from, run_id),
            Message::Status(status) => {
                self.resume_fetches(now);
                let committed = status.committed.clone();
                if self.memory() == BallotMemory::Lost {
                    self.recovery.record_status(self.run_id, from, term, electors, status);
                }
                if let Some(entry) = committed {
                    self.on_reported_commit(from, entry, now, rng);
                }
            }
            Message::VoteRequest {
                run_id,
                phase,
                campaign_term,
                newest,
            } => {
                let request = super::candidate::VoteRequest {
                    from,
                    run_id,
                    phase,
                    campaign_term,
                    newest,
                    electors,
                };
                self.respond_to_vote_request(&request, now, rng);
            }
            Message::VoteResponse {
                run_id,
                phase,
                campaign_term,
                result,
            } if run_id == self.run_id => {
                let response = super::candidate::VoteResponse {
                    term,
                    phase,
                    campaign_term,
                    result,
                };
                self.on_vote_response(from, response, now, rng);
            }
            Message::Heartbeat {
                run_id,
                number,
                min_timeout,
                proposed,
                committed,
            } => {
                self.resume_fetches(now);
                let heartbeat = super::follower::Heartbeat {
                    run_id,
                    number,
                    proposed,
                    committed,
                };
                self.on_heartbeat(from, term, min_timeout, heartbeat, now, rng);
            }
            Message::HeartbeatResponse {
                run_id,
                number,
                memory,
                accepted,
            } if run_id == self.run_id => {
                let response = super::leader::HeartbeatResponse {
                    term,
                    number,
                    memory,
                    accepted,
                };
                self.on_heartbeat_response(from, response, now, rng);
            }
            // A response with another `run_id` belongs to a request from before the last restart of this peer.
            Message::VoteResponse { .. } | Message::HeartbeatResponse { .. } => {}
            Message::Resign => self.on_leader_resigned(from, term, now, rng),
        }
    }

    /// Returns whether a peer belongs to another cluster. Keeps `strangers` up to date, and emits
    /// [`Output::Stranger`] for each new entry.
    fn report_if_stranger(&mut self, from: &PeerId, cluster: Option<ClusterId>) -> bool {
        let Some(other_cluster) = cluster else { return false };
        let Some(own_cluster) = self.cluster() else {
            return false;
        };
        if other_cluster == own_cluster {
            self.strangers.remove(from);
            return false;
        }

        let is_reported = self.strangers.get(from) == Some(&other_cluster);
        let has_room = self.strangers.len() < PEERS_MAX || self.strangers.contains_key(from);
        if !is_reported && has_room {
            self.strangers.insert(from.clone(), other_cluster);
            self.outputs.push_back(Output::Stranger {
                peer: from.clone(),
                cluster: other_cluster,
            });
        }
        true
    }

    fn on_peer_linked(&mut self, peer: PeerId, now: ClockReading) {
        if peer == self.settings.own || self.linked.len() >= PEERS_MAX {
            return;
        }
        self.linked.insert(peer.clone());
        self.repeat_announcement(now.at);
        if self.is_recovering() {
            self.send(peer, Message::StatusRequest { run_id: self.run_id });
        }
    }

    /// Forgets the progress and the status of a peer that is no elector, if their tables are filling up: peers with new
    /// ids may come and go without end.
    fn on_peer_unlinked(&mut self, peer: &PeerId) {
        self.linked.remove(peer);
        if self.electors().is_some_and(|electors| electors.contains(peer)) {
            return;
        }

        if let ElectionRole::Leader(leader) = &mut self.role
            && leader.followers.len() > ELECTORS_MAX
        {
            leader.followers.remove(peer);
        }
        if self.recovery.statuses.len() > ELECTORS_MAX {
            self.recovery.statuses.remove(peer);
        }
    }

    fn set_wan_peers(&mut self, peers: BTreeSet<PeerId>, now: ClockReading) {
        self.wan_peers = peers;

        // A peer that returns to its own timers expects an announcement soon.
        self.repeat_announcement(now.at);
        if let ElectionRole::Follower(follower) = &mut self.role
            && let Some(leader) = &mut follower.leader
            && self.wan_peers.contains(&leader.id)
        {
            leader.has_wan_timers = true;
        }
    }

    /// Returns whether this peer is no elector, and uses the timers of `wan` toward an elector.
    pub(super) fn is_quiet(&self) -> bool {
        let Some(electors) = self.electors() else { return false };
        !electors.contains(&self.settings.own) && electors.iter().any(|id| self.wan_peers.contains(id))
    }

    /// Ends the fetch of this value. Returns false if the value is not being fetched.
    fn end_fetch(&mut self, value: ValueHash) -> bool {
        self.fetching.take_if(|(fetching, _)| *fetching == value).is_some()
    }

    fn on_fetched(&mut self, value: ValueHash, now: ClockReading, rng: &mut Rng) {
        self.end_fetch(value);
        self.unwritten = None;
        self.fetched = Some(value);

        self.accept_or_fetch_values();
        if let Some((from, entry)) = self.reported.take() {
            self.on_reported_commit(&from, entry, now, rng);
        }
    }

    fn on_fetch_unwritten(&mut self, value: ValueHash, now: ClockReading) {
        if !self.end_fetch(value) {
            return;
        }

        let failures = self.unwritten.map_or(0, |(failures, _)| failures);
        let delay = WRITE_AGAIN_AFTER * (1 << failures.min(DOUBLED_MAX));
        self.unwritten = Some((failures.saturating_add(1), now.at + delay));
        self.fetch_paused = true;
    }

    /// Allows the next fetch after a failed one, unless the disk is likely to be full.
    fn resume_fetches(&mut self, now: ClockReading) {
        self.fetch_paused = self.unwritten.is_some_and(|(_, until)| now.at < until);
    }

    /// Gives the other peers one more timeout to be heard. It changes no lease, and no promise to withhold votes.
    fn excuse_pause(&mut self, now: ClockReading) {
        if self.pauses == PAUSES_EXCUSED_MAX {
            return;
        }
        self.pauses += 1;

        match &mut self.role {
            ElectionRole::Follower(FollowerState {
                leader: Some(leader),
                campaign_at,
            }) => {
                *campaign_at = now.at + self.ballots.latest.min_timeout.get() + leader.turn;
            }
            ElectionRole::Leader(leader) => leader.since = now.boot_time(),
            ElectionRole::Follower(_) | ElectionRole::Candidate(_) => {}
        }
    }

    fn on_deadline(&mut self, now: ClockReading, rng: &mut Rng) {
        self.resume_fetches(now);
        self.ballots.retry_at.take_if(|at| *at <= now.at);
        if self.is_recovering() && self.recovery.status_request_at <= now.at {
            self.request_status(now);
        }

        match &self.role {
            ElectionRole::Follower(follower) if self.has_timed_out(follower, now.at) => self.start_pre_vote(now, rng),
            ElectionRole::Candidate(candidate) if candidate.give_up_at <= now.at => self.end_campaign(now, rng),
            ElectionRole::Leader(leader) if leader.schedule.is_due(now.at) => {
                self.send_heartbeat_or_step_down(now, rng);
            }
            _ => {}
        }
    }

    /// Continues everything that waited for a ballot to be on disk.
    fn on_ballot_persisted(&mut self, now: ClockReading, rng: &mut Rng) {
        match &self.role {
            ElectionRole::Follower(_) => self.send_heartbeat_response(),
            ElectionRole::Candidate(_) => self.send_vote_requests(now, rng),
            ElectionRole::Leader(_) => self.send_heartbeat(now),
        }
    }

    /// Performs all steps that any change may have made possible.
    fn perform_possible_steps(&mut self, now: ClockReading, rng: &mut Rng) {
        self.recover_if_possible(now, rng);
        self.commit_if_accepted();
        self.report_new_commit(now, rng);
        self.report_leader_change();
        if let Some((number, ballot)) = self.ballots.start_next_write() {
            self.outputs.push_back(Output::Persist { number, ballot });
        }
        self.check_invariants();
    }

    fn report_new_commit(&mut self, now: ClockReading, rng: &mut Rng) {
        let Some(committed) = self.ballots.durable().committed.clone() else {
            return;
        };
        if let Some(reported) = &self.reported_committed
            && reported.revision >= committed.revision
        {
            return;
        }

        self.reported_committed = Some(committed.clone());
        self.outputs.push_back(Output::Committed(committed.clone()));

        if matches!(self.role, ElectionRole::Leader(_)) && !committed.electors.contains(&self.settings.own) {
            self.resign(now, rng);
        }
    }

    fn report_leader_change(&mut self) {
        let leader = self.leadership();
        if leader != self.reported_leader {
            self.reported_leader = leader.clone();
            self.outputs.push_back(Output::LeaderChanged(leader));
        }
    }

    /// Returns the leader, as far as this peer knows.
    pub fn leadership(&self) -> Leadership {
        match &self.role {
            ElectionRole::Follower(FollowerState {
                leader: Some(leader), ..
            }) => Leadership::Other {
                leader: leader.id.clone(),
                term: self.term(),
            },
            ElectionRole::Leader(_) => Leadership::Own {
                term: self.term(),
                first: self.ballots.latest.accepted.is_none(),
            },
            ElectionRole::Follower(_) | ElectionRole::Candidate(_) => Leadership::Nobody,
        }
    }

    /// Returns the term of this peer.
    pub fn term(&self) -> Term {
        self.ballots.latest.term
    }

    /// Returns whether this peer remembers its votes.
    pub fn memory(&self) -> BallotMemory {
        self.ballots.latest.memory
    }

    /// Returns the number of the ballot that puts all decisions so far on disk; `None` if they are there already.
    pub fn pending_ballot_number(&self) -> Option<u64> {
        self.ballots.pending_write_number()
    }

    /// Returns the committed value that is on the disk of this peer, as far as it knows.
    pub fn committed(&self) -> Option<&EntryHeader> {
        self.ballots.durable().committed.as_ref()
    }

    /// Returns true if the committed value contradicts the one that this peer has applied. Only a leader with an old
    /// copy of its data folder causes that, if no peer has noticed the copy.
    pub fn contradicts_applied_value(&self) -> bool {
        let Some(applied) = &self.reported_committed else {
            return false;
        };
        let Some(committed) = self.committed() else {
            return false;
        };
        committed.revision <= applied.revision && committed.hash != applied.hash
    }

    /// Returns the values that must stay on disk: those named by the ballot on disk or its successors, the last one
    /// that was fetched or proposed, and the one that is being fetched.
    pub fn values_to_keep(&self) -> BTreeSet<ValueHash> {
        self.ballots
            .values()
            .chain(self.fetched)
            .chain(self.fetching.iter().map(|(value, _)| *value))
            .collect()
    }

    /// Returns whether this peer is the leader and has committed something in its term, so that it accepts changes.
    pub fn accepts_changes(&self) -> bool {
        matches!(&self.role, ElectionRole::Leader(leader) if leader.has_committed)
    }

    /// Returns the electors, as far as this peer knows. Before the first value, they are those of its settings.
    pub fn electors(&self) -> Option<&Electors> {
        self.ballots.latest.electors().or(self.first_electors.as_ref())
    }

    /// Returns the peers of other clusters with the same name, with the ids of their clusters.
    pub fn strangers(&self) -> &BTreeMap<PeerId, ClusterId> {
        &self.strangers
    }

    /// Returns the id of the cluster, once a first value was accepted.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.ballots.latest.cluster()
    }

    pub(super) fn push_output(&mut self, output: Output) {
        self.outputs.push_back(output);
    }

    pub(super) fn message(&self, content: Message) -> ElectionMessage {
        let electors = match content {
            // No receiver reads the hash in these messages, which are all that an idle cluster sends.
            Message::Heartbeat { .. } | Message::HeartbeatResponse { .. } => None,
            _ => self.electors().map(Electors::hash),
        };
        ElectionMessage {
            cluster: self.cluster(),
            electors,
            term: self.term(),
            content,
        }
    }

    pub(super) fn send(&mut self, to: PeerId, content: Message) {
        let message = self.message(content);
        self.outputs.push_back(Output::Send { to, message });
    }

    /// Sends a message once all decisions so far are on disk.
    pub(super) fn send_when_durable(&mut self, to: PeerId, content: Message) {
        let message = self.message(content);
        let is_held = self.rules.is_enabled(SafetyRule::VoteIsDurable)
            && self.ballots.hold_if_ballot_pending(to.clone(), message.clone());
        if !is_held {
            self.outputs.push_back(Output::Send { to, message });
        }
    }

    /// Adopts a later term, in which this peer has not voted yet.
    pub(super) fn adopt_term(&mut self, term: Term, now: ClockReading, rng: &mut Rng) {
        debug_assert!(term > self.term());
        self.ballots.latest.term = term;
        self.ballots.latest.vote = Vote::Open;
        self.become_follower(now, rng);
    }

    /// Becomes a follower without a leader, whatever the role was.
    pub(super) fn become_follower(&mut self, now: ClockReading, rng: &mut Rng) {
        let timeout = self.random_election_timeout(rng);
        self.role = ElectionRole::Follower(FollowerState::without_leader(now.at + timeout));
    }

    /// Returns whether this value is on disk. If it is not, a fetch from `from` begins, unless another one is active or
    /// paused.
    pub(super) fn has_or_fetch(&mut self, value: ValueHash, from: &PeerId) -> bool {
        if self.ballots.latest.values().any(|named| named == value) || self.fetched == Some(value) {
            return true;
        }
        if self.fetching.is_none() && !self.fetch_paused {
            self.fetching = Some((value, from.clone()));
            self.outputs.push_back(Output::Fetch {
                value,
                from: from.clone(),
            });
        }
        false
    }

    /// Checks the invariants of this peer.
    fn check_invariants(&self) {
        let ballot = &self.ballots.latest;
        debug_assert!(ballot.term >= self.ballots.durable().term, "the term must not decrease");

        match ballot.memory {
            BallotMemory::Lost => {
                debug_assert!(
                    matches!(self.role, ElectionRole::Follower(_)),
                    "a peer that forgot its votes must not campaign"
                );
                debug_assert!(
                    ballot.accepted.is_none(),
                    "a peer that forgot its votes must not accept a value"
                );
            }
            BallotMemory::Whole => {
                let committed = ballot.committed.as_ref().map(EntryHeader::newness).unwrap_or_default();
                debug_assert!(
                    committed <= ballot.accepted_entry_id(),
                    "a committed value must be accepted"
                );
                debug_assert!(
                    ballot.accepted_entry_id().stamp <= ballot.term,
                    "an accepted value must not have a later term"
                );
            }
        }

        if let ElectionRole::Leader(_) = self.role {
            debug_assert_eq!(
                ballot.vote,
                Vote::For(self.settings.own.clone()),
                "a leader has voted for itself"
            );
        }
    }
}
