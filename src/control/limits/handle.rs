//! The access of the API, of the sources of lists and of other peers to the shared limits.

use std::collections::BTreeMap;
use std::fmt;
use std::hash::RandomState;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use evenkeel_cluster::context::PeerContext;
use evenkeel_cluster::link::PeerCall;
use evenkeel_cluster::saved::{FileWriter, SavedFile};
use evenkeel_cluster::wire::{Query, read_record, write_record};
use evenkeel_core::model::bounds::QUERY_LIST_BYTES_MAX;
use evenkeel_core::model::{Cidr, LimitKeySource, ListName, PeerId};
use evenkeel_core::rate_limit::{CounterScope, LimitKey, Limiter};
use evenkeel_core::route::ClientRanges;
use evenkeel_core::sys::{self, DataFolder};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, watch};

use super::client_table::{Ban, ClientTable, ClientUpdate, TableSummary};
use super::ledger::{UseLedger, UseReport};
use crate::problems::Problem;

/// The file with the bans and lists.
const CLIENTS: SavedFile = SavedFile {
    name: "clients.json",
    bytes_max: 96 * 1024 * 1024,
    pause: Duration::from_secs(2),
    if_lost: "After a start, this peer has no bans and lists until it gets them from another peer or their sources.",
};

/// The bans and lists that a peer has saved.
#[derive(Clone, Debug, Default)]
pub struct SavedClients {
    updates: Vec<ClientUpdate>,
    saved_ms: u64,
}

impl SavedClients {
    /// Reads the bans and lists of the last run. Blocks.
    pub fn load(folder: &DataFolder) -> Self {
        Self {
            updates: CLIENTS.load(folder),
            saved_ms: CLIENTS.saved_ms(folder).unwrap_or_default(),
        }
    }

    /// Returns true if a ban was saved.
    pub fn has_bans(&self) -> bool {
        self.updates
            .iter()
            .any(|update| matches!(update, ClientUpdate::Bans(bans) if !bans.is_empty()))
    }

    /// Returns a table with the saved bans and lists.
    fn into_table(self) -> ClientTable {
        let mut table = ClientTable::default();
        let is_own = false;
        for update in self.updates {
            table.add(update, is_own);
        }

        // After a boot, the wall clock may show 1970 until it is synchronized. So the table's clock starts no earlier
        // than the time of saving. The table then sees one jump back to 1970 and one jump forward, and moves the ends
        // of the bans with both, so that each ban keeps its remaining time.
        let now = now_with_suspends();
        let start_ms = self.saved_ms.max(sys::wall_now_ms());
        table.follow_clock(now, start_ms);
        table
    }
}

/// A message of another peer, in bincode.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub enum LimitsRequest {
    /// Reports the use of shared limits.
    Use(UseReport),
    /// Delivers bans or a list.
    Clients(ClientUpdate),
    /// Asks for the summary of the bans and lists. With the digest of the sender's, it has the groups that differ.
    Compare(Option<u64>),
}

impl PeerCall for LimitsRequest {
    type Response = Option<TableSummary>;

    fn query(&self) -> serde_json::Result<Query> {
        write_record::<QUERY_LIST_BYTES_MAX>(self)
            .map(Query::Limits)
            .map_err(serde::ser::Error::custom)
    }
}

/// A function that returns the trusted proxies and the own addresses of a peer.
pub type ProtectedRanges = Arc<dyn Fn() -> Vec<Cidr> + Send + Sync>;

/// The reason why a ban is not added or removed.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum BanError {
    /// The range has an address that is never banned.
    #[error("it includes a peer, a node, a loopback address or a trusted proxy")]
    Protected,
    /// No ban has exactly this range.
    #[error("there is no such ban")]
    NotBanned,
    /// The addresses are a part of this banned range.
    #[error("it is a part of the ban of {0}")]
    Within(Cidr),
}

/// The shared limits, bans and lists of a peer. All clones share them.
#[derive(Clone)]
pub struct LimitsHandle {
    /// The counters of all limits of the peer.
    pub limiter: Arc<Limiter>,
    pub(super) context: PeerContext,
    pub(super) protected: ProtectedRanges,
    pub(super) saved: watch::Sender<Arc<Vec<ClientUpdate>>>,
    pub(super) ledger: Arc<Mutex<UseLedger>>,
    pub(super) writer: Arc<FileWriter<Vec<ClientUpdate>>>,
    table: Arc<Mutex<ClientTable>>,
    /// The lists that this peer cannot read.
    pub(super) failures: Arc<Mutex<BTreeMap<ListName, Problem>>>,
    wake: mpsc::Sender<()>,
}

/// Returns the monotonic clock with the seconds that the machine was suspended, which are no jump of the wall clock.
fn now_with_suspends() -> Instant {
    sys::now() + Duration::from_secs(sys::suspended_time().as_secs())
}

impl LimitsHandle {
    /// Drops all bans at this peer alone, so that they do not spread to its next cluster. Lists stay, because routes
    /// rely on them until their sources are read again.
    pub fn forget_cluster(&self) {
        self.lock_table().clear_bans();
        self.publish(false);
    }

