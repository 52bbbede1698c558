//! Small files that survive a crash at any moment. They are read and replaced as a whole.
//!
//! New content is written to a temporary file, synced, and renamed over the old file; then the folder is synced. So
//! after a crash, the file has either the old or the new content. The disk or a person may still have damaged it, so
//! callers should add a checksum.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::file_replacement::{ReplaceOptions, replace_file};
use super::simulation::{SimulatedMachine, simulated};

/// Number of files from which the whole file system is synced in place of each, with all that other programs write.
const SYNCED_TOGETHER_MIN: usize = 64;

/// The reason why a file cannot be read or replaced, with its path.
#[derive(Debug, thiserror::Error)]
pub enum DurableError {
    /// The content is larger than the limit of the file.
    #[error("{path}: it is larger than {max} bytes, so Evenkeel did not write it")]
    TooLong {
        /// Path of the file that would become too large.
        path: PathBuf,
        /// Maximum size of the file, in bytes.
        max: usize,
    },
    /// The file exists and cannot be read.
    #[error("{path}: cannot be read: {error}")]
    Read {
        /// Path of the file that cannot be read.
        path: PathBuf,
        /// Error of the operating system.
        error: io::Error,
    },
    /// The file cannot be replaced. It still has its old content.
    #[error("{path}: cannot be written: {error}")]
    Write {
        /// Path of the file that cannot be replaced.
        path: PathBuf,
        /// Error of the operating system.
        error: io::Error,
    },
}

/// A file that is replaced atomically. Its methods block, so call them on a thread that may block.
#[derive(Clone, Debug)]
pub struct DurableFile {
    path: PathBuf,
    bytes_max: usize,
}

impl DurableFile {
    /// Creates a handle for a file in an existing folder, with a maximum size. Does not access the disk.
    pub fn new(folder: &Path, name: &str, bytes_max: usize) -> Self {
        Self {
            path: folder.join(name),
            bytes_max,
        }
    }

    /// Returns the path of the file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the content of the file, or `None` if the file does not exist.
    pub fn read(&self) -> Result<Option<Vec<u8>>, DurableError> {
        let failed = |error| DurableError::Read {
            path: self.path.clone(),
            error,
        };
        let file = match File::open(&self.path) {
            Ok(file) => file,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(failed(error)),
        };

        let mut bytes = Vec::new();
        file.take(self.bytes_max as u64 + 1)
            .read_to_end(&mut bytes)
            .map_err(failed)?;
        if bytes.len() > self.bytes_max {
            return Err(DurableError::TooLong {
                path: self.path.clone(),
                max: self.bytes_max,
            });
        }
        Ok(Some(bytes))
    }

    /// Replaces the content of the file. It is on disk when this returns.
    pub fn replace(&self, bytes: &[u8]) -> Result<(), DurableError> {
        if bytes.len() > self.bytes_max {
            return Err(DurableError::TooLong {
                path: self.path.clone(),
                max: self.bytes_max,
            });
        }
        replace_files(&[(self, bytes)]).map_err(|error| DurableError::Write {
            path: self.path.clone(),
            error,
        })
    }

    /// Replaces several files of one folder. Many are synced together, which takes much less time.
    pub fn replace_all(files: &[(Self, impl AsRef<[u8]>)]) -> Result<(), DurableError> {
        let files: Vec<(&Self, &[u8])> = files.iter().map(|(file, bytes)| (file, bytes.as_ref())).collect();
        if files.len() < SYNCED_TOGETHER_MIN || files.iter().any(|(file, bytes)| bytes.len() > file.bytes_max) {
            return files.iter().try_for_each(|(file, bytes)| file.replace(bytes));
        }
        replace_files(&files).map_err(|error| DurableError::Write {
            path: files[0].0.folder().to_owned(),
            error,
        })
    }

    fn folder(&self) -> &Path {
        self.path.parent().unwrap_or(Path::new("."))
    }

    fn temporary(&self) -> PathBuf {
        let mut temporary = self.path.clone().into_os_string();
        temporary.push(".new");
        temporary.into()
    }
}

/// Replaces at least one file.
fn replace_files(files: &[(&DurableFile, &[u8])]) -> io::Result<()> {
    if let Some(machine) = simulated::<Arc<dyn SimulatedMachine>>() {
        return files
            .iter()
            .try_for_each(|(file, bytes)| machine.replace_file(&file.path, bytes));
    }

    let folder = File::open(files[0].0.folder())?;
    if let Err(error) = write_and_rename(files, &folder) {
        // A partial file is useless, and takes space on a full disk.
        for (file, _) in files {
            let _ = fs::remove_file(file.temporary());
        }
        return Err(error);
    }
    folder.sync_all()
}

