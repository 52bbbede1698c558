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
use crate::request_limits::{UncountedRejection, try_limits};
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
    mut client: WaitingClient<'_>,
    relayed: &RelayedBytes<'_>,
) -> Result<ConnectedNode, ExchangeEnd> {
    let ip = info.client.ip();
    let is_decrypted = matches!(client.stream.io, Stream::Tls(_));
    if worker.is_banned(ip) {
        increment(&listener.counts.connections_refused);
        return Err(ExchangeEnd::Refused);
    }

    // The loop repeats only if the pool is replaced while connecting. The permits are carried over, so that the limits
    // count the connection once. A cancel request is handled after the loop, when its node and permits are released.
    let mut earlier_permits = None;
    let decision_for_cancel = 'until_cancel: loop {
        let decision = match_current_routes(worker, listener, info, is_decrypted);
        let admitted = match earlier_permits.take() {
            Some(permits) => Ok(permits),
            None => try_limits(&worker.shared.limiter, &decision, ip, |_| None, sys::now()),
        };
        let permits = match admitted {
            Ok(permits) => permits,
            Err(rejection) => {
                return Err(turn_away(worker, listener, info, &mut client, &decision, Some(rejection)).await);
            }
        };

        let action = find_route_action(worker, listener, &decision).ok_or(ExchangeEnd::NoNode)?;
        let target = match action {
            RouteAction::Forward(target) if fits_decryption(listener, &target, is_decrypted) => target,
            // TCP has no redirects or error responses, so every other action rejects the client.
            _ => return Err(turn_away(worker, listener, info, &mut client, &decision, None).await),
        };

        let is_postgres = settings.role.is_some() || worker.with_view(|view| target.leads_to_postgres(view));
        let first_message = if is_postgres {
            read_postgres_message(worker, &mut client).await
        } else {
            None
        };
        if let Some(FirstMessage::CancelRequest { .. }) = first_message {
            break 'until_cancel decision;
        }

        let inputs = TcpPickInputs::from_client(worker, &target, ip, settings.role, client.stream, client.timer).await;
        let reached = connect_with_fallback(worker, listener, &target, inputs, info, &mut client).await;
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
            client.stream.input.consume(bytes_sent);
            relayed.count_from_client(&picked.node().live, bytes_sent as u64);
        }

        let server = if is_postgres {
            ServerConnection::open(picked.node(), connection.setup.address)
        } else {
            None
        };
        let mut stream = BufferedStream::new(connection.stream);
        if first_message == Some(FirstMessage::EncryptionRequest) {
            // If the server refuses encryption, the client may continue with a cancel request in plain text.
            let next_message = negotiate_encryption(worker, &mut client, &mut stream, &picked, relayed).await;
            if let Some(FirstMessage::CancelRequest { .. }) = next_message {
                break 'until_cancel decision;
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

    let request = client.stream.input.filled();
    Err(handle_cancel_request(worker, listener, settings, info, &decision_for_cancel, request).await)
}

/// Returns the routes of the current view that apply to a connection.
fn match_current_routes(
    worker: &Worker,
    listener: &OpenListener,
    info: &ConnectionInfo,
    is_decrypted: bool,
) -> RouteDecision {
    let ip = info.client.ip();
    let server_name = info.server_name.as_deref().map(str::as_bytes);
    worker.with_view(|view| {
        let rng = &mut worker.rng.borrow_mut();
        match_routes(view, listener, is_decrypted, ip, server_name, &worker.shared.geo, rng)
    })
}

/// Ends the connection of a client that its routes or their limits do not admit. See [`reject_unless_cancel_request`].
async fn turn_away(
    worker: &Worker,
    listener: &OpenListener,
    info: &ConnectionInfo,
    client: &mut WaitingClient<'_>,
    decision: &RouteDecision,
    rejection: Option<UncountedRejection<'_>>,
) -> ExchangeEnd {
    reject_unless_cancel_request(worker, listener, info, client.stream, client.timer, decision, rejection).await
}

/// Waits for the first message of a PostgreSQL client, and leaves it in the input buffer. Returns `None` if no complete
/// message arrives in time.
async fn read_postgres_message(worker: &Worker, client: &mut WaitingClient<'_>) -> Option<FirstMessage> {
    let WaitingClient { stream, timer, .. } = client;
    let timeout = postgres::FIRST_MESSAGE_TIMEOUT;
    read_ahead(stream, timer, &worker.buffers, timeout, parse_first_message)
        .await
        .ok()
}

/// Relays the encryption requests of a PostgreSQL client. Returns the client's next message if the server refuses.
async fn negotiate_encryption(
    worker: &Worker,
    client: &mut WaitingClient<'_>,
    server: &mut BufferedStream<Stream>,
    picked: &PickedNode,
    relayed: &RelayedBytes<'_>,
) -> Option<FirstMessage> {
    let WaitingClient { stream, timer, .. } = client;
    let live = &picked.node().live;
    let count_up = |bytes| relayed.count_from_client(live, bytes);
    let count_down = |bytes| relayed.count_to_client(live, bytes);
    relay_encryption_requests(stream, server, timer, &worker.buffers, &count_up, &count_down).await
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
