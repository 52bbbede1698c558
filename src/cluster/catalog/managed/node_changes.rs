//! Applies changes of nodes, their containers and their servers to the managed state.

use std::collections::BTreeMap;

use evenkeel_core::model::{Catalog, NodeId, PeerId, PlanId, ServerId};

use super::node::DRAINING;
use super::{ContainerAddressChange, ManagedNode, ManagedServer, ManagedState, NodeContainer, NodeMove, StartedNode};
use crate::catalog::json::JsonObject;
use crate::catalog::write::CatalogWrite;

impl ManagedState {
    /// Starts to drain a node. If it is already draining, only the timeout changes.
    pub fn drain(&mut self, node: &NodeId, timeout_ms: Option<u64>, revision: u64, write: &CatalogWrite) {
        let managed = self.nodes.entry(node.clone()).or_default();
        managed.drain_timeout_ms = timeout_ms;
        if !managed.is_draining() {
            managed.admin = Some(DRAINING.to_owned());
            managed.drain_revision = Some(revision);
            managed.at_ms = write.at_ms;
            write.by.as_str().clone_into(&mut managed.by);
        }
    }

    /// Updates the addresses of containers. `catalog` is the desired state with the nodes that the cluster started.
    pub(in super::super) fn update_container_addresses(
        &mut self,
        relocated: &[ContainerAddressChange],
        revision: u64,
        catalog: &Catalog,
    ) {
        for ContainerAddressChange {
            node: id,
            from,
            to,
            executor,
        } in relocated
        {
            let Some((_, written)) = catalog.nodes().find(|(_, node)| node.id == *id) else {
                continue;
            };

            let moved = self.nodes.get_mut(id).and_then(|managed| managed.moved.as_mut());
            if let Some(moved) = moved.filter(|moved| moved.applies_to(written)) {
                if moved.address == *from {
                    moved.address.clone_from(to);
                }
            } else if let Some(started) = self.started.get_mut(id) {
                if started.address == *from {
                    started.address.clone_from(to);
                }
            } else if written.address.to_string() == *from {
                self.nodes.entry(id.clone()).or_default().moved = Some(NodeMove {
                    server: written.server.clone(),
                    address: to.clone(),
                    from: written.server.clone(),
                    from_address: from.clone(),
                    executor: Some(executor.clone()),
                    plan_id: PlanId::of_revision(revision),
                });
            }
        }
    }

    /// Returns the current address of a node that the cluster started, and the peer whose driver runs it. A later move
    /// changes both, but not the record of the start.
    pub fn locate_started_node<'a>(&'a self, id: &NodeId, started: &'a StartedNode) -> (&'a str, &'a PeerId) {
        let moved = self.nodes.get(id).and_then(|managed| managed.moved.as_ref());
        let address = moved.map_or(started.address.as_str(), |moved| moved.address.as_str());
        let executor = moved
            .and_then(|moved| moved.executor.as_ref())
            .unwrap_or(&started.executor);
        (address, executor)
    }

    /// Ends the drain of a node. Other changes to the node are kept.
    pub fn undrain(&mut self, node: &NodeId) {
        let Some(managed) = self.nodes.get_mut(node).filter(|managed| managed.is_draining()) else {
            return;
        };

        let ManagedNode {
            moved, moves_ms, other, ..
        } = std::mem::take(managed);
        *managed = ManagedNode {
            moved,
            moves_ms,
            other,
            ..ManagedNode::default()
        };

        if *managed == ManagedNode::default() {
            self.nodes.remove(node);
        }
    }

    /// Records containers, or removes the records of nodes without one. `catalog` is the desired state with the nodes
    /// that the cluster started.
    pub(in super::super) fn record_containers(
        &mut self,
        containers: &BTreeMap<NodeId, Option<NodeContainer>>,
        catalog: &Catalog,
    ) {
        for (id, container) in containers {
            match container {
                Some(container) if catalog.nodes().any(|(_, node)| node.id == *id) => {
                    self.containers.insert(id.clone(), container.clone());
                }
                _ => {
                    self.containers.remove(id);
                }
            }
        }
    }

    pub(in super::super) fn blacklist(
        &mut self,
        server: &ServerId,
        until_ms: Option<u64>,
        reason: &str,
        write: &CatalogWrite,
    ) {
        // Remove expired entries, so that they do not accumulate.
        self.servers.retain(|_, entry| entry.is_blacklisted(write.at_ms));

        let entry = ManagedServer {
            blacklisted_until_ms: until_ms,
            reason: reason.to_owned(),
            at_ms: write.at_ms,
            by: write.by.as_str().to_owned(),
            discovered: false,
            other: JsonObject::new(),
        };
        self.servers.insert(server.clone(), entry);
    }

    /// Returns true if a server is on the blacklist, so that no node is moved to it.
    pub fn is_blacklisted(&self, server: &ServerId, wall_now_ms: u64) -> bool {
        self.servers
            .get(server)
            .is_some_and(|entry| entry.is_blacklisted(wall_now_ms))
    }
}
