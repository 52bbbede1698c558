//! The parts that sources add to the catalog. They are in no revision: each peer derives them from the reports of all
//! peers.

use evenkeel_core::model::NodeId;
use evenkeel_core::model::{Catalog, Node, Pool, PoolName, Route, Server};

use super::managed::ManagedState;

/// Nodes and servers that sources have found, with the pools and routes of the hosts that containers claim.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Discovered {
    /// Pools without nodes. A pool of the catalog with the same name replaces one of them.
    pub pools: Vec<Pool>,
    /// Nodes with the names of their pools.
    pub nodes: Vec<(PoolName, Node)>,
    /// Routes for hosts.
    pub routes: Vec<Route>,
    /// Servers to which nodes can move.
    pub servers: Vec<Server>,
    /// The nodes that the program of this peer has registered.
    pub own_services: Vec<NodeId>,
}

impl Discovered {
    /// Returns a catalog with the discovered parts, to which the drains and moves in `managed` apply; `None`: nothing
    /// was discovered.
    pub fn add_to(&self, catalog: &Catalog, managed: Option<&ManagedState>) -> Option<Catalog> {
        if *self == Self::default() {
            return None;
        }
        let mut nodes = self.nodes.clone();
        if let Some(managed) = managed {
            for (_, node) in &mut nodes {
                managed.apply_to_node(node);
            }
        }
        Some(catalog.with_parts(&self.pools, &nodes, &self.routes, &self.servers))
    }
}
