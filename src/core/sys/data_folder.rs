//! The data folder of a peer, for state that survives a restart. Only one process may use it at a time: two electors
//! with the same ballot file could both vote in the same term.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{FlockOperation, flock};

/// Name of the lock file of the folder.
const LOCK: &str = "lock";
/// The path of [`DataFolder::none`]. No file can be created below it.
const NOWHERE: &str = "/dev/null";

/// The reason why a peer cannot use its data folder.
#[derive(Debug, thiserror::Error)]
pub enum FolderError {
    /// Another process uses the folder.
    #[error(
        "the data folder {path} is in use by another process; stop that process, or give each peer its own folder with \
         [peer] data_dir"
    )]
    InUse {
        /// Path of the data folder that is in use.
        path: PathBuf,
    },
    /// The folder cannot be created, or this user has no write access.
    #[error(
        "the data folder {path} cannot be used: {error}; set another one with [peer] data_dir, or give this user \
            write access"
    )]
    Unusable {
        /// Path of the data folder that cannot be used.
        path: PathBuf,
        /// Error of the operating system.
        error: io::Error,
    },
}

/// A data folder that this process has locked. The lock is released when the last clone is dropped, or by
/// [`DataFolder::release`].
#[derive(Clone, Debug)]
pub struct DataFolder {
    path: PathBuf,
    /// The open lock file, whose lock ends when the file is closed. `None` if the disk fails: see
    /// [`DataFolder::disk_error`].
    lock: Option<Arc<File>>,
    failing: Option<Arc<str>>,
}

impl DataFolder {
    /// Locks the folder for this process. Creates it if necessary, with access for this user only.
    ///
    /// A disk that is full, broken or read-only must not keep the peer from serving traffic. In that case, the folder
    /// is returned without a lock, [`DataFolder::disk_error`] returns the reason, and each write fails by itself.
    pub fn open_and_lock(path: &Path) -> Result<Self, FolderError> {
        let folder = |lock, failing| Self {
            path: path.to_path_buf(),
            lock,
            failing,
        };

        let lock = match Self::open_lock_file(path) {
            Ok(lock) => lock,
            Err(error) if is_disk_error(&error) => return Ok(folder(None, Some(Arc::from(error.to_string())))),
            Err(error) => {
                return Err(FolderError::Unusable {
                    path: path.to_path_buf(),
                    error,
                });
            }
        };

        match flock(&lock, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(folder(Some(Arc::new(lock)), None)),
            Err(rustix::io::Errno::WOULDBLOCK) => Err(FolderError::InUse {
                path: path.to_path_buf(),
            }),
            Err(error) => Err(FolderError::Unusable {
                path: path.to_path_buf(),
                error: error.into(),
            }),
        }
    }

    /// Returns the folder of a peer that keeps nothing.
    pub fn none() -> Self {
        Self {
            path: NOWHERE.into(),
            lock: None,
            failing: None,
        }
    }

    /// Returns true if the peer keeps nothing.
    pub fn is_none(&self) -> bool {
        self.path == Path::new(NOWHERE)
    }

    fn open_lock_file(path: &Path) -> io::Result<File> {
        DirBuilder::new().recursive(true).mode(0o700).create(path)?;
        let lock = path.join(LOCK);
        OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(&lock)?;
        // A file that is open for writing would prevent a read-only remount of the disk.
        File::open(lock)
    }

    /// Releases the folder for the process that replaces this one, although clones are left. The caller has stopped
    /// everything that writes to the folder.
    pub fn release(&self) -> io::Result<()> {
        match &self.lock {
            Some(lock) => Ok(flock(lock, FlockOperation::Unlock)?),
            None => Ok(()),
        }
    }

    /// Returns the path of the folder.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the error of the disk, if there was one when the folder was locked.
    pub fn disk_error(&self) -> Option<&str> {
        self.failing.as_deref()
    }

    /// Returns the path of a subfolder, and creates it if necessary. If that fails, later writes to it report the
    /// error.
    pub fn create_subfolder(&self, name: &str) -> PathBuf {
        let path = self.path.join(name);
        let _ = fs::create_dir(&path);
        path
    }
}

/// Returns true if the disk causes the error, which may be temporary, and not a wrong path or missing permissions.
fn is_disk_error(error: &io::Error) -> bool {
    // `EIO` has no `ErrorKind` of its own.
    let is_broken = error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error());
    is_broken
        || matches!(
            error.kind(),
            ErrorKind::StorageFull | ErrorKind::ReadOnlyFilesystem | ErrorKind::QuotaExceeded
        )
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_data_folder_is_private_and_has_one_owner() {
        let outer = tempfile::tempdir().unwrap();
        let path = outer.path().join("state/ams-1");
        let folder = DataFolder::open_and_lock(&path).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o700);
        let copy = folder.clone();
        drop(folder);
        let error = DataFolder::open_and_lock(&path).unwrap_err().to_string();
        assert!(error.contains("in use") && error.contains("[peer] data_dir"), "{error}");
        copy.release().unwrap();
        let next = DataFolder::open_and_lock(&path).unwrap();
        drop(copy);
        assert!(
            DataFolder::open_and_lock(&path).is_err(),
            "the next owner keeps the folder"
        );
        drop(next);
        DataFolder::open_and_lock(&path).unwrap();
    }

    #[test]
    fn an_unusable_data_folder_is_an_error_with_a_hint() {
        let outer = tempfile::tempdir().unwrap();
        let file = outer.path().join("file");
        fs::write(&file, "").unwrap();
        let error = DataFolder::open_and_lock(&file.join("ams-1")).unwrap_err().to_string();
        assert!(
            error.contains("cannot be used") && error.contains("[peer] data_dir"),
            "{error}"
        );
    }

    #[test]
    fn disk_errors_are_distinguished_from_invalid_paths() {
        for (errno, of_disk) in [
            (rustix::io::Errno::NOSPC, true),
            (rustix::io::Errno::ROFS, true),
            (rustix::io::Errno::DQUOT, true),
            (rustix::io::Errno::IO, true),
            (rustix::io::Errno::ACCESS, false),
            (rustix::io::Errno::NOTDIR, false),
        ] {
            assert_eq!(is_disk_error(&errno.into()), of_disk, "{errno}");
        }
    }
}
