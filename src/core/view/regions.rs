//! Regions: where clients are, and where traffic goes that cannot stay in its region.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::overflow::{RateMeter, RegionCounters};
use crate::model::{Continent, Country, GeoLocation, Pool, Region, RegionName, RegionWeight, Shift};
use crate::route::ClientRanges;

/// The round-trip time from this peer to the peers of each region.
pub type Distances = BTreeMap<RegionName, Duration>;

/// Regions of a catalog, as seen by one peer, with their limits and the traffic shifts.
#[derive(Clone, Debug, Default)]
pub struct Regions {
    /// Region of this peer.
    own: RegionName,
    written: Vec<Region>,
    by_name: HashMap<RegionName, usize>,
    clients: ClientRanges,
    by_country: HashMap<Country, usize>,
    by_continent: HashMap<Continent, usize>,
    /// Regions that traffic is shifted away from.
    shifts: Vec<Shift>,
    /// Counters and limits by region; empty if no region has a configured capacity.
    live: BTreeMap<RegionName, Arc<RegionCounters>>,
    /// Meter of guests: requests that this peer tried to send to another region than their first choice.
    guests: Arc<RateMeter>,
    pub(super) distances: Distances,
}

impl Regions {
    pub(super) fn new(own: RegionName, written: &[Region], shifts: &[Shift]) -> Self {
        let by_name = written
            .iter()
            .enumerate()
            .map(|(index, region)| (region.name.clone(), index))
            .collect();

        // If two regions name the same country or continent, the first one counts.
        let mut by_country = HashMap::new();
        let mut by_continent = HashMap::new();
        for (index, region) in written.iter().enumerate() {
            for country in &region.countries {
                by_country.entry(*country).or_insert(index);
            }
            for continent in &region.continents {
                by_continent.entry(*continent).or_insert(index);
            }
        }

        Self {
            own,
            clients: ClientRanges::from_regions(written),
            by_name,
            by_country,
            by_continent,
            written: written.to_vec(),
            shifts: shifts.to_vec(),
            live: BTreeMap::new(),
            guests: Arc::default(),
            distances: Distances::new(),
        }
    }

    /// Uses up the capacity for one request in a region. Returns false if there is none left. `is_guest` is true if the
    /// region is not the first choice of the request. A region without counters admits every request.
    pub(super) fn try_admit(&self, name: &RegionName, is_guest: bool, now: Instant) -> bool {
        let Some(counters) = self.counters().get(name) else {
            return true;
        };
        counters.try_admit(is_guest, now)
    }

    /// Adds counters for the regions in which `pools` have nodes. The counters and distances of `previous` are kept.
    pub(super) fn with_counters(mut self, pools: &[Pool], previous: &Self, now: Instant) -> Self {
        let live = |name: RegionName| {
            let live = previous
                .live
                .get(&name)
                .map_or_else(|| Arc::new(RegionCounters::new(now)), Arc::clone);
            (name, live)
        };
        self.live = self.regions_to_count(pools).into_iter().map(live).collect();
        self.guests = Arc::clone(&previous.guests);
        self.distances.clone_from(&previous.distances);
        self
    }

    /// Returns a copy with separate counters, which start with the current values. Picks that use the copy do not
    /// affect the original.
    pub(super) fn with_separate_counters(&self) -> Self {
        let live = self
            .live
            .iter()
            .map(|(name, live)| (name.clone(), Arc::new(live.copy_limits())))
            .collect();
        Self {
            live,
            guests: Arc::default(),
            ..self.clone()
        }
    }

    /// Returns whether the counters are those of the regions of these pools.
    pub(super) fn has_counters_for(&self, pools: &[Pool]) -> bool {
        self.live.keys().eq(&self.regions_to_count(pools))
    }

    /// Returns the regions of these pools' nodes if any region has a configured capacity, else none.
    fn regions_to_count(&self, pools: &[Pool]) -> BTreeSet<RegionName> {
        if self.written.iter().all(|region| region.capacity.is_none()) {
            return BTreeSet::new();
        }
        let nodes = pools.iter().flat_map(|pool| &pool.nodes);
        nodes
            .map(|node| node.region.as_ref().unwrap_or(&self.own).clone())
            .collect()
    }

