//! Fetches and reads pages without a worker and a node, for tests of the store.

use std::sync::Arc;
use std::time::Duration;

use evenkeel_core::sys;

use super::body::BodyWriter;
use super::fetch::offer_response;
use super::freshness::{Freshness, ResponseArrival, RouteTimes};
use super::key::{CacheKey, CacheRequest};
use super::store::{Fetch, MissStep, ResponseCache, Sharing};
use crate::http::fields::Fields;
use crate::http::message::ResponseHead;

/// A fetch whose node has not responded yet.
pub(super) struct TestFetch(Box<Fetch>);

impl ResponseCache {
    /// Returns the fresh body for a page of a site.
    pub(super) fn read_fresh_body(&self, host: &str, target: &str) -> Option<Vec<u8>> {
        let request = anonymous_request(host, target);
        let stored = self.page(&request.key)?.look_up(&request, sys::now()).stored?;
        Some(stored.content.body.complete()?.to_vec())
    }

    /// Begins to fetch a page of a site, unless it is stored or another fetch has begun.
    pub(super) fn begin_test_fetch(self: &Arc<Self>, host: &str, target: &str) -> Option<TestFetch> {
        match self.join_or_begin_fetch(&anonymous_request(host, target), Sharing::IfUseful, sys::now()) {
            MissStep::Fetch(fetch) => Some(TestFetch(fetch)),
            _ => None,
        }
    }
}

impl TestFetch {
    /// Ends the fetch with a response that has this tag, and is fresh for a day. Returns `None` if it is rejected.
    pub(super) fn finish(self, body: &[u8], tag: &str) -> Option<()> {
        let fetch = *self.0;
        let mut head = ResponseHead {
            status: 200,
            ..ResponseHead::default()
        };
        head.fields.push(b"Cache-Tag", tag.as_bytes());

        let arrival = ResponseArrival {
            is_personal: false,
            route: RouteTimes {
                default_lifetime: Some(Duration::from_secs(24 * 3_600)),
                stale: Duration::ZERO,
            },
            requested_at: fetch.requested_at,
            received_at: sys::now(),
            wall_clock: sys::wall_now(),
        };
        let freshness = Freshness::from_response(head.status, &head.fields, arrival).ok()?;
        let writer = BodyWriter::new(None, &fetch.cache.memory).ok()?;
        offer_response(&fetch, &head, Arc::clone(&writer.body), freshness).ok()?;

        writer.append(body).ok()?;
        writer.finish();
        fetch.store();
        Some(())
    }
}

fn anonymous_request(host: &str, target: &str) -> CacheRequest {
    CacheRequest {
        key: CacheKey::new(host.as_bytes(), target.as_bytes(), Some(host)),
        is_personal: false,
        node_fields: Some(Fields::default()),
    }
}
