//! HTTP/1.1 (RFC 9112). `connection.rs` serves the connection of a client. The other files do no I/O: they parse heads,
//! and decode and encode chunks, for clients and nodes.
//!
//! Requests are parsed strictly. Ambiguous ones are rejected, so that no node sees a request that this proxy did not
//! see. Responses may have errors that leave a single possible meaning (`error.rs`). `invalid_responses.rs` in the
//! folder above logs them.

pub(crate) mod chunked;
pub(crate) mod connection;
pub(crate) mod error;
pub(crate) mod framing;
pub(crate) mod head;
pub(crate) mod response;
