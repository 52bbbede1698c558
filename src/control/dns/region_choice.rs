//! Chooses the region for a DNS answer. All addresses of an answer are in one region, because resolvers change their
//! order, and clients use any of them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use evenkeel_core::model::{RegionName, RegionStrategy};
use evenkeel_core::sys::Rng;
use evenkeel_core::view::{RegionLoad, Regions};

use super::addresses::{AddressTable, RegionAddresses};
use super::region_distances::RegionDistances;

/// The state of the regions that matters to answers.
#[derive(Clone, Copy)]
pub(super) struct RegionConditions<'r> {
    pub(super) regions: &'r Regions,
    /// Load of each region relative to its capacity; empty if no region has one.
    pub(super) loads: &'r BTreeMap<RegionName, RegionLoad>,
    /// Regions from which nothing is received any more.
    pub(super) lost: &'r BTreeSet<RegionName>,
}

/// The result for a region that was considered for an answer. The worst one comes last.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum RegionOutcome {
    /// The answer has addresses in this region.
    Chosen,
    /// The region is at its capacity.
    AtCapacity,
    /// The traffic of the region is shifted to others.
    Shifted,
    /// Nothing is received from the peers of the region any more.
    Lost,
    /// The nodes or peers there have a worse [rank](evenkeel_core::view::NodeRank) than those of another region, or may
    /// not be used at all.
    LowerRank,
    /// The name has no address there.
    NoAddress,
}

impl RegionOutcome {
    /// Returns the name of the result in the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Chosen => "chosen",
            Self::AtCapacity => "at_capacity",
            Self::Shifted => "shifted",
            Self::Lost => "lost",
            Self::LowerRank => "lower_rank",
            Self::NoAddress => "no_address",
        }
    }
}

/// Returns the regions in the order in which they are considered for a client of this region. A region can be in it
/// several times.
pub(super) fn region_order<'r>(
    strategy: RegionStrategy,
    client: &'r RegionName,
    table: &'r AddressTable,
    regions: &'r Regions,
    distances: &'r RegionDistances,
    rng: &mut Rng,
) -> Vec<&'r RegionName> {
    match strategy {
        RegionStrategy::Nearest => {
            let preferred = regions.get(client).map(|region| &region.prefer[..]).unwrap_or_default();
            let near = distances
                .regions_near(client)
                .into_iter()
                .filter(|name| table.in_region(name).is_some());
            let near_client = std::iter::once(client).chain(preferred).chain(near);
            // Regions without a measurement follow, by their distance from this peer.
            near_client
                .chain(regions.order(client))
                .chain(table.regions_by_latency())
                .collect()
        }
        RegionStrategy::LeastLatency => table.regions_by_latency(),
        RegionStrategy::RoundRobin => {
            let weights = table.regions().map(|(name, _)| (name, 1.0));
            weighted_shuffle(weights.collect(), rng)
        }
        RegionStrategy::Weighted => {
            let configured_weight = |name: &RegionName| regions.get(name).map_or(1.0, |region| region.weight.get());
            let weights = table.regions().map(|(name, _)| (name, configured_weight(name)));
            weighted_shuffle(weights.collect(), rng)
        }
        RegionStrategy::Any => {
            let weights = table
                .regions()
                .map(|(name, addresses)| (name, addresses.total_weight()));
            weighted_shuffle(weights.collect(), rng)
        }
    }
}

/// Returns the regions in a random order, in which those with higher weights tend to come first.
fn weighted_shuffle<'r>(mut regions: Vec<(&'r RegionName, f64)>, rng: &mut Rng) -> Vec<&'r RegionName> {
    let mut order = Vec::with_capacity(regions.len());
    while !regions.is_empty() {
        let mut point = rng.fraction() * regions.iter().map(|(_, weight)| weight).sum::<f64>();
        let drawn = regions.iter().position(|(_, weight)| {
            point -= weight;
            point < 0.0
        });
        order.push(regions.remove(drawn.unwrap_or_default()).0);
    }
    order
}

