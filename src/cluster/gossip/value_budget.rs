//! Limits the bytes per second that the exact values of nodes cost: they change all the time, and sending every change
//! would cost more than all other gossip.
//!
//! Every other peer receives each value once. So the more peers there are, the fewer bytes each may publish, down to a
//! minimum. In a large cluster, the digests of gossip already need most of the bandwidth, so values get less of it.

use std::time::{Duration, Instant};

/// Bytes per second that the values of one peer may cost all other peers together.
const BYTES_PER_SECOND: f64 = 4_000.0;
/// With more other peers than these, the values of one peer may cost fewer bytes per second in total.
const READERS_FULL: f64 = 8.0;
/// Bytes per second that a peer may publish in any case.
const BYTES_PER_SECOND_MIN: f64 = 100.0;
/// Time for which unused bytes are saved, so that many values that change at once are sent at once.
const BURST: Duration = Duration::from_secs(45);
/// The same for the measurements of a peer that has just started. It still checks more nodes than later, and each of
/// the other peers would have to receive them all.
const FIRST_BURST: Duration = Duration::from_secs(10);
/// Fewer bytes are not spent but saved for a longer page, which costs less per node.
const BYTES_MIN: f64 = 400.0;
/// Bytes that a page costs in addition to its text: its key and version.
const KEY_BYTES: usize = 24;

/// The bytes that may be sent now. Each kind of values has its own half, and also gets what the other cannot save.
#[derive(Debug, Default)]
pub(super) struct ValueBudget {
    pub(super) connections: ByteAllowance,
    pub(super) measurements: ByteAllowance,
    refilled_at: Option<Instant>,
}

/// Bytes that one kind of values may use now. Negative if the last page was longer than allowed.
#[derive(Debug, Default)]
pub(super) struct ByteAllowance(f64);

impl ValueBudget {
    /// Adds the bytes earned since the last call to both allowances. `readers` is the number of other peers; without
    /// any, there is nothing to send yet.
    pub(super) fn refill(&mut self, readers: usize, now: Instant) {
        if readers == 0 {
            return;
        }

        // Every published byte is sent to each reader. The two allowances get half of the resulting rate each.
        let readers = readers as f64;
        let rate_to_all_readers = BYTES_PER_SECOND * (READERS_FULL / readers).min(1.0);
        let rate_per_allowance = (rate_to_all_readers / readers).max(BYTES_PER_SECOND_MIN) / 2.0;
        let capacity = rate_per_allowance * BURST.as_secs_f64();

        let Some(previous_refill) = self.refilled_at.replace(now) else {
            // The first call grants the initial bursts.
            self.connections.add_up_to(capacity, capacity);
            self.measurements
                .add_up_to(rate_per_allowance * FIRST_BURST.as_secs_f64(), capacity);
            return;
        };

        // Bytes that do not fit in one allowance go to the other.
        let gained = rate_per_allowance * now.saturating_duration_since(previous_refill).as_secs_f64();
        let connections_overflow = self.connections.add_up_to(gained, capacity);
        let measurements_overflow = self.measurements.add_up_to(gained + connections_overflow, capacity);
        self.connections.add_up_to(measurements_overflow, capacity);
    }
}

impl ByteAllowance {
    /// Returns how many nodes a page may have now; 0: none is to be written.
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "not negative, and the cast saturates"
    )]
    pub(super) fn affordable_nodes(&self, node_bytes: usize) -> usize {
        if self.0 < BYTES_MIN {
            0
        } else {
            self.0 as usize / node_bytes
        }
    }

    /// Subtracts the bytes of a page.
    pub(super) fn spend(&mut self, text: &str) {
        self.0 -= (KEY_BYTES + text.len()) as f64;
    }

    /// Adds bytes up to a limit, and returns those above it.
    fn add_up_to(&mut self, bytes: f64, most: f64) -> f64 {
        let sum = self.0 + bytes;
        self.0 = sum.min(most);
        (sum - most).clamp(0.0, bytes)
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::sys;

    use super::*;

    /// Returns the bytes per second that a peer sends if all its values change all the time.
    fn bytes_per_second(readers: usize, has_connections: bool) -> usize {
        let (mut budget, start) = (ValueBudget::default(), sys::now());
        let mut sent = 0;
        for tenth in 0..10_000 {
            budget.refill(readers, start + Duration::from_millis(100) * tenth);
            let connections = has_connections.then_some(&mut budget.connections);
            for allowance in connections.into_iter().chain([&mut budget.measurements]) {
                let text = "x".repeat(10 * allowance.affordable_nodes(10));
                if !text.is_empty() {
                    allowance.spend(&text);
                    sent += KEY_BYTES + text.len();
                }
            }
        }
        sent / 1_000
    }

    #[test]
    fn values_cost_limited_bandwidth() {
        for (readers, most) in [(1, 4_000), (4, 1_000), (8, 500), (12, 222), (19, 100), (99, 100)] {
            for has_connections in [false, true] {
                let bytes = bytes_per_second(readers, has_connections);
                assert!(
                    (most * 9 / 10..=most * 11 / 10).contains(&bytes),
                    "{bytes} B/s with {readers} other peers"
                );
            }
        }
    }

    #[test]
    fn many_values_can_be_sent_at_once_after_a_quiet_time() {
        let (mut budget, start) = (ValueBudget::default(), sys::now());
        budget.refill(0, start);
        assert_eq!(budget.connections.affordable_nodes(10), 0, "nobody reads them");
        budget.refill(19, start);
        assert!(budget.connections.affordable_nodes(10) >= 200);
        budget.connections.spend(&"x".repeat(5_000));
        budget.refill(19, start + Duration::from_secs(10));
        assert_eq!(budget.connections.affordable_nodes(10), 0);
        budget.refill(19, start + Duration::from_secs(90));
        assert!(budget.connections.affordable_nodes(10) >= 200);
    }
}
