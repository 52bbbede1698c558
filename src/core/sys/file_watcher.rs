//! Watches the files from which settings were read. It looks at the files themselves: folders have no events for files
//! that are mounted into a container one by one, or that are changed on another machine.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::Duration;

use tokio::time::{self, Interval, MissedTickBehavior};

use super::blocking::spawn_blocking;
use super::clock::sleep_until_tick;

/// Time between two looks at the files. A change is complete if the next look finds no other one, so that a program can
/// write several files.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// Most looks that wait until a change is complete, for files that change all the time.
const LOOKS_MAX: u32 = 5;

/// Attributes that identify a version of a file: device, inode, size, modification time, and the time of the last
/// change of its content, owner or mode; `None` if there is no file.
pub type FileStamp = Option<(u64, u64, u64, [i64; 2], [i64; 2])>;

/// Returns the current version of a file. Follows symbolic links.
pub fn file_stamp(path: &Path) -> FileStamp {
    let file = std::fs::metadata(path).ok()?;
    let modified = [file.mtime(), file.mtime_nsec()];
    let changed = [file.ctime(), file.ctime_nsec()];
    Some((file.dev(), file.ino(), file.size(), modified, changed))
}

/// A file that a setting names, with the version that was read.
#[derive(Clone, Debug)]
pub struct WatchedFile {
    /// Name of the setting in its section.
    pub key: &'static str,
    /// Absolute path of the file.
    pub path: PathBuf,
    /// Version of the file just before it was read.
    pub stamp: FileStamp,
}

/// Watches a set of files for changes.
pub struct FileWatcher {
    files: BTreeMap<PathBuf, FileStamp>,
    interval: Interval,
    /// Versions of the files at the last look.
    last_look: Vec<FileStamp>,
    /// Number of successive looks that found a change.
    looks_at_change: u32,
}

impl Default for FileWatcher {
    fn default() -> Self {
        Self::new()
    }
}

impl FileWatcher {
    /// Creates a watcher without files. It must be called in a runtime.
    pub fn new() -> Self {
        let mut interval = time::interval(LOOK_INTERVAL);
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            files: BTreeMap::new(),
            interval,
            last_look: Vec::new(),
            looks_at_change: 0,
        }
    }

    /// Replaces the watched files. A file that was already watched counts as changed if it differs from its version at
    /// the last [`FileWatcher::store_stamps`].
    pub fn watch_files<'p>(&mut self, files: impl Iterator<Item = &'p Path>) {
        let before = std::mem::take(&mut self.files);
        for file in files {
            let stamp = before.get(file).copied().unwrap_or_else(|| file_stamp(file));
            self.store_stamp(file, stamp);
        }
    }

    /// Stores the version of a file that is to be watched. Only later changes count.
    pub fn store_stamp(&mut self, file: &Path, stamp: FileStamp) {
        self.files.insert(file.to_owned(), stamp);
    }

    /// Stores the current versions of the watched files. Only later changes count.
    pub fn store_stamps(&mut self) {
        for (file, stored) in &mut self.files {
            *stored = file_stamp(file);
        }
    }

    /// Waits until a watched file differs from its stored version, and the change is complete. If this is canceled, the
    /// next call continues.
    pub async fn next_change(&mut self) {
        if self.looks_at_change == 0 {
            self.wait_for_difference().await;
            self.last_look.clear();
        }
        self.changed().await;
    }

    /// Waits like [`FileWatcher::next_change`], but needs no other thread until a file changes. In return, a file
    /// server that does not respond blocks the caller's thread.
    pub async fn next_change_without_thread(&mut self) {
        if self.looks_at_change == 0 {
            while are_unchanged(&self.files) {
                sleep_until_tick(LOOK_INTERVAL).await;
            }
            self.last_look.clear();
        }
        self.changed().await;
    }

    /// Waits for the first sign of a change. The pauses are on the blocking thread too, so a look wakes no other one.
    async fn wait_for_difference(&self) {
        let files = self.files.clone();
        // Nothing is sent: dropping this future ends the pause.
        let (_waiting, canceled) = sync_channel::<()>(0);
        let looking = spawn_blocking(move || {
            while are_unchanged(&files) {
                if canceled.recv_timeout(LOOK_INTERVAL) != Err(RecvTimeoutError::Timeout) {
                    return;
                }
            }
        });
        let _ = looking.await;
    }

    /// Looks at the files until they have changed, and the change is complete.
    async fn changed(&mut self) {
        loop {
            self.interval.tick().await;

            // A file server that does not respond must not delay the response to signals.
            let files: Vec<PathBuf> = self.files.keys().cloned().collect();
            let reading = spawn_blocking(move || files.iter().map(|file| file_stamp(file)).collect::<Vec<_>>());
            let Ok(stamps) = reading.await else { continue };

            let is_changed = !stamps.iter().eq(self.files.values());
            let is_stable = stamps == self.last_look;
            self.last_look = stamps;
            if !is_changed {
                self.looks_at_change = 0;
                continue;
            }

            // A program may still be writing, so wait until the files are stable, but at most `LOOKS_MAX` intervals.
            if is_stable || self.looks_at_change == LOOKS_MAX {
                self.looks_at_change = 0;
                return;
            }
            self.looks_at_change += 1;
        }
    }
}

