//! The attempts of one request and their times. For a request whose first attempt succeeds, this only copies times.

use std::time::{Duration, Instant};

use evenkeel_core::model::{PoolName, RouteName};
use evenkeel_core::sys;
use evenkeel_core::telemetry::failed_requests::NodeAttempt;
use evenkeel_core::view::PickedNode;

/// Maximum number of attempts that are kept. The last one replaces the one before it.
const ATTEMPTS_MAX: usize = 8;

/// The attempts of one request, with their times and failures.
#[derive(Default)]
pub(crate) struct Timeline {
    /// The times of the attempt that has not failed yet.
    current: Option<AttemptTimes>,
    /// The attempts that have failed.
    pub(crate) failed: Vec<NodeAttempt>,
    /// The route whose limit or login has refused the request.
    pub(super) refused_by: Option<RouteName>,
    /// True if the head of the request could not be read.
    pub(super) is_unreadable: bool,
    /// True if the request has been counted as an error of its site.
    pub(super) is_counted: bool,
}

#[derive(Clone, Copy)]
struct AttemptTimes {
    began: Instant,
    /// The time at which the request was sent, while `later` is not known.
    sent: Option<Instant>,
    /// The times at which the connection was ready, the request was sent, and the node responded or failed.
    later: Option<[Instant; 3]>,
}

impl Timeline {
    /// Notes that an attempt at a node begins.
    pub(crate) fn begin_attempt(&mut self) {
        self.current = Some(AttemptTimes {
            began: sys::now(),
            sent: None,
            later: None,
        });
    }

    /// Notes that the request is sent, for an attempt that may be canceled before [`Self::record_times`].
    pub(crate) fn record_sending(&mut self, now: Instant) {
        if let Some(attempt) = &mut self.current {
            attempt.sent = Some(now);
        }
    }

    /// Notes the times at which the connection was ready, the request was sent, and the node responded or failed.
    pub(crate) fn record_times(&mut self, times: [Instant; 3]) {
        let attempt = self.current.get_or_insert(AttemptTimes {
            began: times[0],
            sent: None,
            later: None,
        });
        attempt.later = Some(times);
    }

    /// Returns the time from `began` until the node responded, without the upload, whose speed is that of the client.
    pub(crate) fn response_time(&self, began: Instant) -> Duration {
        let Some([connected, sent, ended]) = self.current.and_then(|times| times.later) else {
            return Duration::ZERO;
        };
        connected.saturating_duration_since(began) + ended.saturating_duration_since(sent)
    }

    /// Describes the current attempt, which is at this node.
    pub(crate) fn describe_attempt(&self, picked: &PickedNode, result: String) -> NodeAttempt {
        let now = sys::now();
        let AttemptTimes { began, sent, later } = self.current.unwrap_or(AttemptTimes {
            began: now,
            sent: None,
            later: None,
        });
        let sent = sent.unwrap_or(now);
        let [connected, sent, ended] = later.unwrap_or([sent, sent, now]);

        NodeAttempt {
            pool: picked.pool().settings().name.clone(),
            node: Some(picked.node().settings().id.clone()),
            result,
            connect_ms: ms_between(began, connected),
            send_ms: ms_between(connected, sent),
            wait_ms: ms_between(sent, ended),
        }
    }

    /// Notes that the current attempt has failed at this node.
    pub(crate) fn record_failure(&mut self, picked: &PickedNode, result: impl Into<String>) {
        let attempt = self.describe_attempt(picked, result.into());
        self.add_failed(attempt);
    }

    /// Notes that a pool had no node for the request.
    pub(crate) fn record_no_node(&mut self, pool: &PoolName, result: &str) {
        self.add_failed(NodeAttempt {
            pool: pool.clone(),
            node: None,
            result: result.to_owned(),
            connect_ms: 0.0,
            send_ms: 0.0,
            wait_ms: 0.0,
        });
    }

    fn add_failed(&mut self, attempt: NodeAttempt) {
        self.failed.truncate(ATTEMPTS_MAX - 1);
        self.failed.push(attempt);
        self.current = None;
    }
}

/// Returns the milliseconds between two times, to a tenth.
pub(crate) fn ms_between(from: Instant, to: Instant) -> f64 {
    (to.saturating_duration_since(from).as_secs_f64() * 10_000.0).round() / 10.0
}
