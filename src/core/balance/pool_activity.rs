//! Live counters of a pool: requests in flight, slots of its nodes, and the retry budget.

use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};

use arc_swap::ArcSwapOption;

use super::cache_padded::CachePadded;
use super::failing_regions::PoolFailures;
use super::node_activity::NodeActivity;
use super::pace::PoolPace;
use super::queue::RequestQueue;
use super::response_times::ResponseTimeHistogram;
use crate::model::RegionName;

/// Change of [`InFlightCounts::here`] when a slot is taken.
const SLOT_TAKEN: u64 = (1 << 32) + 1;
/// Change of [`InFlightCounts::here`] when a slot is released.
const SLOT_RELEASED: u64 = 1;

/// Live counters of one pool at this peer.
#[derive(Debug, Default)]
// The first two fields share a cache line, and all that each request uses follows it.
#[repr(C)]
pub struct PoolActivity {
    in_flight: InFlightCounts,
    /// Requests that wait for a slot because every node is full.
    pub queue: RequestQueue,
    /// The usual times of its requests, and the signs of overload.
    pub pace: CachePadded<PoolPace>,
    /// Histogram of the times to the response head.
    pub times: CachePadded<ResponseTimeHistogram>,
    /// Retries in flight.
    retrying: AtomicU32,
    /// The failures that requests have shown; `None` if there are none.
    failures: ArcSwapOption<PoolFailures>,
    /// Connections that wait for a node that accepts writes.
    pub writers: RequestQueue,
    /// Requests that wait for the first node of a pool that is asleep.
    pub waking: RequestQueue,
    /// True if a request has found the pool asleep since the control plane has reset this.
    pub is_wanted: AtomicBool,
    /// Requests that were sent again, in total.
    pub retries: AtomicU64,
    /// Retries that the retry budget rejected, in total.
    pub retries_refused: AtomicU64,
    /// Requests that reached the node of their session, in total.
    pub sessions_kept: AtomicU64,
    /// Requests that another node than that of their session served, in total.
    pub sessions_moved: AtomicU64,
    /// Requests and connections rejected because no node could take them, in total.
    pub turned_away: AtomicU64,
    /// Those of `turned_away` that found every region at its capacity.
    pub turned_away_over_capacity: AtomicU64,
    /// Those of `turned_away` that found every node and the queue full.
    pub turned_away_queue_full: AtomicU64,
    /// Those of `turned_away` that found every node full, and waited in the queue for `queue_timeout`.
    pub turned_away_queue_timeout: AtomicU64,
    /// Those of `turned_away` that found every node at its learned limit while clients were giving up.
    pub turned_away_overload: AtomicU64,
    /// Those of `turned_away` that needed a PostgreSQL primary, and found the queue for it full.
    pub turned_away_no_primary: AtomicU64,
    /// Requests and connections rejected because no node was usable, in total. They are no sign of load, and so no part
    /// of `turned_away`.
    pub without_node: AtomicU64,
}

/// Requests and connections in flight at all nodes of a pool: those of this peer, and those of the other peers by their
/// latest reports.
#[derive(Debug, Default)]
struct InFlightCounts {
    /// The lower half is the number in flight, the upper half the number of slots that were taken, modulo 2³². Both
    /// change with one atomic operation, because every request does it.
    here: AtomicU64,
    elsewhere: AtomicU32,
    /// True if a node hangs. Every request reads it, and this cache line too.
    has_hanging_nodes: AtomicBool,
    /// True if a region has a detour. Every request reads it too.
    has_detours: AtomicBool,
}

impl PoolActivity {
    /// Returns the number of requests in flight at all nodes.
    pub fn in_flight(&self) -> u32 {
        self.in_flight_and_slots_taken().0
    }

    /// Returns the number of requests in flight at all nodes, and the number of slots that were taken since the peer
    /// started, modulo 2³².
    pub fn in_flight_and_slots_taken(&self) -> (u32, u32) {
        let here = self.in_flight.here.load(Relaxed);
        let count = |half: u64| u32::try_from(half).unwrap_or_default();
        (count(here & u64::from(u32::MAX)), count(here >> 32))
    }

    /// Returns the number of requests in flight from all peers, by their latest reports.
    pub fn in_flight_everywhere(&self) -> u32 {
        self.in_flight().saturating_add(self.in_flight.elsewhere.load(Relaxed))
    }

    /// Sets the number in flight from other peers. Only the writer of the view calls it.
    pub fn set_in_flight_at_other_peers(&self, count: u32) {
        if self.in_flight.elsewhere.load(Relaxed) != count {
            self.in_flight.elsewhere.store(count, Relaxed);
        }
    }

    /// Returns true if a node hangs, so that it needs copies of requests: see [`NodeActivity::claim_probe`].
    pub fn has_hanging_nodes(&self) -> bool {
        self.in_flight.has_hanging_nodes.load(Relaxed)
    }

    /// Records whether a node hangs.
    pub fn set_has_hanging_nodes(&self, has_hanging_nodes: bool) {
        if self.has_hanging_nodes() != has_hanging_nodes {
            self.in_flight.has_hanging_nodes.store(has_hanging_nodes, Relaxed);
        }
    }

    /// Returns true if [`Self::failures`] has a detour, at the cost of one load.
    pub fn has_detours(&self) -> bool {
        self.in_flight.has_detours.load(Relaxed)
    }

    /// Returns the failures that the requests of this peer have shown; `None` if there are none.
    pub fn failures(&self) -> Option<Arc<PoolFailures>> {
        self.failures.load_full()
    }

