//! Recovery of a lost ballot: the way in which a peer that does not remember its votes may vote again.
//!
//! All promises of the lost ballot were made to peers that remember them: a candidate writes its term before it
//! requests votes, and a leader writes its value before it proposes it. So the peer collects the status of every other
//! elector. It treats the highest term as one in which it may have voted, and the newest value as one that it may have
//! accepted. Fewer than all would not be enough: this peer may have been the only common member of two majorities.
//!
//! The other electors are known from the status of the peers: the electors of the newest committed value that one of
//! them knows, and those of every newer value that one of them has accepted. A change of electors that was committed
//! since this peer started has a majority without it.
//!
//! A peer that is new is in the same situation and recovers in the same way: a learner needs the status of all electors
//! before it can become one, and the electors of a new cluster confirm to each other that nothing was ever accepted.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use evenkeel_core::model::bounds::PEERS_MAX;
use evenkeel_core::model::{ClusterId, Electors, ElectorsHash, EntryHeader, EntryId, MinElectionTimeout, PeerId, Term};
use evenkeel_core::sys::Rng;

use crate::election::ballot::{Ballot, Vote};
use crate::election::clock::ClockReading;
use crate::election::machine::Election;
use crate::election::safety_rules::SafetyRule;
use crate::election::settings::ElectionTiming;
use crate::wire::{BallotMemory, ElectorStatus, Message};

/// The status messages that a peer without a ballot has received since its start.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(super) struct Recovery {
    pub(super) statuses: BTreeMap<PeerId, PeerStatus>,
    pub(super) status_request_at: Instant,
}

/// The status of another peer.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(super) struct PeerStatus {
    term: Term,
    electors: Option<ElectorsHash>,
    status: ElectorStatus,
}

impl PeerStatus {
    fn committed_id(&self) -> EntryId {
        self.status
            .committed
            .as_ref()
            .map(EntryHeader::newness)
            .unwrap_or_default()
    }

    /// Returns whether the peer has never accepted a value and has the same first electors.
    fn can_found_with(&self, first_electors: ElectorsHash) -> bool {
        self.status.accepted.is_none() && self.status.committed.is_none() && self.electors == Some(first_electors)
    }
}

/// The next step of a recovery.
enum RecoveryStep {
    /// Wait for the status of these peers, each with a complete ballot.
    Wait(BTreeSet<PeerId>),
    /// Join the existing cluster with the highest term, and with the newest value, fetched from the given peer.
    Join {
        term: Term,
        newest: Option<(EntryHeader, PeerId)>,
    },
    /// Found a new cluster with these electors: no peer has ever accepted a value.
    CreateCluster(Term, Electors),
}

impl Recovery {
    pub(super) fn new(status_request_at: Instant) -> Self {
        Self {
            statuses: BTreeMap::new(),
            status_request_at,
        }
    }

    /// Discards all status messages, because they were received before this peer lost its ballot.
    pub(super) fn discard_statuses(&mut self) {
        self.statuses.clear();
    }

    /// Returns true if all status messages with a committed value are from this cluster.
    pub(super) fn has_only_cluster(&self, cluster: ClusterId) -> bool {
        let committed = self.statuses.values().filter_map(|peer| peer.status.committed.as_ref());
        committed.map(|entry| entry.cluster).all(|other| other == cluster)
    }

    pub(super) fn record_status(
        &mut self,
        own_run_id: u64,
        from: &PeerId,
        term: Term,
        electors: Option<ElectorsHash>,
        status: ElectorStatus,
    ) {
        let is_response = status.run_id == own_run_id;
        if is_response && (self.statuses.len() < PEERS_MAX || self.statuses.contains_key(from)) {
            self.statuses
                .insert(from.clone(), PeerStatus { term, electors, status });
        }
    }
}

impl Election {
    /// Returns whether this peer has no ballot, and tries to get one.
    pub(super) fn is_recovering(&self) -> bool {
        self.memory() == BallotMemory::Lost && !self.never_votes
    }

