//! Files with secrets. Only their owner can read them, and existing ones are overwritten only by `replace`.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use evenkeel_core::sys::{self, ReplaceOptions};

/// Permissions of a file with a secret: read and write for the owner only.
const MODE: u32 = 0o600;

/// Creates a file with `secret` as its only line. If that fails, no file is left.
pub(crate) fn create(path: &Path, secret: &str) -> io::Result<()> {
    create_with(path, |file| write_line(file, secret))
}

/// Like [`create`], but replaces an existing file once the new one is complete.
pub(crate) fn replace(path: &Path, secret: &str) -> io::Result<()> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(format!(".{}.new", std::process::id()));
    let options = ReplaceOptions {
        mode: MODE,
        must_be_new: true,
        syncs: true,
        removes_on_error: true,
    };
    sys::replace_file(path, Path::new(&temporary), options, |file| write_line(file, secret))
}

fn write_line(file: &mut File, secret: &str) -> io::Result<()> {
    file.write_all(secret.as_bytes())?;
    file.write_all(b"\n")
}

fn create_with(path: &Path, fill: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(MODE).open(path)?;
    let written = fill(&mut file).and_then(|()| file.sync_all());
    if written.is_err() {
        // A part of a secret is of no use, and the next attempt would not replace it.
        let _ = fs::remove_file(path);
    }
    written
}

/// Returns the hint for an error of [`create`]. `if_exists` is the hint if the file already exists.
pub(crate) fn hint<'h>(error: &io::Error, if_exists: &'h str) -> &'h str {
    match error.kind() {
        io::ErrorKind::AlreadyExists => if_exists,
        io::ErrorKind::NotFound => "Create the folder first.",
        io::ErrorKind::PermissionDenied => "Choose a folder that this user can write to.",
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => "Free some disk space, or choose another disk.",
        _ => "Check the disk, or choose another folder.",
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_secret_file_is_private_and_never_overwritten() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("secret");
        create(&file, "one").unwrap();
        assert_eq!(create(&file, "two").unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(fs::read_to_string(&file).unwrap(), "one\n");
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, MODE);
    }

    #[test]
    fn a_failed_write_leaves_no_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("secret");
        let fill = |file: &mut File| -> io::Result<()> {
            file.write_all(b"on")?;
            Err(io::ErrorKind::StorageFull.into())
        };
        assert_eq!(create_with(&path, fill).unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert!(!path.exists());
        create(&path, "one").unwrap();
        assert_eq!(
            create_with(&path, fill).unwrap_err().kind(),
            io::ErrorKind::AlreadyExists
        );
        assert_eq!(
            fs::read_to_string(&path).unwrap(),
            "one\n",
            "the existing file is unchanged"
        );
    }
}
