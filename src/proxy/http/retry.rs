//! Decides whether a request may be sent again. Any request may if no node can have received it, and an idempotent one
//! if its node has responded or has closed the connection. While the node may still carry it out, only a read may.

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::time::Duration;

use evenkeel_core::sys::Rng;

use super::message::Method;
use super::status_reply::StatusReply;
use crate::connect::ConnectError;

/// Idle times after which a server does not close a connection as idle. Shorter ones say nothing: some servers close
/// each connection right after the response, without `Connection: close`.
const KEPT_OPEN: Range<Duration> = Duration::from_millis(10)..Duration::from_millis(500);

/// Minimum and maximum pause before a request is sent again. There is no pause if nothing was sent and a healthy node
/// is available.
const RETRY_PAUSE: (Duration, Duration) = (Duration::from_millis(25), Duration::from_millis(250));
/// Number of times that a request is sent to the same node again because it was not processed. Some servers end each
/// connection after a number of requests, so a request may meet several ends in a row.
pub(crate) const REFUSALS_MAX: u8 = 32;
/// Number of times that a request is sent to the same node through another peer, because its trunk was lost.
pub(crate) const LOST_TRUNKS_MAX: u8 = 2;

/// The reason why an attempt to get a response from a node failed.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum AttemptError {
    /// No connection to the node could be opened, so it received nothing of the request.
    Connect,
    /// This peer could not open a connection, and the node is not the cause. Nothing was sent.
    LocalConnect,
    /// A reused connection was closed before the response began. The node may have closed it as idle while the request
    /// was on its way. [`AttemptError::is_node_failure`] decides whether this is a failure of the node.
    StaleConnection,
    /// The node has refused the HTTP/2 stream, or its connection has ended before the node got the stream.
    Unprocessed,
    /// The connection led through another peer, and has failed there. The node is not the cause, and may have received
    /// the request.
    Trunk,
    /// The connection was lost before the head of the response was complete.
    Broken,
    /// The head of the response did not arrive in time, or the machine of the node has stopped responding.
    Timeout,
    /// The response is malformed.
    Malformed,
    /// The node was drained, and the time limit for its active requests expired before the head of the response was
    /// complete.
    Drained,
    /// The node responded with an error, such as 502 or 503.
    Unavailable,
    /// The node responded with 508: the request is in a loop of proxies, and each retry would double it.
    Loop,
}

impl AttemptError {
    /// Returns the retry that is permitted after this failure. `is_replayable` is true if everything that was sent
    /// of the request can be sent again.
    pub(crate) fn permitted_retry(self, method: &Method, is_replayable: bool) -> RetryTarget {
        match self {
            Self::Connect | Self::LocalConnect => RetryTarget::OtherNode,
            Self::Loop => RetryTarget::No,
            _ if !is_replayable || !(method.is_idempotent() || self == Self::Unprocessed) => RetryTarget::No,
            // A node that pauses would carry out an old PUT or DELETE after the client's next write, and undo that.
            Self::Timeout | Self::Drained | Self::Trunk if !method.is_read() => RetryTarget::No,
            Self::StaleConnection | Self::Unprocessed | Self::Trunk => RetryTarget::SameNode,
            Self::Broken | Self::Timeout | Self::Malformed | Self::Drained | Self::Unavailable => {
                RetryTarget::OtherNode
            }
        }
    }

    /// Returns the failure that a response with this status means.
    pub(crate) fn from_status(status: u16) -> Self {
        if status == StatusReply::LOOP.status {
            Self::Loop
        } else if status == StatusReply::TIMEOUT.status {
            // The node is a proxy, and the server behind it may still carry out the request.
            Self::Timeout
        } else {
            Self::Unavailable
        }
    }

    /// Returns true if no node can have received any part of the request.
    pub(crate) fn is_unsent(self) -> bool {
        matches!(self, Self::Connect | Self::LocalConnect)
    }

    /// Returns true if this failure of a request that was sent counts against the node. The loss of a reused connection
    /// counts if the request cannot be sent again, so that the client gets an error, or if the connection was not idle
    /// for long enough to be closed for that. `idle_time`: how long it was idle; `None`: it was new.
    pub(crate) fn is_node_failure(self, method: &Method, is_replayable: bool, idle_time: Option<Duration>) -> bool {
        match self {
            Self::Drained | Self::Unprocessed | Self::Trunk => false,
            Self::StaleConnection => {
                self.permitted_retry(method, is_replayable) == RetryTarget::No
                    || idle_time.is_some_and(|idle| KEPT_OPEN.contains(&idle))
            }
            _ => true,
        }
    }
}

