//! Reports from other peers. Their votes are stored with the nodes; this module has the rest: which peers report, when
//! each last ran its checks, which nodes are on each page of its reports, and what it has in flight.
//!
//! Each peer reports in pages, which are replaced as a whole. A node may move from one page to another, and the two
//! pages may arrive in any order. So only the page that last reported a node can delete that report.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::model::bounds::PEERS_MAX;
use crate::model::{Members, Node, NodeHealthReport, NodeScope, ObserverPolicy, PeerId, RegionName};

/// Minimum time for which an observer's reports stay fresh after its last sweep, in which it runs its checks: three
/// sweeps, of which two may be lost.
pub(super) const FRESH_MIN: Duration = Duration::from_secs(3);
/// Number of check intervals for which reports stay fresh in a pool that is checked less often.
const FRESH_INTERVALS: u32 = 2;
/// Time after a peer's last sweep for which its reported load counts fully. After that it fades, and no longer counts
/// after twice this time: a peer that is gone has no requests in flight.
pub(super) const LOAD_MAX_AGE: Duration = Duration::from_secs(3);

/// Slot of this peer among the observers.
pub(super) const OWN: usize = 0;

/// Position of a node in a view: the index of its pool, and its index in the pool. For reports on the only address of a
/// host name, `is_address` is true.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub(super) struct NodePosition {
    pub(super) pool: usize,
    pub(super) node: usize,
    pub(super) is_address: bool,
}

/// Previous and new positions of the nodes that remain in a new catalog.
#[derive(Debug, Default)]
pub(super) struct PositionMap {
    to: HashMap<NodePosition, NodePosition>,
}

impl PositionMap {
    pub(super) fn insert(&mut self, previous: NodePosition, new: NodePosition) {
        self.to.insert(previous, new);
    }

    /// Moves values to the new positions of their nodes, sorted by position. Drops the values of nodes that were
    /// removed.
    fn apply<T>(&self, entries: impl Iterator<Item = (NodePosition, T)>) -> Vec<(NodePosition, T)> {
        let mut moved: Vec<(NodePosition, T)> = entries
            .filter_map(|(was, entry)| Some((*self.to.get(&was)?, entry)))
            .collect();
        moved.sort_unstable_by_key(|(place, _)| *place);
        moved
    }
}

/// Set of observers, the peers that report on the health of nodes, by slot.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(super) struct ObserverSet(u128);

const _: () = assert!(PEERS_MAX <= u128::BITS as usize);

impl ObserverSet {
    pub(super) const ALL: Self = Self(u128::MAX);

    pub(super) fn with(self, slot: usize) -> Self {
        Self(self.0 | 1 << slot)
    }

