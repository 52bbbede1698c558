//! Requests and connections in flight at other peers. Each node's counter includes the last report of every peer, so
//! that peers do not all send their requests to the same idle node.

use std::collections::BTreeMap;
use std::iter::once;
use std::time::{Duration, Instant};

use super::node_view::NodeView;
use super::overflow::{RegionDemand, RegionLoad, region_quotas};
use super::peer_reports::{OWN, ObserverSet, PeerDemand, PeerLoad};
use super::snapshot::View;
use crate::model::{RegionName, RequestRates};

impl View {
    /// Updates the counters that picks read with the requests in flight at other peers. Returns true if some of these
    /// reports still count, so that the counters have to be updated again later. `elapsed`: time since the last update.
    ///
    /// Writes to the live counters and not to the data that strategies prepare, because the values change all the time:
    /// no hash table has to be built again, and a pick reads the value from a cache line that it reads anyway.
    pub(super) fn update_peer_load(&self, elapsed: Duration, now: Instant) -> bool {
        let alive = self.observers.alive(&self.members);
        let mut sums_by_pool: Vec<Vec<f64>> = self
            .pools
            .iter()
            .map(|pool| vec![0.0; pool.instances.with_nodes().len()])
            .collect();
        let mut has_reports = false;
        for (load, share) in self.peer_loads(alive, now) {
            has_reports = true;
            Self::add_peer_load(&mut sums_by_pool, load, share);
        }

        for (pool, node_sums) in self.pools.iter().zip(sums_by_pool) {
            for (node, sum) in pool.instances.with_nodes().iter().zip(&node_sums) {
                node.live.set_in_flight_at_other_peers(rounded(*sum), elapsed);
            }
            // The configured nodes come first. Their sums include the instances, which must not be counted twice.
            let pool_sum: f64 = node_sums[..pool.nodes.len()].iter().sum();
            pool.live.set_in_flight_at_other_peers(rounded(pool_sum));
        }
        has_reports
    }

    /// Adds the requests in flight at one peer to the sum of each node. `share` is the fraction of the peer's report
    /// that still counts.
    fn add_peer_load(sums_by_pool: &mut [Vec<f64>], load: &PeerLoad, share: f64) {
        // Skip entries for the address behind a node's host name: the node's own entry includes those requests.
        for &(place, count) in load.in_flight.iter().filter(|(place, _)| !place.is_address) {
            let node_sums = sums_by_pool.get_mut(place.pool);
            if let Some(sum) = node_sums.and_then(|sums| sums.get_mut(place.node)) {
                *sum += f64::from(count) * share;
            }
        }
    }

    /// Returns the number of requests and connections at a node, at the peer that has the most there. If the host name
    /// of the node stands for several instances, returns that of the instance with the most. Only those count
    /// to which `max_connections` applies.
    pub fn highest_in_flight_at_one_peer(&self, node: &NodeView) -> u32 {
        let Some((pool, _)) = self.node_by_key(node.key) else {
            return node.live.in_flight();
        };

        let alive = self.observers.alive(&self.members);
        let highest = |instance: &NodeView| {
            // The reports of other peers do not tell relays from requests.
            if !instance.settings().limits_relays() {
                return instance.live.limited_slots();
            }
            let place = self.index.keys.get(&instance.key).copied();
            let others = alive.iter().filter(|slot| *slot != OWN);
            let at_others = others.filter_map(|slot| Some(self.observers.in_flight(slot, place?)));
            at_others.fold(instance.live.in_flight(), u32::max)
        };

        pool.instances.of(node).map(highest).max().unwrap_or_default()
    }

    /// Returns whether any report on requests in flight at other peers still counts.
    pub(super) fn has_peer_load(&self, now: Instant) -> bool {
        self.peer_loads(self.observers.alive(&self.members), now)
            .next()
            .is_some()
    }

    /// Returns whether any region has a configured capacity.
    pub fn limits_regions(&self) -> bool {
        !self.regions.counters().is_empty()
    }

    /// Measures the demand for each region at this peer. `elapsed`: time since the last measurement.
    pub(super) fn measure_demand(&self, elapsed: Duration) {
        for counters in self.regions.counters().values() {
            counters.update_demand(elapsed);
        }
        self.regions.guest_meter().update_rate(elapsed);
    }

