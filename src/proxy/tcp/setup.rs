//! Sets up a TCP connection: applies the routes and their limits, and connects to a node of the pool.

use std::sync::Arc;

use evenkeel_core::model::ConnectionInfo;
use evenkeel_core::peer_trunk::Carrier;
use evenkeel_core::rate_limit::ConcurrencyPermit;
use evenkeel_core::route::RouteDecision;
use evenkeel_core::sys;
use evenkeel_core::view::PickedNode;

use super::cancel_requests::{handle_cancel_request, reject_unless_cancel_request};
use super::pick_inputs::TcpPickInputs;
use super::routing::match_routes;
use super::upstream::{WaitingClient, connect_with_fallback};
use crate::access_log::ExchangeEnd;
use crate::first_bytes::read_ahead;
use crate::listen::OpenListener;
use crate::listener_counters::increment;
use crate::postgres::{self, FirstMessage, ServerConnection, parse_first_message, relay_encryption_requests};
use crate::relay::RelayedBytes;
use crate::request_limits::try_limits;
use crate::settings::TcpSettings;
use crate::stream::{BufferedStream, Stream};
use crate::upstream_target::{RouteAction, UpstreamTarget};
use crate::worker::Worker;

/// The node of a client, and what its routes have counted.
pub(super) struct ConnectedNode {
    pub(super) picked: PickedNode,
    pub(super) stream: BufferedStream<Stream>,
    /// The peer through which the connection leads.
    pub(super) carrier: Option<Arc<Carrier>>,
    /// True if the node has got the first bytes of the client.
    pub(super) has_sent_first_bytes: bool,
    pub(super) decision: RouteDecision,
    /// The connection counts against the limits of the routes until these are dropped.
    pub(super) permits: Vec<ConcurrencyPermit>,
    /// Requests to cancel a query reach the server until this is dropped, even if DNS no longer returns its address.
    pub(super) server: Option<ServerConnection>,
}

/// Applies the routes and their limits to a client, and connects to a node.
///
/// `Err` means that there is nothing to relay, and says how the connection ended. This includes one success,
/// `ExchangeEnd::Whole`: the client only sent a PostgreSQL cancel request, which has been delivered.
pub(super) async fn route_and_connect(
    worker: &Worker,
    listener: &OpenListener,
    settings: &TcpSettings,
    info: &ConnectionInfo,
    WaitingClient {
        stream: client,
        timer,
        withholds,
    }: WaitingClient<'_>,
    relayed: &RelayedBytes<'_>,
) -> Result<ConnectedNode, ExchangeEnd> {
    let ip = info.client.ip();
    let server_name = info.server_name.as_deref().map(str::as_bytes);
    let is_decrypted = matches!(client.io, Stream::Tls(_));
    if worker.is_banned(ip) {
        increment(&listener.counts.connections_refused);
        return Err(ExchangeEnd::Refused);
    }

    // The loop repeats only if the pool is replaced while connecting. The permits are carried over, so that the limits
    // count the connection once. A cancel request is handled after the loop, when its node and permits are released.
    let mut earlier_permits = None;
    let decision_for_cancel = loop {
        let decision = worker.with_view(|view| {
            let rng = &mut worker.rng.borrow_mut();
            match_routes(view, listener, is_decrypted, ip, server_name, &worker.shared.geo, rng)
        });

        let admitted = match earlier_permits.take() {
            Some(permits) => Ok(permits),
            None => try_limits(&worker.shared.limiter, &decision, ip, |_| None, sys::now()),
        };
        let permits = match admitted {
            Ok(permits) => permits,
            Err(rejection) => {
                let end =
                    reject_unless_cancel_request(worker, listener, info, client, timer, &decision, Some(rejection))
                        .await;
                return Err(end);
            }
        };

        let action = find_route_action(worker, listener, &decision).ok_or(ExchangeEnd::NoNode)?;
        let target = match action {
            RouteAction::Forward(target) if fits_decryption(listener, &target, is_decrypted) => target,
            // TCP has no redirects or error responses, so every other action rejects the client.
            _ => {
                return Err(reject_unless_cancel_request(worker, listener, info, client, timer, &decision, None).await);
            }
        };

        let is_postgres = settings.role.is_some() || worker.with_view(|view| target.leads_to_postgres(view));
        let first_message = if is_postgres {
            let timeout = postgres::FIRST_MESSAGE_TIMEOUT;
            read_ahead(client, timer, &worker.buffers, timeout, parse_first_message)
                .await
                .ok()
        } else {
            None
        };
        if let Some(FirstMessage::CancelRequest { .. }) = first_message {
            break decision;
        }

        let inputs = TcpPickInputs::from_client(worker, &target, ip, settings.role, client, timer).await;
        let waiting = WaitingClient {
            stream: client,
            timer,
            withholds,
        };
        let reached = connect_with_fallback(worker, listener, &target, inputs, info, waiting).await;
        let (picked, connection, bytes_sent) = match reached {
            Ok(reached) => reached,
            // The pool may be renamed or removed while the first bytes of the client arrive, together with the
            // routes to it.
            Err(ExchangeEnd::NoNode) if worker.was_pool_replaced(listener, &target.pool) => {
                earlier_permits = Some(permits);
                continue;
            }
            Err(ExchangeEnd::ClientGone) => {
                increment(&listener.failures.clients_gone);
                return Err(ExchangeEnd::ClientGone);
            }
            Err(end) => return Err(end),
        };
        if bytes_sent > 0 {
            client.input.consume(bytes_sent);
            relayed.count_from_client(&picked.node().live, bytes_sent as u64);
        }

        let server = if is_postgres {
            ServerConnection::open(picked.node(), connection.setup.address)
        } else {
            None
        };
        let mut stream = BufferedStream::new(connection.stream);
        if first_message == Some(FirstMessage::EncryptionRequest) {
            let live = &picked.node().live;
            let count_up = |bytes| relayed.count_from_client(live, bytes);
            let count_down = |bytes| relayed.count_to_client(live, bytes);
            // If the server refuses encryption, the client may continue with a cancel request in plain text.
            let next_message =
                relay_encryption_requests(client, &mut stream, timer, &worker.buffers, &count_up, &count_down).await;
            if let Some(FirstMessage::CancelRequest { .. }) = next_message {
                break decision;
            }
        }

        return Ok(ConnectedNode {
            picked,
            stream,
            carrier: connection.setup.carrier,
            has_sent_first_bytes: bytes_sent > 0,
            decision,
            permits,
            server,
        });
    };

    let request = client.input.filled();
    Err(handle_cancel_request(worker, listener, settings, info, &decision_for_cancel, request).await)
}

/// Returns what the matched routes do with a connection; `None`: they forward it to a node that no longer exists.
fn find_route_action<'r>(
    worker: &Worker,
    listener: &'r OpenListener,
    decision: &'r RouteDecision,
) -> Option<RouteAction<'r>> {
    let final_action = decision.end.as_ref().and_then(|entry| entry.route.then.end.as_ref());
    worker.with_view(|view| RouteAction::from_route_end(final_action, listener.current_pool_name(view), view))
}

/// Returns true if the connection is encrypted or decrypted as `target` expects. The routes may have changed since the
/// peer decided whether to decrypt it.
fn fits_decryption(listener: &OpenListener, target: &UpstreamTarget<'_>, is_decrypted: bool) -> bool {
    let needs_decryption = !target.is_passthrough;
    listener.settings().tls.is_none() || is_decrypted == needs_decryption
}
