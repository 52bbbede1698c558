//! Carries connections to nodes that only some peers reach: those of private regions, and containers without a
//! published port. Decision 27 explains the design.
//!
//! The peer that has the client is the *entry*, and the one that connects to the node is the *carrier*. A *trunk* is a
//! QUIC connection between the two, apart from their link, and each connection to a node is one stream on it. Texts
//! for users, JSON, metrics and `Query::Path` call a trunk a "path".
//!
//! `part.rs` requests the trunks that this peer needs, and gives them to the nodes. `trunks.rs` has all trunks of the
//! process and their threads, `handshake.rs` starts one, and `trunk.rs` runs it. `stream.rs` is one stream with its
//! flow control, `node_copy.rs` its end at the carrier, and `targets.rs` decides where it may lead. `port.rs` has the
//! UDP port, which a restart hands over. `liveness.rs` decides when a trunk is silent. `congestion/` and
//! `window_budget.rs` limit the data that is on its way.

mod congestion;
mod handshake;
mod liveness;
mod node_copy;
mod part;
mod port;
mod stream;
mod targets;
#[cfg(test)]
mod tests;
mod trunk;
mod trunks;
mod window_budget;

pub use part::{TrunkOutcome, TrunkRequest, trunks_child};
#[doc(hidden)]
pub use port::SimulatedUdp;
pub use trunks::{TrunkSettings, Trunks};
