//! Logs the errors with which this peer itself responds. Each worker logs each reason at a limited rate.

use evenkeel_core::sys;

use super::client_connection::ConnectionContext;
use super::failed_at::FailedAt;
use super::status_reply::StatusReply;

/// Logs a reply of this peer if it reports a failure.
pub(super) fn log_failure(context: &ConnectionContext<'_>, reply: StatusReply, failed_at: Option<&FailedAt>) {
    if !reply.is_failure() {
        return;
    }
    let StatusReply { status, reason, .. } = reply;
    let due = context.worker.requests_failed.borrow_mut().entry(reason).or_default().count_and_take_if_due(sys::now());
    if let Some(times) = due {
        tracing::warn!(
            listener = %context.listener.settings().name,
            pool = failed_at.map(|at| tracing::field::display(&at.pool)),
            node = failed_at.and_then(|at| at.node.as_ref()).map(tracing::field::display),
            error = failed_at.and_then(|at| at.error.as_ref()).map(tracing::field::display),
            times,
            "A request failed with {status}: {reason}. See docs/manual/messages.md."
        );
    }
}
