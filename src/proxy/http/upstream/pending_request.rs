//! A request to which the client has no response yet. Picks a node for each attempt, and decides what follows a
//! response or a failure.

use std::ops::ControlFlow::{Break, Continue};
use std::pin::pin;

use evenkeel_core::peer_trunk::CarryError;
use evenkeel_core::sys;
use evenkeel_core::view::{AttemptedNodes, PickRequest, PickedNode, UnavailableError};

use super::{NextAttempt, PoolOutcome};
use crate::attempts::{Attempts, RetryDecision};
use crate::client_disconnect::wait_unless_gone;
use crate::connect::{ConnectError, report_connect_failure};
use crate::http::client_connection::{ClientConnection, ConnectionContext};
use crate::http::error_pages;
use crate::http::exchange::{Exchange, UpstreamRequest};
use crate::http::hedging::AlternativeFinder;
use crate::http::local_reply::LocalReply;
use crate::http::pick_inputs::PickInputs;
use crate::http::reply::Reply;
use crate::http::retry::{AttemptError, RetryTarget};
use crate::http::retry::{LOST_TRUNKS_MAX, REFUSALS_MAX, retry_pause};
use crate::http::status_reply::StatusReply;
use crate::listener_counters::increment;
use crate::pick::{NoNodeError, pick_next_now, pick_now, pick_or_wait};
use crate::pick_source::PickSource as _;
use crate::upstream_target::UpstreamTarget;

/// A request to which the client has no response yet.
pub(super) struct PendingRequest<'w> {
    target: &'w UpstreamTarget<'w>,
    inputs: &'w PickInputs,
    pick_request: PickRequest<'w>,
    pub(super) attempts: Attempts,
    /// True if the next attempt needs a new connection, because the node has closed an idle one.
    pub(super) fresh_only: bool,
    /// Number of times that nodes have not processed the HTTP/2 stream of the request.
    refusals: u8,
    /// Number of trunks through other peers that were lost under the request.
    lost_trunks: u8,
}

/// The decision about the response of a node.
pub(super) enum ResponseAction {
    PassOn,
    /// The client gets an error page of the listener instead.
    Replace(LocalReply),
    /// The request is sent to this node of the same pool instead.
    Retry(PickedNode),
    /// The request is sent to this node of the fallback pool instead.
    FallBack(PickedNode),
}

impl<'w> PendingRequest<'w> {
    /// Creates a request to the pool of `target` that no node has received yet.
    pub(super) fn new(target: &'w UpstreamTarget<'w>, inputs: &'w PickInputs) -> Self {
        let pick_request = inputs.pick_request(target);
        let fallback = target
            .fallback
            .filter(|fallback| fallback.is_for(StatusReply::NO_NODE.status))
            .map(|fallback| fallback.pool.clone());
        Self {
            target,
            inputs,
            pick_request,
            attempts: Attempts::default().with_fallback(fallback),
            fresh_only: false,
            refusals: 0,
            lost_trunks: 0,
        }
    }

