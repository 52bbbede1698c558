//! Learns how long a node may be silent although it works: a request can take long, and a server with a single process
//! responds to nothing else meanwhile.

use std::time::{Duration, Instant};

use super::hang::HangEvidence;

/// Minimum time without any response after which a node is suspected. Most pauses for garbage collection are shorter.
pub const SUSPECTED_MIN: Duration = Duration::from_millis(400);
/// A suspicion that a health check disproves within this time is a false alarm: the node worked all the time.
const FALSE_ALARM_MAX: Duration = Duration::from_millis(200);
/// Number of recent false alarms that change nothing. Each further one doubles the time until the next suspicion.
const FALSE_ALARMS_FREE: u32 = 2;
/// Maximum number of these doublings, so that the time until a suspicion is less than a minute.
const DOUBLINGS_MAX: u32 = 7;
/// Time after which one false alarm is forgotten.
const FALSE_ALARM_MEMORY: Duration = Duration::from_secs(60);
/// Minimum duration of a suspicion from which on the node counts as frozen, so that the retries were useful.
const FROZEN_MIN: Duration = Duration::from_secs(8);
/// Number of requests to the node for which each needless retry is remembered. This limits needless retries to about
/// 1 % of the requests.
const MEMORY_PER_RETRY: u64 = 100;

/// The recent times in which a node responded to no request. Used only for requests that wait unusually long.
#[derive(Debug, Default)]
pub struct SilenceHistory {
    /// Start of the current suspicion.
    suspected_at: Option<Instant>,
    /// Number of requests that were sent to another node during this suspicion.
    retried: u32,
    false_alarms: u32,
    false_alarm_at: Option<Instant>,
    /// Duration of the longest remembered suspicion after which the node responded again, although requests had left
    /// it.
    tolerated_silence: Duration,
    /// Number of requests to the node up to which `tolerated_silence` is remembered.
    tolerated_until_request: u64,
    /// Time of the last health check that ended a suspicion, and of the last response to a request before it.
    passed_at: Option<Instant>,
    responded_at: Option<Instant>,
    /// The signs that the node hangs although it passes its health check.
    pub hang: HangEvidence,
}

impl SilenceHistory {
    /// Returns the minimum time without any response until the node is suspected, as recent false alarms require it.
    pub fn silence_timeout(&self, now: Instant) -> Duration {
        let doublings = self
            .recent_false_alarms(now)
            .saturating_sub(FALSE_ALARMS_FREE)
            .min(DOUBLINGS_MAX);
        SUSPECTED_MIN.saturating_mul(1 << doublings)
    }

    /// Records that the node is suspected, and returns the time since which it is.
    pub fn suspect(&mut self, now: Instant) -> Instant {
        *self.suspected_at.get_or_insert(now)
    }

    /// Returns how long a suspected node may remain silent before its requests are sent to other nodes. `check_time`:
    /// time for its health check. `request_count`: number of requests to the node so far.
    pub fn retry_delay(&self, check_time: Duration, request_count: u64) -> Duration {
        if request_count < self.tolerated_until_request {
            check_time.max(self.tolerated_silence.saturating_mul(2))
        } else {
            check_time
        }
    }

    /// Counts a request that was sent to another node because this one is silent.
    pub fn count_retry(&mut self) {
        self.retried = self.retried.saturating_add(1);
    }

    /// Returns the time of the last response to a request. `last_response`: the last response to a request or to the
    /// health check of a suspected node.
    pub fn last_response_to_request(&self, last_response: Option<Instant>) -> Option<Instant> {
        last_response
            .filter(|last| self.passed_at.is_none_or(|passed| *last > passed))
            .or(self.responded_at)
    }

    /// Returns true if a health check has ended a suspicion since this time.
    pub fn has_passed_check_since(&self, time: Instant) -> bool {
        self.passed_at.is_some_and(|passed| passed >= time)
    }

    /// Ends the suspicion that the node is down, because it has passed a health check. If the node `was_reachable`,
    /// learns from the suspicion to be more patient next time.
    ///
    /// `last_response`: the last response before the check. `requests`: number of requests to the node so far.
    pub fn end_suspicion(&mut self, now: Instant, last_response: Option<Instant>, requests: u64, was_reachable: bool) {
        self.responded_at = self.last_response_to_request(last_response);
        self.passed_at = Some(now);

        let retried = std::mem::take(&mut self.retried);
        let Some(suspected_at) = self.suspected_at.take() else {
            return;
        };
        if !was_reachable {
            return;
        }

        let suspected_for = now.saturating_duration_since(suspected_at);
        if retried == 0 {
            // No request went to another node. If the check also passed quickly, the node worked all the time.
            if suspected_for < FALSE_ALARM_MAX {
                self.false_alarms = self.recent_false_alarms(now).saturating_add(1);
                self.false_alarm_at = Some(now);
            }
            return;
        }

        let silent_since = last_response.map_or(suspected_at, |last| last.max(suspected_at));
        let silent_for = now.saturating_duration_since(silent_since);
        if silent_for < FROZEN_MIN {
            // The node was only slow, not frozen, so its requests need not have gone to other nodes.
            self.record_needless_retries(retried, suspected_for, requests);
        }
    }

