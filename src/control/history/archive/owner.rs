//! The peer that has written the history in a data folder.

use std::error::Error;
use std::fs;
use std::path::Path;

use evenkeel_core::model::PeerId;
use evenkeel_core::sys::DurableFile;

use super::directory::{InheritedStore, StoreName};
use super::inherited::{StoreNote, store_folder};
use crate::history::series::RecordSeries;
use crate::history::store::{FORM, last_synced_ms, series_of_folder};

/// Name of the file with the name of the store. It is in the data folder, because the folder of the history may be on
/// another disk, for which a start must not wait.
const OWNER_FILE: &str = "history-owner.json";

/// Returns the time at which the history of `peer` in a data folder began. `is_new`: no peer has run there yet. Blocks.
///
/// If a peer with another id has written it, the folder is a copy, or the peer was renamed. The samples then stay as
/// those of the other peer, so that they do not count twice while that one runs.
pub fn claim_folder(data_folder: &Path, history_folder: &Path, peer: &PeerId, is_new: bool, now_ms: u64) -> u64 {
    let file = DurableFile::new(data_folder, OWNER_FILE, 1_024);
    let saved = file.read().ok().flatten();
    let owner: Option<StoreName> = saved.and_then(|json| serde_json::from_slice(&json).ok());

    let since_ms = match owner {
        Some(owner) if owner.peer == *peer => return owner.since_ms,
        Some(owner) => {
            if let Err(error) = set_samples_aside(history_folder, owner) {
                tracing::warn!(%error, "Cannot set the samples of the former id of this peer aside; they may count twice");
            }
            now_ms
        }
        None if is_new => now_ms,
        None => 0,
    };

    let name = StoreName {
        peer: peer.clone(),
        since_ms,
    };
    if let Err(error) = file.replace(&serde_json::to_vec(&name).unwrap_or_default()) {
        // The disk fails, which the election reports. The next start finds no name either, and so takes the same.
        tracing::debug!(%error, "Cannot save the name of the history");
        return 0;
    }
    since_ms
}

/// Makes an inherited store of the samples and speed tests. It continues if it was interrupted.
fn set_samples_aside(history_folder: &Path, name: StoreName) -> Result<(), Box<dyn Error>> {
    let Ok(entries) = fs::read_dir(history_folder.join(FORM)) else {
        return Ok(());
    };
    let target = store_folder(history_folder, &name).join(FORM);
    fs::create_dir_all(&target)?;

    for entry in entries.flatten() {
        let series = series_of_folder(&entry.file_name().to_string_lossy());
        if series.is_some_and(|series| series != RecordSeries::Events) {
            fs::rename(entry.path(), target.join(entry.file_name()))?;
        }
    }

    let until_ms = last_synced_ms(&target).unwrap_or(name.since_ms + 1);
    let note = StoreNote {
        store: InheritedStore::new(name, until_ms),
        is_rolled_up: false,
    };
    Ok(note.write(history_folder)?)
}
