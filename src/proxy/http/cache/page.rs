//! All that the cache knows about one page, and the choice among it for a request. Pure.

use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_core::route::CacheOutcome;

use super::key::{CacheKey, CacheRequest};
use super::memory::{CacheMemory, Reservation};
use super::response::{OVERHEAD_BYTES, StoredResponse};

/// Maximum number of responses and marks for one page.
const VARIANTS_MAX: usize = 32;
/// Time for which requests do not wait for each other after a response that could not be shared.
const UNSHARED_TIME: Duration = Duration::from_secs(120);

/// The responses and marks for one page, the newest first. A change makes a new value.
#[derive(Clone, Debug, Default)]
pub(super) struct Page {
    variants: Arc<[Variant]>,
    /// Their memory when this value was made.
    pub(super) memory_bytes: usize,
}

#[derive(Clone, Debug)]
pub(super) enum Variant {
    Response(Arc<StoredResponse>),
    Unshared(Arc<UnsharedMark>),
}

impl Variant {
    fn memory_bytes(&self) -> usize {
        match self {
            Self::Response(response) => response.memory_bytes(),
            Self::Unshared(mark) => mark.reservation.bytes(),
        }
    }
}

/// Notes that a response could not be shared, so that the next requests would wait for each other in vain.
#[derive(Debug)]
pub(super) struct UnsharedMark {
    key: CacheKey,
    /// True if the request was personal. The mark then says nothing about other requests.
    is_personal: bool,
    reason: CacheOutcome,
    until: Instant,
    reservation: Reservation,
}

impl UnsharedMark {
    fn applies_to(&self, request: &CacheRequest, now: Instant) -> bool {
        now < self.until && self.key == request.key && (request.is_personal || !self.is_personal)
    }
}

/// The result of looking up one request in a page.
#[derive(Debug)]
pub(super) struct Lookup {
    /// The newest response that the request may get, fresh or stale.
    pub(super) stored: Option<Arc<StoredResponse>>,
    /// False if the response to another request would probably be of no use for this one.
    pub(super) may_wait: bool,
}

impl Page {
    /// Creates a page with the first of these variants, as many as fit.
    pub(super) fn new(variants: impl IntoIterator<Item = Variant>, memory: &CacheMemory) -> Self {
        let mut kept = Vec::new();
        let mut memory_bytes = 0;
        for variant in variants.into_iter().take(VARIANTS_MAX) {
            let total = memory_bytes + variant.memory_bytes();
            if total > 4 * memory.body_bytes_max() && !kept.is_empty() {
                break;
            }
            memory_bytes = total;
            kept.push(variant);
        }

        Self {
            variants: kept.into(),
            memory_bytes,
        }
    }

    pub(super) fn variants(&self) -> &[Variant] {
        &self.variants
    }

    pub(super) fn responses(&self) -> impl Iterator<Item = &Arc<StoredResponse>> {
        self.variants.iter().filter_map(|variant| match variant {
            Variant::Response(response) => Some(response),
            Variant::Unshared(_) => None,
        })
    }

    /// Returns true if the choice of a response needs the headers of the request.
    pub(super) fn varies(&self) -> bool {
        self.responses().any(|response| !response.variation.is_empty())
    }

    pub(super) fn look_up(&self, request: &CacheRequest, now: Instant) -> Lookup {
        let is_marked = self.marked_reason(request, now).is_some();
        let mut matching = self.responses().filter(|response| response.matches(request));

        match matching.find(|response| response.content.freshness.is_kept(now)) {
            Some(response) if response.is_open_to(request) => Lookup {
                may_wait: !is_marked && !response.content.freshness.was_never_fresh(),
                stored: Some(Arc::clone(response)),
            },
            Some(_) => Lookup {
                stored: None,
                may_wait: false,
            },
            None => Lookup {
                stored: None,
                may_wait: !is_marked,
            },
        }
    }

    /// Returns the reason why the last response to such a request was not shared, if that was recently.
    pub(super) fn marked_reason(&self, request: &CacheRequest, now: Instant) -> Option<CacheOutcome> {
        self.variants.iter().find_map(|variant| match variant {
            Variant::Unshared(mark) if mark.applies_to(request, now) => Some(mark.reason),
            _ => None,
        })
    }

    /// Returns the page with a new response to `request`, in place of the earlier ones and of the marks that it
    /// disproves. Returns `None` if a later request has been answered first.
    pub(super) fn with_response(
        &self,
        new: &Arc<StoredResponse>,
        request: &CacheRequest,
        memory: &CacheMemory,
    ) -> Option<Self> {
        let freshness = &new.content.freshness;
        let mut variants = vec![Variant::Response(Arc::clone(new))];

        for variant in self.variants() {
            match variant {
                Variant::Response(old) if old.matches(request) => {
                    if old.content.freshness.requested_at > freshness.requested_at {
                        return None;
                    }
                }
                Variant::Unshared(mark) if mark.key == new.key && (freshness.is_shared || !mark.is_personal) => {}
                _ => variants.push(variant.clone()),
            }
        }
        Some(Self::new(variants, memory))
    }

    /// Returns the page with a mark for requests like this one; `None` if it has a recent mark, or there is no memory.
    pub(super) fn with_mark(
        &self,
        request: &CacheRequest,
        reason: CacheOutcome,
        memory: &Arc<CacheMemory>,
        now: Instant,
    ) -> Option<Self> {
        if self.marked_reason(request, now + UNSHARED_TIME / 2).is_some() {
            return None;
        }

        let mark = UnsharedMark {
            reservation: memory.reserve(OVERHEAD_BYTES + request.key.memory_bytes()).ok()?,
            key: request.key.clone(),
            is_personal: request.is_personal,
            reason,
            until: now + UNSHARED_TIME,
        };
        let is_replaced = |variant: &&Variant| match variant {
            Variant::Unshared(old) => old.key == mark.key && old.is_personal == mark.is_personal,
            Variant::Response(_) => false,
        };
        let others: Vec<Variant> = self.variants.iter().filter(|old| !is_replaced(old)).cloned().collect();

        let variants = [Variant::Unshared(Arc::new(mark))].into_iter().chain(others);
        Some(Self::new(variants, memory))
    }

    /// Returns the page without the responses that `is_removed` selects; `None` if there are none.
    pub(super) fn without(&self, is_removed: impl Fn(&StoredResponse) -> bool, memory: &CacheMemory) -> Option<Self> {
        if !self.responses().any(|response| is_removed(response)) {
            return None;
        }

        let is_kept = |variant: &&Variant| !matches!(variant, Variant::Response(response) if is_removed(response));
        Some(Self::new(self.variants.iter().filter(is_kept).cloned(), memory))
    }
}