    pub(super) fn intersection(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    pub(super) fn difference(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    pub(super) fn contains(self, slot: usize) -> bool {
        self.0 >> slot & 1 == 1
    }

    pub(super) fn iter(self) -> impl Iterator<Item = usize> {
        (0..PEERS_MAX).filter(move |&slot| self.contains(slot))
    }
}

impl FromIterator<usize> for ObserverSet {
    fn from_iter<T: IntoIterator<Item = usize>>(slots: T) -> Self {
        slots.into_iter().fold(Self::default(), Self::with)
    }
}

/// Selects the observers whose votes on a node can count: the peers in the node's region, or all peers if none is alive
/// there. A node without a region is in the region of this peer, and the results of other regions at its address do not
/// matter here. On a Unix socket, each peer has a program of its own, so only the vote of this peer counts.
///
/// Also includes peers that are not assigned as observers of the node. When the assignment changes, the votes of the
/// previous observer count until it withdraws them, so there is no moment without votes.
#[derive(Debug)]
pub(super) struct NearbyObservers {
    /// Observers by region. Empty if all peers are in one region; then the votes of all peers count.
    by_region: HashMap<RegionName, ObserverSet>,
    /// The slot of each observer, for nodes that only one peer reaches.
    by_peer: HashMap<PeerId, usize>,
    /// The regions in which only guarded peers check nodes. The peers of other regions check there too.
    guarded_regions: Vec<RegionName>,
    own: RegionName,
}

impl NearbyObservers {
    /// Indexes the slots that the members have in `observers`, by region and by peer.
    pub(super) fn new(observers: &Observers, members: &Members) -> Self {
        let own_region = members.own().region.clone();
        let mut by_region: HashMap<RegionName, ObserverSet> = HashMap::new();
        let has_several_regions = members.iter().any(|member| member.region != own_region);
        if has_several_regions {
            for member in members.iter() {
                let slots = by_region.entry(member.region.clone()).or_default();
                if let Some(slot) = observers.find(&member.id) {
                    *slots = slots.with(slot);
                }
            }
        }

        // A guarded peer may refuse to check a node. A region is guarded unless it has a peer that checks reliably.
        let has_reliable_peer = |region: &RegionName| {
            members
                .iter()
                .filter(|member| member.region == *region)
                .any(|member| members.is_on_duty(&member.id) && !members.is_guarded(&member.id))
        };
        let guarded_regions = by_region
            .keys()
            .filter(|region| !has_reliable_peer(region))
            .cloned()
            .collect();

        let by_peer = members
            .iter()
            .filter_map(|member| Some((member.id.clone(), observers.find(&member.id)?)));
        Self {
            by_region,
            by_peer: by_peer.collect(),
            guarded_regions,
            own: own_region,
        }
    }

    pub(super) fn observers_of(&self, node: &Node, observe: ObserverPolicy) -> ObserverSet {
        if node.is_local() {
            return ObserverSet::default().with(OWN);
        }
        let region = node.region.as_ref().unwrap_or(&self.own);
        let in_region = || self.by_region.get(region).copied();
        match &node.scope {
            NodeScope::Peer(id) => self.by_peer.get(id).into_iter().copied().collect(),
            NodeScope::Region if node.is_carried => in_region().unwrap_or_default(),
            NodeScope::Cluster if observe == ObserverPolicy::Everywhere => ObserverSet::ALL,
            NodeScope::Cluster if self.guarded_regions.contains(region) => ObserverSet::ALL,
            _ if self.by_region.is_empty() => ObserverSet::ALL,
            _ => in_region().unwrap_or(ObserverSet::ALL),
        }
    }

    /// Returns whether a region is another one than that of this peer, and has peers of its own. They measure the
    /// latency of its nodes from nearby, which says nothing about the distance from here.
    pub(super) fn is_measured_elsewhere(&self, region: &RegionName) -> bool {
        *region != self.own && self.by_region.contains_key(region)
    }
}

/// Report of another peer on the node with which it is stored.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct StoredReport {
    pub(super) slot: usize,
    /// Page that last contained the report.
    pub(super) page: u16,
    pub(super) report: NodeHealthReport,
}

/// Requests that one peer has in flight, at all nodes where it has enough of them to report.
#[derive(Clone, Debug)]
pub(super) struct PeerLoad {
    pub(super) reported_at: Instant,
    /// Number of requests at each node, sorted by place.
    pub(super) in_flight: Vec<(NodePosition, u32)>,
}

/// Returns the age of a peer's report on its requests in flight: 0 when it arrived, and 1 after [`LOAD_MAX_AGE`]. Peers
/// do not repeat values that stay the same, so each sweep of the peer renews the report.
fn relative_report_age(reported_at: Instant, swept: Option<Instant>, now: Instant) -> f64 {
    let reported_at = swept.map_or(reported_at, |swept| swept.max(reported_at));
    now.saturating_duration_since(reported_at)
        .div_duration_f64(LOAD_MAX_AGE)
}

impl PeerDemand {
    /// Returns whether this report on demand still counts. Unlike a load report it counts fully until it expires: if it
    /// faded, the other peers would send more requests than the region can serve.
    pub(super) fn is_current(&self, swept: Option<Instant>, now: Instant) -> bool {
        relative_report_age(self.reported_at, swept, now) < 1.0
    }
}

impl PeerLoad {
    /// Returns the fraction of the load that still counts, from 0 to 1: all of it for [`LOAD_MAX_AGE`], so that steady
    /// connections have a steady count.
    pub(super) fn current_fraction(&self, swept: Option<Instant>, now: Instant) -> f64 {
        (2.0 - relative_report_age(self.reported_at, swept, now)).clamp(0.0, 1.0)
    }

