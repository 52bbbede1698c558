//! The cache that all workers of a peer share: its pages, and the fetches that are running.
//!
//! A hit takes only the read lock of one shard. All changes take the one lock of the fetches, and never wait while they
//! hold it. So a purge either sees a fetch and spoils it, or finds its response among the pages.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use evenkeel_core::route::{CacheOutcome, Purge, PurgeSelector};
use evenkeel_core::sys::lock;
use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{DefaultHashBuilder, OptionsBuilder, Weighter};
use tokio::sync::watch;

use super::key::{CacheKey, CacheRequest};
use super::memory::{CacheMemory, Reservation};
use super::page::Page;
use super::response::StoredResponse;
use super::vary::Variation;
use crate::http::fields::Fields;

/// Number of shards. There are few, because each must have room for the largest page.
const SHARDS: usize = 4;
/// Share of a shard for pages that were used again. In the rest, new pages get the time to be used again.
const POPULAR_SHARE: f64 = 0.8;
/// Size of a typical page, from which the cache estimates how many evicted pages it remembers.
const TYPICAL_PAGE_BYTES: usize = 16 * 1024;
/// Memory of a running fetch, apart from its body.
const FETCH_BYTES: usize = 16 * 1024;
/// Maximum number of fetches for one page at which requests can wait.
const SHARED_FETCHES_MAX: usize = 32;
/// Maximum time for which a personal request waits for a response that is not known to be shared. The other request may
/// be the long poll of another person.
const PERSONAL_WAIT_MAX: Duration = Duration::from_secs(1);
/// Maximum number of purges by tag that a fetch remembers until its tags are known. More of them spoil it.
const TAG_PURGES_MAX: usize = 256;

/// The stored responses of a peer.
pub struct ResponseCache {
    pub(super) memory: Arc<CacheMemory>,
    pages: Cache<u64, Page, PageWeight>,
    fetches: Mutex<Fetches>,
}

#[derive(Clone)]
struct PageWeight;

impl Weighter<u64, Page> for PageWeight {
    fn weight(&self, _: &u64, page: &Page) -> u64 {
        page.memory_bytes as u64
    }
}

#[derive(Default)]
struct Fetches {
    running: BTreeMap<FetchId, RunningFetch>,
    last_number: u64,
}

/// Identifies a fetch. The fetches for one page are neighbors in this order.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
struct FetchId {
    page_hash: u64,
    /// True if other requests can wait for it.
    is_shared: bool,
    number: u64,
}

impl FetchId {
    /// Returns the range of the fetches for a page: only the shared ones, or all.
    fn range(page_hash: u64, only_shared: bool) -> std::ops::RangeInclusive<Self> {
        let id = |is_shared, number| Self {
            page_hash,
            is_shared,
            number,
        };
        id(only_shared, 0)..=id(true, u64::MAX)
    }
}

struct RunningFetch {
    key: CacheKey,
    is_personal: bool,
    /// The variation of its response, which is a guess until that has begun.
    variation: Variation,
    response: Option<Arc<StoredResponse>>,
    is_purged: bool,
    tag_purges: Vec<Arc<Purge>>,
    progress: watch::Sender<FetchProgress>,
}

impl RunningFetch {
    fn apply_purge(&mut self, purge: &Arc<Purge>) {
        if let Some(response) = &self.response {
            self.is_purged |= purge.selects(response.purge_subject());
        } else if purge.selects(self.key.purge_subject(&[])) || self.tag_purges.len() >= TAG_PURGES_MAX {
            self.is_purged = true;
        } else if purge.has_tags() {
            self.tag_purges.push(Arc::clone(purge));
        }
    }
}

/// The state of a fetch, for the requests that wait for it.
#[derive(Clone, Debug)]
pub(super) enum FetchProgress {
    Waiting,
    /// The head has arrived, and the body may follow.
    Begun(Arc<StoredResponse>),
    /// The response is only for the request that has fetched it.
    Unshared,
    Failed,
}

