//! Live counters and flags of a node. Workers write them and pickers read them, without locks.
//!
//! A [`NodeActivity`] outlives every view that contains its node, so counters survive a change of the view. Counters
//! that pickers read and counters that only `/metrics` reads are on separate cache lines: a picker on one core does not
//! wait for a cache line because a worker on another core adds to a byte count.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::Ordering::{Relaxed, Release, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use super::cache_padded::CachePadded;
use super::node_counts::{AtomicInstant, NodeCounts};
use super::node_trunks::NodeTrunks;
use super::pace::NodePace;
use super::silence::SilenceHistory;
use crate::peer_trunk::PeerTrunk;
use crate::sys;

/// Weight of a new sample in the moving averages, as a shift: 1/8, like the smoothed round-trip time of TCP (RFC 6298
/// section 2).
const AVERAGE_SHIFT: u32 = 3;

/// Number of connections that are closed after their request when idle ones may have blocked the node. It limits the
/// cost of a wrong guess about a busy node.
const CLOSED_AFTER_BLOCK: u32 = 100;

/// Response time from which on a request outlasts the report in which another peer counts it.
const LASTING_MIN: Duration = Duration::from_secs(1);
/// Time in which a higher count at other peers comes to count as lasting, at a node with shorter requests.
const LASTING_RISE: Duration = Duration::from_secs(5);
const LASTING_UNIT: u32 = 256;

/// Live counters of one node at this peer.
#[derive(Debug, Default)]
// All that each request uses comes first, so that the processor can load it ahead.
#[repr(C)]
pub struct NodeActivity {
    picking: CachePadded<PickCounters>,
    /// Its speed, failures and workers, as responses have shown them.
    pub pace: CachePadded<NodePace>,
    /// Totals since the peer started.
    pub counts: CachePadded<NodeCounts>,
    /// Requests and connections in flight that occupy no slot here: at further addresses of the node, each of which has
    /// slots of its own, and in the process from before a restart.
    in_flight_without_slot: AtomicU32,
    /// Recent times without responses. Most requests do not use it.
    silences: Mutex<SilenceHistory>,
    /// Time at which the node last stopped responding.
    unresponsive_at: AtomicInstant,
    /// Number of open connections by server, if the node has a host name and the connections are not HTTP.
    connected_servers: Mutex<BTreeMap<SocketAddr, usize>>,
    /// The trunks to the peers that carry connections to the node, if this peer does not connect to it by itself.
    pub trunks: NodeTrunks,
}

/// Counters of a node that pickers read.
#[derive(Debug, Default)]
struct PickCounters {
    /// Requests and connections that occupy a slot now.
    in_flight: AtomicU32,
    /// Those of `in_flight` that are relays: upgraded connections, and those of `tcp` and `proxy` listeners.
    relays: AtomicU32,
    /// True if relays do not count against `max_connections`.
    exempts_relays: AtomicBool,
    /// Requests and connections in flight from other peers, by their latest reports. On the same cache line, so that
    /// reading it costs a picker nothing more.
    elsewhere: AtomicU32,
    /// Those of `elsewhere` that are likely to last, in 1/256.
    lasting_elsewhere: AtomicU32,
    /// The part of `max_connections_total` that this peer may use; 0: the node has no such limit.
    places: AtomicU32,
    /// True after a connection was refused or reset, until a health check succeeds.
    suspect: AtomicBool,
    /// True if the node is suspect because it responds to no request.
    is_silent: AtomicBool,
    /// True if a check has failed since the node became silent.
    is_unresponsive: AtomicBool,
    /// True if the node passes its health check, but responds to no request.
    is_hanging: AtomicBool,
    /// True if the node responds clearly worse than the other nodes of its pool.
    is_excluded: AtomicBool,
    /// True if nothing leads from this peer to the node: no other peer carries connections to it, or its region cannot
    /// be reached.
    lacks_trunk: AtomicBool,
    /// True if another process may respond at the address of the node.
    is_gone: AtomicBool,
    /// True if the node is gone only because no driver has confirmed its address.
    is_unconfirmed: AtomicBool,
    /// True if the program of an embedded peer has registered the node.
    is_service: AtomicBool,
    /// Number of connections that the service has refused since its peer last confirmed it.
    refusals: AtomicU32,
    /// Moving average of the time to the response head, in µs; 0: not measured yet.
    response_us: AtomicU32,
    /// Number of long-lived connections that still have to close, so that their clients reconnect and are distributed
    /// again.
    given_up: AtomicU32,
}

