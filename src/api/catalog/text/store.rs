//! Prepares the text that a write of the whole catalog stores.

use evenkeel_cluster::catalog::{CatalogHistoryEntry, CatalogText, TEXT_NOT_STORED, TextChange};

use crate::config::catalog_text;
use crate::peer::Handles;

/// The effect of a write on the stored text. By default, the text stays.
#[derive(Default)]
pub(crate) struct PreparedText {
    pub(crate) change: TextChange,
    pub(crate) warning: Option<String>,
}

impl PreparedText {
    const REMOVED: Self = Self {
        change: TextChange::Remove,
        warning: None,
    };

    /// Takes the catalog's sections of a file, because the others may have the secrets of a machine. Blocks.
    pub(crate) fn from_file(file: &str) -> Self {
        if file.is_empty() {
            return Self::REMOVED;
        }

        let text = catalog_text::extract(file);
        if text.is_empty() {
            return Self::not_stored("it has no valid section of a catalog; correct `source_text`");
        }
        Self::from_sections(&text)
    }

    /// Compresses a text that has only sections of the catalog. Blocks.
    pub(super) fn from_sections(text: &str) -> Self {
        match CatalogText::new(text) {
            Ok(text) => Self {
                change: TextChange::Set(text),
                warning: None,
            },
            Err(error) => Self::not_stored(&error.to_string()),
        }
    }

    /// Fetches the text of an earlier revision.
    pub(crate) async fn from_revision(handles: &Handles, entry: &CatalogHistoryEntry) -> Self {
        let Some(hash) = entry.text else { return Self::REMOVED };
        match handles.catalog.fetch_text(hash).await {
            Some(text) => Self {
                change: TextChange::Set(text),
                warning: None,
            },
            None => Self::not_stored("no reachable peer has it; roll back again when all peers are running"),
        }
    }

    /// Removes the stored text, which would no longer describe the catalog.
    pub(crate) fn not_stored(reason: &str) -> Self {
        Self {
            change: TextChange::Remove,
            warning: Some(format!("{TEXT_NOT_STORED}: {reason}")),
        }
    }
}
