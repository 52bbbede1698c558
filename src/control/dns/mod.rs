//! Authoritative DNS answers for the names in the settings: the addresses of living peers or usable nodes in the region
//! nearest to the client.
//!
//! `directory.rs` has the names with their addresses at one moment. `region_choice.rs` chooses the region for a client,
//! by `region_distances.rs` if its own is lost, and `addresses.rs` the addresses in it. `query.rs`, `responder.rs` and
//! `response.rs` handle one message, and `rate_limit.rs` limits how many a client may send. All of these get the time,
//! the random numbers and the state of the cluster as arguments. `server.rs` has the sockets and the thread, and
//! `updater.rs` builds the directory again when something changes.

mod addresses;
mod counters;
mod directory;
mod distance_updates;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzzing;
mod handle;
mod name;
mod peers;
mod query;
mod rate_limit;
mod region_choice;
mod region_distances;
mod responder;
mod response;
#[cfg(test)]
mod samples;
mod server;
mod settings;
mod sockets;
mod updater;

pub use counters::{DnsCounters, QueryResult};
pub use directory::{AddressFamily, Directory};
pub use distance_updates::region_distances_child;
pub use handle::{DnsExplanation, DnsHandle};
pub use name::{DnsName, DnsNameError};
pub use peers::{DnsCandidate, PeerAvailability};
pub use region_choice::RegionOutcome;
pub use region_distances::RegionDistances;
pub use server::DnsServer;
pub use settings::{DnsSettings, NameSettings};
pub use sockets::{DnsBindError, DnsSockets};
pub use updater::DnsSources;
