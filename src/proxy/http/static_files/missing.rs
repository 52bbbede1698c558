//! The reasons why a path has no file. They are for operators: all clients get the same 404.

use std::io::{self, ErrorKind};
use std::path::Path;

use evenkeel_core::model::sanitize_line;
use evenkeel_core::route::path::without_secrets;
use evenkeel_core::sys::closed_folder;
use rustix::io::Errno;

/// Maximum length of a path in a message. Clients choose most of it.
const SHOWN_BYTES_MAX: usize = 512;

/// A file that is not served.
#[derive(Debug)]
pub(super) struct MissingFile {
    /// The path on the disk as messages show it: of the file, or of the folder that is the cause.
    pub(super) path: String,
    pub(super) cause: MissingCause,
}

/// The reason why a file is not served.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum MissingCause {
    NotFound,
    NoRoot,
    RootNotPermitted,
    Hidden,
    InvalidName,
    NotRegular,
    Forbidden,
    LinkLeavesFolder,
    LinkLoop,
}

impl MissingFile {
    /// Describes a file. This may wait for the disk.
    pub(super) fn new(file: &Path, cause: MissingCause) -> Self {
        let closed = if cause == MissingCause::Forbidden {
            closed_folder(file)
        } else {
            None
        };
        Self {
            path: show_path(closed.as_deref().unwrap_or(file)),
            cause,
        }
    }
}

/// Returns a path on the disk as one line for a message.
pub(super) fn show_path(file: &Path) -> String {
    let path = without_secrets(file.as_os_str().as_encoded_bytes());
    sanitize_line(&String::from_utf8_lossy(&path[..path.len().min(SHOWN_BYTES_MAX)]))
}

impl MissingCause {
    /// Returns the cause for an error of opening a file; `None`: the disk or the process has a fault.
    pub(super) fn from_error(error: &io::Error) -> Option<Self> {
        match Errno::from_io_error(error) {
            Some(Errno::NOENT | Errno::NOTDIR) => Some(Self::NotFound),
            Some(Errno::ISDIR | Errno::NXIO) => Some(Self::NotRegular),
            Some(Errno::ACCESS | Errno::PERM) => Some(Self::Forbidden),
            Some(Errno::LOOP) => Some(Self::LinkLoop),
            Some(Errno::NAMETOOLONG | Errno::INVAL) => Some(Self::InvalidName),
            Some(_) => None,
            // Errors without a number come from cap-std, and not from the operating system.
            None if error.kind() == ErrorKind::PermissionDenied => Some(Self::LinkLeavesFolder),
            None => Some(Self::InvalidName),
        }
    }

    /// Returns true if the folder needs a correction. Any client can bring about the other causes.
    pub(super) fn is_fault_of_folder(self) -> bool {
        matches!(
            self,
            Self::NoRoot | Self::RootNotPermitted | Self::Forbidden | Self::LinkLeavesFolder | Self::LinkLoop
        )
    }

    /// Returns what is wrong, and what to do.
    pub(super) fn describe(self) -> &'static str {
        match self {
            Self::NotFound => "it does not exist",
            Self::NoRoot => "the folder does not exist; create it, or correct `root` of [[files]]",
            Self::RootNotPermitted => {
                "a symbolic link leads outside its folder of catalog.file_folders; correct the link"
            }
            Self::Hidden => "names that begin with a dot are not served",
            Self::InvalidName => "it is not a valid name of a file",
            Self::NotRegular => "it is not a regular file",
            Self::Forbidden => "permission denied; change its owner or mode",
            Self::LinkLeavesFolder => {
                "a symbolic link in its path is absolute or leads out of the folder; serve the target of the link as \
                 another [[files]]"
            }
            Self::LinkLoop => "the symbolic links in its path form a loop; correct them",
        }
    }
}
