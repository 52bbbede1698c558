//! Adds the counters of the machines behind a node's host name to those of the node.

use std::sync::atomic::Ordering::{Acquire, Relaxed};
use std::sync::atomic::fence;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::snapshot::View;
use crate::balance::{NodeActivity, NodeCounts};

/// The counters of an endpoint that those of its node contain already.
#[derive(Debug)]
pub(super) struct CollectedCounts(Mutex<EndpointCounts>);

#[derive(Debug)]
struct EndpointCounts {
    /// Counters of the node.
    node: Arc<NodeActivity>,
    in_flight: u32,
    totals: [u64; NodeCounts::TOTALS],
}

impl CollectedCounts {
    /// Starts with an endpoint of which the counters of `node` contain nothing.
    pub(super) fn new(node: &Arc<NodeActivity>) -> Self {
        let node = Arc::clone(node);
        Self(Mutex::new(EndpointCounts { node, in_flight: 0, totals: [0; NodeCounts::TOTALS] }))
    }

    /// Adds to the counters of the node what `endpoint` has counted since the last call. Both may be in use.
    pub(super) fn collect_from(&self, endpoint: &NodeActivity) {
        let mut collected = self.lock();
        let node = Arc::clone(&collected.node);
        let in_flight = endpoint.slots_in_use();
        // A connection that a drain closes is counted before its slot is released. Read in this order, it is not
        // missing in both.
        fence(Acquire);
        let totals = endpoint.counts.totals().map(|total| total.load(Relaxed));
        for ((sum, now), before) in node.counts.totals().into_iter().zip(totals).zip(collected.totals) {
            // A strategy may reset its counter.
            let new = now.checked_sub(before).unwrap_or(now);
            if new > 0 {
                sum.fetch_add(new, Relaxed);
            }
        }
        if in_flight != collected.in_flight {
            node.add_in_flight_without_slot(in_flight.wrapping_sub(collected.in_flight));
        }
        *collected = EndpointCounts { node, in_flight, totals };
    }

    /// Continues with other counters of the node, which contain the totals already.
    pub(super) fn switch_to_counters(&self, node: &Arc<NodeActivity>) {
        let mut collected = self.lock();
        collected.node.add_in_flight_without_slot(collected.in_flight.wrapping_neg());
        node.add_in_flight_without_slot(collected.in_flight);
        collected.node = Arc::clone(node);
    }

    /// Adds to the totals of `endpoint` those of the other endpoints, so that its counters can replace those of the
    /// node.
    pub(super) fn add_other_totals_to(&self, endpoint: &NodeActivity) {
        self.collect_from(endpoint);
        let collected = self.lock();
        let of_node = collected.node.counts.totals().into_iter().zip(collected.totals);
        for (total, (whole, own)) in endpoint.counts.totals().into_iter().zip(of_node) {
            total.fetch_add(whole.load(Relaxed).saturating_sub(own), Relaxed);
        }
    }

    fn lock(&self) -> MutexGuard<'_, EndpointCounts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl View {
    /// Brings the counters of nodes whose host name stands for several machines up to date. Requests are counted only
    /// at the machine that gets them, so that they cost no more than at any other node.
    pub(super) fn collect_endpoint_counts(&self) {
        if !self.has_endpoints {
            return;
        }
        for pool in self.pools.iter().filter_map(|pool| pool.expanded.as_ref()) {
            for endpoint in &pool.nodes[pool.pool.nodes.len()..] {
                if let Some(state) = endpoint.endpoint_state() {
                    state.collected.collect_from(&endpoint.live);
                }
            }
            for (at, node) in pool.nodes.iter().enumerate().filter(|(_, node)| node.is_group()) {
                let in_service = || pool.endpoints_of(at);
                let is_avoided =
                    in_service().next().is_some() && in_service().all(|endpoint| endpoint.live.is_avoided());
                node.live.set_excluded(is_avoided);
                // It may be from the time when the node was a single machine. Checks clear it only at the machines.
                node.live.clear_suspicion();
                let times: Vec<_> = in_service().filter_map(|endpoint| endpoint.live.response_time()).collect();
                if let Ok(count @ 1..) = u32::try_from(times.len()) {
                    node.live.note_response_time(times.iter().sum::<std::time::Duration>() / count);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::balance::PoolActivity;

    #[test]
    fn a_node_counts_what_its_endpoints_count_and_what_it_counted_before() {
        let (pool, node, endpoint) = (PoolActivity::default(), Arc::default(), NodeActivity::default());
        let collected = CollectedCounts::new(&node);
        node.counts.requests.store(5, Relaxed);
        // This request began when the node was a single machine.
        assert!(pool.try_take_slot(&node, 9));
        assert!(pool.try_take_slot(&endpoint, 9) && pool.try_take_slot(&endpoint, 9));
        endpoint.counts.requests.store(2, Relaxed);
        collected.collect_from(&endpoint);
        collected.collect_from(&endpoint);
        assert_eq!((node.in_flight(), node.counts.requests.load(Relaxed)), (3, 7));
        assert_eq!(node.slots_in_use(), 1, "requests at other addresses take no slots of the node");
        pool.release_slot(&endpoint);
        pool.release_slot(&node);
        endpoint.counts.requests.store(3, Relaxed);
        collected.collect_from(&endpoint);
        assert_eq!((node.in_flight(), node.counts.requests.load(Relaxed)), (1, 8));
        pool.release_slot(&endpoint);
        endpoint.counts.turns.store(4, Relaxed);
        collected.collect_from(&endpoint);
        endpoint.counts.turns.store(1, Relaxed);
        collected.collect_from(&endpoint);
        assert_eq!((node.in_flight(), node.counts.turns.load(Relaxed)), (0, 5));
    }
}
