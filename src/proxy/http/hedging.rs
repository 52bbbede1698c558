//! Requests that stay open at silent nodes, which respond to no request, while another node has the request too. The
//! first response is used, except for errors (5xx): they are used only if no other response follows.
//! [`AlternativeFinder`] picks the other node.
//!
//! A request only stays open if it was sent completely and its body was kept in memory. So nothing remains to be sent,
//! whichever node responds.

use std::task::{Context, Poll, ready};
use std::time::Instant;

use evenkeel_core::balance::RetryPermit;
use evenkeel_core::sys;
use evenkeel_core::view::{NodeView, PickRequest, PickedNode};

use super::exchange::{Exchange, UpstreamRequest};
use super::invalid_responses::log_tolerated_response;
use super::message::{RequestHead, ResponseHead};
use super::retry::{AttemptError, RetryTarget};
use super::routing::RoutingResult;
use crate::attempts::{Attempts, is_healthy};
use crate::pick::pick_next_now;
use crate::stream::{BufferedStream, Stream};
use crate::worker::Worker;

/// A request that is kept open at a silent node, while another node has it too.
pub(super) struct HedgedRequest {
    upstream: UpstreamRequest,
    /// Time at which the request was sent completely.
    sent_at: Instant,
}

/// The silent nodes that have a request while another node has it too. Usually there are none.
#[derive(Default)]
pub(super) struct HedgedRequests(Vec<HedgedRequest>);

impl HedgedRequests {
    /// Keeps a request open at a silent node, which had received it completely at `sent_at`.
    pub(super) fn add(&mut self, upstream: UpstreamRequest, sent_at: Instant) {
        self.0.push(HedgedRequest { upstream, sent_at });
    }

    /// Cancels the request at all silent nodes by closing the connections to them.
    pub(super) fn cancel_all(&mut self) {
        self.0.clear();
    }

    /// Cancels the request at all silent nodes because another node has responded, which may show that they hang.
    pub(super) fn cancel_after_response(&mut self) {
        for hedged in self.0.drain(..) {
            let live = &hedged.upstream.picked.node().live;
            live.record_faster_node(hedged.sent_at, sys::now());
        }
    }

    /// Returns true if no silent node has the request.
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the time at which the last silent node has used up its response timeout. `None`: there is no such node.
    pub(super) fn last_deadline(&self, routed: &RoutingResult) -> Option<Instant> {
        self.0
            .iter()
            .map(|hedged| hedged.sent_at + routed.response_timeout(&hedged.upstream.picked))
            .max()
    }

    /// Returns the request whose silent node has responded. `response` has the head of its response.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        worker: &Worker,
        request: &RequestHead,
        response: &mut ResponseHead,
    ) -> Option<Box<HedgedRequest>> {
        let mut index = 0;
        while let Some(hedged) = self.0.get_mut(index) {
            match hedged.poll_usable_response(cx, worker, request, response) {
                Poll::Pending => index += 1,
                Poll::Ready(true) => return Some(Box::new(self.0.swap_remove(index))),
                Poll::Ready(false) => drop(self.0.swap_remove(index)),
            }
        }
        None
    }
}

impl HedgedRequest {
    /// Reads the head of the silent node's final response into `response`, and returns true if the client should get
    /// that response. Returns false for a failure or a 5xx status: a node that recovers from a hang may fail its old
    /// requests, while the other node that has the request can still succeed.
    fn poll_usable_response(
        &mut self,
        cx: &mut Context<'_>,
        worker: &Worker,
        request: &RequestHead,
        response: &mut ResponseHead,
    ) -> Poll<bool> {
        let UpstreamRequest { connection, picked, .. } = &mut self.upstream;
        if worker.is_drain_expired(&picked.node().live) {
            return Poll::Ready(false);
        }

        while ready!(connection.poll_head(cx, picked, &worker.buffers, request, response)).is_ok() {
            // Interim responses are skipped, because the client may already have those of the other node.
            let is_interim = matches!(response.status, 100 | 102..=199);
            if !is_interim {
                return Poll::Ready((200..500).contains(&response.status));
            }
        }
        Poll::Ready(false)
    }

    /// Continues with the response of this node, and abandons the request at the other node.
    pub(super) fn resume(self, exchange: &mut Exchange, client: &mut BufferedStream<Stream>) -> UpstreamRequest {
        let Self { upstream, sent_at } = self;
        // This node has the whole request, but the upload to the other one may still be in progress.
        exchange.upload.stop(client);

        let now = sys::now();
        let is_awaited = true;
        upstream
            .picked
            .record_response(exchange.response.status, sent_at, now, is_awaited);

        let picked = &upstream.picked;
        if let Some(error) = upstream.connection.tolerated_error() {
            log_tolerated_response(picked, error);
        }
        exchange.timeline.record_times([sent_at, sent_at, now]);
        exchange.record(|note| note.record_switch_back_to_node(picked, sent_at));
        upstream
    }
}

/// Finds another node for a request that waits at a silent node.
pub(super) struct AlternativeFinder<'r> {
    pick_request: &'r PickRequest<'r>,
    attempts: &'r Attempts,
    /// True if the pool avoids silent nodes.
    is_watched: bool,
}

impl<'r> AlternativeFinder<'r> {
    /// Prepares the search for another node, in case the node `picked` does not respond to the request.
    pub(super) fn new(picked: &PickedNode, pick_request: &'r PickRequest<'r>, attempts: &'r Attempts) -> Self {
        Self {
            pick_request,
            attempts,
            is_watched: picked.pool().settings().avoid_silent_nodes,
        }
    }

    /// Returns true if the node is checked for silence. A silent node gets no new requests, even if this one must
    /// continue to wait for it.
    pub(super) fn checks_for_silence(&self) -> bool {
        self.is_watched
    }

    /// Returns true if the request belongs to a session of this node.
    pub(super) fn is_in_session_at(&self, node: &NodeView) -> bool {
        self.pick_request.ask.stays_at(node)
    }

    /// Returns true if the request may be sent to another node than `silent`, which may still carry it out.
    pub(super) fn may_use_other_node(&self, exchange: &Exchange, silent: &PickedNode) -> bool {
        let retry = AttemptError::Timeout.permitted_retry(&exchange.request.method, exchange.is_upload_replayable());
        retry == RetryTarget::OtherNode && self.attempts.has_retry_left(silent.pool())
    }

    /// Returns true if another trunk, another node or a fallback pool can take over from a silent trunk to `picked`.
    pub(super) fn has_other_way(&self, worker: &Worker, picked: &PickedNode) -> bool {
        self.attempts.has_other_way(worker, picked, self.pick_request)
    }

    /// Picks a healthy node other than `silent`, and takes a permit from the retry budget. Call it only if
    /// [`Self::may_use_other_node`] returns true.
    pub(super) fn pick_other_node(&self, worker: &Worker, silent: &PickedNode) -> Option<(PickedNode, RetryPermit)> {
        let mut attempted = self.attempts.nodes().clone();
        attempted.add(silent);

        let nodes = &silent.pool().instances;
        let has_other_node = nodes
            .iter()
            .any(|node| node.key != silent.node().key && is_healthy(node));
        if !has_other_node {
            return None;
        }

        let permit = silent.pool().live.try_acquire_retry_uncounted()?;
        let next = pick_next_now(worker, self.pick_request, &attempted).ok()?;
        is_healthy(next.node()).then_some((next, permit))
    }
}
