//! TCP connections: relays the bytes between a client and a node until both have ended.
//!
//! `setup.rs` finds the node: it applies the routes (`routing.rs`) and their limits, and `upstream.rs` connects to a
//! node of the pool, or to another one if that fails. `access_log_record.rs` records the connection in the access log.

pub(crate) mod access_log_record;
mod cancel_requests;
pub(crate) mod pick_inputs;
pub(crate) mod routing;
mod setup;
pub(crate) mod upstream;

use evenkeel_core::balance::NodeActivity;
use evenkeel_core::sys;

use self::access_log_record::ConnectionLogGuard;
use self::cancel_requests::handle_cancel_request;
use self::setup::{ConnectedNode, route_and_connect};
use self::upstream::WaitingClient;
use super::access_log::ExchangeEnd;
use super::buffer::BufferPool;
use super::deadline_timer::DeadlineTimer;
use super::drains::count_closed_by_drain;
use super::first_bytes::Arrival;
use super::listen::OpenListener;
use super::listener_counters::increment;
use super::postgres::{FirstMessage, parse_first_message, relay_encryption_requests};
use super::relay::{RelayEnd, RelayLimits, RelayedBytes, relay};
use super::settings::TcpSettings;
use super::stream::{AbortOnClose, BufferedStream, Stream};
use super::worker::Worker;

/// Serves one TCP connection of a client from start to end.
pub(crate) async fn serve(
    worker: &Worker,
    listener: &OpenListener,
    settings: &TcpSettings,
    Arrival {
        mut client,
        info,
        forbidden,
    }: Arrival,
) {
    let began = sys::now();
    let mut log_guard = ConnectionLogGuard::new(worker, listener, &client.io, info.client, began);
    let mut timer = DeadlineTimer::new(began + settings.idle_timeout);
    let relayed = RelayedBytes::new(listener);

    // Some first bytes must not go straight to the node: PostgreSQL messages that may lead to a cancel request, which
    // every server needs, and bytes that may begin a forbidden ClientHello or PROXY header.
    let withholds = |bytes: &[u8]| concerns_every_server(bytes) || forbidden.may_begin_with(bytes);
    let waiting = WaitingClient {
        stream: &mut client,
        timer: &mut timer,
        withholds: &withholds,
    };
    // Boxed, so that the connection does not need this memory for the rest of its life.
    let setup_result = Box::pin(route_and_connect(worker, listener, settings, &info, waiting, &relayed)).await;
    let ConnectedNode {
        picked,
        stream: mut node_stream,
        carrier,
        has_sent_first_bytes,
        decision,
        permits,
        server,
    } = match setup_result {
        Ok(connected) => connected,
        Err(end) => {
            log_guard.record_end(&relayed, end);
            close_unrelayed(&mut client, end);
            return;
        }
    };

    timer.set_deadline(sys::now() + settings.idle_timeout);
    log_guard.record_node(&picked, carrier.as_deref());
    let node = picked.node();
    picked.count_request();

    let count_up = |bytes| relayed.count_from_client(&node.live, bytes);
    let count_down = |bytes| relayed.count_to_client(&node.live, bytes);
    let closing_reason = || worker.take_closing_reason(&node.live, settings.role);
    let limits = RelayLimits {
        idle: settings.idle_timeout,
        closing_reason: &closing_reason,
        first_bytes_check: None,
    };
    let limits_with_first_bytes_check = RelayLimits {
        first_bytes_check: (!has_sent_first_bytes).then_some(&withholds),
        ..limits
    };
    let mut tcp_relay = TcpRelay {
        client: &mut client,
        node: &mut node_stream,
        timer: &mut timer,
        buffers: &worker.buffers,
        count_from_client: &count_up,
        count_to_client: &count_down,
    };
    let mut ended = tcp_relay.run(limits_with_first_bytes_check).await;

    // Withheld bytes are still in the client's input buffer. They are forbidden, or a cancel request, or harmless.
    if matches!(ended, RelayEnd::Withheld) {
        let is_rejected = forbidden
            .reject(worker, listener, info.client, tcp_relay.client, tcp_relay.timer)
            .await;
        if is_rejected {
            log_guard.record_end(&relayed, ExchangeEnd::Refused);
            close_unrelayed(&mut client, ExchangeEnd::Refused);
            return;
        }

        let first_message = tcp_relay.negotiate_postgres_encryption().await;
        if let Some(FirstMessage::CancelRequest { .. }) = first_message {
            // A cancel request opens its own connections, and needs neither a slot nor permits.
            drop((picked, node_stream, permits, server));
            let end = handle_cancel_request(worker, listener, settings, &info, &decision, client.input.filled()).await;
            log_guard.record_end(&relayed, end);
            close_unrelayed(&mut client, end);
            return;
        }

        // The bytes were harmless, so the relay continues without the check.
        ended = tcp_relay.run(limits).await;
    }

    log_guard.record_end(&relayed, ended.into());
    count_relay_end(listener, Some(&node.live), ended);
}

