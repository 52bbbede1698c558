//! Connects to a node for a TCP connection, or to another one if that fails.

use std::pin::{Pin, pin};

use evenkeel_core::model::{ConnectionInfo, PoolName};
use evenkeel_core::peer_trunk::{CarriedStream, Carrier, CarryError};
use evenkeel_core::sys;
use evenkeel_core::view::{PickRequest, PickedNode};

use super::pick_inputs::TcpPickInputs;
use super::routing::client_region;
use crate::access_log::ExchangeEnd;
use crate::attempts::{Attempts, RetryDecision};
use crate::carried::send_until_connected;
use crate::client_disconnect::run_until_disconnect;
use crate::connect::{
    ConnectError, UpstreamTls, begin_connection, confirm, connect_or_fail_early, report_connect_failure,
};
use crate::deadline_timer::DeadlineTimer;
use crate::http::retry::AttemptError;
use crate::listen::OpenListener;
use crate::listener_counters::increment;
use crate::pick::pick_or_wait;
use crate::stream::{BufferedStream, Stream};
use crate::trunk_watch::{TrunkWatch, avoid_carrier_if_unreachable};
use crate::upstream_pool::NodeConnection;
use crate::upstream_target::UpstreamTarget;
use crate::worker::Worker;

/// A TCP client that waits for its node.
pub(super) struct WaitingClient<'c> {
    pub(super) stream: &'c mut BufferedStream<Stream>,
    pub(super) timer: &'c mut DeadlineTimer,
    /// Returns true for first bytes that the node must not get yet.
    pub(super) withholds: &'c dyn Fn(&[u8]) -> bool,
}

impl WaitingClient<'_> {
    async fn wait_for<T>(
        &mut self,
        worker: &Worker,
        work: Pin<&mut impl Future<Output = T>>,
    ) -> Result<T, ExchangeEnd> {
        run_until_disconnect(self.stream, self.timer, &worker.buffers, work)
            .await
            .ok_or(ExchangeEnd::ClientGone)
    }
}

/// A node with the connection to it, and the number of bytes in the input buffer of the client that it has got.
type ReachedNode = (PickedNode, NodeConnection, usize);

/// The way in which a connection to a node is opened.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum ConnectMode {
    /// It has reached the node when it is returned.
    Confirmed,
    /// A peer in between may still refuse it.
    Unconfirmed,
    /// The same, and it has no TLS of its own.
    Passthrough,
}

/// Connects a TCP client to a node of its pool or, if that fails, of the fallback pool. Each attempt may use another
/// node, as long as no node can have received anything. Returns `ExchangeEnd::NoNode` if every attempt fails.
pub(super) async fn connect_with_fallback(
    worker: &Worker,
    listener: &OpenListener,
    target: &UpstreamTarget<'_>,
    inputs: TcpPickInputs,
    info: &ConnectionInfo,
    client: &mut WaitingClient<'_>,
) -> Result<ReachedNode, ExchangeEnd> {
    let region = worker.with_view(|view| client_region(view, &worker.shared.geo, inputs.client));
    let pick_context = |pool: &PoolName| worker.with_view(|view| inputs.pick_context(pool, view));
    let role = inputs.role;
    let mode = if target.is_passthrough {
        ConnectMode::Passthrough
    } else {
        ConnectMode::Unconfirmed
    };

    let pick_request = PickRequest {
        role,
        ..target.pick_request(pick_context(&target.pool), region.as_ref())
    };
    let attempts = Attempts::for_relay().with_fallback(target.fallback.map(|fallback| fallback.pool.clone()));
    match connect_to_pool(worker, listener, &pick_request, attempts, info, mode, client).await {
        Err(ExchangeEnd::NoNode) => {}
        reached => return reached,
    }
    if worker.was_pool_replaced(listener, &target.pool) {
        // The caller matches the routes again, which may lead to the new pool.
        return Err(ExchangeEnd::NoNode);
    }

    // The HTTP statuses that trigger a fallback do not apply to TCP.
    let fallback = target.fallback.ok_or(ExchangeEnd::NoNode)?;
    let pick_request = PickRequest {
        role,
        client_region: region.as_ref(),
        ..PickRequest::one_of(&fallback.pool, pick_context(&fallback.pool))
    };
    connect_to_pool(
        worker,
        listener,
        &pick_request,
        Attempts::for_relay(),
        info,
        mode,
        client,
    )
    .await
}

