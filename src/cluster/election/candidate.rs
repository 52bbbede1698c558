//! The campaign of a candidate: first a pre-vote, then the vote.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use evenkeel_core::model::bounds::ELECTORS_MAX;
use evenkeel_core::model::{Electors, ElectorsHash, EntryId, MinElectionTimeout, PeerId, Term};
use evenkeel_core::sys::Rng;

use crate::election::ballot::Vote;
use crate::election::clock::ClockReading;
use crate::election::machine::{Election, ElectionRole};
use crate::election::quorum::{self, QuorumSize, VoteOutcome};
use crate::election::settings::ElectionTiming;
use crate::wire::{Message, VotePhase, VoteResult};

/// A candidate, and the responses to its current round.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(super) struct CandidateState {
    pub(super) phase: VotePhase,
    pub(super) campaign_term: Term,
    responses: BTreeMap<PeerId, CollectedVote>,
    /// True if the requests were sent. In the vote, they wait until the candidate's own vote is on disk.
    is_sent: bool,
    /// True if a voter already has the term of this campaign or a later one.
    is_behind: bool,
    pub(super) give_up_at: Instant,
}

impl CandidateState {
    /// Returns the earliest time at which a quorum could grant its votes, or `None` if too many electors have refused.
    /// An elector that has not responded counts as willing now.
    fn earliest_quorum_at(&self, electors: &Electors, need: QuorumSize, now: Instant) -> Option<Instant> {
        let grants_at = |id: &PeerId| match self.responses.get(id) {
            Some(CollectedVote::Yes) | None => Some(now),
            Some(CollectedVote::Later(at)) => Some(*at),
            Some(CollectedVote::No) => None,
        };

        // `moment_reached_by_quorum` picks the quorum with the latest times. `Reverse` makes it pick the earliest.
        let Reverse(quorum_at) = quorum::moment_reached_by_quorum(electors, need, |id| grants_at(id).map(Reverse))?;
        Some(quorum_at)
    }

    /// Records the vote of `from`. A voter that withholds its vote for some time may shorten a pre-vote.
    fn record_vote(&mut self, from: &PeerId, result: VoteResult, now: Instant) {
        let vote = match result {
            VoteResult::Granted => CollectedVote::Yes,
            VoteResult::Refused | VoteResult::Forgotten => CollectedVote::No,
            VoteResult::Held { for_ms } => {
                let delay = Duration::from_millis(u64::from(for_ms)).min(MinElectionTimeout::MAX);
                CollectedVote::Later(now + delay)
            }
        };
        if self.phase == VotePhase::PreVote
            && let CollectedVote::Later(grants_at) = vote
        {
            // The missing votes may be those of dead peers. So begin again as soon as this voter grants its vote.
            self.give_up_at = self.give_up_at.min(grants_at);
        }

        // A granted vote stays granted, even if an older response arrives later.
        let collected = self.responses.entry(from.clone()).or_insert(vote);
        if *collected != CollectedVote::Yes {
            *collected = vote;
        }
    }
}

/// The response of a voter, with the voter's term.
#[derive(Clone, Copy)]
pub(super) struct VoteResponse {
    pub(super) term: Term,
    pub(super) phase: VotePhase,
    pub(super) campaign_term: Term,
    pub(super) result: VoteResult,
}

/// Number of times that the waiting times are doubled after elections without a winner.
const DOUBLED_MAX: u64 = 3;

#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
enum CollectedVote {
    Yes,
    No,
    /// The voter grants no vote before this time.
    Later(Instant),
}

impl Election {
    /// Begins a pre-vote, because there was no heartbeat for too long.
    pub(super) fn start_pre_vote(&mut self, now: ClockReading, rng: &mut Rng) {
        let next_term = if self.may_campaign() { self.term().next() } else { None };
        let Some(campaign_term) = next_term else {
            let timeout = ElectionTiming::random_election_timeout(self.settings.timing.min_timeout.get(), rng);
            return self.forget_leader_and_schedule_campaign(now.at + timeout);
        };

        let no_votes_until = self.silent_until.max(self.held_until);
        if no_votes_until > now.at {
            // This peer would not even vote for itself.
            return self.forget_leader_and_schedule_campaign(no_votes_until);
        }

        self.become_candidate(VotePhase::PreVote, campaign_term, now);
        self.send_vote_requests(now, rng);
    }

