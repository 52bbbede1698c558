//! The leader: heartbeats, commits, and resignation if no majority responds.

use std::collections::{BTreeMap, VecDeque};

use evenkeel_core::model::bounds::PEERS_MAX;
use evenkeel_core::model::{ClusterId, Electors, EntryHeader, EntryId, PeerId, Revision, Term, ValueHash};
use evenkeel_core::sys::Rng;

use crate::election::clock::{BootTime, ClockReading};
use crate::election::event::{Output, ProposalError};
use crate::election::heartbeat_schedule::HeartbeatSchedule;
use crate::election::machine::{Election, ElectionRole};
use crate::election::quorum::{self, VoteOutcome};
use crate::election::safety_rules::SafetyRule;
use crate::wire::{BallotMemory, Message};

/// A leader, and its knowledge of the other peers.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(super) struct LeaderState {
    /// Number of the last heartbeat.
    pub(super) number: u64,
    /// Send times of the last heartbeats, with their numbers.
    sent: VecDeque<(u64, BootTime)>,
    pub(super) followers: BTreeMap<PeerId, FollowerProgress>,
    /// The value that is proposed but not committed.
    pub(super) undecided: Option<EntryHeader>,
    /// True if something was committed in this term. From then on, this leader may act and accept changes.
    pub(super) has_committed: bool,
    /// Time of the election, the end of an excused pause, or the last contact with a majority before an elector was
    /// added. No majority needs to have responded before.
    pub(super) since: BootTime,
    pub(super) schedule: HeartbeatSchedule,
}

/// The response of a peer to a heartbeat, with the peer's term.
#[derive(Clone, Copy)]
pub(super) struct HeartbeatResponse {
    pub(super) term: Term,
    pub(super) number: u64,
    pub(super) memory: BallotMemory,
    pub(super) accepted: EntryId,
}

/// The leader's knowledge of another peer.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(super) struct FollowerProgress {
    /// Send time of the newest heartbeat to which the peer responded.
    pub(super) answered: BootTime,
    pub(super) accepted: EntryId,
    pub(super) memory: BallotMemory,
}

/// Number of heartbeats whose send time is remembered. A response to an older one says nothing about the present.
const SENT_MAX: usize = 32;

impl LeaderState {
    /// Records the send time of a new heartbeat, and returns its number. The first heartbeat has number 1.
    fn record_heartbeat(&mut self, now: ClockReading) -> u64 {
        self.number += 1;
        self.sent.push_back((self.number, now.boot_time()));
        if self.sent.len() > SENT_MAX {
            self.sent.pop_front();
        }
        self.number
    }

    /// Returns the ID of the newest entry that a follower has accepted. Returns the lowest ID if the follower has not
    /// responded or has lost its ballot, so that the follower counts for no proposal.
    fn accepted_by(&self, follower: &PeerId) -> EntryId {
        match self.followers.get(follower) {
            Some(progress) if progress.memory == BallotMemory::Whole => progress.accepted,
            _ => EntryId::default(),
        }
    }
}

impl Election {
    /// Makes this peer the leader of its term.
    pub(super) fn become_leader(&mut self, now: ClockReading, rng: &mut Rng) {
        let term = self.term();
        let mut leader = LeaderState {
            number: 0,
            sent: VecDeque::new(),
            followers: BTreeMap::new(),
            undecided: None,
            has_committed: false,
            since: now.boot_time(),
            schedule: HeartbeatSchedule::new(now.at),
        };

        // The accepted value may be committed already, so it is proposed again in the new term before anything else.
        if let Some(accepted) = &mut self.ballots.latest.accepted {
            accepted.stamp = term;
            leader.undecided = Some(accepted.clone());
        }

        self.role = ElectionRole::Leader(leader);
        self.send_heartbeat_or_step_down(now, rng);
    }

    /// Sends a heartbeat, or steps down if no quorum has responded recently. Before the first commit, that is all
    /// electors: without one of them, this leader can commit nothing, and an operator can forget a lost elector only
    /// while there is no leader.
    pub(super) fn send_heartbeat_or_step_down(&mut self, now: ClockReading, rng: &mut Rng) {
        let silence = self.ballots.latest.min_timeout.get();
        let ElectionRole::Leader(leader) = &self.role else {
            return;
        };

        let is_recent = |at: BootTime| now.boot_time() <= at.after(silence);
        let acknowledged = self.acknowledged_heartbeat_sent_at(now.boot_time());
        if acknowledged.is_some_and(is_recent) {
            self.pauses = 0;
        } else if !is_recent(leader.since) {
            return self.become_follower(now, rng);
        }

        self.send_heartbeat(now);
    }

