//! HTTP/2 for clients (RFC 9113), with the h2 crate. Each stream is handled as one request, by the same code as an
//! HTTP/1.1 request.
//!
//! `connection.rs` drives one connection, and `handlers.rs` has the tasks for its streams. `stream.rs` is such a stream.
//! `wire.rs` and `floods.rs` see the bytes before the h2 crate does.

mod connection;
mod floods;
mod handlers;
mod head;
pub(super) mod hpack;
mod stream;
pub(super) mod websocket;
mod wire;

pub(crate) use connection::{PREFACE_HEAD, serve};
pub(crate) use stream::H2Stream;