    fn requests_at(&self, place: NodePosition) -> u32 {
        self.in_flight
            .binary_search_by_key(&place, |(at, _)| *at)
            .map_or(0, |found| self.in_flight[found].1)
    }
}

/// All peers that have sent reports, and this peer. A peer keeps its slot as long as any of its reports is stored.
#[derive(Clone, Debug, Default)]
pub(super) struct Observers(Vec<Option<Arc<Observer>>>);

#[derive(Clone, Debug)]
pub(super) struct Observer {
    pub(super) id: PeerId,
    /// Time at which the peer's sweep counter was last seen to rise.
    pub(super) swept: Option<Instant>,
    /// Nodes on each page, sorted by place.
    pages: BTreeMap<u16, Arc<[NodePosition]>>,
    pub(super) load: Option<Arc<PeerLoad>>,
    pub(super) demand: Option<Arc<PeerDemand>>,
}

/// Demand for regions at one peer, in requests per second.
#[derive(Clone, Debug)]
pub(super) struct PeerDemand {
    pub(super) reported_at: Instant,
    /// Requests by the region that is their first choice.
    pub(super) by_region: BTreeMap<RegionName, f64>,
    /// Requests that the peer wants to send to another region than their first choice.
    pub(super) guests: f64,
}

impl Observers {
    /// Creates the set of observers with only this peer, which has just started. Its observations count as fresh, as if
    /// it had run its checks.
    pub(super) fn with_only(own: PeerId, now: Instant) -> Self {
        let own = Observer {
            swept: Some(now),
            ..Observer::new(own)
        };
        Self(vec![Some(Arc::new(own))])
    }

    pub(super) fn get(&self, slot: usize) -> Option<&Observer> {
        self.0.get(slot)?.as_deref()
    }

    pub(super) fn find(&self, id: &PeerId) -> Option<usize> {
        self.iter()
            .find(|(_, observer)| observer.id == *id)
            .map(|(slot, _)| slot)
    }

    /// Iterates over all observers with their slots.
    pub(super) fn iter(&self) -> impl Iterator<Item = (usize, &Observer)> {
        self.0
            .iter()
            .enumerate()
            .filter_map(|(slot, observer)| Some((slot, &**observer.as_ref()?)))
    }

    /// Assigns a slot to an observer that has none; `None` if all slots are taken.
    pub(super) fn assign_slot(&mut self, id: &PeerId) -> Option<usize> {
        let slot = self.0.iter().position(Option::is_none).unwrap_or(self.0.len());
        if slot >= PEERS_MAX {
            return None;
        }
        if slot == self.0.len() {
            self.0.push(None);
        }
        self.0[slot] = Some(Arc::new(Observer::new(id.clone())));
        Some(slot)
    }

    /// Returns the slot of an observer that is no longer a member, so that its slot can be reused.
    pub(super) fn find_non_member(&self, members: &Members) -> Option<usize> {
        let mut observers = self.iter().filter(|(slot, _)| *slot != OWN);
        observers
            .find(|(_, observer)| !members.contains(&observer.id))
            .map(|(slot, _)| slot)
    }

    /// Removes an observer from its slot. Returns the nodes on which the peer may have reported.
    pub(super) fn forget(&mut self, slot: usize) -> Vec<NodePosition> {
        let observer = self.0.get_mut(slot).and_then(Option::take);
        observer
            .iter()
            .flat_map(|observer| observer.pages.values())
            .flat_map(|page| page.iter().copied())
            .collect()
    }

    /// Records that an observer has run its checks: its sweep counter rose. Keeps a later time that is already known.
    pub(super) fn record_sweep(&mut self, slot: usize, at: Instant) {
        self.update(slot, |observer| observer.swept = observer.swept.max(Some(at)));
    }

    /// Replaces the nodes on a page of an observer's reports, sorted by place; an empty list deletes the page. Returns
    /// the previous nodes.
    pub(super) fn replace_page(&mut self, slot: usize, page: u16, places: Vec<NodePosition>) -> Arc<[NodePosition]> {
        let mut before = None;
        self.update(slot, |observer| {
            before = if places.is_empty() {
                observer.pages.remove(&page)
            } else {
                observer.pages.insert(page, places.into())
            };
        });
        before.unwrap_or_default()
    }

