//! Opens static files. Decides which files of a folder clients can get.

use std::fs::{File, Metadata};
use std::io::{self, SeekFrom};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use cap_std::ambient_authority;
use cap_std::fs::{Dir, OpenOptions, OpenOptionsExt};
use rustix::fs::OFlags;
use tokio::io::{AsyncRead, AsyncSeek, ReadBuf};
use tower_http::services::fs::{Backend, File as OpenFile};

use crate::model::sanitize_line;
use crate::sys::{closed_folder, spawn_blocking};

/// Error number for a loop of symbolic links.
const LOOP: i32 = rustix::io::Errno::LOOP.raw_os_error();

/// The only name with a leading dot that is served, and only at the root of a folder (RFC 8615). Other hidden files are
/// not accessible.
const WELL_KNOWN: &str = ".well-known";

/// Opens files inside one folder only. No symbolic link leads out of it, even if somebody changes links at the same
/// time.
#[derive(Clone, Debug)]
pub(super) struct FolderBackend {
    root: Arc<Path>,
    /// Path of the first file that this process has no permission to read, or of the folder that is closed, as the log
    /// shows it.
    pub(super) forbidden: Arc<OnceLock<String>>,
}

impl FolderBackend {
    pub(super) fn new(root: &Path) -> Self {
        Self { root: Arc::from(root), forbidden: Arc::default() }
    }

    /// Opens the file or folder at a path that begins with the root.
    fn open_blocking(&self, path: &Path, flags: OFlags) -> io::Result<File> {
        let not_found = || io::Error::from(io::ErrorKind::NotFound);
        let inside = path.strip_prefix(&self.root).map_err(|_| not_found())?;
        let is_hidden = |(at, part): (usize, std::path::Component<'_>)| {
            let name = part.as_os_str();
            name.as_encoded_bytes().starts_with(b".") && !(at == 0 && name == WELL_KNOWN)
        };
        if inside.components().enumerate().any(is_hidden) {
            return Err(not_found());
        }
        let inside = if inside.as_os_str().is_empty() { Path::new(".") } else { inside };
        let mut options = OpenOptions::new();
        options.read(true).custom_flags(flags.bits().cast_signed());
        let opened =
            Dir::open_ambient_dir(&self.root, ambient_authority()).and_then(|root| root.open_with(inside, &options));
        opened.map(cap_std::fs::File::into_std).map_err(|error| {
            if error.kind() != io::ErrorKind::PermissionDenied && error.raw_os_error() != Some(LOOP) {
                return error;
            }
            // Errors of the operating system have a number. An error without one means that the path leads out of the
            // folder.
            if error.raw_os_error().is_some_and(|number| number != LOOP) {
                let closed = closed_folder(path);
                let _ = self.forbidden.set(sanitize_line(&closed.as_deref().unwrap_or(path).to_string_lossy()));
            }
            not_found()
        })
    }
}

impl Backend for FolderBackend {
    type File = ServedFile;
    type Metadata = Metadata;
    type OpenFuture = Pin<Box<dyn Future<Output = io::Result<ServedFile>> + Send>>;
    type MetadataFuture = Pin<Box<dyn Future<Output = io::Result<Metadata>> + Send>>;

    fn open(&self, path: PathBuf) -> Self::OpenFuture {
        let beneath = self.clone();
        Box::pin(async move {
            let opened = spawn_blocking(move || {
                // Otherwise, opening a named pipe would wait for its other end. Pipes are not served anyway.
                let file = beneath.open_blocking(&path, OFlags::NONBLOCK)?;
                if file.metadata()?.is_file() { Ok(file) } else { Err(io::ErrorKind::NotFound.into()) }
            });
            opened.await.map_err(io::Error::other)?.map(|file| ServedFile(tokio::fs::File::from_std(file)))
        })
    }

    fn metadata(&self, path: PathBuf) -> Self::MetadataFuture {
        let beneath = self.clone();
        Box::pin(async move {
            let task = spawn_blocking(move || beneath.open_blocking(&path, OFlags::PATH)?.metadata());
            task.await.map_err(io::Error::other)?
        })
    }
}

/// An open file, with the interface that tower-http needs.
#[derive(Debug)]
pub(super) struct ServedFile(tokio::fs::File);

impl AsyncRead for ServedFile {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl AsyncSeek for ServedFile {
    fn start_seek(mut self: Pin<&mut Self>, position: SeekFrom) -> io::Result<()> {
        Pin::new(&mut self.0).start_seek(position)
    }

    fn poll_complete(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<u64>> {
        Pin::new(&mut self.0).poll_complete(cx)
    }
}

impl OpenFile for ServedFile {
    type Metadata = Metadata;
    type MetadataFuture<'a> = Pin<Box<dyn Future<Output = io::Result<Metadata>> + Send + 'a>>;

    fn metadata(&self) -> Self::MetadataFuture<'_> {
        Box::pin(self.0.metadata())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn only_public_files_inside_the_folder_are_opened() {
        let folder = tempfile::tempdir().unwrap();
        let (root, outside) = (folder.path().join("site"), folder.path().join("secret"));
        std::fs::create_dir_all(root.join(".git")).unwrap();
        std::fs::create_dir_all(root.join(".well-known/sub/.well-known")).unwrap();
        for file in ["a", ".env", ".git/config", ".well-known/a", ".well-known/sub/.well-known/a"] {
            std::fs::write(root.join(file), "x").unwrap();
        }
        std::fs::write(&outside, "x").unwrap();
        std::os::unix::fs::symlink(&outside, root.join("out")).unwrap();
        std::os::unix::fs::symlink("/etc", root.join("etc")).unwrap();
        std::os::unix::fs::symlink("a", root.join("in")).unwrap();
        std::os::unix::fs::symlink("loop", root.join("loop")).unwrap();
        let backend = FolderBackend::new(&root);
        for (path, can_open) in [
            ("a", true),
            ("in", true),
            (".well-known/a", true),
            (".env", false),
            (".git/config", false),
            (".well-known/sub/.well-known/a", false),
            ("out", false),
            ("etc/passwd", false),
            ("loop", false),
            ("../secret", false),
            ("none", false),
        ] {
            let opened = backend.open_blocking(&root.join(path), OFlags::NONBLOCK);
            assert_eq!(opened.is_ok(), can_open, "{path}: {opened:?}");
        }
        assert!(backend.open_blocking(&outside, OFlags::NONBLOCK).is_err());
    }

    #[test]
    fn the_name_of_an_unreadable_file_is_logged_on_one_line() {
        let root = tempfile::tempdir().unwrap();
        std::fs::set_permissions(root.path(), std::fs::Permissions::from_mode(0o755)).unwrap();
        let closed = root.path().join("a\nERROR forged");
        std::fs::create_dir(&closed).unwrap();
        std::fs::set_permissions(&closed, std::fs::Permissions::from_mode(0o600)).unwrap();
        let backend = FolderBackend::new(root.path());
        let opened =
            evenkeel_testing::without_privileges(|| backend.open_blocking(&closed.join("file"), OFlags::NONBLOCK));
        assert_eq!(opened.unwrap_err().kind(), io::ErrorKind::NotFound);
        assert!(backend.forbidden.get().is_some_and(|file| file.ends_with("/a ERROR forged")));
    }
}
