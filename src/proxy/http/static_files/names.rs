//! The names of the files that the path of a request stands for.

use std::borrow::Cow;
use std::ops::Deref;

use evenkeel_core::model::StaticFiles;
use evenkeel_core::route::path;

use super::folder::FolderEntry;
use crate::http::compress::CompressionAlgorithm;

/// The file that a request for a folder gets.
pub(super) const INDEX: &str = "index.html";

/// The endings of compressed files beside their original, the preferred one first.
pub(super) const ENDINGS: [(&str, CompressionAlgorithm); 3] = [
    (".zst", CompressionAlgorithm::Zstd),
    (".br", CompressionAlgorithm::Brotli),
    (".gz", CompressionAlgorithm::Gzip),
];

/// Returns the normalized path of the file for a request target.
pub(crate) fn file_path(target: &[u8]) -> Cow<'_, [u8]> {
    let mut file = path::normalize(path::without_query(target));
    if file.ends_with(b"/") {
        file.to_mut().extend_from_slice(INDEX.as_bytes());
    }
    file
}

/// Returns the path of the original, if this is the path of a compressed copy.
pub(crate) fn original_of(file: &[u8]) -> Option<&[u8]> {
    ENDINGS
        .iter()
        .find_map(|(ending, _)| file.strip_suffix(ending.as_bytes()))
}

/// Returns the entry that a route has for a path, and the path of its file if that has an added extension. `look_up`
/// returns the entry at a path.
pub(super) async fn find_entry<E: Deref<Target = FolderEntry>, F: Future<Output = E>>(
    files: &StaticFiles,
    requested: &[u8],
    look_up: impl Fn(Vec<u8>) -> F,
) -> (Option<Vec<u8>>, E) {
    let entry = look_up(requested.to_vec()).await;
    if !matches!(*entry, FolderEntry::Missing(_) | FolderEntry::Folder) || path::decode(requested).ends_with(b"/") {
        return (None, entry);
    }

    if let Some(extension) = &files.extension {
        let with_extension = [requested, extension.as_bytes()].concat();
        let other = look_up(with_extension.clone()).await;
        if matches!(*other, FolderEntry::Files { .. }) {
            return (Some(with_extension), other);
        }
    }

    // A folder without an index must not redirect a path that the application has.
    if files.otherwise.is_some() && matches!(*entry, FolderEntry::Folder) {
        let index = look_up([requested, b"/"].concat()).await;
        if matches!(*index, FolderEntry::Missing(_)) {
            return (None, index);
        }
    }
    (None, entry)
}
