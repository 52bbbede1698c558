//! The routing state of a peer: health verdicts, node states, weights, and the choice of a node for each request. All
//! of it is pure, except for `writer.rs`, which publishes each [`View`] in the [`ViewCell`].
//!
//! `builder.rs` builds each view from the previous one and the events since then (`pending_changes.rs`), which
//! `apply_observations.rs` and `apply_catalog/` apply first. Then it lets `assessment.rs` judge the
//! nodes of each pool. `pick.rs` picks a node for a request: region by region in the order of preference, and then in
//! any region, among the nodes that `tiers.rs` has prepared.
//!
//! `instances/` knows what gets the requests of a node: the node itself, or several machines behind its host name.
//!
//! Reports about nodes that a view does not have are dropped, so nothing is stored about unknown nodes. Once a view has
//! a new catalog, the health checks repeat every result that differs from it, and gossip reads the reports of other
//! peers again. Reports identify a node by its key, which is made of its id and its
//! address. So a late report about an earlier address has no effect.

mod apply_catalog;
mod apply_observations;
mod assessment;
mod builder;
mod cell;
mod change_log;
mod detours;
mod event;
mod explain;
mod instances;
mod node_view;
pub mod observers;
mod outage;
mod overflow;
mod peer_load;
mod peer_reports;
mod pending_changes;
mod pick;
mod rebalance;
mod recommend;
mod region_strategy;
mod regions;
#[cfg(test)]
mod released;
mod replication_roles;
mod roles;
mod saved_timelines;
mod session_hash;
mod sessions;
mod shifts;
mod snapshot;
mod tiers;
mod traffic;
pub mod verdict;
mod within_capacity;
mod work;
mod writer;

pub use cell::{ViewCache, ViewCell};

pub use builder::first_view;
pub use event::Event;
pub use explain::{RankReason, RankedNode};
pub use instances::Instances;
pub use node_view::{LocalStatus, NodeState, NodeView};
pub use outage::OutageHandling;
pub use overflow::RegionLoad;
pub use pending_changes::ViewChanges;
pub use pick::{Affinity, AttemptedNodes, PickContext, PickRequest, PickedNode, PreferredNode, UnavailableError};
pub use rebalance::{RebalanceRun, RebalanceScope};
pub use recommend::recommend_node;
pub use regions::{Distances, Regions};
pub use roles::ConnectionClosure;
pub use snapshot::{PeerObservation, PoolView, View};
pub use tiers::NodeRank;
pub use traffic::{TrafficCounter, TrafficSums};
#[doc(hidden)]
pub use writer::ViewWriter;

#[cfg(test)]
mod tests;
