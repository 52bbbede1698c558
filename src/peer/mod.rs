//! Builds a peer from its parts: start, shutdown, changed settings, and handles. The decisions are made in the folders
//! that it connects.
//!
//! **`parts.rs` lists what a peer is made of.** `running_peer.rs` stops it, and `reload.rs` applies changed settings.
//! `data_plane.rs` has the workers, and `rpc_server.rs` answers the requests of other peers.

mod address_traffic;
mod bound_listeners;
mod builder;
pub(crate) mod cache_counters;
mod checks;
mod cluster;
mod cluster_thread;
mod control_plane;
mod data_plane;
mod earlier_requests;
mod fresh_start;
pub(crate) mod goodbye;
mod handles;
mod history;
pub(crate) mod leases;
mod listener_list;
mod missing_pools;
mod opening;
mod parts;
mod rebuilt_cluster;
#[cfg(test)]
mod released;
mod released_peer;
mod reload;
pub(crate) mod requests;
mod resources;
mod restart_turn;
mod rpc_server;
mod running_peer;
mod saved_electors;
mod saved_state;
mod session_cookie_keys;
mod settings;
mod settings_query;
mod settings_status;
mod shared_base;
#[cfg(feature = "simulation")]
mod simulation;
mod start_error;
mod start_page;
#[cfg(test)]
pub(crate) mod testing;
mod trunks;
mod unused_cluster;

pub use bound_listeners::{BoundListener, BoundListeners};
pub(crate) use checks::CheckOrigin;
pub(crate) use earlier_requests::{EarlierRequests, count_active_requests};
pub use evenkeel_cluster::readiness::{NotReadyError, Readiness};
pub(crate) use fresh_start::{NextStart, SHARED_SETTINGS_FILE};
pub use handles::{ClusterHandles, Handles};
pub(crate) use released_peer::ReleasedPeer;
pub(crate) use resources::PeerSockets;
pub use running_peer::Peer;
pub use settings::{ClusterSettings, PeerSettings};
pub(crate) use settings_query::{
    ObstacleCause, SETTINGS_QUERY_TIMEOUT, SettingsQuery, SettingsReport, SettingsRequest, SharedItemObstacle,
    SharedItemReport, SharedItemState, ValueReport,
};
pub use shared_base::SharedSettingsBase;
#[cfg(feature = "simulation")]
#[doc(hidden)]
pub use simulation::SimulatedParts;
pub use start_error::PeerStartError;
