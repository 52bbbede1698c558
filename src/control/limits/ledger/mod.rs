//! The reports that peers exchange about shared limits, and what each peer does with them. Pure.
//!
//! The ledger also divides `max_connections_total` of a node among the peers.
//! A peer claims further places in one report, and uses them at the next, if no other peer has claimed them meanwhile.
//! So two peers do not take the same places when their demand rises at the same time.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::{Duration, Instant};

use evenkeel_core::model::bounds::{PEERS_MAX, SHARED_KEYS_MAX};
use evenkeel_core::model::{NodeKey, PeerId};
use evenkeel_core::rate_limit::{Limiter, RateCounts, RecentUse, SharedKey};
use evenkeel_core::view::{NodeView, PoolView, View};
use serde::{Deserialize, Serialize};

/// Interval between two reports of a peer.
pub(super) const REPORT_INTERVAL: Duration = Duration::from_millis(200);
/// Time after its last report from which the requests of a peer no longer count. It may be dead, and its clients may
/// have come here.
const COUNTED_FOR: Duration = Duration::from_secs(1);
/// Number of empty reports after the last use. A peer of an earlier release repeats so many of a peer that is silent.
const EMPTY_REPORTS: u8 = 5;
/// Time for which a silent peer keeps its places at nodes. It may only be cut off, and still use them.
const PLACES_KEPT_FOR: Duration = Duration::from_secs(10);
/// Number of reports for which a peer keeps its demand after its requests have waited. A place is idle for two reports
/// when it moves to another peer, so it must not follow every short queue.
const DEMAND_HELD_REPORTS: u8 = 10;
/// The demand of a peer that could fill a node, as a multiple of its places, so that idle peers keep no spare ones.
const FULL_DEMAND_TIMES: u32 = 16;

/// The use of shared limits at one peer.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub struct UseReport {
    /// The requests since the last report.
    rates: Vec<RateCounts>,
    /// The concurrent requests now.
    in_flight: Vec<(SharedKey, u32)>,
    /// The nodes with `max_connections_total`.
    places: BTreeMap<NodeKey, PlaceUse>,
}

/// The latest report of another peer.
#[derive(Debug)]
struct PeerUse {
    heard_at: Instant,
    report: UseReport,
}

/// The knowledge of a peer about the use of shared limits.
#[derive(Debug, Default)]
pub(super) struct UseLedger {
    others: BTreeMap<PeerId, PeerUse>,
    /// The keys whose concurrent requests are reported for as long as they have any.
    reported_keys: HashSet<SharedKey>,
    places: BTreeMap<NodeKey, PlaceUse>,
    /// The number of further reports in which the demand for a node does not fall, after requests have waited for it.
    demand_holds: BTreeMap<NodeKey, u8>,
    /// Number of reports that this peer still sends if they are empty.
    empty_reports_left: u8,
}

impl UseLedger {
    /// Counts the requests in the report of another peer, and keeps it.
    pub(super) fn receive(&mut self, limiter: &Limiter, from: PeerId, report: UseReport, now: Instant) {
        for counts in &report.rates {
            limiter.charge(counts, now);
        }
        if self.others.len() < PEERS_MAX || self.others.contains_key(&from) {
            self.others.insert(from, PeerUse { heard_at: now, report });
        }
    }

    /// Tells the limiter how many requests are in flight at the other peers. Returns the next report of this peer, or
    /// `None` if there is nothing to report.
    pub(super) fn report(&mut self, limiter: &Limiter, recent: RecentUse, now: Instant) -> Option<UseReport> {
        self.others.retain(|_, peer| now < peer.heard_at + PLACES_KEPT_FOR);

        let elsewhere = self.sum_in_flight_elsewhere(now);
        let in_flight = self.in_flight_to_report(limiter, &recent.crowded, elsewhere.keys().copied());
        self.reported_keys = in_flight.iter().map(|(key, _)| *key).collect();
        limiter.set_in_flight_elsewhere(elsewhere);

        let report = UseReport {
            rates: recent.rates,
            in_flight,
            places: self.places.clone(),
        };
        // After the last use, a few empty reports tell the other peers that the use has ended.
        if report != UseReport::default() {
            self.empty_reports_left = EMPTY_REPORTS;
        } else if self.empty_reports_left > 0 {
            self.empty_reports_left -= 1;
        } else {
            return None;
        }
        Some(report)
    }

    /// Returns the keys to report, each with its requests in flight at this peer. A key is reported once it is crowded
    /// (this peer has used more than its part of the limit) or another peer reports it, and from then on until it has
    /// no requests here.
    fn in_flight_to_report(
        &self,
        limiter: &Limiter,
        crowded: &HashSet<SharedKey>,
        reported_elsewhere: impl Iterator<Item = SharedKey>,
    ) -> Vec<(SharedKey, u32)> {
        let mut keys: HashSet<SharedKey> = self.reported_keys.union(crowded).copied().collect();
        keys.extend(reported_elsewhere);

        keys.into_iter()
            .map(|key| (key, limiter.in_flight_here(key)))
            .filter(|(_, count)| *count > 0)
            .take(SHARED_KEYS_MAX)
            .collect()
    }

    /// Returns the requests in flight for each key, summed over the other peers that have reported recently.
    fn sum_in_flight_elsewhere(&self, now: Instant) -> HashMap<SharedKey, u32> {
        let mut elsewhere: HashMap<SharedKey, u32> = HashMap::new();
        let heard = self.others.values().filter(|peer| now < peer.heard_at + COUNTED_FOR);
        for &(key, count) in heard.flat_map(|peer| &peer.report.in_flight) {
            let sum = elsewhere.entry(key).or_default();
            *sum = sum.saturating_add(count);
        }
        elsewhere
    }