    pub(super) fn request_status(&mut self, now: ClockReading) {
        let mut interval = self.settings.timing.min_timeout;
        if self.is_quiet() {
            interval = interval.max(ElectionTiming::wan().min_timeout);
        }
        self.recovery.status_request_at = now.at + interval.get();

        // Repeat the request to peers that have responded, because an operator may have removed a lost elector there.
        // If no other elector is known, send it to all peers.
        let other_electors = self.known_other_electors().filter(|electors| !electors.is_empty());
        let receivers = other_electors.unwrap_or_else(|| self.linked.clone());
        for to in receivers {
            self.send(to, Message::StatusRequest { run_id: self.run_id });
        }
    }

    /// Responds to [`Message::StatusRequest`] with the election state of this peer, including changes that are not on
    /// disk yet.
    pub(super) fn send_status(&mut self, to: &PeerId, run_id: u64) {
        let ballot = &self.ballots.latest;
        let status = ElectorStatus {
            run_id,
            memory: ballot.memory,
            accepted: ballot.accepted.clone(),
            committed: ballot.committed.clone(),
            min_timeout: ballot.min_timeout,
        };
        self.send(to.clone(), Message::Status(status));
    }

    /// Updates the first electors from the settings. If they change before the cluster has a value, this peer starts
    /// again.
    pub(super) fn set_first_electors(&mut self, first_electors: Option<Electors>, now: ClockReading, rng: &mut Rng) {
        self.first_electors = first_electors;
        let ballot = &self.ballots.latest;
        if ballot.is_founding() && self.first_electors.is_some() && self.first_electors != ballot.founding {
            self.leave_empty_cluster(now, rng);
        }
    }

    /// Returns the peers whose status is missing for the recovery, each with a complete ballot. It is empty if nothing
    /// is missing. A peer that is permanently lost must be removed from the electors, or forgotten if there is no
    /// majority.
    pub fn peers_missing_for_recovery(&self) -> BTreeSet<PeerId> {
        match self.next_recovery_step() {
            Some(RecoveryStep::Wait(missing)) if self.is_recovering() => missing,
            _ => BTreeSet::new(),
        }
    }

    /// Completes the recovery, if all status messages and the newest value have arrived.
    pub(super) fn recover_if_possible(&mut self, now: ClockReading, rng: &mut Rng) {
        if !self.is_recovering() {
            return;
        }

        match self.next_recovery_step() {
            None | Some(RecoveryStep::Wait(_)) => {}
            Some(RecoveryStep::CreateCluster(term, electors)) => {
                self.finish_recovery(term, None, Some(electors), now, rng);
            }
            Some(RecoveryStep::Join { term, newest }) => {
                if let Some((entry, source)) = &newest {
                    let is_on_disk = self.has_or_fetch(entry.hash, source);
                    if !is_on_disk {
                        return;
                    }
                }
                let accepted = newest.map(|(entry, _)| entry);
                self.finish_recovery(term, accepted, None, now, rng);
            }
        }
    }

    /// Replaces the lost ballot with a complete ballot, so that this peer may vote again. `accepted` is the newest
    /// value of an existing cluster, and `founding` has the electors of a new cluster.
    fn finish_recovery(
        &mut self,
        reported_term: Term,
        accepted: Option<EntryHeader>,
        founding: Option<Electors>,
        now: ClockReading,
        rng: &mut Rng,
    ) {
        let latest = &self.ballots.latest;
        let reported_timeouts = self.recovery.statuses.values().map(|peer| peer.status.min_timeout);
        let min_timeout: MinElectionTimeout = reported_timeouts.max().unwrap_or_default().max(latest.min_timeout);

        // A new cluster begins without a committed value, even in tests that let a peer found a second cluster.
        let committed = if founding.is_some() {
            None
        } else {
            self.recovered_commit(accepted.as_ref())
        };

        // The term of a ballot must be at least the term of its accepted value.
        let accepted_term = accepted.as_ref().map(|entry| entry.stamp).unwrap_or_default();
        let term = reported_term.max(latest.term).max(accepted_term);
        // This peer may have voted in this term before it lost its ballot, and must not vote twice.
        let vote = if term > Term::ZERO { Vote::Forgotten } else { Vote::Open };

        self.ballots.latest = Ballot {
            memory: BallotMemory::Whole,
            term,
            vote,
            founding,
            accepted,
            committed,
            min_timeout,
        };
        self.recovery.discard_statuses();

        if self.ballots.latest.accepted.is_some() {
            // A leader may rely on a response that this peer sent before it lost its ballot.
            self.silent_until = self.silent_until.max(now.at + min_timeout.get());
        }
        self.restart_election_timeout(now, rng);
        self.accept_or_fetch_values();
    }

