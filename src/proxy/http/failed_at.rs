//! The place at which a request has failed, for the log.

use evenkeel_core::model::{NodeId, PoolName};
use evenkeel_core::view::PickedNode;

/// The place at which a request has failed.
pub(super) struct FailedAt {
    pub(super) pool: PoolName,
    pub(super) node: Option<NodeId>,
    /// Details of the error, beyond the reason that the client is told.
    pub(super) error: Option<String>,
}

impl FailedAt {
    /// Describes a failure at a pool that had no node for the request.
    pub(super) fn pool(pool: &PoolName) -> Box<Self> {
        Box::new(Self { pool: pool.clone(), node: None, error: None })
    }

    /// Describes a failure at a node.
    pub(super) fn node(picked: &PickedNode, error: Option<String>) -> Box<Self> {
        Box::new(Self { pool: picked.pool().pool.name.clone(), node: Some(picked.node().node.id.clone()), error })
    }
}