    fn become_candidate(&mut self, phase: VotePhase, campaign_term: Term, now: ClockReading) {
        let give_up_at = now.at + self.patience();
        let responses = BTreeMap::new();
        self.role = ElectionRole::Candidate(CandidateState {
            phase,
            campaign_term,
            responses,
            is_sent: false,
            is_behind: false,
            give_up_at,
        });
    }

    fn forget_leader_and_schedule_campaign(&mut self, at: Instant) {
        let ElectionRole::Follower(follower) = &mut self.role else {
            return;
        };
        follower.campaign_at = at;
        // The last leader has been silent for longer than any follower waits.
        follower.leader = None;
    }

    /// Sends the vote requests, once the candidate's own vote is on disk if the round needs it.
    pub(super) fn send_vote_requests(&mut self, now: ClockReading, rng: &mut Rng) {
        let durable = self.ballots.durable();
        let own_vote = Vote::For(self.settings.own.clone());
        let ElectionRole::Candidate(candidate) = &mut self.role else {
            return;
        };

        let may_request_votes = match candidate.phase {
            VotePhase::PreVote => true,
            VotePhase::Vote => durable.term == candidate.campaign_term && durable.vote == own_vote,
        };
        if candidate.is_sent || !may_request_votes {
            return;
        }

        candidate.is_sent = true;
        candidate
            .responses
            .insert(self.settings.own.clone(), CollectedVote::Yes);

        let content = Message::VoteRequest {
            run_id: self.run_id,
            phase: candidate.phase,
            campaign_term: candidate.campaign_term,
            newest: self.ballots.durable().accepted_entry_id(),
        };

        for to in self.other_electors() {
            self.send(to, content.clone());
        }
        self.count_votes(now, rng);
    }

    /// Records the response of a voter to the current round of the campaign, and counts the votes again.
    pub(super) fn on_vote_response(&mut self, from: &PeerId, response: VoteResponse, now: ClockReading, rng: &mut Rng) {
        let VoteResponse {
            term,
            phase,
            campaign_term,
            result,
        } = response;

        let ElectionRole::Candidate(candidate) = &mut self.role else {
            return;
        };
        let is_for_this_round = candidate.phase == phase && candidate.campaign_term == campaign_term;
        if !is_for_this_round || candidate.responses.len() > ELECTORS_MAX {
            return;
        }

        if term > self.ballots.latest.term {
            // The voter is in a later term. This peer adopts that term and soon campaigns again.
            self.adopt_term(term, now, rng);
            let delay = self.random_retry_delay(rng);
            return self.forget_leader_and_schedule_campaign(now.at + delay);
        }

        let voter_has_reached_term = term >= campaign_term;
        if voter_has_reached_term && result == VoteResult::Refused {
            candidate.is_behind = true;
        }

        candidate.record_vote(from, result, now.at);
        self.count_votes(now, rng);
    }

    /// Acts on the votes so far: a won pre-vote starts the vote, a won vote makes this peer the leader, and a lost
    /// round schedules the next campaign.
    fn count_votes(&mut self, now: ClockReading, rng: &mut Rng) {
        let need = self.required_quorum();
        let Some(electors) = self.ballots.latest.electors().cloned() else {
            return;
        };
        let ElectionRole::Candidate(candidate) = &self.role else {
            return;
        };

        let outcome = quorum::count_votes(&electors, need, |id| match candidate.responses.get(id) {
            Some(CollectedVote::Yes) => quorum::ElectorVote::Yes,
            Some(CollectedVote::No | CollectedVote::Later(_)) => quorum::ElectorVote::No,
            None => quorum::ElectorVote::Silent,
        });

        match (outcome, candidate.phase) {
            (VoteOutcome::Pending, _) => {}
            (VoteOutcome::Won, VotePhase::PreVote) => {
                let campaign_term = candidate.campaign_term;
                self.vote_for_itself(campaign_term);
                self.become_candidate(VotePhase::Vote, campaign_term, now);
                // The own vote may be on disk already, or the rules do not require it.
                self.send_vote_requests(now, rng);
            }
            (VoteOutcome::Won, VotePhase::Vote) => self.become_leader(now, rng),
            (VoteOutcome::Lost, _) => {
                let retries_soon = candidate.phase == VotePhase::Vote || candidate.is_behind;
                let campaign_at = match candidate.earliest_quorum_at(&electors, need, now.at) {
                    Some(quorum_at) => quorum_at,
                    None if retries_soon => now.at + self.random_retry_delay(rng),
                    None => now.at + self.random_election_timeout(rng),
                };

                self.become_follower(now, rng);
                self.forget_leader_and_schedule_campaign(campaign_at);
            }
        }
    }

