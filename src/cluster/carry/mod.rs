//! Carries connections to nodes that only some peers reach: those of private regions, and containers without a
//! published port. Decision 27 explains the design.
//!
//! The peer that has the client is the *entry*, and the one that connects to the node is the *carrier*. A *path* is a
//! QUIC connection between the two, apart from their link, and each connection to a node is one stream on it.
//!
//! `part.rs` requests the paths that this peer needs, and gives them to the nodes. `paths.rs` has all paths of the
//! process and their threads, `handshake.rs` starts one, and `path.rs` runs it. `stream.rs` is one stream with its flow
//! control, `node_copy.rs` its end at the carrier, and `targets.rs` decides where it may lead. `port.rs` has the UDP
//! port, which a restart hands over.

mod handshake;
mod node_copy;
mod part;
mod path;
mod paths;
mod port;
mod stream;
mod targets;
#[cfg(test)]
mod tests;

pub use part::{PathOutcome, PathRequest, paths_child};
pub use paths::{PathSettings, Paths};
