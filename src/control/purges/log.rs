//! The latest purges that one process was asked for, and the part of them that a peer still has to apply. Pure.

use evenkeel_core::route::PurgeSelector;
use serde::{Deserialize, Serialize};

/// Number of selectors that a log keeps. With more, it could exceed the size of a shared entry.
pub(super) const SELECTORS_KEPT: usize = 512;

/// The purges of one process. Only that process adds to it, so no two changes conflict, and no clock orders them.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct PurgeLog {
    /// A random id. A restarted peer begins another log, because it may have lost the end of its last one.
    pub(super) id: u64,
    /// Number of all selectors that were ever added.
    pub(super) count: u64,
    /// The last of them, in order.
    latest: Vec<PurgeSelector>,
}

impl PurgeLog {
    pub(super) fn new(id: u64) -> Self {
        Self { id, ..Self::default() }
    }

    pub(super) fn add(&mut self, selectors: &[PurgeSelector]) {
        self.count += selectors.len() as u64;
        self.latest.extend_from_slice(selectors);
        self.latest.drain(..self.latest.len().saturating_sub(SELECTORS_KEPT));
    }

    /// Returns what a peer has to purge that has applied the first `applied` selectors. If some of the others are no
    /// longer in the log, that is everything.
    pub(super) fn missed_since(&self, applied: u64) -> &[PurgeSelector] {
        let missed = usize::try_from(self.count.saturating_sub(applied)).unwrap_or(usize::MAX);
        match self.latest.len().checked_sub(missed) {
            Some(first_missed) => &self.latest[first_missed..],
            None => &[PurgeSelector::All],
        }
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::route::PurgeSelector::{All, Page, Prefix, Site, Tag};

    use super::*;

    #[test]
    fn a_peer_that_has_missed_more_than_the_log_has_purges_everything() {
        let mut log = PurgeLog::new(7);
        for number in 0..600 {
            log.add(&[Tag(number)]);
        }

        assert_eq!(log.missed_since(600), []);
        assert_eq!(log.missed_since(601), [], "an older copy of the log may arrive late");
        assert_eq!(log.missed_since(598), [Tag(598), Tag(599)]);
        assert_eq!(log.missed_since(88).len(), SELECTORS_KEPT);
        assert_eq!(log.missed_since(87), [All]);
    }

    #[test]
    fn the_format_never_changes_and_a_full_log_fits_into_an_entry() {
        let mut log = PurgeLog::new(7);
        log.add(&[All, Site(1), Page(2), Prefix(3, 4), Tag(u64::MAX)]);
        let json = r#"{"id":7,"count":5,"latest":["all",{"site":1},{"page":2},{"prefix":[3,4]},{"tag":18446744073709551615}]}"#;
        assert_eq!(serde_json::from_str::<PurgeLog>(json).unwrap(), log);

        log.add(&[Prefix(99_999, u64::MAX); SELECTORS_KEPT]);
        assert!(serde_json::to_string(&log).unwrap().len() < 32 * 1024);
    }
}
