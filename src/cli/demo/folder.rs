//! Temporary folder with the data of the demo's peers. It is removed when the demo ends.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// A folder that is removed when this is dropped.
#[derive(Debug)]
pub(super) struct TemporaryFolder(PathBuf);

impl TemporaryFolder {
    /// Creates a folder in the system's temporary folder, which only this user can read.
    pub(super) fn new() -> io::Result<Self> {
        /// Maximum number of leftover folders of earlier demos with the same process id.
        const LEFT_OVER_MAX: u32 = 100;

        let mut left_over = 0;
        loop {
            let name = format!("evenkeel-demo-{}-{left_over}", std::process::id());
            let path = std::env::temp_dir().join(name);
            match DirBuilder::new().mode(0o700).create(&path) {
                Ok(()) => return Ok(Self(path)),
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists && left_over < LEFT_OVER_MAX => {
                    left_over += 1;
                }
                Err(error) => return Err(error),
            }
        }
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for TemporaryFolder {
    fn drop(&mut self) {
        // If the removal fails, the system cleans up its temporary folder at some point.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_temporary_folder_is_deleted_with_its_contents() {
        let (a, b) = (TemporaryFolder::new().unwrap(), TemporaryFolder::new().unwrap());
        assert_ne!(a.path(), b.path());
        let path = a.path().to_owned();
        std::fs::create_dir(path.join("demo-1")).unwrap();
        std::fs::write(path.join("demo-1/vote"), "x").unwrap();
        drop(a);
        assert!(!path.exists() && b.path().exists());
    }
}
