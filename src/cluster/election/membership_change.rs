//! Changes of the electors: a leader adds or removes one at a time; without a majority, an operator removes lost
//! electors.

use evenkeel_core::model::{Electors, EntryHeader, PeerId};

use crate::election::clock::ClockReading;
use crate::election::event::{ElectorsChange, Output, ProposalError};
use crate::election::leader::LeaderState;
use crate::election::machine::{Election, ElectionRole};
use crate::election::quorum::{self, QuorumSize};
use crate::wire::BallotMemory;

impl Election {
    pub(super) fn change_electors(&mut self, change: ElectorsChange, now: ClockReading) {
        let adds_elector = matches!(change, ElectorsChange::Add(_));
        let adds_wan_peer = matches!(&change, ElectorsChange::Add(id) if self.wan_peers.contains(id));

        match self.entry_with_change(change, now) {
            Ok(entry) => {
                if adds_elector {
                    self.prepare_for_new_elector(now);
                }
                self.start_proposal(entry);
            }
            Err(ProposalError::NotReady | ProposalError::NoMajorityAfter) if adds_wan_peer => {
                // The last response of such a peer may be too old to show that it still runs. Ask for a new response;
                // the caller retries after `NotReady`.
                self.repeat_announcement(now.at);
                self.push_output(Output::Declined(ProposalError::NotReady));
            }
            Err(why) => self.push_output(Output::Declined(why)),
        }
    }

    /// Gives a new elector time for its first response, before the leader steps down for lack of a majority. This
    /// changes no lease.
    fn prepare_for_new_elector(&mut self, now: ClockReading) {
        let acknowledged_at = self.acknowledged_heartbeat_sent_at(now.boot_time());
        if let ElectionRole::Leader(leader) = &mut self.role
            && let Some(acknowledged_at) = acknowledged_at
        {
            leader.since = leader.since.max(acknowledged_at);
        }

        if self.leads_as_sole_elector() {
            // From here on, the lease and the time without votes depend on heartbeats, so begin to send them.
            self.held_until = now.at + self.ballots.latest.min_timeout.get();
            self.repeat_announcement(now.at);
        }
    }

    /// Returns the header of an entry that has the same value, and one elector more or less. The majorities of two
    /// lists that differ by one peer have a peer in common, so the new list can decide about itself.
    fn entry_with_change(&self, change: ElectorsChange, now: ClockReading) -> Result<EntryHeader, ProposalError> {
        let ElectionRole::Leader(leader) = &self.role else {
            return Err(ProposalError::NotLeading);
        };
        let accepted = self.ballots.latest.accepted.as_ref();
        let revision = accepted.map(|entry| entry.revision).unwrap_or_default();
        let entry = self.next_entry(revision)?.ok_or(ProposalError::NotLeading)?;

        let electors = match change {
            ElectorsChange::Add(id) if entry.electors.contains(&id) => return Err(ProposalError::AlreadyElector),
            ElectorsChange::Add(id) if !self.has_caught_up(leader, &id) => return Err(ProposalError::NotReady),
            ElectorsChange::Add(id) => entry.electors.with(id),
            ElectorsChange::Remove(id) if !entry.electors.contains(&id) => return Err(ProposalError::NoElector),
            ElectorsChange::Remove(id) => entry.electors.without(&id),
        };
        let electors = electors.map_err(|_| ProposalError::Count)?;

        if !self.has_recent_majority(&electors, now) {
            return Err(ProposalError::NoMajorityAfter);
        }
        Ok(EntryHeader { electors, ..entry })
    }

    /// Returns whether a follower has a complete ballot, and has accepted the newest entry of this leader.
    fn has_caught_up(&self, leader: &LeaderState, follower: &PeerId) -> bool {
        let Some(progress) = leader.followers.get(follower) else {
            return false;
        };
        progress.memory == BallotMemory::Whole && progress.accepted >= self.ballots.latest.accepted_entry_id()
    }

    /// Returns whether a majority of `electors` has responded recently. Peers that are not electors yet get fewer
    /// heartbeats, and so have more time.
    fn has_recent_majority(&self, electors: &Electors, now: ClockReading) -> bool {
        let ElectionRole::Leader(leader) = &self.role else {
            return false;
        };
        let silence_max = self.settings.timing.min_timeout.get();
        let non_elector_silence_max = self.settings.timing.non_elector_heartbeat_interval() * 2;
        // Responses of non-electors count as this much newer, so that `silence_max` can be the limit for all peers.
        let non_elector_grace = non_elector_silence_max.saturating_sub(silence_max);

        let majority_responded_at = quorum::moment_reached_by_quorum(electors, QuorumSize::Majority, |id| {
            if *id == self.settings.own {
                return Some(now.boot_time());
            }
            let progress = leader
                .followers
                .get(id)
                .filter(|progress| progress.memory == BallotMemory::Whole)?;
            let is_elector = self.electors().is_some_and(|current| current.contains(id));
            Some(if is_elector {
                progress.answered
            } else {
                progress.answered.after(non_elector_grace)
            })
        });

        majority_responded_at.is_some_and(|time| now.boot_time() <= time.after(silence_max))
    }

    /// Removes an elector that is permanently lost, according to an operator. This peer cannot verify that. It is the
    /// only way to recover from a permanent loss of quorum, and has to be done on each remaining peer. The value and
    /// its position do not change, so of two such peers, the one with the newer value becomes the leader.
    pub(super) fn forget_elector(&mut self, gone: &PeerId, now: ClockReading) {
        let leads = matches!(self.role, ElectionRole::Leader(_));
        if leads || self.held_until > now.at {
            self.push_output(Output::Declined(ProposalError::MajorityStands));
            return;
        }

        match self.remove_elector_from_ballot(gone) {
            Ok(()) => self.recovery.discard_statuses(),
            Err(why) => self.push_output(Output::Declined(why)),
        }
    }

    /// Removes `gone` from the electors of the accepted and the committed entry, on this peer only. Fails if `gone` is
    /// this peer, the last elector, or in neither entry.
    fn remove_elector_from_ballot(&mut self, gone: &PeerId) -> Result<(), ProposalError> {
        if *gone == self.settings.own {
            return Err(ProposalError::Count);
        }

        let ballot = &mut self.ballots.latest;
        let mut was_removed = false;
        for entry in [&mut ballot.accepted, &mut ballot.committed].into_iter().flatten() {
            if entry.electors.contains(gone) {
                entry.electors = entry.electors.without(gone).map_err(|_| ProposalError::Count)?;
                was_removed = true;
            }
        }

        if was_removed {
            Ok(())
        } else {
            Err(ProposalError::NoElector)
        }
    }
}
