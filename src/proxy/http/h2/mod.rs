//! HTTP/2 (RFC 9113). Each stream is handled as one request, by the same code as an HTTP/1.1 request.
//!
//! The codec does no I/O: `session/` has the state of a connection, `frame.rs` and `hpack/` the formats, `block.rs`
//! the checks of heads, and `floods.rs` a limit for frames without content. `transport.rs` connects a session to its
//! socket, and `stream.rs` to a request.
//!
//! `connection.rs` serves the connection of a client, and `handlers.rs` has the tasks for its streams. `node.rs`
//! is a connection to a node.

mod block;
mod connection;
mod floods;
mod frame;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzzing;
mod handlers;
mod head;
pub(super) mod hpack;
mod node;
mod session;
mod stream;
mod transport;
pub(super) mod websocket;

pub(crate) use connection::{PREFACE_HEAD, serve};
pub(crate) use node::{SharedConnection, UNCONFIRMED_MAX};
pub(crate) use session::StreamError;
pub(crate) use stream::H2Stream;