    /// Gives this peer its places at each node with `max_connections_total`.
    pub(super) fn divide_places(&mut self, own: &PeerId, view: &View) {
        let before = std::mem::take(&mut self.places);
        self.demand_holds.retain(|_, reports| {
            *reports -= 1;
            *reports > 0
        });
        for pool in view.pools() {
            let mut has_more = false;
            let node_count = pool.instances.iter().count();
            for (position, node) in pool.instances.iter().enumerate() {
                let previous_use = before.get(&node.key).copied().unwrap_or_default();
                let places = self.claim_places(own, pool, node, rounding_of(position, node_count), previous_use);
                has_more |= node.live.set_places(places);
            }
            if has_more {
                pool.live.wake_all();
            }
        }
    }

    /// Computes this peer's share of the node's `max_connections_total`, and records it for the next report. Returns
    /// the number of connections (places) that this peer may use, or 0 if the node has no such limit.
    fn claim_places(
        &mut self,
        own_id: &PeerId,
        pool: &PoolView,
        node: &NodeView,
        rounding: u8,
        previous_use: PlaceUse,
    ) -> u32 {
        let Some(total) = node.settings().max_connections_total else {
            return 0;
        };

        let queued = u32::try_from(pool.live.queue.len()).unwrap_or(u32::MAX);
        // Without a queue, a full node is the only sign of further demand.
        let waiting = if node.is_full() { queued.max(1) } else { queued };
        let mut own_use = previous_use.with_load(node.live.slots_in_use(), waiting);
        if waiting > 0 {
            self.demand_holds.insert(node.key, DEMAND_HELD_REPORTS);
        }
        if self.demand_holds.contains_key(&node.key) && pool.live.in_flight() > 0 {
            own_use.demand = own_use.demand.max(previous_use.demand);
        }
        // Peers that could each fill the node get equal shares. By the lengths of their queues, the shares would swing.
        if waiting > 0 && own_use.in_use.saturating_add(waiting) >= total.get() {
            own_use.demand = total.get().saturating_mul(FULL_DEMAND_TIMES);
        }

        // Lists the uses of all peers, including this one, in the order of their ids.
        let of_peer = |peer: &PeerUse| peer.report.places.get(&node.key).copied();
        let mut uses: Vec<PlaceUse> = self
            .others
            .values()
            .map(|peer| of_peer(peer).unwrap_or_default())
            .collect();
        let own_position = self.others.keys().take_while(|peer| *peer < own_id).count();
        uses.insert(own_position, own_use);

        let own_share = divide(total.get(), &uses, own_position, rounding);
        self.places.insert(node.key, own_share);
        own_share.granted
    }
}

/// The use of a node's places at one peer.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Serialize)]
struct PlaceUse {
    in_use: u32,
    /// The places that the peer would use, with its waiting requests. It follows a rise at once, and a fall slowly.
    demand: u32,
    /// The places that the peer may use.
    granted: u32,
    /// The places that the peer wants to use from its next report on.
    claimed: u32,
}

impl PlaceUse {
    /// Returns this use with the current numbers of active and waiting requests.
    fn with_load(self, in_use: u32, waiting: u32) -> Self {
        Self {
            in_use,
            demand: in_use
                .saturating_add(waiting)
                .max(self.demand - self.demand.div_ceil(4)),
            ..self
        }
    }
}

/// Divides the `total` places (connections) of a node among the peers. Returns the use of the peer at `own_index`, with
/// the places that it claims and the places that it may use now.
fn divide(total: u32, uses: &[PlaceUse], own_index: usize, rounding: u8) -> PlaceUse {
    let share = fair_share(total, uses, own_index, rounding);

    let others = uses.iter().enumerate().filter(|(index, _)| *index != own_index);
    let held_by_others = others.map(|(_, peer)| peer.in_use.max(peer.claimed).max(1));
    let free = held_by_others.fold(total, u32::saturating_sub);

    // Within its share, the peer keeps the places that it has, but grows only into free places.
    let previous = uses[own_index];
    let available = free.max(previous.granted);
    let claimed = share.min(available).max(1);
    // The peer uses only places that it has already claimed in its previous report, so that the others know of them.
    let granted = claimed.min(previous.claimed).max(1);
    PlaceUse {
        granted,
        claimed,
        ..previous
    }
}

/// Returns the fraction of a place, in 1/256, that is added before the shares of the node at this position are rounded
/// down. If all nodes had the same, one peer would get the last place of each. Equal steps give each peer its part of them.
fn rounding_of(position: usize, node_count: usize) -> u8 {
    u8::try_from((2 * position + 1) * 128 / node_count).unwrap_or(u8::MAX)
}

/// Returns the places due to the peer at `index`. Each peer gets one place, and the spare places are divided by demand.
fn fair_share(total: u32, uses: &[PlaceUse], index: usize, rounding: u8) -> u32 {
    let spare = u64::from(total).saturating_sub(uses.len() as u64);
    let weight = |uses: &[PlaceUse]| uses.iter().map(|peer| u128::from(peer.demand) + 1).sum::<u128>();
    let total_weight = weight(uses);

    // Rounding running totals makes the shares add up, because all peers list `uses` in the same order. With 10 spare
    // places and three equal peers, the running totals are 3, 7 and 10, so the peers get 3, 4 and 3.
    let rounded_spare_of = |peers: &[PlaceUse]| {
        (u128::from(spare) * weight(peers) + total_weight * u128::from(rounding) / 256) / total_weight
    };
    let spare_share = rounded_spare_of(&uses[..=index]) - rounded_spare_of(&uses[..index]);
    u32::try_from(1 + spare_share).unwrap_or(total)
}

#[cfg(test)]
mod tests;
