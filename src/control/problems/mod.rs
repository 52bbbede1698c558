//! Everything that is wrong: what, why, since when, and what to do. The health report, the dashboard, the commands and
//! the alerts take their words from here. Pure.
//!
//! Files such as `pools.rs`, `nodes.rs` and `peers.rs` find and describe the problems of their subject.
//! `start_times.rs` notes since when a peer has seen each. An alert is a problem that has lasted long enough to notify
//! somebody; problems that only the leader can measure, such as error rates, are known only from their alerts.
//!
//! `peer_summary.rs` tells other peers of the problems of this one, and `all_peers.rs` puts those of all together.

pub mod address_name;
mod all_peers;
mod carrier;
mod causes;
mod copies;
mod failing_requests;
mod leader;
mod listeners;
mod names;
mod nodes;
mod now;
mod peer_summary;
mod peers;
mod pools;
mod preset;
mod private_nodes;
mod problem;
mod regions;
mod servers;
mod start_times;
mod trunks;

pub use all_peers::ClusterProblems;
pub use carrier::has_nodes_left_to_others;
pub use causes::{describe_at_peers, describe_subject, describe_unserved};
pub use failing_requests::failing_requests;
pub use leader::{missing_leader_reason, no_leader};
pub use listeners::{PeerSetups, shared_version};
pub use names::{format_time, join_names};
pub use nodes::{addresses_down, is_enabled, is_full, is_unexpectedly_down, node_problems, nodes_down};
pub use now::Now;
pub use peer_summary::summarize_peer;
pub use peers::{disk_failing, peer_problems, peers_missing};
pub use pools::{no_primary, pool_full, pool_outage, rival_primaries};
pub use preset::{LAN_ROUND_TRIP_MAX, unsuitable_preset};
pub use private_nodes::advise_private_region;
pub(crate) use private_nodes::is_private_address;
pub use problem::{HealthStatus, Problem, ProblemCode, RaisedAlert, Severity};
pub use regions::{OtherRegionsStatus, dead_regions, region_problems};
pub use servers::server_problems;
pub use start_times::StartTimes;
pub use trunks::trunk_problems;
