//! Purges of the caches of all peers, without a leader.
//!
//! A peer that is asked for a purge adds it to its log (`log.rs`), and sends that log in two ways. A request asks each
//! peer to apply it, and confirms that. A public entry of the shared table brings it to the peers that were not
//! reached, also if this peer is gone by the time that they return.

mod log;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use evenkeel_cluster::gossip::PeerRow;
use evenkeel_cluster::link::PeerCall;
use evenkeel_cluster::shared_entries::{EntryChange, EntryScope, PURGE_LOGS_MAX, PURGE_PREFIX, SharedEntries};
use evenkeel_cluster::supervise::{ChildSpec, next_change};
use evenkeel_cluster::wire::Query;
use evenkeel_core::model::bounds::CACHE_KEPT_MAX;
use evenkeel_core::model::{PeerId, ServingSetup};
use evenkeel_core::route::PurgeSelector;
use evenkeel_core::sys::{self, Rng};
use tokio::sync::{Mutex, Semaphore, watch};
use tokio::time::sleep;

pub use self::log::PurgeLog;
use self::log::SELECTORS_KEPT;

/// Maximum number of selectors in one purge.
pub const SELECTORS_MAX: usize = SELECTORS_KEPT / 2;
/// Time that a peer has to apply a log.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause between two deliveries of the log, which all peers write to their disks. Purges in this time share one.
const DELIVERY_PAUSE: Duration = Duration::from_millis(100);
/// Lifetime of the entry of a log. It outlasts each response that the log may purge, also with clocks that are wrong by
/// weeks.
const LOG_LIFETIME: Duration = CACHE_KEPT_MAX.saturating_mul(3);

/// Removes responses from the cache of this peer. It may take long.
pub type PurgeCache = Arc<dyn Fn(&[PurgeSelector]) + Send + Sync>;

impl PeerCall for PurgeLog {
    /// True if the peer has applied the whole log.
    type Response = bool;

    fn query(&self) -> serde_json::Result<Query> {
        serde_json::to_vec(self).map(Query::Purge)
    }
}

/// The peers that have applied a purge, and those that have not confirmed it. Peers that can have no cache are in
/// neither list.
#[derive(Clone, Debug, Default)]
pub struct PurgeReport {
    /// The peers that no longer serve the purged responses.
    pub purged: Vec<PeerId>,
    /// The peers that may still serve them. They apply the purge when they hear of any peer that has it.
    pub unreached: Vec<PeerId>,
}

/// The purges of a cluster. All clones share them.
#[derive(Clone)]
pub struct Purges(Arc<PurgeState>);

struct PurgeState {
    shared_entries: SharedEntries,
    purge_cache: PurgeCache,
    own_log: watch::Sender<PurgeLog>,
    /// Room in the own log for selectors that are not delivered yet. To push one out would empty all caches.
    room: Semaphore,
    /// The length of the own log at its last delivery, and the result.
    delivered: watch::Sender<(u64, PurgeReport)>,
    /// The number of applied selectors of each log, by its id. It is locked while a purge runs.
    applied: Mutex<BTreeMap<u64, u64>>,
}

impl fmt::Debug for Purges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Purges").finish_non_exhaustive()
    }
}

impl Purges {
    /// Returns the handle, with the child that delivers the purges of this peer and applies those of others.
    pub fn new(shared_entries: SharedEntries, purge_cache: PurgeCache) -> (Self, ChildSpec) {
        let purges = Self(Arc::new(PurgeState {
            shared_entries,
            purge_cache,
            own_log: watch::Sender::new(PurgeLog::new(Rng::new().bits())),
            room: Semaphore::new(SELECTORS_KEPT),
            delivered: watch::Sender::default(),
            applied: Mutex::default(),
        }));

        let child = ChildSpec::task("purges", purges.clone(), |purges| async move {
            tokio::join!(purges.keep_delivering(), purges.keep_following_table());
        });
        (purges, child)
    }

    /// Purges the caches of all peers with at most [`SELECTORS_MAX`] selectors, and waits for their confirmations.
    pub async fn purge(&self, selectors: &[PurgeSelector]) -> PurgeReport {
        let state = &self.0;
        let needed_room = u32::try_from(selectors.len().min(SELECTORS_MAX)).unwrap_or_default();
        let _room = state.room.acquire_many(needed_room).await;

        let mut count = 0;
        state.own_log.send_modify(|log| {
            log.add(selectors);
            count = log.count;
        });

        let mut deliveries = state.delivered.subscribe();
        let delivered = deliveries.wait_for(|(delivered, _)| *delivered >= count).await;
        // This cannot fail, because `self` has the sender.
        delivered.map(|delivered| delivered.1.clone()).unwrap_or_default()
    }

