//! Recovery of damaged windows: they are moved aside, and their readable records are copied.

use std::fs;
use std::io::Write;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use evenkeel_core::model::bounds::HISTORY_DAMAGED_MAX;
use evenkeel_core::report::format_count;
use evenkeel_core::sys::{self, ReplaceOptions};

use super::windows::{Window, WindowId, WindowIndex, describe_window, folder_name, format_time};
use super::{HistoryStore, disk_usage, read_key};
use crate::history::db::{Db, DbError, RecordVisitor};

/// Prefix of the folders of damaged windows.
pub(super) const DAMAGED: &str = "damaged-";
/// Name of the file with the last key that is known to be synced, in the folder of each window.
const LAST_SYNCED_FILE: &str = "last";

impl HistoryStore {
    /// Handles a failed operation. After an error of the system, the database may not write any more, so it is opened
    /// again at the next use.
    pub(super) fn on_db_error(&self, id: WindowId, db: &Arc<Db>, error: &DbError) {
        match error {
            DbError::Damaged(why) => self.repair_window(id, db, why),
            DbError::Refused(_) => {
                let mut windows = self.lock();
                if let Some(window) = windows.by_id.get_mut(&id)
                    && window.db.as_ref().is_some_and(|current| Arc::ptr_eq(current, db))
                {
                    window.db = None;
                }
            }
        }
    }

    /// Moves a damaged window aside, and copies the records that can be read from either end to a new one.
    pub(super) fn repair_window(&self, id: WindowId, db: &Arc<Db>, why: &str) {
        {
            let mut windows = self.lock();
            let current = windows.by_id.get(&id).and_then(|window| window.db.as_ref());
            let is_still_in_use = current.is_some_and(|current| Arc::ptr_eq(current, db));
            if !is_still_in_use {
                // Another thread has found the damage first, and repairs the window.
                return;
            }
            self.move_window_aside(&mut windows, id);
        }

        // The lock is free during the copy, so that other threads can use the history.
        let copied = self.copy_readable_records(id, db);
        let mut windows = self.lock();
        let recovered = match copied {
            // The id is taken if the damaged window could not be moved, or a write has created a new window meanwhile.
            _ if windows.by_id.contains_key(&id) => 0,
            Ok((_, 0)) | Err(_) => {
                let _ = fs::remove_dir_all(self.window_path(id));
                0
            }
            Ok((copy, count)) => {
                let window = Window {
                    db: Some(Arc::new(copy)),
                    used: windows.turn,
                    ..Window::default()
                };
                windows.by_id.insert(id, window);
                count
            }
        };

        let records = format_count(recovered, "record");
        self.record_loss(format!("{}: {why}; recovered {records}", describe_window(id)));
    }

    /// Copies the readable records of the damaged `db` to a new database. Returns it with the number of records.
    fn copy_readable_records(&self, id: WindowId, db: &Db) -> Result<(Db, u64), DbError> {
        let copy = Db::open(&self.window_path(id))?;
        let mut count = 0;
        let mut write_error = None;
        let mut copy_record = |key: &[u8], value: &[u8]| match copy.put(key, value) {
            Ok(()) => {
                count += 1;
                ControlFlow::Continue(())
            }
            Err(error) => {
                write_error = Some(error);
                ControlFlow::Break(())
            }
        };
        scan_from_both_ends(db, &mut copy_record);

        match write_error {
            Some(error) => Err(error),
            None => copy.sync().map(|()| (copy, count)),
        }
    }

    pub(super) fn move_window_aside(&self, windows: &mut WindowIndex, id: WindowId) {
        let from = self.window_path(id);
        let to = self.folder.join(format!("{DAMAGED}{}", folder_name(id)));
        let _ = fs::remove_dir_all(&to);
        if fs::rename(from, to).is_ok() {
            windows.by_id.remove(&id);
        } else if let Some(window) = windows.by_id.get_mut(&id) {
            *window = Window {
                is_lost: true,
                ..Window::default()
            };
        }
        self.prune_damaged_windows(windows, HISTORY_DAMAGED_MAX);
    }

