//! A request from the pick of its node to the head of its response, as the [pace](crate::balance::pace) of the node
//! sees it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::pick::{AttemptedNodes, PickContext, PickRequest, PickedNode, UnavailableError};
use super::snapshot::{PoolView, View};
use crate::balance::pace::{ActiveWork, WaitRule, Work};
use crate::sys::Rng;

/// Maximum number of nodes with which the failures of one are compared.
const COMPARED_MAX: usize = 64;

impl View {
    /// Calls [`View::pick_node`] with the current time, and counts an HTTP request at its node. The request may have
    /// waited since it arrived, or may have been sent elsewhere first.
    pub fn pick_node_with_clock(
        &self,
        request: &PickRequest<'_>,
        attempted: &AttemptedNodes,
        rng: &mut Rng,
        clock: impl FnOnce() -> Instant,
    ) -> Result<PickedNode, UnavailableError> {
        // Only the pace of nodes and the capacity of regions depend on the time.
        if request.ask.work.is_none() && !self.limits_regions() {
            return self.pick_node(request, attempted, rng);
        }

        let mut ask = PickContext {
            now: clock(),
            ..request.ask
        };
        if !attempted.is_empty() {
            // It has had its wait, and the retry budget bounds the number of such requests.
            ask = ask.never_held();
        }
        let mut picked = self.pick_node(&PickRequest { ask, ..*request }, attempted, rng)?;
        let pace = &picked.pool().live.pace;
        picked.work = ask
            .work
            .map(|work| pace.begin(&picked.node().live.pace, &work, ask.now));
        Ok(picked)
    }
}

impl PoolView {
    /// Returns true if learned limits and the rules for overload apply to this request.
    pub fn may_hold(&self, work: &Work) -> bool {
        work.wait_rule != WaitRule::Never && self.settings().balances_by_pace() && !self.live.pace.is_long(work.kind)
    }
}

impl PickedNode {
    /// Returns the request while it counts against the learned limit of its node.
    fn active_work(&self) -> Option<&ActiveWork> {
        self.work.as_ref().filter(|work| !work.is_ended())
    }

    /// Records the outcome of a request whose time says nothing about its node.
    pub(super) fn record_status(&self, status: u16, now: Instant) {
        if self.work.is_some() {
            let pool = self.pool();
            let node_count = pool.instances.with_nodes().len();
            pool.live
                .pace
                .record_status(&self.node().live.pace, node_count, status, now);
        }
    }

    /// Records that the node has sent the head of a response to the request that it had received at `sent_at`.
    /// `is_awaited`: the client has not given up.
    pub fn record_response(&self, status: u16, sent_at: Instant, now: Instant, is_awaited: bool) {
        let time = now.saturating_duration_since(sent_at);
        let node = self.node();
        let pool = self.pool();
        let pace = &pool.live.pace;
        if let Some(work) = self.active_work() {
            let was_overtaken = node
                .live
                .latest_answered_request()
                .is_some_and(|latest| latest > sent_at);
            let sample = work.sample(status, time, was_overtaken);
            let node_count = pool.instances.with_nodes().len();
            pace.record_response(&node.live.pace, node.key, node_count, sample, now);
        } else {
            self.record_status(status, now);
        }
        if let Some(work) = self.work.as_ref().filter(|_work| is_awaited) {
            pace.count_served(work, now);
        }

        // A node that refuses from the start has no time of its own that a refusal could be raised to.
        let usual = pace.usual_time().filter(|_usual| status >= 400);
        node.live
            .record_response_time(status, time.max(usual.unwrap_or_default()));
        node.live.note_response(sent_at, now);
        pool.live.times.note(time);
        self.end_work();
    }

    /// Records that the client has given up, when the node had had its request for `time`.
    pub fn record_departure(&self, time: Duration, now: Instant) {
        if let Some(work) = self.active_work()
            && self.pool().settings().balances_by_pace()
        {
            let node = &self.node().live;
            let is_since_sending = |at: Instant| now.saturating_duration_since(at) < time;
            let is_in_line = node.last_response().is_some_and(is_since_sending)
                && node
                    .latest_answered_request()
                    .is_some_and(|sent_at| !is_since_sending(sent_at));
            let pace = &self.pool().live.pace;
            pace.count_departure_from_node(&node.pace, work, time, is_in_line, now);
        }
    }

    /// Stops counting the request against the learned limit of its node, because the rest of it is a stream.
    pub fn end_work(&self) {
        if let Some(work) = self.active_work() {
            let node = &self.node().live;
            let pool = &self.pool().live;
            pool.pace.end(&node.pace, work);
            pool.queue.wake_held();
        }
    }

    /// Returns true if a wait of this length is normal for the kind of the request, so that it is no sign of a silent
    /// node. A node with one worker responds to nothing else meanwhile.
    pub fn is_usual_wait(&self, time: Duration) -> bool {
        let is_usual = |work| time < self.pool().live.pace.longest_usual_time(work);
        !self.node().live.is_not_responding() && self.active_work().is_some_and(is_usual)
    }

    /// Returns true if the node fails clearly more requests than the other usable nodes of its pool.
    pub fn fails_more_than_others(&self) -> bool {
        let live = &self.node().live;
        let usable = self.pool().instances.iter().filter(|node| node.is_usable());
        let others = usable.filter(|node| !Arc::ptr_eq(&node.live, live)).take(COMPARED_MAX);
        live.pace.fails_more_than(others.map(|node| &*node.live.pace))
    }
}
