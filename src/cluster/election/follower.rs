//! The follower: processes heartbeats of the leader.

use std::time::{Duration, Instant};

use evenkeel_core::model::{ClusterId, EntryHeader, MinElectionTimeout, PeerId, Revision, Term};
use evenkeel_core::sys::Rng;

use crate::election::ballot::{Ballot, Vote};
use crate::election::clock::ClockReading;
use crate::election::event::Leadership;
use crate::election::machine::{Election, ElectionRole};
use crate::election::settings::ElectionTiming;
use crate::wire::{BallotMemory, Message};

/// Time from the end of the minimum timeout until a peer that cannot campaign forgets a silent leader, in minimum
/// timeouts. Such a peer gets a heartbeat within three of them, and one may be lost.
const FORGOTTEN_AFTER: u32 = 5;
/// Interval at which a peer without a leader asks another one for its committed value.
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(500);

/// A follower, with or without a known leader.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(super) struct FollowerState {
    pub(super) leader: Option<KnownLeader>,
    /// Time at which it campaigns if there is no heartbeat before.
    pub(super) campaign_at: Instant,
}

/// A leader and its last heartbeat.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(super) struct KnownLeader {
    pub(super) id: PeerId,
    pub(super) heartbeat: Heartbeat,
    /// Time from the end of the election timeout until this peer campaigns.
    pub(super) turn: Duration,
    /// True if the timers of `wan` applied toward the leader at any time since its last heartbeat.
    pub(super) has_wan_timers: bool,
}

/// The content of a heartbeat.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(super) struct Heartbeat {
    pub(super) run_id: u64,
    pub(super) number: u64,
    pub(super) proposed: Option<EntryHeader>,
    pub(super) committed: Option<EntryHeader>,
}

impl FollowerState {
    pub(super) fn without_leader(campaign_at: Instant) -> Self {
        Self {
            leader: None,
            campaign_at,
        }
    }
}

impl Election {
    /// Returns the leader that this peer follows, if it is a follower and knows one.
    fn followed_leader(&self) -> Option<&KnownLeader> {
        match &self.role {
            ElectionRole::Follower(follower) => follower.leader.as_ref(),
            ElectionRole::Candidate(_) | ElectionRole::Leader(_) => None,
        }
    }

    /// Returns the newest revision that another leader has announced. It may be undecided, and this peer may not have
    /// it yet.
    pub fn announced_revision(&self) -> Option<Revision> {
        let heartbeat = &self.followed_leader()?.heartbeat;
        heartbeat
            .proposed
            .iter()
            .chain(&heartbeat.committed)
            .map(|entry| entry.revision)
            .max()
    }

    pub(super) fn on_heartbeat(
        &mut self,
        from: &PeerId,
        term: Term,
        min_timeout: MinElectionTimeout,
        heartbeat: Heartbeat,
        now: ClockReading,
        rng: &mut Rng,
    ) {
        if term < self.term() {
            // The sender is a previous leader, or has too low a term for this peer. The response tells it the current
            // term.
            let response = Message::HeartbeatResponse {
                run_id: heartbeat.run_id,
                number: heartbeat.number,
                memory: self.memory(),
                accepted: self.ballots.durable().accepted_entry_id(),
            };
            self.send(from.clone(), response);
            return;
        }

        if self.ballots.latest.is_founding() && heartbeat.committed.is_some() {
            self.leave_empty_cluster(now, rng);
        }
        if term > self.term() {
            self.adopt_term(term, now, rng);
        }

        if self.ignores_heartbeat(from, &heartbeat) {
            return;
        }

        self.follow_leader(from, min_timeout, heartbeat, now, rng);
        self.accept_or_fetch_values();
        self.send_heartbeat_response();
    }

    /// Returns whether a heartbeat of the current term is from a second leader, or is outdated.
    fn ignores_heartbeat(&self, from: &PeerId, heartbeat: &Heartbeat) -> bool {
        let Some(leader) = self.followed_leader() else {
            return matches!(self.role, ElectionRole::Leader(_));
        };

        // A term has only one leader. A peer that claims otherwise is faulty and is ignored.
        let is_second_leader = leader.id != *from;
        // A heartbeat that arrives after a newer one has no new information.
        let is_outdated = leader.heartbeat.run_id == heartbeat.run_id && leader.heartbeat.number > heartbeat.number;
        is_second_leader || is_outdated
    }