    /// Sends a heartbeat with the proposed and the committed value, as far as they are on the disk of this peer.
    pub(super) fn send_heartbeat(&mut self, now: ClockReading) {
        let durable = self.ballots.durable();
        let term = self.ballots.latest.term;
        let committed = durable.committed.clone();
        // A follower accepts a committed value by itself, so the same header need not be sent twice.
        let is_undecided = |entry: &EntryHeader| entry.stamp == term && Some(entry) != committed.as_ref();
        let proposed = durable.accepted.clone().filter(is_undecided);
        let timing = self.settings.timing;
        let ElectionRole::Leader(leader) = &mut self.role else {
            return;
        };

        let number = leader.record_heartbeat(now);
        let newest_commit = committed.as_ref().map(EntryHeader::newness);
        let content = Message::Heartbeat {
            run_id: self.run_id,
            number,
            min_timeout: timing.min_timeout,
            proposed,
            committed,
        };

        // Like the followers, the leader grants no votes after its heartbeat.
        self.held_until = now.at + self.ballots.latest.min_timeout.get();

        for to in self.advance_heartbeat_schedule(newest_commit, now.at) {
            self.send(to, content.clone());
        }
    }

    /// Returns whether this peer is the leader and there is no other elector. Such a leader needs no heartbeats to keep
    /// its role and its lease.
    pub(super) fn leads_as_sole_elector(&self) -> bool {
        let is_alone = |electors: &Electors| electors.len() == 1 && electors.contains(&self.settings.own);
        matches!(self.role, ElectionRole::Leader(_)) && self.ballots.latest.electors().is_some_and(is_alone)
    }

    /// Records which heartbeat a follower has received, and which value it has accepted.
    pub(super) fn on_heartbeat_response(
        &mut self,
        from: &PeerId,
        response: HeartbeatResponse,
        now: ClockReading,
        rng: &mut Rng,
    ) {
        let HeartbeatResponse {
            term,
            number,
            memory,
            accepted,
        } = response;

        let ElectionRole::Leader(leader) = &mut self.role else {
            return;
        };

        if term > self.ballots.latest.term {
            // The peer cannot follow a leader of an earlier term. Step down, so that a new election reaches the term of
            // the peer. A peer that has lost its ballot cannot force an election.
            if memory == BallotMemory::Whole {
                self.adopt_term(term, now, rng);
            }
            return;
        }
        if term < self.ballots.latest.term {
            return;
        }

        let Some(&(_, sent_at)) = leader.sent.iter().find(|(sent_number, _)| *sent_number == number) else {
            // The heartbeat is too old to show that the peer still follows this leader.
            return;
        };
        if !leader.followers.contains_key(from) && leader.followers.len() >= PEERS_MAX {
            return;
        }

        let progress = leader.followers.entry(from.clone()).or_insert(FollowerProgress {
            answered: sent_at,
            accepted,
            memory,
        });
        progress.answered = progress.answered.max(sent_at);
        // A peer that lost its disk has lost its accepted value. Otherwise, responses may arrive in any order.
        progress.accepted = if memory == BallotMemory::Lost {
            EntryId::default()
        } else {
            progress.accepted.max(accepted)
        };
        progress.memory = memory;
    }

    /// Commits the proposed value if enough electors have it on disk.
    pub(super) fn commit_if_accepted(&mut self) {
        let need = self.required_quorum();
        let own_accepted_id = self.ballots.durable().accepted_entry_id();
        let ElectionRole::Leader(leader) = &mut self.role else {
            return;
        };
        let Some(undecided) = &leader.undecided else { return };

        let proposed_id = undecided.newness();
        let outcome = quorum::count_votes(&undecided.electors, need, |id| {
            let accepted_id = if *id == self.settings.own {
                own_accepted_id
            } else {
                leader.accepted_by(id)
            };
            // Only this leader proposes in this term, so an equal entry ID means the same value.
            if accepted_id >= proposed_id {
                quorum::ElectorVote::Yes
            } else {
                quorum::ElectorVote::Silent
            }
        });

        // Only tests disable this rule, to show that a commit without a quorum is unsafe.
        let commits_alone = !self.rules.is_enabled(SafetyRule::AcceptedMayBeLost) && own_accepted_id >= proposed_id;
        if outcome == VoteOutcome::Won || commits_alone {
            leader.has_committed = true;
            self.ballots.latest.committed = leader.undecided.take();
        }
    }

