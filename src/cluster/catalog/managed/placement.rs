//! The rule for the servers to which a node may move. The leader chooses by it, and every peer finds spares by it.

use std::fmt;

use evenkeel_core::model::{FailoverDriver, Node, NodeAddress, NodeId, RegionName, Server, ServerAddress};

use super::ManagedState;

/// The reason why a node cannot be moved to a server, or started there.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum PlacementObstacle<'a> {
    /// The server is in this other region.
    OtherRegion(&'a RegionName),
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
            Self::Blacklisted("") => f.write_str("blacklisted"),
            Self::Blacklisted(reason) => write!(f, "blacklisted: {reason}"),
            Self::SameServer => f.write_str("the node is already on this server"),
            Self::SameAddress => f.write_str("the node already has the address of this server"),
            Self::AddressTaken(node, address) => write!(f, "node \"{node}\" already uses {address}"),
        }
    }
}

impl ManagedState {
    /// Returns the reason why a server takes no node of `region` at all.
    pub fn server_obstacle<'a>(
        &'a self,
        server: &'a Server,
        region: &RegionName,
        wall_now_ms: u64,
    ) -> Option<PlacementObstacle<'a>> {
        if server.region != *region {
            return Some(PlacementObstacle::OtherRegion(&server.region));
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
        by: &FailoverDriver,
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
        let neighbor = node_at(&address)?;
        Some(PlacementObstacle::AddressTaken(&neighbor.id, address))
    }

    /// Returns the address of a node that is moved by the catalog alone: the host of the server, with the port of the
    /// server or else the one that users wrote for the node. The node may have another port now, from an earlier
    /// server.
    pub fn address_on_server(&self, server: &ServerAddress, node: &Node) -> NodeAddress {
        let moved = self.nodes.get(&node.id).and_then(|managed| managed.moved.as_ref());
        let written = moved.and_then(|moved| moved.from_address.parse::<NodeAddress>().ok());
        server.node_address(written.as_ref().unwrap_or(&node.address))
    }
}
