//! The errors of calls.

use std::error::Error;
use std::fmt;

use evenkeel_core::model::{NodeId, PeerId, PoolName};
use tower::BoxError;

/// The reason why a program got no node, no connection or no response. Each text includes its cause.
///
/// [`Error::source`] returns that cause, such as the [`std::io::Error`] of a refused connection.
///
/// # Examples
///
/// ```no_run
/// # async fn example(peer: evenkeel::Peer) -> Result<(), Box<dyn std::error::Error>> {
/// use evenkeel::CallError;
///
/// let order = http::Request::post("/orders").body(String::from("2 chairs"))?;
/// match peer.pool("orders").http().send(order).await {
///     Ok(response) => println!("{}", response.status()),
///     Err(CallError::NoNode(_) | CallError::Busy(_)) => println!("Not sent; try again later"),
///     Err(CallError::Timeout(node)) => println!("{node} may have taken the order"),
///     Err(error) => return Err(error.into()),
/// }
/// # Ok(())
/// # }
/// ```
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
        #[source]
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
        #[source]
        error: BoxError,
    },
    /// The body of the request has failed with this error.
    #[error("cannot read the body of the request: {0}")]
    RequestBody(#[source] BoxError),
    /// The peer has stopped, or was dropped.
    #[error("the peer has stopped; keep it for as long as the program makes calls")]
    Stopped,
    /// The pool has no node here, because its service has an address that only the service's own peer can reach.
    #[error(
        "a service of pool \"{pool}\" is registered, but only peer {peer} can reach its address; register it with an \
         address that other machines can reach"
    )]
    #[non_exhaustive]
    Unreachable {
        /// The pool in which the service has registered.
        pool: PoolName,
        /// The peer of the service.
        peer: PeerId,
    },
    /// The `grpc-timeout` of a call has passed. A gRPC client sees this as the status `Cancelled`.
    #[error("the deadline of the call has passed")]
    Deadline,
}

/// Writes the text for people, because `main` and `unwrap` print this form.
impl fmt::Debug for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl CallError {
    pub(super) fn from_hyper(node: NodeId, error: hyper::Error) -> Self {
        Self::Response {
            node,
            error: Box::new(DetailedHyperError(error)),
        }
    }

    /// Describes the failure for a list of attempts, which names the node already.
    pub(super) fn describe_attempt(&self) -> String {
        match self {
            Self::Connect { error, .. } | Self::Response { error, .. } => error.to_string(),
            Self::Timeout(_) => "no response in time".to_owned(),
            _ => self.to_string(),
        }
    }
}

/// Adds the cause to the text of hyper, which names only the step that has failed.
#[derive(Debug)]
struct DetailedHyperError(hyper::Error);

impl fmt::Display for DetailedHyperError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.source() {
            Some(cause) => write!(f, "{}: {cause}", self.0),
            None => write!(f, "{}", self.0),
        }
    }
}

impl Error for DetailedHyperError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(&self.0)
    }
}

/// Returns the first error of this type in the chain that begins with `error`.
pub(super) fn find_cause<'e, E: Error + 'static>(mut error: &'e (dyn Error + 'static)) -> Option<&'e E> {
    loop {
        if let Some(found) = error.downcast_ref() {
            return Some(found);
        }
        error = error.source()?;
    }
}
