//! The file with the last good forms of the shared items, and with the ports that were busy.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use evenkeel_core::model::SharedItem;
use evenkeel_core::sys::{DurableFile, write_in_turn};
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::selection::ItemSelection;
use crate::peer::SHARED_SETTINGS_FILE;

/// Maximum size of the file, which is more than that of a catalog.
const BYTES_MAX: usize = 64 * 1024 * 1024;
/// Longest time for which a slow disk keeps the process from responding to signals.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

/// The content of the file.
#[derive(Clone, Default, Deserialize, PartialEq, Serialize)]
pub(super) struct SavedSelection {
    pub(super) items: Vec<SharedItem>,
    pub(super) busy_ports: Vec<SocketAddr>,
}

/// The file in a data folder.
pub(crate) struct SelectionFile {
    folder: PathBuf,
    content: SavedSelection,
    /// The reason why the last write has failed. The file may have any of the versions then.
    error: Option<String>,
    turn: Arc<Mutex<()>>,
}

impl SelectionFile {
    /// Reads the file. One that is missing or damaged counts as empty. Blocks.
    pub(super) fn open(folder: &Path) -> Self {
        let content = match durable_file(folder).read() {
            Ok(Some(bytes)) => serde_json::from_slice(&bytes).ok(),
            Err(_) if folder.join(SHARED_SETTINGS_FILE).exists() => None,
            Ok(None) | Err(_) => Some(SavedSelection::default()),
        };
        if content.is_none() {
            tracing::warn!(
                "Cannot read {SHARED_SETTINGS_FILE} in the data folder. This peer takes the shared settings from its \
                 catalog, and tries all of their ports."
            );
        }

        Self {
            folder: folder.to_owned(),
            content: content.unwrap_or_default(),
            error: None,
            turn: Arc::default(),
        }
    }

    pub(super) fn content(&self) -> &SavedSelection {
        &self.content
    }

    /// Returns the reason why the file is outdated.
    pub(crate) fn error(&self) -> Option<&str> {
        self.error.as_deref()
    }

    /// Writes the file if its content has changed. The peer must have locked the data folder.
    pub(crate) async fn save(&mut self, selection: &ItemSelection) {
        let is_same = self.content.items == selection.last_good && self.content.busy_ports == selection.busy_ports;
        if is_same && self.error.is_none() {
            return;
        }
        self.content.items.clone_from(&selection.last_good);
        self.content.busy_ports.clone_from(&selection.busy_ports);

        let file = durable_file(&self.folder);
        let bytes = serde_json::to_vec(&self.content).unwrap_or_default();
        let written = timeout(WRITE_TIMEOUT, write_in_turn(&self.turn, move |()| file.replace(&bytes))).await;
        let error = written.unwrap_or_else(|_| Err("the disk is too slow".to_owned())).err();

        if error.is_some() && self.error.is_none() {
            tracing::warn!(
                error,
                "Cannot save {SHARED_SETTINGS_FILE} for the next start; trying again"
            );
        }
        self.error = error;
    }
}

fn durable_file(folder: &Path) -> DurableFile {
    DurableFile::new(folder, SHARED_SETTINGS_FILE, BYTES_MAX)
}
