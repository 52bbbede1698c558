//! Warnings about files and folders that this user cannot use as the settings need.
//!
//! These are never errors: systemd creates folders when it starts the service, and the settings may be checked by
//! another user than the one who runs the peer.

use std::path::Path;

use rustix::fs::{Access, access};
use rustix::io::Errno;

use crate::settings::SectionReader;
use crate::sys::closed_folder;

const OPEN_FILES: &str = "open files in";

/// Reason why this user cannot use a file or folder, with a hint.
#[derive(Debug)]
pub struct Obstacle {
    why: String,
    hint: &'static str,
    is_read_only: bool,
}

impl Obstacle {
    fn new(why: String, hint: &'static str) -> Self {
        Self {
            why,
            hint,
            is_read_only: false,
        }
    }

    /// Returns true if the file system is read-only. A peer starts with such a data folder, but cannot write to it.
    pub fn is_read_only(&self) -> bool {
        self.is_read_only
    }

    /// Returns the reason why this user cannot write to a file, or create it if it is missing.
    pub fn check_file(file: &Path) -> Option<Self> {
        if file.is_dir() {
            return Some(Self::new(
                format!("{} is a folder", file.display()),
                "name a file in it",
            ));
        }
        match access(file, Access::WRITE_OK) {
            Ok(()) => None,
            Err(Errno::NOENT | Errno::NOTDIR) => Self::check_new_entry(file),
            Err(error) => Some(Self::from_errno(error, "write to", file)),
        }
    }

    /// Returns the reason why this user cannot create a file or socket in its folder.
    pub fn check_new_entry(path: &Path) -> Option<Self> {
        Self::check_folder(
            or_current_folder(path.parent().unwrap_or(path)),
            Access::WRITE_OK,
            "write to",
        )
    }

    /// Returns the reason why this user cannot write to a folder, or create it with its parents.
    pub fn check_new_folder(folder: &Path) -> Option<Self> {
        let existing = folder
            .ancestors()
            .map(or_current_folder)
            .find(|folder| folder.exists())?;
        Self::check_folder(existing, Access::WRITE_OK, "write to")
    }

    /// Returns the reason why this user cannot open files in a folder.
    pub fn check_files_in(folder: &Path) -> Option<Self> {
        Self::check_folder(folder, Access::empty(), OPEN_FILES)
    }

    /// Returns what is wrong, as a part of a sentence.
    pub fn reason(&self) -> &str {
        &self.why
    }

    fn check_folder(folder: &Path, rights: Access, purpose: &str) -> Option<Self> {
        if folder.exists() && !folder.is_dir() {
            return Some(Self::from_errno(Errno::NOTDIR, purpose, folder));
        }
        access(folder, rights | Access::EXEC_OK)
            .err()
            .map(|error| Self::from_errno(error, purpose, folder))
    }

    /// Describes why this user cannot use `path`. `purpose` is the verb in "this user may not ... /path".
    fn from_errno(error: Errno, purpose: &str, path: &Path) -> Self {
        // If a folder on the way to `path` denies access, the message is about that folder instead.
        let inaccessible_folder = if error == Errno::ACCESS {
            closed_folder(path)
        } else {
            None
        };
        let (purpose, path) = match inaccessible_folder.as_deref() {
            Some(folder) => (OPEN_FILES, folder),
            None => (purpose, path),
        };
        let path = path.display();

        match error {
            Errno::NOENT => Self::new(format!("there is no folder {path}"), "create it"),
            Errno::NOTDIR => Self::new(format!("{path} is not a folder"), "name another one"),
            Errno::ROFS => Self {
                is_read_only: true,
                ..Self::new(format!("{path} is on a read-only file system"), "name another place")
            },
            Errno::ACCESS => Self::new(
                format!("this user may not {purpose} {path}"),
                "change its owner or mode",
            ),
            error => Self::new(
                format!("this user cannot {purpose} {path}: {error}"),
                "name another place",
            ),
        }
    }

    /// Adds a warning for the setting `key`. `consequence` describes the effect on the peer.
    pub fn warn(&self, s: &mut SectionReader<'_>, key: &'static str, consequence: &str) {
        s.warn(key, format!("{}, so {consequence}; {}", self.why, self.hint));
    }
}

/// Returns `folder`, or the current directory if `folder` is an empty path.
fn or_current_folder(folder: &Path) -> &Path {
    if folder.as_os_str().is_empty() {
        Path::new(".")
    } else {
        folder
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn reason(obstacle: Option<Obstacle>) -> Option<String> {
        obstacle.map(|obstacle| obstacle.why)
    }

    #[test]
    fn the_missing_folder_is_named() {
        let outer = tempfile::tempdir().unwrap();
        let path = |name: &str| outer.path().join(name);
        fs::write(path("file"), "").unwrap();
        fs::create_dir(path("folder")).unwrap();
        let missing = |name: &str| Some(format!("there is no folder {}", path(name).display()));
        let no_folder = Some(format!("{} is not a folder", path("file").display()));

        assert_eq!(reason(Obstacle::check_file(&path("file"))), None);
        assert_eq!(reason(Obstacle::check_file(&path("folder/new.log"))), None);
        assert_eq!(reason(Obstacle::check_file(&path("logs/new.log"))), missing("logs"));
        assert_eq!(reason(Obstacle::check_file(&path("file/new.log"))), no_folder);
        assert_eq!(
            reason(Obstacle::check_file(&path("folder"))),
            Some(format!("{} is a folder", path("folder").display()))
        );

        assert_eq!(reason(Obstacle::check_new_entry(&path("folder/api.sock"))), None);
        assert_eq!(reason(Obstacle::check_new_entry(&path("run/api.sock"))), missing("run"));

        assert_eq!(
            reason(Obstacle::check_new_folder(&path("state/ams-1"))),
            None,
            "both folders can be created"
        );
        assert_eq!(reason(Obstacle::check_new_folder(&path("file/ams-1"))), no_folder);

        assert_eq!(reason(Obstacle::check_files_in(&path("folder"))), None);
        assert_eq!(reason(Obstacle::check_files_in(&path("site"))), missing("site"));
        assert_eq!(reason(Obstacle::check_files_in(&path("file"))), no_folder);
    }

    #[test]
    fn every_system_error_has_a_hint() {
        for (error, reason, hint) in [
            (
                Errno::ACCESS,
                "this user may not write to /x",
                "change its owner or mode",
            ),
            (Errno::ROFS, "/x is on a read-only file system", "name another place"),
            (Errno::LOOP, "this user cannot write to /x: ", "name another place"),
        ] {
            let obstacle = Obstacle::from_errno(error, "write to", Path::new("/x"));
            assert!(
                obstacle.why.starts_with(reason) && obstacle.hint == hint,
                "{obstacle:?}"
            );
        }
    }
}
