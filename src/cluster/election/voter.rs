//! The voter: responds to vote requests of candidates.

use std::time::Duration;

use evenkeel_core::model::{Electors, EntryId};
use evenkeel_core::sys::Rng;

use crate::election::ballot::Vote;
use crate::election::candidate::VoteRequest;
use crate::election::clock::ClockReading;
use crate::election::event::Leadership;
use crate::election::machine::Election;
use crate::wire::{BallotMemory, Message, VotePhase, VoteResult};

impl Election {
    pub(super) fn respond_to_vote_request(&mut self, request: &VoteRequest<'_>, now: ClockReading, rng: &mut Rng) {
        let result = self.decide_vote(request, now, rng);
        let &VoteRequest {
            from,
            run_id,
            phase,
            campaign_term,
            ..
        } = request;
        let content = Message::VoteResponse {
            run_id,
            phase,
            campaign_term,
            result,
        };

        if phase == VotePhase::Vote && result == VoteResult::Granted {
            self.send_when_durable(from.clone(), content);
        } else {
            self.send(from.clone(), content);
        }
    }

    /// Returns the answer to a vote request. A real vote may advance the term, and is recorded in the ballot if
    /// granted. A pre-vote changes nothing.
    fn decide_vote(&mut self, request: &VoteRequest<'_>, now: ClockReading, rng: &mut Rng) -> VoteResult {
        if self.memory() == BallotMemory::Lost {
            return VoteResult::Forgotten;
        }
        if let Some(for_ms) = self.withholds_votes_for_ms(now) {
            return VoteResult::Held { for_ms };
        }

        if request.phase == VotePhase::Vote && request.campaign_term > self.term() {
            // The request begins the term, whether its sender is elected or not.
            self.adopt_term(request.campaign_term, now, rng);
        }

        if !self.may_vote_for(request) {
            return VoteResult::Refused;
        }

        if request.phase == VotePhase::Vote {
            self.ballots.latest.vote = Vote::For(request.from.clone());
            if self.leadership() == Leadership::Nobody {
                // Give the candidate time to become the leader.
                self.become_follower(now, rng);
            }
        }
        VoteResult::Granted
    }

    /// Returns whether the ballot of this peer allows a vote for the sender of `request`.
    fn may_vote_for(&self, request: &VoteRequest<'_>) -> bool {
        let ballot = &self.ballots.latest;
        let is_candidate_up_to_date = request.newest >= ballot.accepted_entry_id();
        // Before the first value, only the list of electors shows that two peers are founding the same cluster.
        let is_of_this_cluster = ballot.accepted.is_some()
            || request.newest > EntryId::default()
            || request.electors == ballot.electors().map(Electors::hash);
        let is_vote_available = match request.phase {
            VotePhase::PreVote => request.campaign_term > ballot.term,
            VotePhase::Vote => {
                let may_vote_for_sender = match &ballot.vote {
                    Vote::Open => true,
                    Vote::For(candidate) => candidate == request.from,
                    Vote::Forgotten => false,
                };
                request.campaign_term == ballot.term && may_vote_for_sender
            }
        };

        is_candidate_up_to_date && is_of_this_cluster && is_vote_available
    }

    /// Returns the number of milliseconds for which this peer grants no votes, rounded up.
    pub(super) fn withholds_votes_for_ms(&self, now: ClockReading) -> Option<u32> {
        let held_until = if self.leads_as_sole_elector() {
            // Its lease needs no heartbeat, so its time without votes does not depend on one either.
            now.at + self.ballots.latest.min_timeout.get()
        } else {
            self.held_until
        };

        let left = self.silent_until.max(held_until).saturating_duration_since(now.at);
        let ms = left.as_nanos().div_ceil(Duration::from_millis(1).as_nanos());
        (ms > 0).then(|| u32::try_from(ms).unwrap_or(u32::MAX))
    }
}
