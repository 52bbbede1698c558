//! Connects to a node for a TCP connection, or to another one if that fails.

use super::pick_inputs::TcpPickInputs;
use super::routing::client_region;
use crate::attempts::{Attempts, RetryDecision};
use crate::connect::{ConnectError, UpstreamTls, connect, connect_or_fail_early, report_connect_failure};
use crate::http::retry::AttemptError;
use crate::listen::OpenListener;
use crate::listener_counters::increment;
use crate::model::{ConnectionInfo, PoolName};
use crate::pick::pick_or_wait;
use crate::sys;
use crate::upstream_pool::NodeConnection;
use crate::upstream_target::UpstreamTarget;
use crate::view::{PickRequest, PickedNode};
use crate::worker::Worker;

/// Connects a TCP client to a node of its pool or, if that fails, of the fallback pool. Returns `None` if every attempt
/// fails. Nothing was sent, so each attempt may use another node.
pub(super) async fn connect_with_fallback(
    worker: &Worker,
    listener: &OpenListener,
    target: &UpstreamTarget<'_>,
    inputs: TcpPickInputs,
    info: &ConnectionInfo,
) -> Option<(PickedNode, NodeConnection)> {
    let region = worker.with_view(|view| client_region(view, &worker.shared.geo, inputs.client));
    let ask = |pool: &PoolName| worker.with_view(|view| inputs.pick_context(pool, view));
    let role = inputs.role;
    let pick_request = PickRequest { role, ..target.pick_request(ask(&target.pool), region.as_ref()) };
    if let Some(reached) = connect_to_pool(worker, listener, &pick_request, (info, target.is_passthrough)).await {
        return Some(reached);
    }
    if worker.was_pool_replaced(listener, &target.pool) {
        return None;
    }
    // The statuses of the fallback do not matter, because there was no response.
    let fallback = target.fallback?;
    let pick_request = PickRequest {
        role,
        client_region: region.as_ref(),
        ..PickRequest::one_of(&fallback.pool, ask(&fallback.pool))
    };
    connect_to_pool(worker, listener, &pick_request, (info, target.is_passthrough)).await
}

/// Opens a connection to a node of one pool, with as many attempts as the pool permits.
async fn connect_to_pool(
    worker: &Worker,
    listener: &OpenListener,
    pick_request: &PickRequest<'_>,
    (info, is_passthrough): (&ConnectionInfo, bool),
) -> Option<(PickedNode, NodeConnection)> {
    let mut attempts = Attempts::default();
    let mut picked = pick_or_wait(worker, listener, pick_request, attempts.nodes(), || false).await.ok()?;
    loop {
        picked.begin_relay();
        let error =
            match connect_to_node(worker, listener, &picked, (pick_request, &attempts), (info, is_passthrough)).await {
                Ok(connection) => return Some((picked, connection)),
                Err(error) => error,
            };
        let failure = AttemptError::from(&error);
        if !attempts.record_failure_and_check_retry(&picked, failure, pick_request, sys::now()) {
            return None;
        }
        // Other requests may need the slot while this connection waits for another one.
        drop(picked);
        picked = pick_or_wait(worker, listener, pick_request, attempts.nodes(), || false).await.ok()?;
        if attempts.decide_and_count_retry(&picked, failure, pick_request, sys::now()) == RetryDecision::No {
            return None;
        }
    }
}

/// Opens a connection to a picked node, and reports a failure. `alternatives`: see [`connect_or_fail_early`].
pub(crate) async fn connect_to_node(
    worker: &Worker,
    listener: &OpenListener,
    picked: &PickedNode,
    alternatives @ (pick_request, _): (&PickRequest<'_>, &Attempts),
    (info, is_passthrough): (&ConnectionInfo, bool),
) -> Result<NodeConnection, ConnectError> {
    let (node, pool) = (picked.node(), &picked.pool().pool);
    increment(&node.live.counts.connections);
    let tls =
        if is_passthrough { Ok(None) } else { UpstreamTls::for_relay(worker, pool, &node.node, pick_request.role) };
    let header = pool.proxy_protocol.map(|version| version.header(Some(info)));
    let connected = match tls {
        Ok(tls) => {
            let connecting = connect(node, pool.connect_timeout, (tls.as_ref(), header.as_deref()), &worker.scratch);
            connect_or_fail_early(worker, picked, false, alternatives, connecting).await
        }
        Err(error) => Err(error),
    };
    let error = match connected {
        Ok(connection) => return Ok(connection),
        // The check of a silent node sends an HTTP request, which other servers may ignore. The health check of the
        // pool decides instead.
        Err(ConnectError::Late(after)) => ConnectError::Timeout(after),
        Err(error) => error,
    };
    report_connect_failure(worker, listener, picked, &error);
    Err(error)
}
