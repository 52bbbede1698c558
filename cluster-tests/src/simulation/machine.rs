//! The machine of a simulated peer: its wall clock, its blocking threads and its disk.
//!
//! The files are in a temporary folder, and are never synced. The machine remembers which content a real disk would
//! have by now, and restores it at a power cut.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use evenkeel::sys::simulation::SimulatedMachine;
use evenkeel::sys::{self, Rng};
use rustix::io::Errno;
use tempfile::TempDir;

use super::{lock, random_time};

/// The right wall clock at the start of a simulation, in milliseconds since 1970.
const BEGIN_MS: u64 = 1_800_000_000_000;
/// Time to sync a file, on a good disk and on a slow one.
const SYNC_MS: (usize, usize) = (1, 6);
const SLOW_SYNC_MS: (usize, usize) = (50, 700);

/// Returns the right wall clock after this time of a simulation, in milliseconds since 1970.
pub(super) fn right_time_ms(elapsed: Duration) -> u64 {
    BEGIN_MS + u64::try_from(elapsed.as_millis()).expect("a simulation is short")
}

/// The faults of a machine.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct MachineCondition {
    /// Seconds by which the wall clock is ahead.
    pub(super) clock_error_s: i64,
    pub(super) is_full: bool,
    pub(super) is_slow: bool,
    /// True while a peer starts, which takes no time.
    pub(super) is_starting: bool,
}

/// The content of the files in a data folder, by their paths in it.
#[derive(Clone, Debug)]
pub(super) struct DiskSnapshot(BTreeMap<PathBuf, Vec<u8>>);

/// A machine. It outlives the processes of its peer.
#[derive(Debug)]
pub(super) struct Machine {
    folder: TempDir,
    began: Instant,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    rng: Rng,
    condition: MachineCondition,
    /// Time that the disk needs for the files of the current work.
    sync_time: Duration,
    synced: BTreeMap<PathBuf, Vec<u8>>,
    /// The files that were replaced, each with the time from which it survives a power cut.
    unsynced: Vec<(Instant, PathBuf, Vec<u8>)>,
}

impl Machine {
    pub(super) fn new(began: Instant, rng: Rng) -> Self {
        let (condition, sync_time, synced, unsynced) = Default::default();
        let state = Mutex::new(State {
            rng,
            condition,
            sync_time,
            synced,
            unsynced,
        });
        Self {
            folder: tempfile::tempdir().expect("can create a temporary folder"),
            began,
            state,
        }
    }

    pub(super) fn data_folder(&self) -> PathBuf {
        self.folder.path().join("data")
    }

    /// Returns the path of the file with a list of clients.
    pub(super) fn list_file(&self) -> PathBuf {
        self.folder.path().join("list.txt")
    }

    /// Returns the path of the folder with static files. A scenario has to create it.
    pub(super) fn web_root(&self) -> PathBuf {
        self.folder.path().join("www")
    }

    pub(super) fn condition(&self) -> MachineCondition {
        lock(&self.state).condition
    }

    pub(super) fn change(&self, change: impl FnOnce(&mut MachineCondition)) {
        change(&mut lock(&self.state).condition);
    }

    /// Reads the wall clock after this time of the simulation, in milliseconds since 1970.
    pub(super) fn clock_ms(&self, elapsed: Duration) -> u64 {
        right_time_ms(elapsed).saturating_add_signed(self.condition().clock_error_s * 1_000)
    }

    /// Drops the content that is not synced yet. Deleted files may return.
    pub(super) fn cut_power(&self, now: Instant) {
        let mut state = lock(&self.state);
        state.sync_until(now);
        if state.unsynced.is_empty() {
            return;
        }
        for (_, path, _) in state.unsynced.drain(..) {
            // The peer may have deleted it itself.
            let _ = fs::remove_file(path);
        }
        state
            .synced
            .iter()
            .for_each(|(path, bytes)| fs::write(path, bytes).expect("can restore a file"));
    }

    /// Syncs all files, as the kernel does after a process has ended.
    pub(super) fn sync(&self) {
        let State { synced, unsynced, .. } = &mut *lock(&self.state);
        synced.extend(unsynced.drain(..).map(|(_, path, bytes)| (path, bytes)));
    }

    /// Returns the files in the data folder.
    pub(super) fn take_snapshot(&self) -> DiskSnapshot {
        let root = self.data_folder();
        let mut files = BTreeMap::new();
        let mut unread = vec![root.clone()];
        while let Some(path) = unread.pop() {
            match fs::read_dir(&path) {
                Ok(entries) => unread.extend(entries.flatten().map(|entry| entry.path())),
                Err(_) => {
                    let name = path.strip_prefix(&root).expect("it is in the data folder");
                    files.insert(name.to_owned(), fs::read(&path).expect("can read a file"));
                }
            }
        }
        DiskSnapshot(files)
    }

    /// Replaces the data folder by a snapshot, which may be that of another machine.
    pub(super) fn restore(&self, snapshot: &DiskSnapshot) {
        fs::create_dir_all(self.data_folder()).expect("can create the data folder");
        self.wipe();

        let mut state = lock(&self.state);
        for (name, bytes) in &snapshot.0 {
            let path = self.data_folder().join(name);
            fs::create_dir_all(path.parent().expect("it is in the data folder")).expect("can create a folder");
            fs::write(&path, bytes).expect("can restore a file");
            state.synced.insert(path, bytes.clone());
        }
    }

    /// Replaces the disk by an empty one.
    pub(super) fn wipe(&self) {
        let mut state = lock(&self.state);
        (state.synced, state.unsynced) = Default::default();
        fs::remove_dir_all(self.data_folder()).expect("can delete the data folder");
    }
}

impl State {
    fn sync_until(&mut self, now: Instant) {
        let synced = self.unsynced.extract_if(.., |(at, ..)| *at <= now);
        self.synced.extend(synced.map(|(_, path, bytes)| (path, bytes)));
    }
}

impl SimulatedMachine for Machine {
    fn wall_now(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(self.clock_ms(sys::now() - self.began))
    }

    fn thread_delay(&self) -> Duration {
        let mut state = lock(&self.state);
        let is_delayed = !state.condition.is_starting && state.rng.below(4) == 0;
        if is_delayed {
            random_time(&mut state.rng, (1, 4))
        } else {
            Duration::ZERO
        }
    }

    fn replace_file(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let (modified, mut state, now) = (self.wall_now(), lock(&self.state), sys::now());
        let MachineCondition {
            is_full,
            is_slow,
            is_starting,
            ..
        } = state.condition;
        if is_full {
            return Err(Errno::NOSPC.into());
        }
        let mut file = File::create(path)?;
        file.write_all(bytes)?;
        file.set_modified(modified)?;
        state.sync_until(now);
        let time = random_time(&mut state.rng, if is_slow { SLOW_SYNC_MS } else { SYNC_MS });
        state.sync_time += if is_starting { Duration::ZERO } else { time };
        let synced_at = now + state.sync_time;
        state.unsynced.push((synced_at, path.to_owned(), bytes.to_vec()));
        Ok(())
    }

    fn take_sync_time(&self) -> Duration {
        std::mem::take(&mut lock(&self.state).sync_time)
    }
}
