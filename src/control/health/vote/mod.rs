//! Turns the results of a node's checks into this peer's vote and the time of the next check.
//!
//! `rise` and `fall` keep a node with changing results from changing its state each time. If nothing accepts
//! connections at the node, fewer failed checks are enough, because then a client's connection and a check have
//! failed one after the other. The same is true after a hint of another peer, if this peer cannot connect either.
//! This module does not know what a check does or where the node listens.
//!
//! This peer has no vote on a node that other peers observe, and does not check it unless its own traffic suspects
//! the node: only this peer can find out that it cannot reach the node.

use std::num::NonZeroU8;
use std::time::{Duration, Instant};

use evenkeel_core::model::{Check, CheckKind, Health, Observation, ReplicationState, ResourceUsage};
use evenkeel_core::sys::Rng;

use super::outage::{Outage, OutagePlace};
use super::replication_lag::{self, Lag};

/// Interval of checks while a node is expected to come back: `rise` 2 then takes half a second.
const FAST: Duration = Duration::from_millis(250);
/// Time for which a node is expected to come back after it went down.
const FAST_FOR: Duration = Duration::from_secs(60);
/// Interval of checks of a node that has been down for longer. Two fast checks follow the first good one, so a node
/// gets requests within a second of its return, however long it was down.
const DOWN: Duration = Duration::from_millis(500);
/// Interval at which a check that is not permitted looks for a new permission. That opens no connection.
const FORBIDDEN: Duration = Duration::from_secs(2);
/// Interval of checks while the results contradict the vote, and after a check that says nothing about the node.
const CHANGING: Duration = Duration::from_secs(1);
/// Time for connecting from which on the first attempt has failed: a lost packet is sent again after one second (RFC
/// 6298 section 2).
const RECONNECTED: Duration = Duration::from_secs(1);
/// Largest random change of an interval, as a fraction of it in either direction. It spreads the checks of many nodes
/// and peers.
const JITTER: f64 = 0.1;
/// Divisor of the moving average of connect times: a new sample counts for 1/8 (RFC 6298 section 2).
const AVERAGE_SHARE: u32 = 8;

/// A node flaps if it goes down within this time after its return.
const FLAPS_WITHIN: Duration = Duration::from_secs(30);
/// Number of such returns in a row that have no consequence, because a deployment may restart a node more than once.
const FLAPS_FREE: u32 = 1;
/// Time for which a node has to pass its checks after a further one. It doubles each time, up to the maximum.
const PROBATION_MIN: Duration = Duration::from_secs(2);
const PROBATION_MAX: Duration = Duration::from_secs(60);

/// Result of one health check of a node.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Finding {
    /// Condition of a node that passed the check, which is never down, or the reason why the check failed.
    pub(super) result: Result<Health, CheckFailure>,
    /// Duration of connecting over TCP, if that succeeded.
    pub(super) connect: Option<Duration>,
    /// Resource usage that the node reports.
    pub(super) usage: ResourceUsage,
    /// Replication state that a PostgreSQL server reports.
    pub(super) replication: Option<ReplicationState>,
    /// Log position up to which the server has written or replayed.
    pub(super) log_position: Option<u64>,
    /// System identifier of the server's database.
    pub(super) system_id: Option<i64>,
    /// Result of the check, as text for users.
    pub(super) text: String,
}

impl Finding {
    /// Creates a finding that has only a result and its text.
    pub(super) fn new(result: Result<Health, CheckFailure>, text: String) -> Self {
        Self {
            result,
            connect: None,
            usage: ResourceUsage::default(),
            replication: None,
            log_position: None,
            system_id: None,
            text,
        }
    }
}

/// Reason why a check failed.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum CheckFailure {
    /// Nothing accepts connections at the address: refused, unreachable.
    Hard,
    /// The node does not respond, or responds with an error.
    Soft,
    /// Another server responds at the address of the node. Every request that is sent there is a mistake, so one such
    /// result takes the node down.
    OtherServer,
    /// The check did not run, or its result is not reliable. It says nothing about the node.
    Ours,
    /// The settings of this peer do not permit the check, so the peer has no vote.
    Forbidden,
}

