//! Lets the past outlive the machines. Each peer writes a history of its own, its *store*.
//!
//! - Three peers, the *keepers*, copy all events that they have not recorded themselves, and the revisions of the
//!   catalog (`keeper.rs`, `copies.rs`). These are few, so every machine may die at any time.
//! - Samples are many, and only move when their peer is retired: its *heir* fetches them, and keeps them in a store of
//!   their own (`heir.rs`, `inherited.rs`). Mixed with its own, they would count twice while their peer still answers.
//! - Every peer remembers the stores that it has seen, so that a response can name what is lost (`directory.rs`).

mod changes;
mod copies;
mod directory;
mod heir;
mod inherited;
mod keeper;
mod owner;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use evenkeel_cluster::catalog::CatalogHandle;
use evenkeel_cluster::context::PeerContext;
use evenkeel_cluster::gossip::HistoryMark;
use evenkeel_cluster::supervise::{ChildSpec, next_change};
use evenkeel_core::model::PeerId;
use evenkeel_core::sys::{self, DataFolder, spawn_blocking};
use tokio::sync::watch;
use tokio::time::sleep;

use self::changes::ChangeLog;
pub(super) use self::copies::is_key_of_copy;
pub use self::directory::{
    DirectoryRequest, HandoverProgress, KnownStores, PastSources, StoreDirectory, StoreName, store_of,
};
use self::heir::Heir;
pub use self::heir::RecordsRequest;
use self::inherited::InheritedStores;
use self::keeper::Keeper;
pub use self::keeper::{KNOWN_STORES, find_keepers};
pub use self::owner::claim_folder;
use super::handle::History;
use super::series::Retention;

/// Shortest time between two announcements of new events. Each goes to all peers by gossip.
const ANNOUNCE_PAUSE: Duration = Duration::from_secs(1);
/// Timeout of a request of a keeper or an heir. Nobody waits for these, and the line may be slow.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(30);

/// The samples that a peer has inherited, and its knowledge of the histories of other peers.
#[derive(Debug)]
pub(super) struct Archive {
    pub(super) inherited: InheritedStores,
    changes: watch::Sender<ChangeLog>,
    known: Mutex<KnownStores>,
    /// The progress with each retired peer whose heir this one is.
    handovers: Mutex<BTreeMap<PeerId, HandoverProgress>>,
}

impl Archive {
    /// Creates the archive in the folder of a history. This does not open any file.
    pub(super) fn new(folder: &Path, keep: Retention) -> Self {
        Self {
            inherited: InheritedStores::new(folder, keep),
            changes: watch::Sender::new(ChangeLog::new(sys::wall_now_ms())),
            known: Mutex::default(),
            handovers: Mutex::default(),
        }
    }

    /// Records that the store has new events, of which the oldest has this time.
    pub(super) fn record_change(&self, oldest_ms: u64) {
        self.changes
            .send_modify(|changes| changes.record(oldest_ms, sys::wall_now_ms()));
    }

    /// Returns the time of the oldest event that the store has got since `mark`; `None`: that is not known.
    pub(super) fn oldest_change_since(&self, mark: u64) -> Option<u64> {
        self.changes.borrow().oldest_since(mark)
    }
}

impl History {
    /// Returns the stores that this peer has or knows of.
    pub async fn directory(&self) -> StoreDirectory {
        let Some(disk) = &self.disk else {
            return StoreDirectory::default();
        };
        let listed_disk = Arc::clone(disk);
        let inherited = spawn_blocking(move || listed_disk.archive.inherited.list()).await;

        StoreDirectory {
            own: Some(self.name.clone()),
            inherited: inherited.unwrap_or_default(),
            known: sys::lock(&disk.archive.known).clone(),
            handovers: sys::lock(&disk.archive.handovers).clone(),
        }
    }

    /// Returns the name of the store of this peer; `None` if it has no history on disk.
    pub fn store_name(&self) -> Option<&StoreName> {
        self.disk.as_ref().map(|_| &self.name)
    }

    /// Returns the children that exchange histories and revisions with the other peers. `known` is what the peer has
    /// saved in `folder`.
    pub fn archive_children(&self, catalog: &CatalogHandle, folder: &DataFolder, known: KnownStores) -> Vec<ChildSpec> {
        let mut children = vec![ChildSpec::task("revisions", catalog.clone(), keeper::keep_revisions)];
        let Some(disk) = &self.disk else { return children };

        let (saved, to_save) = watch::channel(Arc::new(known.clone()));
        let resumed_from_ms = known.last_seen_ms();
        *sys::lock(&disk.archive.known) = known;
        let keeper = Keeper {
            context: catalog.context().clone(),
            history: self.clone(),
            disk: Arc::clone(disk),
            saved,
        };
        let heir = Heir {
            keeper: keeper.clone(),
            catalog: catalog.clone(),
        };

        children.extend([
            KNOWN_STORES.child("histories-file", folder, to_save),
            ChildSpec::task(
                "history-marks",
                (self.clone(), catalog.context().clone(), resumed_from_ms),
                announce_changes,
            ),
            ChildSpec::task("history-copies", keeper, Keeper::run),
            ChildSpec::task("history-heir", heir, Heir::run),
        ]);
        children
    }
}

/// Tells the other peers by gossip when this one has new events or has inherited a store.
async fn announce_changes((history, context, resumed_from_ms): (History, PeerContext, u64)) {
    let Some(disk) = &history.disk else { return };
    let mut changes = disk.archive.changes.subscribe();

    loop {
        let changed = changes.borrow_and_update().mark();
        let mark = HistoryMark {
            since_ms: history.name.since_ms,
            changed,
            inherited: history.directory().await.inherited.len(),
            resumed_from_ms,
        };
        context.state.update(|state| state.report.history = Some(mark));

        sleep(ANNOUNCE_PAUSE).await;
        next_change(&mut changes).await;
    }
}
