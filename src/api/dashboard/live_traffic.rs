//! The traffic of the last seconds over all peers, by site and between regions, and the holders of floating addresses.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_core::model::RegionName;
use evenkeel_core::sys;
use tokio::time::sleep;

use crate::api::addresses::{FloatingAddressResponse, describe_addresses};
use crate::api::requests::counters::{PeerCounters, rates, read_counters};
use crate::peer::Handles;
use crate::peer::cache_counters::SiteCacheCounters;
use crate::peer::requests::{CounterSelection, RequestCounters};

/// Time after which the counters are read again.
pub(super) const MAX_AGE: Duration = Duration::from_secs(1);
/// Rates are averages over this time, or up to twice as much.
const WINDOW: Duration = Duration::from_secs(15);
/// The time for the first rates after a page was opened.
const FIRST_WINDOW: Duration = Duration::from_millis(500);

/// The counters of all peers at one time.
#[derive(Clone, Debug)]
struct CounterReading {
    time: Instant,
    counters: Arc<[PeerCounters]>,
}

impl CounterReading {
    async fn read(handles: &Handles) -> Self {
        let time = sys::now();
        let counters = read_counters(handles, CounterSelection::default()).await.items.into();
        Self { time, counters }
    }

    /// Adds the peers of a later reading that this one lacks, or that have restarted since. Without this, their traffic
    /// would be missing until the baseline is replaced.
    fn with_new_peers(self, later: &Self) -> Self {
        let mut counters = Vec::from_iter(self.counters.iter().cloned());
        for peer in &*later.counters {
            if !counters.iter().any(|earlier| earlier.is_earlier_in_run_of(peer)) {
                counters.retain(|earlier| earlier.peer != peer.peer);
                counters.push(peer.clone());
            }
        }
        Self {
            time: self.time,
            counters: counters.into(),
        }
    }
}

/// Requests per second.
#[derive(Debug)]
pub(crate) struct LiveTraffic {
    /// The reading from which the rates count, and the one that replaces it.
    baselines: [CounterReading; 2],
    sites: BTreeMap<String, f64>,
    site_errors: BTreeMap<String, f64>,
    /// The rate of traffic from the peers of one region to the nodes of one region.
    pub(crate) flows: BTreeMap<(RegionName, RegionName), f64>,
    pub(crate) addresses: Vec<FloatingAddressResponse>,
    /// The totals of the caches, by site.
    pub(crate) caches: BTreeMap<String, SiteCacheCounters>,
}

impl LiveTraffic {
    /// Returns the requests of a site per second, and the percentage of errors if it has any requests.
    pub(crate) fn of_site(&self, site: &str) -> (f64, Option<f64>) {
        let requests = self.sites.get(site).copied().unwrap_or_default();
        let errors = self.site_errors.get(site).copied().unwrap_or_default();
        let errors_percent = (requests > 0.0).then(|| (100.0 * errors / requests).min(100.0));
        (requests, errors_percent)
    }
}

/// Reads the counters of all peers, and returns the request rates since an earlier reading, the baseline.
///
/// Each result passes two readings on to the next call: the baseline, and a newer reading that replaces the baseline
/// when it is one [`WINDOW`] old. So the rates cover between one and two windows while a page stays open.
pub(super) async fn load(handles: Handles, previous: Option<Arc<LiveTraffic>>) -> LiveTraffic {
    let recent_baselines = previous
        .map(|previous| previous.baselines.clone())
        .filter(|[_, next_baseline]| sys::now() < next_baseline.time + 2 * WINDOW);
    let [baseline, next_baseline] = match recent_baselines {
        Some(baselines) => baselines,
        None => {
            // No page was open recently. A short first measurement lets the page show rates soon.
            let first = CounterReading::read(&handles).await;
            sleep(FIRST_WINDOW).await;
            [first.clone(), first]
        }
    };

    let (latest, (address_reports, _)) = tokio::join!(
        CounterReading::read(&handles),
        handles.addresses.read_all(handles.context())
    );

    let mut caches: BTreeMap<String, SiteCacheCounters> = BTreeMap::new();
    for cache in latest.counters.iter().filter_map(|peer| peer.counters.cache.as_ref()) {
        for (site, counters) in &cache.sites {
            caches.entry(site.clone()).or_default().add(counters);
        }
    }

    let readings = [&*baseline.counters, &*latest.counters];
    let flows = |counters: &RequestCounters| {
        counters
            .regions
            .iter()
            .map(|(to, count)| ((counters.region.clone(), to.clone()), *count))
            .collect()
    };

    let next_baseline = next_baseline.with_new_peers(&latest);
    let baselines = if latest.time < next_baseline.time + WINDOW {
        [baseline.clone().with_new_peers(&latest), next_baseline]
    } else {
        [next_baseline, latest.clone()]
    };

    LiveTraffic {
        baselines,
        caches,
        sites: rates(readings, |counters| counters.sites.clone()),
        site_errors: rates(readings, |counters| counters.site_errors.clone()),
        flows: rates(readings, flows),
        addresses: describe_addresses(&address_reports),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::api::tests::complete;

    fn reading(peers: &[(&str, f64, u64)]) -> CounterReading {
        let counters = peers.iter().map(|(peer, uptime_s, count)| {
            complete(&json!({ "peer": peer, "region": "eu", "uptime_s": uptime_s, "sites": { *peer: count } }))
        });
        CounterReading {
            time: sys::now(),
            counters: counters.collect(),
        }
    }

    #[test]
    fn a_new_or_restarted_peer_counts_from_its_second_reading() {
        let first = reading(&[("steady", 10.0, 0), ("restarted", 900.0, 5), ("late", 10.0, 0)]);
        let second = reading(&[("steady", 12.0, 100), ("restarted", 1.0, 70), ("new", 9.0, 1_000)]);
        let third = reading(&[
            ("steady", 14.0, 100),
            ("restarted", 3.0, 90),
            ("new", 11.0, 1_060),
            ("late", 14.0, 8),
        ]);

        let baseline = first.with_new_peers(&second);
        let rates = rates([&baseline.counters, &third.counters], |counters| counters.sites.clone());

        let expected = [("late", 2.0), ("new", 30.0), ("restarted", 10.0), ("steady", 25.0)];
        assert_eq!(
            rates,
            BTreeMap::from(expected.map(|(site, rate)| (site.to_owned(), rate)))
        );
    }
}
