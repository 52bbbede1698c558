//! The files of a configuration, and the directives in them.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use evenkeel_core::route::matches_pattern;
use evenkeel_core::sys::{TextError, decode_text};

use crate::TranslationError;

/// Maximum size of a configuration with all of its includes, each counted as often as it is included.
pub const INPUT_BYTES_MAX: usize = 8 * 1024 * 1024;
/// The size that a smaller file counts as, which limits the number of files.
const FILE_BYTES_MIN: usize = 512;

/// A line of a file.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct SourceLine {
    /// The path of the file.
    pub file: Arc<str>,
    /// Counted from 1.
    pub line: u32,
}

impl std::fmt::Display for SourceLine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}", self.file, self.line)
    }
}

/// A directive of nginx, or a line or section of HAProxy.
#[derive(Debug)]
pub(crate) struct Directive {
    pub(crate) name: String,
    pub(crate) args: Vec<String>,
    pub(crate) children: Vec<Directive>,
    pub(crate) is_block: bool,
    pub(crate) place: SourceLine,
    /// True once the translation has used the directive.
    pub(crate) is_used: Cell<bool>,
    /// True once the translation has found a reason not to use the directive.
    pub(crate) is_dismissed: Cell<bool>,
}

impl Directive {
    /// Creates a directive from its words, of which the first one is its name.
    pub(crate) fn new(mut words: Vec<String>, place: SourceLine) -> Self {
        let name = if words.is_empty() {
            String::new()
        } else {
            words.remove(0)
        };
        Self {
            name,
            args: words,
            children: Vec::new(),
            is_block: false,
            place,
            is_used: Cell::new(false),
            is_dismissed: Cell::new(false),
        }
    }

    /// Creates a block that is not written, but that the configuration implies.
    pub(crate) fn implied_block(name: &str, children: Vec<Self>, place: SourceLine) -> Self {
        Self {
            children,
            is_block: true,
            ..Self::new(vec![name.to_owned()], place)
        }
    }

    /// Returns an argument, which is empty if there is none at this position.
    pub(crate) fn arg(&self, position: usize) -> &str {
        self.args.get(position).map_or("", String::as_str)
    }

    pub(crate) fn has_arg(&self, word: &str) -> bool {
        self.args.iter().any(|arg| arg == word)
    }

    /// Returns the argument that follows `word`.
    pub(crate) fn arg_after(&self, word: &str) -> Option<&str> {
        let position = self.args.iter().position(|arg| arg == word)?;
        self.args.get(position + 1).map(String::as_str)
    }

    /// Returns the value of an argument such as `weight=3`.
    pub(crate) fn parameter(&self, name: &str) -> Option<&str> {
        self.args
            .iter()
            .find_map(|arg| arg.strip_prefix(name)?.strip_prefix('='))
    }

    /// Marks the directive as used.
    pub(crate) fn used(&self) -> &Self {
        self.is_used.set(true);
        self
    }

    /// Records that the directive and all inside it need no translation: they have no effect in the original, or their
    /// requests are refused.
    pub(crate) fn dismiss(&self) {
        self.is_dismissed.set(true);
    }

    /// Returns the directives of this name in the block, and marks them as used.
    pub(crate) fn children_named<'d>(&'d self, name: &'d str) -> impl DoubleEndedIterator<Item = &'d Self> {
        self.children
            .iter()
            .filter(move |child| child.name == name)
            .map(Self::used)
    }
}

/// The place from which the files that a configuration names are read.
pub(crate) struct SourceFiles {
    /// The files in the output of `nginx -T`, by their paths. With them, includes are not read from the disk.
    dumped: Option<BTreeMap<PathBuf, String>>,
    /// False if nothing may be read from the disk.
    has_disk: bool,
    bytes_left: usize,
}

impl SourceFiles {
    pub(crate) fn on_disk() -> Self {
        Self {
            dumped: None,
            has_disk: true,
            bytes_left: INPUT_BYTES_MAX,
        }
    }

    #[cfg(any(test, fuzzing))]
    pub(crate) fn without_disk() -> Self {
        Self {
            has_disk: false,
            ..Self::on_disk()
        }
    }

    pub(crate) fn use_dump(&mut self, files: BTreeMap<PathBuf, String>) {
        self.dumped = Some(files);
    }

