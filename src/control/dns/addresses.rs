//! The addresses for which a name stands, grouped by region, and the choice among those of one region.
//!
//! If no healthy address is left anywhere, answers have an unhealthy one, unless the pool has `panic = "closed"`.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use evenkeel_core::model::RegionName;
use evenkeel_core::sys::Rng;
use evenkeel_core::view::NodeRank;

/// Number of draws for each address that an answer still lacks. With very different weights, most draws repeat an
/// address.
const DRAWS_PER_ADDRESS: usize = 8;

/// The addresses of one family for which a name stands, by region. Only the nodes and peers of the best rank that any
/// of them has are kept. A region can be without an address of this family: see [`AddressTable::add_if_best_rank`].
#[derive(Debug, Default)]
pub(super) struct AddressTable {
    rank: Option<NodeRank>,
    regions: BTreeMap<RegionName, RegionAddresses>,
}

/// The addresses in one region, with their weights.
#[derive(Debug, Default)]
pub(super) struct RegionAddresses {
    /// Each address with the sum of all weights up to its own.
    addresses: Vec<(IpAddr, f64)>,
    /// Sum of the weights of all nodes or peers, including those without such an address.
    weight: f64,
    /// Least time that this peer measured to a node or peer of the region.
    latency: Option<Duration>,
}

/// A node or peer with its properties for answers.
pub(super) struct WeightedTarget<'t> {
    pub(super) region: &'t RegionName,
    pub(super) rank: NodeRank,
    pub(super) weight: f64,
    pub(super) latency: Option<Duration>,
}

impl AddressTable {
    /// Adds the addresses of a node or peer, which share its weight, unless the table has a better rank. Removes those
    /// of a worse rank. Without any addresses, the node or peer still counts for the rank and the choice of a region.
    pub(super) fn add_if_best_rank(&mut self, target: &WeightedTarget<'_>, addresses: &[IpAddr]) {
        let has_better_targets = self.rank.is_some_and(|best| best < target.rank);
        if has_better_targets {
            return;
        }
        if self.rank != Some(target.rank) {
            *self = Self {
                rank: Some(target.rank),
                regions: BTreeMap::new(),
            };
        }

        let region = self.regions.entry(target.region.clone()).or_default();
        let weight = target.weight.max(f64::MIN_POSITIVE);
        region.weight += weight;
        for address in addresses {
            let cumulative_weight = region.weight_of_addresses() + weight / addresses.len() as f64;
            region.addresses.push((*address, cumulative_weight));
        }
        region.latency = region.latency.into_iter().chain(target.latency).min();
    }

    /// Returns whether nothing is left that may be alive.
    pub(super) fn has_only_dead_targets(&self) -> bool {
        self.rank >= Some(NodeRank::LastResort)
    }

    /// Returns the addresses in a region.
    pub(super) fn in_region(&self, region: &RegionName) -> Option<&RegionAddresses> {
        self.regions.get(region)
    }

    /// Returns all regions with addresses.
    pub(super) fn regions(&self) -> impl ExactSizeIterator<Item = (&RegionName, &RegionAddresses)> {
        self.regions.iter()
    }

    /// Returns the regions by the time that this peer measured to them, the nearest first. Those without a measurement
    /// come last.
    pub(super) fn regions_by_latency(&self) -> Vec<&RegionName> {
        let mut regions: Vec<_> = self.regions.iter().collect();
        regions.sort_by_key(|(_, addresses)| addresses.latency.unwrap_or(Duration::MAX));
        regions.into_iter().map(|(name, _)| name).collect()
    }
}

impl RegionAddresses {
    /// Returns the weight of the region for the choice among regions: the sum for all of its nodes or peers.
    pub(super) fn total_weight(&self) -> f64 {
        self.weight
    }

    fn weight_of_addresses(&self) -> f64 {
        self.addresses.last().map_or(0.0, |(_, end)| *end)
    }

    /// Draws up to `count` different addresses at random, by their weights.
    pub(super) fn draw_addresses(&self, count: usize, rng: &mut Rng) -> Vec<IpAddr> {
        let mut drawn: Vec<IpAddr> = Vec::with_capacity(count);
        let at_random = (0..count * DRAWS_PER_ADDRESS).map(|_| {
            let point = rng.fraction() * self.weight_of_addresses();
            self.addresses.partition_point(|(_, end)| *end <= point)
        });
        // An address with a very low weight may never be drawn.
        for index in at_random.chain(0..self.addresses.len()) {
            if drawn.len() == count {
                break;
            }
            if let Some((address, _)) = self.addresses.get(index)
                && !drawn.contains(address)
            {
                drawn.push(*address);
            }
        }
        drawn
    }
}

#[cfg(test)]
mod tests {
    use super::super::samples::{ip, region};
    use super::*;

    fn table(targets: &[(&str, NodeRank, f64, &[&str])]) -> AddressTable {
        let mut table = AddressTable::default();
        for (name, rank, weight, addresses) in targets {
            let addresses: Vec<IpAddr> = addresses.iter().map(|address| ip(address)).collect();
            let target = WeightedTarget {
                region: &region(name),
                rank: *rank,
                weight: *weight,
                latency: None,
            };
            table.add_if_best_rank(&target, &addresses);
        }
        table
    }

    #[test]
    fn only_addresses_of_the_best_rank_are_kept() {
        use NodeRank::{Backup, Usable};
        let names = |table: &AddressTable| table.regions().map(|(name, _)| name.to_string()).collect::<Vec<_>>();
        let mixed = table(&[
            ("eu", Backup, 1.0, &["192.0.2.1"]),
            ("us", Usable, 1.0, &["192.0.2.2"]),
            ("af", Backup, 1.0, &["192.0.2.3"]),
        ]);
        assert_eq!((names(&mixed), mixed.rank), (vec!["us".to_owned()], Some(Usable)));
        let without = table(&[("eu", Backup, 1.0, &["192.0.2.1"]), ("us", Usable, 1.0, &[])]);
        assert_eq!(names(&without), ["us"]);
        assert!(
            without
                .in_region(&region("us"))
                .unwrap()
                .draw_addresses(1, &mut Rng::from_seed(1))
                .is_empty()
        );
        assert_eq!(table(&[]).regions().len(), 0);
    }

    #[test]
    fn addresses_are_drawn_by_weight() {
        let table = table(&[
            ("eu", NodeRank::Usable, 3.0, &["192.0.2.1"]),
            ("eu", NodeRank::Usable, 1.0, &["192.0.2.2"]),
        ]);
        let addresses = table.in_region(&region("eu")).unwrap();
        let mut rng = Rng::from_seed(1);
        let first = (0..1_000)
            .filter(|_| addresses.draw_addresses(1, &mut rng) == [ip("192.0.2.1")])
            .count();
        assert!((700..800).contains(&first), "{first} of 1000");
        assert_eq!(addresses.draw_addresses(5, &mut rng).len(), 2, "no address is repeated");
    }

    #[test]
    fn a_very_light_address_completes_an_answer() {
        let table = table(&[
            ("eu", NodeRank::Usable, 1e9, &["192.0.2.1"]),
            ("eu", NodeRank::Usable, 1e-9, &["192.0.2.2"]),
        ]);
        let drawn = table
            .in_region(&region("eu"))
            .unwrap()
            .draw_addresses(2, &mut Rng::from_seed(1));
        assert_eq!(drawn, [ip("192.0.2.1"), ip("192.0.2.2")]);
    }
}
