//! Finds the address of a client in the ranges of regions, of a list or of bans. If several ranges contain the address,
//! the narrowest one counts.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use crate::model::{Cidr, Host, ListName, Region};

/// Address ranges, split so that they do not overlap, sorted by their first address.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClientRanges {
    v4: Box<[RangeStart]>,
    v6: Box<[RangeStart]>,
}

/// Range from this address to the start of the next piece.
#[derive(Clone, Copy, Debug, PartialEq)]
struct RangeStart {
    from: u128,
    /// Index of the region in the catalog; `None` if the range belongs to no region.
    region: Option<u32>,
}

/// The addresses from `first` to `last`, with the index of their region.
struct AddressRange {
    first: u128,
    last: u128,
    region: u32,
}

impl ClientRanges {
    /// Creates the ranges from the configuration of these regions.
    pub fn from_regions(regions: &[Region]) -> Self {
        let of_regions = (0u32..).zip(regions);
        Self::from_numbered(of_regions.flat_map(|(at, region)| region.clients.iter().map(move |range| (*range, at))))
    }

    fn from_numbered(numbered: impl Iterator<Item = (Cidr, u32)>) -> Self {
        let mut ranges: [Vec<AddressRange>; 2] = Default::default();
        for (range, region) in numbered {
            let (first, last) = range.bounds();
            ranges[usize::from(range.is_v6())].push(AddressRange { first, last, region });
        }
        let [v4, v6] = ranges.map(split_ranges);
        Self { v4, v6 }
    }

    /// Returns whether one of the ranges contains this address.
    pub fn contains(&self, client: IpAddr) -> bool {
        self.find_region(client).is_some()
    }

    /// Returns whether one of the ranges has an address of this one.
    pub fn overlaps(&self, range: Cidr) -> bool {
        let pieces = if range.is_v6() { &self.v6 } else { &self.v4 };
        let (first, last) = range.bounds();
        let from = pieces.partition_point(|piece| piece.from <= first).saturating_sub(1);
        pieces[from..]
            .iter()
            .take_while(|piece| piece.from <= last)
            .any(|piece| piece.region.is_some())
    }

    /// Returns the index of the region that contains the client's address.
    pub fn find_region(&self, client: IpAddr) -> Option<usize> {
        let (pieces, number) = match client.to_canonical() {
            IpAddr::V4(ip) => (&self.v4, u128::from(ip.to_bits())),
            IpAddr::V6(ip) => (&self.v6, ip.to_bits()),
        };
        let next = pieces.partition_point(|piece| piece.from <= number);
        let region = next.checked_sub(1).and_then(|at| pieces[at].region)?;
        Some(region as usize)
    }
}

impl FromIterator<Cidr> for ClientRanges {
    fn from_iter<I: IntoIterator<Item = Cidr>>(ranges: I) -> Self {
        Self::from_numbered(ranges.into_iter().map(|range| (range, 0)))
    }
}

/// The banned clients, and the lists of clients that routes use.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClientLists {
    /// Clients whose requests and connections are all rejected.
    pub banned: ClientRanges,
    /// The lists by their names.
    pub lists: BTreeMap<ListName, Arc<ClientRanges>>,
    /// The domains in these lists, in lower case.
    pub domains: BTreeMap<ListName, Arc<BTreeSet<String>>>,
}

impl ClientLists {
    /// Returns whether a client is in a list. One that this peer does not have is empty.
    pub fn contains(&self, list: &ListName, client: IpAddr) -> bool {
        self.lists.get(list).is_some_and(|list| list.contains(client))
    }

    /// Returns whether a list has the address of a host, its name, or a domain above that.
    pub fn contains_host(&self, list: &ListName, host: &Host) -> bool {
        match host {
            Host::Ip(ip) => self.contains(list, *ip),
            Host::Name(name) => {
                let mut names = std::iter::successors(Some(&**name), |name| Some(name.split_once('.')?.1));
                self.domains
                    .get(list)
                    .is_some_and(|domains| names.any(|name| domains.contains(name)))
            }
        }
    }
}

