//! Drains of nodes, and nodes that the cluster moved or started.

use std::collections::BTreeMap;
use std::time::Duration;

use evenkeel_core::model::{
    AdminState, DriverName, Node, NodeId, PeerId, PlanId, PoolName, RegionName, Revision, Server, ServerId,
};
use serde::{Deserialize, Serialize};

use super::super::json::JsonObject;

pub(super) const DRAINING: &str = "draining";

/// Changes to a node by operators and by the cluster.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub struct ManagedNode {
    /// Administrative state: `draining`. Values that this version does not know have no effect and are kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub admin: Option<String>,
    /// Timeout of a drain for active requests, in milliseconds. `None`: no timeout.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drain_timeout_ms: Option<u64>,
    /// Revision in which the drain began. It distinguishes a drain from a later one of the same node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drain_revision: Option<u64>,
    /// Time when the state was set, in milliseconds since 1970, by the clock of the peer that received the request.
    /// Only shown.
    #[serde(default)]
    pub at_ms: u64,
    /// Operator who set the state.
    #[serde(default)]
    pub by: String,
    /// New location of the node, if it was moved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moved: Option<NodeMove>,
    /// Times when moves of the node began, the newest last, in milliseconds since 1970, by the clocks of the leaders.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub moves_ms: Vec<u64>,
    /// True if the drained node was discovered. Then this stays while it is missing, because it may return.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub discovered: bool,
    /// Keys that this version does not know.
    #[serde(flatten)]
    pub other: JsonObject,
}

/// New server and address of a node that was moved.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct NodeMove {
    /// Server that the node runs on now.
    #[serde(default)]
    pub server: Option<ServerId>,
    /// Address that requests are sent to now.
    pub address: String,
    /// Server of the node in the desired state at the time of the move. If a user changes it, the move has no effect
    /// any more.
    #[serde(default)]
    pub from: Option<ServerId>,
    /// Address of the node in the desired state at the time of the move. If a user changes it, the move has no effect
    /// any more.
    pub from_address: String,
    /// Peer whose driver moved the node, if a driver was needed. The container may be on the machine of that peer.
    #[serde(default)]
    pub executor: Option<PeerId>,
    /// ID of the plan that moved the node.
    #[serde(rename = "intent")]
    pub plan_id: PlanId,
}

/// A node whose container has a new address.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct ContainerAddressChange {
    /// ID of the node whose container has the new address.
    pub node: NodeId,
    /// Previous address, which the catalog has.
    pub from: String,
    /// New address of the container.
    pub to: String,
    /// Peer whose driver runs the container.
    pub executor: PeerId,
}

/// A node that the cluster started. It is not part of the desired state.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct StartedNode {
    /// Pool to which the started node belongs.
    pub pool: PoolName,
    /// Region in which the node was started.
    pub region: RegionName,
    /// Server that the node runs on, if it needs one.
    #[serde(default)]
    pub server: Option<ServerId>,
    /// Address that requests are sent to.
    pub address: String,
    /// Peer whose driver runs the node.
    pub executor: PeerId,
    /// Name of the driver that runs the node.
    #[serde(default)]
    pub driver: Option<DriverName>,
    /// ID of the plan that started the node.
    #[serde(rename = "intent")]
    pub plan_id: PlanId,
    /// Time of the start, in milliseconds since 1970, by the clock of the leader.
    pub at_ms: u64,
}

/// Average load of each node of a pool in one region.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
pub struct NodeLoad {
    /// Requests and new connections per second, over all peers. `None`: unknown.
    #[serde(default)]
    pub requests_per_s: Option<f64>,
    /// Concurrent requests and connections, over all peers.
    pub connections: f64,
}

impl ManagedNode {
    pub(super) fn apply_to(&self, node: &mut Node) {
        if self.is_draining() && node.admin != AdminState::Disabled {
            node.admin = AdminState::Draining {
                begun: self.drain_revision.and_then(Revision::new).unwrap_or(Revision::ZERO),
                timeout: self.drain_timeout_ms.map(Duration::from_millis),
            };
        }

        if let Some(moved) = self.moved.as_ref().filter(|moved| moved.applies_to(node))
            && let Ok(address) = moved.address.parse()
        {
            node.address = address;
            node.server.clone_from(&moved.server);
        }
    }

    /// Returns true if the node is draining.
    pub fn is_draining(&self) -> bool {
        self.admin.as_deref() == Some(DRAINING)
    }
}

impl NodeMove {
    /// Returns true if the server and address in the desired state are still the same as at the time of the move.
    pub fn applies_to(&self, written: &Node) -> bool {
        self.from == written.server && self.from_address == written.address.to_string()
    }

    /// Applies later changes of the new server, if the node was moved without a driver: the node gets the new address.
    /// Returns false if the server and the node are in different regions now, so that the node must not stay there.
    pub(super) fn follow_server(&mut self, written: &Node, servers: &BTreeMap<&ServerId, &Server>) -> bool {
        if self.executor.is_some() {
            return true;
        }
        let Some(server) = self.server.as_ref().and_then(|server| servers.get(server)) else {
            return true;
        };

        self.address = server.address.node_address(&written.address).to_string();
        written.region.as_ref().is_none_or(|region| *region == server.region)
    }
}
