//! A rate limit for log lines about the link to one peer. A link that breaks many times a minute would hide all other
//! lines. [`super::LinkCounts`] and the events include every change.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use evenkeel_core::model::PeerId;
use evenkeel_core::model::bounds::PEERS_MAX;

/// Maximum number of lines about one peer in one [`SPAN`].
const LINES_MAX: u32 = 6;
/// Period of the rate limit.
const SPAN: Duration = Duration::from_secs(60);

/// Rate limiter for log lines about each peer. It also counts the lines that it suppresses.
#[derive(Debug, Default)]
pub(super) struct LogLimiter(BTreeMap<PeerId, LoggedLines>);

#[derive(Debug)]
struct LoggedLines {
    since: Instant,
    lines: u32,
    suppressed: u64,
}

impl LogLimiter {
    /// Returns the number of lines suppressed since the last one, if a line about this peer may be logged now; `None`
    /// if it may not.
    pub(super) fn admit_line(&mut self, peer: &PeerId, now: Instant) -> Option<u64> {
        if !self.0.contains_key(peer) && self.0.len() >= PEERS_MAX {
            let oldest = self.0.iter().min_by_key(|(_, logged)| logged.since).map(|(id, _)| id.clone());
            oldest.and_then(|oldest| self.0.remove(&oldest));
        }
        let logged = self.0.entry(peer.clone()).or_insert(LoggedLines { since: now, lines: 0, suppressed: 0 });
        if now.saturating_duration_since(logged.since) >= SPAN {
            (logged.since, logged.lines) = (now, 0);
        }
        if logged.lines >= LINES_MAX {
            logged.suppressed += 1;
            return None;
        }
        logged.lines += 1;
        Some(std::mem::take(&mut logged.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::sys;

    use super::*;

    #[test]
    fn log_lines_per_peer_are_limited_and_suppressed_ones_counted() {
        let start = sys::now();
        let mut limiter = LogLimiter::default();
        let mut admit_line =
            |id: &str, ms: u64| limiter.admit_line(&id.parse().unwrap(), start + Duration::from_millis(ms));
        let logged = (0..1_000).filter(|&ms| admit_line("rogue", ms).is_some()).count();
        assert_eq!(logged, LINES_MAX as usize);
        assert_eq!(admit_line("ams", 1_000), Some(0), "other peers are not affected");
        assert_eq!(admit_line("rogue", 60_000), Some(1_000 - u64::from(LINES_MAX)));
        assert_eq!(admit_line("rogue", 60_001), Some(0));
    }

    #[test]
    fn the_table_of_peers_is_bounded() {
        let start = sys::now();
        let mut limiter = LogLimiter::default();
        for at in 0..10 * PEERS_MAX {
            let id = format!("p{at}").parse().unwrap();
            assert_eq!(limiter.admit_line(&id, start + Duration::from_micros(at as u64)), Some(0));
        }
        assert_eq!(limiter.0.len(), PEERS_MAX);
    }
}
