//! Adds the counters of the instances behind a node's host name to those of the node.

use std::sync::atomic::Ordering::{Acquire, Relaxed};
use std::sync::atomic::fence;
use std::sync::{Arc, Mutex, MutexGuard};

use super::Instances;
use crate::balance::{NodeActivity, NodeCounts};
use crate::sys;

/// The counters of an instance that those of its node contain already.
#[derive(Debug)]
pub(super) struct CollectedCounts(Mutex<InstanceCounts>);

#[derive(Debug)]
struct InstanceCounts {
    /// Counters of the node.
    node: Arc<NodeActivity>,
    in_flight: u32,
    totals: [u64; NodeCounts::TOTALS],
}

impl CollectedCounts {
    /// Starts with an instance of which the counters of `node` contain nothing.
    pub(super) fn new(node: &Arc<NodeActivity>) -> Self {
        let node = Arc::clone(node);
        Self(Mutex::new(InstanceCounts {
            node,
            in_flight: 0,
            totals: [0; NodeCounts::TOTALS],
        }))
    }

    /// Adds to the counters of the node what `instance` has counted since the last call. Workers may update the
    /// counters of both meanwhile.
    pub(super) fn collect_from(&self, instance: &NodeActivity) {
        let mut collected = self.lock();
        let node = Arc::clone(&collected.node);

        let in_flight = instance.slots_in_use();
        // When a drain closes a connection, it first adds to the totals and then releases the slot. Reading in the
        // opposite order ensures that the connection appears in `in_flight`, in `totals`, or in both.
        fence(Acquire);
        let totals = instance.counts.totals().map(|total| total.load(Relaxed));

        let readings = totals.into_iter().zip(collected.totals);
        for (node_total, (current, previous)) in node.counts.totals().into_iter().zip(readings) {
            // A counter that has decreased was reset by a balancing strategy, so its whole value is new.
            let increase = current.checked_sub(previous).unwrap_or(current);
            if increase > 0 {
                node_total.fetch_add(increase, Relaxed);
            }
        }
        if in_flight != collected.in_flight {
            // If the number has fallen, the difference wraps around, and adding it subtracts.
            node.add_in_flight_without_slot(in_flight.wrapping_sub(collected.in_flight));
        }

        *collected = InstanceCounts {
            node,
            in_flight,
            totals,
        };
    }

    /// Continues with other counters of the node, which contain the totals already.
    pub(super) fn switch_to_counters(&self, node: &Arc<NodeActivity>) {
        let mut collected = self.lock();
        collected
            .node
            .add_in_flight_without_slot(collected.in_flight.wrapping_neg());
        node.add_in_flight_without_slot(collected.in_flight);
        collected.node = Arc::clone(node);
    }

    /// Adds to the totals of `instance` those of the other instances, so that its counters can replace those of the
    /// node.
    pub(super) fn add_other_totals_to(&self, instance: &NodeActivity) {
        self.collect_from(instance);
        let collected = self.lock();
        let of_node = collected.node.counts.totals().into_iter().zip(collected.totals);
        for (total, (whole, own)) in instance.counts.totals().into_iter().zip(of_node) {
            total.fetch_add(whole.load(Relaxed).saturating_sub(own), Relaxed);
        }
    }

    fn lock(&self) -> MutexGuard<'_, InstanceCounts> {
        sys::lock(&self.0)
    }
}

impl Instances {
    /// Brings the counters of nodes whose host name stands for several instances up to date. Requests are counted only
    /// at the instance that gets them, so that they cost no more than at any other node.
    pub(in crate::view) fn collect_counts(&self) {
        if self.behind_names().is_empty() {
            return;
        }

        for instance in self.behind_names() {
            if let Some(state) = instance.instance_state() {
                state.collected.collect_from(&instance.live);
            }
        }

        for node in self.with_nodes.iter().filter(|node| node.is_group()) {
            let in_service = || self.behind(node);
            let is_avoided = in_service().next().is_some() && in_service().all(|instance| instance.live.is_avoided());
            node.live.set_excluded(is_avoided);
            // It may be from the time when the node was a single instance. Checks clear it only at the instances.
            node.live.clear_suspicion();

            let times: Vec<_> = in_service()
                .filter_map(|instance| instance.live.response_time())
                .collect();
            if let Ok(count @ 1..) = u32::try_from(times.len()) {
                node.live
                    .note_response_time(times.iter().sum::<std::time::Duration>() / count);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::balance::PoolActivity;

    #[test]
    fn a_node_counts_what_its_instances_count_and_what_it_counted_before() {
        let (pool, node, instance) = (PoolActivity::default(), Arc::default(), NodeActivity::default());
        let collected = CollectedCounts::new(&node);
        node.counts.requests.store(5, Relaxed);
        // This request began when the node was a single instance.
        assert!(pool.try_take_slot(&node, 9));
        assert!(pool.try_take_slot(&instance, 9) && pool.try_take_slot(&instance, 9));
        instance.counts.requests.store(2, Relaxed);
        collected.collect_from(&instance);
        collected.collect_from(&instance);
        assert_eq!((node.in_flight(), node.counts.requests.load(Relaxed)), (3, 7));
        assert_eq!(
            node.slots_in_use(),
            1,
            "requests at other addresses take no slots of the node"
        );
        pool.release_slot(&instance);
        pool.release_slot(&node);
        instance.counts.requests.store(3, Relaxed);
        collected.collect_from(&instance);
        assert_eq!((node.in_flight(), node.counts.requests.load(Relaxed)), (1, 8));
        pool.release_slot(&instance);
        instance.counts.turns.store(4, Relaxed);
        collected.collect_from(&instance);
        instance.counts.turns.store(1, Relaxed);
        collected.collect_from(&instance);
        assert_eq!((node.in_flight(), node.counts.turns.load(Relaxed)), (0, 5));
    }
}
