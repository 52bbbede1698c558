//! Mounts a small file system for one folder, which a test can fill or make read-only. It is unmounted when dropped.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::need;
use crate::wait::wait_for;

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
        // The kernel makes no file system read-only while a peer is writing a file there.
        wait_for("a moment without open files", Duration::from_secs(10), || {
            let mut command = Command::new("mount");
            command.env("LC_ALL", "C").args(["-o", &format!("remount,{how}")]);
            let done = command.arg(&self.0).output().expect("can run mount");
            let error = String::from_utf8_lossy(&done.stderr);
            assert!(done.status.success() || error.contains("busy"), "{error}");
            done.status.success().then_some(())
        });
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