    /// Returns the newest value that any peer knows to be committed, if this peer has its bytes because it recovers
    /// that value as `accepted`. Otherwise returns the committed value of this peer.
    fn recovered_commit(&self, accepted: Option<&EntryHeader>) -> Option<EntryHeader> {
        let own = self.ballots.latest.committed.as_ref();
        let Some(accepted) = accepted else {
            return own.cloned();
        };

        let statuses = self.recovery.statuses.values();
        let reported = statuses.filter_map(|peer| peer.status.committed.as_ref());
        let newest = own.into_iter().chain(reported).max_by_key(|entry| entry.newness());
        let committed = newest.filter(|entry| entry.hash == accepted.hash).or(own)?;

        // Two copies of an entry differ in their electors if an operator has made a peer forget one.
        if accepted.newness() == committed.newness() {
            Some(accepted.clone())
        } else {
            Some(committed.clone())
        }
    }

    /// Restarts the election timeout, because this peer could not campaign until now. It keeps its leader.
    fn restart_election_timeout(&mut self, now: ClockReading, rng: &mut Rng) {
        let timeout = self.random_election_timeout(rng);
        if let super::machine::ElectionRole::Follower(follower) = &mut self.role {
            follower.campaign_at = now.at + timeout;
        }
    }

    /// Decides from the status messages whether to wait, to join the existing cluster, or to create a cluster. Returns
    /// `None` if no cluster is known and this peer is not among the first electors.
    ///
    /// Only tests disable a [`SafetyRule`], to show that the rule is needed.
    fn next_recovery_step(&self) -> Option<RecoveryStep> {
        if !self.rules.is_enabled(SafetyRule::LostBallotIsSilent) {
            // Broken on purpose: a lost ballot counts as an empty one.
            let first_electors = self.first_electors.clone()?;
            return Some(RecoveryStep::CreateCluster(Term::ZERO, first_electors));
        }
        if !self.rules.is_enabled(SafetyRule::NoSecondFounding) {
            // Broken on purpose: an existing cluster is ignored.
            return self.founding_step();
        }
        let Some(other_electors) = self.known_other_electors() else {
            return self.founding_step();
        };

        if other_electors.is_empty() {
            // The only elector gets its value from peers without a vote, and any of them may have the newest one.
            let silent = self
                .linked
                .iter()
                .filter(|id| !self.recovery.statuses.contains_key(*id));
            let silent: BTreeSet<PeerId> = silent.cloned().collect();
            if !silent.is_empty() {
                return Some(RecoveryStep::Wait(silent));
            }
        }

        let missing: BTreeSet<PeerId> = other_electors
            .iter()
            .filter(|id| !self.has_reported_whole_ballot(id))
            .cloned()
            .collect();
        let must_wait = if self.rules.is_enabled(SafetyRule::RecoveryHearsAll) {
            !missing.is_empty()
        } else {
            // Broken on purpose: half of the other electors are enough.
            missing.len() * 2 > other_electors.len()
        };
        if must_wait {
            return Some(RecoveryStep::Wait(missing));
        }

        Some(self.take_newest_step())
    }

    /// Returns whether a peer has sent its status, and remembers its votes.
    fn has_reported_whole_ballot(&self, id: &PeerId) -> bool {
        let report = self.recovery.statuses.get(id);
        report.is_some_and(|peer| peer.status.memory == BallotMemory::Whole)
    }

