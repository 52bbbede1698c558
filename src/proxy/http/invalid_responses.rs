//! Logs invalid responses. A node that sends one usually sends many, so each error is logged once for each node, and
//! after that at level debug at most.

use evenkeel_core::view::PickedNode;

use super::h1::error::ProtocolError;

/// Logs that a response was rejected, or not forwarded to its end.
pub(super) fn log_rejected_response(picked: &PickedNode, error: ProtocolError) {
    let node = &picked.node().settings().id;
    let pool = picked.pool().settings();

    if !picked.node().live.counts.mark_error_logged(error.bit(false)) {
        tracing::debug!(%node, pool = %pool.name, %error, "A response is invalid or incomplete.");
    } else if error.may_be_tolerated() && !pool.accept_invalid_responses {
        tracing::warn!(%node, pool = %pool.name, %error,
            "A response is invalid. Correct the node, or set \"accept_invalid_responses = true\" in its pool. \
             Further responses with this error are logged at level debug.");
    } else {
        tracing::warn!(%node, pool = %pool.name, %error,
            "A response is invalid or incomplete. Correct the node. Further responses with this error are logged at \
             level debug.");
    }
}

/// Logs that a response was forwarded although it is invalid.
pub(super) fn log_tolerated_response(picked: &PickedNode, error: ProtocolError) {
    if picked.node().live.counts.mark_error_logged(error.bit(true)) {
        let node = &picked.node().settings().id;
        let pool = &picked.pool().settings().name;
        tracing::info!(%node, %pool, %error,
            "An invalid response was accepted. After each response with this error the connection to the \
             node is closed.");
    }
}
