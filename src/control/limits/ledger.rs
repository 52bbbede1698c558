//! The reports that peers exchange about shared limits, and what each peer does with them. Pure.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::places::{PlaceUse, divide};
use crate::model::bounds::{PEERS_MAX, SHARED_KEYS_MAX};
use crate::model::{NodeKey, PeerId};
use crate::rate_limit::{Limiter, RateCounts, RecentUse, SharedKey};
use crate::view::{NodeView, PoolView, View};

/// Interval between two reports of a peer.
pub(super) const REPORT_INTERVAL: Duration = Duration::from_millis(200);
/// Number of reports that say how a peer goes on when it falls silent: those of one second.
const REPORTS_KEPT: usize = 5;
/// Time after the last report of a peer from which on the next one counts as lost.
const LOST_AFTER: Duration = Duration::from_millis(500);
/// Time for which a silent peer is assumed to go on as before. It may be dead, and its clients may come here.
pub(super) const ASSUMED_FOR: Duration = Duration::from_secs(10);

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

/// The latest reports of another peer.
#[derive(Debug)]
struct PeerUse {
    heard_at: Instant,
    /// The newest report is the last.
    reports: VecDeque<UseReport>,
    /// Number of reports that were repeated in place of lost ones.
    repeated: usize,
}

/// The knowledge of a peer about the use of shared limits.
#[derive(Debug, Default)]
pub(super) struct UseLedger {
    others: BTreeMap<PeerId, PeerUse>,
    /// The keys whose concurrent requests are reported for as long as they have any.
    crowded: HashSet<SharedKey>,
    places: BTreeMap<NodeKey, PlaceUse>,
    /// Time at which requests were last counted for a silent peer.
    assumed_at: Option<Instant>,
}

impl UseLedger {
    /// Returns true if the counts may include requests that were never sent: a client of a dead peer counts twice when
    /// it comes here.
    pub(super) fn may_count_too_much(&self, now: Instant) -> bool {
        self.assumed_at.is_some_and(|at| now < at + ASSUMED_FOR)
    }

    /// Counts the requests in the report of another peer, and keeps it.
    pub(super) fn receive(&mut self, limiter: &Limiter, from: PeerId, report: UseReport, now: Instant) {
        report.rates.iter().for_each(|counts| limiter.charge(counts, Duration::MAX, now));
        if self.others.len() >= PEERS_MAX && !self.others.contains_key(&from) {
            return;
        }
        let mut reports = self.others.remove(&from).map(|peer| peer.reports).unwrap_or_default();
        if reports.len() == REPORTS_KEPT {
            reports.pop_front();
        }
        reports.push_back(report);
        self.others.insert(from, PeerUse { heard_at: now, reports, repeated: 0 });
    }

    /// Applies the use at the other peers to the limiter, and returns the next report of this peer.
    pub(super) fn report(&mut self, limiter: &Limiter, recent: RecentUse, now: Instant) -> UseReport {
        self.others.retain(|_, peer| now < peer.heard_at + ASSUMED_FOR);
        let mut elsewhere: HashMap<SharedKey, u32> = HashMap::new();
        for peer in self.others.values_mut() {
            if now >= peer.heard_at + LOST_AFTER {
                // One request at a rate of 5/m must not use a minute when it is repeated.
                let cost_max = REPORT_INTERVAL * 2;
                let report = &peer.reports[peer.repeated % peer.reports.len()];
                report.rates.iter().for_each(|counts| limiter.charge(counts, cost_max, now));
                if !report.rates.is_empty() || !report.in_flight.is_empty() {
                    self.assumed_at = Some(now);
                }
                peer.repeated += 1;
            }
            for &(key, count) in peer.reports.back().into_iter().flat_map(|report| &report.in_flight) {
                let sum = elsewhere.entry(key).or_default();
                *sum = sum.saturating_add(count);
            }
        }
        let keys = self.crowded.iter().chain(&recent.crowded).chain(elsewhere.keys()).collect::<HashSet<_>>();
        let in_flight = keys.into_iter().map(|key| (*key, limiter.in_flight_here(*key)));
        let in_flight: Vec<_> = in_flight.filter(|(_, count)| *count > 0).take(SHARED_KEYS_MAX).collect();
        self.crowded = in_flight.iter().map(|(key, _)| *key).collect();
        limiter.set_in_flight_elsewhere(elsewhere);
        UseReport { rates: recent.rates, in_flight, places: self.places.clone() }
    }

    /// Gives this peer its places at each node with `max_connections_total`.
    pub(super) fn divide_places(&mut self, own: &PeerId, view: &View) {
        let before = std::mem::take(&mut self.places);
        for pool in view.pools() {
            let mut has_more = false;
            for node in pool.instances.iter() {
                let places = self.places_at(own, pool, node, before.get(&node.key).copied().unwrap_or_default());
                has_more |= node.live.set_places(places);
            }
            if has_more {
                pool.live.wake_all();
            }
        }
    }

    /// Records the use of a node, and returns the places of this peer there; 0: it has no limit for all peers.
    fn places_at(&mut self, own: &PeerId, pool: &PoolView, node: &NodeView, before: PlaceUse) -> u32 {
        let Some(total) = node.node.max_connections_total else { return 0 };
        // Without a queue, a full node is the only sign of further demand.
        let waiting = u32::try_from(pool.live.queue.len()).unwrap_or(u32::MAX).max(node.is_full().into());
        let here = before.with_load(node.live.slots_in_use(), waiting);
        let of_peer = |peer: &PeerUse| peer.reports.back().and_then(|report| report.places.get(&node.key).copied());
        let mut uses: Vec<PlaceUse> = self.others.values().map(|peer| of_peer(peer).unwrap_or_default()).collect();
        let position = self.others.keys().take_while(|peer| *peer < own).count();
        uses.insert(position, here);
        let here = divide(total.get(), &uses, position);
        self.places.insert(node.key, here);
        here.granted
    }
}

#[cfg(test)]
mod tests;
