//! The stores that this peer has inherited, each in a folder of its own. All functions block.
//!
//! They have the retention of this peer, and what its own store leaves of the quota.

use std::collections::BTreeMap;
use std::fs;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use evenkeel_core::sys::{self, DurableFile};
use serde::{Deserialize, Serialize};

use super::directory::{InheritedStore, STORES_MAX, StoreName};
use super::heir::RawRecords;
use crate::history::db::DbError;
use crate::history::metrics::HistoryCounters;
use crate::history::query::HistoryFilter;
use crate::history::reader;
use crate::history::series::{RecordSeries, Retention, SampleInterval};
use crate::history::store::{HistoryRecord, HistoryStore, key, read_key};

/// Name of the folder with all inherited stores, inside that of the history.
const FOLDER: &str = "inherited";
/// Name of the file with the [`StoreNote`], in the folder of each.
const NOTE_FILE: &str = "store.json";
/// Interval at which expired records are removed, and unused windows closed.
const TIDY_INTERVAL: Duration = Duration::from_secs(10);
/// Time without new records after which the peer of a store counts as gone, in milliseconds.
const ENDED_AFTER_MS: u64 = 300_000;

/// The saved facts about the records in an inherited store.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub(super) struct StoreNote {
    #[serde(flatten)]
    pub(super) store: InheritedStore,
    /// True if its last samples are merged into the longer intervals, which its peer did not live to do.
    pub(super) is_rolled_up: bool,
}

impl StoreNote {
    pub(super) fn write(&self, history_folder: &Path) -> Result<(), DbError> {
        let folder = store_folder(history_folder, &self.store.name);
        fs::create_dir_all(&folder).map_err(|error| DbError::Refused(error.to_string()))?;
        let written = note_file(&folder).replace(&serde_json::to_vec(self).unwrap_or_default());
        written.map_err(|error| DbError::Refused(error.to_string()))
    }
}

/// Returns the folder of an inherited store.
pub(super) fn store_folder(history_folder: &Path, name: &StoreName) -> PathBuf {
    history_folder
        .join(FOLDER)
        .join(format!("{}-{}", name.peer, name.since_ms))
}

fn note_file(folder: &Path) -> DurableFile {
    DurableFile::new(folder, NOTE_FILE, 1_024)
}

#[derive(Clone, Debug)]
struct OpenStore {
    note: StoreNote,
    records: Arc<HistoryStore>,
}

#[derive(Debug, Default)]
struct StoreList {
    is_read: bool,
    by_name: BTreeMap<StoreName, OpenStore>,
    tidies_at: Option<Instant>,
}

/// All inherited stores of a peer.
#[derive(Debug)]
pub(in crate::history) struct InheritedStores {
    history_folder: PathBuf,
    keep: Retention,
    stores: Mutex<StoreList>,
}

impl InheritedStores {
    pub(super) fn new(history_folder: &Path, keep: Retention) -> Self {
        Self {
            history_folder: history_folder.to_owned(),
            keep,
            stores: Mutex::default(),
        }
    }

