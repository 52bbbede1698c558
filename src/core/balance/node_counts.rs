//! Totals of a node that only metrics, reports and the detection of outliers read.

use std::sync::OnceLock;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::time::{Duration, Instant};

/// Totals of one node since the peer started.
#[derive(Debug, Default)]
// All that each request uses comes first, and fills two cache lines.
#[repr(C)]
pub struct NodeCounts {
    /// Requests sent and TCP connections relayed.
    pub requests: AtomicU64,
    /// Responses by status class: `[0]` is 1xx, `[4]` is 5xx.
    pub answers: [AtomicU64; 5],
    /// Bytes of request bodies and relays from clients to the node.
    pub bytes_sent: AtomicU64,
    /// Bytes of response bodies and relays from the node to clients.
    pub bytes_received: AtomicU64,
    /// Time of the last response head.
    pub(super) last_response: AtomicInstant,
    /// Time at which the node received the latest request to which it has responded.
    pub(super) latest_answered: AtomicInstant,
    /// Requests that `round_robin` distributed since that strategy was last selected.
    pub turns: AtomicU64,
    /// Number of further connections that are not kept, because idle ones may have blocked the node.
    pub(super) closes_left: AtomicU32,
    /// Recommendations by `round_robin` among this node and those after it. They take turns apart from requests.
    pub recommendations: AtomicU64,
    /// Responses with status 501: the node does not support the request, which is not a failure.
    pub unsupported: AtomicU64,
    /// Connections opened.
    pub connections: AtomicU64,
    /// Connections that could not be opened.
    pub connect_failures: AtomicU64,
    /// Requests that failed after they were sent: connection reset, response incomplete or malformed.
    pub exchange_failures: AtomicU64,
    /// Responses in `answers` that are in `exchange_failures` too, because they did not arrive completely.
    pub incomplete: AtomicU64,
    /// Requests that exceeded a timeout of the node. Those in `exchange_failures` too are the ones that no other node
    /// took over.
    pub timeouts: AtomicU64,
    /// Requests that another node took over because this one was silent.
    pub taken_over: AtomicU64,
    /// Requests and connections closed because the drain deadline of the node had passed.
    pub drains_cut: AtomicU64,
    /// Protocol errors in its responses that were already logged, one bit each.
    errors_logged: AtomicU64,
}

/// A time that is stored without a lock, in ms after the first one.
#[derive(Debug, Default)]
pub(super) struct AtomicInstant {
    first: OnceLock<Instant>,
    ms_after: AtomicU64,
}

impl AtomicInstant {
    pub(super) fn store(&self, now: Instant) {
        let first = *self.first.get_or_init(|| now);
        let ms = now.saturating_duration_since(first).as_millis();
        self.ms_after.store(u64::try_from(ms).unwrap_or(u64::MAX), Relaxed);
    }

    /// Stores this time unless a later one is stored. If two calls run at the same time, the earlier time may remain.
    pub(super) fn store_if_later(&self, time: Instant) {
        if self.load().is_none_or(|stored| time > stored) {
            self.store(time);
        }
    }

    pub(super) fn load(&self) -> Option<Instant> {
        let first = *self.first.get()?;
        first.checked_add(Duration::from_millis(self.ms_after.load(Relaxed)))
    }
}

impl NodeCounts {
    /// Number of values that [`Self::totals`] returns.
    pub const TOTALS: usize = 17;

    /// Returns the number of attempts: requests sent, connections relayed, and connections that could not be opened.
    pub fn tries(&self) -> u64 {
        self.requests.load(Relaxed) + self.connect_failures.load(Relaxed)
    }

    /// Returns the number of errors: 5xx responses and failed attempts.
    pub fn errors(&self) -> u64 {
        self.answers[4].load(Relaxed) + self.failed_attempts()
    }

    /// Returns the number of finished HTTP requests, and how many of them failed. Connections that could not be opened
    /// do not count, because health checks detect them.
    pub fn finished_and_failed_requests(&self) -> (u64, u64) {
        // Each counter is read once, so that a response that arrives meanwhile cannot change sides.
        let [_, answers @ ..] = self.answers.each_ref().map(|count| count.load(Relaxed));
        let [.., failed_answers] = answers;
        // This includes timeouts, except those of requests that another node took over.
        let broken = self.exchange_failures.load(Relaxed);
        let answered: u64 = answers.iter().sum();
        let unsupported = self.unsupported.load(Relaxed);
        let finished = (answered + broken).saturating_sub(self.incomplete.load(Relaxed));
        let failed = failed_answers.saturating_sub(unsupported) + broken;
        (finished, failed)
    }

    /// Counts the failure of a response that was counted by its status and did not arrive completely. A status that is
    /// a failure itself is not counted again.
    pub fn count_incomplete_response(&self, status: u16) {
        if status < 500 || status == 501 {
            self.exchange_failures.fetch_add(1, Relaxed);
            self.incomplete.fetch_add(1, Relaxed);
        }
    }

    /// Returns all totals, always in the same order.
    pub fn totals(&self) -> [&AtomicU64; Self::TOTALS] {
        let Self {
            requests,
            turns,
            answers: [informational, success, redirects, client_errors, server_errors],
            unsupported,
            connections,
            connect_failures,
            exchange_failures,
            incomplete,
            timeouts,
            taken_over,
            drains_cut,
            bytes_sent,
            bytes_received,
            last_response: _,
            latest_answered: _,
            closes_left: _,
            errors_logged: _,
            recommendations: _,
        } = self;

        [
            requests,
            turns,
            informational,
            success,
            redirects,
            client_errors,
            server_errors,
            unsupported,
            connections,
            connect_failures,
            exchange_failures,
            incomplete,
            timeouts,
            taken_over,
            drains_cut,
            bytes_sent,
            bytes_received,
        ]
    }

    /// Marks an error in the node's responses as logged; each error has its own bit. Returns true the first time.
    pub fn mark_error_logged(&self, bit: u64) -> bool {
        // Load first: a node may make the same error in every response, and workers share the cache line.
        self.errors_logged.load(Relaxed) & bit == 0 && self.errors_logged.fetch_or(bit, Relaxed) & bit == 0
    }

    fn failed_attempts(&self) -> u64 {
        [&self.connect_failures, &self.exchange_failures, &self.taken_over]
            .iter()
            .map(|count| count.load(Relaxed))
            .sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_incomplete_response_is_one_failed_request() {
        let counts = NodeCounts::default();
        for (finished, status) in (1..).zip([200_u16, 404, 500, 501, 503]) {
            counts.answers[usize::from(status / 100) - 1].fetch_add(1, Relaxed);
            counts.unsupported.fetch_add(u64::from(status == 501), Relaxed);
            counts.count_incomplete_response(status);
            assert_eq!(counts.finished_and_failed_requests(), (finished, finished), "{status}");
        }
    }

    #[test]
    fn each_error_of_a_node_is_marked_as_logged_once() {
        let counts = NodeCounts::default();
        let is_first: Vec<bool> = [1, 4, 1, 4, 1 << 63, 1].map(|bit| counts.mark_error_logged(bit)).into();
        assert_eq!(is_first, [true, true, false, false, true, false]);
    }
}
