//! The table for what must change without a leader: users, tokens, certificates, keys, maintenance, purges,
//! retirements, and the ends of registrations.
//!
//! Its secrets travel only over the encrypted link, and are never in the catalog or in gossip. The API
//! has them only for a backup, at the command socket. The data folder and the protocol call all entries "secrets".
//!
//! Any peer may change an entry. An entry is not deleted: it expires. Peers without listeners get the public entries,
//! and learn of each change of a user without its password.
//!
//! `entry.rs` has an entry and the rule for merging it, `table.rs` the limits and lifetimes, `exchange.rs` the
//! requests between peers, and `files.rs` the files in the data folder.

mod entry;
mod exchange;
mod files;
#[cfg(test)]
mod released;
mod table;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, watch};

use self::table::{Clocks, Reader};
pub use entry::{EntryChange, EntryOrigin, EntryScope, SharedEntry};
pub use exchange::{Delivery, EntriesRequest};
pub use files::{SavedEntries, load_entries};
pub use table::{
    BOUND_NAME_PREFIX, BOUND_NAMES_MAX, DEREGISTERED_PREFIX, EntryTable, PURGE_LOGS_MAX, PURGE_PREFIX, RETIRED_PREFIX,
    REVOKED_MAX, REVOKED_PREFIX, USER_PREFIX,
};

use evenkeel_core::model::PeerId;
use evenkeel_core::sys::{self, DataFolder, Rng};

use crate::context::PeerContext;
use crate::supervise::ChildSpec;

/// Access to the shared entries. All clones share them.
#[derive(Clone)]
pub struct SharedEntries {
    context: PeerContext,
    /// The random id of this process in the changes that it makes.
    writer: u64,
    table: watch::Sender<Arc<EntryTable>>,
    /// The living peers with which an exchange was tried, each with its kind if it has responded.
    met: watch::Sender<BTreeMap<PeerId, Option<Reader>>>,
    has_listeners: Arc<dyn Fn() -> bool + Send + Sync>,
    folder: Option<DataFolder>,
    /// The table on the disk. It is locked during a write.
    saved: Arc<Mutex<Arc<EntryTable>>>,
    disk_error: watch::Sender<Option<String>>,
    /// The files that could not be read at the start.
    unreadable: Arc<[PathBuf]>,
}

impl std::fmt::Debug for SharedEntries {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SharedEntries")
            .field("table", &self.table)
            .finish_non_exhaustive()
    }
}

impl SharedEntries {
    /// Creates the entries of a peer from those that it has saved.
    pub fn new(context: &PeerContext, saved: SavedEntries, has_listeners: Arc<dyn Fn() -> bool + Send + Sync>) -> Self {
        Self {
            context: context.clone(),
            writer: Rng::new().bits(),
            table: watch::Sender::new(Arc::clone(&saved.table)),
            met: watch::Sender::default(),
            has_listeners,
            folder: saved.folder,
            saved: Arc::new(Mutex::new(saved.table)),
            disk_error: watch::Sender::default(),
            unreadable: saved.unreadable.into(),
        }
    }

    /// Returns the files that could not be read at the start, unless they were deleted or their entries replaced.
    pub fn unreadable_files(&self) -> Vec<&PathBuf> {
        let table = self.table();
        let is_replaced = |file: &PathBuf| file.file_stem().and_then(|name| table.get(name.to_str()?)).is_some();
        self.unreadable
            .iter()
            .filter(|file| !is_replaced(file) && file.try_exists().unwrap_or(true))
            .collect()
    }

    /// Returns the children that save the entries and exchange them with other peers.
    pub fn children(&self) -> [ChildSpec; 2] {
        let saving = ChildSpec::task("secret-files", self.clone(), Self::keep_saving);
        [saving, ChildSpec::task("secrets", self.clone(), Self::keep_exchanging)]
    }

    /// Returns the context of the peer.
    pub fn context(&self) -> &PeerContext {
        &self.context
    }