    /// Returns the list, after reading the folder once.
    fn lock(&self) -> MutexGuard<'_, StoreList> {
        let mut stores = sys::lock(&self.stores);
        if !stores.is_read {
            stores.is_read = true;
            let entries = fs::read_dir(self.history_folder.join(FOLDER))
                .into_iter()
                .flatten()
                .flatten();
            for note in entries.filter_map(|entry| read_note(&entry.path())) {
                stores.by_name.insert(note.store.name.clone(), self.open(note));
            }
        }
        stores
    }

    fn open(&self, note: StoreNote) -> OpenStore {
        let folder = store_folder(&self.history_folder, &note.store.name);
        OpenStore {
            note,
            records: Arc::new(HistoryStore::new(&folder, self.keep)),
        }
    }

    pub(super) fn list(&self) -> Vec<InheritedStore> {
        self.lock()
            .by_name
            .values()
            .map(|open| open.note.store.clone())
            .collect()
    }

    pub(in crate::history) fn find(&self, name: &StoreName) -> Result<Arc<HistoryStore>, DbError> {
        let records = self.lock().by_name.get(name).map(|open| Arc::clone(&open.records));
        records.ok_or_else(|| DbError::Refused(format!("this peer has no samples of {}", name.peer)))
    }

    fn find_or_create(&self, name: &StoreName) -> Result<OpenStore, DbError> {
        let mut stores = self.lock();
        if let Some(open) = stores.by_name.get(name) {
            return Ok(open.clone());
        }
        if stores.by_name.len() >= STORES_MAX {
            return Err(DbError::Refused(format!(
                "it has the samples of {STORES_MAX} peers already"
            )));
        }

        let note = StoreNote {
            store: InheritedStore::new(name.clone(), 0),
            is_rolled_up: false,
        };
        note.write(&self.history_folder)?;
        Ok(stores.by_name.entry(name.clone()).or_insert(self.open(note)).clone())
    }

    /// Returns the key from which on the records of a series have to be fetched.
    pub(super) fn first_missing_key(&self, name: &StoreName, series: RecordSeries) -> Result<Vec<u8>, DbError> {
        let OpenStore { note, records } = self.find_or_create(name)?;
        let Some(last) = records.last_key(series, u64::MAX)? else {
            return Ok(Vec::new());
        };
        match read_key(&last) {
            // The peer has come back, and has the whole of the interval that was completed here.
            Some((at_ms, _)) if note.is_rolled_up => Ok(key(at_ms, &[])),
            _ => Ok([last, vec![0]].concat()),
        }
    }

    /// Stores records of a series, so that they survive a crash of the machine.
    pub(super) fn add(
        &self,
        name: &StoreName,
        series: RecordSeries,
        raw: RawRecords,
        own: &HistoryCounters,
    ) -> Result<(), DbError> {
        let to_record = |(key, value): (Vec<u8>, Vec<u8>)| {
            let (at_ms, name) = read_key(&key)?;
            Some(HistoryRecord {
                series,
                at_ms,
                name: name.to_vec(),
                value,
            })
        };
        let records: Vec<HistoryRecord> = raw.into_iter().filter_map(to_record).collect();

        let store = self.find(name)?;
        // This fails on a full disk, and measures the windows so that none grows too large.
        self.trim(name, own.bytes.load(Relaxed), sys::wall_now_ms())?;
        store.put(&records.iter().collect::<Vec<_>>())?;
        store.sync()
    }

    /// Records up to which time a store is complete. Returns true if it never was before.
    pub(super) fn confirm(&self, store: &InheritedStore) -> Result<bool, DbError> {
        let was_incomplete = self.find_or_create(&store.name)?.note.store.until_ms == 0;
        self.update_note(&store.name, |note| {
            note.store.until_ms = store.until_ms;
            note.store.trimmed_until_ms = note.store.trimmed_until_ms.max(store.trimmed_until_ms);
            note.is_rolled_up = false;
        })?;
        Ok(was_incomplete)
    }

    /// Changes the note of a store, and writes it if that has an effect.
    fn update_note(&self, name: &StoreName, change: impl FnOnce(&mut StoreNote)) -> Result<(), DbError> {
        let mut stores = self.lock();
        let Some(open) = stores.by_name.get_mut(name) else {
            return Ok(());
        };
        let mut note = open.note.clone();
        change(&mut note);
        if note != open.note {
            note.write(&self.history_folder)?;
            open.note = note;
        }
        Ok(())
    }

    /// Tidies a store, and notes what it has lost for lack of space. Returns its size.
    fn trim(&self, name: &StoreName, other_bytes: u64, now_ms: u64) -> Result<u64, DbError> {
        let size = self.find(name)?.tidy_beside(other_bytes, now_ms)?;
        self.update_note(name, |note| {
            note.store.trimmed_until_ms = note.store.trimmed_until_ms.max(size.trimmed_until_ms);
        })?;
        Ok(size.bytes)
    }

    /// Removes what has expired or exceeds the quota, beginning with the oldest stores. `own` has the size of the own
    /// store.
    pub(in crate::history) fn tidy_if_due(&self, own: &HistoryCounters, now: Instant) {
        let mut stores = self.lock();
        if stores.tidies_at.is_some_and(|at| now < at) {
            return;
        }
        stores.tidies_at = Some(now + TIDY_INTERVAL);
        let mut newest_first: Vec<OpenStore> = stores.by_name.values().cloned().collect();
        drop(stores);
        newest_first.sort_by_key(|open| std::cmp::Reverse(open.note.store.until_ms));

        let mut bytes = own.bytes.load(Relaxed);
        for open in newest_first {
            match self.tidy_store(open, bytes, sys::wall_now_ms()) {
                Ok(store_bytes) => bytes += store_bytes,
                // The own store is on the same disk, and reports its failure.
                Err(error) => tracing::debug!(%error, "Cannot tidy the samples of a retired peer"),
            }
        }
    }

    /// Returns the size of the store afterwards.
    fn tidy_store(
        &self,
        OpenStore { note, records }: OpenStore,
        other_bytes: u64,
        now_ms: u64,
    ) -> Result<u64, DbError> {
        let InheritedStore { name, until_ms, .. } = note.store.clone();
        let age_ms = now_ms.saturating_sub(until_ms);
        if until_ms > 0 && age_ms > ENDED_AFTER_MS && !note.is_rolled_up {
            roll_up_rest(&records)?;
            self.update_note(&name, |note| note.is_rolled_up = true)?;
        }
        for lost in records.take_losses() {
            tracing::warn!(peer = %name.peer, lost, "Some samples of a retired peer are damaged");
        }

        let bytes = self.trim(&name, other_bytes, now_ms)?;
        // Windows expire one at a time, so that a wrong clock does little harm. The folder goes after the last one.
        if bytes == 0 && until_ms > 0 && age_ms > self.keep.longest_ms() {
            self.lock().by_name.remove(&name);
            let _ = fs::remove_dir_all(store_folder(&self.history_folder, &name));
        }
        Ok(bytes)
    }

    /// Closes all windows that are not being read.
    pub(in crate::history) fn close(&self) {
        for open in sys::lock(&self.stores).by_name.values() {
            open.records.close();
        }
    }
}

fn read_note(folder: &Path) -> Option<StoreNote> {
    serde_json::from_slice(&note_file(folder).read().ok()??).ok()
}

/// Merges the last samples of a store into the longer intervals. Otherwise they would expire after a day.
pub(super) fn roll_up_rest(store: &HistoryStore) -> Result<(), DbError> {
    for interval in [SampleInterval::FiveMinutes, SampleInterval::Hour] {
        let last_key = store.last_key(RecordSeries::Samples(interval), u64::MAX)?;
        let last_ms = last_key.as_deref().and_then(read_key).map(|(at_ms, _)| at_ms);
        let from_ms = last_ms
            .zip(interval.interval_ms())
            .map_or(0, |(at_ms, length)| at_ms + length);

        let mut samples = Vec::new();
        reader::compute_samples(
            store,
            &HistoryFilter::default(),
            interval,
            from_ms..u64::MAX,
            &mut |sample| {
                samples.push(sample);
                ControlFlow::Continue(())
            },
        )?;
        for of_one_time in samples.chunk_by(|a, b| a.at_ms == b.at_ms) {
            let records = HistoryRecord::of_samples(interval, of_one_time);
            store.put(&records.iter().collect::<Vec<_>>())?;
        }
    }
    store.sync()
}
