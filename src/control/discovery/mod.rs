//! Nodes and servers that nobody writes into the catalog: containers with a label (`docker.rs`), the output of a
//! program (`exec.rs`), instances that register themselves (`registered.rs`), and the services of programs that embed a
//! peer (`service.rs`).
//!
//! ```text
//! source --listing--> table of this peer <--reports--> tables of the other peers
//!                            |
//!                          merge --> discovered parts of the catalog --> health checks, view
//! ```
//!
//! A source replaces its whole [`Listing`]. Each peer reports its listings to all others, so no leader is needed and no
//! revision is made. `lease.rs` decides how long an instance counts, and `merge.rs` what becomes of it in the catalog.
//! The end of a registration is an entry of the shared table, so that it outlives the peers that know of it.
//! For services, `hearing.rs` decides how long they stay, and `readmission.rs` when they return after a refusal.

#[cfg(feature = "docker")]
mod docker;
mod exec;
mod handle;
mod hearing;
mod instance;
mod lease;
mod machine_address;
mod merge;
mod part;
#[cfg(feature = "docker")]
mod reachable;
mod readmission;
mod registered;
#[cfg(test)]
mod released;
mod service;
mod settings;

pub use handle::{DISCOVERED, DiscoveryHandle, DiscoveryRequest};
pub use instance::{Listing, Reports, Source, is_route_of_label};
pub use merge::InstanceStatus;
pub use registered::{Registration, RegistrationError};
pub use service::OwnService;
pub use settings::SourceSettings;