/// Chooses the first region of `order` that has addresses and may get clients. If none may, it returns the one with the
/// least serious reason, because a doubtful address is better than none. Calls `note` for each region that it
/// considers, with `NoAddress` for all that `table` lacks.
pub(super) fn choose_region<'r>(
    order: Vec<&'r RegionName>,
    table: &'r AddressTable,
    conditions: RegionConditions<'r>,
    rng: &mut Rng,
    mut note: impl FnMut(&'r RegionName, RegionOutcome),
) -> Option<&'r RegionAddresses> {
    let mut fallback: Option<(RegionOutcome, &RegionName, &RegionAddresses)> = None;
    let mut waiting = VecDeque::from(order);
    let mut considered: Vec<&RegionName> = Vec::with_capacity(waiting.len());

    while let Some(name) = waiting.pop_front() {
        if considered.contains(&name) {
            continue;
        }
        considered.push(name);
        let Some(addresses) = table.in_region(name) else {
            note(name, RegionOutcome::NoAddress);
            continue;
        };

        // A guest is a client that an earlier region has turned away.
        let is_guest = fallback.is_some();
        let (outcome, shift_target) = draw_outcome(name, conditions, is_guest, rng);
        note(name, outcome);
        if outcome == RegionOutcome::Chosen {
            return Some(addresses);
        }

        if let Some(target) = shift_target {
            waiting.push_front(target);
        }
        let is_least_serious = fallback.is_none_or(|(fallback_outcome, ..)| outcome < fallback_outcome);
        if is_least_serious {
            fallback = Some((outcome, name, addresses));
        }
    }

    let (_, name, addresses) = fallback?;
    note(name, RegionOutcome::Chosen);
    Some(addresses)
}

/// Decides whether a region takes one client. If a shift sends the client to a specific region, also returns that
/// region.
fn draw_outcome<'r>(
    name: &RegionName,
    conditions: RegionConditions<'r>,
    is_guest: bool,
    rng: &mut Rng,
) -> (RegionOutcome, Option<&'r RegionName>) {
    let shift = conditions.regions.shifts().iter().find(|shift| shift.region == *name);
    // A shift affects only a share of the clients, which is drawn at random.
    let applied_shift = shift.filter(|shift| rng.fraction() >= shift.stays.part());
    let is_full = draw_is_full(conditions.loads.get(name), is_guest, rng);

    if conditions.lost.contains(name) {
        (RegionOutcome::Lost, None)
    } else if let Some(shift) = applied_shift {
        (RegionOutcome::Shifted, shift.to.as_ref())
    } else if is_full {
        (RegionOutcome::AtCapacity, None)
    } else {
        (RegionOutcome::Chosen, None)
    }
}

