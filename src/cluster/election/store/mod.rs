//! The files of an elector: its ballot, and the values that the ballot names, each in a file that is named after its
//! hash. `origin.rs` has the files by which a peer notices a copied data folder.
//!
//! Every call blocks while the disk is busy, so none is made on a thread that runs timers.

mod origin;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};

use evenkeel_core::model::bounds::VALUE_BYTES_MAX;
use evenkeel_core::model::{EntryHeader, MinElectionTimeout, ValueHash};
use evenkeel_core::sys::{self, DurableError, DurableFile};

use crate::election::ballot::{BALLOT_FILE_BYTES_MAX, Ballot};
use crate::election::completed_writes::ClusterValue;
use crate::election::folder_origin::FolderOrigin;

pub(super) use self::origin::RememberedMarks;

const BALLOT: &str = "ballot";
/// Name for a ballot that could not be read. Only the last one is kept.
const DAMAGED: &str = "ballot.damaged";
const VALUE: &str = "value-";
/// Name of an empty file that exists from the first start with a folder until the first link to another peer.
const UNLINKED: &str = "unlinked";
/// Maximum number of values in memory: the accepted one, the committed one, and a new one.
const CACHED_MAX: usize = 3;

/// The files of an elector, in a folder of their own.
#[derive(Debug)]
pub struct ElectionStore {
    folder: PathBuf,
    ballot: DurableFile,
    /// The reason why nothing may be written; `None` if writing is allowed.
    sealed: Option<Arc<str>>,
    cached: Mutex<Vec<(ValueHash, Arc<ClusterValue>)>>,
    /// Values that existed when the elector started and found damage. They may be all that is left of a cluster.
    protected_values: Mutex<BTreeSet<ValueHash>>,
    /// Values that were written but that no ballot names yet: [`ElectionStore::keep`] does not remove them. The lock is
    /// held while the file of a value is written or removed.
    pins: Mutex<BTreeMap<ValueHash, Weak<()>>>,
    /// The values of a peer without a data folder, which has no ballot to read either.
    in_memory: Option<Mutex<BTreeMap<ValueHash, Vec<u8>>>>,
    /// The origin to write with the first catalog of the cluster, while the ballot on disk is disowned.
    next_origin: Mutex<Option<FolderOrigin>>,
}

/// Keeps a value on disk that no ballot names yet, until all clones of the pin are dropped.
#[derive(Clone, Debug)]
pub struct ValuePin {
    _alive: Arc<()>,
}

/// The files that were found at a start.
#[derive(Debug)]
pub struct StoredState {
    /// The ballot, without anything that is damaged.
    pub ballot: Ballot,
    /// Descriptions of damaged files, for operators. It is empty if nothing is damaged or there are no files yet.
    pub damage: Vec<String>,
    /// Path of a ballot that could not be read, if there is no newer one.
    pub put_aside: Option<PathBuf>,
}

impl ElectionStore {
    /// Returns the store for this folder.
    pub fn new(folder: PathBuf) -> Self {
        let ballot = DurableFile::new(&folder, BALLOT, BALLOT_FILE_BYTES_MAX);
        Self {
            folder,
            ballot,
            sealed: None,
            cached: Mutex::default(),
            protected_values: Mutex::default(),
            pins: Mutex::default(),
            in_memory: None,
            next_origin: Mutex::default(),
        }
    }

    /// Returns a store that writes no files.
    pub fn into_memory(self) -> Self {
        Self {
            in_memory: Some(Mutex::default()),
            ..self
        }
    }

    /// Returns true if the store forgets everything with its process.
    pub fn is_in_memory(&self) -> bool {
        self.in_memory.is_some()
    }

    /// Returns the store in read-only mode, because another process may be using the folder.
    pub fn into_read_only(self, why: &str) -> Self {
        Self {
            sealed: Some(Arc::from(why)),
            ..self
        }
    }

    fn check_writable(&self) -> Result<(), String> {
        match &self.sealed {
            None => Ok(()),
            Some(why) => Err(format!(
                "the data folder could not be locked when this peer started ({why}): restart it"
            )),
        }
    }

