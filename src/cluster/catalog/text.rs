//! The text that people wrote for a catalog, with its comments. It may have passwords, so only admins may see it or
//! its hash.

use std::fmt;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};

use super::json::Etag;

/// Maximum size of a text before compression, in bytes.
pub const TEXT_BYTES_MAX: usize = 1024 * 1024;
/// Beginning of the warning of a write that succeeded without its text. A colon and the reason follow.
pub const TEXT_NOT_STORED: &str = "The text of the catalog is not stored";

/// The default level of zstd, which takes milliseconds for the largest text.
const COMPRESSION_LEVEL: i32 = 3;

/// Hash of a text before compression.
#[derive(Clone, Copy, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub struct TextHash(pub(super) Etag);

impl TextHash {
    /// Creates a hash from its bytes.
    pub const fn new(bytes: [u8; 16]) -> Self {
        Self(Etag::new(bytes))
    }

    fn from_text(text: &str) -> Self {
        Self(Etag::from_content(text.as_bytes()))
    }
}

/// Leaves out the value, with which a reader could test guesses of a password.
impl fmt::Debug for TextHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TextHash(..)")
    }
}

/// The compressed text of a catalog. Clones share it.
#[derive(Clone, Deserialize, Eq, PartialEq, Serialize)]
pub struct CatalogText {
    hash: TextHash,
    /// One frame of zstd, in base64.
    zstd: Arc<str>,
}

/// Error for a text of more than [`TEXT_BYTES_MAX`] bytes.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("it has {length} bytes, and the limit is {TEXT_BYTES_MAX}")]
pub struct TextTooLargeError {
    length: usize,
}

impl CatalogText {
    /// Compresses a text. Blocks.
    pub fn new(text: &str) -> Result<Self, TextTooLargeError> {
        let too_large = TextTooLargeError { length: text.len() };
        if text.len() > TEXT_BYTES_MAX {
            return Err(too_large);
        }

        // Compression fails only for lack of memory.
        let compressed = zstd::bulk::compress(text.as_bytes(), COMPRESSION_LEVEL).map_err(|_| too_large)?;
        Ok(Self {
            hash: TextHash::from_text(text),
            zstd: STANDARD.encode(compressed).into(),
        })
    }

    /// Returns the text, or `None` if it is damaged. Blocks.
    pub fn read(&self) -> Option<String> {
        let compressed = STANDARD.decode(self.zstd.as_bytes()).ok()?;
        let mut bytes = zstd::bulk::decompress(&compressed, TEXT_BYTES_MAX).ok()?;
        bytes.shrink_to_fit();

        let text = String::from_utf8(bytes).ok()?;
        (TextHash::from_text(&text) == self.hash).then_some(text)
    }

    /// Returns the hash by which the history refers to the text.
    pub fn hash(&self) -> TextHash {
        self.hash
    }

    /// Returns the size of the compressed text in the catalog, in bytes.
    pub(super) fn stored_len(&self) -> usize {
        self.zstd.len()
    }

    /// Encodes the text for a file or another peer.
    pub(super) fn encode(&self) -> Vec<u8> {
        // Serialization cannot fail for two strings.
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// Decodes the result of [`Self::encode`]. Returns `None` unless it is the intact text with this hash. Blocks.
    pub(super) fn decode(bytes: &[u8], hash: TextHash) -> Option<Self> {
        let text: Self = serde_json::from_slice(bytes).ok()?;
        (text.hash == hash && text.read().is_some()).then_some(text)
    }
}

impl fmt::Debug for CatalogText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CatalogText(..)")
    }
}

/// The effect of a write on the stored text.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum TextChange {
    /// The text stays, even if the catalog then differs from it.
    #[default]
    Keep,
    /// Replaces the text. If the new text cannot be stored, the write removes the old one, and warns.
    Set(CatalogText),
    /// Removes the text.
    Remove,
}

impl TextChange {
    pub(super) fn is_keep(&self) -> bool {
        matches!(self, Self::Keep)
    }
}

/// The condition of an edit: the write fails if the catalog has another text by now.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
pub struct EditCondition {
    /// Hash of the text on which the edit is based; `None`: the catalog had no text.
    pub stored: Option<TextHash>,
}

/// Returns the warning for a write that succeeds without its text.
pub(super) fn no_room_warning() -> String {
    format!("{TEXT_NOT_STORED}: the catalog is too large to have room for it. Keep your file.")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_up_to_the_limit_is_read_unchanged() {
        for written in ["# Zoë's site\n".to_owned(), "#".repeat(TEXT_BYTES_MAX)] {
            let text = CatalogText::new(&written).unwrap();
            let decoded = CatalogText::decode(&text.encode(), text.hash()).unwrap();
            assert_eq!(decoded.read(), Some(written));
            assert_eq!(format!("{text:?} {:?}", text.hash()), "CatalogText(..) TextHash(..)");
        }
        assert!(CatalogText::new(&"#".repeat(TEXT_BYTES_MAX + 1)).is_err());
    }

    #[test]
    fn a_damaged_or_oversized_text_is_not_read() {
        let oversized = "#".repeat(TEXT_BYTES_MAX + 1);
        let compress = |text: &str| STANDARD.encode(zstd::bulk::compress(text.as_bytes(), 1).unwrap());

        for content in [
            "?".to_owned(),
            "AAAA".to_owned(),
            compress("# other"),
            compress(&oversized),
        ] {
            let text = CatalogText {
                hash: TextHash::from_text(&oversized),
                zstd: content.into(),
            };
            assert_eq!(text.read(), None);
        }
    }
}
