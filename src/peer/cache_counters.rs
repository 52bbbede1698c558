//! The counters of the cache at one peer, by site.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use evenkeel_core::route::CacheOutcome;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::handles::Handles;

/// The state of the cache at one peer.
#[derive(Clone, Debug, Default, Deserialize, JsonSchema, PartialEq, Serialize)]
pub(crate) struct CacheCounters {
    /// The memory that the cache takes now.
    pub(crate) used_bytes: u64,
    /// The value of `peer.cache_memory`.
    pub(crate) limit_bytes: u64,
    /// The counters of each site with a cache. Those of a route outside of sites have the name of that route.
    pub(crate) sites: BTreeMap<String, SiteCacheCounters>,
}

/// The results of the cache for one site since the start of the peer.
#[derive(Clone, Debug, Default, Deserialize, JsonSchema, PartialEq, Serialize)]
pub(crate) struct SiteCacheCounters {
    /// Requests by their result, such as `hit`, `miss` or `set-cookie`.
    pub(crate) requests: BTreeMap<String, u64>,
    /// Requests for which no node had to send a body.
    pub(crate) hits: u64,
    /// Bytes of the bodies that these requests got.
    pub(crate) saved_bytes: u64,
}

impl SiteCacheCounters {
    /// Adds the counters of another peer.
    pub(crate) fn add(&mut self, other: &Self) {
        for (result, count) in &other.requests {
            *self.requests.entry(result.clone()).or_default() += count;
        }
        self.hits += other.hits;
        self.saved_bytes += other.saved_bytes;
    }

    /// Returns the number of all requests.
    pub(crate) fn total(&self) -> u64 {
        self.requests.values().sum()
    }

    /// Returns the percentage of hits; `None` without requests.
    pub(crate) fn hit_percent(&self) -> Option<f64> {
        let total = self.total();
        (total > 0).then(|| 100.0 * self.hits as f64 / total as f64)
    }

    /// Returns the reasons of misses with their numbers, the most frequent first.
    pub(crate) fn misses(&self) -> Vec<(CacheOutcome, u64)> {
        let mut misses = Vec::new();
        for &outcome in CacheOutcome::ALL.iter().filter(|outcome| !outcome.is_hit()) {
            if let Some(&count) = self.requests.get(outcome.name()) {
                misses.push((outcome, count));
            }
        }
        misses.sort_unstable_by_key(|&(outcome, count)| (std::cmp::Reverse(count), outcome.name()));
        misses
    }
}

impl Handles {
    /// Returns the counters of the cache at this peer.
    pub(crate) fn own_cache_counters(&self) -> CacheCounters {
        let mut sites: BTreeMap<String, SiteCacheCounters> = BTreeMap::new();
        for entry in self.view.load().routes().entries() {
            let Some(counts) = &entry.cache_counts else { continue };
            let name = entry
                .route
                .site
                .as_ref()
                .map_or(entry.route.name.as_str(), |site| site.as_str());

            let site = sites.entry(name.to_owned()).or_default();
            site.saved_bytes += counts.saved_bytes.load(Relaxed);
            for (outcome, count) in counts.requests() {
                *site.requests.entry(outcome.name().to_owned()).or_default() += count;
                if outcome.is_hit() {
                    site.hits += count;
                }
            }
        }

        CacheCounters {
            used_bytes: self.cache.used_bytes() as u64,
            limit_bytes: self.cache.limit_bytes() as u64,
            sites,
        }
    }
}
