//! A sorted key-value database in a folder of its own. This is the only file that calls sled.
//!
//! Precautions for sled 0.34:
//!
//! - It may panic when it reads data that it did not write. Every call catches panics, and treats a panic as damage.
//! - Its background thread, which cleans up and syncs, ends for good after a disk error, and nothing is written any
//!   more. Only a flush reports that. After such an error the caller has to drop the database and open it again.
//! - It writes a snapshot whenever it opens a database. If a kill or a full disk interrupts that, it takes the unfinished
//!   file for its newest snapshot, and reports damage.
//! - A flush survives the end of the process, but not a crash of the machine. [`Db::sync`] survives both.
//! - Its default cache is a gigabyte. It evicts nothing before some 16,000 pages were read, whatever its size, so only
//!   closing a database reliably frees the records that a query has read.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::ops::ControlFlow;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

/// The size of the page cache of one database.
const CACHE_BYTES: u64 = 8 * 1024 * 1024;
/// The memory of the page table that sled allocates for each open database, however small it is.
pub(super) const PAGE_TABLE_BYTES: u64 = 6 * 1024 * 1024;
/// The interval at which sled's background thread cleans up.
const CLEAN_EVERY_MS: u64 = 5_000;
/// The file that holds the records.
const FILE: &str = "db";

/// A callback for each key and its value. It decides whether the scan continues.
pub(super) type RecordVisitor<'s> = &'s mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>;

/// The reason why an operation on a database failed.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub(super) enum DbError {
    /// The system rejected the operation, because the disk is full or read-only, for example. A later attempt may
    /// succeed.
    #[error("{0}")]
    Refused(String),
    /// The data on disk is damaged.
    #[error("{0}")]
    Damaged(String),
}

/// An open database.
#[derive(Debug)]
pub(super) struct Db {
    /// The database; `None` only while this value is dropped.
    sled: Option<sled::Db>,
    folder: PathBuf,
}

impl Db {
    /// Opens the database in a folder, and creates it if it does not exist.
    pub(super) fn open(folder: &Path) -> Result<Self, DbError> {
        // The previous snapshot and the log still have all records.
        for path in unfinished_snapshots(folder) {
            fs::remove_file(path).map_err(|error| DbError::Refused(error.to_string()))?;
        }

        let config = sled::Config::new()
            .path(folder)
            .cache_capacity(CACHE_BYTES)
            .flush_every_ms(Some(CLEAN_EVERY_MS));
        let sled = catch_damage(|| config.open())?;
        Ok(Self {
            sled: Some(sled),
            folder: folder.to_path_buf(),
        })
    }

    /// Stores a value, and replaces the previous one of the key.
    pub(super) fn put(&self, key: &[u8], value: &[u8]) -> Result<(), DbError> {
        self.run(|sled| sled.insert(key, value).map(|_| ()))
    }

    /// Flushes all writes, so that they survive the end of the process, even by a crash.
    pub(super) fn flush(&self) -> Result<(), DbError> {
        self.run(|sled| sled.flush().map(|_| ()))
    }

    /// Syncs all writes to disk, so that they survive a crash of the machine.
    pub(super) fn sync(&self) -> Result<(), DbError> {
        self.flush()?;
        let synced = File::open(self.folder.join(FILE)).and_then(|file| file.sync_data());
        synced.map_err(|error| DbError::Refused(error.to_string()))
    }

    /// Calls `take` for each key from `from` (inclusive) to `until` (exclusive) in ascending order, until it breaks.
    pub(super) fn scan(&self, from: &[u8], until: &[u8], take: RecordVisitor<'_>) -> Result<(), DbError> {
        if from >= until {
            return Ok(());
        }
        self.run(|sled| {
            for record in sled.range(from..until) {
                let (key, value) = record?;
                if take(&key, &value).is_break() {
                    break;
                }
            }
            Ok(())
        })
    }

    /// Calls `take` for every key in descending order, until it breaks.
    pub(super) fn scan_backwards(&self, take: RecordVisitor<'_>) -> Result<(), DbError> {
        self.run(|sled| {
            for record in sled.iter().rev() {
                let (key, value) = record?;
                if take(&key, &value).is_break() {
                    break;
                }
            }
            Ok(())
        })
    }

    fn run<T>(&self, act: impl FnOnce(&sled::Db) -> sled::Result<T>) -> Result<T, DbError> {
        let Some(sled) = &self.sled else {
            return Err(DbError::Refused(
                "the history is closed, because the peer is shutting down".to_owned(),
            ));
        };
        catch_damage(|| act(sled))
    }
}

impl Drop for Db {
    fn drop(&mut self) {
        let sled = self.sled.take();
        // Write errors were already reported by the last flush.
        let _ = catch_unwind(AssertUnwindSafe(move || drop(sled)));
    }
}

/// Makes sled allocate its 20 MB of histograms now, which it never uses. Call this before the process frees much
/// memory: new pages stay untouched and cost nothing, but the allocator has to fill reused pages with zeros.
pub fn allocate_database_statics() {
    // With the feature `no_metrics`, this creates the histograms and prints nothing.
    drop(sled::Config::new().print_profile_on_drop(true));
}

/// Returns the snapshots in the folder of a database that sled began to write, such as `snap.00000000000A1B2C.generating`.
pub(super) fn unfinished_snapshots(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let is_unfinished = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "generating");
    entries.map(|entry| entry.path()).filter(is_unfinished).collect()
}

fn catch_damage<T>(act: impl FnOnce() -> sled::Result<T>) -> Result<T, DbError> {
    match catch_unwind(AssertUnwindSafe(act)) {
        Ok(Ok(done)) => Ok(done),
        Ok(Err(error)) => Err(error.into()),
        Err(_) => Err(DbError::Damaged("the files cannot be read".to_owned())),
    }
}

impl From<sled::Error> for DbError {
    fn from(error: sled::Error) -> Self {
        match error {
            sled::Error::Io(error) => match error.kind() {
                ErrorKind::UnexpectedEof | ErrorKind::InvalidData => Self::Damaged(error.to_string()),
                _ => Self::Refused(error.to_string()),
            },
            // A background thread of sled ended, which does not mean that the data is damaged.
            sled::Error::ReportableBug(why) => Self::Refused(why),
            sled::Error::Corruption { .. } => Self::Damaged("checksum error".to_owned()),
            error => Self::Damaged(error.to_string()),
        }
    }
}
