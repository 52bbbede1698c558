//! The names of the files that the path of a request stands for.

use std::borrow::Cow;

use evenkeel_core::route::path;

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