/// Opens a connection to a node of one pool, with as many attempts as the pool permits.
async fn connect_to_pool(
    worker: &Worker,
    listener: &OpenListener,
    pick_request: &PickRequest<'_>,
    mut attempts: Attempts,
    info: &ConnectionInfo,
    mode: ConnectMode,
    client: &mut WaitingClient<'_>,
) -> Result<ReachedNode, ExchangeEnd> {
    let mut last_failure = None;

    loop {
        let is_browser = || false;
        let picking = pick_or_wait(worker, listener, pick_request, attempts.nodes(), is_browser);
        let mut picked = client
            .wait_for(worker, pin!(picking))
            .await?
            .map_err(|_| ExchangeEnd::NoNode)?;
        if let Some(failure) = last_failure {
            let retry = attempts.decide_and_count_retry(&picked, failure, pick_request, sys::now());
            if retry == RetryDecision::No {
                return Err(ExchangeEnd::NoNode);
            }
        }

        picked.begin_relay();
        let connecting = connect_to_node(worker, listener, &picked, pick_request, &attempts, info, mode);
        let connected = client.wait_for(worker, pin!(connecting)).await?;
        let error = match connected {
            Ok(mut connection) => {
                // A direct connection is ready. A peer in between may still fail to reach the node.
                let Some(carrier) = &connection.setup.carrier else {
                    return Ok((picked, connection, 0));
                };
                // With TLS, the handshake has reached the node already.
                let Stream::Carried(stream) = &mut connection.stream else {
                    return Ok((picked, connection, 0));
                };

                let has_other_way = || attempts.has_other_way(worker, &picked, pick_request);
                match wait_for_carrier(worker, listener, &picked, client, stream, carrier, &has_other_way).await {
                    CarrierOutcome::Connected { bytes_sent } => return Ok((picked, connection, bytes_sent)),
                    CarrierOutcome::Ended(end) => return Err(end),
                    CarrierOutcome::NotConnected(error) => error,
                }
            }
            Err(error) => error,
        };

        // Losing a trunk (the connection to the peer in between) does not count as an attempt if another trunk leads to
        // the node. Lost and silent trunks get no new connections, so this does not repeat at once.
        let is_trunk_lost = matches!(error, ConnectError::Trunk(CarryError::Lost));
        let has_other_trunk = is_trunk_lost && picked.node().live.best_trunk().is_some();
        if has_other_trunk || attempts.claim_other_carrier(worker, &picked, pick_request) {
            last_failure = None;
            continue;
        }

        let failure = AttemptError::from(&error);
        last_failure = Some(failure);
        let may_retry = attempts.record_failure_and_check_retry(&picked, failure, pick_request, sys::now());
        if !may_retry {
            return Err(ExchangeEnd::NoNode);
        }
    }
}

/// The result of connecting to a node through another peer, the carrier.
enum CarrierOutcome {
    /// The node is connected, and was sent this many bytes of the client's input buffer.
    Connected { bytes_sent: usize },
    /// The node has received nothing, so another attempt may follow.
    NotConnected(ConnectError),
    /// The connection of the client ends without another attempt.
    Ended(ExchangeEnd),
}

/// Sends the first bytes of the client ahead until the carrier has connected to the node. Reports a connect error.
async fn wait_for_carrier(
    worker: &Worker,
    listener: &OpenListener,
    picked: &PickedNode,
    client: &mut WaitingClient<'_>,
    stream: &mut Box<dyn CarriedStream>,
    carrier: &Carrier,
    has_other_way: &dyn Fn() -> bool,
) -> CarrierOutcome {
    let watch = TrunkWatch::new(carrier, sys::now());
    let sending = send_until_connected(
        client.stream,
        stream,
        &worker.buffers,
        client.withholds,
        watch,
        has_other_way,
    );
    let Some((confirmation, bytes_sent)) = sending.await else {
        return CarrierOutcome::Ended(ExchangeEnd::ClientGone);
    };

    match confirmation {
        Ok(()) => CarrierOutcome::Connected { bytes_sent },
        // The node may have received these bytes, so they must not be sent to another node.
        Err(CarryError::Lost) if bytes_sent > 0 => CarrierOutcome::Ended(ExchangeEnd::Broken),
        Err(carry_error) => {
            avoid_carrier_if_unreachable(&picked.node().live, carrier);
            let error = ConnectError::from_carrier(carry_error, picked.pool().settings().connect_timeout);
            report_connect_failure(worker, listener, picked, &error);
            CarrierOutcome::NotConnected(error)
        }
    }
}

/// Opens a connection to a picked node, and reports a failure. With `pick_request` and `attempts`,
/// [`connect_or_fail_early`] finds out whether another node could take the connection.
pub(crate) async fn connect_to_node(
    worker: &Worker,
    listener: &OpenListener,
    picked: &PickedNode,
    pick_request: &PickRequest<'_>,
    attempts: &Attempts,
    info: &ConnectionInfo,
    mode: ConnectMode,
) -> Result<NodeConnection, ConnectError> {
    let node = picked.node();
    let pool = picked.pool().settings();
    increment(&node.live.counts.connections);

    let report = |error: &ConnectError| report_connect_failure(worker, listener, picked, error);
    let tls = if mode == ConnectMode::Passthrough {
        None
    } else {
        UpstreamTls::for_relay(worker, pool, node.settings(), pick_request.role).inspect_err(report)?
    };
    let header = pool.proxy_protocol.map(|version| version.header(Some(info)));

    let connected = {
        let connecting = pin!(async {
            let limit = pool.connect_timeout;
            let connection = begin_connection(node, limit, tls.as_ref(), header.as_deref(), &worker.scratch).await?;
            if mode == ConnectMode::Confirmed {
                confirm(node, connection, limit).await
            } else {
                Ok(connection)
            }
        });
        let is_replayable = false;
        connect_or_fail_early(worker, picked, is_replayable, pick_request, attempts, connecting).await
    };

    let error = match connected {
        Ok(connection) => return Ok(connection),
        // Reporting `Late` would have the node probed with an HTTP request, which a TCP server may ignore. Reporting
        // `Timeout` leaves the verdict to the health check of the pool.
        Err(ConnectError::Late(after)) => ConnectError::Timeout(after),
        Err(error) => error,
    };
    report(&error);
    Err(error)
}
