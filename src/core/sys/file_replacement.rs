//! Replaces a file by renaming a temporary one, so that readers see either the old or the new content.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// How [`replace_file`] treats its temporary file. The default writes it as [`fs::write`] does.
#[derive(Clone, Copy, Debug)]
pub struct ReplaceOptions {
    /// The permissions with which it is created, before the umask.
    pub mode: u32,
    /// True if a file or link that already has its name is an error. Otherwise that file is overwritten.
    pub must_be_new: bool,
    /// True if it is synced before the rename. Syncing the folder afterwards is up to the caller.
    pub syncs: bool,
    /// True if it is removed when it was opened and a later step fails.
    pub removes_on_error: bool,
}

impl Default for ReplaceOptions {
    fn default() -> Self {
        Self {
            mode: 0o666,
            must_be_new: false,
            syncs: false,
            removes_on_error: false,
        }
    }
}

impl ReplaceOptions {
    pub(super) fn open(self, temporary: &Path) -> io::Result<File> {
        OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .create_new(self.must_be_new)
            .mode(self.mode)
            .open(temporary)
    }
}

/// Creates the file `temporary`, lets `fill` write it, and renames it to `path`. Blocks.
pub fn replace_file(
    path: &Path,
    temporary: &Path,
    options: ReplaceOptions,
    fill: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<()> {
    let mut file = options.open(temporary)?;
    let mut written = fill(&mut file);
    if written.is_ok() && options.syncs {
        written = file.sync_all();
    }
    drop(file);

    let replaced = written.and_then(|()| fs::rename(temporary, path));
    if replaced.is_err() && options.removes_on_error {
        let _ = fs::remove_file(temporary);
    }
    replaced
}