/// Decides whether a region is too full for one client. A guest is a client that an earlier region has turned away: a
/// region accepts all guests or none. Of its own clients, it turns away the excess share, drawn at random.
fn draw_is_full(load: Option<&RegionLoad>, is_guest: bool, rng: &mut Rng) -> bool {
    match load {
        None => false,
        Some(load) if is_guest => !load.accepts_guests,
        Some(load) => rng.fraction() < load.excess,
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::model::{Region, RegionWeight, RetainedShare, Shift};
    use evenkeel_core::view::NodeRank;

    use super::super::addresses::WeightedTarget;
    use super::super::samples::{ip, region, regions, view};
    use super::*;

    /// Returns a table with one address in each of these regions.
    fn table(names: &[&str]) -> AddressTable {
        let mut table = AddressTable::default();
        for name in names {
            let region = region(name);
            let target = WeightedTarget {
                region: &region,
                rank: NodeRank::Usable,
                weight: 1.0,
                latency: None,
            };
            table.add_if_best_rank(&target, &[ip("192.0.2.1")]);
        }
        table
    }

    /// Returns how many of 1,000 answers for a client in `eu` are in each region.
    fn shares(
        names: &[&str],
        shifts: Vec<Shift>,
        loads: &[(&str, f64, bool)],
        lost: &[&str],
    ) -> BTreeMap<String, usize> {
        let view = view(&[], regions(), shifts, |_| ());
        let load = |&(name, excess, accepts_guests): &(&str, f64, bool)| {
            (
                region(name),
                RegionLoad {
                    excess,
                    accepts_guests,
                    demand: 0.0,
                    capacity: 0.0,
                },
            )
        };
        let loads = loads.iter().map(load).collect();
        let lost = lost.iter().map(|name| region(name)).collect();
        let conditions = RegionConditions {
            regions: view.regions(),
            loads: &loads,
            lost: &lost,
        };
        let (table, client, mut rng) = (table(names), region("eu"), Rng::from_seed(1));
        let mut counts = BTreeMap::new();
        for _ in 0..1_000 {
            let regions = view.regions();
            let distances = RegionDistances::default();
            let order = region_order(RegionStrategy::Nearest, &client, &table, regions, &distances, &mut rng);
            let mut chosen = None;
            choose_region(order, &table, conditions, &mut rng, |name, outcome| {
                if outcome == RegionOutcome::Chosen {
                    chosen = Some(name.to_string());
                }
            });
            *counts.entry(chosen.unwrap()).or_default() += 1;
        }
        counts
    }

    fn all_in(name: &str) -> BTreeMap<String, usize> {
        BTreeMap::from([(name.to_owned(), 1_000)])
    }

    #[test]
    fn the_nearest_region_with_an_address_is_chosen() {
        assert_eq!(shares(&["eu", "us", "ap"], Vec::new(), &[], &[]), all_in("eu"));
        assert_eq!(
            shares(&["us", "ap"], Vec::new(), &[], &[]),
            all_in("us"),
            "`eu` prefers `us`"
        );
        assert_eq!(
            shares(&["ap", "af"], Vec::new(), &[], &[]),
            all_in("ap"),
            "the region of this peer"
        );
        assert_eq!(shares(&["eu", "us"], Vec::new(), &[], &["eu"]), all_in("us"));
        assert_eq!(
            shares(&["eu"], Vec::new(), &[], &["eu"]),
            all_in("eu"),
            "a doubtful address is better than none"
        );
    }

    #[test]
    fn a_shift_moves_the_configured_share_of_clients() {
        let shift = |stays: u8, to: Option<&str>| {
            vec![Shift {
                region: region("eu"),
                stays: RetainedShare::new(stays).unwrap(),
                to: to.map(region),
            }]
        };
        assert_eq!(shares(&["eu", "us", "ap"], shift(0, None), &[], &[]), all_in("us"));
        assert_eq!(
            shares(&["eu", "us", "ap"], shift(0, Some("ap")), &[], &[]),
            all_in("ap")
        );
        assert_eq!(shares(&["eu"], shift(0, Some("ap")), &[], &[]), all_in("eu"));
        let quarter = shares(&["eu", "us"], shift(25, None), &[], &[]);
        assert!((200..300).contains(&quarter["eu"]), "{quarter:?}");
    }

    #[test]
    fn clients_over_the_capacity_of_their_region_go_to_one_with_room() {
        let half = shares(
            &["eu", "us", "ap"],
            Vec::new(),
            &[("eu", 0.5, false), ("us", 0.0, false)],
            &[],
        );
        assert!(!half.contains_key("us") && (450..550).contains(&half["ap"]), "{half:?}");
        let full = [("eu", 1.0, false), ("us", 0.0, false)];
        assert_eq!(
            shares(&["eu", "us"], Vec::new(), &full, &[]),
            all_in("eu"),
            "no region has room"
        );
    }

    #[test]
    fn the_strategy_of_the_pool_determines_the_order_of_regions() {
        let weighted = |name: &str, weight| {
            let mut region = Region::new(region(name));
            region.weight = RegionWeight::new(weight).unwrap();
            region
        };
        let view = view(&[], vec![weighted("eu", 3.0), weighted("us", 1.0)], Vec::new(), |_| ());
        let (mut table, client, mut rng) = (table(&["eu", "us"]), region("us"), Rng::from_seed(1));
        let mut share = |table: &AddressTable, strategy| {
            let regions = view.regions();
            let distances = RegionDistances::default();
            let first = |rng: &mut Rng| region_order(strategy, &client, table, regions, &distances, rng)[0].to_string();
            (0..1_000).filter(|_| first(&mut rng) == "eu").count()
        };
        assert_eq!(share(&table, RegionStrategy::Nearest), 0);
        assert!((700..800).contains(&share(&table, RegionStrategy::Weighted)));
        assert!((450..550).contains(&share(&table, RegionStrategy::RoundRobin)));
        let near = region("eu");
        let latency = Some(std::time::Duration::from_millis(5));
        let target = WeightedTarget {
            region: &near,
            rank: NodeRank::Usable,
            weight: 9.0,
            latency,
        };
        table.add_if_best_rank(&target, &[ip("192.0.2.2")]);
        assert_eq!(share(&table, RegionStrategy::LeastLatency), 1_000);
        assert!(
            (860..960).contains(&share(&table, RegionStrategy::Any)),
            "10 of 11 parts of the weight"
        );
    }
}
