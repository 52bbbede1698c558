//! Opens static files. Decides which files of a folder clients can get. All of this may wait for the disk.

use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cap_std::ambient_authority;
use cap_std::fs::{Dir, OpenOptions, OpenOptionsExt};
use evenkeel_core::model::sanitize_line;
use evenkeel_core::route::path;
use evenkeel_core::sys::closed_folder;
use rustix::fs::OFlags;
use rustix::io::Errno;

use super::file::StaticFile;
use crate::http::compress::CompressionAlgorithm;

/// The only name with a leading dot that is served, and only at the root of a folder (RFC 8615). Other hidden files are
/// not accessible.
const WELL_KNOWN: &str = ".well-known";

/// The endings of compressed files beside their original, the preferred one first.
const ENDINGS: [(&str, CompressionAlgorithm); 3] =
    [(".zst", CompressionAlgorithm::Zstd), (".br", CompressionAlgorithm::Brotli), (".gz", CompressionAlgorithm::Gzip)];

/// The content of a folder at the path of a request.
#[derive(Debug)]
pub(super) enum FolderEntry {
    /// The file and its compressed neighbors, as far as they exist.
    Files {
        plain: Option<Arc<StaticFile>>,
        compressed: Vec<Arc<StaticFile>>,
        /// Path of a file that this process has no permission to read, or of the folder that is closed, as the log
        /// shows it.
        forbidden: Option<String>,
    },
    /// A folder, whose path in the request lacks the slash at its end.
    Folder,
    Broken(io::Error),
}

impl FolderEntry {
    const NOTHING: Self = Self::Files { plain: None, compressed: Vec::new(), forbidden: None };

    /// Opens the files for the path of a request. No symbolic link leads out of `root`, even if somebody changes links
    /// at the same time.
    pub(super) fn open(root: &Path, requested: &[u8]) -> Self {
        let Some(inside) = path_in_folder(requested) else { return Self::NOTHING };
        let folder = Dir::open_ambient_dir(root, ambient_authority());
        let media_type = media_type(&inside);
        let (mut plain, mut compressed, mut forbidden) = (None, Vec::new(), None);
        for (ending, encoding) in [("", None)].into_iter().chain(ENDINGS.map(|(ending, of)| (ending, Some(of)))) {
            let mut name = OsString::from(&inside);
            name.push(ending);
            let opened = match &folder {
                Ok(folder) => open_file(folder, name.as_ref(), &media_type, encoding),
                Err(error) => Err(error.raw_os_error().map_or(error.kind().into(), io::Error::from_raw_os_error)),
            };
            match opened.map_err(|error| (Errno::from_io_error(&error), error)) {
                Ok(file) if encoding.is_none() => plain = Some(Arc::new(file)),
                Ok(file) => compressed.push(Arc::new(file)),
                Err((Some(Errno::ISDIR), _)) if encoding.is_none() && !requested.ends_with(b"/") => {
                    return Self::Folder;
                }
                Err((Some(Errno::ACCESS | Errno::PERM), _)) => {
                    let file = root.join(name);
                    let shown = || sanitize_line(&closed_folder(&file).as_deref().unwrap_or(&file).to_string_lossy());
                    forbidden.get_or_insert_with(shown);
                }
                // Errors of the operating system have a number. An error without one means that the path leads out of
                // the folder, or is no valid name.
                Err((None | Some(Errno::NOENT | Errno::NOTDIR | Errno::ISDIR), _)) => {}
                Err((Some(Errno::LOOP | Errno::NAMETOOLONG | Errno::INVAL | Errno::NXIO), _)) => {}
                Err((_, error)) => return Self::Broken(error),
            }
        }
        Self::Files { plain, compressed, forbidden }
    }

    /// Returns all files of the entry.
    pub(super) fn files(&self) -> impl Iterator<Item = &Arc<StaticFile>> {
        let files =
            if let Self::Files { plain, compressed, .. } = self { Some(plain.iter().chain(compressed)) } else { None };
        files.into_iter().flatten()
    }
}