/// The two sides of a TCP connection, with what is needed to move bytes between them.
struct TcpRelay<'a> {
    client: &'a mut BufferedStream<Stream>,
    node: &'a mut BufferedStream<Stream>,
    timer: &'a mut DeadlineTimer,
    buffers: &'a BufferPool,
    count_from_client: &'a dyn Fn(u64),
    count_to_client: &'a dyn Fn(u64),
}

impl TcpRelay<'_> {
    /// Relays bytes until both sides have ended, one of them fails, or a limit applies.
    fn run(&mut self, limits: RelayLimits<'_>) -> impl Future<Output = RelayEnd> {
        relay(
            self.client,
            self.node,
            self.timer,
            limits,
            self.buffers,
            self.count_from_client,
            self.count_to_client,
        )
    }

    /// Relays the PostgreSQL encryption requests with which the client begins, if any. Returns the message that is then
    /// in the client's input buffer, or `None` if there is no readable message.
    async fn negotiate_postgres_encryption(&mut self) -> Option<FirstMessage> {
        let first_message = parse_first_message(self.client.input.filled());
        if first_message != Some(FirstMessage::EncryptionRequest) {
            return first_message;
        }
        relay_encryption_requests(
            self.client,
            self.node,
            self.timer,
            self.buffers,
            self.count_from_client,
            self.count_to_client,
        )
        .await
    }
}

/// Counts a relay that the peer has ended, with its node if it has one.
pub(crate) fn count_relay_end(listener: &OpenListener, node: Option<&NodeActivity>, ended: RelayEnd) {
    match ended {
        RelayEnd::Idle => increment(&listener.failures.timeouts_tcp_idle),
        RelayEnd::Drained => {
            if let Some(node) = node {
                count_closed_by_drain(listener, node);
            }
        }
        RelayEnd::Demoted => increment(&listener.failures.demotions_cut),
        RelayEnd::Behind => increment(&listener.failures.lags_cut),
        RelayEnd::Moved => increment(&listener.failures.connections_moved),
        RelayEnd::Closed | RelayEnd::Broken | RelayEnd::Revoked | RelayEnd::Withheld => {}
    }
}

/// Closes the connection of a client that was not relayed to its end.
fn close_unrelayed(client: &mut BufferedStream<Stream>, end: ExchangeEnd) {
    if end == ExchangeEnd::Whole {
        // After a reset the client would assume that its query goes on.
        client.io.send_close_notify();
    } else {
        // The reset tells the client that its connection was not served.
        client.io.abort_on_close();
    }
}

/// Returns true if the first bytes of a client are a PostgreSQL message that every server has to get, or one that may
/// precede such a message. Unless the nodes are known to be PostgreSQL servers, the peer does not wait for these bytes,
/// because in another protocol the node may send first.
fn concerns_every_server(bytes: &[u8]) -> bool {
    matches!(
        parse_first_message(bytes),
        Some(FirstMessage::CancelRequest { .. } | FirstMessage::EncryptionRequest)
    )
}
