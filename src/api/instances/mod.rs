//! The instances that sources have found, and the origin of each node.

pub(crate) mod app;
pub(crate) mod command;
pub(crate) mod registration;

use std::collections::BTreeMap;
use std::time::Instant;

use axum::extract::State;
use axum::http::Uri;
use axum::response::Response;
use evenkeel_control::discovery::InstanceStatus;
use evenkeel_core::model::{Node, NodeAddress, NodeId, PeerId, PoolName, RunState};
use evenkeel_core::sys;
use schemars::JsonSchema;
use serde::Serialize;

use super::operation::error::ApiError;
use super::operation::list::{PageRequest, QueryParams};
use super::operation::values::{rfc3339_from_ms, whole_ms};
use crate::peer::Handles;

/// The source of a node, and the end of its lease.
#[derive(Clone, JsonSchema, Serialize)]
#[schemars(rename = "Source")]
pub(crate) struct SourceResponse {
    /// `catalog`, `scaling`, `docker`, `exec` or `registered`.
    kind: &'static str,
    /// The peer that reads the source, or that gets the renewals.
    peer: Option<PeerId>,
    /// True if only that peer can reach the instance.
    local: bool,
    /// The end of the lease; `null`: the node counts for as long as its source lists it. If the peer is silent, the
    /// node stays after this time while it passes its health checks.
    pub(crate) until: Option<String>,
}

impl SourceResponse {
    fn from_instance(instance: &InstanceStatus) -> Self {
        let (kind, peer) = (instance.source.kind(), Some(instance.peer.clone()));
        Self { kind, peer, local: instance.is_local, until: instance.until.map(format_instant) }
    }

    /// Describes the source for people.
    pub(crate) fn describe(&self) -> String {
        let peer = self.peer.as_ref().map(|peer| format!(" at {peer}")).unwrap_or_default();
        format!("{}{peer}{}", self.kind, if self.local { ", only for this peer" } else { "" })
    }
}

/// The sources of all nodes at one moment.
pub(crate) struct NodeSources<'a> {
    handles: &'a Handles,
    discovered: BTreeMap<NodeId, InstanceStatus>,
}

impl<'a> NodeSources<'a> {
    pub(crate) fn new(handles: &'a Handles) -> Self {
        let used = handles.discovery.instances().into_iter().filter(|instance| instance.refusal.is_none());
        Self { handles, discovered: used.map(|instance| (instance.id.clone(), instance)).collect() }
    }

    /// Returns the source of a node.
    pub(crate) fn of(&self, node: &Node) -> SourceResponse {
        if let Some(instance) = self.discovered.get(&node.id) {
            return SourceResponse::from_instance(instance);
        }
        let state = self.handles.state();
        let is_started = state.applied.managed().is_some_and(|managed| managed.started.contains_key(&node.id));
        let kind = if is_started || node.run == RunState::Starting { "scaling" } else { "catalog" };
        SourceResponse { kind, peer: None, local: false, until: None }
    }
}

/// A running container, an entry of a command's list, or a registration.
#[derive(JsonSchema, Serialize)]
#[schemars(rename = "Instance")]
pub(crate) struct InstanceResponse {
    /// Also the id of its node.
    id: NodeId,
    /// `null` if its labels are invalid.
    pool: Option<PoolName>,
    /// `null` if its labels are invalid.
    address: Option<NodeAddress>,
    source: SourceResponse,
    /// The reason why it is no node at this peer; `null` if it is one.
    refusal: Option<String>,
}

/// `GET /api/v1/instances`: lists the instances that the sources of all peers have found.
pub(crate) async fn list(State(handles): State<Handles>, uri: Uri) -> Result<Response, ApiError> {
    let page = PageRequest::from_params(&QueryParams::from_uri(&uri, &PageRequest::PARAMS)?)?;
    let show = |of: &InstanceStatus| InstanceResponse {
        id: of.id.clone(),
        pool: of.pool.clone(),
        address: of.address.clone(),
        source: SourceResponse::from_instance(of),
        refusal: of.refusal.clone(),
    };
    Ok(page.paginate(handles.discovery.instances(), |of| of.id.as_str(), show, &handles))
}

/// Formats a time in the past or the future by the wall clock.
pub(crate) fn format_instant(at: Instant) -> String {
    let (now, now_ms) = (sys::now(), sys::wall_now_ms());
    let (ahead, behind) = (at.saturating_duration_since(now), now.saturating_duration_since(at));
    rfc3339_from_ms(now_ms.saturating_add(whole_ms(ahead)).saturating_sub(whole_ms(behind)))
}