/// Writes temporary files in `folder`, and gives them their final names once all are on disk.
fn write_and_rename(files: &[(&DurableFile, &[u8])], folder: &File) -> io::Result<()> {
    let options = ReplaceOptions {
        mode: 0o600,
        syncs: true,
        ..ReplaceOptions::default()
    };
    if let [(file, bytes)] = files {
        return replace_file(&file.path, &file.temporary(), options, |new| new.write_all(bytes));
    }

    for (file, bytes) in files {
        options.open(&file.temporary())?.write_all(bytes)?;
    }
    rustix::fs::syncfs(folder)?;

    for (file, _) in files {
        fs::rename(file.temporary(), &file.path)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    #[test]
    fn a_replaced_file_has_the_new_content() {
        let folder = tempfile::tempdir().unwrap();
        let file = DurableFile::new(folder.path(), "ballot", 8);
        assert_eq!(file.read().unwrap(), None);
        file.replace(b"one").unwrap();
        file.replace(b"two").unwrap();
        assert_eq!(file.read().unwrap().as_deref(), Some(&b"two"[..]));
        let names: Vec<_> = fs::read_dir(folder.path())
            .unwrap()
            .map(|entry| entry.unwrap().file_name())
            .collect();
        assert_eq!(names, ["ballot"], "no temporary file remains");
        assert_eq!(fs::metadata(file.path()).unwrap().permissions().mode() & 0o777, 0o600);
    }

    /// A peer that took such a file for a missing one would forget its vote, and could vote twice.
    #[test]
    fn a_file_that_cannot_be_opened_is_not_a_missing_one() {
        let folder = tempfile::tempdir().unwrap();
        let file = DurableFile::new(folder.path(), "ballot", 8);
        // Unlike a lack of permissions, a loop of links also stops root.
        symlink("ballot", file.path()).unwrap();
        assert!(matches!(file.read(), Err(DurableError::Read { .. })));
    }

    #[test]
    fn many_files_are_replaced_together_or_not_at_all() {
        let folder = tempfile::tempdir().unwrap();
        let files = |content: &'static [u8]| {
            let file = |number: usize| (DurableFile::new(folder.path(), &number.to_string(), 8), content);
            (0..SYNCED_TOGETHER_MIN).map(file).collect::<Vec<_>>()
        };
        DurableFile::replace_all(&files(b"old")).unwrap();
        symlink("/dev/full", folder.path().join("40.new")).unwrap();
        assert!(
            DurableFile::replace_all(&files(b"new"))
                .unwrap_err()
                .to_string()
                .contains("No space left")
        );
        assert!(
            files(b"old")
                .iter()
                .all(|(file, content)| file.read().unwrap().as_deref() == Some(*content))
        );
        assert_eq!(
            fs::read_dir(folder.path()).unwrap().count(),
            SYNCED_TOGETHER_MIN,
            "no temporary file remains"
        );
    }

    #[test]
    fn the_maximum_length_applies_to_reads_and_writes() {
        let folder = tempfile::tempdir().unwrap();
        let file = DurableFile::new(folder.path(), "ballot", 4);
        file.replace(b"four").unwrap();
        assert!(matches!(
            file.replace(b"fives"),
            Err(DurableError::TooLong { max: 4, .. })
        ));
        assert_eq!(file.read().unwrap().as_deref(), Some(&b"four"[..]));
        fs::write(file.path(), b"fives").unwrap();
        assert!(matches!(file.read(), Err(DurableError::TooLong { max: 4, .. })));
    }

    #[test]
    fn a_leftover_temporary_file_is_ignored() {
        let folder = tempfile::tempdir().unwrap();
        let file = DurableFile::new(folder.path(), "ballot", 8);
        file.replace(b"old").unwrap();
        fs::write(folder.path().join("ballot.new"), b"half").unwrap();
        assert_eq!(file.read().unwrap().as_deref(), Some(&b"old"[..]));
        file.replace(b"new").unwrap();
        assert_eq!(file.read().unwrap().as_deref(), Some(&b"new"[..]));
    }

    #[test]
    fn a_failed_write_keeps_the_old_content() {
        let folder = tempfile::tempdir().unwrap();
        let gone = DurableFile::new(&folder.path().join("gone"), "ballot", 8);
        let error = gone.replace(b"new").unwrap_err().to_string();
        assert!(error.contains("gone/ballot: cannot be written"), "{error}");
        assert_eq!(gone.read().unwrap(), None);

        // A folder at the path of the temporary file makes the write fail, also for root.
        let file = DurableFile::new(folder.path(), "ballot", 8);
        file.replace(b"old").unwrap();
        fs::create_dir(folder.path().join("ballot.new")).unwrap();
        assert!(matches!(file.replace(b"new"), Err(DurableError::Write { .. })));
        assert_eq!(file.read().unwrap().as_deref(), Some(&b"old"[..]));
    }

    #[test]
    fn a_full_disk_keeps_the_old_content() {
        let folder = tempfile::tempdir().unwrap();
        let file = DurableFile::new(folder.path(), "ballot", 8);
        file.replace(b"old").unwrap();
        // Every write to this device fails because no space is left.
        symlink("/dev/full", folder.path().join("ballot.new")).unwrap();
        let error = file.replace(b"new").unwrap_err().to_string();
        assert!(error.contains("No space left"), "{error}");
        assert_eq!(file.read().unwrap().as_deref(), Some(&b"old"[..]));
    }

    #[test]
    fn an_unreadable_file_is_an_error() {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("ballot")).unwrap();
        let file = DurableFile::new(folder.path(), "ballot", 8);
        let error = file.read().unwrap_err().to_string();
        assert!(error.contains("ballot: cannot be read"), "{error}");
    }
}