impl NodeActivity {
    /// Returns the number of requests and connections that occupy a slot now.
    pub fn slots_in_use(&self) -> u32 {
        self.picking.in_flight.load(Relaxed)
    }

    /// Returns the number of slots that this peer may use, of a node with this `max_connections`.
    pub fn slots_max(&self, max_connections: u32) -> u32 {
        match self.picking.places.load(Relaxed) {
            0 => max_connections.saturating_add(self.exempt_slots()),
            places => places.min(max_connections),
        }
    }

    /// Returns the number of slots in use that do not count against `max_connections`.
    pub fn exempt_slots(&self) -> u32 {
        if self.picking.exempts_relays.load(Relaxed) {
            self.picking.relays.load(Relaxed)
        } else {
            0
        }
    }

    /// Returns the number of slots in use that count against `max_connections`.
    pub fn limited_slots(&self) -> u32 {
        self.slots_in_use().saturating_sub(self.exempt_slots())
    }

    /// Sets whether relays are exempt from `max_connections`, also those that are open already.
    pub fn set_exempts_relays(&self, is_exempt: bool) {
        if self.picking.exempts_relays.load(Relaxed) != is_exempt {
            self.picking.exempts_relays.store(is_exempt, Relaxed);
        }
    }

    /// Counts a slot in use as that of a relay. Returns true if this makes room for another request.
    pub fn begin_relay(&self) -> bool {
        // Like the release of a slot, this must be ordered before the look at the queue.
        self.picking.relays.fetch_add(1, SeqCst);
        self.picking.exempts_relays.load(Relaxed)
    }

    /// Reverts [`Self::begin_relay`], before the slot is released.
    pub fn end_relay(&self) {
        self.picking.relays.fetch_sub(1, SeqCst);
    }

    /// Returns true if this peer may use another slot, of a node with this `max_connections`.
    pub fn has_free_slot(&self, max_connections: u32) -> bool {
        self.slots_in_use() < self.slots_max(max_connections)
    }

    /// Sets the part of `max_connections_total` that this peer may use; 0: the node has no such limit. Returns true if
    /// waiting requests may find a free slot now.
    pub fn set_places(&self, places: u32) -> bool {
        let before = self.slots_max(u32::MAX);
        self.picking.places.store(places, Relaxed);
        self.slots_max(u32::MAX) > before
    }

    /// Records that idle connections were closed because the node did not respond: it may have waited for their end.
    pub fn record_blocked_by_idle(&self) {
        self.counts.closes_left.store(CLOSED_AFTER_BLOCK, Relaxed);
    }

    /// Returns true if a connection is to be closed instead of kept, because idle ones may have blocked the node
    /// lately.
    pub fn take_close(&self) -> bool {
        self.counts
            .closes_left
            .fetch_update(Relaxed, Relaxed, |left| left.checked_sub(1))
            .is_ok()
    }

    /// Returns the number of requests and connections in flight at the node, at all of its addresses, with those from
    /// before a restart. Picks and limits use [`Self::slots_in_use`].
    pub fn in_flight(&self) -> u32 {
        self.slots_in_use()
            .saturating_add(self.in_flight_without_slot.load(Relaxed))
    }

    /// Returns the counter of slots in use. Only the pool of the node changes it.
    pub(super) fn slot_counter(&self) -> &AtomicU32 {
        &self.picking.in_flight
    }

    /// Adds a change of the number in flight that is counted elsewhere: at one of the node's addresses, or in the
    /// process from before a restart. A decrease is added modulo 2³². Changes of `counts` that were made before are
    /// visible to whoever sees this one.
    pub fn add_in_flight_without_slot(&self, change: u32) {
        self.in_flight_without_slot.fetch_add(change, Release);
    }

