//! Distances between regions, by which a client gets the next region if its own is lost.
//!
//! Peers regularly measure the round-trip time to a peer in each other region. After a region is lost, the peers that
//! are left still have their last measurement. All peers use the same results, so all of them give the same answers.

use std::collections::BTreeMap;

use evenkeel_core::model::{RegionName, SpeedTestPath, SpeedTestResult};

/// The last measured round-trip times between regions, in milliseconds: by the region of the tested peer, then by that
/// of the peer that ran the test.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RegionDistances(BTreeMap<RegionName, BTreeMap<RegionName, f64>>);

impl RegionDistances {
    /// Adds the results of speed tests, sorted from oldest to newest. A test without a response changes nothing: the
    /// region may just be failing.
    pub fn update(&mut self, results: &[SpeedTestResult]) {
        for result in results.iter().filter(|result| result.way == SpeedTestPath::Link) {
            if let Some(round_trip) = result.latency_ms
                && result.region != result.peer_region
            {
                let to_region = self.0.entry(result.region.clone()).or_default();
                to_region.insert(result.peer_region.clone(), round_trip);
            }
        }
    }

    /// Returns the regions with a known distance to this one, the nearest first.
    pub(super) fn regions_near<'r>(&'r self, region: &RegionName) -> Vec<&'r RegionName> {
        let mut near: Vec<(&RegionName, &f64)> = self.0.get(region).into_iter().flatten().collect();
        near.sort_by(|(_, a), (_, b)| a.total_cmp(b));
        near.into_iter().map(|(name, _)| name).collect()
    }
}

#[cfg(test)]
pub(super) mod tests {
    use evenkeel_core::model::{SpeedTestSize, SpeedTestSubject};

    use super::super::samples::region;
    use super::*;

    /// Returns the distances after these results: the region of the peer that ran the test, that of the tested peer,
    /// and the round-trip time in milliseconds.
    pub(in super::super) fn distances(results: &[(&str, &str, Option<f64>)]) -> RegionDistances {
        let result = |(from, to, latency_ms): &(&str, &str, Option<f64>)| SpeedTestResult {
            id: "ams-1-7".to_owned(),
            at_ms: 1_800_000_000_000,
            peer: "ams-1".parse().unwrap(),
            peer_region: region(from),
            of: SpeedTestSubject::Peer("nyc-1".parse().unwrap()),
            region: region(to),
            way: SpeedTestPath::Link,
            size: SpeedTestSize::Mb1,
            endpoints: Vec::new(),
            latency_ms: *latency_ms,
            download_mbps: None,
            upload_mbps: None,
            reaches_endpoints: None,
            bytes: 0,
            took_ms: 0,
            failure: None,
        };
        let mut distances = RegionDistances::default();
        distances.update(&results.iter().map(result).collect::<Vec<_>>());
        distances
    }

    #[test]
    fn regions_are_sorted_by_their_last_measurement() {
        let distances = distances(&[
            ("us", "eu", Some(20.0)),
            ("af", "eu", Some(60.5)),
            ("ap", "eu", Some(160.0)),
            ("eu", "eu", Some(0.5)),
            ("eu", "us", Some(85.0)),
            ("us", "eu", Some(90.0)),
            ("af", "eu", None),
        ]);
        let near = |name: &str| -> Vec<String> {
            distances
                .regions_near(&region(name))
                .into_iter()
                .map(ToString::to_string)
                .collect()
        };
        assert_eq!(near("eu"), ["af", "us", "ap"]);
        assert_eq!(near("us"), ["eu"]);
        assert_eq!(near("ap"), [""; 0]);
    }
}
