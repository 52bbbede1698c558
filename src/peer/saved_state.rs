//! Reads what a peer has saved in its data folder.

use std::collections::BTreeMap;
use std::sync::Arc;

use evenkeel_cluster::catalog::{
    self, AppliedCatalog, CatalogBody, FileEdit, JsonObject, ManagedAlerts, NodeContainer, VERSIONS_FOLDER,
    VersionStore, limit_counts,
};
use evenkeel_cluster::election::{CommittedValue, ElectionStore};
use evenkeel_cluster::shared_entries::{SavedEntries, load_entries};
use evenkeel_control::alert::OWN_ALERTS;
use evenkeel_control::discovery::{DISCOVERED, Reports};
use evenkeel_control::health::{HOST_ADDRESSES, SavedHostAddresses, TIMELINES};
use evenkeel_control::history::{KNOWN_STORES, KnownStores, claim_folder};
use evenkeel_control::limits::SavedClients;
use evenkeel_core::keys::KeyRing;
use evenkeel_core::model::{KnownTimelines, NodeId};
use evenkeel_core::sys::{self, DataFolder};
use evenkeel_proxy::{CookieKeys, CookieKeysCell};

use super::fresh_start::{ELECTION_FOLDER, prepare_folder};
use super::resources::HISTORY_FOLDER;
use super::saved_electors::{ELECTORS, SavedElectors};
use super::session_cookie_keys::{load_or_create_own_cookie_key, shared_cookie_keys};
use super::settings::PeerSettings;
use super::start_error::PeerStartError;

/// The state that a peer has saved in its data folder.
pub(super) struct SavedState {
    /// The data folder. It is locked for as long as something may write to it.
    pub(super) folder: DataFolder,
    pub(super) store: Arc<ElectionStore>,
    pub(super) versions: VersionStore,
    /// The changes in the settings file that the peer serves from its start, before they are committed.
    pub(super) file_edit: Option<FileEdit>,
    /// The containers of nodes in the last committed catalog, also if the peer serves that of its settings file.
    pub(super) containers: Arc<BTreeMap<NodeId, NodeContainer>>,
    pub(super) cookie_keys: CookieKeysCell,
    /// The key of this peer for session cookies, if its settings have none for all peers.
    pub(super) own_cookie_key: Option<KeyRing>,
    /// The last addresses of host names.
    pub(super) names: Arc<SavedHostAddresses>,
    /// The last timelines of PostgreSQL servers.
    pub(super) timelines: KnownTimelines,
    /// The alerts that this peer has raised itself.
    pub(super) alerts: Arc<ManagedAlerts>,
    pub(super) shared_entries: SavedEntries,
    /// The last instances that the sources of all peers have found.
    pub(super) discovered: Reports,
    /// The bans and lists of clients.
    pub(super) clients: SavedClients,
    pub(super) electors: Arc<SavedElectors>,
    /// The time at which the history in the folder began.
    pub(super) history_since_ms: u64,
    /// The histories of other peers, present and past.
    pub(super) known_stores: KnownStores,
}

impl SavedState {
    /// Opens the data folder of a peer, and reads the saved state and the catalog to begin with. Blocks.
    pub(super) fn load(settings: &PeerSettings) -> Result<(Self, AppliedCatalog), PeerStartError> {
        let folder = open_folder(settings)?;
        let history_since_ms = claim_history(settings, &folder);
        let store = open_election_store(&folder);

        let versions = if folder.is_none() {
            VersionStore::default()
        } else {
            VersionStore::new(folder.create_subfolder(VERSIONS_FOLDER))
        };

        let committed = load_committed_value(&store);
        let (applied, file_edit) = match catalog_with_file(settings, committed.as_ref(), &versions) {
            Some((applied, file_edit)) => (applied, Some(file_edit)),
            None => (initial_catalog(settings, committed.as_ref()), None),
        };
        let containers = match applied.managed() {
            Some(managed) => managed.containers.clone(),
            // The peer serves its settings file, but must still know the containers of the committed catalog.
            None => parse_containers(committed).unwrap_or_default(),
        };
        let containers = Arc::new(containers);

        let shared_keys = shared_cookie_keys(settings.cluster.as_ref(), &folder);
        let own_cookie_key = match shared_keys {
            Some(_) => None,
            None => load_or_create_own_cookie_key(&folder),
        };
        let key_ring = shared_keys
            .as_ref()
            .or(own_cookie_key.as_ref())
            .ok_or(PeerStartError::NoRandom)?;
        let cookie_keys = CookieKeysCell::from(CookieKeys::from_key_ring(key_ring));

        let saved = Self {
            store: Arc::new(store),
            versions,
            file_edit,
            containers,
            cookie_keys,
            own_cookie_key,
            names: Arc::new(HOST_ADDRESSES.load(&folder)),
            timelines: TIMELINES.load(&folder),
            alerts: Arc::new(OWN_ALERTS.load(&folder)),
            shared_entries: load_entries(&folder),
            discovered: DISCOVERED.load(&folder),
            clients: SavedClients::load(&folder),
            electors: Arc::new(ELECTORS.load(&folder)),
            history_since_ms,
            known_stores: KNOWN_STORES.load(&folder),
            folder,
        };
        Ok((saved, applied))
    }
}

