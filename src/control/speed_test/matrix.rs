//! Latency and speed between regions, computed from tests of the links between their peers. No I/O.

use std::collections::BTreeMap;

use evenkeel_core::model::{RegionName, SpeedTestPath, SpeedTestResult};
use serde::Serialize;

use super::congestion::is_at_rate_cap;
use super::statistics::mean;

/// Latency and speed from one region to another.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct RegionLink {
    /// Region of the sending peers.
    pub from: RegionName,
    /// Region of the receiving peers.
    pub to: RegionName,
    /// Mean round-trip time over all measured links, in milliseconds.
    pub round_trip_ms: Option<f64>,
    /// Mean speed over all measured links, in Mbit/s.
    pub mbps: Option<f64>,
    /// True if a test reached its own rate limit, so that the real speed is at least `mbps`.
    pub at_least: bool,
    /// Number of links that were measured between the regions.
    pub ways: usize,
    /// Time of the oldest result among the measured links, in milliseconds since 1970.
    pub at_ms: u64,
}

/// Computes the matrix of regions from the newest result of each link between two peers.
pub fn compute_region_links(newest: &[SpeedTestResult]) -> Vec<RegionLink> {
    let mut results_by_region_pair: BTreeMap<(&RegionName, &RegionName), Vec<&SpeedTestResult>> = BTreeMap::new();
    for result in newest.iter().filter(|result| result.way == SpeedTestPath::Link) {
        results_by_region_pair
            .entry((&result.peer_region, &result.region))
            .or_default()
            .push(result);
    }

    let links = results_by_region_pair.into_iter().map(|((from, to), results)| {
        let mean_of = |measurement: fn(&SpeedTestResult) -> Option<f64>| {
            let values: Vec<f64> = results.iter().filter_map(|result| measurement(result)).collect();
            mean(&values)
        };
        RegionLink {
            from: from.clone(),
            to: to.clone(),
            round_trip_ms: mean_of(|result| result.latency_ms),
            mbps: mean_of(|result| result.upload_mbps),
            at_least: results.iter().any(|result| is_lower_bound(result)),
            ways: results.len(),
            at_ms: results.iter().map(|result| result.at_ms).min().unwrap_or_default(),
        }
    });
    links.collect()
}

/// Returns true if this is the test of a link that reached its own rate limit, so that the link may be faster.
pub fn is_lower_bound(result: &SpeedTestResult) -> bool {
    match (result.way, result.upload_mbps, result.latency_ms) {
        (SpeedTestPath::Link, Some(mbps), Some(round_trip_ms)) => is_at_rate_cap(mbps, round_trip_ms),
        _ => false,
    }
}
