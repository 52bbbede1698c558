//! Sends copies of single requests to a node that hangs, to find out when it responds again. Its health check cannot
//! show that, because it succeeds all the time. The client gets the response of another node and does not wait for the
//! copy.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use evenkeel_core::sys;
use evenkeel_core::view::{PickRequest, PickedNode};
use tokio::task::spawn_local;

use super::client_connection::ConnectionContext;
use super::exchange::Exchange;
use super::message::{Length, Method};
use super::subrequest::{self, BodyHandling, Subrequest};

/// Maximum time until the node responds to the copy. It may have to work on other requests first.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Sends a copy of a request to a hanging node, if one is due for it. Only requests that change nothing are copied.
/// `picked`: the node that gets the request itself.
pub(super) fn probe_hanging_node(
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
    let now = sys::now();
    let Some(hanging) = picked.pick_hanging_node(pick_request, now) else { return };
    let edits = routed.request_edits(listener, request);
    let message = Subrequest::new(
        context,
        (request, &[], routed.client),
        &hanging,
        (routed.target_for_node(request), edits.as_ref()),
    );
    let (worker, other) = (Rc::clone(worker), Arc::clone(&picked.node().live));
    spawn_local(async move {
        // The head of the response is sufficient. It ends the hang.
        let response_limits = (BodyHandling::Unread, now + PROBE_TIMEOUT);
        let response = subrequest::send(&worker, &hanging, &message, true, None, response_limits).await;
        // If the other node responds to no new request either, all of them may take long. Its time is in whole
        // milliseconds, rounded down.
        let is_new = |latest| now.saturating_duration_since(latest) < Duration::from_millis(1);
        if response.is_err() && other.latest_answered_request().is_some_and(is_new) {
            hanging.node().live.record_failed_probe(sys::now());
        }
    });
}
