//! Notes the stores of the other peers, and at a keeper copies their events and the revisions of the catalog.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_cluster::catalog::CatalogHandle;
use evenkeel_cluster::context::PeerContext;
use evenkeel_cluster::gossip::PeerRow;
use evenkeel_cluster::saved::SavedFile;
use evenkeel_cluster::state::State;
use evenkeel_core::model::{PeerId, PeerState};
use evenkeel_core::sys;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::TRANSFER_TIMEOUT;
use super::copies::store_copies;
use super::directory::{DirectoryRequest, KnownStore, KnownStores, StoreName, store_of};
use crate::history::db::DbError;
use crate::history::handle::{DiskHistory, History};
use crate::history::metrics::State as WriterState;
use crate::history::query::{HistoryKind, HistoryQuery, HistoryResponse, ScopedQuery, StoreScope};
use crate::history::timeline::LATE_MS;
use crate::problems::Now;

/// Number of keepers. With three, the events still have two copies while one is replaced.
const KEEPERS: usize = 3;
/// Interval at which the marks of the other peers are compared with what was copied.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Pause after a copy has failed, and between two copies from a peer that publishes no mark.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of peers from which events are copied at the same time.
const COPIES_AT_ONCE_MAX: usize = 4;
/// Number of events in one request. The other peer has to read them within its timeout for queries.
const EVENTS_PER_REQUEST: usize = 1_000;
/// Interval at which the known stores are saved while the same peers run.
const SAVE_INTERVAL: Duration = Duration::from_secs(300);
/// Pause before revisions that no peer has sent are asked for again.
const REVISIONS_RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// The file with the stores that a peer knows of.
pub const KNOWN_STORES: SavedFile = SavedFile {
    name: "histories.json",
    bytes_max: 256 * 1024,
    pause: Duration::from_secs(1),
    if_lost: "This peer copies the events of the others again.",
};

/// Returns the peers that copy the events of all others: electors if possible, because they are meant to stay.
pub fn find_keepers(state: &State) -> Vec<&PeerId> {
    let has_store = |id: &PeerId| {
        let row = state.peers.iter().find(|row| row.id == *id);
        row.map_or(state.report.history, |row| row.history).is_some()
    };
    let mut members: Vec<_> = state.members.iter().filter(|member| has_store(&member.id)).collect();
    members.sort_by_cached_key(|member| {
        let is_private = state.applied.catalog.is_private(&member.region);
        (
            state.is_retired(&member.id),
            is_private,
            !is_elector(&member.id, state),
            &member.id,
        )
    });
    members.into_iter().take(KEEPERS).map(|member| &member.id).collect()
}

fn is_elector(peer: &PeerId, state: &State) -> bool {
    let electors = state.election.electors.as_ref();
    electors.is_some_and(|electors| electors.contains(peer))
}

/// Fetches the revisions that this peer lacks, while it is an elector or a keeper.
pub(super) async fn keep_revisions(catalog: CatalogHandle) {
    let context = catalog.context();
    let own = &context.own.id;
    // Another revision may follow some that this peer has missed, and another peer may have what was lacking.
    let occasion = |state: &State| {
        let is_keeper = is_elector(own, state) || find_keepers(state).contains(&own);
        is_keeper.then(|| (state.applied.revision(), Arc::clone(&state.members)))
    };

    loop {
        let handled = occasion(&context.state.load());
        let has_all = handled.is_none() || catalog.complete_revisions().await;
        sleep(CHECK_INTERVAL).await;

        let next_occasion = context.state.wait_for(|state| occasion(state) != handled);
        if has_all {
            next_occasion.await;
        } else {
            let _ = timeout(REVISIONS_RETRY_INTERVAL, next_occasion).await;
        }
    }
}

