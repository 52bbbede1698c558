//! Secrets that the peers with listeners share, such as the keys of certificates. They travel only over the encrypted
//! link, and are never in the catalog, in gossip or in the API.
//!
//! Any peer may write a secret, also without a leader, and the highest version wins. A secret is not deleted: it
//! expires. Peers without listeners get only the public entries, which describe secrets.
//!
//! `table.rs` has the entries and the rule for merging them, `exchange.rs` the requests between peers, and `files.rs`
//! the files in the data folder.

mod exchange;
mod files;
#[cfg(test)]
mod released;
mod table;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use tokio::sync::watch;

pub use exchange::SecretsRequest;
pub use files::{SavedSecrets, load_secrets};
pub use table::{Secret, SecretScope, SecretTable};

use crate::context::PeerContext;
use crate::model::PeerId;
use crate::supervise::ChildSpec;
use crate::sys::{self, DataFolder};

/// Access to the shared secrets. All clones share them.
#[derive(Clone)]
pub struct Secrets {
    context: PeerContext,
    table: watch::Sender<Arc<SecretTable>>,
    /// The living peers with which an exchange was tried, and whether they keep secrets.
    met: watch::Sender<BTreeMap<PeerId, bool>>,
    has_listeners: Arc<dyn Fn() -> bool + Send + Sync>,
    /// The files that could not be read at the start.
    unreadable: Arc<[PathBuf]>,
}

impl std::fmt::Debug for Secrets {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Secrets").field("table", &self.table).finish_non_exhaustive()
    }
}

impl Secrets {
    /// Creates the secrets of a peer from those that it has saved.
    pub fn new(context: &PeerContext, saved: SavedSecrets, has_listeners: Arc<dyn Fn() -> bool + Send + Sync>) -> Self {
        let (table, met) = (watch::Sender::new(Arc::new(saved.table)), watch::Sender::default());
        Self { context: context.clone(), table, met, has_listeners, unreadable: saved.unreadable.into() }
    }

    /// Returns the files that could not be read at the start, unless they were deleted or their secrets replaced.
    pub fn unreadable_files(&self) -> Vec<&PathBuf> {
        let table = self.table();
        let is_replaced = |file: &PathBuf| file.file_stem().and_then(|name| table.get(name.to_str()?)).is_some();
        self.unreadable.iter().filter(|file| !is_replaced(file) && file.try_exists().unwrap_or(true)).collect()
    }

    /// Returns the children that save the secrets and exchange them with other peers.
    pub fn children(&self, folder: &DataFolder) -> [ChildSpec; 2] {
        [files::saving_child(folder, self.subscribe()), ChildSpec::task("secrets", self.clone(), Self::keep_exchanging)]
    }

    /// Returns the context of the peer.
    pub fn context(&self) -> &PeerContext {
        &self.context
    }

    /// Returns the current secrets.
    pub fn table(&self) -> Arc<SecretTable> {
        Arc::clone(&self.table.borrow())
    }

    /// Returns a channel that always has the current secrets. A change also wakes all parts.
    pub fn subscribe(&self) -> watch::Receiver<Arc<SecretTable>> {
        self.table.subscribe()
    }

    /// Returns whether a living peer keeps secrets; `None`: it has not been asked yet. Peers without listeners, those
    /// of earlier releases and those that do not respond keep none.
    pub fn is_kept_by(&self, peer: &PeerId) -> Option<bool> {
        if *peer == self.context.own.id { Some(self.is_kept_here()) } else { self.met.borrow().get(peer).copied() }
    }

    /// Returns true if this peer keeps secrets, and not only public entries.
    pub fn is_kept_here(&self) -> bool {
        (self.has_listeners)()
    }

    /// Keeps the entries that are newer than those of this peer.
    fn merge(&self, entries: impl IntoIterator<Item = (String, Secret)>) {
        let keeps_secrets = self.is_kept_here();
        let entries = entries.into_iter().filter(|(_, secret)| keeps_secrets || secret.scope == SecretScope::Public);
        let is_changed = self.table.send_if_modified(|current| {
            current.merged(entries, sys::wall_now_ms()).map(|table| *current = Arc::new(table)).is_some()
        });
        if is_changed {
            self.context.state.wake_parts();
        }
    }
}