/// Change of a suspicion by the result of a check.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum SuspicionChange {
    /// The check of this peer could not connect to a node on which this peer has no vote.
    Raised,
    /// The node responds to no request of another peer, and did not respond to this peer within a short time either.
    Silent,
    /// The node responds to no request, and has failed a check of this peer too.
    Confirmed,
    /// The node responds, so the suspicion is over.
    Disproved,
    /// The same, but this peer could not connect to the node at first. So it was not too busy to respond.
    Reconnected,
}

/// Reason why traffic suspects a node.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum SuspicionCause {
    /// The node responds to no request. Long requests may be the cause, so it takes `fall` failed checks to take the
    /// node down.
    Silent,
    /// Nothing accepts connections at the node. One failed check takes it down.
    Gone,
}

/// Reason for a check beside the regular schedule.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(super) struct CheckReason {
    /// True if the check began after the last suspicion, so that a good result disproves it.
    pub(super) suspicion: bool,
    /// True if another peer saw the node fail.
    pub(super) hint: bool,
}

/// This peer's vote on a node, and the results behind it.
#[derive(Debug)]
pub(super) struct CheckState {
    interval: Duration,
    rise: NonZeroU8,
    fall: NonZeroU8,
    /// True if the node is checked regularly, not only when it is suspected.
    periodic: bool,
    /// True if this peer is one of the observers of the node.
    observing: bool,
    vote: Option<Health>,
    reached_before: bool,
    latency: Option<Duration>,
    usage: ResourceUsage,
    replication: Option<ReplicationState>,
    system_id: Option<i64>,
    lag: Lag,
    /// Largest lag of a healthy replica; with more it is degraded.
    lag_max: Option<Duration>,
    last_result: String,
    checks_total: u64,
    checks_failed: u64,
    /// Number of equal results in a row: positive for passed checks, negative for failed ones.
    streak: i32,
    /// Grade of the last passed check, up or degraded; `None` before the first one, and after the node fails a check.
    last_grade: Option<Health>,
    /// Number of good results in a row with `last_grade`.
    grade_streak: u32,
    down_since: Option<Instant>,
    /// Time of the last return after the node was down, and the number of returns in a row that have not lasted.
    returned_at: Option<Instant>,
    flaps: u32,
    /// Time of the first check of the current streak of passed ones.
    passing_since: Option<Instant>,
    /// Place among the checks that fail now.
    outage_place: Option<OutagePlace>,
    suspected: Option<SuspicionCause>,
    /// True if a check could not connect at once since the node is suspected.
    is_cut_off: bool,
    /// True if the last check revealed nothing about the node.
    inconclusive: bool,
    /// True if the settings of this peer did not permit the last check.
    is_forbidden: bool,
    /// True if the regular checks already have a random offset within the interval.
    spread: bool,
    /// Time since which the pool of a database has had no primary, so that this server may be promoted; `None`: no
    /// promotion is expected.
    candidate_since: Option<Instant>,
}

impl CheckState {
    /// Creates the state of a node that has not been checked yet. A node without checks counts as up.
    pub(super) fn new(check: &Check) -> Self {
        let periodic = check.kind != CheckKind::None;
        Self {
            interval: check.interval,
            rise: check.rise,
            fall: check.fall,
            periodic,
            observing: true,
            vote: (!periodic).then_some(Health::Up),
            reached_before: false,
            latency: None,
            usage: ResourceUsage::default(),
            replication: None,
            system_id: None,
            lag: Lag::default(),
            lag_max: check.lag_max(),
            last_result: if periodic {
                "not checked yet"
            } else {
                "not checked: the pool has no health check"
            }
            .to_owned(),
            checks_total: 0,
            checks_failed: 0,
            streak: 0,
            last_grade: None,
            grade_streak: 0,
            down_since: None,
            returned_at: None,
            flaps: 0,
            passing_since: None,
            outage_place: None,
            suspected: None,
            is_cut_off: false,
            inconclusive: false,
            is_forbidden: false,
            spread: false,
            candidate_since: None,
        }
    }

    /// Creates the state of a node with the observation from before a restart.
    pub(super) fn from_observation(check: &Check, saved: &Observation, now: Instant) -> Self {
        let fresh = Self::new(check);
        if saved.vote.is_none() && saved.checks_total == 0 {
            return fresh;
        }

        // Without regular checks, nothing would discover that a degraded node has recovered.
        let vote = saved.vote.filter(|vote| fresh.periodic || *vote != Health::Degraded);
        let mut state = Self {
            vote: vote.or(fresh.vote),
            reached_before: saved.reached_before,
            latency: saved.latency,
            usage: saved.usage,
            replication: saved.replication,
            last_result: saved.last_result.clone(),
            checks_total: saved.checks_total,
            checks_failed: saved.checks_failed,
            streak: saved.streak,
            down_since: (saved.vote == Some(Health::Down)).then_some(now),
            ..fresh
        };
        state.forget_values_of_other_checks(check);
        state
    }

