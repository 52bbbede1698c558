//! Forwards one request to the nodes of one pool: picks a node, opens a connection, and sends the request.
//! If a step fails, another attempt follows, as far as `retry` and the previous attempts permit.
//! `pending_request.rs` decides that.
//!
//! A node that hangs gets copies of single requests, to find out when it responds again. Its health check cannot
//! show that, because it succeeds all the time. The client gets the response of another node and does not wait for the
//! copy.

mod pending_request;

use std::future::poll_fn;
use std::ops::ControlFlow;
use std::ops::ControlFlow::{Break, Continue};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use evenkeel_core::balance::NodeActivity;
use evenkeel_core::peer_trunk::CarryError;
use evenkeel_core::sys;
use evenkeel_core::view::{PickRequest, PickedNode};
use tokio::task::spawn_local;
use tokio::time::timeout_at;

use self::pending_request::{PendingRequest, ResponseAction, pause_before_retry};
use super::access_log_record;
use super::body::Decoder;
use super::body_reader::drain_body;
use super::client_connection::{ClientConnection, ConnectionContext};
use super::exchange::{Exchange, UpstreamRequest};
use super::failure_record;
use super::hedging::{HedgedRequest, HedgedRequests};
use super::message::{Length, Method, ResponseHead};
use super::pick_inputs::PickInputs;
use super::reply::Reply;
use super::retry::AttemptError;
use super::send::{self, SendResult};
use super::status_reply::StatusReply;
use super::subrequest::{self, BodyHandling, Subrequest};
use super::upstream_connection::UpstreamConnection;
use crate::attempts::RetryDecision;
use crate::client_disconnect::run_until_disconnect;
use crate::connect::{ConnectError, ConnectionNeeds, reuse_or_connect};
use crate::pick::NoNodeError;
use crate::trunk_watch::avoid_carrier_if_unreachable;
use crate::upstream_target::UpstreamTarget;
use crate::worker::Worker;

/// Maximum time that a client waits for a silent node after another node has failed its request. Pauses for garbage
/// collection are shorter, and a node that is silent for longer is probably dead.
const WAIT_AFTER_ERROR_MAX: Duration = Duration::from_secs(5);

/// The result of a request at one pool.
pub(super) enum PoolOutcome {
    Reply(Reply),
    /// No node responded. The client gets this reply, unless the fallback pool takes over.
    Failed(AttemptError, StatusReply),
    /// The response of a node was discarded. The request is sent to this node of the fallback pool instead. It is boxed,
    /// because the task of every connection has room for it three times.
    FallBack(Box<PickedNode>),
}

/// The step after an attempt: the request ends at this pool, or goes on to another node.
type NextAttempt = ControlFlow<PoolOutcome, PickedNode>;

/// Sends a request to the nodes of one pool, beginning with `first`, until one responds or no further attempt is
/// permitted.
pub(super) async fn forward_with_retries(
    connection: &mut ClientConnection<'_>,
    target: &UpstreamTarget<'_>,
    first: Option<Box<PickedNode>>,
) -> PoolOutcome {
    let inputs = PickInputs::from_request(&connection.context, &connection.exchange, target)
        .with_work(&connection.exchange.request);
    let mut request = PendingRequest::new(target, &inputs);

    let mut picked = match first {
        Some(picked) => *picked,
        None => match request.pick_node(connection).await {
            Some(Ok(picked)) => picked,
            Some(Err(error)) => return end_without_node(&mut connection.exchange, target, error),
            None => return end_after_disconnect_in_queue(&mut connection.exchange, target),
        },
    };

    if picked.pool().live.has_hanging_nodes() {
        let (pick_request, _) = request.pick_parameters();
        probe_hanging_node(&connection.context, &connection.exchange, &picked, pick_request);
    }

    let mut hedged = HedgedRequests::default();
    loop {
        picked = match try_node(connection, &mut request, &mut hedged, picked).await {
            Continue(next) => next,
            // Earlier attempts at silent nodes may still get a response. The request waits for them only if it has no
            // fallback pool, which would respond sooner.
            Break(PoolOutcome::Failed(failure, reply))
                if !hedged.is_empty() && !request.has_fallback_for(reply.status) =>
            {
                let better = Box::pin(await_silent_nodes(connection, &mut request, &mut hedged, None)).await;
                return better.unwrap_or(PoolOutcome::Failed(failure, reply));
            }
            Break(outcome) => return outcome,
        };
    }
}

/// Ends the request at this pool because no node could be picked for its first attempt.
fn end_without_node(exchange: &mut Exchange, target: &UpstreamTarget<'_>, error: NoNodeError) -> PoolOutcome {
    exchange.timeline.record_no_node(&target.pool, error.describe());
    // Nothing was sent, as after a failed attempt to connect.
    PoolOutcome::Failed(AttemptError::Connect, reply_for_pick_error(error))
}

