//! Recovery of windows that were set aside only because of an unfinished snapshot. Their records are intact.
//!
//! The records are copied, because other windows may cover the same time by now, or have the same name.

use std::fs;
use std::ops::ControlFlow;
use std::path::PathBuf;

use super::repair::DAMAGED;
use super::windows::{WindowId, WindowIndex, folder_name, parse_folder_name};
use super::{HistoryRecord, HistoryStore, read_key};
use crate::history::db::{Db, DbError, unfinished_snapshots};

/// Prefix of the folders of windows whose records have yet to be copied back.
const RECOVERABLE: &str = "recoverable-";

impl HistoryStore {
    /// Adds the folder with this name to the windows to recover, if it is one of them.
    pub(super) fn note_if_recoverable(&self, windows: &mut WindowIndex, name: &str) {
        if let Some(id) = name.strip_prefix(RECOVERABLE).and_then(parse_folder_name) {
            windows.recoverable.insert(id);
            return;
        }

        let Some(id) = name.strip_prefix(DAMAGED).and_then(parse_folder_name) else {
            return;
        };
        let path = self.folder.join(name);
        // Opening the window removes the unfinished snapshot, so only the new name outlasts an interrupted copy.
        if !unfinished_snapshots(&path).is_empty() && fs::rename(path, self.recoverable_path(id)).is_ok() {
            windows.recoverable.insert(id);
        }
    }

    /// Copies the records of all recoverable windows back, and deletes their folders. After an error of the system, a
    /// window stays for the next call.
    pub(super) fn recover_windows(&self) {
        let ids = self.lock().recoverable.clone();
        for id in ids {
            let path = self.recoverable_path(id);
            let _ = match self.copy_back(id) {
                Ok(()) => fs::remove_dir_all(path),
                Err(DbError::Damaged(_)) => fs::rename(path, self.folder.join(format!("{DAMAGED}{}", folder_name(id)))),
                Err(DbError::Refused(why)) => {
                    tracing::debug!(why, "Cannot recover a part of the history yet");
                    continue;
                }
            };
            self.lock().recoverable.remove(&id);
        }
    }

    fn copy_back(&self, id: WindowId) -> Result<(), DbError> {
        let (series, _) = id;
        let mut records = Vec::new();
        let above_all_keys = [0xff; 9];
        Db::open(&self.recoverable_path(id))?.scan(&[], &above_all_keys, &mut |key, value| {
            if let Some((at_ms, name)) = read_key(key) {
                records.push(HistoryRecord {
                    series,
                    at_ms,
                    name: name.to_vec(),
                    value: value.to_vec(),
                });
            }
            ControlFlow::Continue(())
        })?;

        self.put(&records.iter().collect::<Vec<_>>())?;
        self.sync()
    }

    fn recoverable_path(&self, id: WindowId) -> PathBuf {
        self.folder.join(format!("{RECOVERABLE}{}", folder_name(id)))
    }
}