    /// Applies the part of a log that this peer has not applied yet. Returns false if that has failed.
    pub async fn apply(&self, log: &PurgeLog) -> bool {
        let mut applied = self.0.applied.lock().await;
        let missed = log.missed_since(applied.get(&log.id).copied().unwrap_or(0)).to_vec();
        if missed.is_empty() {
            return true;
        }

        let purge_cache = Arc::clone(&self.0.purge_cache);
        if sys::spawn_blocking(move || purge_cache(&missed)).await.is_err() {
            return false;
        }
        applied.insert(log.id, log.count);

        // A log that is forgotten here and then turns up again is only applied twice.
        if applied.len() > 2 * PURGE_LOGS_MAX {
            let table = self.0.shared_entries.table();
            applied.retain(|id, _| *id == log.id || table.get(&entry_name(*id)).is_some());
        }
        true
    }

    /// Delivers the own log whenever it has grown.
    async fn keep_delivering(&self) {
        let mut logs = self.0.own_log.subscribe();
        loop {
            let log = logs.borrow_and_update().clone();
            if log.count > self.0.delivered.borrow().0 {
                let (report, ()) = tokio::join!(self.ask_all_peers(&log), self.share(&log));
                self.0.delivered.send_replace((log.count, report));
                sleep(DELIVERY_PAUSE).await;
            }
            next_change(&mut logs).await;
        }
    }

    async fn ask_all_peers(&self, log: &PurgeLog) -> PurgeReport {
        let shared_entries = &self.0.shared_entries;
        let context = shared_entries.context();
        let rows = Arc::clone(&context.state.load().peers);
        let is_counted = |peer: &PeerId| {
            if *peer == context.own.id {
                return shared_entries.is_kept_here();
            }
            rows.iter().filter(|row| row.id == *peer).all(may_have_cache)
        };

        // A peer without listeners is asked too, because it may have got some since its last report.
        let here = async { Some(self.apply(log).await) };
        let (responses, missing) = context.call_all(log, |_| true, RESPONSE_TIMEOUT, here).await;

        let mut unreached = BTreeSet::from_iter(context.with_lost_peers(missing));
        // A peer that was shut down may have started again without finding the others.
        unreached.extend(rows.iter().filter(|row| !row.is_transient).map(|row| row.id.clone()));

        let mut purged = Vec::new();
        for (peer, is_applied) in responses {
            if is_applied {
                unreached.remove(&peer);
                purged.push(peer);
            } else {
                unreached.insert(peer);
            }
        }

        PurgeReport {
            purged: purged.into_iter().filter(is_counted).collect(),
            unreached: unreached.into_iter().filter(is_counted).collect(),
        }
    }

    /// Writes the own log to the shared table.
    async fn share(&self, log: &PurgeLog) {
        // The table displaces the logs that expire first. That must not be this one, even if the clock is behind.
        let table = self.0.shared_entries.table();
        let latest_end_ms = table.with_prefix(PURGE_PREFIX).map(|(_, entry)| entry.expires_ms).max();
        let end_ms = sys::wall_now_ms() + LOG_LIFETIME.as_secs() * 1_000;
        let expires_ms = end_ms.max(latest_end_ms.unwrap_or(0).saturating_add(1));

        let value = serde_json::to_string(log).unwrap_or_default();
        let change = EntryChange::new(entry_name(log.id), value, EntryScope::Public, expires_ms);
        self.0.shared_entries.share(vec![change]).await;
    }

    /// Applies the logs in the shared table whenever they change.
    async fn keep_following_table(&self) {
        let mut tables = self.0.shared_entries.subscribe();
        // Most changes of the table concern no log, and reading all of them takes milliseconds.
        let mut applied_versions: BTreeMap<String, u64> = BTreeMap::new();

        loop {
            let table = Arc::clone(&tables.borrow_and_update());
            applied_versions.retain(|name, _| table.get(name).is_some());

            for (name, entry) in table.with_prefix(PURGE_PREFIX) {
                if applied_versions.get(name) != Some(&entry.version)
                    && let Ok(log) = serde_json::from_str(&entry.value)
                    && self.apply(&log).await
                {
                    applied_versions.insert(name.to_owned(), entry.version);
                }
            }

            drop(table);
            next_change(&mut tables).await;
        }
    }
}

/// Returns false if a peer is known to serve no HTTP.
fn may_have_cache(row: &PeerRow) -> bool {
    let setup = row.summary.as_ref().and_then(|summary| summary.setup.as_ref());
    setup.is_none_or(ServingSetup::has_http)
}

fn entry_name(log_id: u64) -> String {
    format!("{PURGE_PREFIX}{log_id:016x}")
}
