//! Decides which files of a folder clients can get, and opens them.

use std::ffi::{OsStr, OsString};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use evenkeel_core::route::path;
use evenkeel_core::sys::SettingPath;

use super::file::StaticFile;
use super::missing::{MissingCause, MissingFile};
use super::names::ENDINGS;
use super::root::{FileAccess, FolderRoot};

/// The only name with a leading dot that is served, and only at the root of a folder (RFC 8615). Other hidden files are
/// not accessible.
const WELL_KNOWN: &str = ".well-known";
/// The beginnings of the media types whose files are compressed already. No copies of them are looked for.
const COMPRESSED_TYPES: [&str; 6] = [
    "image/avif",
    "image/gif",
    "image/jpeg",
    "image/png",
    "image/webp",
    "video/",
];

/// The content of a folder at the path of a request.
#[derive(Debug)]
pub(super) enum FolderEntry {
    /// The file, and those of its compressed copies that are up to date.
    Files {
        plain: Arc<StaticFile>,
        compressed: Vec<Arc<StaticFile>>,
    },
    /// A folder, whose path in the request lacks the slash at its end.
    Folder,
    Missing(MissingFile),
    Broken(io::Error),
}

/// The files that a request can use.
#[derive(Clone, Copy, Debug)]
pub(super) struct WantedFiles<'p> {
    /// The path of the request.
    pub(super) path: &'p [u8],
    /// False if the client accepts no compressed copy, so that none is looked for.
    pub(super) with_copies: bool,
}

impl<'p> WantedFiles<'p> {
    /// Returns the files at a path, with their compressed copies.
    pub(super) fn all_at(path: &'p [u8]) -> Self {
        Self {
            path,
            with_copies: true,
        }
    }
}

impl FolderEntry {
    /// Opens the root of a folder, and in it the files for the path of a request. This may wait for the disk. Also
    /// returns the root if it was opened.
    pub(super) fn open(root: &SettingPath, wanted: WantedFiles<'_>) -> (Self, Option<FolderRoot>) {
        let root_path = root.as_written();
        let decoded = path::decode(wanted.path);
        let inside = path_in_folder(&decoded);
        if let Some(cause) = find_refusal(&inside) {
            return (Self::Missing(MissingFile::new(&root_path.join(inside), cause)), None);
        }

        let root = match FolderRoot::open(root) {
            Ok(root) => root,
            Err(error) => return (Self::from_root_error(root_path, error), None),
        };
        let entry = match Self::open_files(&root, &inside, wanted.with_copies, FileAccess::Blocking) {
            Ok(files) => files,
            Err(error) if error.kind() == ErrorKind::IsADirectory && !decoded.ends_with(b"/") => Self::Folder,
            Err(error) => Self::from_error(&root_path.join(inside), error),
        };
        (entry, Some(root))
    }

    /// Opens the files for the path of a request in a root that is open already. Returns `None` if that fails: then
    /// [`Self::open`] decides, because a new release may have replaced the root.
    pub(super) fn open_in(root: &FolderRoot, wanted: WantedFiles<'_>, access: FileAccess) -> Option<Self> {
        let inside = path_in_folder(&path::decode(wanted.path));
        if find_refusal(&inside).is_some() {
            return None;
        }
        Self::open_files(root, &inside, wanted.with_copies, access).ok()
    }

    fn open_files(root: &FolderRoot, inside: &Path, with_copies: bool, access: FileAccess) -> io::Result<Self> {
        let plain = StaticFile::load(root.open_file(inside, access)?, media_type(inside), None, access)?;

        let is_compressed = COMPRESSED_TYPES.iter().any(|known| plain.media_type.starts_with(known));
        let compressed = if with_copies && !is_compressed {
            open_copies(root, inside, &plain, access)?
        } else {
            Vec::new()
        };

        let plain = Arc::new(plain);
        Ok(Self::Files { plain, compressed })
    }

    fn from_root_error(root: &Path, error: io::Error) -> Self {
        if error.kind() == ErrorKind::NotFound {
            Self::Missing(MissingFile::new(root, MissingCause::NoRoot))
        } else if SettingPath::is_escape(&error) {
            Self::Missing(MissingFile::new(root, MissingCause::RootNotPermitted))
        } else {
            Self::from_error(root, error)
        }
    }

    fn from_error(file: &Path, error: io::Error) -> Self {
        match MissingCause::from_error(&error) {
            Some(cause) => Self::Missing(MissingFile::new(file, cause)),
            None => Self::Broken(error),
        }
    }

    /// Returns all files of the entry.
    pub(super) fn files(&self) -> impl Iterator<Item = &Arc<StaticFile>> {
        let files = match self {
            Self::Files { plain, compressed } => Some(std::iter::once(plain).chain(compressed)),
            _ => None,
        };
        files.into_iter().flatten()
    }
}

/// Returns the relative path of the file for the decoded path of a request.
pub(super) fn path_in_folder(decoded: &[u8]) -> PathBuf {
    let names = decoded
        .split(|&byte| byte == b'/')
        .filter(|name| !matches!(*name, b"" | b"."));
    let mut inside: PathBuf = names.map(OsStr::from_bytes).collect();

    // Routes read `/report%2F` as `/report/`, so it must not be the file `/report`.
    if decoded.ends_with(b"/") {
        inside.push(path::INDEX);
    }
    inside
}