    /// Forgets the values that a check of this type never measures. They would soon be outdated, and hide those that
    /// another check of the node reports.
    fn forget_values_of_other_checks(&mut self, check: &Check) {
        if !check.kind.connects() {
            self.latency = None;
        }
        if check.lag_max().is_none() {
            self.replication = None;
            self.system_id = None;
        }
    }

    /// Applies a changed check. The results are kept, unless the change turns regular checks on or off.
    pub(super) fn apply_settings(&mut self, check: &Check) {
        let periodic = check.kind != CheckKind::None;
        if periodic == self.periodic {
            self.interval = check.interval;
            self.rise = check.rise;
            self.fall = check.fall;
            self.lag_max = check.lag_max();
            self.forget_values_of_other_checks(check);
            return;
        }

        *self = Self {
            observing: self.observing,
            suspected: self.suspected,
            reached_before: self.reached_before,
            checks_total: self.checks_total,
            checks_failed: self.checks_failed,
            ..Self::new(check)
        };
        if !self.observing {
            self.vote = None;
        }
    }

    /// Records that traffic suspects the node. Returns whether a check should follow at once; a node that is down is
    /// being checked frequently anyway.
    pub(super) fn mark_suspected(&mut self, cause: SuspicionCause) -> bool {
        self.suspected = self.suspected.max(Some(cause));
        self.vote != Some(Health::Down)
    }

    /// Records that the node responded to no request, unless traffic suspects it already.
    pub(super) fn note_silence(&mut self) {
        self.suspected.get_or_insert(SuspicionCause::Silent);
    }

    /// Returns whether traffic suspects the node and no check has disproved that yet.
    pub(super) fn is_suspected(&self) -> bool {
        self.suspected.is_some()
    }

    /// Returns whether the node is suspected because it responds to no request. A successful connection does not
    /// disprove that.
    pub(super) fn is_silent(&self) -> bool {
        self.suspected == Some(SuspicionCause::Silent)
    }

    /// Returns the average time of connecting to the node; `None`: not measured yet.
    pub(super) fn latency(&self) -> Option<Duration> {
        self.latency
    }

    /// Sets whether this peer observes the node. Returns whether that is a change. The earlier vote is outdated, so
    /// it is dropped until the next result. Whether the node was ever reached is kept.
    pub(super) fn set_observing(&mut self, observing: bool) -> bool {
        let changes = self.observing != observing;
        if changes {
            self.observing = observing;
            self.vote = (observing && !self.periodic).then_some(Health::Up);
            self.streak = 0;
            self.down_since = None;
            self.outage_place = None;
            self.inconclusive = false;
            self.spread = false;
        }
        changes
    }

    /// Sets since when the pool of a database has had no primary. The database is checked more often then, because it
    /// may be promoted. Returns whether the need for this has changed.
    pub(super) fn set_primary_missing_since(&mut self, since: Option<Instant>) -> bool {
        let changes = self.candidate_since.is_some() != since.is_some();
        self.candidate_since = since;
        changes
    }

    /// Returns the replication state that the database reported last.
    pub(super) fn replication(&self) -> Option<ReplicationState> {
        self.replication
    }

    /// Returns whether the last conclusive check failed.
    pub(super) fn is_failing(&self) -> bool {
        self.streak < 0
    }

    /// Returns whether this peer observes the node, and so has a vote on it.
    pub(super) fn is_observing(&self) -> bool {
        self.observing
    }

    /// Returns whether a failed check now would be news for other peers: the first sign of a failure, or the
    /// confirmation of a suspicion.
    pub(super) fn would_failure_be_news(&self) -> bool {
        let first = self.streak >= 0;
        if self.observing {
            matches!(self.vote, Some(Health::Up | Health::Degraded)) && (first || self.is_suspected())
        } else {
            self.is_suspected() && first
        }
    }

    /// Returns whether a good check now would be the first sign that the node returns.
    pub(super) fn would_success_be_news(&self) -> bool {
        self.vote == Some(Health::Down) && self.streak < 0
    }

