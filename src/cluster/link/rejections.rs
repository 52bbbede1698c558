//! Rejections of peers: counted for each reason and address, and reported once a minute for each. The total number of
//! reports per minute is limited too, for peers with many addresses.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use evenkeel_core::model::bounds::REFUSALS_MAX;

use crate::wire::RejectReason;

/// Minimum time between two reports of the same rejection.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// Time for which a rejection is listed after its last occurrence, as for dead peers: after that, the cause is probably
/// fixed.
const LISTED_TIME: Duration = Duration::from_secs(600);

/// Rejections for one reason between this peer and one address.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct SeenRefusal {
    /// Reason for the rejections.
    pub reason: RejectReason,
    /// Address of the other peer, with the port of the last rejection.
    pub address: SocketAddr,
    /// True if the other peer rejected this one, false if this peer rejected the other one.
    pub by_other: bool,
    /// Number of rejected connections.
    pub count: u64,
    /// Time of the last rejection.
    pub last: Instant,
}

/// All recent rejections. If the table is full, a new entry replaces the oldest one, and the totals still include it.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    seen: BTreeMap<(RejectReason, IpAddr, bool), RefusalEntry>,
    totals: [u64; RejectReason::ALL.len()],
    /// Start of the current minute, and the number of reports in it. It limits the reports of entries that were
    /// replaced and appear again.
    reported: Option<(Instant, usize)>,
}

#[derive(Debug)]
struct RefusalEntry {
    seen: SeenRefusal,
    reported: Instant,
}

impl Refusals {
    /// Counts a rejection. Returns whether to report it.
    pub(super) fn record(&mut self, reason: RejectReason, address: SocketAddr, by_other: bool, now: Instant) -> bool {
        self.totals[reason as usize] += 1;

        let key = (reason, address.ip(), by_other);
        if let Some(entry) = self.seen.get_mut(&key) {
            entry.seen.address = address;
            entry.seen.count += 1;
            entry.seen.last = now;
            if now.duration_since(entry.reported) < REPORT_INTERVAL {
                return false;
            }
            entry.reported = now;
            return self.count_report_if_allowed(now);
        }

        if self.seen.len() == REFUSALS_MAX {
            self.evict_oldest_entry();
        }

        let seen = SeenRefusal {
            reason,
            address,
            by_other,
            count: 1,
            last: now,
        };
        self.seen.insert(key, RefusalEntry { seen, reported: now });
        self.count_report_if_allowed(now)
    }

    fn evict_oldest_entry(&mut self) {
        let oldest = self
            .seen
            .iter()
            .min_by_key(|(_, entry)| entry.seen.last)
            .map(|(key, _)| *key);
        if let Some(oldest) = oldest {
            self.seen.remove(&oldest);
        }
    }

    /// Counts a report and returns true, unless there were too many reports in this minute.
    fn count_report_if_allowed(&mut self, now: Instant) -> bool {
        let (began, times) = self
            .reported
            .filter(|(began, _)| now.duration_since(*began) < REPORT_INTERVAL)
            .unwrap_or((now, 0));
        let is_allowed = times < REFUSALS_MAX;
        self.reported = Some((began, times + usize::from(is_allowed)));
        is_allowed
    }

    /// Returns the recent rejections.
    pub(super) fn recent(&self, now: Instant) -> impl Iterator<Item = SeenRefusal> {
        let seen = self.seen.values().map(|entry| entry.seen);
        seen.filter(move |seen| now.saturating_duration_since(seen.last) < LISTED_TIME)
    }

    /// Returns the number of rejections for each reason.
    pub(super) fn totals(&self) -> [u64; RejectReason::ALL.len()] {
        self.totals
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::sys;

    use super::*;

    #[test]
    fn a_repeated_rejection_is_logged_once_per_minute() {
        let start = sys::now();
        let mut rejections = Refusals::default();
        let mut record = |reason, address: &str, seconds| {
            rejections.record(
                reason,
                address.parse().unwrap(),
                false,
                start + Duration::from_secs(seconds),
            )
        };
        assert!(record(RejectReason::WrongKey, "10.0.0.1:1000", 0));
        assert!(
            !record(RejectReason::WrongKey, "10.0.0.1:2000", 59),
            "the port of the address does not matter"
        );
        assert!(record(RejectReason::IdTaken, "10.0.0.1:1000", 59));
        assert!(record(RejectReason::WrongKey, "10.0.0.2:1000", 59));
        assert!(record(RejectReason::WrongKey, "10.0.0.1:3000", 60));
        let first = rejections.recent(start + Duration::from_secs(60)).next().unwrap();
        assert_eq!(
            (first.count, first.address.port(), first.last),
            (3, 3000, start + Duration::from_secs(60))
        );
        assert_eq!(rejections.totals()[RejectReason::WrongKey as usize], 4);
    }

    #[test]
    fn old_rejections_are_evicted_but_stay_in_the_totals() {
        let start = sys::now();
        let mut rejections = Refusals::default();
        for at in 0..1_000_u32 {
            let address = SocketAddr::new(IpAddr::V4(at.into()), 1);
            rejections.record(
                RejectReason::WrongKey,
                address,
                false,
                start + Duration::from_millis(u64::from(at)),
            );
        }
        let seen: Vec<_> = rejections.recent(start + Duration::from_secs(1)).collect();
        assert_eq!(seen.len(), REFUSALS_MAX);
        assert!(seen.iter().all(|seen| seen.last >= start + Duration::from_millis(936)));
        assert_eq!(rejections.totals()[RejectReason::WrongKey as usize], 1_000);
    }

    #[test]
    fn log_lines_are_limited_over_all_addresses() {
        let start = sys::now();
        let mut rejections = Refusals::default();
        let mut logged = 0;
        for at in 0..10_000_u32 {
            let address = SocketAddr::new(IpAddr::V4((at % 1_000).into()), 1);
            let now = start + Duration::from_millis(u64::from(at) * 5);
            logged += usize::from(rejections.record(RejectReason::WrongKey, address, false, now));
        }
        assert_eq!(logged, REFUSALS_MAX, "log lines in 50 s");
        let again = SocketAddr::new(IpAddr::V4(5_000.into()), 1);
        assert!(
            rejections.record(RejectReason::WrongKey, again, false, start + Duration::from_secs(60)),
            "the next minute allows new log lines"
        );
    }

    #[test]
    fn a_rejection_is_recent_for_ten_minutes() {
        let start = sys::now();
        let mut rejections = Refusals::default();
        rejections.record(RejectReason::WrongKey, "10.0.0.1:1000".parse().unwrap(), true, start);
        assert_eq!(rejections.recent(start + Duration::from_secs(599)).count(), 1);
        assert_eq!(rejections.recent(start + Duration::from_secs(600)).count(), 0);
        assert_eq!(rejections.totals()[RejectReason::WrongKey as usize], 1);
    }
}