/// Ends a request whose client has disconnected while the request waited for its first node.
fn end_after_disconnect_in_queue(exchange: &mut Exchange, target: &UpstreamTarget<'_>) -> PoolOutcome {
    exchange
        .timeline
        .record_no_node(&target.pool, "the request waited in the queue");
    PoolOutcome::Reply(Reply::ClientGone)
}

/// Sends a request to one node. Returns `Continue` with the node for the next attempt, or `Break` with the outcome at
/// this pool. `hedged` holds the earlier attempts that are still open at silent nodes.
async fn try_node(
    connection: &mut ClientConnection<'_>,
    request: &mut PendingRequest<'_>,
    hedged: &mut HedgedRequests,
    picked: PickedNode,
) -> NextAttempt {
    let worker = connection.context.worker;
    let exchange = &mut connection.exchange;
    access_log_record::record_attempt(worker, exchange, &picked, request.attempts.repeated_attempts());
    exchange.timeline.begin_attempt();

    let needs = connection_needs(connection, &picked, request.fresh_only);
    let reached = reuse_or_connect(worker, &picked, needs, Some(request.pick_parameters())).await;
    let into_upstream = |(opened, idle_time)| Box::new(UpstreamConnection::new(&picked, opened, idle_time));
    let opened = match reached.map(into_upstream) {
        Ok(opened) => opened,
        Err(error) => return Box::pin(request.decide_after_connect_error(connection, picked, error)).await,
    };
    if let Some(carrier) = &opened.setup.carrier {
        connection.exchange.record(|note| note.record_carrier(carrier));
    }

    let mut upstream = UpstreamRequest {
        picked,
        connection: opened,
        upload_broken: false,
    };
    let elsewhere = request.alternative_finder(&upstream.picked);
    match send::send_request(connection, &mut upstream, &elsewhere, hedged).await {
        SendResult::Answered => {
            let action = request.handle_response_head(connection, &upstream);
            let is_last_attempt = matches!(action, ResponseAction::PassOn | ResponseAction::Replace(_));
            // A good response cancels the hedged attempts. If any are left, this response is an error.
            let may_get_better_response = is_last_attempt && !hedged.is_empty();
            if may_get_better_response
                && let Some(better) = Box::pin(await_silent_nodes(connection, request, hedged, Some(&upstream))).await
            {
                return Break(better);
            }
            let ResponseAction::Retry(next) = action else {
                return Break(end_with_response(connection, request, upstream, action));
            };

            Box::pin(prepare_retry_after_response(connection, request, upstream)).await;
            Continue(next)
        }
        SendResult::Silent(received_at, next, permit) => {
            leave_silent_node(connection, &upstream.picked);
            request.attempts.record_retry_after_silence(&upstream.picked, permit);
            request.fresh_only = false;
            hedged.add(upstream, received_at);
            Continue(next)
        }
        SendResult::Failed(failure, reply) => {
            Box::pin(decide_after_failed_send(connection, request, upstream, failure, reply)).await
        }
        SendResult::Switched => {
            request.update_sticky_session(&connection.context, &mut connection.exchange, &upstream.picked);
            Break(PoolOutcome::Reply(Reply::Node(upstream)))
        }
        SendResult::ClientFault(reply) => Break(PoolOutcome::Reply(Reply::Last(reply))),
        SendResult::ClientGone => {
            record_failure_if_slow(connection, &upstream.picked);
            Break(PoolOutcome::Reply(Reply::ClientGone))
        }
    }
}

/// Discards the error response of a node, counts a retry, and may pause before another node gets the request.
async fn prepare_retry_after_response(
    connection: &mut ClientConnection<'_>,
    request: &mut PendingRequest<'_>,
    upstream: UpstreamRequest,
) {
    request.discard_response(connection, upstream);
    request.fresh_only = false;
    if request
        .attempts
        .count_retry_after_status(connection.exchange.response.status)
        == RetryDecision::AfterPause
    {
        pause_before_retry(&connection.context).await;
    }
}

