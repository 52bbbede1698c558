//! The names of the files that the path of a request stands for.

use std::ops::Deref;

use evenkeel_core::model::StaticFiles;
use evenkeel_core::route::path::{self, COMPRESSED_ENDINGS};

use super::folder::FolderEntry;
use crate::http::compress::CompressionAlgorithm;

/// The endings of compressed files beside their original, the preferred one first.
pub(super) const ENDINGS: [(&str, CompressionAlgorithm); 3] = [
    (COMPRESSED_ENDINGS[0], CompressionAlgorithm::Zstd),
    (COMPRESSED_ENDINGS[1], CompressionAlgorithm::Brotli),
    (COMPRESSED_ENDINGS[2], CompressionAlgorithm::Gzip),
];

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