    /// Returns whether a hint or a broken exchange is a reason for another check. It is not if the node is suspected or
    /// down and is being checked frequently already.
    pub(super) fn needs_check_after_hint(&self) -> bool {
        let is_slowed = || self.outage_place.as_ref().is_some_and(|place| !place.keeps_pace());
        !self.is_suspected() && (self.vote != Some(Health::Down) || is_slowed())
    }

    /// Applies the result of a check. Returns how it changes the suspicion of the node, if it does.
    pub(super) fn apply_finding(
        &mut self,
        finding: &Finding,
        reason: CheckReason,
        now: Instant,
    ) -> Option<SuspicionChange> {
        self.last_result.clone_from(&finding.text);
        let has_connected_at_once = finding.connect.is_some_and(|time| time < RECONNECTED);
        if self.is_suspected() && !has_connected_at_once {
            self.is_cut_off = true;
        }
        self.inconclusive = finding.result == Err(CheckFailure::Ours);
        self.is_forbidden = finding.result == Err(CheckFailure::Forbidden);

        match finding.result {
            // The check failed because of this peer, so it says nothing about the node.
            Err(CheckFailure::Ours) => None,
            Err(CheckFailure::Forbidden) => {
                self.withdraw_vote();
                // No check of this peer could ever end a suspicion, so the votes of the others decide.
                let was_suspected = self.suspected.take().is_some();
                was_suspected.then_some(SuspicionChange::Disproved)
            }
            Ok(condition) => {
                self.usage = finding.usage;
                self.system_id = finding.system_id.or(self.system_id);
                let grade_by_lag = self.update_replication(finding.replication, now);
                self.apply_success(grade_by_lag.unwrap_or(condition), finding.connect, now);
                // Only a check that began after the suspicion can disprove it.
                if reason.suspicion {
                    self.disprove_suspicion()
                } else {
                    None
                }
            }
            Err(fault) => {
                let is_newly_suspected = self.apply_failure(fault, reason.hint, now);
                is_newly_suspected.then_some(SuspicionChange::Raised)
            }
        }
    }

    /// Ends the suspicion after a good result; `None`: the node was not suspected.
    fn disprove_suspicion(&mut self) -> Option<SuspicionChange> {
        self.suspected.take()?;
        let was_cut_off = std::mem::take(&mut self.is_cut_off);
        Some(if was_cut_off {
            SuspicionChange::Reconnected
        } else {
            SuspicionChange::Disproved
        })
    }

    /// Takes the node down because it has no address.
    pub(super) fn mark_unresolved(&mut self, text: String, now: Instant) {
        self.last_result = text;
        self.streak = self.streak.min(0).saturating_sub(1);
        self.mark_down(now);
    }

    /// Forgets what belonged to the old addresses of the node: it was not reached at any of the new ones yet.
    pub(super) fn clear_measurements(&mut self) {
        self.reached_before = false;
        self.latency = None;
        self.usage = ResourceUsage::default();
        self.replication = None;
        self.system_id = None;
    }

    /// Returns whether the node needs further checks.
    pub(super) fn needs_checks(&self, now: Instant) -> bool {
        self.check_interval(now).is_some()
    }

    /// Returns the time from the start of the last check to the start of the next one; `None`: no check is needed.
    pub(super) fn next_check_interval(&mut self, outage: &mut Outage, now: Instant, rng: &mut Rng) -> Option<Duration> {
        let mut pace = self.check_interval(now)?;
        if self.down_since.is_none() && !self.inconclusive {
            self.outage_place = None;
        } else if self.streak <= 0 || self.inconclusive {
            let place = self.outage_place.get_or_insert_with(|| outage.add_check());
            pace = pace.saturating_mul(outage.slowdown(place)).min(self.interval);
        }
        if pace == self.interval && self.vote == Some(Health::Up) && !self.spread {
            self.spread = true;
            return Some(pace.mul_f64(rng.fraction()));
        }
        Some(pace.mul_f64(1.0 - JITTER + 2.0 * JITTER * rng.fraction()))
    }