impl From<&ConnectError> for AttemptError {
    fn from(error: &ConnectError) -> Self {
        match error {
            ConnectError::Own(_) | ConnectError::Unready(_) => Self::LocalConnect,
            ConnectError::Failed(_)
            | ConnectError::Timeout(_)
            | ConnectError::Late(_)
            | ConnectError::NoAddress
            | ConnectError::Tls(_)
            | ConnectError::Http2(_)
            | ConnectError::Trunk(_) => Self::Connect,
        }
    }
}

/// The kind of retry that is permitted after a failure.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum RetryTarget {
    /// No retry is permitted.
    No,
    /// A retry at the same node over a new connection. It does not count toward the limit.
    SameNode,
    /// A retry at another node.
    OtherNode,
}

/// Returns true if the kernel has given up a connection because the other machine does not respond. That machine has
/// not closed the connection: it may only be paused, and still have the request.
pub(crate) fn is_machine_silent(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::TimedOut | ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable
    )
}

/// Returns a random time to wait before a request is sent again.
pub(crate) fn retry_pause(rng: &mut Rng) -> Duration {
    let (low, high) = RETRY_PAUSE;
    low + (high - low).mul_f64(rng.fraction())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_safe_retries_are_permitted() {
        use AttemptError::{
            Broken, Connect, Drained, LocalConnect, Loop, Malformed, StaleConnection, Timeout, Unavailable, Unprocessed,
        };
        use RetryTarget::{No, OtherNode, SameNode};
        let get = Method::Get;
        let post = Method::Post;
        let patch = Method::from_token(b"PATCH");
        for (failure, method, is_replayable, expected) in [
            (Connect, &get, true, OtherNode),
            (Connect, &post, true, OtherNode),
            (Connect, &post, false, OtherNode),
            (LocalConnect, &post, false, OtherNode),
            (StaleConnection, &get, true, SameNode),
            (StaleConnection, &post, true, No),
            (Unprocessed, &post, true, SameNode),
            (Unprocessed, &get, false, No),
            (Broken, &get, true, OtherNode),
            (Broken, &get, false, No),
            (Broken, &post, true, No),
            (Broken, &patch, true, No),
            (Drained, &get, true, OtherNode),
            (Drained, &post, true, No),
            (Timeout, &Method::Options, true, OtherNode),
            (Timeout, &Method::Put, true, No),
            (Drained, &Method::Delete, true, No),
            (AttemptError::Trunk, &Method::Head, true, SameNode),
            (AttemptError::Trunk, &Method::Put, true, No),
            (AttemptError::from_status(503), &Method::Put, true, OtherNode),
            (AttemptError::from_status(504), &Method::Put, true, No),
            (Broken, &Method::Put, true, OtherNode),
            (Broken, &Method::Put, false, No),
            (Malformed, &Method::Delete, true, OtherNode),
            (Unavailable, &get, true, OtherNode),
            (Unavailable, &post, true, No),
            (Loop, &get, true, No),
        ] {
            assert_eq!(
                failure.permitted_retry(method, is_replayable),
                expected,
                "{failure:?} {method:?} {is_replayable}"
            );
        }
    }

    #[test]
    fn a_lost_connection_counts_unless_the_node_may_have_closed_it_as_idle() {
        use AttemptError::{Broken, Drained, StaleConnection};
        let (get, post) = (Method::Get, Method::Post);
        for (failure, method, is_replayable, idle_ms, expected) in [
            (StaleConnection, &post, true, Some(1), true),
            (StaleConnection, &post, true, Some(1_900), true),
            (StaleConnection, &Method::Put, false, Some(5_000), true),
            (StaleConnection, &get, true, Some(20), true),
            (StaleConnection, &get, true, Some(1), false),
            (StaleConnection, &get, true, Some(1_000), false),
            (StaleConnection, &get, true, Some(5_000), false),
            (Broken, &get, true, None, true),
            (Drained, &post, true, Some(20), false),
        ] {
            let is_counted = failure.is_node_failure(method, is_replayable, idle_ms.map(Duration::from_millis));
            assert_eq!(
                is_counted, expected,
                "{failure:?} {method:?} {is_replayable} after {idle_ms:?} ms"
            );
        }
    }
}