    /// Counts a text against the limit of the whole input.
    pub(crate) fn count(&mut self, bytes: usize) -> Result<(), TranslationError> {
        let left = self.bytes_left.checked_sub(bytes.max(FILE_BYTES_MIN));
        self.bytes_left = left.ok_or(TranslationError::TooLarge)?;
        Ok(())
    }

    /// Returns the text of an included file; `None` if it cannot be read.
    pub(crate) fn read_included(&mut self, path: &Path) -> Result<Option<String>, TranslationError> {
        let text = match &self.dumped {
            Some(files) => files.get(path).cloned(),
            None => self.read_from_disk(path),
        };
        self.count(text.as_ref().map_or(0, String::len))?;
        Ok(text)
    }

    /// Returns the text of a file of users, addresses or certificates; `None` if it cannot be read.
    pub(crate) fn read_list(&mut self, path: &Path) -> Option<String> {
        let text = self.read_from_disk(path)?;
        self.count(text.len()).ok()?;
        Some(text)
    }

    fn read_from_disk(&self, path: &Path) -> Option<String> {
        // Reading a pipe or a device may never end.
        if !self.has_disk || !path.is_file() {
            return None;
        }
        decode(&read_limited(File::open(path).ok()?).ok()?).ok()
    }

    pub(crate) fn exists(&self, path: &Path) -> bool {
        match &self.dumped {
            Some(files) => files.keys().any(|file| file.starts_with(path)),
            None => self.has_disk && path.exists(),
        }
    }

    /// Returns false if a folder is known to be missing. The output of `nginx -T` shows no empty folders.
    pub(crate) fn has_folder(&self, path: &Path) -> bool {
        self.dumped.is_some() || path.as_os_str().is_empty() || self.exists(path)
    }

    /// Returns one path for all spellings of the path of a file.
    pub(crate) fn identity(&self, path: &Path) -> PathBuf {
        let is_on_disk = self.has_disk && self.dumped.is_none();
        let canonical = if is_on_disk { path.canonicalize().ok() } else { None };
        canonical.unwrap_or_else(|| path.to_owned())
    }

    /// Returns the files that match a path with `*`, sorted. Returns `None` if one of its folders cannot be read.
    pub(crate) fn expand(&self, pattern: &Path) -> Option<Vec<PathBuf>> {
        let mut found = vec![PathBuf::new()];
        for part in pattern {
            let part_text = part.as_encoded_bytes();
            let mut longer = Vec::new();
            for folder in &found {
                if !part_text.contains(&b'*') {
                    longer.push(folder.join(part));
                    continue;
                }

                for entry in self.list(folder)? {
                    let name = entry.file_name().unwrap_or_default().as_encoded_bytes();
                    if !name.starts_with(b".") && matches_pattern(part_text, name, false) {
                        longer.push(entry);
                    }
                }
            }
            if longer.len() > INPUT_BYTES_MAX / FILE_BYTES_MIN {
                return None;
            }
            found = longer;
        }

        found.retain(|path| self.exists(path));
        found.sort();
        found.dedup();
        Some(found)
    }

    /// Returns the entries of a folder, and none if it does not exist.
    fn list(&self, folder: &Path) -> Option<Vec<PathBuf>> {
        if let Some(files) = &self.dumped {
            let first_name = |file: &PathBuf| Some(folder.join(file.strip_prefix(folder).ok()?.iter().next()?));
            return Some(files.keys().filter_map(first_name).collect());
        }
        if !self.has_disk {
            return Some(Vec::new());
        }

        let is_working_folder = folder.as_os_str().is_empty();
        match fs::read_dir(if is_working_folder { Path::new(".") } else { folder }) {
            Ok(entries) => Some(entries.flatten().map(|entry| folder.join(entry.file_name())).collect()),
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => None,
            Err(_) => Some(Vec::new()),
        }
    }
}

/// Reads at most one byte more than the limit of the input.
pub(crate) fn read_limited(from: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    from.take(INPUT_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Decodes a file as editors save it. Bytes that are not UTF-8 become U+FFFD, which only comments may have.
pub(crate) fn decode(bytes: &[u8]) -> Result<String, TextError> {
    let text = match decode_text(bytes) {
        Ok(text) => text,
        Err(TextError::Utf8 { .. }) => String::from_utf8_lossy(bytes),
        Err(error) => return Err(error),
    };
    Ok(text.replace("\r\n", "\n"))
}
