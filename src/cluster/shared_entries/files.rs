//! The files of the shared entries: one for each entry, as JSON, which only the peer's user can read.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use evenkeel_core::sys::{DataFolder, DurableError, DurableFile, WRITE_AGAIN_AFTER, write_in_turn};
use tokio::time::sleep;
use zeroize::Zeroizing;

use super::entry::{EntryScope, SharedEntry, VALUE_BYTES_MAX};
use super::table::EntryTable;
use super::{SharedEntries, read_clocks};
use crate::supervise::next_change;

/// Name of the folder, inside the peer's data folder.
const FOLDER: &str = "secrets";
const EXTENSION: &str = ".json";
/// Maximum size of a file. JSON escapes line breaks and quotes.
const FILE_BYTES_MAX: usize = 3 * VALUE_BYTES_MAX;
/// Time after the start in which no saved entry expires, because the clock may not be set yet.
const KEPT_AFTER_START: Duration = Duration::from_secs(600);

/// The entries that a peer has saved.
#[derive(Clone, Debug, Default)]
pub struct SavedEntries {
    pub(super) table: Arc<EntryTable>,
    /// The data folder; `None`: nothing is saved.
    pub(super) folder: Option<DataFolder>,
    /// The files that could not be read, or their folder.
    pub(super) unreadable: Vec<PathBuf>,
}

impl SavedEntries {
    /// Returns true if no entry was saved.
    pub fn is_empty(&self) -> bool {
        self.unreadable.is_empty() && !self.table.has_saved_entries()
    }
}

/// Reads the entries that this peer has saved, with blocking I/O. Unreadable files are skipped and listed in the
/// result; the exchange with other peers supplies their entries later.
pub fn load_entries(data_folder: &DataFolder) -> SavedEntries {
    if data_folder.is_none() {
        return SavedEntries::default();
    }

    let folder = data_folder.path().join(FOLDER);
    let mut unreadable = Vec::new();
    // A missing folder only means that nothing was saved yet.
    let is_folder_unreadable = fs::read_dir(&folder).is_err_and(|error| error.kind() != ErrorKind::NotFound);
    if is_folder_unreadable {
        unreadable.push(folder.clone());
    }

    let mut entries = Vec::new();
    for name in saved_names(&folder) {
        let entry_file = file(&folder, &name);
        if let Some(entry) = read_entry(&entry_file) {
            let time_left_min = KEPT_AFTER_START;
            entries.push((name, entry, time_left_min));
        } else {
            tracing::warn!(file = %entry_file.path().display(), "Cannot read a shared secret");
            unreadable.push(entry_file.path().to_owned());
        }
    }

    // `merged` returns `None` if it adds no entry to the empty table.
    let table = EntryTable::default().merged(entries, read_clocks()).unwrap_or_default();
    SavedEntries {
        table: Arc::new(table),
        folder: Some(data_folder.clone()),
        unreadable,
    }
}

/// Returns the entry in a file; `None` if the file is missing, unreadable or invalid.
fn read_entry(file: &DurableFile) -> Option<SharedEntry> {
    let bytes = file.read().ok().flatten().map(Zeroizing::new)?;
    // Discard the parser's error, because it could quote the secret.
    serde_json::from_slice(&bytes).ok()
}

impl SharedEntries {
    /// Writes the entries that changed since the last save to disk. Concurrent calls take turns, and each saves the
    /// table as it is when its turn comes.
    pub async fn save(&self) -> Result<(), String> {
        let Some(folder) = self.folder.clone() else {
            return Ok(());
        };

        let shared_entries = self.clone();
        let write_current = move |saved: &mut Arc<EntryTable>| -> Result<(), DurableError> {
            let table = shared_entries.table();
            write(&folder, saved, &table)?;
            *saved = table;
            Ok(())
        };
        let result = write_in_turn(&self.saved, write_current).await;

        // Warn only about the first of consecutive failures.
        let previous_error = self.disk_error.send_replace(result.clone().err());
        if previous_error.is_none()
            && let Err(error) = &result
        {
            tracing::warn!(
                error,
                "Cannot save users and certificates. After a restart, this peer needs another one."
            );
        }
        result
    }

    /// Returns the reason why some entries are not saved.
    pub fn disk_error(&self) -> Option<String> {
        self.disk_error.borrow().clone()
    }

    pub(super) async fn keep_saving(self) {
        let mut tables = self.subscribe();
        loop {
            if self.save().await.is_ok() {
                next_change(&mut tables).await;
            } else {
                sleep(WRITE_AGAIN_AFTER).await;
            }
        }
    }
}

/// Writes the entries that differ from those in `saved`, and deletes those that have ended. Blocks.
fn write(folder: &DataFolder, saved: &EntryTable, table: &EntryTable) -> Result<(), DurableError> {
    for (name, _) in saved.with_prefix("").filter(|(name, _)| table.get(name).is_none()) {
        // A file that stays is deleted after the next start.
        let _ = fs::remove_file(file(&folder.path().join(FOLDER), name).path());
    }

    let mut files = Vec::new();
    for (name, secret) in table.with_prefix("") {
        if secret.scope != EntryScope::Memory && saved.get(name) != Some(secret) {
            files.push((file(&folder.create_subfolder(FOLDER), name), encode(secret)));
        }
    }
    DurableFile::replace_all(&files)
}

/// Returns the content of a file. It lacks a withheld value, which an earlier release would take for a removal.
fn encode(secret: &SharedEntry) -> Zeroizing<Vec<u8>> {
    let text = Zeroizing::new(serde_json::to_string(secret).unwrap_or_default());
    let values_to_remove = usize::from(secret.withheld.is_some());
    Zeroizing::new(text.replacen(r#""value":"","#, "", values_to_remove).into_bytes())
}

fn saved_names(folder: &Path) -> impl Iterator<Item = String> + use<> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries.filter_map(|entry| Some(entry.file_name().to_str()?.strip_suffix(EXTENSION)?.to_owned()))
}

fn file(folder: &Path, name: &str) -> DurableFile {
    DurableFile::new(folder, &format!("{name}{EXTENSION}"), FILE_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_slice, from_value, json};

    use super::*;

    #[test]
    fn only_the_file_of_a_withheld_value_lacks_the_key_that_earlier_releases_need() {
        let entry = |value: &str| json!({"version": 1, "expires_ms": 2, "scope": "saved", "value": value});
        for (value, saved) in [("hash", Value::Null), ("", json!(""))] {
            let secret = from_value::<SharedEntry>(entry(value)).unwrap().withhold();
            assert_eq!(from_slice::<Value>(&encode(&secret)).unwrap()["value"], saved);
            assert_eq!(from_slice::<SharedEntry>(&encode(&secret)).unwrap(), secret);
        }
    }
}