    /// Returns the folder with the files of the elector.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Notes in an empty folder that its peer has never had a link. Without that note, it only counts as used.
    pub fn mark_if_new(&self) {
        if self.sealed.is_none() && fs::read_dir(&self.folder).is_ok_and(|mut files| files.next().is_none()) {
            let _ = DurableFile::new(&self.folder, UNLINKED, 0).replace(&[]);
        }
    }

    /// Returns true if the folder proves that its peer has never had a link to another one.
    pub fn is_unlinked(&self) -> bool {
        self.folder.join(UNLINKED).exists()
    }

    /// Removes that proof. It is gone from the disk when this returns.
    pub fn mark_as_linked(&self) -> io::Result<()> {
        if self.is_unlinked() {
            fs::remove_file(self.folder.join(UNLINKED))?;
            fs::File::open(&self.folder)?.sync_all()?;
        }
        Ok(())
    }

    /// Loads the stored state when the elector starts, and renames the ballot file if it is unreadable.
    ///
    /// If any file is damaged, all existing value files are protected from removal: a single elector then begins a new
    /// cluster, and these files are all that is left of the previous cluster.
    pub fn begin(&self) -> StoredState {
        // Hold the lock throughout. Otherwise an earlier call that still waits for the disk could rename the valid
        // ballot that a restarted elector has written since.
        let mut protected_values = sys::lock(&self.protected_values);
        let mut stored = self.load();

        self.put_damaged_ballot_aside(&mut stored);

        *protected_values = if stored.damage.is_empty() {
            BTreeSet::new()
        } else {
            self.value_files().map(|(hash, _)| hash).collect()
        };
        stored
    }

    /// Renames an unreadable ballot file to [`DAMAGED`], and records the outcome in `stored`.
    fn put_damaged_ballot_aside(&self, stored: &mut StoredState) {
        let damaged_path = self.folder.join(DAMAGED);
        let is_writable = self.sealed.is_none();
        let must_rename = is_writable && self.read_ballot().is_err();
        if must_rename && let Err(error) = fs::rename(self.ballot.path(), &damaged_path) {
            stored.damage.push(format!(
                "{}: the damaged file cannot be renamed: {error}",
                self.ballot.path().display()
            ));
        }

        // Check the files even if nothing was renamed now: a previous run may have renamed the ballot and ended before
        // it wrote a new ballot.
        let has_only_damaged_ballot = !self.ballot.path().exists() && damaged_path.exists();
        stored.put_aside = has_only_damaged_ballot.then_some(damaged_path);
        if stored.damage.is_empty()
            && let Some(damaged_path) = &stored.put_aside
        {
            stored.damage.push(format!(
                "{}: the damaged file was renamed, and no new one has been written since",
                damaged_path.display()
            ));
        }
    }

    /// Reads the ballot, and checks that the values it refers to are readable. A missing or unreadable ballot counts as
    /// lost, not as empty, because this peer may already have voted.
    pub fn load(&self) -> StoredState {
        let mut damage = Vec::new();
        let stored_ballot = match self.read_ballot() {
            Ok(ballot) => ballot,
            Err(error) => {
                damage.push(error);
                None
            }
        };
        let mut ballot = stored_ballot.unwrap_or_else(|| Ballot::lost(MinElectionTimeout::default()));

        let values: BTreeSet<ValueHash> = ballot.values().collect();
        let mut missing = BTreeSet::new();
        for value in values {
            if let Err(error) = self.read(value) {
                damage.push(error);
                missing.insert(value);
            }
        }

        if !missing.is_empty() {
            let is_there = |entry: &EntryHeader| !missing.contains(&entry.hash);
            let committed_is_there = ballot.committed.as_ref().is_some_and(is_there);
            ballot = ballot.after_value_loss(committed_is_there);
        }

        StoredState {
            ballot,
            damage,
            put_aside: None,
        }
    }

    fn read_ballot(&self) -> Result<Option<Ballot>, String> {
        if self.is_in_memory() {
            return Ok(None);
        }
        let Some(bytes) = self.ballot.read().map_err(|error| error.to_string())? else {
            return Ok(None);
        };
        let ballot = Ballot::decode(&bytes);
        ballot
            .map(Some)
            .map_err(|error| format!("{}: {error}", self.ballot.path().display()))
    }

