//! The history on disk, divided into windows. Each window is a folder with a database of its own, so that expired
//! records are removed as a folder, and damage is limited to one window.
//!
//! A window begins with its first record, and its name contains that time. A record belongs to the last window that
//! begins before it. A damaged window is moved aside, its readable records are copied to a new one, and the loss is
//! reported once.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::io;
use std::ops::ControlFlow;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use evenkeel_core::model::bounds::HISTORY_DAMAGED_MAX;
use evenkeel_core::model::{NodeId, NodeSample};
use evenkeel_core::sys;
use xxhash_rust::xxh3::xxh3_64;

use super::db::{Db, DbError, RecordVisitor};
use super::encoding;
use super::series::{RecordSeries, Retention, SampleInterval};

mod recover;
mod repair;
#[cfg(test)]
mod tests;
mod windows;

pub(super) use self::repair::last_synced_ms;
use self::windows::{Window, WindowId, WindowIndex, close_if_idle, describe_window, folder_name, parse_folder_name};

/// The folder of this version of the format. Later versions use another folder.
pub(super) const FORM: &str = "v1";
/// Prefix of folders that are being deleted.
const REMOVED: &str = "removed-";
/// The number of [`HistoryStore::tidy`] calls after which an unused window is closed.
const IDLE_TURNS: u64 = 6;
/// The part of the disk that the history leaves free, with its minimum and maximum in bytes.
const ROOM_PART: u64 = 20;
const ROOM_BYTES_MIN: u64 = 1024 * 1024;
const ROOM_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// A record: its series, its key and its value.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct HistoryRecord {
    pub(super) series: RecordSeries,
    pub(super) at_ms: u64,
    /// The part of the key after the time.
    pub(super) name: Vec<u8>,
    pub(super) value: Vec<u8>,
}

impl HistoryRecord {
    /// Creates the record of an event or a speed test, under its id.
    pub(super) fn with_id(series: RecordSeries, at_ms: u64, id: &str, value: Vec<u8>) -> Self {
        Self {
            series,
            at_ms,
            name: xxh3_64(id.as_bytes()).to_be_bytes().to_vec(),
            value,
        }
    }

    /// Creates the records for the samples of one interval, which are sorted by node.
    pub(super) fn of_samples(interval: SampleInterval, samples: &[NodeSample]) -> Vec<Self> {
        let Some(first) = samples.first() else {
            return Vec::new();
        };
        let to_record = |(last, value): (NodeId, Vec<u8>)| Self {
            series: RecordSeries::Samples(interval),
            at_ms: first.at_ms,
            name: last.as_str().as_bytes().to_vec(),
            value,
        };
        encoding::encode_samples(samples).into_iter().map(to_record).collect()
    }

    fn key(&self) -> Vec<u8> {
        key(self.at_ms, &self.name)
    }
}

/// Creates a key from a time and a name, so that keys are sorted by time.
pub(super) fn key(at_ms: u64, name: &[u8]) -> Vec<u8> {
    [&at_ms.to_be_bytes(), name].concat()
}

/// Splits a key into its time and its name.
pub(super) fn read_key(key: &[u8]) -> Option<(u64, &[u8])> {
    let (at_ms, name) = key.split_first_chunk()?;
    Some((u64::from_be_bytes(*at_ms), name))
}

/// Returns the series of the window that has a folder with this name.
pub(super) fn series_of_folder(name: &str) -> Option<RecordSeries> {
    parse_folder_name(name).map(|(series, _)| series)
}

/// The windows of a peer's history.
#[derive(Debug)]
pub(super) struct HistoryStore {
    folder: PathBuf,
    pub(super) keep: Retention,
    windows: Mutex<WindowIndex>,
    /// Descriptions of lost records that were not reported yet.
    lost: Mutex<Vec<String>>,
}

/// The size of the history after [`HistoryStore::tidy`].
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(super) struct HistorySize {
    pub(super) bytes: u64,
    /// The time of the newest record that this process has deleted for lack of space; 0 if there is none.
    pub(super) trimmed_until_ms: u64,
}

impl HistoryStore {
    pub(super) fn new(folder: &Path, keep: Retention) -> Self {
        Self {
            folder: folder.join(FORM),
            keep,
            windows: Mutex::default(),
            lost: Mutex::default(),
        }
    }

    /// Returns descriptions of the records that were lost since the last call.
    pub(super) fn take_losses(&self) -> Vec<String> {
        std::mem::take(&mut *sys::lock(&self.lost))
    }

    fn record_loss(&self, description: String) {
        tracing::debug!(what = description, "Part of the history is lost");
        sys::lock(&self.lost).push(description);
    }