    /// Returns the observation that is shown to users and sent to other peers.
    pub(super) fn observation(&self) -> Observation {
        if !self.observing {
            let last_result = if self.is_suspected() {
                self.last_result.clone()
            } else {
                "observed by other peers".to_owned()
            };
            return Observation {
                reached_before: self.reached_before,
                checks_total: self.checks_total,
                checks_failed: self.checks_failed,
                last_result,
                ..Observation::default()
            };
        }

        // Without regular checks, nothing renews the values from the time of a failure.
        let usage = if self.periodic {
            self.usage
        } else {
            ResourceUsage::default()
        };
        Observation {
            vote: self.vote,
            reached_before: self.reached_before,
            latency: if self.periodic { self.latency } else { None },
            usage,
            replication: self.replication,
            system_id: self.system_id,
            last_result: self.last_result.clone(),
            checks_total: self.checks_total,
            checks_failed: self.checks_failed,
            streak: self.streak,
        }
    }

    /// Stores the replication state of a PostgreSQL server. Returns `Degraded` if the server is too far behind.
    fn update_replication(&mut self, reported: Option<ReplicationState>, now: Instant) -> Option<Health> {
        // A server without free connections does not report its state, and keeps the last one.
        let replication = self.lag.lower_reported_lag(reported?, now);
        self.replication = Some(replication);
        replication_lag::exceeds_lag(replication, self.lag_max?).then_some(Health::Degraded)
    }

    /// Forgets the results of earlier checks, which nothing would renew.
    fn withdraw_vote(&mut self) {
        self.vote = None;
        self.streak = 0;
        self.down_since = None;
        self.latency = None;
        self.replication = None;
        self.system_id = None;
        self.usage = ResourceUsage::default();
    }

    /// Applies a passed check to the average latency and to the vote. `grade` is up or degraded.
    fn apply_success(&mut self, grade: Health, connect: Option<Duration>, now: Instant) {
        self.extend_streak(1);
        if self.streak == 1 {
            self.passing_since = Some(now);
        }
        self.extend_grade_streak(grade);
        self.reached_before = true;
        if let Some(sample) = connect {
            self.latency = Some(
                self.latency
                    .map_or(sample, |old| (old * (AVERAGE_SHARE - 1) + sample) / AVERAGE_SHARE),
            );
        }

        if !self.observing {
            self.down_since = None;
            return;
        }

        if matches!(self.vote, Some(Health::Up | Health::Degraded)) {
            self.switch_between_up_and_degraded(grade);
            return;
        }

        // Without a vote there is no evidence against the node, so one good result is enough.
        let is_on_probation = self.passing_since.is_some_and(|since| now < since + self.probation());
        let has_passed_enough = self.vote.is_none() || self.streak >= i32::from(self.rise.get()) && !is_on_probation;
        if has_passed_enough {
            self.returned_at = self.vote.is_some().then_some(now);
            self.vote = Some(grade);
            self.down_since = None;
        }
    }

    /// Returns the time for which a node that is down has to pass its checks. Each return of a node that flaps costs
    /// the requests that it has when it fails again.
    fn probation(&self) -> Duration {
        match self.flaps.checked_sub(FLAPS_FREE + 1) {
            Some(doublings) => PROBATION_MIN
                .saturating_mul(2_u32.saturating_pow(doublings))
                .min(PROBATION_MAX),
            None => Duration::ZERO,
        }
    }

    /// Votes degraded after `fall` degraded results in a row, and up again after `rise` good results in a row.
    fn switch_between_up_and_degraded(&mut self, grade: Health) {
        match (self.vote, grade) {
            (Some(Health::Up), Health::Degraded) if self.grade_streak >= u32::from(self.fall.get()) => {
                self.vote = Some(Health::Degraded);
            }
            (Some(Health::Degraded), Health::Up) if self.grade_streak >= u32::from(self.rise.get()) => {
                self.vote = Some(Health::Up);
            }
            _ => {}
        }
    }

    fn extend_grade_streak(&mut self, grade: Health) {
        self.grade_streak = if self.last_grade == Some(grade) {
            self.grade_streak.saturating_add(1)
        } else {
            1
        };
        self.last_grade = Some(grade);
    }

