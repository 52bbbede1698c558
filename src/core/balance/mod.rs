//! Load balancing: strategies, hashing, the health score, and the live counters that they read. Nodes are numbered
//! candidates here.

mod cache_padded;
mod excess;
mod failing_regions;
mod hang;
pub mod hash;
mod least_cost;
mod maglev;
mod node_activity;
mod node_counts;
mod node_trunks;
mod outliers;
pub mod pace;
mod picker;
mod pool_activity;
mod queue;
pub mod response_times;
mod round_robin;
pub mod score;
mod silence;
pub mod weight;
mod weighted_random;

pub use maglev::MaglevTable;

pub use cache_padded::CachePadded;
pub use excess::{excess_connections, own_share_of_excess};
pub use failing_regions::{Detour, PoolFailures, RegionFailureDetector};
pub use hang::HangEvidence;
pub use node_activity::NodeActivity;
pub use node_counts::NodeCounts;
pub use node_trunks::NodeTrunks;
pub use outliers::{NodeStats, OutlierDecision, OutlierDetector};
pub use picker::{PickCandidate, PickError, PickInput, Picker};
pub use pool_activity::{PoolActivity, RetryPermit};
pub use queue::{QueueFullError, QueuePosition, RequestQueue};
pub use silence::{SUSPECTED_MIN, SilenceHistory};