/// The next step of a request that has found no fresh response.
pub(super) enum MissStep {
    /// A fresh response has arrived meanwhile.
    Use(Arc<StoredResponse>),
    Wait {
        progress: watch::Receiver<FetchProgress>,
        /// `None`: only the timeouts of the other fetch limit the wait.
        time_limit: Option<Duration>,
    },
    Fetch(Box<Fetch>),
}

/// The ways in which a request can deal with other requests for the same response.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Sharing {
    /// It shares one fetch with them, unless the last response was of no use for others.
    IfUseful,
    /// It always does, because no client waits for it.
    Always,
    Never,
}

impl fmt::Debug for ResponseCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ResponseCache")
            .field("memory", &self.memory)
            .finish_non_exhaustive()
    }
}

impl ResponseCache {
    /// Creates an empty cache that takes at most this much memory.
    pub fn new(limit_bytes: usize) -> Arc<Self> {
        // The last eighth is for running fetches, and for evicted bodies that clients still read.
        let options = OptionsBuilder::new()
            .shards(SHARDS)
            .weight_capacity((limit_bytes - limit_bytes / 8) as u64)
            .estimated_items_capacity(limit_bytes / TYPICAL_PAGE_BYTES)
            .hot_allocation(POPULAR_SHARE)
            .build()
            .expect("both capacities are set");

        Arc::new(Self {
            memory: CacheMemory::new(limit_bytes),
            pages: Cache::with_options(
                options,
                PageWeight,
                DefaultHashBuilder::default(),
                DefaultLifecycle::default(),
            ),
            fetches: Mutex::default(),
        })
    }

    /// Returns the memory that the cache takes now, in bytes.
    pub fn used_bytes(&self) -> usize {
        self.memory.used()
    }

    /// Returns the most memory that the cache may take, in bytes.
    pub fn limit_bytes(&self) -> usize {
        self.memory.limit
    }

    /// Removes responses, and keeps running fetches from storing such responses. Unless the selectors name single
    /// pages, this reads all pages, so workers must not call it with others.
    pub fn purge(&self, selectors: &[PurgeSelector]) {
        let purge = Arc::new(Purge::new(selectors));
        let is_selected = |response: &StoredResponse| purge.selects(response.purge_subject());
        let remove_from = |page_hash: u64, fetches: &MutexGuard<'_, Fetches>| {
            self.change_page(page_hash, fetches, |page| page.without(is_selected, &self.memory));
        };

        if let Some(page_hashes) = purge.only_pages() {
            for page_hash in page_hashes {
                let mut fetches = lock(&self.fetches);
                for (_, fetch) in fetches.running.range_mut(FetchId::range(page_hash, false)) {
                    fetch.apply_purge(&purge);
                }
                remove_from(page_hash, &fetches);
            }
            return;
        }