    /// Follows the sender of a heartbeat, and restarts the election timeout.
    fn follow_leader(
        &mut self,
        from: &PeerId,
        min_timeout: MinElectionTimeout,
        heartbeat: Heartbeat,
        now: ClockReading,
        rng: &mut Rng,
    ) {
        // Stop fetching from a previous leader, which may never respond.
        let is_new_leader = self.followed_leader().is_none_or(|leader| leader.id != *from);
        let fetches_elsewhere = self.fetching.as_ref().is_some_and(|(_, source)| source != from);
        if is_new_leader && fetches_elsewhere {
            self.fetching = None;
        }

        // The lease of the leader relies on this peer granting no votes for some time after each heartbeat.
        let time_without_votes = min_timeout.max(self.settings.timing.min_timeout);
        self.ballots.latest.min_timeout = time_without_votes;
        self.held_until = now.at + time_without_votes.get();

        let delay = if self.may_campaign() {
            self.campaign_delay(from, rng)
        } else {
            // A peer that is not an elector gets fewer heartbeats, so it waits longer before it forgets the leader.
            self.settings.timing.non_elector_heartbeat_interval()
        };
        let campaign_at = self.held_until + delay;

        let leader = KnownLeader {
            id: from.clone(),
            heartbeat,
            turn: delay,
            has_wan_timers: self.wan_peers.contains(from),
        };
        self.pauses = 0;
        self.role = ElectionRole::Follower(FollowerState {
            leader: Some(leader),
            campaign_at,
        });
    }

    /// Returns the time at which a follower that cannot campaign forgets its silent leader.
    pub(super) fn leader_forgotten_at(&self, follower: &FollowerState) -> Option<Instant> {
        let leader = follower.leader.as_ref()?;
        let own_timeout = self.ballots.latest.min_timeout.get();
        let timeout = if leader.has_wan_timers {
            own_timeout.max(ElectionTiming::wan().min_timeout.get())
        } else {
            own_timeout
        };

        let timeout_ends_at = self.held_until + (timeout - own_timeout);
        Some(follower.campaign_at.max(timeout_ends_at + timeout * FORGOTTEN_AFTER))
    }

    /// Returns whether a follower has waited long enough for a heartbeat.
    pub(super) fn has_timed_out(&self, follower: &FollowerState, now: Instant) -> bool {
        let has_wan_timers = follower.leader.as_ref().is_some_and(|leader| leader.has_wan_timers);
        if has_wan_timers && !self.may_campaign() {
            return self.leader_forgotten_at(follower).is_some_and(|at| at <= now);
        }
        follower.campaign_at <= now
    }

    /// Returns the time of an extra step, whose delay would show a pause of this process. A punctual heartbeat comes
    /// before it. Only a follower needs such steps: a leader notices a pause by its own heartbeats.
    pub(super) fn next_pause_check(&self, now: Instant) -> Option<Instant> {
        let ElectionRole::Follower(follower) = &self.role else {
            return None;
        };
        let leader = follower.leader.as_ref()?;

        let check_at = now + self.settings.timing.step_interval_max();
        if self.may_campaign() {
            Some(check_at)
        } else if leader.has_wan_timers {
            // Its patience outlasts short pauses, and a long pause delays the step at the deadline.
            None
        } else {
            Some(check_at.max(follower.campaign_at))
        }
    }

    /// Leaves a cluster without a value and joins one that has a value. Nothing was ever committed here, so nothing is
    /// lost. No other peer keeps the promises that this peer made here, so it starts like a peer that lost its ballot.
    pub(super) fn leave_empty_cluster(&mut self, now: ClockReading, rng: &mut Rng) {
        self.become_follower(now, rng);
        self.ballots.latest = Ballot {
            term: self.term(),
            ..Ballot::lost(self.ballots.latest.min_timeout)
        };
        self.recovery.discard_statuses();
    }

    /// Accepts the proposed and the committed value of the last heartbeat, if their bytes are on this peer. Otherwise
    /// fetches them.
    pub(super) fn accept_or_fetch_values(&mut self) {
        let Some(leader) = self.followed_leader() else {
            return;
        };
        let leader_id = leader.id.clone();
        let proposed = leader.heartbeat.proposed.clone();
        let committed = leader.heartbeat.committed.clone();

        let remembers_votes = self.memory() == BallotMemory::Whole;
        if let Some(entry) = proposed
            && remembers_votes
            && entry.stamp == self.term()
            && entry.newness() > self.ballots.latest.accepted_entry_id()
        {
            let is_on_disk = self.has_or_fetch(entry.hash, &leader_id);
            if !is_on_disk {
                // This function runs again when the value arrives.
                return;
            }
            self.ballots.latest.accepted = Some(entry);
        }

        if let Some(entry) = committed {
            self.adopt_or_fetch_commit(entry, &leader_id);
        }
    }

    /// Adopts a committed value if it is newer than that of this peer, and its bytes are here. Otherwise fetches them.
    fn adopt_or_fetch_commit(&mut self, entry: EntryHeader, from: &PeerId) {
        let committed = self.ballots.latest.committed.as_ref();
        let is_newer = committed.is_none_or(|committed| entry.newness() > committed.newness());
        if entry.stamp > self.term() || !is_newer {
            return;
        }
        if !self.has_or_fetch(entry.hash, from) {
            return;
        }

        if self.memory() == BallotMemory::Whole && entry.newness() > self.ballots.latest.accepted_entry_id() {
            self.ballots.latest.accepted = Some(entry.clone());
        }
        self.ballots.latest.committed = Some(entry);
    }

