//! The instances that sources have found, and the origin of each node.

#[cfg(feature = "cli")]
pub(crate) mod app;
#[cfg(feature = "cli")]
pub(crate) mod command;
pub(crate) mod registration;

use std::collections::BTreeMap;
use std::time::Instant;

use evenkeel_control::discovery::InstanceStatus;
use evenkeel_core::model::{Node, NodeAddress, NodeId, PeerId, PoolName, RunState};
use evenkeel_core::sys;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::operation::{
    ApiError, ApiRoute, Call, Endpoint, ListResponse, Open, Operation, endpoints_of, rfc3339_from_ms, whole_ms,
};
use crate::peer::Handles;

pub(crate) fn endpoints() -> Vec<Endpoint> {
    endpoints_of![ListInstances, registration::RegisterInstance, registration::Deregister]
}

/// The source of a node, and the end of its lease.
#[derive(Clone, Debug, Default, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "Source")]
pub(crate) struct SourceResponse {
    /// `catalog`, `scaling`, `docker`, `exec` or `registered`.
    pub(crate) kind: String,
    /// The peer that reads the source, or that gets the renewals.
    pub(crate) peer: Option<PeerId>,
    /// True if only that peer can reach the instance.
    pub(crate) local: bool,
    /// The end of the lease; `null`: the node counts for as long as its source lists it. If the peer is silent, the
    /// node stays after this time while it passes its health checks.
    pub(crate) until: Option<String>,
}

impl SourceResponse {
    fn from_instance(instance: &InstanceStatus) -> Self {
        Self {
            kind: instance.source.kind().to_owned(),
            peer: Some(instance.peer.clone()),
            local: instance.is_local,
            until: instance.until.map(format_instant),
        }
    }

    /// Describes the source for people.
    pub(crate) fn describe(&self) -> String {
        let peer = self.peer.as_ref().map(|peer| format!(" at {peer}")).unwrap_or_default();
        format!(
            "{}{peer}{}",
            self.kind,
            if self.local { ", only for this peer" } else { "" }
        )
    }
}

/// The sources of all nodes at one moment.
pub(crate) struct NodeSources<'a> {
    handles: &'a Handles,
    discovered: BTreeMap<NodeId, InstanceStatus>,
}

impl<'a> NodeSources<'a> {
    pub(crate) fn new(handles: &'a Handles) -> Self {
        let used = handles
            .discovery
            .instances()
            .into_iter()
            .filter(|instance| instance.refusal.is_none());
        Self {
            handles,
            discovered: used.map(|instance| (instance.id.clone(), instance)).collect(),
        }
    }

    /// Returns the source of a node.
    pub(crate) fn of(&self, node: &Node) -> SourceResponse {
        if let Some(instance) = self.discovered.get(&node.id) {
            return SourceResponse::from_instance(instance);
        }
        let is_started = self.handles.state().applied.is_started(&node.id);
        let kind = if is_started || node.run == RunState::Starting {
            "scaling"
        } else {
            "catalog"
        };
        SourceResponse {
            kind: kind.to_owned(),
            ..SourceResponse::default()
        }
    }
}

/// A running container, an entry of a command's list, or a registration.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "Instance")]
pub(crate) struct InstanceResponse {
    /// Also the id of its node.
    pub(crate) id: NodeId,
    /// `null` if its labels are invalid.
    pub(crate) pool: Option<PoolName>,
    /// `null` if its labels are invalid.
    pub(crate) address: Option<Open<NodeAddress>>,
    pub(crate) source: SourceResponse,
    /// The reason why it is no node at this peer; `null` if it is one.
    pub(crate) refusal: Option<String>,
}

#[derive(Deserialize, JsonSchema, Serialize)]
pub(crate) struct ListInstances {}

impl Operation for ListInstances {
    const ROUTE: ApiRoute = ApiRoute::list("/api/v1/instances", "List discovered and registered instances");
    type Response = ListResponse<InstanceResponse>;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let show = |instance: InstanceStatus| InstanceResponse {
            source: SourceResponse::from_instance(&instance),
            id: instance.id,
            pool: instance.pool,
            address: instance.address.map(Open::from),
            refusal: instance.refusal,
        };
        Ok(call.paginate(
            call.handles.discovery.instances(),
            |instance| instance.id.to_string(),
            show,
        ))
    }
}

/// Formats a time in the past or the future by the wall clock.
pub(crate) fn format_instant(at: Instant) -> String {
    let now = sys::now();
    let now_ms = sys::wall_now_ms();
    let ahead = at.saturating_duration_since(now);
    let behind = now.saturating_duration_since(at);
    rfc3339_from_ms(now_ms.saturating_add(whole_ms(ahead)).saturating_sub(whole_ms(behind)))
}