    /// Returns the step that takes the highest term and the newest value from the status messages.
    fn take_newest_step(&self) -> RecoveryStep {
        let own = &self.settings.own;
        let statuses = &self.recovery.statuses;
        let whole = statuses
            .iter()
            .filter(|(_, peer)| peer.status.memory == BallotMemory::Whole);
        let term = whole.clone().map(|(_, peer)| peer.term).max().unwrap_or_default();

        let accepted = whole.filter_map(|(id, peer)| Some((peer.status.accepted.clone()?, id.clone())));
        let committed = statuses
            .iter()
            .filter_map(|(id, peer)| Some((peer.status.committed.clone()?, id.clone())));
        let own_committed = self.ballots.latest.committed.clone().map(|entry| (entry, own.clone()));

        // Of equal values, the last one counts: that of a voter.
        let entries = own_committed.into_iter().chain(committed).chain(accepted);
        let newest = entries.max_by_key(|(entry, _)| entry.newness());
        RecoveryStep::Join { term, newest }
    }

    /// Returns all other electors that are known here or from status messages: those of the newest committed value and
    /// of each newer value. `None` if no value is known.
    fn known_other_electors(&self) -> Option<BTreeSet<PeerId>> {
        let statuses = self.recovery.statuses.values().map(|peer| &peer.status);
        let reported = statuses.filter_map(|status| status.committed.as_ref());
        let newest_commit = reported
            .chain(&self.ballots.latest.committed)
            .map(EntryHeader::newness)
            .max()
            .unwrap_or_default();

        let mut current_entries = self.known_entries();
        current_entries.retain(|entry| entry.newness() >= newest_commit);
        if current_entries.is_empty() {
            return None;
        }

        let electors = current_entries
            .into_iter()
            .flat_map(|entry| entry.electors.others(&self.settings.own));
        Some(electors.cloned().collect())
    }

    /// Returns the accepted and committed entries that this peer has or that other peers have reported.
    ///
    /// If a voter and a peer with a lost ballot have the same entry, only the copy of the voter counts. An operator may
    /// have made the voters forget a lost elector that the other copy still names.
    fn known_entries(&self) -> Vec<&EntryHeader> {
        let statuses = self.recovery.statuses.values().map(|peer| &peer.status);
        let (voters, non_voters): (Vec<_>, Vec<_>) = statuses.partition(|status| status.memory == BallotMemory::Whole);

        let voter_entries: Vec<&EntryHeader> = voters
            .into_iter()
            .flat_map(|status| status.accepted.iter().chain(&status.committed))
            .collect();
        let voter_entry_ids: Vec<EntryId> = voter_entries.iter().map(|entry| entry.newness()).collect();

        let non_voter_entries = non_voters
            .into_iter()
            .filter_map(|status| status.committed.as_ref())
            .chain(&self.ballots.latest.committed);
        non_voter_entries
            .filter(|entry| !voter_entry_ids.contains(&entry.newness()))
            .chain(voter_entries)
            .collect()
    }

    /// Decides whether to create a cluster now or to wait. Returns `None` if this peer is not among the first electors.
    ///
    /// Every other first elector must have reported the same list of electors and no value. Every linked peer must have
    /// sent its status too, because it may know an existing cluster.
    fn founding_step(&self) -> Option<RecoveryStep> {
        let own = &self.settings.own;
        let first_electors = self
            .first_electors
            .as_ref()
            .filter(|first_electors| first_electors.contains(own))?;

        let statuses = &self.recovery.statuses;
        // Only tests disable this rule.
        let allows_second_founding = !self.rules.is_enabled(SafetyRule::NoSecondFounding);
        let is_ready_to_found = |id: &PeerId| {
            let Some(peer) = statuses.get(id) else { return false };
            let has_commit = peer.committed_id() > EntryId::default();
            peer.can_found_with(first_electors.hash()) || (allows_second_founding && has_commit)
        };

        let without_status = self.linked.iter().filter(|id| !statuses.contains_key(*id));
        let missing: BTreeSet<PeerId> = first_electors
            .others(own)
            .filter(|id| !is_ready_to_found(id))
            .chain(without_status)
            .cloned()
            .collect();
        if !missing.is_empty() {
            return Some(RecoveryStep::Wait(missing));
        }

        let term = statuses.values().map(|peer| peer.term).max().unwrap_or_default();
        Some(RecoveryStep::CreateCluster(term, first_electors.clone()))
    }
}
