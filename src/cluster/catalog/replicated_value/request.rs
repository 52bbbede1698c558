//! The first step of a write: the checks and changes that need no valid catalog.

use evenkeel_core::model::{Catalog, NodeId, ServerId};

use super::super::discovered::Discovered;
use super::super::json::JsonObject;
use super::super::managed::ManagedState;
use super::super::resource::{self, ResourceError, ResourceKind, ResourceName};
use super::super::write::{CatalogChange, CatalogWrite, CatalogWriteError, InvalidSetting};
use super::CatalogBody;

impl CatalogBody {
    /// Returns the desired state and the changes on top of it, as the author of a write requests them.
    pub(super) fn apply_request(
        &self,
        write: &CatalogWrite,
        revision: u64,
        discovered: &Discovered,
    ) -> Result<(JsonObject, ManagedState), CatalogWriteError> {
        let mut desired = self.desired.clone();
        let mut managed = self.managed.clone();

        match &write.change {
            CatalogChange::Apply { desired: new } | CatalogChange::Rollback { desired: new, .. } => {
                desired.clone_from(new);
            }
            CatalogChange::Put {
                name,
                pool,
                content,
                mode,
            } => {
                resource::put_resource(&mut desired, name, pool.as_deref(), content.clone(), *mode)
                    .map_err(|error| error_from_resource(&error))?;
            }
            CatalogChange::Delete { name } => {
                resource::delete_resource(&mut desired, name).map_err(|error| error_from_resource(&error))?;
            }
            CatalogChange::Drain { node, timeout_ms } => {
                let is_discovered = self.require_node(node, discovered)?;
                managed.drain(node, *timeout_ms, revision, write);
                if let Some(entry) = managed.nodes.get_mut(node) {
                    entry.discovered = is_discovered;
                }
            }
            CatalogChange::Undrain { node } => {
                self.require_node(node, discovered)?;
                managed.undrain(node);
            }
            CatalogChange::Unblacklist { server } => {
                self.require_server(server, discovered)?;
                managed.servers.remove(server);
            }
            CatalogChange::Blacklist {
                server,
                duration_ms,
                reason,
            } => {
                let is_discovered = self.require_server(server, discovered)?;
                let until_ms = duration_ms.map(|duration_ms| write.at_ms.saturating_add(duration_ms));
                managed.blacklist(server, until_ms, reason, write);
                if let Some(entry) = managed.servers.get_mut(server) {
                    entry.discovered = is_discovered;
                }
            }
            CatalogChange::TargetElectors(target) => managed.target_electors.clone_from(target),
            CatalogChange::EndEvacuation(plan) => managed.evacuations.retain(|moved| moved.plan != *plan),
            CatalogChange::Electors { .. }
            | CatalogChange::Shift(_)
            | CatalogChange::Drill(_)
            | CatalogChange::Plan(_)
            | CatalogChange::Relocate(_)
            | CatalogChange::Containers(_)
            | CatalogChange::Alert(_)
            | CatalogChange::PrivateRegion(_)
            | CatalogChange::Silence(_) => {}
        }

        if !matches!(write.change, CatalogChange::Rollback { .. }) {
            managed.forget_public_regions(&self.desired, &desired);
        }
        Ok((desired, managed))
    }

    /// Returns an error if a new node of the desired catalog has the name of a node that the cluster started.
    pub(super) fn check_names_of_new_nodes(
        &self,
        managed: &ManagedState,
        catalog: &Catalog,
    ) -> Result<(), CatalogWriteError> {
        let name = |id: &NodeId| ResourceName {
            kind: ResourceKind::Node,
            id: id.to_string(),
        };
        let is_new = |id: &NodeId| resource::find_resource(&self.desired, &name(id)).is_none();

        let mut ids = catalog.nodes().map(|(_, node)| &node.id);
        if let Some(id) = ids.find(|id| managed.started.contains_key(*id) && is_new(id)) {
            let message = format!("the name \"{id}\" is already used by a node that the cluster started");
            return Err(CatalogWriteError::Conflict { message });
        }
        Ok(())
    }

    /// Checks that the catalog, resource or text that the write is about has not changed since the author read it.
    pub(super) fn check_conditions(&self, write: &CatalogWrite) -> Result<(), CatalogWriteError> {
        if write.edit.is_some_and(|edit| edit.stored != self.text_hash()) {
            let etag = self.etag().to_string();
            return Err(CatalogWriteError::Changed { etag });
        }

        let Some(expected) = write.if_match else { return Ok(()) };
        let now = resource::find_etag(&self.desired, write.change.resource().as_ref());
        match now {
            Some(now) if now == expected => Ok(()),
            Some(now) => Err(CatalogWriteError::Changed { etag: now.to_string() }),
            None => Err(CatalogWriteError::Changed { etag: String::new() }),
        }
    }

    /// Returns an error if a node is unknown, and true if it is or was discovered.
    fn require_node(&self, node: &NodeId, discovered: &Discovered) -> Result<bool, CatalogWriteError> {
        let name = ResourceName {
            kind: ResourceKind::Node,
            id: node.to_string(),
        };
        match resource::find_resource(&self.desired, &name) {
            Some(_) => Ok(false),
            None if self.managed.started.contains_key(node) => Ok(false),
            None if self.managed.nodes.get(node).is_some_and(|entry| entry.discovered) => Ok(true),
            None if discovered.nodes.iter().any(|(_, found)| found.id == *node) => Ok(true),
            None => Err(error_from_resource(&ResourceError::NotFound(name))),
        }
    }

    /// Returns an error if a server is unknown, and true if it is or was discovered.
    fn require_server(&self, server: &ServerId, discovered: &Discovered) -> Result<bool, CatalogWriteError> {
        let name = ResourceName {
            kind: ResourceKind::Server,
            id: server.to_string(),
        };
        match resource::find_resource(&self.desired, &name) {
            Some(_) => Ok(false),
            None if self.managed.servers.get(server).is_some_and(|entry| entry.discovered) => Ok(true),
            None if discovered.servers.iter().any(|found| found.id == *server) => Ok(true),
            None => Err(error_from_resource(&ResourceError::NotFound(name))),
        }
    }
}

fn error_from_resource(error: &ResourceError) -> CatalogWriteError {
    let message = error.to_string();
    match error {
        ResourceError::NotFound(_) => CatalogWriteError::NotFound { message },
        ResourceError::NothingToReplace(_) => CatalogWriteError::Missing { message },
        ResourceError::Exists(_) => CatalogWriteError::Conflict { message },
        ResourceError::OtherName { kind, .. } => CatalogWriteError::Invalid {
            faults: vec![InvalidSetting {
                key: kind.id_key().to_owned(),
                found: None,
                wrong: message,
                allowed: None,
                hint: Some("remove it from the body, or write the same name as in the path".to_owned()),
            }],
        },
        ResourceError::PoolMissing(_) => CatalogWriteError::Invalid {
            faults: vec![InvalidSetting {
                key: "pool".to_owned(),
                found: None,
                wrong: message,
                allowed: None,
                hint: Some("add ?pool=NAME to the request path, or correct the name of the node".to_owned()),
            }],
        },
    }
}