    /// Writes records to their windows. When this returns `Ok`, they survive the end of the process.
    pub(super) fn put(&self, records: &[&HistoryRecord]) -> Result<(), DbError> {
        let mut written_windows: BTreeMap<WindowId, (Arc<Db>, Vec<u8>)> = BTreeMap::new();
        for record in records {
            let (id, db) = self.open_window_for(record.series, record.at_ms)?;
            let key = record.key();
            db.put(&key, &record.value)
                .inspect_err(|error| self.on_db_error(id, &db, error))?;
            let (_, highest_key) = written_windows.entry(id).or_insert_with(|| (db, Vec::new()));
            if key > *highest_key {
                *highest_key = key;
            }
        }

        for (id, (db, highest_key)) in written_windows {
            db.flush().inspect_err(|error| self.on_db_error(id, &db, error))?;
            if let Some(window) = self.lock().by_id.get_mut(&id) {
                let earlier_unsynced_key = window.unsynced.take().unwrap_or_default();
                window.unsynced = Some(earlier_unsynced_key.max(highest_key));
            }
        }
        Ok(())
    }

    /// Returns the window for a record of this time. A damaged one is replaced.
    fn open_window_for(&self, series: RecordSeries, at_ms: u64) -> Result<(WindowId, Arc<Db>), DbError> {
        let last_ms = |id, window: &Window| self.last_record_ms(id, window);
        let mut windows = self.lock_listed()?;
        let id = windows.find_or_create_window(series, at_ms, &self.keep, last_ms);
        match self.open_window(&mut windows, id) {
            Err(DbError::Damaged(_)) => {}
            opened => return Ok((id, opened?)),
        }
        let id = windows.find_or_create_window(series, at_ms, &self.keep, last_ms);
        match self.open_window(&mut windows, id) {
            // If even a new window is damaged, the cause is not the stored data.
            Err(DbError::Damaged(why)) => Err(DbError::Refused(why)),
            opened => Ok((id, opened?)),
        }
    }

    /// Calls `take` for the records of a series from key `from` (inclusive) to `until` (exclusive) in ascending order,
    /// until it breaks. A window that cannot be read does not end the scan; its error is returned at the end.
    pub(super) fn scan(
        &self,
        series: RecordSeries,
        from: &[u8],
        until: &[u8],
        take: RecordVisitor<'_>,
    ) -> Result<(), DbError> {
        let time_of = |key| read_key(key).map_or(0, |(at_ms, _)| at_ms);
        let ids = self
            .lock_listed()?
            .windows_in_range(series, time_of(from), time_of(until));

        let mut has_visitor_stopped = false;
        let mut last_error = None;
        for id in ids {
            let db = match self.open_window(&mut self.lock(), id) {
                Ok(db) => db,
                // `open_window` records the loss, and the other windows are still readable.
                Err(DbError::Damaged(_)) => continue,
                Err(error) => {
                    last_error = Some(error);
                    continue;
                }
            };

            let mut take_and_note_stop = |key: &[u8], value: &[u8]| {
                let next = take(key, value);
                has_visitor_stopped = next.is_break();
                next
            };
            match db.scan(from, until, &mut take_and_note_stop) {
                Ok(()) => {}
                Err(DbError::Damaged(why)) => self.repair_window(id, &db, &why),
                Err(error) => {
                    self.on_db_error(id, &db, &error);
                    last_error = Some(error);
                }
            }
            if has_visitor_stopped {
                return Ok(());
            }
        }

        last_error.map_or(Ok(()), Err)
    }

