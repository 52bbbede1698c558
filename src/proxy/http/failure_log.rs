//! Logs the errors with which this peer itself responds. Each worker logs each reason at a limited rate.

use std::collections::BTreeMap;

use super::client_connection::ConnectionContext;
use super::status_reply::StatusReply;
use crate::log_limit::LogThrottle;
use crate::model::{NodeId, PoolName};
use crate::sys;
use crate::view::PickedNode;

/// The rate limits of one worker, by the reason of the reply.
pub(crate) type FailureThrottles = BTreeMap<&'static str, LogThrottle>;

/// The place at which a request has failed.
pub(super) struct FailedAt {
    pool: PoolName,
    node: Option<NodeId>,
    /// What is known beyond the reason that the client is told.
    error: Option<String>,
}

impl FailedAt {
    /// Describes a failure at a pool that had no node for the request.
    pub(super) fn pool(pool: &PoolName) -> Box<Self> {
        Box::new(Self { pool: pool.clone(), node: None, error: None })
    }

    /// Describes a failure at a node.
    pub(super) fn node(picked: &PickedNode, error: Option<String>) -> Box<Self> {
        Box::new(Self { pool: picked.pool().pool.name.clone(), node: Some(picked.node().node.id.clone()), error })
    }
}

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
