//! The part of a machine's own settings that decides what becomes of the shared settings in the catalog.

use std::fmt;
use std::path::PathBuf;

use evenkeel_core::model::SharedKind;
use evenkeel_core::settings::{DocumentTable, DocumentValue, PermittedFolders};
use evenkeel_core::sys::WatchedFile;
use evenkeel_proxy::StaticFolder;

/// The bounds that a machine sets for shared settings, and its own items with which they are merged.
#[derive(Clone, Default)]
pub struct SharedSettingsBase {
    /// True if the peer takes shared settings.
    pub(crate) is_accepted: bool,
    pub(crate) permitted_folders: PermittedFolders,
    /// The `[[files]]` of the machine.
    pub(crate) own_folders: Vec<StaticFolder>,
    /// The machine's sections of each [`SharedKind`], as they are written.
    pub(crate) own_items: DocumentTable,
    /// The folder of the settings file, for relative paths in `own_items`.
    pub(crate) settings_folder: Option<PathBuf>,
    /// The files that the machine's `[cluster]` names. An embedded peer reads them again when they change.
    pub(crate) key_files: Vec<WatchedFile>,
}

impl SharedSettingsBase {
    /// Returns the machine's own section with this name.
    pub(crate) fn own_item(&self, kind: SharedKind, name: &str) -> Option<&DocumentTable> {
        let sections = self.own_items.get(kind.section())?.elements();
        sections.iter().filter_map(DocumentValue::as_table).find(|section| {
            let written = section.text(kind.name_key());
            written.is_some_and(|written| kind.item_name(written) == name)
        })
    }
}

/// Ignores how and where the own items are written.
impl PartialEq for SharedSettingsBase {
    fn eq(&self, other: &Self) -> bool {
        self.is_accepted == other.is_accepted
            && self.permitted_folders == other.permitted_folders
            && self.own_folders == other.own_folders
    }
}

/// Leaves out the own items, which have secrets.
impl fmt::Debug for SharedSettingsBase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedSettingsBase")
            .field("is_accepted", &self.is_accepted)
            .finish_non_exhaustive()
    }
}
