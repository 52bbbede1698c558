//! Sends copies of requests to other pools. The client does not wait for them, and their results are only counted.

use std::rc::Rc;
use std::sync::Arc;

use evenkeel_core::model::Mirror;
use evenkeel_core::model::bounds::{MIRRORS_MAX, REPLAY_BYTES_MAX};
use evenkeel_core::sys;
use evenkeel_core::view::{AttemptedNodes, PickedNode};
use tokio::task::spawn_local;

use super::access_log_record::add_trace_context_for_copies;
use super::client_connection::ConnectionContext;
use super::exchange::Exchange;
use super::message::Length;
use super::pick_inputs::PickInputs;
use super::retry::{AttemptError, RetryTarget};
use super::subrequest::{self, BodyHandling, Subrequest};
use crate::listener_counters::increment;
use crate::pick::pick_now;
use crate::upstream_target::UpstreamTarget;
use crate::worker::Worker;

/// Counts a copy of a request as in progress until this is dropped.
struct MirrorPermit(Rc<Worker>);

impl MirrorPermit {
    fn try_acquire(worker: &Rc<Worker>) -> Option<Self> {
        let count = worker.mirrors.get();
        if count >= MIRRORS_MAX {
            return None;
        }

        worker.mirrors.set(count + 1);
        Some(Self(Rc::clone(worker)))
    }
}

impl Drop for MirrorPermit {
    fn drop(&mut self) {
        self.0.mirrors.set(self.0.mirrors.get() - 1);
    }
}

/// Sends copies of a completed request to the pools that its routes name. There is no copy of a request whose body was
/// not kept completely or has trailers, or that asked for a change of protocol.
pub(super) fn send_copies(context: &ConnectionContext<'_>, exchange: &mut Exchange) {
    if !exchange.routed.is_mirrored || !exchange.routed.is_forwarded {
        return;
    }

    add_trace_context_for_copies(exchange);
    let Some(body) = take_body_for_copies(exchange) else {
        return;
    };
    if exchange.request.upgrade {
        return;
    }

    let exchange = &*exchange;
    for route in exchange.routed.decision.routes() {
        let Some(mirror) = &route.then.mirror else { continue };
        if try_start_copy(context, exchange, mirror, &body).is_none() {
            increment(&context.listener.failures.mirrors_dropped);
        }
    }
}

/// Takes the buffered body of a request. Returns `None` if the body is incomplete, is too large or has trailers.
fn take_body_for_copies(exchange: &mut Exchange) -> Option<Vec<u8>> {
    if exchange.request.length == Length::None {
        return Some(Vec::new());
    }
    if !exchange.upload.is_done() || !exchange.upload.trailers().is_empty() {
        return None;
    }

    let body = exchange.upload.take_replay_copy()?;
    (body.len() <= REPLAY_BYTES_MAX).then_some(body)
}

/// Starts to send one copy of a request. Returns `None` if too many copies are in progress or no node is available.
fn try_start_copy(context: &ConnectionContext<'_>, exchange: &Exchange, mirror: &Mirror, body: &[u8]) -> Option<()> {
    let ConnectionContext { worker, listener, .. } = *context;
    let Exchange { request, routed, .. } = exchange;
    let permit = MirrorPermit::try_acquire(worker)?;

    let target = UpstreamTarget::new(&mirror.pool);
    let inputs = PickInputs::from_request(context, exchange, &target);
    let picked = pick_now(worker, &inputs.pick_request(&target), &AttemptedNodes::default()).ok()?;

    let edits = routed.request_edits(listener, request);
    let path = routed.target_for_node(request);
    let message = Subrequest::new(context, request, body, routed.client, &picked, path, edits.as_ref());

    let listener = Arc::clone(listener);
    increment(&listener.counts.mirrors_total);
    spawn_local(async move {
        let worker = &permit.0;
        let sent = send_copy(worker, &picked, &message).await;
        if sent.is_err() {
            increment(&listener.failures.mirrors_failed);
        }
    });
    Some(())
}

/// Sends a copy to a node, and discards the response. If only the connection was at fault, tries once more over a new
/// connection.
async fn send_copy(worker: &Rc<Worker>, picked: &PickedNode, message: &Subrequest) -> Result<(), AttemptError> {
    let mut fresh_only = false;
    loop {
        let until = sys::now() + picked.pool().settings().response_timeout;
        let sent = subrequest::send(worker, picked, message, fresh_only, None, BodyHandling::Nothing, until).await;
        let Err(failure) = sent else { return Ok(()) };

        let is_replayable = true;
        if fresh_only || failure.permitted_retry(&message.request.method, is_replayable) != RetryTarget::SameNode {
            return Err(failure);
        }
        fresh_only = true;
    }
}