    /// Returns the number in flight from other peers, where older reports count less; 0 in a cluster of one.
    pub fn in_flight_elsewhere(&self) -> u32 {
        self.picking.elsewhere.load(Relaxed)
    }

    /// Returns the number in flight from all peers.
    pub fn in_flight_everywhere(&self) -> u32 {
        self.in_flight().saturating_add(self.in_flight_elsewhere())
    }

    /// Returns the number in flight from other peers that picks can rely on. Their reports are up to a second old, and
    /// most requests that they count have ended by then.
    pub fn lasting_elsewhere(&self) -> u32 {
        self.picking.lasting_elsewhere.load(Relaxed) / LASTING_UNIT
    }

    /// Returns the number of slots in use and of lasting work from other peers, by which strategies compare nodes.
    pub fn load(&self) -> u32 {
        self.slots_in_use().saturating_add(self.lasting_elsewhere())
    }

    /// Returns the number of slots in use and of all requests from other peers.
    pub fn load_everywhere(&self) -> u32 {
        self.slots_in_use().saturating_add(self.in_flight_elsewhere())
    }

    /// Sets the number in flight from other peers, `elapsed` after the last time. Only the writer of the view calls it.
    pub fn set_in_flight_at_other_peers(&self, count: u32, elapsed: Duration) {
        if self.in_flight_elsewhere() != count {
            self.picking.elsewhere.store(count, Relaxed);
        }

        // Where requests are short, only what remains through many reports is a stream or a connection.
        let reported = count.saturating_mul(LASTING_UNIT);
        let before = self.picking.lasting_elsewhere.load(Relaxed);
        let has_short_requests = self.response_time().is_some_and(|time| time < LASTING_MIN);
        let lasting = if has_short_requests && reported > before {
            let step = u128::from(reported - before) * elapsed.as_millis() / LASTING_RISE.as_millis();
            before
                .saturating_add(u32::try_from(step).unwrap_or(u32::MAX))
                .min(reported)
        } else {
            reported
        };
        if lasting != before {
            self.picking.lasting_elsewhere.store(lasting, Relaxed);
        }
    }

    /// Marks `count` long-lived connections for closing. The caller has to wake their tasks.
    pub fn mark_connections_to_close(&self, count: u32) {
        self.picking.given_up.store(count, Relaxed);
    }

    /// Returns the number of connections that still have to close.
    pub fn connections_to_close(&self) -> u32 {
        self.picking.given_up.load(Relaxed)
    }

    /// Keeps the connections that are marked for closing and still open, and returns their number.
    pub fn cancel_closing(&self) -> u32 {
        self.picking.given_up.swap(0, Relaxed)
    }

    /// Returns true if the calling connection has to close, and counts it as closed.
    pub fn claim_connection_to_close(&self) -> bool {
        self.connections_to_close() > 0
            && self
                .picking
                .given_up
                .fetch_update(Relaxed, Relaxed, |count| count.checked_sub(1))
                .is_ok()
    }

    /// Returns true after a failed connection, until a health check succeeds. Such a node is skipped while others are
    /// available.
    pub fn is_suspect(&self) -> bool {
        self.picking.suspect.load(Relaxed)
    }

    /// Marks the node as suspect after hard evidence. Returns true if it was not suspect before, so that only one
    /// health check is requested and not one for each request.
    pub fn suspect(&self) -> bool {
        !self.picking.suspect.swap(true, Relaxed)
    }

    /// Marks the node as suspect because it responds to no request. Returns true if it was not suspect before.
    pub fn suspect_silent(&self) -> bool {
        let is_new = self.suspect();
        if is_new {
            self.picking.is_silent.store(true, Relaxed);
        }
        is_new
    }

    /// Returns true if the node is suspect because it responds to no request.
    pub fn is_silent(&self) -> bool {
        self.is_suspect() && self.picking.is_silent.load(Relaxed)
    }

