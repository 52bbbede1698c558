//! Nodes that run in containers. After an outage or a start, peers use their addresses only when a driver has located
//! the container.

use std::collections::BTreeMap;

use evenkeel_core::model::{DriverName, NodeAddress, PeerId};
use serde::{Deserialize, Serialize};

/// The container of a node, as a driver last located it at the address of the node.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct NodeContainer {
    /// Address of the node at that time. If the node has another one, the record has no effect.
    pub address: String,
    /// Peer whose driver runs the container.
    pub executor: PeerId,
    /// Name of the driver that runs the container.
    pub driver: DriverName,
    /// Peers that may still run the node, because they did not respond when a driver moved it, each with its driver.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub former: BTreeMap<PeerId, DriverName>,
}

impl NodeContainer {
    /// Returns true if the record is about this address.
    pub fn is_at(&self, address: &NodeAddress) -> bool {
        self.address == address.to_string()
    }
}
