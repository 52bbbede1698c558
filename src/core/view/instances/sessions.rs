//! The names by which sessions refer to instances. A node that is its own instance is named by its id, as peers of
//! earlier releases do it, and so keeps its sessions when its address changes. Other instances are named by their keys.

use std::sync::Arc;

use super::Instances;
use crate::balance::hash::hash_bytes;
use crate::model::{NodeId, NodeKey, PoolName};
use crate::view::node_view::NodeView;
use crate::view::snapshot::View;
use crate::view::tiers::id_hash;

impl NodeView {
    /// Returns the id by which a session cookie names this instance.
    pub fn cookie_id(&self) -> NodeId {
        if self.instance_state().is_some() {
            self.key.encode_as_id()
        } else {
            self.settings().id.clone()
        }
    }

    /// Returns the hash by which this instance is known to hashing strategies, at every peer, and to
    /// [`AttemptedNodes`](crate::view::AttemptedNodes).
    pub(in crate::view) fn instance_hash(&self) -> u64 {
        if self.instance_state().is_some() {
            hash_bytes(&self.key.to_bytes())
        } else {
            id_hash(&self.settings().id)
        }
    }
}

impl Instances {
    /// Returns the position of the instance that has the sessions which name the node or instance at this position.
    /// When a node gets several instances, the one that it was before keeps them.
    pub(in crate::view) fn with_sessions_of(&self, position: usize) -> Option<usize> {
        if !self.with_nodes.get(position)?.is_group() {
            return Some(position);
        }
        let is_heir = |position: &usize| {
            self[*position]
                .instance_state()
                .is_some_and(|state| state.has_earlier_sessions)
        };
        self.positions_behind(position)
            .filter(is_heir)
            .find(|position| !self[*position].has_left())
    }
}

impl View {
    /// Returns the instance that a session cookie with this id names; `None` if the session has to start again.
    pub fn node_of_cookie(&self, pool: &PoolName, id: &NodeId) -> Option<&Arc<NodeView>> {
        let pool = self.pool(pool)?;
        if let Some(place) = self.index.nodes.get(id) {
            if pool.nodes.get(place.node)?.settings().id != *id {
                return None;
            }
            let position = pool.instances.with_sessions_of(place.node)?;
            return Some(&pool.instances[position]);
        }

        let key = NodeKey::decode_from_id(id)?;
        let current = self
            .node_by_key(key)
            .filter(|(its_pool, node)| Arc::ptr_eq(its_pool, pool) && !node.has_left());
        // The host name may stand for this instance alone by now.
        current
            .map(|(_, node)| node)
            .or_else(|| pool.nodes.iter().find(|node| node.address_key == Some(key)))
    }

    /// Returns whether a session stays with this instance, even if a single request may have to go to another one.
    pub fn keeps_session_at(&self, pool: &PoolName, session_node: NodeKey) -> bool {
        let node = self
            .node_by_key(session_node)
            .filter(|(its_pool, _)| its_pool.settings().name == *pool);
        node.is_some_and(|(its_pool, node)| {
            !node.is_group()
                && node.keeps_sessions()
                && !self.is_fully_shifted(its_pool, node)
                && !its_pool.live.is_region_moved(self.region_for_picks(node))
        })
    }
}