    /// Records that the node responds to no request and has failed a check too. `now` is the time of that check.
    /// Returns true the first time, until the suspicion is cleared.
    pub fn confirm_silence(&self, now: Instant) -> bool {
        if !self.is_not_responding() {
            self.unresponsive_at.store(now);
        }
        self.suspect();
        self.picking.is_silent.store(true, Relaxed);
        !self.picking.is_unresponsive.swap(true, Relaxed)
    }

    /// Returns true if the node responds to no request and has failed a check too. A node that is only slow passes the
    /// check.
    pub fn is_unresponsive(&self) -> bool {
        self.is_suspect() && self.picking.is_unresponsive.load(Relaxed)
    }

    /// Returns true if the node hangs: it passes its health check, but responds to no request. It is avoided until it
    /// responds to one.
    pub fn is_hanging(&self) -> bool {
        self.picking.is_hanging.load(Relaxed)
    }

    /// Records that another node has responded to a request that this one received at `sent_at`. If the request was
    /// sent there as a trial, that may show that this node hangs.
    pub fn record_faster_node(&self, sent_at: Instant, now: Instant) {
        let hangs = self
            .silences()
            .hang
            .end_trial(sent_at, self.latest_answered_request(), now);
        if hangs {
            if !self.is_not_responding() {
                self.unresponsive_at.store(now);
            }
            self.picking.is_hanging.store(true, Relaxed);
        }
    }

    /// Returns true if the node hangs and is due for a copy of a request, which the caller then sends. A response shows
    /// that the node works again.
    pub fn claim_probe(&self, now: Instant) -> bool {
        self.is_hanging() && self.silences().hang.claim_probe(now)
    }

    /// Records that the node has not responded to a copy of a request, while another node has responded to new
    /// requests.
    pub fn record_failed_probe(&self, now: Instant) {
        self.silences().hang.record_failed_probe(now);
    }

    /// Returns true if the node hangs, and no copy of a request has shown that for a minute.
    pub fn is_probe_overdue(&self, now: Instant) -> bool {
        self.is_hanging() && self.silences().hang.is_probe_overdue(now)
    }

    /// Records that the node no longer hangs.
    pub fn end_hang(&self) {
        if self.is_hanging() {
            self.picking.is_hanging.store(false, Relaxed);
            self.forget_response_time();
        }
    }

    /// Returns true if the node responds to no request, whether or not it passes its health check.
    pub fn is_not_responding(&self) -> bool {
        self.is_hanging() || self.is_unresponsive()
    }

    /// Returns the time since which the node responds to no request, in whole milliseconds; `None` if it responds.
    pub fn unresponsive_since(&self) -> Option<Instant> {
        let since = self.unresponsive_at.load()?;
        self.is_not_responding().then_some(since)
    }

    /// Returns true if requests of existing sessions leave the node as well: after a failed connection, if the node
    /// responds to no request and has failed a check too, or if it hangs. Other nodes may not know these sessions, so a
    /// short pause is no reason to leave.
    pub fn must_move_sessions(&self) -> bool {
        // During a stall, a request leaves its node only if it finds another way.
        let is_cut_off = self.lacks_trunk() && !self.trunks.is_stalled();
        let has_failed_connection = self.is_suspect() && !self.picking.is_silent.load(Relaxed);
        self.is_not_responding() || is_cut_off || has_failed_connection || self.awaits_report()
    }

    /// Clears the suspicion after a successful health check. Returns true if the node was suspect; queued requests may
    /// then try this node again ([`RequestQueue::wake_all`](super::RequestQueue::wake_all)).
    pub fn clear_suspicion(&self) -> bool {
        self.picking.is_silent.store(false, Relaxed);
        self.picking.is_unresponsive.store(false, Relaxed);
        self.picking.suspect.swap(false, Relaxed)
    }

    /// Records the time of a response head. `sent_at`: the time at which the node had received the request.
    ///
    /// A node that hangs no longer does if it responds to a new request. It may still respond to earlier ones that it
    /// was working on already. Just after it was found to hang, a response to any waiting request disproves that.
    pub fn note_response(&self, sent_at: Instant, now: Instant) {
        self.counts.last_response.store(now);
        self.counts.latest_answered.store_if_later(sent_at);
        if !self.is_hanging() {
            return;
        }

        let is_new_request = self.unresponsive_at.load().is_none_or(|since| sent_at >= since);
        if is_new_request || self.silences().hang.is_disproved_by(sent_at, now) {
            self.end_hang();
        }
    }

