//! The rule for the servers to which a node may move. The leader chooses by it, and every peer finds spares by it.

use std::fmt;

use evenkeel_core::model::{FailoverDriver, Node, NodeAddress, NodeId, PoolName, RegionName, Server, ServerAddress};

use super::{ManagedState, ServerUsers};

/// The reason why a node cannot be moved to a server, or started there.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum PlacementObstacle<'a> {
    /// The server is in this other region.
    OtherRegion(&'a RegionName),
    /// The `pools` of the server do not have the pool of the node.
    OfOtherPools,
    /// A node of this other pool runs where the node would be.
    UsedByPool(&'a PoolName),
    /// The server may be a spare of this other pool.
    MayBeOfPool(&'a PoolName),
    /// An operator has excluded the server, for this reason.
    Blacklisted(&'a str),
    /// The node runs on the server.
    SameServer,
    /// The move would not change the address of the node.
    SameAddress,
    /// Another node of the pool has the address that the node would get.
    AddressTaken(&'a NodeId, NodeAddress),
}

impl fmt::Display for PlacementObstacle<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OtherRegion(region) => write!(f, "it is in region \"{region}\""),
            Self::OfOtherPools => f.write_str("it belongs to other pools"),
            Self::UsedByPool(pool) => write!(f, "it runs pool \"{pool}\""),
            Self::MayBeOfPool(pool) => write!(f, "it may run pool \"{pool}\"; write `pools` in its [[server]]"),
            Self::Blacklisted("") => f.write_str("blacklisted"),
            Self::Blacklisted(reason) => write!(f, "blacklisted: {reason}"),
            Self::SameServer => f.write_str("the node is already on this server"),
            Self::SameAddress => f.write_str("the node already has the address of this server"),
            Self::AddressTaken(node, address) => write!(f, "node \"{node}\" already uses {address}"),
        }
    }
}

impl ManagedState {
    /// Returns the reason why a server takes no node of `pool` in `region` at all.
    pub fn server_obstacle<'a>(
        &'a self,
        server: &'a Server,
        pool: &PoolName,
        region: &RegionName,
        wall_now_ms: u64,
    ) -> Option<PlacementObstacle<'a>> {
        if server.region != *region {
            return Some(PlacementObstacle::OtherRegion(&server.region));
        }
        if !server.admits(pool) {
            return Some(PlacementObstacle::OfOtherPools);
        }
        let entry = self.servers.get(&server.id)?;
        entry
            .is_blacklisted(wall_now_ms)
            .then_some(PlacementObstacle::Blacklisted(&entry.reason))
    }

    /// Returns the reason why a server that takes other nodes does not take this one. The function `node_at` finds the
    /// node of the same pool that has an address.
    pub fn move_obstacle<'a>(
        &self,
        server: &Server,
        node: &Node,
        pool: &PoolName,
        by: &FailoverDriver,
        users: &ServerUsers<'a>,
        node_at: &dyn Fn(&NodeAddress) -> Option<&'a Node>,
    ) -> Option<PlacementObstacle<'a>> {
        if node.server.as_ref() == Some(&server.id) {
            return Some(PlacementObstacle::SameServer);
        }
        if *by != FailoverDriver::Static {
            return None;
        }

        let address = self.address_on_server(&server.address, node);
        if address == node.address {
            return Some(PlacementObstacle::SameAddress);
        }
        if let Some(neighbor) = node_at(&address) {
            return Some(PlacementObstacle::AddressTaken(&neighbor.id, address));
        }

        // Users have written that the application runs at this address, so the node can always return there.
        if self.address_before_move(node).is_some_and(|written| written == address) {
            return None;
        }
        users.obstacle(server, address.port, pool)
    }

    /// Returns the address of a node that is moved by the catalog alone: the host of the server, with the port of the
    /// server or else the one that users wrote for the node. The node may have another port now, from an earlier
    /// server.
    pub fn address_on_server(&self, server: &ServerAddress, node: &Node) -> NodeAddress {
        server.node_address(self.address_before_move(node).as_ref().unwrap_or(&node.address))
    }

    /// Returns the address that users wrote for a node, if the node was moved since.
    fn address_before_move(&self, node: &Node) -> Option<NodeAddress> {
        self.nodes.get(&node.id)?.moved.as_ref()?.from_address.parse().ok()
    }
}
