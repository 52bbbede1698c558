//! Health checks of nodes, and resolution of their host names.
//!
//! `vote/` decides about one check of one node, and `aggregate.rs` combines all checks of a node into one vote.
//! `monitor/` coordinates all nodes, `schedule.rs` and `dns.rs` determine what is due, `machines.rs` finds the
//! machines behind a host name, and `hints.rs` tells other peers about failures at once. `saved_names.rs` has the
//! addresses that a peer keeps for its next start. `replication_lag.rs` estimates how far a replica is behind, and
//! `outage.rs` limits the checks of nodes that are down. None of them waits for anything.
//!
//! `part/` carries out the decisions of the monitor. `check_addresses.rs` runs one check at the addresses of a node,
//! with the resources in `node_checker.rs`. `manual.rs` runs the checks that operators request, independently of all
//! that.
//!
//! Three children watch the view: `outliers.rs` with `failing_regions.rs` for nodes and regions that fail requests,
//! `dead_nodes.rs` for machines that are gone, and `role_changes.rs` for new PostgreSQL primaries.

mod aggregate;
mod check_addresses;
mod dead_nodes;
mod dns;
mod failing_regions;
mod far_regions;
mod hints;
mod machines;
mod manual;
mod monitor;
mod node_checker;
mod outage;
mod outliers;
mod part;
#[cfg(test)]
mod released;
mod replication_lag;
mod role_changes;
mod saved_names;
mod schedule;
mod vote;

pub use check_addresses::CheckBackend;
pub use dead_nodes::dead_nodes_child;
pub use far_regions::far_regions_child;
pub use manual::{ManualCheckReport, ManualCheckResult, ManualChecker, NodeFilter, RoleReport};
pub use node_checker::{ContainerMonitor, ContainerUsageResult, NodeChecker};
pub use outliers::outliers_child;
pub use part::{HealthSetup, health_child};
pub use role_changes::{TIMELINES, role_changes_child};
pub use saved_names::{HOST_ADDRESSES, SavedHostAddresses};