    /// Returns the current entries.
    pub fn table(&self) -> Arc<EntryTable> {
        Arc::clone(&self.table.borrow())
    }

    /// Returns a channel that always has the current entries. A change also wakes all parts.
    pub fn subscribe(&self) -> watch::Receiver<Arc<EntryTable>> {
        self.table.subscribe()
    }

    /// Returns whether a living peer keeps secrets; `None`: it has not been asked yet. Peers without listeners, those
    /// of earlier releases and those that do not respond keep none.
    pub fn is_kept_by(&self, peer: &PeerId) -> Option<bool> {
        if *peer == self.context.own.id {
            return Some(self.is_kept_here());
        }
        let kind = *self.met.borrow().get(peer)?;
        Some(kind.is_some_and(|kind| kind.keeps_secrets))
    }

    /// Returns the living peers that keep secrets, sorted by id; `None`: some have not been asked yet.
    pub fn keepers(&self) -> Option<Vec<PeerId>> {
        let mut keepers = Vec::new();
        for member in self.context.state.load().members.iter() {
            if self.is_kept_by(&member.id)? {
                keepers.push(member.id.clone());
            }
        }
        keepers.sort_unstable();
        Some(keepers)
    }

    /// Returns true if this peer keeps secrets, and not only public entries.
    pub fn is_kept_here(&self) -> bool {
        (self.has_listeners)()
    }

    /// Drops all entries at this peer alone, so that they do not spread to its next cluster.
    pub fn forget_cluster(&self) {
        self.table.send_replace(Arc::default());
        self.met.send_replace(BTreeMap::new());
    }

    fn own_kind(&self) -> Reader {
        Reader {
            keeps_secrets: self.is_kept_here(),
        }
    }

    /// Makes the change that `decide` returns for the current table, with no other change in between. It does not wait
    /// for the disk or for other peers.
    pub fn write_depending(&self, decide: impl FnOnce(&EntryTable) -> Option<EntryChange>) {
        self.merge(|table, now_ms| {
            let Some(change) = decide(table) else { return Vec::new() };
            let name = change.name.clone();
            let entry = SharedEntry::from_change(change, table.get(&name), &self.context.own.id, self.writer, now_ms);
            vec![(name, entry, Duration::ZERO)]
        });
    }

    /// Makes changes at this peer, and returns their names. Of several with the same name, the last one counts.
    fn write(&self, changes: Vec<EntryChange>) -> Vec<String> {
        let changes = BTreeMap::from_iter(changes.into_iter().map(|change| (change.name.clone(), change)));
        let names = changes.keys().cloned().collect();

        self.merge(|table, now_ms| {
            let to_entry = |(name, change): (String, EntryChange)| {
                let secret =
                    SharedEntry::from_change(change, table.get(&name), &self.context.own.id, self.writer, now_ms);
                (name, secret, Duration::ZERO)
            };
            changes.into_iter().map(to_entry).collect()
        });
        names
    }

    /// Merges new entries into the table, and removes expired entries. `make_entries` gets the current table and the
    /// wall clock in milliseconds, and returns each new entry with its name and the time that it has left at least.
    fn merge(&self, make_entries: impl FnOnce(&EntryTable, u64) -> Vec<(String, SharedEntry, Duration)>) {
        let own_kind = self.own_kind();
        let is_changed = self.table.send_if_modified(|current| {
            let now = read_clocks();
            let mut permitted = Vec::new();
            for (name, entry, time_left) in make_entries(current, now.wall_ms) {
                // If this peer keeps no secrets, `read` omits a secret entry or removes its value.
                if let Some(entry) = own_kind.read(&name, &entry) {
                    permitted.push((name, entry, time_left));
                }
            }

            let Some(table) = current.merged(permitted, now) else {
                return false;
            };
            *current = Arc::new(table);
            true
        });

        if is_changed {
            self.context.state.wake_parts();
        }
    }
}

fn read_clocks() -> Clocks {
    Clocks {
        monotonic: sys::now(),
        wall_ms: sys::wall_now_ms(),
    }
}