    /// Returns the demand at this peer as it is reported to other peers; empty if no region has a configured capacity.
    pub fn demand(&self) -> RequestRates {
        if !self.limits_regions() {
            return RequestRates::default();
        }
        let rates = self
            .regions
            .counters()
            .iter()
            .map(|(name, live)| (name.clone(), live.local_demand()));
        let by_region = rates.filter(|(_, per_second)| *per_second > 0.0).collect();
        RequestRates {
            by_region,
            guests: self.regions.guest_meter().per_second(),
        }
    }

    /// Sets the rate at which this peer may send requests to each region, from the demand at all peers and the usable
    /// nodes.
    pub(super) fn update_region_quotas(&self, now: Instant) {
        let reported = self.current_demands(now);
        let demands: Vec<RegionDemand> = self.region_demands(&reported).map(|(_, demand)| demand).collect();
        let guests: Vec<f64> = once(self.regions.guest_meter().per_second())
            .chain(reported.iter().map(|demand| demand.guests))
            .collect();
        let peers = self.members.iter().count();

        let quotas = region_quotas(&demands, &guests, peers);
        for (counters, quota) in self.regions.counters().values().zip(quotas) {
            counters.set_quota(quota, now);
        }
    }

    /// Returns the load of each region, from the demand at all peers; empty if no region has a configured capacity.
    pub fn region_loads(&self, now: Instant) -> BTreeMap<RegionName, RegionLoad> {
        let reported = self.current_demands(now);
        self.region_demands(&reported)
            .map(|(name, demand)| (name.clone(), demand.load()))
            .collect()
    }

    /// Returns the demand that the other living peers have reported lately.
    fn current_demands(&self, now: Instant) -> Vec<&PeerDemand> {
        let alive = self.observers.alive(&self.members);
        let living = self
            .observers
            .iter()
            .filter(move |(slot, _)| *slot != OWN && alive.contains(*slot));
        let demands = living.filter_map(|(_, observer)| {
            observer
                .demand
                .as_deref()
                .filter(|demand| demand.is_current(observer.swept, now))
        });
        demands.collect()
    }

    /// Returns the demand for each region with counters. `peer_demands`: the demand at the other peers.
    fn region_demands(&self, peer_demands: &[&PeerDemand]) -> impl Iterator<Item = (&RegionName, RegionDemand)> {
        self.regions.counters().iter().map(|(name, live)| {
            let elsewhere = peer_demands
                .iter()
                .map(|demand| demand.by_region.get(name).copied().unwrap_or_default());
            let by_peer = once(live.local_demand()).chain(elsewhere).collect();
            let capacity = self.current_capacity(name);
            (name, RegionDemand { capacity, by_peer })
        })
    }

    /// Returns the requests per second that a region can serve with its usable nodes.
    fn current_capacity(&self, name: &RegionName) -> f64 {
        let mut total_weight = 0.0;
        let mut usable_weight = 0.0;
        for node in self.pools.iter().flat_map(|pool| pool.instances.current()) {
            let region = self.region_for_picks(node);
            if node.settings().backup || region != name {
                continue;
            }

            let weight = f64::from(node.settings().weight.get());
            total_weight += weight;
            if node.is_usable() && !node.is_out_of_reach() {
                usable_weight += weight;
            }
        }

        let usable_share = if total_weight > 0.0 {
            usable_weight / total_weight
        } else {
            0.0
        };
        let configured = self.regions.get(name).and_then(|region| region.capacity);
        match configured {
            Some(capacity) => f64::from(capacity.0.get()) * usable_share,
            None if usable_share > 0.0 => f64::INFINITY,
            None => 0.0,
        }
    }

    fn peer_loads(&self, alive: ObserverSet, now: Instant) -> impl Iterator<Item = (&PeerLoad, f64)> {
        let living = self.observers.iter().filter(move |(slot, _)| alive.contains(*slot));
        let loads = living.filter_map(move |(_, observer)| {
            let load = observer.load.as_deref()?;
            Some((load, load.current_fraction(observer.swept, now)))
        });
        loads.filter(|(_, share)| *share > 0.0)
    }
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "not negative, and the cast saturates"
)]
fn rounded(sum: f64) -> u32 {
    sum.round() as u32
}