        for fetch in lock(&self.fetches).running.values_mut() {
            fetch.apply_purge(&purge);
        }
        // The iterator locks a shard for one page at a time. It misses no page that is replaced meanwhile, because
        // that page keeps its place.
        for (page_hash, page) in self.pages.iter() {
            if page.responses().any(|response| is_selected(response)) {
                remove_from(page_hash, &lock(&self.fetches));
            }
        }
    }

    /// Returns the page for a request, which counts as a use of it.
    pub(super) fn page(&self, key: &CacheKey) -> Option<Page> {
        self.pages.get(&key.page_hash)
    }

    /// Decides how a request gets its response. It needs the headers of the request.
    pub(super) fn join_or_begin_fetch(
        self: &Arc<Self>,
        request: &CacheRequest,
        sharing: Sharing,
        now: Instant,
    ) -> MissStep {
        let mut fetches = lock(&self.fetches);
        let page_hash = request.key.page_hash;
        let page = self.pages.peek(&page_hash).unwrap_or_default();
        let lookup = page.look_up(request, now);
        if let Some(stored) = &lookup.stored
            && stored.content.freshness.is_fresh(now)
        {
            return MissStep::Use(Arc::clone(stored));
        }

        let shared = fetches.running.range(FetchId::range(page_hash, true));
        let has_room = shared.clone().count() < SHARED_FETCHES_MAX;
        let same_key = shared.map(|(_, fetch)| fetch).filter(|fetch| fetch.key == request.key);
        let is_sharing = sharing == Sharing::Always || (sharing == Sharing::IfUseful && lookup.may_wait);
        let request_fields = request.node_fields.as_ref();
        let can_join = |fetch: &&RunningFetch| {
            let is_promising = request.is_personal || !fetch.is_personal || fetch.response.is_some();
            is_promising && !fetch.is_purged && fetch.variation.matches(request_fields)
        };
        if is_sharing && let Some(fetch) = same_key.clone().find(can_join) {
            let is_doubtful = request.is_personal && lookup.stored.is_none();
            return MissStep::Wait {
                progress: fetch.progress.subscribe(),
                time_limit: is_doubtful.then_some(PERSONAL_WAIT_MAX),
            };
        }

        // The new response probably depends on the same headers as the latest one.
        let latest = same_key
            .filter_map(|fetch| fetch.response.as_ref())
            .chain(page.responses())
            .find(|response| response.key == request.key);
        let variation = match (latest, request_fields) {
            (Some(response), Some(fields)) => response.variation.for_request(fields),
            _ => Variation::default(),
        };

        let reservation = if is_sharing && has_room {
            self.reserve_for_fetch(request).ok()
        } else {
            None
        };
        fetches.last_number += 1;
        let id = FetchId {
            page_hash,
            is_shared: reservation.is_some(),
            number: fetches.last_number,
        };
        let running = RunningFetch {
            key: request.key.clone(),
            is_personal: request.is_personal,
            variation,
            response: None,
            is_purged: false,
            tag_purges: Vec::new(),
            progress: watch::Sender::new(FetchProgress::Waiting),
        };
        fetches.running.insert(id, running);

        MissStep::Fetch(Box::new(Fetch {
            cache: Arc::clone(self),
            id,
            request: request.clone(),
            stale: lookup.stored,
            was_too_large: page.marked_reason(request, now) == Some(CacheOutcome::TooLarge),
            requested_at: now,
            route_fields: Fields::default(),
            reservation,
        }))
    }

    fn reserve_for_fetch(&self, request: &CacheRequest) -> Result<Reservation, CacheOutcome> {
        let head_bytes = request.key.memory_bytes() + request.node_fields.as_ref().map_or(0, Fields::text_bytes);
        self.memory.reserve(FETCH_BYTES + 3 * head_bytes)
    }

    /// Counts the memory of a page again, after one of its bodies has got a compressed copy.
    pub(super) fn weigh_again(&self, page_hash: u64) {
        let weighed = |page: &Page| Some(Page::new(page.variants().iter().cloned(), &self.memory));
        self.change_page(page_hash, &lock(&self.fetches), weighed);
    }

    /// Replaces a page with the result of `change`, if there is one. The lock keeps other changes out.
    fn change_page(&self, page_hash: u64, _: &MutexGuard<'_, Fetches>, change: impl FnOnce(&Page) -> Option<Page>) {
        match change(&self.pages.peek(&page_hash).unwrap_or_default()) {
            Some(page) if page.variants().is_empty() => drop(self.pages.remove(&page_hash)),
            Some(page) => self.pages.insert(page_hash, page),
            None => {}
        }
    }
}

/// The right to fetch a response for the cache. If it is dropped early, the requests that wait for it go on alone.
pub(super) struct Fetch {
    pub(super) cache: Arc<ResponseCache>,
    id: FetchId,
    pub(super) request: CacheRequest,
    /// The stored response that the fetch is to confirm or replace.
    pub(super) stale: Option<Arc<StoredResponse>>,
    /// True if a recent response to such a request did not fit.
    pub(super) was_too_large: bool,
    pub(super) requested_at: Instant,
    /// The headers that routes add to the response. Empty until its status is known.
    pub(super) route_fields: Fields,
    /// `None` for as long as the fetch would end with its client. It then costs no more than any other request.
    reservation: Option<Reservation>,
}

