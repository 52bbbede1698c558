//! Detects silent nodes, which accept requests but respond to none: their process hangs or was stopped.
//!
//! A request waits for a multiple of the node's usual response time. If the node has not responded to any request in
//! that time, it is suspected: it gets no new requests while other nodes are available, and its health check runs at
//! once. If the check gets no response either, the request may be sent to another node. If the check passes, the node
//! is only slow, and the request continues to wait. A node that does not continue an upload is suspected in the same
//! way, but the upload stays there. So does every request that is not a read, because the node may still carry it out.
//!
//! A request of a costly kind suspects no node within the time that its kind usually takes.
//!
//! A server with a single process does not respond to the check either while it works on a request. So the peer learns
//! for how long a node is usually silent: see [`evenkeel_core::balance::SilenceHistory`].
//!
//! A node may also pass its health check and still respond to no client. Once several requests in a row wait there, one
//! of them is sent to another node. If that node responds, the others follow: see
//! [`evenkeel_core::balance::HangEvidence`].
//!
//! Sessions stay at a suspected node until it has failed a health check. A node that was removed from the catalog or
//! from DNS is not checked any more, so its active requests stay there.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use evenkeel_core::balance::response_times::ResponseTimeHistogram;
use evenkeel_core::balance::{NodeActivity, SUSPECTED_MIN};

use crate::client_disconnect::LOOK_INTERVAL;

/// Time until a node is suspected, as a multiple of its usual response time.
const SUSPECTED_TIMES: u32 = 8;
/// Minimum time for the health check of a suspected node.
const CHECKED_MIN: Duration = Duration::from_millis(200);
/// Time for the health check of a suspected node, as a multiple of the time for connecting to it. A check needs several
/// round trips, and more with TLS.
const CHECKED_TIMES: u32 = 10;
/// Interval between attempts to find another node for the request, while none is available or the retry budget is used
/// up.
const SEARCH_INTERVAL: Duration = Duration::from_millis(50);
/// Time until the first look whether a node passes its health check and still hangs, as a multiple of the time until it
/// is suspected. Meanwhile, the health check runs.
const HANG_TIMES: f64 = 1.5;
/// Time until the next such look, as a part of the time that the request has waited.
const HANG_CHECK_PART: u32 = 8;

/// Monitors a node while one request waits for its response.
#[derive(Debug)]
pub(crate) struct SilenceMonitor {
    /// Time since which the request waits.
    since: Instant,
    patience: Duration,
    due: Instant,
    /// Time of the next look whether the node passes its health check and still hangs. `None`: there is none.
    hang_check: Option<Instant>,
    /// True if the request may be sent to another node only to find out whether this one hangs.
    may_be_trial: bool,
    /// True if the request was counted as one that waits unusually long.
    is_counted: bool,
    /// True if the request may be sent to another node because its node passes its health check and still hangs.
    is_leaving_hanging_node: bool,
}

/// The action that follows a look at a node that may be silent.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum SilenceAction {
    Wait,
    /// The node becomes suspected.
    Suspect,
    /// The request may be sent to another node.
    Repeat,
}

/// Returns the time without any response after which a node with this usual response time is suspected.
pub(crate) fn silence_timeout(usual_response_time: Option<Duration>) -> Duration {
    usual_response_time.map_or(SUSPECTED_MIN, |usual| {
        usual.saturating_mul(SUSPECTED_TIMES).max(SUSPECTED_MIN)
    })
}

/// Returns the time for the health check of a suspected node. `latency`: the time for connecting to it.
fn health_check_timeout(latency: Option<Duration>) -> Duration {
    latency
        .unwrap_or_default()
        .saturating_mul(CHECKED_TIMES)
        .max(CHECKED_MIN)
}

impl SilenceMonitor {
    fn new(since: Instant, patience: Duration, hang_check: Option<Instant>) -> Self {
        let due = since + patience;
        Self {
            since,
            patience,
            due,
            hang_check,
            may_be_trial: true,
            is_counted: false,
            is_leaving_hanging_node: false,
        }
    }

    /// Starts to monitor a node that has to respond since this time.
    pub(super) fn for_response(since: Instant, node: &NodeActivity) -> Self {
        let patience = silence_timeout(node.response_time());
        Self::new(since, patience, Some(since + SUSPECTED_MIN.mul_f64(HANG_TIMES)))
    }

    /// Starts to monitor a node for the call of a program. It believes a health check that passes, because a program
    /// sends no copies of requests that would show when a hanging node works again.
    pub(crate) fn for_call(since: Instant, node: &NodeActivity) -> Self {
        Self::new(since, silence_timeout(node.response_time()), None)
    }

    /// Keeps the request at this node until the node is known to hang, if `is_in_session` is true. Another node may not
    /// know the session, so it would respond soon, but with an error or a login page.
    pub(super) fn for_session(self, is_in_session: bool) -> Self {
        Self {
            may_be_trial: !is_in_session,
            ..self
        }
    }

    /// Starts to monitor a node that has to continue an upload since this time. That may take longer than a response,
    /// because the node may have to write to a disk.
    pub(super) fn for_upload(since: Instant, node: &NodeActivity) -> Self {
        Self::new(
            since,
            silence_timeout(node.response_time()).max(2 * LOOK_INTERVAL),
            None,
        )
    }

    /// Returns true if the node seems to hang: a request that it received at `sent` has waited for longer than usual,
    /// and the node has responded to no request since. Health checks do not count, because a node that passes them may
    /// still hang. This takes a lock, so use it only for requests without a response.
    pub(super) fn is_hanging(node: &NodeActivity, sent: Instant, now: Instant) -> bool {
        now >= sent + silence_timeout(node.response_time())
            && node
                .silences()
                .last_response_to_request(node.last_response())
                .is_none_or(|last| last < sent)
    }