    pub(super) fn propose(&mut self, on: Revision, value: ValueHash, rng: &mut Rng) {
        match self.next_entry(on) {
            Ok(Some(entry)) => self.start_proposal(EntryHeader { hash: value, ..entry }),
            Ok(None) => self.propose_first_value(value, rng),
            Err(why) => self.push_output(Output::Declined(why)),
        }
        self.fetched = Some(value);
    }

    /// Proposes the first value of a cluster, with a new cluster id.
    fn propose_first_value(&mut self, value: ValueHash, rng: &mut Rng) {
        let Some(electors) = self.ballots.latest.electors().cloned() else {
            return;
        };
        let Some(revision) = Revision::ZERO.next() else { return };

        self.start_proposal(EntryHeader {
            stamp: self.term(),
            revision,
            hash: value,
            electors,
            cluster: new_cluster_id(rng),
        });
    }

    /// Returns the header on which the next proposal builds: a copy of the committed header with the next revision, or
    /// `None` if the cluster has no value yet. Fails if this peer cannot propose now, or `base_revision` is outdated.
    pub(super) fn next_entry(&self, base_revision: Revision) -> Result<Option<EntryHeader>, ProposalError> {
        let ElectionRole::Leader(leader) = &self.role else {
            return Err(ProposalError::NotLeading);
        };
        if leader.undecided.is_some() {
            return Err(ProposalError::Undecided);
        }

        let Some(accepted) = &self.ballots.latest.accepted else {
            return if base_revision == Revision::ZERO {
                Ok(None)
            } else {
                Err(ProposalError::Outdated)
            };
        };
        if !leader.has_committed {
            return Err(ProposalError::NotLeading);
        }
        if accepted.revision != base_revision {
            return Err(ProposalError::Outdated);
        }

        let revision = accepted.revision.next().ok_or(ProposalError::Outdated)?;
        Ok(Some(EntryHeader {
            revision,
            ..accepted.clone()
        }))
    }

    /// Proposes an entry to the followers, and accepts it on this peer.
    pub(super) fn start_proposal(&mut self, entry: EntryHeader) {
        let ElectionRole::Leader(leader) = &mut self.role else {
            return;
        };
        leader.undecided = Some(entry.clone());
        self.ballots.latest.accepted = Some(entry);
    }

    /// Steps down and notifies the electors, so that no time is lost waiting for this peer.
    pub(super) fn resign(&mut self, now: ClockReading, rng: &mut Rng) {
        let ElectionRole::Leader(_) = &self.role else { return };
        let electors = self.other_electors();
        for to in electors {
            self.send(to, Message::Resign);
        }
        self.become_follower(now, rng);
        self.held_until = now.at;
    }

    /// Returns the send time of the last heartbeat.
    pub(super) fn last_heartbeat_sent_at(&self) -> Option<BootTime> {
        let ElectionRole::Leader(leader) = &self.role else {
            return None;
        };
        leader.sent.back().map(|(_, at)| *at)
    }

    /// Returns the send time of the newest heartbeat to which a quorum has responded. The leader's own response
    /// counts as `own`.
    pub(super) fn acknowledged_heartbeat_sent_at(&self, own: BootTime) -> Option<BootTime> {
        self.heartbeat_sent_at_acknowledged_by(self.ballots.latest.electors()?, own)
    }

    /// Returns the send time of the newest heartbeat to which a quorum of `electors` has responded.
    pub(super) fn heartbeat_sent_at_acknowledged_by(&self, electors: &Electors, own: BootTime) -> Option<BootTime> {
        let ElectionRole::Leader(leader) = &self.role else {
            return None;
        };
        quorum::moment_reached_by_quorum(electors, self.required_quorum(), |id| {
            if *id == self.settings.own {
                return Some(own);
            }
            let progress = leader.followers.get(id)?;
            (progress.memory == BallotMemory::Whole).then_some(progress.answered)
        })
    }
}

pub(super) fn new_cluster_id(rng: &mut Rng) -> ClusterId {
    let mut id = [0; 16];
    id[..8].copy_from_slice(&rng.bits().to_be_bytes());
    id[8..].copy_from_slice(&rng.bits().to_be_bytes());
    ClusterId(id)
}
