//! Builds a peer from its parts: start, shutdown, changed settings, and handles. The decisions are made in the folders
//! that it connects.
//!
//! `start.rs` starts and stops a whole peer. `control_plane.rs` lists its parts, and `data_plane.rs` starts the
//! workers. `rpc_server.rs` answers the requests of other peers.

mod address_traffic;
mod bound_listeners;
mod certificates;
mod checks;
mod cluster;
mod cluster_thread;
mod consensus;
mod consensus_handles;
mod control_plane;
mod data_plane;
mod discovery;
mod dns;
mod drivers;
mod earlier_requests;
mod handles;
mod health;
mod history;
mod limits;
mod listener_list;
mod missing_certificates;
mod missing_pools;
mod missing_tls_profiles;
mod old_names;
mod opening;
mod paths;
mod released_peer;
mod resources;
mod restart_turn;
mod rpc_server;
mod saved_state;
mod services;
mod session_cookie_keys;
mod settings;
mod settings_status;
#[cfg(feature = "simulation")]
mod simulation;
mod sockets;
mod start;
mod start_error;
#[cfg(test)]
pub(crate) mod testing;
mod users;

pub use bound_listeners::{BoundListener, BoundListeners};
pub(crate) use checks::CheckOrigin;
pub use consensus_handles::ConsensusHandles;
pub(crate) use earlier_requests::{EarlierRequests, count_active_requests};
pub use evenkeel_cluster::readiness::{NotReadyError, Readiness};
#[doc(hidden)]
pub use evenkeel_cluster::supervise;
pub use handles::{ClusterHandles, Handles};
#[doc(hidden)]
pub use old_names::*;
pub(crate) use released_peer::ReleasedPeer;
pub use settings::{ClusterSettings, PeerSettings};
#[cfg(feature = "simulation")]
#[doc(hidden)]
pub use simulation::SimulatedParts;
pub(crate) use sockets::PeerSockets;
pub use start::Peer;
pub use start_error::PeerStartError;