/// Closes the connection to the node on which a request has failed, and decides whether another attempt follows.
async fn decide_after_failed_send(
    connection: &mut ClientConnection<'_>,
    request: &mut PendingRequest<'_>,
    upstream: UpstreamRequest,
    failure: AttemptError,
    reply: StatusReply,
) -> NextAttempt {
    connection.exchange.stop_upload(&mut connection.client);
    if let Some(carrier) = &upstream.connection.setup.carrier {
        avoid_carrier_if_unreachable(&upstream.picked.node().live, carrier);
    }
    let carry_error = upstream.connection.setup.carry_error();
    let description = failure_record::describe_failed_send(&upstream, reply);
    drop(upstream.connection);

    // The connection may lead through another peer, the carrier. If the carrier has not connected to the node,
    // the node has received nothing, so the failure counts as a connect error.
    if let Some(refusal) = carry_error
        && refusal != CarryError::Lost
        && connection.exchange.replay.is_replayable()
    {
        let error = ConnectError::from_carrier(refusal, upstream.picked.pool().settings().connect_timeout);
        return request
            .decide_after_connect_error(connection, upstream.picked, error)
            .await;
    }

    let timeline = &mut connection.exchange.timeline;
    timeline.record_failure(&upstream.picked, description);
    request
        .decide_after_failure(connection, upstream.picked, failure, reply)
        .await
}

/// Records a failed attempt at a silent node, and stops the upload so that another node can get the request.
fn leave_silent_node(connection: &mut ClientConnection<'_>, picked: &PickedNode) {
    let ClientConnection { client, exchange, .. } = connection;
    let reason = StatusReply::SILENT.reason;
    exchange.record(|note| note.record_failed_attempt(reason));
    exchange.timeline.record_failure(picked, reason);
    exchange.stop_upload(client);
}

/// Records a failed attempt if the client has disconnected after a long wait for the node.
fn record_failure_if_slow(connection: &mut ClientConnection<'_>, picked: &PickedNode) {
    if failure_record::is_slow(&connection.context, &connection.exchange, picked) {
        let timeline = &mut connection.exchange.timeline;
        timeline.record_failure(picked, "no response yet");
    }
}

/// Returns the properties of the current request that decide which connection to the picked node it can use.
fn connection_needs(connection: &ClientConnection<'_>, picked: &PickedNode, fresh_only: bool) -> ConnectionNeeds {
    let Exchange { request, routed, .. } = &connection.exchange;
    ConnectionNeeds {
        node_version: request.version_for_pool(picked.pool().settings()),
        head_bytes: request.target.len() + request.fields.text_bytes(),
        is_replayable: request.is_always_replayable(),
        fresh_only,
        may_go_ahead: request.has_short_body(),
        proxy_header: connection.context.own_connections.proxy_header(picked, routed.client),
    }
}

/// Ends the request at this pool with the response whose head was received.
fn end_with_response(
    connection: &mut ClientConnection<'_>,
    request: &mut PendingRequest<'_>,
    upstream: UpstreamRequest,
    action: ResponseAction,
) -> PoolOutcome {
    match action {
        ResponseAction::PassOn | ResponseAction::Retry(_) => PoolOutcome::Reply(Reply::Node(upstream)),
        ResponseAction::Replace(page) => {
            connection.exchange.record_discarded_response(&upstream.picked);
            drain_response(connection, upstream);
            PoolOutcome::Reply(Reply::Local(page))
        }
        ResponseAction::FallBack(next) => {
            request.discard_response(connection, upstream);
            PoolOutcome::FallBack(Box::new(next))
        }
    }
}

/// Waits for the silent nodes that still have the request, after the last attempt at another node has failed. `failed`
/// is that attempt, if it got an error response. Returns `None` if no silent node gives a better response in time.
async fn await_silent_nodes(
    connection: &mut ClientConnection<'_>,
    request: &mut PendingRequest<'_>,
    hedged: &mut HedgedRequests,
    failed: Option<&UpstreamRequest>,
) -> Option<PoolOutcome> {
    let deadline = hedged
        .last_deadline(&connection.exchange.routed)?
        .min(sys::now() + WAIT_AFTER_ERROR_MAX);
    let mut response = ResponseHead::default();
    let waited = wait_for_hedged_response(connection, hedged, &mut response, deadline).await;
    hedged.cancel_all();

    let winner = match waited {
        HedgedOutcome::Responded(winner) => winner,
        HedgedOutcome::NoResponse => return None,
        HedgedOutcome::ClientGone => return Some(PoolOutcome::Reply(Reply::ClientGone)),
    };
    if let Some(failed) = failed {
        connection.exchange.record_discarded_response(&failed.picked);
    }

    connection.exchange.response = response;
    let upstream = winner.resume(&mut connection.exchange, &mut connection.client);
    let action = request.handle_response_head(connection, &upstream);
    Some(end_with_response(connection, request, upstream, action))
}

/// The result of waiting for the attempts at silent nodes.
enum HedgedOutcome {
    Responded(Box<HedgedRequest>),
    /// The time is up, or all attempts have failed.
    NoResponse,
    ClientGone,
}