    /// Writes the ballot. It is on disk when this returns.
    pub fn write_ballot(&self, ballot: &Ballot) -> Result<(), String> {
        self.check_writable()?;
        let bytes = ballot.encode().map_err(|error| error.to_string())?;
        if self.is_in_memory() {
            return Ok(());
        }

        let mut next_origin = sys::lock(&self.next_origin);
        let Some(origin) = &*next_origin else {
            return self.ballot.replace(&bytes).map_err(|error| error.to_string());
        };
        // A lost ballot without a value promises nothing, so the disowned files can stay until the catalog arrives.
        if ballot.values().next().is_some() {
            self.replace_disowned_ballot(&bytes, origin)?;
            *next_origin = None;
        }
        Ok(())
    }

    /// Writes a value. It is on disk when this returns, and stays there while the pin exists.
    pub fn write(&self, hash: ValueHash, bytes: &[u8]) -> Result<ValuePin, String> {
        self.check_writable()?;
        let value = Arc::new(ClusterValue::decode(bytes, hash).map_err(|error| error.to_string())?);

        let mut pins = sys::lock(&self.pins);
        let file = self.value_file(hash);
        if let Some(values) = &self.in_memory {
            sys::lock(values).insert(hash, bytes.to_vec());
        } else {
            let is_on_disk = matches!(file.read(), Ok(Some(content)) if content == bytes);
            if !is_on_disk {
                file.replace(bytes)
                    .map_err(|error| hide_hash(&error.to_string(), hash))?;
            }
        }

        // All writers of the same value share one pin.
        let existing_pin = pins.get(&hash).and_then(Weak::upgrade);
        let pin = existing_pin.unwrap_or_default();
        pins.insert(hash, Arc::downgrade(&pin));
        drop(pins);

        self.cache(hash, &value);
        Ok(ValuePin { _alive: pin })
    }

    /// Returns a value from disk, or the reason why it cannot be read.
    pub fn read(&self, hash: ValueHash) -> Result<Arc<ClusterValue>, String> {
        let cached = sys::lock(&self.cached);
        if let Some((_, value)) = cached.iter().find(|(cached_hash, _)| *cached_hash == hash) {
            return Ok(Arc::clone(value));
        }
        drop(cached);

        let value = Arc::new(self.read_uncached(hash).map_err(|error| hide_hash(&error, hash))?);
        self.cache(hash, &value);
        Ok(value)
    }

    fn read_uncached(&self, hash: ValueHash) -> Result<ClusterValue, String> {
        let file = self.value_file(hash);
        let bytes = self.bytes(hash).map_err(|error| error.to_string())?;
        let bytes = bytes.ok_or_else(|| format!("{}: the file does not exist", file.path().display()))?;
        ClusterValue::decode(&bytes, hash).map_err(|error| format!("{}: {error}", file.path().display()))
    }

    /// Returns the bytes of a value for another peer, which verifies the hash itself.
    pub fn bytes(&self, hash: ValueHash) -> Result<Option<Vec<u8>>, DurableError> {
        match &self.in_memory {
            Some(values) => Ok(sys::lock(values).get(&hash).cloned()),
            None => self.value_file(hash).read(),
        }
    }

    /// Removes all values except `values` and pinned ones. A value that cannot be removed is tried again next time.
    pub fn remove_other_values(&self, values: &BTreeSet<ValueHash>) {
        sys::lock(&self.cached).retain(|(hash, _)| values.contains(hash));
        if let Some(in_memory) = &self.in_memory {
            let mut pins = sys::lock(&self.pins);
            pins.retain(|_, pin| pin.strong_count() > 0);
            sys::lock(in_memory).retain(|hash, _| values.contains(hash) || pins.contains_key(hash));
        }

        for (hash, path) in self.value_files().filter(|(hash, _)| !values.contains(hash)) {
            let mut pins = sys::lock(&self.pins);
            pins.retain(|_, pin| pin.strong_count() > 0);
            if self.sealed.is_some() {
                return;
            }
            if !pins.contains_key(&hash) && !sys::lock(&self.protected_values).contains(&hash) {
                let _ = fs::remove_file(path);
            }
        }
    }