/// The reason why records of another peer were not copied.
#[derive(Debug, thiserror::Error)]
pub(super) enum TransferError {
    #[error("{0} does not respond")]
    NoResponse(PeerId),
    #[error("the history cannot be written: {0}")]
    Disk(#[from] DbError),
}

/// The side of a peer that watches the stores of the others.
#[derive(Clone)]
pub(super) struct Keeper {
    pub(super) context: PeerContext,
    pub(super) history: History,
    pub(super) disk: Arc<DiskHistory>,
    pub(super) saved: watch::Sender<Arc<KnownStores>>,
}

/// The copying from one living store.
#[derive(Default)]
struct CopySource {
    is_being_copied: bool,
    /// True if this peer has what the other one knows of stores that are gone.
    has_directory: bool,
    pauses_until: Option<Instant>,
}

impl Keeper {
    pub(super) async fn run(self) {
        let mut sources: BTreeMap<StoreName, CopySource> = BTreeMap::new();
        let mut copies = JoinSet::new();
        let mut saves_at = sys::now();

        loop {
            sys::sleep_until_tick(CHECK_INTERVAL).await;
            let state = self.context.state.load();
            let now = Now::read();
            let living: BTreeMap<StoreName, &PeerRow> = living_stores(&state).collect();
            self.note_stores(&state, now);

            let have_stores_changed = !sources.keys().eq(living.keys());
            if have_stores_changed {
                // Another keeper may have the last events of a peer that has just gone.
                sources.retain(|name, _| living.contains_key(name));
                for name in living.keys() {
                    sources.entry(name.clone()).or_default().has_directory = false;
                }
            }

            let mut has_news = have_stores_changed;
            while let Some(Ok((name, pause, has_copied))) = copies.try_join_next() {
                let Some(source) = sources.get_mut(&name) else { continue };
                source.is_being_copied = false;
                source.has_directory &= has_copied;
                source.pauses_until = Some(now.at + pause);
                has_news |= has_copied;
            }
            if has_news || saves_at <= now.at {
                saves_at = now.at + SAVE_INTERVAL;
                self.save_known_stores(now.ms);
            }

            if find_keepers(&state).contains(&&self.context.own.id) {
                self.start_due_copies(&living, &mut sources, &mut copies, now.at);
            }
        }
    }

    /// Records which stores exist, and how far their events have come.
    fn note_stores(&self, state: &State, now: Now) {
        let mut known = sys::lock(&self.disk.archive.known);
        for row in state.peers.iter() {
            let Some(name) = store_of(row) else { continue };
            // A peer without a mark has some events, and a single copy counts as having them.
            let changed = row.history.map_or(1, |mark| mark.changed);
            // Its last events are about its own end, which the other peers record too.
            let is_going = row.leaving || state.is_retired(&row.id);
            let resumed_from_ms = row.history.map_or(0, |mark| mark.resumed_from_ms);
            // Incarnations are times of starts.
            let gap = known
                .get(&name)
                .and_then(|store| store.find_gap(resumed_from_ms, row.incarnation));
            known.add(KnownStore {
                gap,
                name,
                seen_ms: now.ms_at(row.heard),
                changed: if is_going { 0 } else { changed },
                copied: 0,
            });
        }
    }

    fn save_known_stores(&self, now_ms: u64) {
        let mut known = sys::lock(&self.disk.archive.known);
        known.forget_before(now_ms.saturating_sub(self.disk.store.keep.longest_ms()));
        self.saved.send_replace(Arc::new(known.clone()));
    }

