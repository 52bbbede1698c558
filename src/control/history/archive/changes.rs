//! The recent changes of the events in a store. Pure.
//!
//! Events do not arrive in the order of their times: a copy may be weeks old. So a keeper cannot just ask for those
//! after the last one that it has. It names the *mark* at which it has copied, and gets all from the oldest new one on.

use std::collections::VecDeque;

/// Maximum number of changes that are told apart. Older ones are joined, which only makes a keeper read more.
const CHANGES_MAX: usize = 256;

/// The changes since the start of this peer.
#[derive(Debug)]
pub(super) struct ChangeLog {
    first_mark: u64,
    changes: VecDeque<Change>,
}

#[derive(Clone, Copy, Debug)]
struct Change {
    mark: u64,
    /// The time of its oldest event.
    oldest_ms: u64,
}

impl ChangeLog {
    pub(super) fn new(now_ms: u64) -> Self {
        Self {
            first_mark: now_ms,
            changes: VecDeque::new(),
        }
    }

    /// Returns the mark of the latest change.
    pub(super) fn mark(&self) -> u64 {
        self.changes.back().map_or(self.first_mark, |change| change.mark)
    }

    /// Records new events, of which the oldest has the time `oldest_ms`.
    pub(super) fn record(&mut self, oldest_ms: u64, now_ms: u64) {
        let mark = now_ms.max(self.mark() + 1);
        self.changes.push_back(Change { mark, oldest_ms });

        if self.changes.len() > CHANGES_MAX
            && let Some(first) = self.changes.pop_front()
        {
            self.changes[0].oldest_ms = self.changes[0].oldest_ms.min(first.oldest_ms);
        }
    }

    /// Returns the time of the oldest event since `mark`; `None`: the mark is of another run of this peer.
    pub(super) fn oldest_since(&self, mark: u64) -> Option<u64> {
        if !(self.first_mark..=self.mark()).contains(&mark) {
            return None;
        }
        let later = self.changes.iter().filter(|change| change.mark > mark);
        Some(later.map(|change| change.oldest_ms).min().unwrap_or(u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_event_that_arrives_late_is_found_also_after_many_changes() {
        let mut log = ChangeLog::new(1_000);
        log.record(1_001, 1_001);
        let copied = log.mark();
        assert_eq!(log.oldest_since(copied), Some(u64::MAX));

        log.record(7, 1_002);
        for now_ms in 2_000..3_000 {
            log.record(now_ms, now_ms);
        }
        assert_eq!(log.oldest_since(copied), Some(7));
        assert_eq!(log.oldest_since(2_990), Some(2_991));
    }

    #[test]
    fn marks_grow_while_the_clock_goes_back_and_those_of_other_runs_are_unknown() {
        let mut log = ChangeLog::new(1_000);
        log.record(500, 500);
        assert_eq!(log.mark(), 1_001);
        assert_eq!(log.oldest_since(1_000), Some(500));
        assert_eq!(log.oldest_since(999), None);
        assert_eq!(log.oldest_since(1_002), None);
    }
}
