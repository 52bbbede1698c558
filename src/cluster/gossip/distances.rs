//! The distances from this peer to other regions, by the round trips of its links.

use std::collections::BTreeMap;
use std::time::Duration;

use evenkeel_core::view::Distances;

use crate::link::PeerLink;

/// Returns the distance to the nearest peer of each region, in whole milliseconds. A region without a working link
/// keeps the one in `known`, because its nodes may outlive its peers.
pub(super) fn measure_distances(links: &[PeerLink], known: &Distances) -> Distances {
    let mut measured: Distances = BTreeMap::new();
    for (region, rtt) in links.iter().filter_map(|link| Some((&link.region, link.min_rtt?))) {
        let distance = Duration::new(rtt.as_secs(), rtt.subsec_millis() * 1_000_000);
        measured.entry(region.clone()).and_modify(|least| *least = distance.min(*least)).or_insert(distance);
    }
    for (region, distance) in links.iter().filter_map(|link| known.get_key_value(&link.region)) {
        measured.entry(region.clone()).or_insert(*distance);
    }
    measured
}

#[cfg(test)]
mod tests {
    use evenkeel_core::sys;

    use super::*;
    use crate::link::LinkState;

    #[test]
    fn the_nearest_peer_of_a_region_counts_and_a_lost_region_keeps_its_distance() {
        let link = |region: &str, rtt_us: Option<u64>| PeerLink {
            id: "peer".parse().unwrap(),
            region: region.parse().unwrap(),
            address: ([192, 0, 2, 1], 7_940).into(),
            remote: None,
            incarnation: 1,
            software: String::new(),
            state: if rtt_us.is_some() { LinkState::Up } else { LinkState::Lost },
            since: sys::now(),
            dropped: 0,
            rtt: None,
            min_rtt: rtt_us.map(Duration::from_micros),
            bytes_sent: 0,
            bytes_received: 0,
            datagrams_received: 0,
        };
        let distances = |list: &[(&str, u64)]| -> Distances {
            list.iter().map(|(region, ms)| (region.parse().unwrap(), Duration::from_millis(*ms))).collect()
        };
        let links = [link("eu", Some(47_000)), link("eu", Some(41_700)), link("ap", None), link("sa", None)];
        let known = distances(&[("eu", 30), ("ap", 150), ("af", 90)]);
        assert_eq!(measure_distances(&links, &known), distances(&[("eu", 41), ("ap", 150)]));
    }
}
