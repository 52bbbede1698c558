//! A response in the cache, and its update by a 304 (RFC 9111 sections 3.1, 3.2 and 4.3). Pure.

use std::sync::Arc;

use evenkeel_core::route::{CacheOutcome, PurgeSubject, purge_hash};

use super::body::Body;
use super::freshness::Freshness;
use super::key::{CacheKey, CacheRequest};
use super::memory::{CacheMemory, Reservation};
use super::vary::Variation;
use crate::http::fields::{Field, Fields, KnownField};
use crate::http::message::{HttpVersion, ResponseHead};

/// Memory for the structures that hold one item of the cache, in bytes.
pub(super) const OVERHEAD_BYTES: usize = 1_024;

/// The head of a response, without what belongs to one transfer.
#[derive(Debug)]
pub(super) struct StoredHead {
    pub(super) status: u16,
    pub(super) reason: Vec<u8>,
    pub(super) fields: Fields,
    pub(super) node_version: HttpVersion,
}

impl StoredHead {
    pub(super) fn new(response: &ResponseHead) -> Self {
        let mut fields = Fields::default();
        for field in response.fields.iter().filter(is_stored) {
            fields.push(field.name, field.value);
        }

        Self {
            status: response.status,
            reason: response.reason.clone(),
            // Unlike the original, a clone has no spare capacity.
            fields: fields.clone(),
            node_version: response.node_version,
        }
    }

    /// Returns true unless a 304 with these fields is about another version of the page (RFC 9111 section 4.3.4).
    pub(super) fn is_confirmed_by(&self, confirmation: &Fields) -> bool {
        // Servers that compress make the tag of a body weak, and often not that of a 304.
        fn opaque_tag(fields: &Fields) -> Option<&[u8]> {
            let tag = fields.first_value(b"etag")?;
            Some(tag.strip_prefix(b"W/").unwrap_or(tag))
        }

        if let Some(tag) = opaque_tag(confirmation) {
            return opaque_tag(&self.fields) == Some(tag);
        }
        let dates = [&self.fields, confirmation].map(|fields| fields.first_value(b"last-modified"));
        !matches!(dates, [Some(stored), Some(confirmed)] if stored != confirmed)
    }

    /// Returns the head of the response after a node has confirmed it with a 304 that has these fields.
    pub(super) fn updated_by(&self, confirmation: &Fields) -> ResponseHead {
        // These describe the stored bytes, which stay the same.
        let describes_body = |name: &[u8]| {
            let names: [&[u8]; 3] = [b"content-encoding", b"content-range", b"etag"];
            names.iter().any(|kept| name.eq_ignore_ascii_case(kept))
        };

        let mut fields = Fields::default();
        for field in self.fields.iter() {
            if describes_body(field.name) || confirmation.first_value(field.name).is_none() {
                fields.push(field.name, field.value);
            }
        }
        for field in confirmation.iter() {
            if !field.dropped && !describes_body(field.name) {
                fields.push(field.name, field.value);
            }
        }

        ResponseHead {
            status: self.status,
            reason: self.reason.clone(),
            fields,
            node_version: self.node_version,
            ..ResponseHead::default()
        }
    }

    /// Adds the conditions with which a request asks a node whether this response is still valid.
    pub(super) fn add_conditions(&self, request: &mut Fields) {
        for (validator, condition) in [("etag", "If-None-Match"), ("last-modified", "If-Modified-Since")] {
            if let Some(value) = self.fields.first_value(validator.as_bytes()) {
                request.push(condition.as_bytes(), value);
            }
        }
    }
}

fn is_stored(field: &Field<'_>) -> bool {
    let is_about_transfer = field.known.is_hop_by_hop()
        || field.known == KnownField::ContentLength
        || field.name.eq_ignore_ascii_case(b"age")
        || field.name.eq_ignore_ascii_case(b"proxy-authentication-info");
    !field.dropped && !is_about_transfer
}

/// The head and the body of a response, which is all that a client needs of it.
#[derive(Debug)]
pub(super) struct Content {
    pub(super) head: StoredHead,
    pub(super) body: Arc<Body>,
    pub(super) freshness: Freshness,
}

/// A response that other requests may get.
#[derive(Debug)]
pub(super) struct StoredResponse {
    pub(super) key: CacheKey,
    pub(super) variation: Variation,
    pub(super) content: Arc<Content>,
    tags: Vec<u64>,
    reservation: Reservation,
}

impl StoredResponse {
    /// Creates the response to a request, unless `Vary` or a lack of memory prevent that. `route_fields` are the
    /// headers that routes add to it.
    pub(super) fn new(
        request: &CacheRequest,
        content: Content,
        route_fields: &Fields,
        memory: &Arc<CacheMemory>,
    ) -> Result<Self, CacheOutcome> {
        let fields = &content.head.fields;
        let request_fields = request.node_fields.as_ref().ok_or(CacheOutcome::VaryAll)?;
        let mut sent_fields = fields.clone();
        for names in route_fields.values_named("vary") {
            sent_fields.push(b"Vary", names);
        }
        let variation = Variation::from_response(&sent_fields, request_fields)?;
        let tags = hash_tags(fields);

        let bytes = request.key.memory_bytes()
            + variation.memory_bytes()
            + fields.capacity_bytes()
            + content.head.reason.len()
            + tags.capacity() * size_of::<u64>();
        Ok(Self {
            reservation: memory.reserve(OVERHEAD_BYTES + bytes)?,
            key: request.key.clone(),
            variation,
            content: Arc::new(content),
            tags,
        })
    }

    /// Returns true if the node would have sent this response for a request, unless that request is personal.
    pub(super) fn matches(&self, request: &CacheRequest) -> bool {
        self.key == request.key && self.variation.matches(request.node_fields.as_ref())
    }

    /// Returns true if a matching request may get the response.
    pub(super) fn is_open_to(&self, request: &CacheRequest) -> bool {
        !request.is_personal || self.content.freshness.is_shared
    }

    pub(super) fn purge_subject(&self) -> PurgeSubject<'_> {
        self.key.purge_subject(&self.tags)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.reservation.bytes() + self.content.body.memory_bytes()
    }
}

/// Returns the hashes of the tags by which purges can select a response.
fn hash_tags(fields: &Fields) -> Vec<u64> {
    let lists = fields
        .values_named("cache-tag")
        .chain(fields.values_named("surrogate-key"));
    let tags = lists.flat_map(|list| list.split(|byte| matches!(byte, b',' | b' ' | b'\t')));
    tags.filter(|tag| !tag.is_empty()).map(purge_hash).collect()
}