    /// Remembers that the node can be silent for this long, so that [`Self::retry_delay`] grows. Each needless retry
    /// extends the memory by [`MEMORY_PER_RETRY`] requests.
    fn record_needless_retries(&mut self, retried: u32, suspected_for: Duration, requests: u64) {
        let has_memory_expired = requests >= self.tolerated_until_request;
        if has_memory_expired {
            self.tolerated_silence = Duration::ZERO;
            self.tolerated_until_request = requests;
        }
        self.tolerated_silence = self.tolerated_silence.max(suspected_for.min(FROZEN_MIN));
        self.tolerated_until_request = self
            .tolerated_until_request
            .saturating_add(MEMORY_PER_RETRY.saturating_mul(retried.into()));
    }

    fn recent_false_alarms(&self, now: Instant) -> u32 {
        let age = self
            .false_alarm_at
            .map_or(Duration::ZERO, |at| now.saturating_duration_since(at));
        let forgotten = u32::try_from(age.as_secs() / FALSE_ALARM_MEMORY.as_secs()).unwrap_or(u32::MAX);
        self.false_alarms.saturating_sub(forgotten)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys;

    const MS: Duration = Duration::from_millis(1);
    const CHECK: Duration = Duration::from_millis(200);

    /// Suspects the node for this time. Meanwhile, `retried` requests leave it.
    fn suspect(history: &mut SilenceHistory, now: &mut Instant, duration: Duration, retried: u32, requests: u64) {
        history.suspect(*now);
        (0..retried).for_each(|_| history.count_retry());
        *now += duration;
        history.end_suspicion(*now, None, requests, true);
    }

    #[test]
    fn repeated_false_alarms_delay_the_next_suspicion_for_some_minutes() {
        let (mut history, mut now) = (SilenceHistory::default(), sys::now());
        let mut patience = Vec::new();
        for _ in 0..6 {
            patience.push(history.silence_timeout(now).as_millis());
            suspect(&mut history, &mut now, 5 * MS, 0, 0);
        }
        assert_eq!(patience, [400, 400, 400, 800, 1_600, 3_200]);
        assert_eq!(history.silence_timeout(now + Duration::from_secs(61)), 3_200 * MS);
        assert_eq!(history.silence_timeout(now + Duration::from_secs(241)), SUSPECTED_MIN);
        (0..100).for_each(|_| suspect(&mut history, &mut now, 5 * MS, 0, 0));
        assert!(history.silence_timeout(now) < Duration::from_secs(60));
    }

    #[test]
    fn after_needless_retries_a_node_may_be_silent_for_longer() {
        let (mut history, mut now) = (SilenceHistory::default(), sys::now());
        assert_eq!(history.retry_delay(CHECK, 0), CHECK);
        suspect(&mut history, &mut now, 1_000 * MS, 3, 50);
        assert_eq!(
            history.retry_delay(CHECK, 349),
            2_000 * MS,
            "300 requests after 3 retries"
        );
        assert_eq!(history.retry_delay(CHECK, 350), CHECK);
        suspect(&mut history, &mut now, 700 * MS, 1, 100);
        assert_eq!(
            history.retry_delay(CHECK, 449),
            2_000 * MS,
            "the longest suspicion counts"
        );
        suspect(&mut history, &mut now, 300 * MS, 1, 1_000);
        assert_eq!(
            history.retry_delay(CHECK, 1_000),
            600 * MS,
            "earlier suspicions are forgotten"
        );
    }

    #[test]
    fn silence_without_a_connection_teaches_nothing() {
        let (mut history, now) = (SilenceHistory::default(), sys::now());
        for (was_reachable, delay) in [(false, CHECK), (true, 9_000 * MS)] {
            history.suspect(now);
            history.count_retry();
            history.end_suspicion(now + 4_500 * MS, None, 70, was_reachable);
            assert_eq!(history.retry_delay(CHECK, 70), delay, "{was_reachable}");
        }
        (0..20).for_each(|_| {
            history.suspect(now);
            history.end_suspicion(now + MS, None, 70, false);
        });
        assert_eq!(history.silence_timeout(now), SUSPECTED_MIN);
    }

    #[test]
    fn retries_are_useful_if_the_node_was_frozen() {
        let (mut history, mut now) = (SilenceHistory::default(), sys::now());
        suspect(&mut history, &mut now, 9_500 * MS, 20, 50);
        assert_eq!(history.retry_delay(CHECK, 50), CHECK);

        history.suspect(now);
        history.count_retry();
        history.end_suspicion(now + 9_500 * MS, Some(now + 7_000 * MS), 50, true);
        assert!(
            history.retry_delay(CHECK, 50) > CHECK,
            "the node was busy and went on responding"
        );
    }
}
