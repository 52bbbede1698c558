//! A limit on the bytes per second that the gossip rounds of this peer cost.
//!
//! When the peers of a cluster are slow, they send full deltas to each other, which makes them slower: the cluster does
//! not recover by itself. So above the limit, this peer begins no new exchanges. Responses are never dropped, because
//! the peer that waits for one would begin again.

use std::time::{Duration, Instant};

/// Burst size after a quiet time, in seconds at the full rate.
const BURST: Duration = Duration::from_secs(1);

/// A token bucket for the bytes that gossip sends.
#[derive(Debug)]
pub(super) struct Budget {
    bytes_per_second: u32,
    /// Bytes that may be sent now. It is negative if responses used more than was available.
    left: f64,
    at: Instant,
}

impl Budget {
    /// Creates a budget from which a full burst can be sent at once.
    pub(super) fn new(bytes_per_second: u32, now: Instant) -> Self {
        Self { bytes_per_second, left: f64::from(bytes_per_second) * BURST.as_secs_f64(), at: now }
    }

    /// Subtracts bytes that are sent in any case.
    pub(super) fn spend(&mut self, bytes: usize, now: Instant) {
        self.refill(now);
        self.subtract(bytes);
    }

    /// Subtracts the bytes of a new exchange if the bucket is not empty. Returns whether the exchange may be sent.
    pub(super) fn try_spend(&mut self, bytes: usize, now: Instant) -> bool {
        self.refill(now);
        let allowed = self.left > 0.0;
        if allowed {
            self.subtract(bytes);
        }
        allowed
    }

    fn refill(&mut self, now: Instant) {
        let most = f64::from(self.bytes_per_second) * BURST.as_secs_f64();
        let gained = f64::from(self.bytes_per_second) * now.saturating_duration_since(self.at).as_secs_f64();
        self.left = (self.left + gained).min(most);
        self.at = self.at.max(now);
    }

    fn subtract(&mut self, bytes: usize) {
        let most = f64::from(self.bytes_per_second) * BURST.as_secs_f64();
        // A debt of more than a second would silence this peer for longer than others take to declare it dead.
        self.left = (self.left - f64::from(u32::try_from(bytes).unwrap_or(u32::MAX))).max(-most / 2.0);
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::sys;

    use super::*;

    #[test]
    fn exchanges_stay_within_the_bandwidth_limit() {
        let start = sys::now();
        let mut budget = Budget::new(10_000, start);
        let mut sent = 0;
        for ms in 0..10_000 {
            let now = start + Duration::from_millis(ms);
            sent += if budget.try_spend(700, now) { 700 } else { 0 };
        }
        assert!((100_000..=111_000).contains(&sent), "{sent} bytes in 10 s and one burst");
    }

    #[test]
    fn responses_count_but_block_new_exchanges_only_briefly() {
        let start = sys::now();
        let mut budget = Budget::new(10_000, start);
        budget.spend(10_000_000, start);
        assert!(!budget.try_spend(1, start));
        assert!(budget.try_spend(1, start + Duration::from_millis(501)));
    }
}