    /// Returns the last key of a series before a time.
    pub(super) fn last_key(&self, series: RecordSeries, before_ms: u64) -> Result<Option<Vec<u8>>, DbError> {
        let ids: Vec<WindowId> = self.lock_listed()?.of_series(series).map(|(id, _)| *id).collect();
        let before = key(before_ms, &[]);
        for id in ids.into_iter().rev() {
            let db = match self.open_window(&mut self.lock(), id) {
                Ok(db) => db,
                Err(DbError::Damaged(_)) => continue,
                Err(error) => return Err(error),
            };

            let mut last = None;
            let scanned = db.scan_backwards(&mut |key, _| {
                if key >= &before[..] {
                    return ControlFlow::Continue(());
                }
                last = Some(key.to_vec());
                ControlFlow::Break(())
            });
            match scanned {
                Ok(()) if last.is_some() => return Ok(last),
                Ok(()) => {}
                Err(DbError::Damaged(why)) => self.repair_window(id, &db, &why),
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Syncs all writes to disk, so that they survive a crash of the machine.
    pub(super) fn sync(&self) -> Result<(), DbError> {
        let unsynced: Vec<(WindowId, Arc<Db>, Vec<u8>)> = {
            let windows = self.lock();
            let unsynced = windows
                .by_id
                .iter()
                .filter_map(|(id, window)| Some((*id, Arc::clone(window.db.as_ref()?), window.unsynced.clone()?)));
            unsynced.collect()
        };

        for (id, db, last_key) in unsynced {
            db.sync().inspect_err(|error| self.on_db_error(id, &db, error))?;
            // Copies of the events of other peers are older than the records that the window has.
            if self.read_last_key(id).is_none_or(|earlier| earlier < last_key) {
                self.write_last_key(id, &last_key);
            }
            // If a higher key was written during the sync, the window needs another sync.
            if let Some(window) = self.lock().by_id.get_mut(&id)
                && window.unsynced.as_ref() == Some(&last_key)
            {
                window.unsynced = None;
            }
        }
        Ok(())
    }

    /// Recovers windows that were set aside, closes unused windows, removes an expired window, and shrinks the history
    /// if it is too large or the disk is full. Returns the size of the history, or an error if the disk has too little
    /// free space.
    pub(super) fn tidy(&self, now_ms: u64) -> Result<HistorySize, DbError> {
        self.tidy_beside(0, now_ms)
    }

    /// Tidies a store that shares its quota with others, which have `other_bytes` and come first.
    pub(super) fn tidy_beside(&self, other_bytes: u64, now_ms: u64) -> Result<HistorySize, DbError> {
        let has_recoverable_windows = !self.lock_listed()?.recoverable.is_empty();
        let disk_space = self.disk_space();
        if has_recoverable_windows && disk_space.as_ref().is_ok_and(DiskSpace::is_enough) {
            self.recover_windows();
        }

        let mut windows = self.lock();
        self.measure_and_close_idle_windows(&mut windows);

        let disk_bytes = disk_space.as_ref().ok().map(|space| space.disk_bytes);
        let target_bytes = self.target_bytes(disk_bytes).saturating_sub(other_bytes);
        let is_disk_full = disk_space.as_ref().is_ok_and(|space| !space.is_enough());
        // On a full disk, the history gives up space until it is down to a quarter of its target size.
        let must_give_up_space = is_disk_full && windows.bytes() > target_bytes / 4;

        // Only one window expires per call, so that a clock that is wrong for a moment does little harm.
        let expired = windows.first_expired_window(now_ms, &self.keep, |id, window| self.last_record_ms(id, window));
        if let Some(id) = expired {
            self.remove_window(&mut windows, id);
        }

        if must_give_up_space {
            // Space is given up in small steps, one for each call.
            let has_expiry_freed_enough = expired.is_some() && windows.bytes() <= target_bytes;
            if !has_expiry_freed_enough {
                self.free_some_space(&mut windows);
            }
        } else {
            self.shrink_to(&mut windows, target_bytes);
        }

        let size = HistorySize {
            bytes: windows.bytes(),
            trimmed_until_ms: windows.trimmed_until_ms,
        };
        drop(windows);
        match disk_space {
            Ok(disk_space) if !disk_space.is_enough() => Err(DbError::Refused(format!(
                "only {} MiB of disk space are free, and these are reserved for elections and the catalog; free some \
                    space",
                disk_space.free_bytes / (1024 * 1024)
            ))),
            Ok(_) => Ok(size),
            Err(error) => Err(DbError::Refused(error.to_string())),
        }
    }

    /// Returns the size to which the history is trimmed: the configured maximum or half of the disk, whichever is less,
    /// minus room for the records that are written until the next call of `tidy`.
    fn target_bytes(&self, disk_bytes: Option<u64>) -> u64 {
        let limit = match disk_bytes {
            Some(disk_bytes) => self.keep.bytes_max.min(disk_bytes / 2),
            None => self.keep.bytes_max,
        };
        limit.saturating_sub(2 * self.keep.window_bytes_max())
    }

    /// Deletes windows until the history fits into `target_bytes`, or nothing more can be deleted.
    fn shrink_to(&self, windows: &mut WindowIndex, target_bytes: u64) {
        while windows.bytes() > target_bytes {
            let has_freed = self.free_some_space(windows);
            if !has_freed {
                break;
            }
        }
    }

    /// Updates the sizes of the windows, and closes those that were not used for more than `IDLE_TURNS` calls.
    fn measure_and_close_idle_windows(&self, windows: &mut WindowIndex) {
        windows.turn += 1;
        let turn = windows.turn;
        for (id, window) in &mut windows.by_id {
            if window.db.is_some() || window.bytes == 0 {
                window.bytes = disk_usage(&self.window_path(*id));
            }
            if turn.saturating_sub(window.used) > IDLE_TURNS {
                close_if_idle(window);
            }
        }
    }

    /// Deletes all damaged windows, or else one intact window. Returns false if there is nothing to delete.
    fn free_some_space(&self, windows: &mut WindowIndex) -> bool {
        if windows.damaged_bytes > 0 {
            self.prune_damaged_windows(windows, 0);
            return true;
        }
        let Some(id) = windows.find_window_to_remove() else {
            return false;
        };
        let last_ms = windows
            .by_id
            .get(&id)
            .and_then(|window| self.last_record_ms(id, window));
        windows.trimmed_until_ms = windows.trimmed_until_ms.max(last_ms.unwrap_or(0));
        self.remove_window(windows, id);
        true
    }

    /// Closes all windows that are not being read.
    pub(super) fn close(&self) {
        if let Err(error) = self.sync() {
            tracing::debug!(%error, "Cannot sync the history to disk; its latest part may be lost");
        }
        for window in self.lock().by_id.values_mut() {
            close_if_idle(window);
        }
    }

    fn lock(&self) -> MutexGuard<'_, WindowIndex> {
        sys::lock(&self.windows)
    }

    /// Returns the windows, after listing the folder once.
    fn lock_listed(&self) -> Result<MutexGuard<'_, WindowIndex>, DbError> {
        let mut windows = self.lock();
        if !windows.is_listed {
            self.list_windows(&mut windows)
                .map_err(|error| DbError::Refused(error.to_string()))?;
            windows.is_listed = true;
        }
        Ok(windows)
    }

    fn list_windows(&self, windows: &mut WindowIndex) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.folder)?;
        for entry in fs::read_dir(&self.folder)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if let Some(id) = parse_folder_name(&name) {
                windows.by_id.entry(id).or_default().bytes = disk_usage(&entry.path());
            } else if name.starts_with(REMOVED) {
                // An earlier deletion was interrupted.
                let _ = fs::remove_dir_all(entry.path());
            } else {
                self.note_if_recoverable(windows, &name);
            }
        }
        self.prune_damaged_windows(windows, HISTORY_DAMAGED_MAX);
        Ok(())
    }

    fn window_path(&self, id: WindowId) -> PathBuf {
        self.folder.join(folder_name(id))
    }

    /// Returns the database of a window, and opens it if necessary. After `Damaged`, the window no longer exists.
    fn open_window(&self, windows: &mut WindowIndex, id: WindowId) -> Result<Arc<Db>, DbError> {
        let turn = windows.turn;
        let Some(window) = windows.by_id.get_mut(&id).filter(|window| !window.is_lost) else {
            return Err(DbError::Damaged("it no longer exists".to_owned()));
        };
        window.used = turn;
        if let Some(db) = &window.db {
            return Ok(Arc::clone(db));
        }

        windows.close_least_recently_used();
        let path = self.window_path(id);
        match Db::open(&path) {
            Ok(db) => {
                self.detect_missing_records(id, &db);
                let db = Arc::new(db);
                if let Some(window) = windows.by_id.get_mut(&id) {
                    window.db = Some(Arc::clone(&db));
                }
                Ok(db)
            }
            Err(DbError::Damaged(why)) => {
                self.move_window_aside(windows, id);
                self.record_loss(format!("{}: {why}", describe_window(id)));
                Err(DbError::Damaged(why))
            }
            Err(error) => Err(error),
        }
    }

    fn remove_window(&self, windows: &mut WindowIndex, id: WindowId) {
        windows.by_id.remove(&id);
        let path = self.window_path(id);
        let removed = self.folder.join(format!("{REMOVED}{}", folder_name(id)));
        // The folder is renamed first, because a partly deleted one would look damaged.
        let _ = fs::rename(&path, &removed).and_then(|()| fs::remove_dir_all(removed));
    }

    fn disk_space(&self) -> io::Result<DiskSpace> {
        let disk = rustix::fs::statvfs(&self.folder)?;
        Ok(DiskSpace {
            free_bytes: disk.f_bavail * disk.f_frsize,
            disk_bytes: disk.f_blocks * disk.f_frsize,
        })
    }
}

/// The free space and the size of the disk.
struct DiskSpace {
    free_bytes: u64,
    disk_bytes: u64,
}

impl DiskSpace {
    fn is_enough(&self) -> bool {
        self.free_bytes >= (self.disk_bytes / ROOM_PART).clamp(ROOM_BYTES_MIN, ROOM_BYTES_MAX)
    }
}

/// Returns the disk usage of a folder.
fn disk_usage(folder: &Path) -> u64 {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let bytes = entries.map(|entry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => disk_usage(&entry.path()),
        Ok(metadata) => metadata.blocks() * 512,
        Err(_) => 0,
    });
    bytes.sum()
}
