//! Detects a node that hangs: it passes its health check, but responds to no request of a client. Its threads or its
//! database connections may all be in use.
//!
//! Some requests simply take long, so there are two conditions. First, so many consecutive requests wait that a working
//! node would hardly ever get only slow ones in a row. Then one of them is sent to another node, as a trial. If that
//! node responds much sooner, the request is not slow, so this node hangs.
//!
//! Both nodes may have waited for the same thing, such as a database that stalls. Then both respond as soon as it
//! continues. So a node that responds to another of the waiting requests by then, or just afterwards, does not hang.
//!
//! Responses to earlier requests do not count, because the node may still finish those. In the functions below,
//! `latest_answered` is the time at which the node received the latest request to which it has responded.

use std::time::{Duration, Instant};

/// Minimum number of consecutive requests that wait for a response.
const UNANSWERED_MIN: u32 = 3;
/// Maximum probability that all of them are slow by chance.
const CHANCE_MAX: f64 = 1e-6;
/// Minimum and maximum time until the next trial, after one that did not show that the node hangs. Each further one
/// takes four times as long, so that there are at most about five in ten minutes.
const TRIAL_PAUSE: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(512));
/// The other node has to respond this many times sooner than this one. If all nodes are slow, one of them often
/// responds a little sooner by chance.
const TRIAL_TIMES_SOONER: u32 = 4;
/// Time after a trial in which a response to another waiting request shows that the node does not hang.
const DOUBT_TIME: Duration = Duration::from_millis(500);
/// Interval at which a hanging node gets a copy of a request.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// Time after which a hanging node gets new requests again, if no copy of a request has shown that it still hangs.
const PROBE_GAP_MAX: Duration = Duration::from_secs(60);

/// The signs that a node hangs. Used only for requests that wait unusually long, and while a node hangs.
#[derive(Debug, Default)]
pub struct HangEvidence {
    /// Number of requests after `latest_answered` that have waited unusually long.
    unanswered: u32,
    /// Time at which the node received the first of them.
    waiting_since: Option<Instant>,
    latest_answered: Option<Instant>,
    /// Time of the last trial that has not shown that the node hangs.
    trial_at: Option<Instant>,
    /// Minimum time between that trial and the next one.
    trial_pause: Duration,
    /// Time at which this node received the request of the last trial, which identifies the request.
    trial_sent_at: Option<Instant>,
    /// Value of `latest_answered` when that trial began.
    answered_before_trial: Option<Instant>,
    /// Time at which a trial last showed that the node hangs.
    hangs_since: Option<Instant>,
    /// Time at which the hanging node got the last copy of a request.
    probed_at: Option<Instant>,
    /// Time at which such a copy last showed that the node still hangs.
    probe_failed_at: Option<Instant>,
}

impl HangEvidence {
    /// Counts a request that the node received at `sent_at`, after `latest_answered`, and that has waited unusually
    /// long.
    pub fn count_unanswered(&mut self, sent_at: Instant, latest_answered: Option<Instant>) {
        if self.unanswered == 0 || self.latest_answered != latest_answered {
            self.unanswered = 0;
            self.waiting_since = Some(sent_at);
            self.latest_answered = latest_answered;
        }
        self.unanswered = self.unanswered.saturating_add(1);
    }

    /// Returns the time since which no new request gets a response, if too many wait to be slow by chance.
    /// `slow_share`: the share of the pool's requests that take as long.
    pub fn silent_since(&self, latest_answered: Option<Instant>, slow_share: f64) -> Option<Instant> {
        let is_beyond_chance =
            self.unanswered >= UNANSWERED_MIN && slow_share.powf(self.unanswered.into()) <= CHANCE_MAX;
        if !is_beyond_chance || self.latest_answered != latest_answered {
            return None;
        }
        self.waiting_since
    }

    /// Returns true if a request may be sent to another node as a trial.
    pub fn may_start_trial(&self, now: Instant) -> bool {
        self.trial_at.is_none_or(|trial_at| now >= trial_at + self.trial_pause)
    }