    /// Returns counters and limits by region; empty if no region has a configured capacity.
    pub(super) fn counters(&self) -> &BTreeMap<RegionName, Arc<RegionCounters>> {
        &self.live
    }

    /// Returns the meter of guests: requests that this peer tried to send to another region than their first choice,
    /// even if that region had no capacity left.
    pub(super) fn guest_meter(&self) -> &RateMeter {
        &self.guests
    }

    /// Returns whether these regions were created from the same configuration, for the same region of the peer.
    pub(super) fn matches_configuration(&self, own: &RegionName, written: &[Region], shifts: &[Shift]) -> bool {
        self.own == *own && self.written == written && self.shifts == shifts
    }

    /// Returns the regions that traffic is shifted away from.
    pub fn shifts(&self) -> &[Shift] {
        &self.shifts
    }

    /// Returns the region of this peer.
    pub fn own(&self) -> &RegionName {
        &self.own
    }

    /// Returns the region in whose configured address ranges this client is.
    pub fn region_by_address_range(&self, client: IpAddr) -> Option<&RegionName> {
        self.clients.find_region(client).map(|index| &self.written[index].name)
    }

    /// Returns the region to which clients in this country or continent belong.
    pub fn region_by_location(&self, place: GeoLocation) -> Option<&RegionName> {
        let by_country = place.country.and_then(|country| self.by_country.get(&country));
        let by_continent = || place.continent.and_then(|continent| self.by_continent.get(&continent));
        by_country.or_else(by_continent).map(|&index| &self.written[index].name)
    }

    /// Returns the region of an address, from the configured address ranges, or from its country or continent. `locate`
    /// looks these up; it is called only if regions list countries or continents.
    pub fn region_of_address(
        &self,
        client: IpAddr,
        locate: impl FnOnce(IpAddr) -> Option<GeoLocation>,
    ) -> Option<&RegionName> {
        self.region_by_address_range(client).or_else(|| {
            let place = if self.needs_location() { locate(client) } else { None };
            self.region_by_location(place?)
        })
    }

    /// Returns whether any region lists countries or continents of its clients, so that clients have to be located.
    pub fn needs_location(&self) -> bool {
        !self.by_country.is_empty() || !self.by_continent.is_empty()
    }

    /// Returns the configuration of the region with this name.
    pub fn get(&self, name: &RegionName) -> Option<&Region> {
        self.by_name.get(name).map(|&index| &self.written[index])
    }

    /// Returns the weight of a region relative to the others.
    pub(super) fn weight(&self, name: &RegionName) -> f64 {
        self.get(name)
            .map_or(RegionWeight::default(), |region| region.weight)
            .get()
    }

    /// Returns the regions for sessions of a client, the best first. Unlike [`Regions::order`], this leaves out the
    /// peer's own region, because the order must be the same at every peer.
    pub(super) fn session_order<'a>(&'a self, client: &'a RegionName) -> impl Iterator<Item = &'a RegionName> {
        let preferred = self.get(client).map(|region| &region.prefer[..]).unwrap_or_default();
        std::iter::once(client).chain(preferred)
    }

    /// Returns the regions for traffic of a client, the best first: the client's region, the regions that it prefers,
    /// and the peer's region. If the client's region prefers none, the peer's region comes second, followed by the
    /// regions that it prefers. All other regions come after these.
    pub fn order<'a>(&'a self, client: &'a RegionName) -> impl Iterator<Item = &'a RegionName> {
        let prefers = |name: &RegionName| {
            self.get(name)
                .map(|region| &region.prefer[..])
                .filter(|list| !list.is_empty())
        };
        let preferred = prefers(client).or_else(|| prefers(&self.own)).unwrap_or_default();

        // The regions that the client's region prefers are nearer to the client than the peer's region.
        let has_preference = prefers(client).is_some();
        let (before, behind) = if has_preference {
            (None, Some(&self.own))
        } else {
            (Some(&self.own), None)
        };
        std::iter::once(client).chain(before).chain(preferred).chain(behind)
    }
}