/// Returns the relative path of the file for the path of a request; `None` if no such file may be served.
fn path_in_folder(requested: &[u8]) -> Option<PathBuf> {
    let decoded = path::decode(&requested[requested.iter().take_while(|&&byte| byte == b'/').count()..]);
    let decoded = std::str::from_utf8(&decoded).ok().filter(|path| !path.starts_with('/'))?;
    let mut inside = PathBuf::from(".");
    for (at, name) in decoded.split('/').filter(|name| !matches!(*name, "" | ".")).enumerate() {
        if name.starts_with('.') && (at, name) != (0, WELL_KNOWN) {
            return None;
        }
        inside.push(name);
    }
    if requested.ends_with(b"/") {
        inside.push("index.html");
    }
    Some(inside)
}

/// Returns the value of `Content-Type` for a file with this name.
fn media_type(file: &Path) -> String {
    let guessed = mime_guess::from_path(file).first_raw().unwrap_or("application/octet-stream");
    let needs_charset = guessed.starts_with("text/") && !guessed.contains(';');
    [guessed, if needs_charset { "; charset=utf-8" } else { "" }].concat()
}

fn open_file(
    folder: &Dir,
    name: &Path,
    media_type: &str,
    encoding: Option<CompressionAlgorithm>,
) -> io::Result<StaticFile> {
    // Otherwise, opening a named pipe would wait for its other end. Pipes are not served anyway.
    let opened =
        folder.open_with(name, OpenOptions::new().read(true).custom_flags(OFlags::NONBLOCK.bits().cast_signed()));
    // The files of a folder can be readable although their list is not.
    let is_folder = |error: &io::Error| error.kind() == ErrorKind::PermissionDenied && folder.is_dir(name);
    let file = opened.map_err(|error| if is_folder(&error) { Errno::ISDIR.into() } else { error })?.into_std();
    match file.metadata()? {
        found if found.is_file() => StaticFile::load(file, &found, media_type.to_owned(), encoding),
        found => Err(if found.is_dir() { Errno::ISDIR } else { Errno::NOENT }.into()),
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
            ("%2e%2e/secret", false),
            (&outside.to_string_lossy().replace('/', "%2f"), false),
            ("a/", false),
            ("a%00", false),
            (&"a".repeat(5_000), false),
            ("none", false),
        ] {
            let opened = FolderEntry::open(&root, format!("/{path}").as_bytes());
            let is_expected =
                matches!(&opened, FolderEntry::Files { plain, forbidden: None, .. } if plain.is_some() == can_open);
            assert!(is_expected, "{path}: {opened:?}");
        }
    }

    #[test]
    fn the_name_of_an_unreadable_file_is_logged_on_one_line() {
        let root = tempfile::tempdir().unwrap();
        std::fs::set_permissions(root.path(), std::fs::Permissions::from_mode(0o755)).unwrap();
        let closed = root.path().join("a\nERROR forged");
        std::fs::create_dir(&closed).unwrap();
        std::fs::set_permissions(&closed, std::fs::Permissions::from_mode(0o600)).unwrap();
        let opened =
            evenkeel_testing::without_privileges(|| FolderEntry::open(root.path(), b"/a%0AERROR%20forged/file"));
        let FolderEntry::Files { plain: None, forbidden: Some(file), .. } = opened else { panic!("{opened:?}") };
        assert!(file.ends_with("/a ERROR forged"), "{file}");
    }

    #[test]
    fn a_folder_whose_list_is_closed_is_still_a_folder() {
        let root = tempfile::tempdir().unwrap();
        std::fs::set_permissions(root.path(), std::fs::Permissions::from_mode(0o755)).unwrap();
        std::fs::create_dir(root.path().join("sub")).unwrap();
        std::fs::set_permissions(root.path().join("sub"), std::fs::Permissions::from_mode(0o311)).unwrap();
        let opened = evenkeel_testing::without_privileges(|| FolderEntry::open(root.path(), b"/sub"));
        assert!(matches!(opened, FolderEntry::Folder), "{opened:?}");
    }

    #[test]
    fn a_file_from_before_1970_is_served_without_validators() {
        let root = tempfile::tempdir().unwrap();
        let file = std::fs::File::create(root.path().join("old")).unwrap();
        file.set_modified(std::time::UNIX_EPOCH - std::time::Duration::from_secs(60)).unwrap();
        let opened = FolderEntry::open(root.path(), b"/old");
        assert!(opened.files().next().is_some_and(|file| file.validators.is_none()), "{opened:?}");
    }
}
