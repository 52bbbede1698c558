//! The list of windows, and the assignment of records to them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use evenkeel_core::model::bounds::{HISTORY_OPEN_BYTES_MAX, HISTORY_OPEN_MAX};

use crate::history::db::{Db, PAGE_TABLE_BYTES};
use crate::history::series::{RecordSeries, Retention};

/// The time by which records may be later than the begin of the next window, because a clock was set back.
const OVERLAP_MS: u64 = 60_000;

/// The id of a window: its series, and the time at which it begins, in milliseconds since 1970.
pub(super) type WindowId = (RecordSeries, u64);

#[derive(Debug, Default)]
pub(super) struct WindowIndex {
    /// True after the folder was listed.
    pub(super) is_listed: bool,
    pub(super) by_id: BTreeMap<WindowId, Window>,
    /// The number of [`super::HistoryStore::tidy`] calls, by which the last use of a window is recorded.
    pub(super) turn: u64,
    pub(super) damaged_bytes: u64,
    /// The time of the newest record that was deleted for lack of space.
    pub(super) trimmed_until_ms: u64,
    /// The windows that were set aside although their records are intact.
    pub(super) recoverable: BTreeSet<WindowId>,
}

#[derive(Debug, Default)]
pub(super) struct Window {
    pub(super) db: Option<Arc<Db>>,
    pub(super) used: u64,
    pub(super) bytes: u64,
    /// The last written key, if it is not known to be synced.
    pub(super) unsynced: Option<Vec<u8>>,
    /// True if the window is damaged and could not be moved aside.
    pub(super) is_lost: bool,
}

impl WindowIndex {
    pub(super) fn of_series(&self, series: RecordSeries) -> impl DoubleEndedIterator<Item = (&WindowId, &Window)> {
        self.by_id.range((series, 0)..=(series, u64::MAX))
    }

    fn is_last(&self, id: WindowId) -> bool {
        self.of_series(id.0).next_back().is_some_and(|(last, _)| *last == id)
    }

    /// Returns the window for a record of this time, and creates one if necessary. `last_ms` returns the time of the
    /// last record of a window, if it is known.
    pub(super) fn find_or_create_window(
        &mut self,
        series: RecordSeries,
        at_ms: u64,
        keep: &Retention,
        last_ms: impl Fn(WindowId, &Window) -> Option<u64>,
    ) -> WindowId {
        let before = self.by_id.range((series, 0)..=(series, at_ms)).next_back();
        if let Some((&id, window)) = before {
            let is_full = self.is_last(id) && window.bytes >= keep.window_bytes_max() && id.1 != at_ms;
            // A window that began among the records of another one would hide those after it.
            let is_among_its_records = || last_ms(id, window).is_some_and(|last_ms| at_ms < last_ms);
            let has_room = at_ms - id.1 < keep.window_ms(series) && !is_full;
            if !window.is_lost && (has_room || is_among_its_records()) {
                return id;
            }
        }
        // A lost window only blocks its own name.
        let mut id = (series, at_ms);
        while self.by_id.get(&id).is_some_and(|window| window.is_lost) {
            id.1 += 1;
        }
        self.by_id.entry(id).or_default();
        id
    }

    /// Returns the windows that may have records of this time range.
    pub(super) fn windows_in_range(&self, series: RecordSeries, from_ms: u64, until_ms: u64) -> Vec<WindowId> {
        let begins: Vec<WindowId> = self.of_series(series).map(|(id, _)| *id).collect();
        let end = |index: usize| {
            begins
                .get(index + 1)
                .map_or(u64::MAX, |next| next.1.saturating_add(OVERLAP_MS))
        };
        let covers = |(index, id): &(usize, &WindowId)| id.1 < until_ms && end(*index) > from_ms;
        begins.iter().enumerate().filter(covers).map(|(_, id)| *id).collect()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.damaged_bytes + self.by_id.values().map(|window| window.bytes).sum::<u64>()
    }

    /// Returns the first window whose records have all expired. `last_ms` returns the time of the last record of a
    /// window, if it is known.
    pub(super) fn first_expired_window(
        &self,
        now_ms: u64,
        keep: &Retention,
        last_ms: impl Fn(WindowId, &Window) -> Option<u64>,
    ) -> Option<WindowId> {
        let is_past = |at_ms: u64, series: RecordSeries| at_ms.saturating_add(keep.retention_ms(series)) < now_ms;
        let is_too_old = |(id, window): &(&WindowId, &Window)| {
            // The retention may have been different when the window began, so its real end is used if it is known.
            let end = || last_ms(**id, window).unwrap_or_else(|| id.1.saturating_add(keep.window_ms(id.0)));
            is_past(id.1, id.0) && is_past(end(), id.0)
        };
        self.by_id.iter().find(is_too_old).map(|(id, _)| *id)
    }

    /// Returns the oldest window of the largest series. The last window of a series is never returned, because it is in
    /// use.
    pub(super) fn find_window_to_remove(&self) -> Option<WindowId> {
        let removable = RecordSeries::ALL
            .into_iter()
            .filter(|series| self.of_series(*series).count() > 1);
        let largest =
            removable.max_by_key(|series| self.of_series(*series).map(|(_, window)| window.bytes).sum::<u64>())?;
        self.of_series(largest).next().map(|(id, _)| *id)
    }

    /// Closes the least recently used windows if the open ones are too many or too large. An open window keeps the
    /// records that were read in memory.
    pub(super) fn close_least_recently_used(&mut self) {
        let mut open: Vec<(u64, WindowId)> = self
            .by_id
            .iter()
            .filter(|(_, window)| window.db.is_some())
            .map(|(id, window)| (window.used, *id))
            .collect();
        open.sort_unstable();

        for (_, id) in open {
            let still_open = || self.by_id.iter().filter(|(_, window)| window.db.is_some());
            let are_too_many = still_open().count() >= HISTORY_OPEN_MAX;
            // The last window of a series does not count, because the next write would open it again.
            let completed = still_open().filter(|(id, _)| !self.is_last(**id));
            let completed_bytes: u64 = completed.map(|(_, window)| window.bytes + PAGE_TABLE_BYTES).sum();
            let are_too_large = completed_bytes > HISTORY_OPEN_BYTES_MAX && !self.is_last(id);

            if (are_too_many || are_too_large)
                && let Some(window) = self.by_id.get_mut(&id)
            {
                close_if_idle(window);
            }
        }
    }
}

/// Closes a window, unless it is being read or has unsynced records. The database must have no other user, so that it
/// can be opened again.
pub(super) fn close_if_idle(window: &mut Window) {
    let is_idle = window.db.as_ref().is_some_and(|db| Arc::strong_count(db) == 1);
    if is_idle && window.unsynced.is_none() {
        window.db = None;
    }
}

pub(super) fn folder_name((series, begin_ms): WindowId) -> String {
    format!("{}-{begin_ms}", series.name())
}

pub(super) fn parse_folder_name(name: &str) -> Option<WindowId> {
    let (series, begin_ms) = name.rsplit_once('-')?;
    Some((RecordSeries::from_name(series)?, begin_ms.parse().ok()?))
}

pub(super) fn describe_window((series, begin_ms): WindowId) -> String {
    format!("{} from {}", series.name(), format_time(begin_ms))
}

pub(super) fn format_time(at_ms: u64) -> String {
    let time = i64::try_from(at_ms)
        .ok()
        .and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    time.map_or_else(|| "an unknown time".to_owned(), |time| time.to_string())
}