    /// Returns the time of the next look at the node.
    pub(crate) fn next_check(&self) -> Instant {
        self.hang_check.map_or(self.due, |check_at| check_at.min(self.due))
    }

    /// Checks whether the node has responded to any request lately. `latency`: the time for connecting to it. `times`:
    /// the response times of its pool.
    pub(crate) fn check_node(
        &mut self,
        now: Instant,
        node: &NodeActivity,
        latency: Option<Duration>,
        times: &ResponseTimeHistogram,
    ) -> SilenceAction {
        let action = self.check_for_hang(now, node, times);
        self.is_leaving_hanging_node = action == SilenceAction::Repeat;
        if action == SilenceAction::Wait {
            self.check_for_silence(now, node, latency)
        } else {
            action
        }
    }

    /// Counts that the request was sent to another node, as the last check permitted.
    pub(crate) fn record_retry(&self, now: Instant, node: &NodeActivity) {
        let mut history = node.silences();
        if !self.is_leaving_hanging_node {
            history.count_retry();
        } else if !node.is_hanging() {
            history
                .hang
                .start_trial(self.since, node.latest_answered_request(), now);
        }
    }

    /// Checks whether the node hangs: it responds to no request although it passes its health check. Returns `Repeat`
    /// if the node is known to hang, or if this request should try another node to find that out (a trial).
    fn check_for_hang(&mut self, now: Instant, node: &NodeActivity, times: &ResponseTimeHistogram) -> SilenceAction {
        if self.hang_check.is_none_or(|check_at| now < check_at) {
            return SilenceAction::Wait;
        }
        self.hang_check = Some(now + SEARCH_INTERVAL);
        if node.is_hanging() {
            return SilenceAction::Repeat;
        }

        // Uses the median of the pool, because the average of the node is high after a few slow requests.
        let patience = silence_timeout(times.median()).mul_f64(HANG_TIMES);
        let overdue_at = self.since + patience;
        if now < overdue_at {
            self.hang_check = Some(overdue_at);
            return SilenceAction::Wait;
        }
        self.check_for_trial(now, node, times, patience)
    }

    /// Counts a request that has waited for `patience` as evidence of a hang. If the evidence suffices for a trial,
    /// returns the next step toward the trial: `Suspect` for a health check, and `Repeat` once that check has passed.
    fn check_for_trial(
        &mut self,
        now: Instant,
        node: &NodeActivity,
        times: &ResponseTimeHistogram,
        patience: Duration,
    ) -> SilenceAction {
        let mut history = node.silences();
        let latest_answered = node.latest_answered_request();
        let has_answered_newer_request = latest_answered.is_some_and(|sent_at| sent_at >= self.since);
        if has_answered_newer_request {
            return self.postpone_hang_check(now);
        }
        if !self.is_counted {
            self.is_counted = true;
            history.hang.count_unanswered(self.since, latest_answered);
        }

        let slow_share = times.share_of_slow(patience);
        let Some(silent_since) = history.hang.silent_since(latest_answered, slow_share) else {
            // So few requests are unanswered that they may be slow by chance.
            return self.postpone_hang_check(now);
        };
        let is_trial_permitted = self.may_be_trial && history.hang.may_start_trial(now);
        if !is_trial_permitted {
            return self.postpone_hang_check(now);
        }

        // While a health check is in progress, it decides whether the whole node is silent.
        if node.is_suspect() {
            return SilenceAction::Wait;
        }
        if history.has_passed_check_since(silent_since) {
            return SilenceAction::Repeat;
        }
        history.suspect(now);
        SilenceAction::Suspect
    }

    /// Schedules the next check for a hang, and returns `Wait`. The longer a request waits, the less often it checks.
    fn postpone_hang_check(&mut self, now: Instant) -> SilenceAction {
        let waited = now.saturating_duration_since(self.since);
        self.hang_check = Some(now + (waited / HANG_CHECK_PART).max(SEARCH_INTERVAL));
        SilenceAction::Wait
    }

    /// Checks whether the node has responded to nothing for too long, and schedules the next check. Returns `Suspect`
    /// first, which triggers a health check, and `Repeat` if the node stays silent for the time of that health check.
    fn check_for_silence(&mut self, now: Instant, node: &NodeActivity, latency: Option<Duration>) -> SilenceAction {
        if now < self.due {
            return SilenceAction::Wait;
        }

        let mut history = node.silences();
        let patience = self.patience.max(history.silence_timeout(now));
        let last_response = node.last_response();
        let silent_since = last_response.map_or(self.since, |last| last.max(self.since));
        if now < silent_since + patience {
            self.due = silent_since + patience;
            return SilenceAction::Wait;
        }

        let check_timeout = health_check_timeout(latency);
        let suspected_at = history.suspect(now);
        if !node.is_suspect() {
            self.due = now + check_timeout;
            return SilenceAction::Suspect;
        }

        // A busy node may respond to other requests during its health check. Each response postpones the retry.
        let retry_delay_start = last_response.map_or(suspected_at, |last| suspected_at.max(last + patience));
        let retry_at = retry_delay_start + history.retry_delay(check_timeout, node.counts.requests.load(Relaxed));
        if now < retry_at {
            self.due = retry_at;
            return SilenceAction::Wait;
        }

        self.due = now + SEARCH_INTERVAL;
        SilenceAction::Repeat
    }
}

#[cfg(test)]
mod tests;