    /// Prepares the search for another node, in case this one responds to no request.
    pub(super) fn alternative_finder(&self, picked: &PickedNode) -> AlternativeFinder<'_> {
        AlternativeFinder::new(picked, &self.pick_request, &self.attempts)
    }

    /// Returns what is needed to find out whether another node can take the request.
    pub(super) fn pick_parameters(&self) -> (&PickRequest<'w>, &Attempts) {
        (&self.pick_request, &self.attempts)
    }

    /// Picks a node, and waits until one is free if necessary. Returns `None` if the client has disconnected.
    pub(super) async fn pick_node(
        &self,
        connection: &mut ClientConnection<'_>,
    ) -> Option<Result<PickedNode, NoNodeError>> {
        let ClientConnection {
            context: ConnectionContext { worker, listener, .. },
            client,
            timer,
            exchange,
        } = connection;
        let is_browser = || exchange.request.wants_page();
        let pick = pick_or_wait(worker, listener, &self.pick_request, self.attempts.nodes(), is_browser);
        let request = &exchange.request;
        let may_ask_since = (!request.is_http10 && !request.expects_continue).then_some(exchange.began);
        wait_unless_gone(client, timer, &worker.buffers, may_ask_since, pin!(pick)).await
    }

    /// Records the response whose head was received, and decides what to do with it.
    pub(super) fn handle_response_head(
        &mut self,
        connection: &mut ClientConnection<'_>,
        upstream: &UpstreamRequest,
    ) -> ResponseAction {
        let ClientConnection { context, exchange, .. } = connection;
        self.update_sticky_session(context, exchange, &upstream.picked);
        let status = exchange.response.status;
        exchange.record(|note| note.record_response(status));

        if let Some(better) = self.find_better_node(context, exchange, upstream) {
            return better;
        }

        self.attempts.release_retry_permit();
        match error_pages::replacement_reply(&context.settings.error_pages, &exchange.response) {
            Some((reply, fields)) => ResponseAction::Replace(LocalReply::Instead(reply, fields)),
            None => ResponseAction::PassOn,
        }
    }

    /// Counts whether the session of the client stayed on its node, and sets the cookie that keeps it on this one.
    pub(super) fn update_sticky_session(
        &self,
        context: &ConnectionContext<'_>,
        exchange: &mut Exchange,
        picked: &PickedNode,
    ) {
        self.inputs.count_kept_or_moved_session(picked);
        let is_secure = exchange.routed.scheme(context.listener).is_secure();
        exchange.routed.cookie = self.inputs.new_session_cookie(context.worker, picked, is_secure);
    }

    /// Picks a node that may give a better response: in the same pool after a status of its `retry_on`, which takes a
    /// retry permit, or else in the fallback pool. Returns `None` if there is no such node or the request may not be sent
    /// again.
    fn find_better_node(
        &mut self,
        context: &ConnectionContext<'_>,
        exchange: &Exchange,
        upstream: &UpstreamRequest,
    ) -> Option<ResponseAction> {
        let status = exchange.response.status;
        let method = &exchange.request.method;
        let is_unavailable = self.attempts.repeats_status(&upstream.picked, status, method);
        let has_fallback = self.has_fallback_for(status);
        if !is_unavailable && !has_fallback {
            return None;
        }

        let retry = AttemptError::from_status(status).permitted_retry(method, exchange.is_upload_replayable());
        if retry != RetryTarget::OtherNode {
            return None;
        }

        if is_unavailable && let Some(next) = self.reserve_retry_in_pool(context, &upstream.picked) {
            return Some(ResponseAction::Retry(next));
        }
        if has_fallback {
            return self.pick_fallback_node(context, exchange).map(ResponseAction::FallBack);
        }
        None
    }

    /// Picks another node in the pool of `failed` without waiting, and takes a retry permit. Returns `None` if the
    /// request has no retry left, or there is no such node or no permit.
    fn reserve_retry_in_pool(&mut self, context: &ConnectionContext<'_>, failed: &PickedNode) -> Option<PickedNode> {
        let pool = failed.pool();
        if !self.attempts.has_retry_left(pool) {
            return None;
        }

        let mut attempted = self.attempts.nodes().clone();
        attempted.add(failed);
        let next = pick_next_now(context.worker, &self.pick_request, &attempted).ok()?;
        let has_permit = self.attempts.take_retry_permit(pool);
        has_permit.then_some(next)
    }

    /// Picks a node of the fallback pool without waiting.
    fn pick_fallback_node(&self, context: &ConnectionContext<'_>, exchange: &Exchange) -> Option<PickedNode> {
        let fallback = self.target.fallback?;
        let fallback_target = UpstreamTarget::new(&fallback.pool);
        let inputs = PickInputs::from_request(context, exchange, &fallback_target).with_work(&exchange.request);
        let mut pick_request = inputs.pick_request(&fallback_target);
        pick_request.ask = pick_request.ask.never_held();
        pick_now(context.worker, &pick_request, &AttemptedNodes::default()).ok()
    }

    /// Returns true if a fallback pool gets the requests that end with this status.
    pub(super) fn has_fallback_for(&self, status: u16) -> bool {
        self.target.fallback.is_some_and(|fallback| fallback.is_for(status))
    }

    /// Discards the response of a node, and keeps the parts of the request that the next node needs.
    pub(super) fn discard_response(&mut self, connection: &mut ClientConnection<'_>, upstream: UpstreamRequest) {
        let ClientConnection { client, exchange, .. } = connection;
        exchange.record_discarded_response(&upstream.picked);
        // No session begins at this node, even if the client gets an error in the end.
        exchange.routed.cookie = None;
        exchange.stop_upload(client);
        self.attempts.add_node(&upstream.picked);
        drop(upstream);
    }

    /// Reports that no connection to the node could be opened, and decides whether another attempt follows.
    pub(super) async fn decide_after_connect_error(
        &mut self,
        connection: &mut ClientConnection<'_>,
        picked: PickedNode,
        error: ConnectError,
    ) -> NextAttempt {
        report_connect_failure(connection.context.worker, connection.context.listener, &picked, &error);
        connection.exchange.timeline.record_failure(&picked, error.to_string());

        // The trunk to the peer in between was lost. Nothing was sent, and another peer may reach the same node.
        if matches!(error, ConnectError::Trunk(CarryError::Lost)) {
            self.count_lost_trunk();
            if self.may_use_other_trunk(&picked) {
                return Continue(picked);
            }
        }

        let worker = connection.context.worker;
        if self.attempts.claim_other_carrier(worker, &picked, &self.pick_request) {
            return Continue(picked);
        }

        let reply = match error {
            ConnectError::Timeout(_) | ConnectError::Late(_) => StatusReply::CONNECT_TIMEOUT,
            ConnectError::Own(_) | ConnectError::Unready(_) | ConnectError::Trunk(_) => StatusReply::NO_NODE,
            _ => StatusReply::NOT_REACHED,
        };
        self.decide_after_failure(connection, picked, AttemptError::from(&error), reply)
            .await
    }

    /// Decides whether another attempt follows a failed one, and picks the node for it. The client gets `reply` if this
    /// was the last attempt.
    pub(super) async fn decide_after_failure(
        &mut self,
        connection: &mut ClientConnection<'_>,
        picked: PickedNode,
        mut failure: AttemptError,
        reply: StatusReply,
    ) -> NextAttempt {
        let exchange = &mut connection.exchange;
        if failure == AttemptError::Unprocessed && exchange.replay.is_replayable() {
            self.refusals = self.refusals.saturating_add(1);
            // A node that keeps refusing the HTTP/2 stream counts as unreachable.
            if self.refusals > REFUSALS_MAX {
                increment(&picked.node().live.counts.connect_failures);
                failure = AttemptError::Connect;
            }
        }
        exchange.record(|note| note.record_failed_attempt(reply.reason));

        let give_up = PoolOutcome::Failed(failure, reply);
        match failure.permitted_retry(&exchange.request.method, exchange.replay.is_replayable()) {
            RetryTarget::No => Break(give_up),
            RetryTarget::SameNode if failure == AttemptError::Trunk => {
                self.count_lost_trunk();
                if self.may_use_other_trunk(&picked) {
                    return Continue(self.pick_for_reconnect(&connection.context, picked));
                }
                // The node is out of reach but not to blame, so another node is tried as after a connect error.
                self.move_to_other_node(connection, picked, AttemptError::Connect, give_up)
                    .await
            }
            RetryTarget::SameNode => Continue(self.pick_for_reconnect(&connection.context, picked)),
            RetryTarget::OtherNode => self.move_to_other_node(connection, picked, failure, give_up).await,
        }
    }

    /// Records the failure at the node `failed`, and picks another node for the next attempt. Ends the request with
    /// `give_up` if no retry is permitted or no node is available.
    async fn move_to_other_node(
        &mut self,
        connection: &mut ClientConnection<'_>,
        failed: PickedNode,
        failure: AttemptError,
        give_up: PoolOutcome,
    ) -> NextAttempt {
        self.fresh_only = false;
        let worker = connection.context.worker;
        let may_retry = self
            .attempts
            .record_failure_and_wait_for_retry(worker, failed, failure, &self.pick_request)
            .await;
        if !may_retry {
            return Break(give_up);
        }

        // If there is no other node, the client gets the reply without a pause.
        let next = match pick_now(worker, &self.pick_request, self.attempts.nodes()) {
            Ok(next) => Some(next),
            // All other nodes are at their limit, so the request waits in the queue.
            Err(UnavailableError::Full) => match self.pick_node(connection).await {
                Some(pick) => pick.ok(),
                None => return Break(PoolOutcome::Reply(Reply::ClientGone)),
            },
            Err(_) => None,
        };
        let Some(next) = next else { return Break(give_up) };

        let decision = self
            .attempts
            .decide_and_count_retry(&next, failure, &self.pick_request, sys::now());
        match decision {
            RetryDecision::No => return Break(give_up),
            RetryDecision::AtOnce => {}
            RetryDecision::AfterPause => pause_before_retry(&connection.context).await,
        }
        Continue(next)
    }

    fn count_lost_trunk(&mut self) {
        self.lost_trunks = self.lost_trunks.saturating_add(1);
    }

    /// Returns true if the request may go to the same node again after its trunk was lost.
    fn may_use_other_trunk(&self, picked: &PickedNode) -> bool {
        self.lost_trunks <= LOST_TRUNKS_MAX && picked.node().live.best_trunk().is_some()
    }

    /// Returns the node for another attempt over a new connection: the same one, or another one if it was taken out of
    /// service meanwhile. Neither counts as a retry.
    fn pick_for_reconnect(&mut self, context: &ConnectionContext<'_>, picked: PickedNode) -> PickedNode {
        self.fresh_only = true;
        if context.worker.may_still_use(picked.node(), &self.inputs.ask) {
            return picked;
        }

        self.attempts.add_node(&picked);
        let Ok(next) = pick_now(context.worker, &self.pick_request, self.attempts.nodes()) else {
            return picked;
        };
        self.fresh_only = false;
        next
    }
}

/// Waits for a random time before a request is sent again.
pub(super) async fn pause_before_retry(context: &ConnectionContext<'_>) {
    tokio::time::sleep(context.worker.with_rng(retry_pause)).await;
}