    /// Applies a failed check. An observer of the node may vote it down; any other peer has no vote, and can only
    /// suspect the node. Returns true if this raises a new suspicion. `hinted`: another peer saw the node fail.
    fn apply_failure(&mut self, fault: CheckFailure, hinted: bool, now: Instant) -> bool {
        self.extend_streak(-1);
        self.checks_failed = self.checks_failed.saturating_add(1);
        self.lag.reset();
        self.last_grade = None;
        self.grade_streak = 0;

        if !self.observing {
            self.down_since.get_or_insert(now);
            let is_gone = matches!(fault, CheckFailure::Hard | CheckFailure::OtherServer);
            if !is_gone {
                return false;
            }

            // One failed check is enough: this peer ran it only because a request or another peer saw the node fail.
            let earlier_suspicion = self.suspected.replace(SuspicionCause::Gone);
            return earlier_suspicion.is_none();
        }

        if self.is_failure_conclusive(fault, hinted) {
            self.mark_down(now);
        }
        false
    }

    /// Returns whether a failed check, which `streak` already counts, is enough to vote the node down.
    fn is_failure_conclusive(&self, fault: CheckFailure, hinted: bool) -> bool {
        let cannot_connect = fault == CheckFailure::Hard;
        // A node that was never up has no good results to outweigh one refused connection.
        let is_dead_from_start = self.vote.is_none() && cannot_connect;
        let confirms_other_peer = hinted && cannot_connect;
        let is_other_server = fault == CheckFailure::OtherServer;
        let confirms_suspicion = self.suspected == Some(SuspicionCause::Gone);
        let has_failed_enough = self.streak <= -i32::from(self.fall.get());

        is_dead_from_start || confirms_other_peer || is_other_server || confirms_suspicion || has_failed_enough
    }

    fn mark_down(&mut self, now: Instant) {
        if self.observing && self.vote != Some(Health::Down) {
            let has_flapped = self.returned_at.take().is_some_and(|at| now < at + FLAPS_WITHIN);
            self.flaps = if has_flapped { self.flaps.saturating_add(1) } else { 0 };
            self.vote = Some(Health::Down);
            self.down_since = Some(now);
            self.usage = ResourceUsage::default();
        }
    }

    fn extend_streak(&mut self, direction: i32) {
        self.checks_total = self.checks_total.saturating_add(1);
        let alike = self.streak.signum() == direction;
        self.streak = if alike {
            self.streak.saturating_add(direction)
        } else {
            direction
        };
    }

    /// Returns whether the latest good results contradict the vote.
    fn contradicts_vote(&self) -> bool {
        match self.vote {
            Some(Health::Up) => self.last_grade == Some(Health::Degraded),
            Some(Health::Degraded) => self.last_grade == Some(Health::Up),
            Some(Health::Down) | None => false,
        }
    }

    /// Returns the time between checks in the current state, before it is randomized; `None`: no check is needed.
    fn check_interval(&self, now: Instant) -> Option<Duration> {
        if !self.observing && !self.is_suspected() {
            return None;
        }
        if self.is_forbidden {
            return Some(FORBIDDEN.min(self.interval));
        }
        if self.inconclusive {
            return Some(CHANGING.min(self.interval));
        }

        let is_last_check_good = self.streak > 0;
        let went_down_recently = self
            .down_since
            .is_some_and(|since| now.saturating_duration_since(since) < FAST_FOR);
        let pace_while_down = if is_last_check_good || went_down_recently {
            FAST
        } else {
            DOWN
        };

        let pace = match self.vote {
            Some(Health::Up | Health::Degraded) => self.pace_while_up(now)?,
            Some(Health::Down) => pace_while_down,
            // This peer has no vote, but suspects the node.
            None if !self.observing => pace_while_down,
            // The node gets no requests before its first vote, so quick checks shorten that time.
            None if self.streak < 0 => FAST,
            None => CHANGING,
        };
        Some(pace.min(self.interval))
    }

    /// Returns the time between checks of a node that is up or degraded; `None`: no check is needed.
    fn pace_while_up(&self, now: Instant) -> Option<Duration> {
        let has_last_check_failed = self.streak < 0;
        if has_last_check_failed || self.contradicts_vote() {
            return Some(CHANGING);
        }
        if !self.periodic {
            // Without regular checks, the node is checked only while it is suspected, until it responds.
            return self.is_suspected().then_some(CHANGING);
        }

        // A database server that may become primary is checked as often as a node that is down, to see that early.
        Some(match self.candidate_since {
            Some(since) if now.saturating_duration_since(since) < FAST_FOR => FAST,
            Some(_) => DOWN,
            None => self.interval,
        })
    }
}

#[cfg(test)]
mod tests;