/// Waits for the first usable response to a hedged attempt, and reads its head into `response`.
async fn wait_for_hedged_response(
    connection: &mut ClientConnection<'_>,
    hedged: &mut HedgedRequests,
    response: &mut ResponseHead,
    deadline: Instant,
) -> HedgedOutcome {
    let ClientConnection {
        context,
        client,
        timer,
        exchange,
    } = connection;
    let worker = context.worker;
    let first_response = poll_fn(|cx| match hedged.poll(cx, worker, &exchange.request, response) {
        Some(winner) => Poll::Ready(HedgedOutcome::Responded(winner)),
        None if hedged.is_empty() => Poll::Ready(HedgedOutcome::NoResponse),
        None => Poll::Pending,
    });

    let waiting = pin!(timeout_at(deadline.into(), first_response));
    let Some(outcome_or_timeout) = run_until_disconnect(client, timer, &worker.buffers, waiting).await else {
        return HedgedOutcome::ClientGone;
    };
    outcome_or_timeout.unwrap_or(HedgedOutcome::NoResponse)
}

/// Reads and discards the response whose head was received, if it is short, and keeps the connection to the node for
/// other requests. The client does not wait for that.
pub(super) fn drain_response(connection: &ClientConnection<'_>, upstream: UpstreamRequest) {
    let Exchange {
        request,
        response,
        upload,
        ..
    } = &connection.exchange;
    // A node that did not get the whole request would take the next one for the rest of it.
    if !upload.is_done() || !response.persistent {
        return;
    }

    let worker = Rc::clone(connection.context.worker);
    let decoder = Decoder::new(response.length);
    let may_receive_more = response.may_precede_stray_body(request);
    spawn_local(async move {
        let UpstreamRequest {
            picked, mut connection, ..
        } = upstream;
        if drain_body(&mut connection.stream, &worker.buffers, decoder).await {
            connection.keep(&worker, &picked, sys::now(), may_receive_more);
        }
    });
}

fn reply_for_pick_error(no_node: NoNodeError) -> StatusReply {
    match no_node {
        NoNodeError::Unusable | NoNodeError::NoPrimary => StatusReply::NO_NODE,
        NoNodeError::QueueFull | NoNodeError::QueueTimeout | NoNodeError::Overload => StatusReply::FULL,
        NoNodeError::OverCapacity => StatusReply::OVER_CAPACITY,
        NoNodeError::Waking => StatusReply::WAKING,
    }
}

/// Maximum time until the node responds to the copy. It may have to work on other requests first.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Sends a copy of a request to a hanging node, if one is due for it. Only requests that change nothing are copied.
/// `picked`: the node that gets the request itself.
fn probe_hanging_node(
    context: &ConnectionContext<'_>,
    exchange: &Exchange,
    picked: &PickedNode,
    pick_request: &PickRequest<'_>,
) {
    let ConnectionContext { worker, listener, .. } = *context;
    let Exchange { request, routed, .. } = exchange;
    let is_safe = matches!(request.method, Method::Get | Method::Head);
    if !is_safe || request.length != Length::None || request.upgrade {
        return;
    }

    let probed_at = sys::now();
    let Some(hanging) = picked.pick_hanging_node(pick_request, probed_at) else {
        return;
    };

    let edits = routed.request_edits(listener, request);
    let target = routed.target_for_node(request);
    let message = Subrequest::new(context, request, &[], routed.client, &hanging, target, edits.as_ref());

    let worker = Rc::clone(worker);
    let picked_live = Arc::clone(&picked.node().live);
    spawn_local(send_probe(worker, hanging, message, picked_live, probed_at));
}

/// Sends the copy of a request to a hanging node, and records a failure. `picked_live` belongs to the node that gets
/// the original request.
async fn send_probe(
    worker: Rc<Worker>,
    hanging: PickedNode,
    message: Subrequest,
    picked_live: Arc<NodeActivity>,
    probed_at: Instant,
) {
    let until = probed_at + PROBE_TIMEOUT;
    let fresh_only = true;
    // The body is not needed: `send` records the response head, and then the node no longer counts as hanging.
    let response = subrequest::send(
        &worker,
        &hanging,
        &message,
        fresh_only,
        None,
        BodyHandling::Unread,
        until,
    )
    .await;

    // A failure counts only if the picked node has answered a request that is as new as the probe. Otherwise all
    // nodes may be slow. The time of that request is in whole milliseconds, rounded down.
    let is_as_new_as_probe = |latest| probed_at.saturating_duration_since(latest) < Duration::from_millis(1);
    if response.is_err() && picked_live.latest_answered_request().is_some_and(is_as_new_as_probe) {
        hanging.node().live.record_failed_probe(sys::now());
    }
}