    /// Returns true if a region has lost its requests because it fails them.
    pub fn is_region_moved(&self, region: &RegionName) -> bool {
        self.has_detours()
            && self
                .failures()
                .is_some_and(|failures| failures.moved_regions().any(|moved| moved == region))
    }

    /// Publishes the latest decisions about failing regions.
    pub fn set_failures(&self, failures: PoolFailures) {
        let has_detours = !failures.detours.is_empty();
        let has_failures = has_detours || failures.are_all_failing || !failures.failing_regions.is_empty();
        if has_failures || self.failures().is_some() {
            self.failures.store(has_failures.then(|| Arc::new(failures)));
            self.in_flight.has_detours.store(has_detours, Relaxed);
        }
    }

    /// Takes a slot at `node`, unless all `max_in_flight` slots are taken. The caller releases it exactly once with
    /// [`Self::release_slot`]; `view::PickedNode` does that when dropped. This returns no guard: a guard would count
    /// references to both node and pool, and counters that all workers write are the most expensive part of a pick.
    pub fn try_take_slot(&self, node: &NodeActivity, max_in_flight: u32) -> bool {
        let in_flight = node.slot_counter();
        let max_in_flight = node.slots_max(max_in_flight);

        // The counter never exceeds `max_in_flight`, not even for a moment: a request that read it in that moment would
        // queue although a slot is free.
        let entered = in_flight
            .fetch_update(SeqCst, Relaxed, |count| (count < max_in_flight).then_some(count + 1))
            .is_ok();
        if entered {
            self.in_flight.here.fetch_add(SLOT_TAKEN, Relaxed);
        }
        entered
    }

    /// Releases a slot and wakes the first request in the queue that may use it. This is sequentially consistent with
    /// the queue: either this call sees a request that enters the queue meanwhile, or that request sees the free slot
    /// (see `queue/`).
    pub fn release_slot(&self, node: &NodeActivity) {
        node.slot_counter().fetch_sub(1, SeqCst);
        self.in_flight.here.fetch_sub(SLOT_RELEASED, Relaxed);
        self.queue.wake_one_for(node);
    }

    /// Releases a slot that was not used. Requests that found it taken meanwhile look again by themselves.
    pub fn release_unused_slot(&self, node: &NodeActivity) {
        node.slot_counter().fetch_sub(1, SeqCst);
        self.in_flight.here.fetch_sub(SLOT_RELEASED, Relaxed);
    }

    /// Lets all queued requests try once more after the set of usable nodes has changed.
    pub fn wake_all(&self) {
        self.queue.wake_all();
        self.writers.wake_all();
    }

    /// Takes a permit from the retry budget: at any time at most 20 % of the requests in flight, plus 3, are retries
    /// that wait for their response (as in Envoy), so that retries cannot multiply an overload.
    pub fn try_retry(self: &Arc<Self>) -> Option<RetryPermit> {
        let permit = self.try_acquire_retry_uncounted();
        let counter = if permit.is_some() {
            &self.retries
        } else {
            &self.retries_refused
        };
        counter.fetch_add(1, Relaxed);
        permit
    }

    /// Takes a permit without updating the statistics, for a request that waits and tries repeatedly. The caller counts
    /// the retry when it sends the request again.
    pub fn try_acquire_retry_uncounted(self: &Arc<Self>) -> Option<RetryPermit> {
        let max_retries = self.in_flight() / 5 + 3;
        let granted = self
            .retrying
            .fetch_update(Relaxed, Relaxed, |count| (count < max_retries).then_some(count + 1))
            .is_ok();
        granted.then(|| RetryPermit(Arc::clone(self)))
    }
}

/// A permit for one retry, returned to the retry budget when dropped.
#[derive(Debug)]
pub struct RetryPermit(Arc<PoolActivity>);

impl Drop for RetryPermit {
    fn drop(&mut self) {
        self.0.retrying.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_requests_never_exceed_the_slots_of_a_node() {
        let (node, pool) = (NodeActivity::default(), PoolActivity::default());
        let max_in_flight = AtomicU32::new(0);
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    for _ in 0..20_000 {
                        if pool.try_take_slot(&node, 2) {
                            max_in_flight.fetch_max(node.in_flight(), Relaxed);
                            pool.release_slot(&node);
                        }
                    }
                });
            }
        });
        assert!((1..=2).contains(&max_in_flight.load(Relaxed)));
        assert_eq!((node.in_flight(), pool.in_flight()), (0, 0));
    }

    #[test]
    fn the_number_of_slots_taken_continues_after_its_largest_value() {
        let (node, pool) = (NodeActivity::default(), PoolActivity::default());
        pool.in_flight.here.store(u64::from(u32::MAX) << 32, Relaxed);
        assert!(pool.try_take_slot(&node, 2) && pool.try_take_slot(&node, 2));
        assert_eq!(pool.in_flight_and_slots_taken(), (2, 1));
        pool.release_slot(&node);
        pool.release_unused_slot(&node);
        assert_eq!(pool.in_flight_and_slots_taken(), (0, 1));
    }

    #[test]
    fn retries_are_limited_to_a_fifth_of_active_requests_plus_three() {
        let (node, pool) = (NodeActivity::default(), Arc::new(PoolActivity::default()));
        for _ in 0..10 {
            assert!(pool.try_take_slot(&node, 100));
        }
        let permits: Vec<RetryPermit> = std::iter::from_fn(|| pool.try_retry()).collect();
        assert_eq!(permits.len(), 5);
        drop(permits);
        assert!(pool.try_retry().is_some(), "a dropped permit is available again");
        assert_eq!((pool.retries.load(Relaxed), pool.retries_refused.load(Relaxed)), (6, 1));
    }
}