fn are_unchanged(files: &BTreeMap<PathBuf, FileStamp>) -> bool {
    files.iter().all(|(file, stamp)| file_stamp(file) == *stamp)
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt;

    use tokio::time::timeout;

    use super::*;

    async fn expect_silence(watch: &mut FileWatcher) {
        assert!(timeout(3 * LOOK_INTERVAL, watch.changed()).await.is_err());
    }

    async fn expect_change(watch: &mut FileWatcher, change: impl FnOnce()) {
        change();
        timeout(Duration::from_secs(30), watch.changed())
            .await
            .expect("the change is detected");
        watch.store_stamps();
    }

    #[tokio::test(start_paused = true)]
    async fn writes_replacements_and_changed_symlinks_are_detected() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        // Kubernetes mounts secrets with such symbolic links.
        for version in ["v1", "v2"] {
            std::fs::create_dir(path(version)).unwrap();
            std::fs::write(path(version).join("tls.crt"), version).unwrap();
        }
        std::os::unix::fs::symlink("v1", path("..data")).unwrap();
        std::os::unix::fs::symlink("..data/tls.crt", path("tls.crt")).unwrap();
        std::fs::write(path("plain"), "1").unwrap();

        let mut watch = FileWatcher::new();
        let (plain, linked) = (path("plain"), path("tls.crt"));
        watch.watch_files([plain.as_path(), linked.as_path()].into_iter());
        expect_change(&mut watch, || std::fs::write(&plain, "22").unwrap()).await;
        expect_change(&mut watch, || {
            std::fs::write(path("new"), "333").unwrap();
            std::fs::rename(path("new"), &plain).unwrap();
        })
        .await;
        expect_change(&mut watch, || {
            std::os::unix::fs::symlink("v2", path("..new")).unwrap();
            std::fs::rename(path("..new"), path("..data")).unwrap();
        })
        .await;
        expect_change(&mut watch, || std::fs::remove_file(&plain).unwrap()).await;
        expect_change(&mut watch, || std::fs::write(&plain, "4").unwrap()).await;
        // The peer may not have been allowed to read the file. Two changes in the same tick of the clock look like one.
        let stamp = file_stamp(&plain);
        expect_change(&mut watch, || {
            while file_stamp(&plain) == stamp {
                std::fs::set_permissions(&plain, Permissions::from_mode(0o600)).unwrap();
            }
        })
        .await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_through_another_folder_is_detected() {
        let (inside, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let [file, source] = [&inside, &outside].map(|folder| folder.path().join("shop.key"));
        std::fs::write(&source, "1").unwrap();
        // As with a file that is mounted into a container, the folder of `file` has no event when `source` changes.
        std::fs::hard_link(&source, &file).unwrap();
        let mut watch = FileWatcher::new();
        watch.watch_files([file.as_path()].into_iter());
        expect_change(&mut watch, || std::fs::write(&source, "22").unwrap()).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_is_complete_when_no_other_follows() {
        /// Writes a byte between two looks, this many times.
        async fn write(file: &Path, times: u32) {
            for length in 2.. {
                if length == times + 2 {
                    return std::future::pending().await;
                }
                std::fs::write(file, "x".repeat(length as usize)).unwrap();
                time::sleep(LOOK_INTERVAL).await;
            }
        }
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("evenkeel.toml");
        for (writes, looks) in [(1, 1), (3, 3), (100, LOOKS_MAX)] {
            std::fs::write(&file, "x").unwrap();
            let mut watch = FileWatcher::new();
            watch.watch_files([file.as_path()].into_iter());
            let start = crate::sys::now();
            tokio::select! {
                biased;
                () = write(&file, writes) => {}
                () = watch.changed() => {}
            }
            assert_eq!(
                (crate::sys::now() - start).as_secs(),
                (looks * LOOK_INTERVAL).as_secs(),
                "{writes} writes"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_changed_symlink_to_a_folder_is_detected() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        let link = |target: &str, name: &str| std::os::unix::fs::symlink(target, path(name)).unwrap();
        for release in ["release-1", "release-2"] {
            std::fs::create_dir(path(release)).unwrap();
            std::fs::write(path(release).join("evenkeel.toml"), release).unwrap();
        }
        link("release-1", "current");
        std::fs::create_dir(path("etc")).unwrap();
        link("../current/evenkeel.toml", "etc/evenkeel.toml");
        for file in [path("current/evenkeel.toml"), path("etc/evenkeel.toml")] {
            let mut watch = FileWatcher::new();
            watch.watch_files([file.as_path()].into_iter());
            expect_silence(&mut watch).await;
            expect_change(&mut watch, || {
                let release = std::fs::read_link(path("current")).unwrap();
                link(
                    if release == Path::new("release-1") {
                        "release-2"
                    } else {
                        "release-1"
                    },
                    "next",
                );
                std::fs::rename(path("next"), path("current")).unwrap();
            })
            .await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn files_in_a_replaced_folder_are_watched() {
        let outer = tempfile::tempdir().unwrap();
        let path = |name: &str| outer.path().join(name);
        for (folder, text) in [("current", "1"), ("next", "22")] {
            std::fs::create_dir(path(folder)).unwrap();
            std::fs::write(path(folder).join("evenkeel.toml"), text).unwrap();
        }
        let file = path("current").join("evenkeel.toml");
        let mut watch = FileWatcher::new();
        watch.watch_files([file.as_path()].into_iter());
        expect_change(&mut watch, || {
            std::fs::rename(path("current"), path("old")).unwrap();
            std::fs::rename(path("next"), path("current")).unwrap();
        })
        .await;
        // A reload does this.
        watch.watch_files([file.as_path()].into_iter());
        expect_silence(&mut watch).await;
        expect_change(&mut watch, || std::fs::write(&file, "333").unwrap()).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_is_detected_although_the_wait_was_canceled() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("evenkeel.toml");
        std::fs::write(&file, "1").unwrap();
        let mut watch = FileWatcher::new();
        watch.watch_files([file.as_path()].into_iter());
        std::fs::write(&file, "22").unwrap();
        // A signal ends the wait in the same way.
        assert!(timeout(LOOK_INTERVAL / 2, watch.changed()).await.is_err());
        expect_change(&mut watch, || {}).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_wait_without_a_thread_detects_a_change() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("cluster.key");
        let mut watch = FileWatcher::new();
        watch.watch_files([file.as_path()].into_iter());
        // Virtual time passes only when no blocking thread works.
        let limit = 10 * LOOK_INTERVAL;
        assert!(timeout(limit, watch.next_change_without_thread()).await.is_err());

        std::fs::write(&file, "1").unwrap();
        assert!(timeout(limit, watch.next_change_without_thread()).await.is_ok());
    }

    #[test]
    fn a_file_server_that_hangs_delays_only_the_watcher() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("evenkeel.toml");
        std::fs::write(&file, "1").unwrap();
        // The only thread that may block is busy, as if it waited for a file server.
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime
            .enable_time()
            .start_paused(true)
            .max_blocking_threads(1)
            .build()
            .unwrap();
        runtime.block_on(async {
            let (server, response) = sync_channel::<()>(0);
            drop(spawn_blocking(move || response.recv()));
            let mut watch = FileWatcher::new();
            watch.watch_files([file.as_path()].into_iter());
            std::fs::write(&file, "22").unwrap();
            tokio::select! {
                biased;
                () = watch.changed() => panic!("the watcher blocked this thread"),
                () = time::advance(2 * LOOK_INTERVAL) => {}
            }
            drop(server);
            expect_change(&mut watch, || {}).await;
        });
    }

    #[tokio::test(start_paused = true)]
    async fn changes_of_other_files_are_ignored() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("evenkeel.toml");
        std::fs::write(&file, "1").unwrap();
        let mut watch = FileWatcher::new();
        watch.watch_files([file.as_path()].into_iter());
        std::fs::write(folder.path().join("other"), "2").unwrap();
        std::fs::read(&file).unwrap();
        expect_silence(&mut watch).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_canceled_wait_frees_its_thread_and_misses_no_change() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("evenkeel.toml");
        let mut watch = FileWatcher::new();
        watch.watch_files([file.as_path()].into_iter());
        tokio::select! {
            biased;
            () = watch.next_change() => panic!("nothing has changed"),
            () = std::future::ready(()) => {}
        }
        // Virtual time passes only when no blocking thread works.
        time::sleep(LOOK_INTERVAL).await;

        std::fs::write(&file, "1").unwrap();
        let start = crate::sys::now();
        watch.next_change().await;
        assert_eq!(crate::sys::now() - start, LOOK_INTERVAL);
    }
}