/// Returns the reason why no file with this relative path may be served.
fn find_refusal(inside: &Path) -> Option<MissingCause> {
    let Some(inside) = inside.to_str() else {
        return Some(MissingCause::InvalidName);
    };

    for (depth, name) in inside.split('/').enumerate() {
        if name.starts_with('.') && (depth, name) != (0, WELL_KNOWN) {
            return Some(MissingCause::Hidden);
        }
    }
    None
}

/// Opens the compressed copies of a file. Clients get the original in place of a copy that is outdated or unreadable.
/// Fails if only a blocking access could tell.
fn open_copies(
    root: &FolderRoot,
    inside: &Path,
    original: &StaticFile,
    access: FileAccess,
) -> io::Result<Vec<Arc<StaticFile>>> {
    let mut copies = Vec::new();
    for (ending, encoding) in ENDINGS {
        let name: OsString = [inside.as_os_str(), ending.as_ref()].join(OsStr::new(""));
        let load = |file| StaticFile::load(file, original.media_type.clone(), Some(encoding), access);

        match root.open_unlikely_file(name.as_ref(), access).and_then(load) {
            Ok(copy) if copy.is_older_than(original) => {}
            Ok(copy) => copies.push(Arc::new(copy)),
            Err(error) if access == FileAccess::Blocking || error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(copies)
}

/// Returns the value of `Content-Type` for a file with this name.
fn media_type(file: &Path) -> String {
    let guessed = mime_guess::from_path(file)
        .first_raw()
        .unwrap_or("application/octet-stream");
    let needs_charset = guessed.starts_with("text/") && !guessed.contains(';');
    [guessed, if needs_charset { "; charset=utf-8" } else { "" }].concat()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn open(root: &Path, requested: &[u8]) -> FolderEntry {
        let path = SettingPath::unconfined(root.to_owned());
        let wanted = WantedFiles::all_at(requested);
        let (entry, _) = FolderEntry::open(&path, wanted);

        // An open root must never give a file that a closed one refuses.
        let root = FolderRoot::open(&path).unwrap();
        for access in [
            FileAccess::Blocking,
            FileAccess::Cached { records_access: false },
            FileAccess::Memory,
        ] {
            let is_opened = FolderEntry::open_in(&root, wanted, access).is_some();
            assert!(!is_opened || entry.files().count() == 1, "{access:?}: {entry:?}");
        }
        entry
    }

    #[test]
    fn only_public_files_inside_the_folder_are_opened() {
        let folder = tempfile::tempdir().unwrap();
        let (root, outside) = (folder.path().join("site"), folder.path().join("secret"));
        std::fs::create_dir_all(root.join(".git")).unwrap();
        std::fs::create_dir_all(root.join(".well-known/sub/.well-known")).unwrap();
        for file in [
            "a",
            ".env",
            ".git/config",
            ".well-known/a",
            ".well-known/sub/.well-known/a",
        ] {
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
            ("a%2f", false),
            ("a%00", false),
            (&"a".repeat(5_000), false),
            ("none", false),
        ] {
            let opened = open(&root, format!("/{path}").as_bytes());
            let is_expected = match &opened {
                FolderEntry::Files { .. } => can_open,
                FolderEntry::Missing(missing) => !can_open && missing.cause != MissingCause::Forbidden,
                _ => false,
            };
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
        let opened = evenkeel_testing::without_privileges(|| open(root.path(), b"/a%0AERROR%20forged/file"));
        let FolderEntry::Missing(MissingFile {
            path: file,
            cause: MissingCause::Forbidden,
        }) = opened
        else {
            panic!("{opened:?}")
        };
        assert!(file.ends_with("/a ERROR forged"), "{file}");
    }

    #[test]
    fn copies_are_opened_only_if_they_can_be_of_use() {
        let root = tempfile::tempdir().unwrap();
        let path = SettingPath::unconfined(root.path().to_owned());

        for (name, with_copies, files) in [("a.svg", true, 2), ("a.svg", false, 1), ("a.png", true, 1)] {
            std::fs::write(root.path().join(name), "plain").unwrap();
            std::fs::write(root.path().join(format!("{name}.gz")), "copy").unwrap();

            let wanted = WantedFiles {
                path: name.as_bytes(),
                with_copies,
            };
            assert_eq!(FolderEntry::open(&path, wanted).0.files().count(), files, "{wanted:?}");
        }
    }

    #[test]
    fn a_folder_whose_list_is_closed_is_still_a_folder() {
        let root = tempfile::tempdir().unwrap();
        std::fs::set_permissions(root.path(), std::fs::Permissions::from_mode(0o755)).unwrap();
        std::fs::create_dir(root.path().join("sub")).unwrap();
        std::fs::set_permissions(root.path().join("sub"), std::fs::Permissions::from_mode(0o311)).unwrap();
        let opened = evenkeel_testing::without_privileges(|| open(root.path(), b"/sub"));
        assert!(matches!(opened, FolderEntry::Folder), "{opened:?}");
    }

    #[test]
    fn a_file_from_before_1970_is_served_without_validators() {
        let root = tempfile::tempdir().unwrap();
        let file = std::fs::File::create(root.path().join("old")).unwrap();
        file.set_modified(std::time::UNIX_EPOCH - std::time::Duration::from_secs(60))
            .unwrap();
        let opened = open(root.path(), b"/old");
        assert!(
            opened.files().next().is_some_and(|file| file.validators.is_none()),
            "{opened:?}"
        );
    }
}