    /// Starts a copy from each store that has new events. Each ends with the pause before the next, and its success.
    fn start_due_copies(
        &self,
        living: &BTreeMap<StoreName, &PeerRow>,
        sources: &mut BTreeMap<StoreName, CopySource>,
        copies: &mut JoinSet<(StoreName, Duration, bool)>,
        now: Instant,
    ) {
        // Those that have waited longest come first, or a few busy peers would keep all others out.
        let mut waiting: Vec<_> = sources
            .iter_mut()
            .filter(|(_, source)| !source.is_being_copied)
            .collect();
        waiting.sort_by_key(|(_, source)| source.pauses_until);

        let state = self.context.state.load();
        let keepers: BTreeSet<&PeerId> = find_keepers(&state).into_iter().collect();
        for (name, source) in waiting {
            let row = living[name];
            let copied = self.copied_mark(name);
            let needs_directory =
                !source.has_directory && row.history.is_some() && (copied == 0 || keepers.contains(&row.id));
            let has_new_events = row.history.is_none_or(|mark| mark.changed > copied);
            let is_pausing = source.pauses_until.is_some_and(|until| now < until);
            if is_pausing || !(has_new_events || needs_directory) || copies.len() >= COPIES_AT_ONCE_MAX {
                continue;
            }

            source.is_being_copied = true;
            source.has_directory = true;
            let keeper = self.clone();
            let name = name.clone();
            let row = row.clone();
            copies.spawn(async move {
                let outcome = keeper.copy_from(&name, &row, copied, needs_directory).await;
                if let Err(error) = &outcome {
                    tracing::debug!(peer = %row.id, %error, "Cannot copy the events of another peer");
                }
                let must_poll = outcome.is_err() || row.history.is_none();
                (
                    name,
                    if must_poll { POLL_INTERVAL } else { Duration::ZERO },
                    outcome.is_ok(),
                )
            });
        }
    }

    fn copied_mark(&self, name: &StoreName) -> u64 {
        let known = sys::lock(&self.disk.archive.known);
        known.get(name).map_or(0, |store| store.copied)
    }

    /// Copies the events that a peer has got since the mark `copied`, and with `with_directory` what it knows of other
    /// stores.
    pub(super) async fn copy_from(
        &self,
        name: &StoreName,
        row: &PeerRow,
        copied: u64,
        with_directory: bool,
    ) -> Result<(), TransferError> {
        // Both are read before the events, so that they claim nothing that arrives later.
        let mark = row.history.map_or_else(sys::wall_now_ms, |mark| mark.changed);
        let mut news = KnownStores::default();
        if with_directory {
            let directory = self.context.call(&row.id, DirectoryRequest, TRANSFER_TIMEOUT).await;
            news = directory
                .ok_or_else(|| TransferError::NoResponse(row.id.clone()))?
                .known;
        }

        self.copy_events(&row.id, copied).await?;
        news.add(KnownStore {
            name: name.clone(),
            seen_ms: Now::read().ms_at(row.heard),
            changed: 0,
            copied: mark,
            gap: None,
        });
        sys::lock(&self.disk.archive.known).add_all(news);
        Ok(())
    }

    async fn copy_events(&self, peer: &PeerId, copied: u64) -> Result<(), TransferError> {
        if self.disk.counts.state() == WriterState::Failing {
            return Err(DbError::Refused("its disk is full or failing".to_owned()).into());
        }
        // The range applies if the other peer does not know the mark, because it has restarted or is of version 0.3.
        let from_ms = copied.min(sys::wall_now_ms()).saturating_sub(LATE_MS);
        let mut request = ScopedQuery {
            query: HistoryQuery {
                what: HistoryKind::Events,
                limit: EVENTS_PER_REQUEST,
                ..HistoryQuery::all_samples(from_ms..u64::MAX)
            },
            scope: StoreScope::ChangedSince(copied),
        };

        loop {
            let response = self.context.call(peer, request.clone(), TRANSFER_TIMEOUT).await;
            let page = response.and_then(HistoryResponse::into_events);
            let page = page.ok_or_else(|| TransferError::NoResponse(peer.clone()))?;

            let recent = self.history.events.all();
            let store_page = move |disk: &DiskHistory| store_copies(&disk.store, recent, page.items);
            if let Some(oldest_ms) = self.disk.write_aside(store_page).await? {
                self.disk.archive.record_change(oldest_ms);
            }

            let Some(next) = page.next else { return Ok(()) };
            request.scope = StoreScope::WithCopies;
            request.query.from_ms = next.at_ms;
            request.query.after = Some(next);
        }
    }
}

fn living_stores(state: &State) -> impl Iterator<Item = (StoreName, &PeerRow)> {
    let living = state.peers.iter().filter(|row| row.state != PeerState::Dead);
    living.filter_map(|row| Some((store_of(row)?, row)))
}