    /// Returns the values that have a file.
    fn value_files(&self) -> impl Iterator<Item = (ValueHash, PathBuf)> {
        let entries = fs::read_dir(&self.folder).into_iter().flatten().flatten();
        entries.filter_map(|entry| {
            let hash = entry.file_name().to_str()?.strip_prefix(VALUE)?.parse().ok()?;
            Some((hash, entry.path()))
        })
    }

    fn value_file(&self, hash: ValueHash) -> DurableFile {
        DurableFile::new(&self.folder, &format!("{VALUE}{hash}"), VALUE_BYTES_MAX)
    }

    fn cache(&self, hash: ValueHash, value: &Arc<ClusterValue>) {
        let mut cached = sys::lock(&self.cached);
        cached.retain(|(cached_hash, _)| *cached_hash != hash);
        if cached.len() == CACHED_MAX {
            cached.remove(0);
        }
        cached.push((hash, Arc::clone(value)));
    }
}

/// Removes the hash of a value from the file name in an error. All users of the API see these errors, and the hash
/// covers the text of the catalog with its passwords.
fn hide_hash(error: &str, hash: ValueHash) -> String {
    error.replace(&hash.to_string(), "*")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::election::ballot::samples;
    use crate::wire::BallotMemory;

    fn value(body: &[u8]) -> (ValueHash, Vec<u8>) {
        let bytes = ClusterValue {
            body: body.to_vec(),
            ..ClusterValue::default()
        }
        .encode()
        .unwrap();
        (ValueHash::of(&bytes), bytes)
    }

    /// Creates a folder with a ballot that has one accepted and another committed value.
    fn folder_with_ballot() -> (tempfile::TempDir, Ballot) {
        let folder = tempfile::tempdir().unwrap();
        let store = ElectionStore::new(folder.path().to_path_buf());
        let mut ballot = samples::full_ballot();
        for (entry, body) in [(&mut ballot.accepted, b"new"), (&mut ballot.committed, b"old")] {
            let (hash, bytes) = value(body);
            store.write(hash, &bytes).unwrap();
            entry.as_mut().unwrap().hash = hash;
        }
        store.begin();
        store.write_ballot(&ballot).unwrap();
        (folder, ballot)
    }

    fn load(folder: &Path) -> StoredState {
        ElectionStore::new(folder.to_path_buf()).load()
    }

    #[test]
    fn written_state_is_loaded_at_the_next_start() {
        let (folder, ballot) = folder_with_ballot();
        let stored = load(folder.path());
        assert_eq!((stored.ballot, stored.damage), (ballot.clone(), Vec::new()));
        let store = ElectionStore::new(folder.path().to_path_buf());
        assert_eq!(store.read(ballot.committed.unwrap().hash).unwrap().body, b"old");
    }

    #[test]
    fn an_empty_folder_has_a_lost_ballot_and_no_damage() {
        let folder = tempfile::tempdir().unwrap();
        let stored = load(folder.path());
        assert_eq!((stored.ballot.memory, stored.damage.len()), (BallotMemory::Lost, 0));
    }

    #[test]
    fn a_corrupt_ballot_counts_as_lost_and_is_reported() {
        let (folder, _) = folder_with_ballot();
        let path = folder.path().join(BALLOT);
        let whole = fs::read(&path).unwrap();
        let mut flipped = whole.clone();
        *flipped.last_mut().unwrap() ^= 1;
        for bytes in [&whole[..whole.len() - 1], &flipped, b"", b"ekballo9 and more"] {
            fs::write(&path, bytes).unwrap();
            let stored = load(folder.path());
            assert_eq!(stored.ballot, Ballot::lost(MinElectionTimeout::default()));
            assert!(
                stored.damage.len() == 1 && stored.damage[0].contains(BALLOT),
                "{:?}",
                stored.damage
            );
        }
    }

    #[test]
    fn a_damaged_accepted_value_keeps_the_committed_one() {
        let (folder, ballot) = folder_with_ballot();
        let path = folder
            .path()
            .join(format!("{VALUE}{}", ballot.accepted.as_ref().unwrap().hash));
        let mut bytes = fs::read(&path).unwrap();
        bytes[0] ^= 1;
        for damage in [Some(bytes), None] {
            match damage {
                Some(bytes) => fs::write(&path, bytes).unwrap(),
                None => fs::remove_file(&path).unwrap(),
            }
            let stored = load(folder.path());
            assert_eq!(
                (stored.ballot.memory, stored.ballot.accepted),
                (BallotMemory::Lost, None)
            );
            assert_eq!(
                (stored.ballot.committed, stored.ballot.term),
                (ballot.committed.clone(), ballot.term)
            );
            assert_eq!(stored.damage.len(), 1);
        }
    }

    #[test]
    fn only_unused_values_are_removed_from_the_folder() {
        let (folder, ballot) = folder_with_ballot();
        fs::write(folder.path().join("value-of-mine"), "").unwrap();
        let store = ElectionStore::new(folder.path().to_path_buf());
        let committed = ballot.committed.unwrap().hash;
        let (fresh, bytes) = value(b"fresh");
        store.begin();
        let pin = store.write(fresh, &bytes).unwrap();
        let again = store.write(fresh, &bytes).unwrap();
        store.remove_other_values(&[committed].into());
        assert!(store.read(committed).is_ok());
        assert!(store.read(fresh).is_ok(), "a pinned value must be kept");
        drop(pin);
        store.remove_other_values(&[committed].into());
        assert!(
            store.bytes(fresh).unwrap().is_some(),
            "the second pin must keep the value"
        );
        drop(again);
        store.remove_other_values(&[committed].into());
        let error = store.read(ballot.accepted.unwrap().hash).unwrap_err();
        assert!(error.ends_with("value-*: the file does not exist"), "{error}");
        let mut names: Vec<String> = fs::read_dir(folder.path())
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        assert_eq!(
            names,
            [
                BALLOT.to_owned(),
                format!("{VALUE}{committed}"),
                "value-of-mine".to_owned()
            ]
        );
    }

    #[test]
    fn a_folder_that_cannot_be_locked_is_read_only() {
        let (folder, ballot) = folder_with_ballot();
        let store = ElectionStore::new(folder.path().to_path_buf()).into_read_only("Read-only file system");
        let stored = store.begin();
        assert_eq!(stored.ballot, ballot);
        let refused = store
            .write_ballot(&Ballot::lost(MinElectionTimeout::default()))
            .unwrap_err();
        assert!(
            refused.contains("Read-only file system") && refused.contains("restart"),
            "{refused}"
        );
        let (fresh, bytes) = value(b"fresh");
        assert!(store.write(fresh, &bytes).is_err());
        store.remove_other_values(&BTreeSet::new());
        assert_eq!(load(folder.path()).ballot, ballot);
    }

    #[test]
    fn values_are_kept_until_a_start_without_a_damaged_ballot() {
        let (folder, ballot) = folder_with_ballot();
        let path = folder.path().join(BALLOT);
        fs::write(&path, b"bent").unwrap();
        let aside = folder.path().join(DAMAGED);
        for start in ["first start", "start after a kill"] {
            let store = ElectionStore::new(folder.path().to_path_buf());
            let stored = store.begin();
            assert_eq!(stored.put_aside.as_ref(), Some(&aside), "{start}");
            let (fresh, bytes) = value(b"fresh");
            drop(store.write(fresh, &bytes).unwrap());
            store.remove_other_values(&BTreeSet::new());
            assert_eq!(store.bytes(fresh).unwrap(), None, "newer unused values must be removed");
            assert!(ballot.values().all(|value| store.read(value).is_ok()), "{start}");
            assert_eq!(fs::read(&aside).unwrap(), b"bent");
        }
        let store = ElectionStore::new(folder.path().to_path_buf());
        store.begin();
        store
            .write_ballot(&Ballot::lost(MinElectionTimeout::default()))
            .unwrap();
        let stored = store.begin();
        assert_eq!((stored.put_aside, stored.damage), (None, Vec::new()));
        store.remove_other_values(&BTreeSet::new());
        assert!(ballot.values().all(|value| store.bytes(value).unwrap().is_none()));
        assert!(aside.exists());
    }

    #[test]
    fn a_value_with_a_wrong_hash_is_not_written() {
        let folder = tempfile::tempdir().unwrap();
        let store = ElectionStore::new(folder.path().to_path_buf());
        let (hash, mut bytes) = value(b"body");
        bytes.push(0);
        assert!(store.write(hash, &bytes).is_err());
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
    }
}
