//! Mounts a small file system for one folder, which a test can fill or make read-only. It is unmounted when dropped.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::need;

/// A mounted file system.
#[derive(Debug)]
pub struct Disk(PathBuf);

impl Disk {
    /// Mounts a file system of `kib` KiB on this folder.
    pub fn mount(at: &Path, kib: u32) -> Self {
        need::root();
        fs::create_dir_all(at).expect("can create a folder in the temporary folder");
        let size = format!("size={kib}k,mode=700");
        let mounted = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &size, "tmpfs"])
            .arg(at)
            .status();
        assert!(
            mounted.is_ok_and(|status| status.success()),
            "cannot mount a file system"
        );
        Self(at.to_path_buf())
    }

    /// Mounts the file system again with these options: `ro`, `rw`, `size=8m`.
    #[track_caller]
    pub fn remount(&self, how: &str) {
        let done = Command::new("mount")
            .args(["-o", &format!("remount,{how}")])
            .arg(&self.0)
            .status();
        assert!(done.is_ok_and(|status| status.success()), "mount failed");
    }

    /// Fills the file system.
    #[track_caller]
    pub fn fill(&self) {
        let mut file = fs::File::create(self.0.join("filler")).expect("can create a file");
        while file.write_all(&[0; 4 * 1024]).is_ok() {}
    }

    /// Frees the space that [`Disk::fill`] used.
    #[track_caller]
    pub fn empty(&self) {
        fs::remove_file(self.0.join("filler")).expect("can remove the file");
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}