    /// Returns the interval for [`Election::catch_up`]; `None` while this peer knows a leader or has nobody to ask.
    pub(super) fn catch_up_interval(&self) -> Option<Duration> {
        if self.leadership() != Leadership::Nobody || self.linked.is_empty() {
            None
        } else if self.is_quiet() {
            Some(ElectionTiming::wan().non_elector_heartbeat_interval())
        } else {
            Some(CATCH_UP_INTERVAL)
        }
    }

    /// Asks any linked peer for its committed value if this peer knows no leader. Perhaps only the path between this
    /// peer and the leader is broken.
    pub(super) fn catch_up(&mut self, rng: &mut Rng) {
        if self.leadership() == Leadership::Nobody
            && !self.linked.is_empty()
            && let Some(peer) = self.linked.iter().nth(rng.below(self.linked.len())).cloned()
        {
            self.send(peer, Message::StatusRequest { run_id: self.run_id });
        }
    }

    /// Adopts the committed value of another peer if this peer knows no leader. This is safe without a leader: a
    /// majority has already accepted the value, so no candidate can win an election without the value.
    pub(super) fn on_reported_commit(&mut self, from: &PeerId, entry: EntryHeader, now: ClockReading, rng: &mut Rng) {
        if !self.is_in_or_may_join(entry.cluster, now) || self.leadership() != Leadership::Nobody {
            return;
        }

        if entry.stamp > self.term() {
            self.adopt_term(entry.stamp, now, rng);
        }
        self.adopt_or_fetch_commit(entry.clone(), from);
        // If the value must be fetched first, the report is handled again when the value arrives.
        self.reported = Some((from.clone(), entry));
    }

    /// Returns whether this peer belongs to `cluster`, or has no cluster and may join `cluster` now.
    fn is_in_or_may_join(&self, cluster: ClusterId, now: ClockReading) -> bool {
        if let Some(own_cluster) = self.cluster() {
            return own_cluster == cluster;
        }

        let is_new_or_lost_disk = self.memory() == BallotMemory::Lost;
        // Two clusters may use the same key. To avoid joining the wrong cluster, first wait for a leader's heartbeat.
        let has_waited_for_leader = now.at >= self.silent_until;
        is_new_or_lost_disk && has_waited_for_leader && self.recovery.has_only_cluster(cluster)
    }

    /// Responds to the last heartbeat of the leader with the state on disk. The promise not to vote for some time must
    /// be on disk too, because the lease of the leader depends on it.
    pub(super) fn send_heartbeat_response(&mut self) {
        let Some(leader) = self.followed_leader() else {
            return;
        };

        let durable = self.ballots.durable();
        let latest = &self.ballots.latest;
        let is_promised =
            durable.term == latest.term && durable.min_timeout == latest.min_timeout && durable.memory == latest.memory;
        if !is_promised {
            return;
        }

        let content = Message::HeartbeatResponse {
            run_id: leader.heartbeat.run_id,
            number: leader.heartbeat.number,
            memory: durable.memory,
            accepted: durable.accepted_entry_id(),
        };
        let to = leader.id.clone();
        self.send(to, content);
    }

    /// Handles the resignation of the leader, so that no time is lost waiting for it.
    pub(super) fn on_leader_resigned(&mut self, from: &PeerId, term: Term, now: ClockReading, rng: &mut Rng) {
        let is_followed = self.followed_leader().is_some_and(|leader| leader.id == *from);
        if is_followed && term == self.ballots.latest.term {
            self.held_until = now.at;
            let campaign_at = now.at + self.campaign_delay(from, rng);
            self.role = ElectionRole::Follower(FollowerState::without_leader(campaign_at));
        }
    }

    /// Returns the time that this peer waits before its campaign, once the electors grant votes again after the loss
    /// of this leader. They campaign in the order of their ids.
    fn campaign_delay(&self, leader: &PeerId, rng: &mut Rng) -> Duration {
        let electors = self.ballots.latest.electors();
        let earlier_followers = electors.map_or(0, |electors| {
            // A new elector may not have the list that contains it yet.
            electors
                .others(leader)
                .position(|id| *id == self.settings.own)
                .unwrap_or(electors.len())
        });
        self.settings.timing.random_campaign_delay(earlier_followers, rng)
    }

    /// Returns whether this peer may become a candidate.
    pub(super) fn may_campaign(&self) -> bool {
        let is_elector = self
            .ballots
            .latest
            .electors()
            .is_some_and(|electors| electors.contains(&self.settings.own));
        let stands_back = self.stopping || self.is_id_taken;
        is_elector && self.memory() == BallotMemory::Whole && !stands_back && self.ballots.retry_at.is_none()
    }

    pub(super) fn vote_for_itself(&mut self, term: Term) {
        self.ballots.latest.term = term;
        self.ballots.latest.vote = Vote::For(self.settings.own.clone());
    }
}