    /// Creates the handle with the saved bans and lists. `wake` notifies the limits part of changes to them.
    pub(super) fn with_wake(
        context: &PeerContext,
        protected: ProtectedRanges,
        folder: &DataFolder,
        saved_clients: SavedClients,
        wake: mpsc::Sender<()>,
    ) -> Self {
        let saved = watch::Sender::default();
        let table = saved_clients.into_table();

        Self {
            limiter: Arc::new(Limiter::new(RandomState::new(), sys::now())),
            context: context.clone(),
            protected,
            writer: Arc::new(CLIENTS.writer(folder, saved.subscribe())),
            saved,
            ledger: Arc::default(),
            table: Arc::new(Mutex::new(table)),
            failures: Arc::default(),
            wake,
        }
    }

    /// Locks the table of clients, whose times are those of the wall clock as it is now.
    pub(super) fn lock_table(&self) -> MutexGuard<'_, ClientTable> {
        let mut table = sys::lock(&self.table);
        table.follow_clock(now_with_suspends(), sys::wall_now_ms());
        table
    }

    /// Responds to the encoded message of a peer; `None`: it cannot be read.
    pub fn handle_request(&self, from: PeerId, request: &[u8]) -> Option<Option<TableSummary>> {
        match read_record::<LimitsRequest, QUERY_LIST_BYTES_MAX>(request).ok()? {
            LimitsRequest::Use(report) => sys::lock(&self.ledger).receive(&self.limiter, from, report, sys::now()),
            LimitsRequest::Clients(update) => self.add(update, false),
            LimitsRequest::Compare(digest) => {
                return Some(Some(self.lock_table().summarize(digest, sys::wall_now_ms())));
            }
        }
        Some(None)
    }

    /// Returns the current bans.
    pub fn bans(&self) -> Vec<Ban> {
        self.lock_table().bans().cloned().collect()
    }

    /// Saves the bans and lists now. Without this, changes are saved in batches.
    pub async fn save(&self) -> Result<(), String> {
        self.publish(false);
        self.writer.save().await
    }

    /// Bans a client at all peers. This replaces an earlier ban of the same range.
    pub fn ban(&self, client: Cidr, duration: Duration, reason: String) -> Result<Ban, BanError> {
        if self.protected_ranges().overlaps(client) {
            return Err(BanError::Protected);
        }
        let ban = new_ban(client.normalized(), duration, reason);
        self.add(ClientUpdate::Bans(vec![ban.clone()]), true);
        Ok(ban)
    }

    /// Ends the ban of a client at all peers, and returns it.
    pub fn remove_ban(&self, client: Cidr) -> Result<Ban, BanError> {
        let table = self.lock_table();
        let Some(ban) = table.ban(client.normalized()).cloned() else {
            let wider = table.bans().find(|ban| ban.client.contains(client.address()));
            return Err(wider.map_or(BanError::NotBanned, |ban| BanError::Within(ban.client)));
        };
        drop(table);

        let removal = Ban {
            since_ms: sys::wall_now_ms(),
            is_removed: true,
            ..ban.clone()
        };
        self.add(ClientUpdate::Bans(vec![removal]), true);
        Ok(ban)
    }

    /// Describes the lists that this peer cannot read.
    pub fn problems(&self) -> Vec<Problem> {
        sys::lock(&self.failures).values().cloned().collect()
    }

    pub(super) fn add(&self, update: ClientUpdate, is_own: bool) {
        let mut table = self.lock_table();
        for client in table.find_lifted(&update, is_own) {
            self.forget_requests(client);
        }
        table.add(update, is_own);
        drop(table);
        // If the queue is full, the part wakes anyway.
        let _ = self.wake.try_send(());
    }

    /// Resets the rate limits of a client at this peer, so that its next request does not cause another ban.
    fn forget_requests(&self, client: Cidr) {
        for entry in self.context.view.load().routes().entries() {
            if let Some(limit) = &entry.route.then.rate_limit
                && let LimitKeySource::Client(prefix) = limit.per()
            {
                let key = LimitKey::client(client.address(), *prefix);
                self.limiter.forget(CounterScope::Route(entry.name_hash()), limit, key);
            }
        }
    }

    /// Returns the addresses that are never banned.
    pub(super) fn protected_ranges(&self) -> ClientRanges {
        let view = self.context.view.load();
        let state = self.context.state.load();

        let nodes = view
            .pools()
            .flat_map(|pool| pool.instances.iter())
            .flat_map(|node| &node.addresses);
        let peers = state
            .peers
            .iter()
            .flat_map(|peer| peer.public_addresses.iter().copied().chain([peer.address.ip()]));
        let addresses = nodes
            .map(SocketAddr::ip)
            .chain(peers)
            .chain([Ipv6Addr::LOCALHOST.into()]);

        let loopback = Cidr::new(IpAddr::from([127, 0, 0, 0]), 8);
        addresses
            .map(Cidr::from)
            .chain(loopback)
            .chain((self.protected)())
            .collect()
    }
}

/// Returns a ban that begins now.
pub(super) fn new_ban(client: Cidr, duration: Duration, reason: String) -> Ban {
    let since_ms = sys::wall_now_ms();
    let until_ms = since_ms.saturating_add(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX));
    Ban {
        since_ms,
        is_removed: false,
        until_ms,
        client,
        reason,
    }
}

impl fmt::Debug for LimitsHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LimitsHandle").finish_non_exhaustive()
    }
}
