//! The files of the shared secrets: one for each entry, as JSON, which only the peer's user can read.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;
use zeroize::Zeroizing;

use super::table::{Secret, SecretScope, SecretTable, VALUE_BYTES_MAX};
use crate::supervise::{ChildSpec, next_change};
use crate::sys::{self, DataFolder, DurableError, DurableFile, spawn_blocking};

/// Name of the folder, inside the peer's data folder.
const FOLDER: &str = "secrets";
const EXTENSION: &str = ".json";
/// Maximum size of a file. JSON escapes line breaks and quotes.
const FILE_BYTES_MAX: usize = 3 * VALUE_BYTES_MAX;
/// Time until a failed write is repeated.
const WRITE_AGAIN_AFTER: Duration = Duration::from_secs(10);

/// The secrets that a peer has saved.
#[derive(Clone, Debug, Default)]
pub struct SavedSecrets {
    pub(super) table: SecretTable,
    /// The files that could not be read, or their folder.
    pub(super) unreadable: Vec<PathBuf>,
}

/// Reads the secrets that this peer has saved. It gets those that it cannot read from other peers. Blocks.
pub fn load_secrets(folder: &DataFolder) -> SavedSecrets {
    let folder = folder.path().join(FOLDER);
    let is_closed = fs::read_dir(&folder).is_err_and(|error| error.kind() != ErrorKind::NotFound);
    let mut unreadable = Vec::from_iter(is_closed.then(|| folder.clone()));
    let entries = saved_names(&folder).filter_map(|name| {
        let bytes = file(&folder, &name).read().ok().flatten().map(Zeroizing::new);
        // The error of the parser could quote the secret.
        let secret = bytes.and_then(|bytes| serde_json::from_slice::<Secret>(&bytes).ok());
        if secret.is_none() {
            tracing::warn!(file = %file(&folder, &name).path().display(), "Cannot read a shared secret");
            unreadable.push(file(&folder, &name).path().to_owned());
        }
        Some((name, secret?))
    });
    let table = SecretTable::default().merged(entries, sys::wall_now_ms()).unwrap_or_default();
    SavedSecrets { table, unreadable }
}

/// Returns the child that writes changed secrets, and deletes expired ones.
pub(super) fn saving_child(folder: &DataFolder, tables: watch::Receiver<Arc<SecretTable>>) -> ChildSpec {
    ChildSpec::task("secret-files", (folder.clone(), tables), |(folder, mut tables)| async move {
        let (mut saved, mut is_failing) = (Arc::default(), false);
        loop {
            let (folder, table, before) = (folder.clone(), Arc::clone(&tables.borrow_and_update()), Arc::clone(&saved));
            match spawn_blocking(move || save(&folder, &before, &table).map(|()| table)).await {
                Ok(Ok(table)) => (saved, is_failing) = (table, false),
                Ok(Err(error)) if !std::mem::replace(&mut is_failing, true) => tracing::warn!(
                    %error,
                    "Cannot save the shared secrets. After a restart, this peer needs another one for its certificates."
                ),
                Ok(Err(_)) | Err(_) => is_failing = true,
            }
            if is_failing { sleep(WRITE_AGAIN_AFTER).await } else { next_change(&mut tables).await }
        }
    })
}

/// Writes the entries that differ from those in `saved`. Blocks.
fn save(folder: &DataFolder, saved: &SecretTable, table: &SecretTable) -> Result<(), DurableError> {
    let changed =
        table.with_prefix("").filter(|(name, of)| of.scope != SecretScope::Memory && saved.get(name) != Some(of));
    for (name, secret) in changed {
        let file = file(&folder.create_subfolder(FOLDER), name);
        let bytes = Zeroizing::new(serde_json::to_vec(secret).unwrap_or_default());
        if file.read().ok().flatten().map(Zeroizing::new).as_ref() != Some(&bytes) {
            file.replace(&bytes)?;
        }
    }
    let (folder, now_ms) = (folder.path().join(FOLDER), sys::wall_now_ms());
    // A file that could not be read at the start stays, because it may be the only copy.
    let has_expired = |file: &DurableFile| {
        let bytes = file.read().ok().flatten().map(Zeroizing::new);
        bytes.and_then(|bytes| serde_json::from_slice::<Secret>(&bytes).ok()).is_some_and(|of| of.expires_ms <= now_ms)
    };
    let unused = saved_names(&folder).filter(|name| table.get(name).is_none()).map(|name| file(&folder, &name));
    for file in unused.filter(has_expired) {
        // The next change tries it again.
        let _ = fs::remove_file(file.path());
    }
    Ok(())
}

fn saved_names(folder: &Path) -> impl Iterator<Item = String> + use<> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries.filter_map(|entry| Some(entry.file_name().to_str()?.strip_suffix(EXTENSION)?.to_owned()))
}

fn file(folder: &Path, name: &str) -> DurableFile {
    DurableFile::new(folder, &format!("{name}{EXTENSION}"), FILE_BYTES_MAX)
}