    /// Records that a request, which this node received at `sent_at`, was sent to another node as a trial.
    pub fn start_trial(&mut self, sent_at: Instant, latest_answered: Option<Instant>, now: Instant) {
        self.trial_at = Some(now);
        self.trial_sent_at = Some(sent_at);
        self.answered_before_trial = latest_answered;

        let (min, max) = TRIAL_PAUSE;
        self.trial_pause = self.trial_pause.saturating_mul(4).clamp(min, max);
    }

    /// Records that another node has responded to a request that this one received at `sent_at`. Returns true if that
    /// shows that this node hangs: the request was the trial, the other node needed much less time than this one had,
    /// and this one has not responded to any of the waiting requests meanwhile.
    pub fn end_trial(&mut self, sent_at: Instant, latest_answered: Option<Instant>, now: Instant) -> bool {
        let is_much_sooner = |trial_at: Instant| {
            let needed = now.saturating_duration_since(trial_at);
            needed.saturating_mul(TRIAL_TIMES_SOONER) < trial_at.saturating_duration_since(sent_at)
        };
        let hangs = self.trial_sent_at == Some(sent_at)
            && self.trial_at.is_some_and(is_much_sooner)
            && latest_answered == self.answered_before_trial
            && latest_answered.is_none_or(|latest| latest < sent_at);

        if hangs {
            self.trial_at = None;
            self.trial_pause = Duration::ZERO;
            self.probed_at = Some(now);
            self.hangs_since = Some(now);
        }
        hangs
    }

    /// Returns true if the trial was misleading: just after it, the node has responded to another of the waiting
    /// requests, which it received at `sent_at`.
    pub fn is_disproved_by(&self, sent_at: Instant, now: Instant) -> bool {
        self.hangs_since.is_some_and(|since| now < since + DOUBT_TIME)
            && self.answered_before_trial.is_none_or(|latest| sent_at > latest)
    }

    /// Returns true if the hanging node is due for a copy of a request, which the caller then sends.
    pub fn claim_probe(&mut self, now: Instant) -> bool {
        let is_due = self.probed_at.is_none_or(|at| now >= at + PROBE_INTERVAL);
        if is_due {
            self.probed_at = Some(now);
        }
        is_due
    }

    /// Records that the node has not responded to a copy of a request, while another node has responded to new
    /// requests.
    pub fn record_failed_probe(&mut self, now: Instant) {
        self.probe_failed_at = Some(now);
    }