/// Locks the data folder, and removes a cluster from it to which the peer no longer belongs. Blocks.
fn open_folder(settings: &PeerSettings) -> Result<DataFolder, PeerStartError> {
    let folder = if settings.is_transient() {
        DataFolder::none()
    } else {
        DataFolder::open_and_lock(&settings.data_dir)?
    };

    if let Some(failing) = folder.disk_error() {
        tracing::error!(
            failing,
            "Cannot write to the data folder. This peer serves traffic, but it does not vote and saves nothing."
        );
    } else if !folder.is_none()
        && let Err(error) = prepare_folder(&folder, settings.cluster.as_ref())
    {
        tracing::error!(%error, "Cannot remove the previous cluster from the data folder");
    }
    Ok(folder)
}

/// Returns the time at which the history of this peer in its folder began. Blocks.
fn claim_history(settings: &PeerSettings, folder: &DataFolder) -> u64 {
    if folder.is_none() || settings.history.is_none() {
        return 0;
    }
    let path = folder.path();
    let history_folder = path.join(HISTORY_FOLDER);
    // This does not follow a link to another disk, which may hang.
    let is_new = history_folder.symlink_metadata().is_err();
    claim_folder(path, &history_folder, &settings.id, is_new, sys::wall_now_ms())
}

fn open_election_store(folder: &DataFolder) -> ElectionStore {
    let store = ElectionStore::new(folder.create_subfolder(ELECTION_FOLDER));
    let store = match folder.disk_error() {
        None if folder.is_none() => store.into_memory(),
        None => store,
        Some(failing) => store.into_read_only(failing),
    };
    store.mark_if_new();
    store
}

/// Reads the last value that this peer knows to be committed; `None`: there is none. Blocks.
fn load_committed_value(store: &ElectionStore) -> Option<Result<CommittedValue, String>> {
    let entry = store.load().ballot.committed?;
    Some(store.read(entry.hash).map(|value| CommittedValue { entry, value }))
}

/// Returns the committed catalog with the changes in the settings file, which a cluster of one that follows its file
/// serves at once; `None`: this is no such peer, or the result is invalid. Blocks.
fn catalog_with_file(
    settings: &PeerSettings,
    committed: Option<&Result<CommittedValue, String>>,
    versions: &VersionStore,
) -> Option<(AppliedCatalog, FileEdit)> {
    if !settings.follow_file || settings.cluster.is_some() {
        return None;
    }

    let body = CatalogBody::parse(&committed?.as_ref().ok()?.value.body).ok()?;
    let file_edit = FileEdit::load(&settings.desired, versions, &body);
    // The errors of an invalid result are logged when the leader rejects it.
    let applied = catalog::load_with_file(body, &file_edit).ok()?;
    Some((applied, file_edit))
}

/// Returns the catalog that a peer serves from its start: the last one that it knows to be committed, or else that of
/// its settings file. Blocks.
fn initial_catalog(settings: &PeerSettings, committed: Option<&Result<CommittedValue, String>>) -> AppliedCatalog {
    let desired = limit_counts::complete_file(&settings.desired, &JsonObject::new());
    let from_file = AppliedCatalog::from_file(Arc::new(desired), Arc::new(settings.catalog.clone()));
    let read = match committed {
        None => return from_file,
        Some(Ok(committed)) => catalog::load_committed(committed),
        Some(Err(why)) => Err(why.clone()),
    };

    read.unwrap_or_else(|why| {
        tracing::error!(
            why,
            "Cannot use the saved catalog of the cluster. This peer uses its settings file until it gets the catalog \
                from another peer."
        );
        from_file
    })
}

/// Returns the containers of nodes in the committed catalog; `None`: there is no such catalog, or it is unreadable.
fn parse_containers(committed: Option<Result<CommittedValue, String>>) -> Option<BTreeMap<NodeId, NodeContainer>> {
    let committed = committed?.ok()?;
    let body = CatalogBody::parse(&committed.value.body).ok()?;
    Some(body.managed.containers)
}
