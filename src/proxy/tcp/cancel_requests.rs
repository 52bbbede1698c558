//! Serves PostgreSQL clients that only want to cancel the query of another connection. Every server to which that
//! connection may have gone gets the request. Limits of routes do not count it, and do not reject it.

use evenkeel_core::model::ConnectionInfo;
use evenkeel_core::route::RouteDecision;

use super::routing::find_possible_pools;
use crate::access_log::ExchangeEnd;
use crate::deadline_timer::DeadlineTimer;
use crate::listen::OpenListener;
use crate::listener_counters::increment;
use crate::postgres::{self, FirstMessage, cancel_query, parse_first_message};
use crate::request_limits::{UncountedRejection, refund_rate_limits};
use crate::settings::TcpSettings;
use crate::stream::{BufferedStream, Stream};
use crate::worker::Worker;

/// Rejects a client that its routes or their limits do not admit, unless it sends a PostgreSQL cancel request. Such a
/// request is forwarded, and does not count against rate limits. Returns how the connection ended.
pub(super) async fn reject_unless_cancel_request(
    worker: &Worker,
    listener: &OpenListener,
    info: &ConnectionInfo,
    client: &mut BufferedStream<Stream>,
    timer: &mut DeadlineTimer,
    decision: &RouteDecision,
    rejection: Option<UncountedRejection<'_>>,
) -> ExchangeEnd {
    let ip = info.client.ip();
    let pools = worker.with_view(|view| find_possible_pools(view, listener, ip, &worker.shared.geo));
    let cancel_request_length = if pools.is_empty() {
        None
    } else {
        postgres::refuse_encryption_and_read_cancel_request(client, timer, &worker.buffers).await
    };
    if let Some(length) = cancel_request_length {
        refund_rate_limits(&worker.shared.limiter, decision, ip, rejection.as_ref());
        let request = &client.input.filled()[..length];
        return cancel_query(worker, listener, &pools, info, listener.settings().role(), request).await;
    }

    if let Some(rejection) = rejection {
        rejection.count();
    }
    increment(&listener.counts.connections_refused);
    ExchangeEnd::Refused
}

/// Cancels a query for a client that was routed like a new session. `received` begins with its cancel request.
pub(super) async fn handle_cancel_request(
    worker: &Worker,
    listener: &OpenListener,
    settings: &TcpSettings,
    info: &ConnectionInfo,
    decision: &RouteDecision,
    received: &[u8],
) -> ExchangeEnd {
    let ip = info.client.ip();
    let Some(FirstMessage::CancelRequest { length }) = parse_first_message(received) else {
        return ExchangeEnd::Refused;
    };

    refund_rate_limits(&worker.shared.limiter, decision, ip, None);
    let pools = worker.with_view(|view| find_possible_pools(view, listener, ip, &worker.shared.geo));
    cancel_query(worker, listener, &pools, info, settings.role, &received[..length]).await
}