impl Fetch {
    /// Reserves the memory with which the fetch may outlive its client.
    pub(super) fn reserve_memory(&mut self) -> Result<(), CacheOutcome> {
        if self.reservation.is_none() {
            self.reservation = Some(self.cache.reserve_for_fetch(&self.request)?);
        }
        Ok(())
    }

    /// Returns true if other requests can wait for the fetch.
    pub(super) fn is_shared(&self) -> bool {
        self.id.is_shared
    }

    /// Offers a response whose head has arrived to the requests that wait, unless a purge has spoiled the fetch.
    pub(super) fn begin_response(&self, response: &Arc<StoredResponse>) -> Result<(), CacheOutcome> {
        let mut fetches = lock(&self.cache.fetches);
        let running = fetches.running.get_mut(&self.id).ok_or(CacheOutcome::Purged)?;

        let tag_purges = std::mem::take(&mut running.tag_purges);
        running.is_purged |= tag_purges.iter().any(|purge| purge.selects(response.purge_subject()));
        if running.is_purged || self.reuses_removed_body(response) {
            return Err(CacheOutcome::Purged);
        }

        running.variation = response.variation.clone();
        running.response = Some(Arc::clone(response));
        running
            .progress
            .send_replace(FetchProgress::Begun(Arc::clone(response)));
        Ok(())
    }

    /// Returns true if a response has the body of the stale one, and that has left the cache. A purge that began just
    /// before this fetch may have removed it.
    fn reuses_removed_body(&self, response: &StoredResponse) -> bool {
        let has_same_body = |other: &Arc<StoredResponse>| Arc::ptr_eq(&other.content.body, &response.content.body);
        let page = self.cache.pages.peek(&self.id.page_hash).unwrap_or_default();
        self.stale.as_ref().is_some_and(has_same_body) && !page.responses().any(has_same_body)
    }

    /// Stores the response that has begun. Its body must be complete.
    pub(super) fn store(self) {
        let mut fetches = lock(&self.cache.fetches);
        if let Some(running) = fetches.running.remove(&self.id)
            && let Some(response) = &running.response
            && !running.is_purged
            && !self.reuses_removed_body(response)
        {
            let with_response = |page: &Page| page.with_response(response, &self.request, &self.cache.memory);
            self.cache.change_page(self.id.page_hash, &fetches, with_response);
        }
    }

    /// Ends a fetch whose response is not stored for this reason, and releases all requests that wait for it.
    pub(super) fn end_unshared(self, reason: CacheOutcome, now: Instant) {
        use CacheOutcome::{Fallback, Memory, Purged, Request, Stream};
        let Self { cache, request, id, .. } = &self;
        let mut fetches = lock(&cache.fetches);

        // A stale response must not come back in an outage after the node has withdrawn it. The response to a personal
        // request says nothing about what others get, and a body that stalls may be the beginning of an outage.
        if let Some(stale) = &self.stale
            && !request.is_personal
            && !matches!(reason, Fallback | Memory | Purged | Request | Stream)
        {
            let is_stale = |response: &StoredResponse| std::ptr::eq(response, &**stale);
            cache.change_page(id.page_hash, &fetches, |page| page.without(is_stale, &cache.memory));
        }
        if !matches!(reason, Purged | Request) {
            cache.change_page(id.page_hash, &fetches, |page| {
                page.with_mark(request, reason, &cache.memory, now)
            });
        }

        if let Some(running) = fetches.running.remove(id) {
            running.progress.send_replace(FetchProgress::Unshared);
        }
    }
}

impl Drop for Fetch {
    fn drop(&mut self) {
        if let Some(running) = lock(&self.cache.fetches).running.remove(&self.id) {
            running.progress.send_replace(FetchProgress::Failed);
        }
    }
}