    /// Returns the nodes on a page of an observer's reports.
    pub(super) fn page_nodes(&self, slot: usize, page: u16) -> &[NodePosition] {
        self.get(slot)
            .and_then(|observer| observer.pages.get(&page))
            .map_or(&[], |page| page)
    }

    /// Replaces the requests in flight that a peer has reported.
    pub(super) fn set_load(&mut self, slot: usize, load: PeerLoad) {
        self.update(slot, |observer| {
            observer.load = (!load.in_flight.is_empty()).then(|| Arc::new(load));
        });
    }

    /// Replaces the demand for regions that a peer has reported.
    pub(super) fn set_demand(&mut self, slot: usize, demand: PeerDemand) {
        let is_any = !demand.by_region.is_empty() || demand.guests > 0.0;
        self.update(slot, |observer| observer.demand = is_any.then(|| Arc::new(demand)));
    }

    /// Returns the observers with the positions of their nodes updated to a new catalog.
    pub(super) fn with_positions(&self, moves: &PositionMap) -> Self {
        let moved = |observer: &Observer| Arc::new(observer.with_positions(moves));
        Self(self.0.iter().map(|observer| observer.as_deref().map(moved)).collect())
    }

    /// Returns the observers that are alive.
    pub(super) fn alive(&self, members: &Members) -> ObserverSet {
        self.iter()
            .filter(|(_, observer)| members.contains(&observer.id))
            .map(|(slot, _)| slot)
            .collect()
    }

    /// Returns those of `alive` whose observations are fresh for a pool with this check `interval`, and the time at
    /// which the first of them becomes stale. If this peer is alone, its own observations never become stale, because
    /// there is nothing better.
    pub(super) fn fresh_with_expiry(
        &self,
        alive: ObserverSet,
        is_alone: bool,
        interval: Duration,
        now: Instant,
    ) -> (ObserverSet, Option<Instant>) {
        if is_alone {
            return (ObserverSet::default().with(OWN), None);
        }

        let window = FRESH_MIN.max(interval.saturating_mul(FRESH_INTERVALS));
        let mut fresh = ObserverSet::default();
        let mut first_expiry: Option<Instant> = None;
        for slot in alive.iter() {
            let expiry = self.get(slot).and_then(|observer| observer.swept?.checked_add(window));
            if let Some(expiry) = expiry
                && now < expiry
            {
                fresh = fresh.with(slot);
                first_expiry = Some(first_expiry.map_or(expiry, |first| first.min(expiry)));
            }
        }
        (fresh, first_expiry)
    }

    /// Returns the number of requests that the peer has in flight at a node, by its last report.
    pub(super) fn in_flight(&self, slot: usize, place: NodePosition) -> u32 {
        self.get(slot)
            .and_then(|observer| observer.load.as_ref())
            .map_or(0, |load| load.requests_at(place))
    }

    fn update(&mut self, slot: usize, change: impl FnOnce(&mut Observer)) {
        if let Some(Some(observer)) = self.0.get_mut(slot) {
            change(Arc::make_mut(observer));
        }
    }
}

impl Observer {
    fn new(id: PeerId) -> Self {
        Self {
            id,
            swept: None,
            pages: BTreeMap::new(),
            load: None,
            demand: None,
        }
    }

    /// Returns a copy of this observer whose reports refer to the new positions of their nodes. Drops the entries of
    /// removed nodes.
    fn with_positions(&self, moves: &PositionMap) -> Self {
        let mut pages: BTreeMap<u16, Arc<[NodePosition]>> = BTreeMap::new();
        for (&page, places) in &self.pages {
            // `apply` moves pairs of a position and a value, and a page has only positions.
            let moved = moves.apply(places.iter().map(|place| (*place, ())));
            if !moved.is_empty() {
                pages.insert(page, moved.into_iter().map(|(place, ())| place).collect());
            }
        }

        let load = self.load.as_ref().map(|load| PeerLoad {
            reported_at: load.reported_at,
            in_flight: moves.apply(load.in_flight.iter().copied()),
        });
        Self {
            id: self.id.clone(),
            swept: self.swept,
            pages,
            load: load.filter(|load| !load.in_flight.is_empty()).map(Arc::new),
            demand: self.demand.clone(),
        }
    }
}

#[cfg(test)]
mod tests;
