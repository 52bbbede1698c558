//! The messages of a PostgreSQL connection before its session begins: `first_message.rs` recognizes them,
//! `encryption.rs` relays requests for TLS, and `cancel.rs` sends requests to cancel a query to the servers that
//! `session_servers.rs` finds.
//!
//! A client cancels a query over a new connection, by the process id and the secret key of the session. That request
//! names no server, so every server gets it to which the session may have gone, and the others ignore it. Evenkeel
//! stores no keys: it cannot read those of encrypted sessions, and would have to request those of other sessions from
//! the other peers.
//!
//! Limits of routes do not apply to cancel requests. If the listener has a `role` or the pool has a `postgres` check,
//! they also pass while all nodes have `max_connections`. A server to which a host name no longer leads gets them only
//! from the peers that still have a connection to it.

mod cancel;
mod encryption;
mod first_message;
mod session_servers;

use std::time::Duration;

pub(super) use cancel::cancel_query;
pub(super) use encryption::{refuse_encryption_and_read_cancel_request, relay_encryption_requests};
pub(super) use first_message::{FirstMessage, parse_first_message};
pub(super) use session_servers::ServerConnection;

/// Maximum time for a PostgreSQL client to send its first message. After that it is connected to a server anyway.
pub(super) const FIRST_MESSAGE_TIMEOUT: Duration = Duration::from_secs(3);
