//! The caches of all peers: their counters, and purges. `selection.rs` reads what a purge is to remove.

#[cfg(feature = "cli")]
pub(crate) mod command;
#[cfg(feature = "dashboard")]
pub(crate) mod page;
mod selection;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use axum::http::StatusCode;
use evenkeel_core::model::PeerId;
use evenkeel_core::route::{CacheCounts, RouteEntry};
use evenkeel_core::telemetry::metrics;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::access::UserRole;
use super::metrics::writer::{EncodeResult, MetricsWriter};
use super::operation::{ApiError, ApiRoute, Call, Endpoint, Operation, endpoints_of};
use crate::peer::Handles;
use crate::peer::cache_counters::SiteCacheCounters;
use crate::peer::requests::CounterSelection;

pub(crate) fn endpoints() -> Vec<Endpoint> {
    endpoints_of![GetCache, PurgeCache]
}

/// The caches of all peers.
#[derive(Clone, Debug, Default, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "Cache")]
pub(crate) struct CacheResponse {
    /// The counters of each site with a cache, over all peers. A route outside of sites has its own name.
    pub(crate) sites: BTreeMap<String, SiteCacheCounters>,
    pub(crate) peers: Vec<PeerCacheMemory>,
    /// The peers that did not respond.
    pub(crate) missing_peers: Vec<PeerId>,
}

/// The memory of the cache at one peer.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
pub(crate) struct PeerCacheMemory {
    pub(crate) peer: PeerId,
    pub(crate) used_bytes: u64,
    pub(crate) limit_bytes: u64,
}

#[derive(Deserialize, JsonSchema, Serialize)]
struct GetCache {}

impl Operation for GetCache {
    const ROUTE: ApiRoute = ApiRoute::get(
        "/api/v1/cache",
        "Get the hits and misses of each site, and the memory of caches",
    );
    type Response = CacheResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let (counters_by_peer, missing_peers) = call.handles.request_counters(CounterSelection::default()).await;
        let mut response = CacheResponse {
            missing_peers,
            ..CacheResponse::default()
        };

        for (peer, counters) in counters_by_peer {
            let Some(cache) = counters.cache else { continue };
            for (site, of_site) in &cache.sites {
                response.sites.entry(site.clone()).or_default().add(of_site);
            }
            response.peers.push(PeerCacheMemory {
                peer,
                used_bytes: cache.used_bytes,
                limit_bytes: cache.limit_bytes,
            });
        }
        Ok(response)
    }
}

/// The responses to remove: those with any of the `urls` and `tags`, those of one `site` or `pool`, or `all`.
#[derive(Clone, Debug, Default, Deserialize, JsonSchema, Serialize)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
#[serde(deny_unknown_fields)]
#[schemars(rename = "PurgeRequest")]
pub(crate) struct PurgeCache {
    /// The URL of a page, with its query. With * at its end, all URLs that begin like it.
    #[serde(default)]
    #[cfg_attr(feature = "cli", arg(value_name = "URL"))]
    urls: Vec<String>,
    /// A tag from Cache-Tag or Surrogate-Key of responses, at any site; may be repeated.
    #[serde(default)]
    #[cfg_attr(feature = "cli", arg(long = "tag", value_name = "TAG", value_delimiter = ','))]
    tags: Vec<String>,
    /// All responses of the site with this host.
    #[cfg_attr(feature = "cli", arg(long, value_name = "HOST"))]
    site: Option<String>,
    /// All responses of the sites and routes that use this pool.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "cli", arg(long))]
    pool: Option<String>,
    /// All responses of all sites.
    #[serde(default)]
    #[cfg_attr(feature = "cli", arg(long))]
    all: bool,
}

impl PurgeCache {
    #[cfg(feature = "cli")]
    pub(crate) fn from_pool(pool: String) -> Self {
        Self {
            pool: Some(pool),
            ..Self::default()
        }
    }
}

/// The result of a purge. Its status is 202 if a peer was not reached.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "Purge")]
pub(crate) struct PurgeResponse {
    /// The peers that no longer serve the responses.
    pub(crate) purged: Vec<PeerId>,
    /// The peers that may still serve them. They apply the purge when they are back.
    pub(crate) unreached: Vec<PeerId>,
    pub(crate) warnings: Vec<String>,
}

impl PurgeResponse {
    /// Says how many peers have confirmed the purge: `3 of 3 peers`.
    #[cfg(any(feature = "cli", feature = "dashboard"))]
    fn describe_peers(&self) -> String {
        let total = self.purged.len() + self.unreached.len();
        let noun = if total == 1 { "peer" } else { "peers" };
        format!("{} of {total} {noun}", self.purged.len())
    }
}

impl Operation for PurgeCache {
    const ROUTE: ApiRoute = ApiRoute::post(
        "/api/v1/cache/purge",
        UserRole::Purge,
        "Remove responses from the caches of all peers",
    )
    .with_statuses(&[200, 202]);
    type Response = PurgeResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let by = call.author()?;
        let (selectors, warnings) = self.to_selectors(&call.handles.view.load())?;
        if selectors.is_empty() {
            return Ok(PurgeResponse {
                purged: Vec::new(),
                unreached: Vec::new(),
                warnings,
            });
        }

        let report = call.handles.purges.purge(&selectors).await;
        if !report.unreached.is_empty() {
            call.status = StatusCode::ACCEPTED;
        }

        // URLs are left out, because their queries may have secrets.
        tracing::info!(
            by = by.as_str(),
            urls = self.urls.len(),
            tags = self.tags.len(),
            site = self.site,
            pool = self.pool,
            all = self.all,
            unreached = report.unreached.len(),
            "The cache was purged"
        );
        Ok(PurgeResponse {
            purged: report.purged,
            unreached: report.unreached,
            warnings,
        })
    }
}

/// Formats a number of bytes for people: `1.5 MiB`.
#[cfg(any(feature = "cli", feature = "dashboard"))]
fn format_bytes(bytes: u64) -> String {
    const UNITS: [(&str, u64); 4] = [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
    match UNITS.into_iter().find(|(_, factor)| bytes >= *factor) {
        Some((unit, factor)) => format!("{:.1} {unit}", bytes as f64 / factor as f64),
        None => format!("{bytes} B"),
    }
}

pub(crate) fn write_metrics(handles: &Handles, page: &mut MetricsWriter<'_>) -> EncodeResult {
    fn with_labels(entry: &RouteEntry) -> Option<(&str, &str, &CacheCounts)> {
        let site = entry.route.site.as_ref().map_or("", |site| site.as_str());
        Some((entry.route.name.as_str(), site, entry.cache_counts.as_deref()?))
    }

    let view = handles.view.load();
    let mut requests = Vec::new();
    let mut saved_bytes = Vec::new();
    for (route, site, counts) in view.routes().entries().iter().filter_map(|entry| with_labels(entry)) {
        for (outcome, count) in counts.requests() {
            requests.push(([route, site, outcome.name()], count));
        }
        saved_bytes.push(([route, site], counts.saved_bytes.load(Relaxed)));
    }

    page.write_metric(metrics::CACHE_REQUESTS, requests)?;
    page.write_metric(metrics::CACHE_SAVED_BYTES, saved_bytes)?;
    page.write_single(metrics::CACHE_MEMORY, [handles.cache.used_bytes()])?;
    page.write_single(metrics::CACHE_MEMORY_LIMIT, [handles.cache.limit_bytes()])
}