/// Splits ranges so that they do not overlap. Any two of them must be separate or nested. If two are equal, the first
/// in the configuration counts.
fn split_ranges(mut ranges: Vec<AddressRange>) -> Box<[RangeStart]> {
    // Wider ranges come first, so that narrower ones override them. The sort is stable and the order reversed, so that
    // the first of several equal ranges overrides the others.
    ranges.reverse();
    ranges.sort_by(|a, b| a.first.cmp(&b.first).then(b.last.cmp(&a.last)));

    let mut splitter = RangeSplitter::default();
    for range in ranges {
        while splitter.open.last().is_some_and(|open| open.last < range.first) {
            splitter.close_innermost();
        }
        splitter.start_piece(range.first, Some(range.region));
        splitter.open.push(range);
    }

    while !splitter.open.is_empty() {
        splitter.close_innermost();
    }
    splitter.pieces.into()
}

/// The state of a pass over nested ranges, in the order of their addresses.
#[derive(Default)]
struct RangeSplitter {
    pieces: Vec<RangeStart>,
    /// The ranges that contain the current address, the innermost last.
    open: Vec<AddressRange>,
}

impl RangeSplitter {
    fn start_piece(&mut self, from: u128, region: Option<u32>) {
        match self.pieces.last_mut() {
            Some(last) if last.from == from => last.region = region,
            Some(last) if last.region == region => {}
            _ => self.pieces.push(RangeStart { from, region }),
        }
    }

    /// Ends the innermost range. The addresses after it belong to the range around it.
    fn close_innermost(&mut self) {
        let Some(closed) = self.open.pop() else { return };
        // Nothing follows the last possible address.
        let Some(next) = closed.last.checked_add(1) else { return };

        let outer_region = self.open.last().map(|range| range.region);
        self.start_piece(next, outer_region);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn region(name: &str, clients: &[&str]) -> Region {
        let clients = clients.iter().map(|range| range.parse().unwrap()).collect();
        Region {
            clients,
            ..Region::new(name.parse().unwrap())
        }
    }

    #[test]
    fn the_narrowest_range_determines_the_region() {
        let regions = [
            region("all", &["0.0.0.0/0"]),
            region("eu", &["10.0.0.0/8", "2001:db8::/32"]),
            region("ams", &["10.1.0.0/16", "10.1.0.0/16", "2001:db8:1::/48"]),
            region("one", &["10.1.2.3", "255.255.255.255"]),
        ];
        let ranges = ClientRanges::from_regions(&regions);
        for (client, name) in [
            ("9.255.255.255", Some("all")),
            ("10.0.0.0", Some("eu")),
            ("10.1.0.0", Some("ams")),
            ("10.1.2.3", Some("one")),
            ("10.1.2.4", Some("ams")),
            ("10.2.0.0", Some("eu")),
            ("11.0.0.0", Some("all")),
            ("255.255.255.255", Some("one")),
            ("::ffff:10.1.2.3", Some("one")),
            ("2001:db8::1", Some("eu")),
            ("2001:db8:1::1", Some("ams")),
            ("2001:db9::1", None),
        ] {
            let found = ranges
                .find_region(client.parse().unwrap())
                .map(|at| regions[at].name.as_str());
            assert_eq!(found, name, "{client}");
        }
    }

    proptest! {
        #[test]
        fn the_index_finds_the_same_region_as_a_linear_search(
            ranges in prop::collection::vec((0u32..64, 24u8..=32), 0..12),
            client in 0u32..80,
        ) {
            let ip = |number: u32| IpAddr::V4((0x0a00_0000 + number).into());
            let regions: Vec<Region> = ranges.iter().enumerate().map(|(at, (number, bits))| {
                region(&format!("r{at}"), &[&format!("{}/{}", ip(*number), bits.max(&26))])
            }).collect();
            let holding = regions.iter().enumerate().filter(|(_, region)| region.clients[0].contains(ip(client)));
            let narrowest = holding.max_by_key(|(at, region)| (region.clients[0].prefix_bits(), std::cmp::Reverse(*at)));
            prop_assert_eq!(ClientRanges::from_regions(&regions).find_region(ip(client)), narrowest.map(|(at, _)| at));
        }
    }
}