    /// Keeps this number of damaged windows, the newest ones, deletes the others, and updates their total size.
    pub(super) fn prune_damaged_windows(&self, windows: &mut WindowIndex, retained: usize) {
        let entries = fs::read_dir(&self.folder).into_iter().flatten().flatten();
        let damaged = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(DAMAGED));
        let mut damaged: Vec<PathBuf> = damaged.map(|entry| entry.path()).collect();
        let changed = |path: &PathBuf| fs::metadata(path).and_then(|metadata| metadata.modified()).ok();
        damaged.sort_by_cached_key(|path| std::cmp::Reverse(changed(path)));
        for path in damaged.iter().skip(retained) {
            let _ = fs::remove_dir_all(path);
        }
        windows.damaged_bytes = damaged.iter().take(retained).map(|path| disk_usage(path)).sum();
    }

    /// Stores the last key that is known to be synced.
    pub(super) fn write_last_key(&self, id: WindowId, last: &[u8]) {
        let folder = self.window_path(id);
        let path = folder.join(LAST_SYNCED_FILE);
        let temporary = folder.join(format!("{LAST_SYNCED_FILE}.new"));
        let _ = sys::replace_file(&path, &temporary, ReplaceOptions::default(), |file| {
            file.write_all(last)
        });
    }

    /// Returns the last key that is known to be synced.
    pub(super) fn read_last_key(&self, id: WindowId) -> Option<Vec<u8>> {
        fs::read(self.window_path(id).join(LAST_SYNCED_FILE)).ok()
    }

    /// Returns the time of the last record in a window.
    pub(super) fn last_record_ms(&self, id: WindowId, window: &Window) -> Option<u64> {
        let last = window.unsynced.clone().max(self.read_last_key(id))?;
        read_key(&last).map(|(at_ms, _)| at_ms)
    }

    /// Detects records that are missing at the end. A database whose file was truncated opens without an error.
    pub(super) fn detect_missing_records(&self, id: WindowId, db: &Db) {
        let Some(last) = self.read_last_key(id) else {
            return;
        };
        let mut last_key = None;
        let scanned = db.scan_backwards(&mut |key, _| {
            last_key = Some(key.to_vec());
            ControlFlow::Break(())
        });
        if scanned.is_ok() && last_key < Some(last) {
            let last_key = last_key.unwrap_or_default();
            let since = match read_key(&last_key) {
                Some((at_ms, _)) => format!("the records after {}", format_time(at_ms)),
                None => "all records".to_owned(),
            };
            self.record_loss(format!("{}: {since} are missing", describe_window(id)));
            self.write_last_key(id, &last_key);
        }
    }
}

/// Returns the time of the last synced record of all windows in a folder, without opening any.
pub(in crate::history) fn last_synced_ms(folder: &Path) -> Option<u64> {
    let windows = fs::read_dir(folder).ok()?.flatten();
    let last_key = windows
        .filter_map(|window| fs::read(window.path().join(LAST_SYNCED_FILE)).ok())
        .max()?;
    read_key(&last_key).map(|(at_ms, _)| at_ms)
}

/// Visits the records of `db` from the start up to the damage, and then from the end back to the damage.
fn scan_from_both_ends(db: &Db, visit: RecordVisitor<'_>) {
    let mut last_visited = None;
    let above_all_keys = [0xff; 9];
    let forward = db.scan(&[], &above_all_keys, &mut |key, value| {
        last_visited = Some(key.to_vec());
        visit(key, value)
    });
    if forward.is_err() {
        // The records behind the damage can only be reached from the other end.
        let _ = db.scan_backwards(&mut |key, value| {
            if last_visited.as_deref().is_some_and(|last_visited| key <= last_visited) {
                ControlFlow::Break(())
            } else {
                visit(key, value)
            }
        });
    }
}