    /// Ends a campaign without enough responses, and soon begins another one.
    pub(super) fn end_campaign(&mut self, now: ClockReading, rng: &mut Rng) {
        let ElectionRole::Candidate(candidate) = &self.role else {
            return;
        };
        let may_grant = |vote: &CollectedVote| matches!(vote, CollectedVote::Later(at) if *at <= now.at);
        let is_at_once = candidate.phase == VotePhase::PreVote && candidate.responses.values().any(may_grant);

        self.become_follower(now, rng);
        if is_at_once {
            return self.start_pre_vote(now, rng);
        }
        let delay = self.random_retry_delay(rng);
        self.forget_leader_and_schedule_campaign(now.at + delay);
    }

    /// Returns the factor by which this peer waits longer than usual. It doubles with each election in a row that had
    /// no winner, because the machines may be too busy for a faster one.
    fn slowdown(&self) -> u32 {
        let ballot = &self.ballots.latest;
        // Each leader proposes its value in its own term.
        let terms_without_leader = ballot.term.get().saturating_sub(ballot.accepted_entry_id().stamp.get());
        1 << terms_without_leader.saturating_sub(1).min(DOUBLED_MAX)
    }

    /// Returns the time for which a candidate waits for votes, and others at least for a candidate.
    fn patience(&self) -> Duration {
        self.ballots.latest.min_timeout.get() * self.slowdown()
    }

    fn random_retry_delay(&self, rng: &mut Rng) -> Duration {
        self.settings.timing.random_retry_delay(rng) * self.slowdown()
    }

    /// Returns a random time until this peer campaigns.
    pub(super) fn random_election_timeout(&self, rng: &mut Rng) -> Duration {
        let is_first = self.ballots.latest.is_founding() && self.electors().is_some_and(|electors| electors.len() > 1);
        let founding_delay = if is_first {
            self.settings.timing.founding_delay
        } else {
            Duration::ZERO
        };
        ElectionTiming::random_election_timeout(self.patience(), rng) + founding_delay
    }

    /// Ends the additional time before a campaign for the first leader.
    pub(super) fn stop_yielding(&mut self, now: ClockReading, rng: &mut Rng) {
        let founding_delay = std::mem::take(&mut self.settings.timing.founding_delay);
        if founding_delay.is_zero() || !self.ballots.latest.is_founding() {
            return;
        }

        let campaign_at = now.at + self.random_election_timeout(rng);
        if let ElectionRole::Follower(follower) = &mut self.role {
            follower.campaign_at = follower.campaign_at.min(campaign_at);
        }
    }

    /// Returns the number of electors that must agree: all of them, until this peer knows that a value was committed.
    pub(super) fn required_quorum(&self) -> QuorumSize {
        let ballot = &self.ballots.latest;
        // A leader proposes the second revision only after it has committed the first one.
        let is_later_revision = ballot.accepted.as_ref().is_some_and(|entry| entry.revision.get() > 1);
        if ballot.committed.is_some() || is_later_revision {
            QuorumSize::Majority
        } else {
            QuorumSize::All
        }
    }

    pub(super) fn other_electors(&self) -> Vec<PeerId> {
        let electors = self.ballots.latest.electors();
        electors
            .map(|electors| electors.others(&self.settings.own).cloned().collect())
            .unwrap_or_default()
    }
}

/// A vote request.
pub(super) struct VoteRequest<'a> {
    pub(super) from: &'a PeerId,
    pub(super) run_id: u64,
    pub(super) phase: VotePhase,
    pub(super) campaign_term: Term,
    pub(super) newest: EntryId,
    pub(super) electors: Option<ElectorsHash>,
}