    /// Returns true if no copy has shown for so long that the node still hangs that it has to get new requests again.
    /// There may be no requests to copy, or all of them may take long.
    pub fn is_probe_overdue(&self, now: Instant) -> bool {
        self.probe_failed_at
            .max(self.hangs_since)
            .is_none_or(|at| now >= at + PROBE_GAP_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys;

    const MS: Duration = Duration::from_millis(1);

    /// Returns the number of unanswered requests from which on they cannot all be slow by chance.
    fn requests_beyond_chance(slow_share: f64) -> Option<u32> {
        let (mut evidence, now) = (HangEvidence::default(), sys::now());
        (1..=100).find(|_| {
            evidence.count_unanswered(now, None);
            evidence.silent_since(None, slow_share).is_some()
        })
    }

    #[test]
    fn it_takes_more_requests_if_many_are_slow() {
        assert_eq!(requests_beyond_chance(0.000_1), Some(3));
        assert_eq!(requests_beyond_chance(0.05), Some(5));
        assert_eq!(requests_beyond_chance(0.5), Some(20));
        assert_eq!(requests_beyond_chance(1.0), None);
    }

    #[test]
    fn a_response_to_a_later_request_starts_the_count_again() {
        let (mut evidence, now) = (HangEvidence::default(), sys::now());
        (0..9).for_each(|_| evidence.count_unanswered(now, None));
        assert_eq!(evidence.silent_since(None, 0.001), Some(now));
        let answered = Some(now + MS);
        assert_eq!(evidence.silent_since(answered, 0.001), None);
        (0..2).for_each(|_| evidence.count_unanswered(now + 2 * MS, answered));
        assert_eq!(evidence.silent_since(answered, 0.001), None);
        evidence.count_unanswered(now + 3 * MS, answered);
        assert_eq!(evidence.silent_since(answered, 0.001), Some(now + 2 * MS));
    }

    #[test]
    fn a_node_hangs_if_another_one_responds_sooner_to_the_same_request() {
        let sent = sys::now();
        let trial = sent + 600 * MS;
        let end_trial = |latest_answered, now| {
            let mut evidence = HangEvidence::default();
            evidence.start_trial(sent, None, trial);
            evidence.end_trial(sent, latest_answered, now)
        };
        assert!(end_trial(None, trial + 20 * MS));
        assert!(
            !end_trial(None, trial + 200 * MS),
            "the request takes long at the other node too"
        );
        assert!(
            !end_trial(Some(sent + 10 * MS), trial + 20 * MS),
            "the node has responded to a later request"
        );
        assert!(
            !end_trial(Some(sent - 10 * MS), trial + 20 * MS),
            "the node has responded to another waiting request"
        );
        assert!(
            !HangEvidence::default().end_trial(sent, None, trial),
            "there was no trial"
        );
    }

    #[test]
    fn only_the_request_of_the_last_trial_shows_that_a_node_hangs() {
        let (mut evidence, report) = (HangEvidence::default(), sys::now());
        evidence.start_trial(report, None, report + 600 * MS);
        let second = report + Duration::from_secs(40);
        evidence.start_trial(second, None, second + 600 * MS);
        let now = second + 700 * MS;
        assert!(
            !evidence.end_trial(report, None, now),
            "the other node needed 40 s for the report too"
        );
        assert!(evidence.end_trial(second, None, now));
    }

    #[test]
    fn trials_become_rare_if_they_do_not_show_that_the_node_hangs() {
        let (mut evidence, start) = (HangEvidence::default(), sys::now());
        let mut trials = Vec::new();
        for second in 0..600 {
            let now = start + Duration::from_secs(second);
            if evidence.may_start_trial(now) {
                evidence.start_trial(now, None, now);
                trials.push(second);
            }
        }
        assert_eq!(trials, [0, 2, 10, 42, 170]);
        let now = start + Duration::from_secs(1_000);
        evidence.start_trial(now - 600 * MS, None, now);
        assert!(evidence.end_trial(now - 600 * MS, None, now + MS));
        assert!(
            evidence.may_start_trial(now + 2 * MS),
            "a trial that shows it is no reason to wait"
        );
    }

    #[test]
    fn a_hanging_node_gets_a_copy_of_a_request_every_two_seconds() {
        let (mut evidence, now) = (HangEvidence::default(), sys::now());
        evidence.start_trial(now - 600 * MS, None, now);
        assert!(evidence.end_trial(now - 600 * MS, None, now + MS));
        let due = now + MS + PROBE_INTERVAL;
        assert!(!evidence.claim_probe(due - MS));
        assert!(evidence.claim_probe(due) && !evidence.claim_probe(due + MS));
    }

    #[test]
    fn a_hanging_node_gets_new_requests_after_a_minute_if_all_copied_ones_take_long() {
        let (mut evidence, now) = (HangEvidence::default(), sys::now());
        evidence.start_trial(now - 600 * MS, None, now);
        assert!(evidence.end_trial(now - 600 * MS, None, now));
        let last_failure = now + 10 * PROBE_INTERVAL;
        evidence.record_failed_probe(last_failure);
        let overdue = last_failure + PROBE_GAP_MAX;
        for copy in 1..=40_u32 {
            evidence.claim_probe(now + copy * PROBE_INTERVAL);
        }
        assert!(!evidence.is_probe_overdue(overdue - MS) && evidence.is_probe_overdue(overdue));
    }
}
