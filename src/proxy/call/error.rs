//! The errors of calls.

use std::fmt;

use evenkeel_core::model::{NodeId, PoolName};
use tower::BoxError;

/// The reason why a program got no node, no connection or no response. Each text includes its cause.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum CallError {
    /// No pool can have this name.
    #[error("invalid name of a pool: {0}")]
    Name(String),
    /// No program has registered in the pool, and the catalog does not have it.
    #[error("there is no pool \"{0}\"; check its name, and that a program in this cluster has registered in it")]
    NoPool(PoolName),
    /// The nodes of the pool are down, not ready, drained, or out of reach.
    #[error("pool \"{0}\" has no usable node; `evenkeel nodes` shows their states")]
    NoNode(PoolName),
    /// The nodes or the regions of the pool are at their limits.
    #[error("all nodes of pool \"{0}\" are busy; add nodes, or raise their `max_connections`")]
    Busy(PoolName),
    /// No connection could be opened, so the node has received nothing.
    #[error("cannot connect to node {node}: {error}; `evenkeel check-node {node}` tests it")]
    Connect {
        /// The node that was tried last.
        node: NodeId,
        /// The error of the connection.
        error: BoxError,
    },
    /// The node has not responded in time. It may have processed the request.
    #[error("node {0} has not responded in time; if it needs longer, raise `response_timeout` of its pool")]
    Timeout(NodeId),
    /// The connection has failed before the end of the response. The node may have processed the request.
    #[error(
        "no complete response from node {node}: {error}; see its log, and check that it speaks this version of HTTP"
    )]
    Response {
        /// The node that was tried last.
        node: NodeId,
        /// The error of the connection.
        error: BoxError,
    },
    /// The body of the request has failed with this error.
    #[error("cannot read the body of the request: {0}")]
    RequestBody(BoxError),
    /// The peer has stopped, or was dropped.
    #[error("the peer has stopped; keep it for as long as the program makes calls")]
    Stopped,
}

/// Writes the text for people, because `main` and `unwrap` print this form.
impl fmt::Debug for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl CallError {
    /// Creates the error for a response. The text of hyper names only the step that has failed, and not the cause.
    pub(super) fn from_hyper(node: &NodeId, error: &hyper::Error) -> Self {
        let cause = std::error::Error::source(error)
            .map(|cause| format!(": {cause}"))
            .unwrap_or_default();
        Self::Response {
            node: node.clone(),
            error: format!("{error}{cause}").into(),
        }
    }
}
