//! Relays bytes between a client and a node after a change of protocol, for example to WebSocket.

use std::pin::pin;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use evenkeel_core::view::PickedNode;

use super::access_log_record::{AccessLogGuard, record_request};
use super::client_connection::{ClientConnection, ConnectionContext};
use crate::drains::count_closed_by_drain;
use crate::listener_counters::increment;
use crate::login_grant::run_while_granted;
use crate::relay::{RelayEnd, RelayLimits, RelayedBytes, relay};
use crate::stream::{BufferedStream, Stream};

/// Counts an upgraded connection while it is open.
struct UpgradeGuard<'a>(&'a AtomicU64);

impl<'a> UpgradeGuard<'a> {
    fn new(open: &'a AtomicU64) -> Self {
        open.fetch_add(1, Relaxed);
        Self(open)
    }
}

impl Drop for UpgradeGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

/// Relays bytes after a change of protocol, until the connection ends.
pub(super) async fn relay_tunnel(
    mut connection: ClientConnection<'_>,
    mut node: BufferedStream<Stream>,
    mut picked: PickedNode,
) {
    picked.begin_relay();
    let ConnectionContext {
        worker,
        listener,
        settings,
        ..
    } = connection.context;
    increment(&listener.counts.upgrades_total);
    let _open = UpgradeGuard::new(&listener.counts.upgrades_open);

    let relayed = RelayedBytes::new(listener);
    let count_up = |bytes| relayed.count_from_client(&picked.node().live, bytes);
    let count_down = |bytes| relayed.count_to_client(&picked.node().live, bytes);
    let closing_reason = || worker.take_closing_reason(&picked.node().live, None);
    let limits = RelayLimits {
        idle: settings.tunnel_idle_timeout,
        closing_reason: &closing_reason,
        first_bytes_check: None,
    };

    let guard = AccessLogGuard::new(&mut connection);
    let ClientConnection {
        client,
        timer,
        exchange,
        ..
    } = &mut *guard.0;
    let ended = {
        let relaying = pin!(relay(
            client,
            &mut node,
            timer,
            limits,
            &worker.buffers,
            &count_up,
            &count_down
        ));
        let ended = run_while_granted(worker, listener, &exchange.routed.grants, relaying).await;
        ended.unwrap_or(RelayEnd::Revoked)
    };

    match ended {
        RelayEnd::Idle => increment(&listener.failures.timeouts_tunnel_idle),
        RelayEnd::Drained => count_closed_by_drain(listener, &picked.node().live),
        RelayEnd::Moved => increment(&listener.failures.connections_moved),
        // The last three only occur on listeners with a role, which do not use HTTP.
        RelayEnd::Closed
        | RelayEnd::Broken
        | RelayEnd::Revoked
        | RelayEnd::Demoted
        | RelayEnd::Behind
        | RelayEnd::Withheld => {}
    }

    let ClientConnection { context, exchange, .. } = &mut *guard.0;
    exchange.record(|note| {
        note.bytes_in = relayed.bytes_from_client();
        note.bytes_out = relayed.bytes_to_client();
        note.end = ended.into();
    });
    record_request(context, exchange);
}