    /// Returns the time at which the node received the latest request to which it has responded, in whole milliseconds.
    pub fn latest_answered_request(&self) -> Option<Instant> {
        self.counts.latest_answered.load()
    }

    /// Returns the time of the last response to a request or to the health check of a suspected node, in whole
    /// milliseconds.
    pub fn last_response(&self) -> Option<Instant> {
        self.counts.last_response.load()
    }

    /// Returns the recent times without responses. This takes a lock, so use it only for requests that wait unusually
    /// long.
    pub fn silences(&self) -> MutexGuard<'_, SilenceHistory> {
        // No code panics in the middle of a change under this lock.
        sys::lock(&self.silences)
    }

    /// Returns the number of open connections by server: the host name of a node may lead to other servers later, while
    /// old connections continue. Connections to literal addresses and HTTP connections are missing. This takes a lock,
    /// so use it only when a connection begins or ends, and for requests to cancel a query.
    pub fn connected_servers(&self) -> MutexGuard<'_, BTreeMap<SocketAddr, usize>> {
        // No code panics in the middle of a change under this lock.
        sys::lock(&self.connected_servers)
    }

    /// Records that the node has passed a health check after it was suspected. `was_reachable`: this peer could connect
    /// to it all the time.
    pub fn end_silence(&self, now: Instant, was_reachable: bool) {
        let requests = self.counts.requests.load(Relaxed);
        self.silences()
            .end_suspicion(now, self.last_response(), requests, was_reachable);
        self.counts.last_response.store(now);
    }

    /// Returns true if the node responds clearly worse than the other nodes of its pool. See
    /// [`super::OutlierDetector`].
    pub fn is_excluded(&self) -> bool {
        self.picking.is_excluded.load(Relaxed)
    }

    /// Excludes the node, or ends its exclusion. Returns true if that is a change.
    pub fn set_excluded(&self, is_excluded: bool) -> bool {
        self.is_excluded() != is_excluded && self.picking.is_excluded.swap(is_excluded, Relaxed) != is_excluded
    }

    /// Returns true if new requests go to the node only if no other node can take them.
    pub fn is_avoided(&self) -> bool {
        self.is_suspect() || self.is_excluded() || self.is_hanging() || self.lacks_trunk() || self.awaits_report()
    }

    /// Returns true if nothing leads from this peer to the node, which says nothing about its health.
    pub fn lacks_trunk(&self) -> bool {
        self.picking.lacks_trunk.load(Relaxed)
    }

    /// Records whether nothing leads from this peer to the node.
    pub fn set_lacks_trunk(&self, is_lacking: bool) {
        if self.lacks_trunk() != is_lacking {
            self.picking.lacks_trunk.store(is_lacking, Relaxed);
        }
    }

    /// Replaces the trunks to the peers that carry connections to the node.
    pub fn set_trunks(&self, trunks: Vec<Arc<dyn PeerTrunk>>, now: Instant) {
        let is_lacking = trunks.iter().all(|trunk| trunk.silence().is_some());
        self.trunks.replace(trunks, now);
        self.set_lacks_trunk(is_lacking);
    }

    /// Returns the trunk for the next connection to the node: of those that take any, the one with the fewest streams.
    pub fn best_trunk(&self) -> Option<Arc<dyn PeerTrunk>> {
        self.trunks.best()
    }

    /// Returns true if another process may respond at the address of the node. A connection that was opened meanwhile
    /// must not be used.
    pub fn is_address_stale(&self) -> bool {
        self.picking.is_gone.load(Relaxed) || self.awaits_report()
    }

    /// Records whether another process may respond at the address of the node.
    pub fn set_address_stale(&self, is_stale: bool) {
        if self.picking.is_gone.load(Relaxed) != is_stale {
            self.picking.is_gone.store(is_stale, Relaxed);
        }
    }

    /// Marks the node as the service of an embedded peer, so that [`Self::record_refusal`] applies to it.
    pub fn mark_as_service(&self) {
        self.picking.is_service.store(true, Relaxed);
    }

    /// Records that nothing has accepted a connection at the address of the node. It has an effect only on a service.
    pub fn record_refusal(&self) {
        if self.picking.is_service.load(Relaxed) {
            self.picking.refusals.fetch_add(1, Relaxed);
        }
    }

    /// Returns the number of connections that a service has refused since its peer last confirmed it.
    pub fn refusals(&self) -> u32 {
        self.picking.refusals.load(Relaxed)
    }

    /// Returns true if a service has refused a connection, and its peer has not reported it since. It is not even a
    /// last resort, because another program may have its port by now.
    pub fn awaits_report(&self) -> bool {
        self.refusals() > 0
    }

    /// Admits a service that its peer has reported after this many refusals. Returns false if another has followed.
    pub fn clear_refusals(&self, refusals: u32) -> bool {
        self.picking
            .refusals
            .compare_exchange(refusals, 0, Relaxed, Relaxed)
            .is_ok()
    }

    /// Returns true if the address is stale only because no driver has confirmed it since a start or an outage.
    pub fn is_address_unconfirmed(&self) -> bool {
        self.picking.is_unconfirmed.load(Relaxed)
    }

    /// Records whether the address is stale only because no driver has confirmed it.
    pub fn set_address_unconfirmed(&self, is_unconfirmed: bool) {
        if self.is_address_unconfirmed() != is_unconfirmed {
            self.picking.is_unconfirmed.store(is_unconfirmed, Relaxed);
        }
    }

    /// Returns the moving average of the time to the response head; `None` before the first response.
    pub fn response_time(&self) -> Option<Duration> {
        match self.response_us() {
            0 => None,
            us => Some(Duration::from_micros(us.into())),
        }
    }

    /// Returns the same average in µs; 0: not measured yet.
    pub(super) fn response_us(&self) -> u32 {
        self.picking.response_us.load(Relaxed)
    }

    /// Adds a sample to the average response time. Concurrent updates may lose a sample, which does not matter for an
    /// average.
    pub fn note_response_time(&self, time: Duration) {
        let sample = u32::try_from(time.as_micros()).unwrap_or(u32::MAX).max(1);
        let old = self.response_us();
        let new = if old == 0 {
            sample
        } else {
            (old - (old >> AVERAGE_SHIFT) + (sample >> AVERAGE_SHIFT)).max(1)
        };
        self.picking.response_us.store(new, Relaxed);
    }

    /// Adds the response time of a response with this status. A failure or refusal can be fast, and must not make the
    /// node look fast.
    pub fn record_response_time(&self, status: u16, time: Duration) {
        let time = if status >= 400 {
            time.max(self.response_time().unwrap_or_default())
        } else {
            time
        };
        self.note_response_time(time);
    }

    /// Clears the average response time of a node that was away, because earlier samples say nothing about it now.
    pub fn forget_response_time(&self) {
        self.picking.response_us.store(0, Relaxed);
        self.pace.forget();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_response_time_is_a_moving_average_that_can_be_reset() {
        let node = NodeActivity::default();
        assert_eq!(node.response_time(), None);
        node.note_response_time(Duration::from_millis(8));
        assert_eq!(node.response_time(), Some(Duration::from_millis(8)));
        node.note_response_time(Duration::from_millis(16));
        assert_eq!(node.response_time(), Some(Duration::from_millis(9)));
        node.note_response_time(Duration::from_secs(u64::MAX));
        assert!(node.response_time() > Some(Duration::from_secs(500)));
        node.forget_response_time();
        assert_eq!(node.response_time(), None);
    }

    #[test]
    fn fast_failures_and_refusals_do_not_lower_the_response_time() {
        let node = NodeActivity::default();
        node.record_response_time(200, Duration::from_millis(8));
        node.record_response_time(503, Duration::from_micros(100));
        assert_eq!(node.response_time(), Some(Duration::from_millis(8)));
        node.record_response_time(503, Duration::from_millis(16));
        assert_eq!(
            node.response_time(),
            Some(Duration::from_millis(9)),
            "a slow server error raises the average"
        );
        node.record_response_time(404, Duration::from_millis(1));
        assert_eq!(node.response_time(), Some(Duration::from_millis(9)));
        node.record_response_time(304, Duration::from_millis(1));
        assert_eq!(node.response_time(), Some(Duration::from_millis(8)));
    }

    #[test]
    fn the_time_of_the_last_response_is_stored_in_milliseconds() {
        let (node, now) = (NodeActivity::default(), sys::now());
        assert_eq!(node.last_response(), None);
        node.note_response(now, now);
        assert_eq!(node.last_response(), Some(now));
        node.note_response(now, now + Duration::from_micros(70_500));
        assert_eq!(node.last_response(), Some(now + Duration::from_millis(70)));
    }

    #[test]
    fn a_node_becomes_suspect_once_until_it_is_cleared() {
        let node = NodeActivity::default();
        assert!(node.suspect());
        assert!(!node.suspect());
        assert!(node.clear_suspicion());
        assert!(!node.clear_suspicion());
        assert!(node.suspect());
    }

    #[test]
    fn a_silent_node_is_unresponsive_after_a_failed_check() {
        let (node, now) = (NodeActivity::default(), sys::now());
        assert!(node.suspect_silent());
        assert!(!node.suspect_silent());
        assert_eq!(
            (node.is_silent(), node.is_unresponsive(), node.must_move_sessions()),
            (true, false, false)
        );
        assert_eq!(node.unresponsive_since(), None);
        assert!(node.confirm_silence(now));
        assert!(
            !node.confirm_silence(now + Duration::from_secs(1)),
            "only the first failed check is news"
        );
        assert!(node.is_unresponsive() && node.must_move_sessions());
        assert_eq!(node.unresponsive_since(), Some(now));
        assert!(node.clear_suspicion());
        assert_eq!((node.is_silent(), node.is_unresponsive()), (false, false));
        assert_eq!(node.unresponsive_since(), None);
        assert!(node.suspect());
        assert!(
            !node.is_silent() && node.must_move_sessions(),
            "a failed connection is another reason"
        );
    }

    #[test]
    fn a_node_hangs_until_it_responds_to_a_request() {
        let (node, sent) = (NodeActivity::default(), sys::now());
        let now = sent + Duration::from_secs(1);
        node.record_faster_node(sent, now);
        assert!(!node.is_hanging(), "there was no trial");
        node.silences().hang.start_trial(sent, None, now);
        node.record_faster_node(sent, now + Duration::from_millis(20));
        assert!(node.is_hanging() && node.is_avoided() && node.must_move_sessions());
        assert_eq!(node.unresponsive_since(), Some(now + Duration::from_millis(20)));
        node.suspect_silent();
        node.end_silence(now + Duration::from_millis(30), true);
        node.clear_suspicion();
        assert!(node.is_hanging(), "the node has only passed a check");
        node.note_response(sent, now + Duration::from_secs(1));
        assert!(node.is_hanging(), "the node received this request before it hung");
        node.note_response(now + Duration::from_secs(1), now + Duration::from_secs(2));
        assert!(!node.is_avoided() && node.unresponsive_since().is_none());
    }

    #[test]
    fn a_node_that_responds_together_with_another_one_does_not_hang() {
        let (node, first) = (NodeActivity::default(), sys::now());
        let at = |ms| first + Duration::from_millis(ms);
        node.note_response(first, at(20));
        // A database behind all nodes stalls, and continues just after one of the waiting requests was sent elsewhere.
        node.silences().hang.start_trial(at(100), Some(first), at(700));
        node.record_faster_node(at(100), at(800));
        assert!(node.is_hanging());
        node.note_response(first, at(802));
        assert!(
            node.is_hanging(),
            "the node received this request before those that wait"
        );
        node.note_response(at(200), at(805));
        assert!(!node.is_hanging());
    }
}
