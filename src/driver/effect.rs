//! The interface of drivers: the effects that they carry out, and their results.

use std::collections::BTreeMap;
use std::fmt::{self, Debug};
use std::sync::Arc;

use async_trait::async_trait;
use evenkeel_core::model::{DriverName, NodeId, PlanId, PoolName, RegionName, ServerId, Term};
use serde::{Deserialize, Serialize};

use super::container_measurement::{MeasurementRequest, MeasurementResult};
use super::location::{ContainerAddresses, ContainerLocation};

/// An action that a driver carries out on a node.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum DriverAction {
    /// Checks if the server `to` is usable. Changes nothing.
    Probe,
    /// Moves the node to the server `to`. Its previous state is kept, so that it can move back.
    Switch,
    /// Makes a switch permanent. The previous state may be removed.
    Finish,
    /// Reverts a switch, whether it was completed, partly done or never started. The node runs on `from` again.
    Undo,
    /// Starts a new node.
    Start,
    /// Stops and removes a node that was started.
    Stop,
}

impl DriverAction {
    /// All actions.
    pub const ALL: [Self; 6] = [
        Self::Probe,
        Self::Switch,
        Self::Finish,
        Self::Undo,
        Self::Start,
        Self::Stop,
    ];

    /// Returns the name of the action, as in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Probe => "probe",
            Self::Switch => "switch",
            Self::Finish => "finish",
            Self::Undo => "undo",
            Self::Start => "start",
            Self::Stop => "stop",
        }
    }
}

impl fmt::Display for DriverAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// One step of a plan, for a driver.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Effect {
    /// The action to carry out.
    pub action: DriverAction,
    /// Id of the plan, which all its steps share. Of two plans for a node, the later one has the greater id.
    #[serde(rename = "intent")]
    pub plan_id: PlanId,
    /// Term of the leader that requests the effect.
    pub term: Term,
    /// The node that the action is about.
    pub node: EffectNode,
    /// The current server of the node; `None` if it is unknown, or if the node is being started.
    #[serde(default)]
    pub from: Option<EffectServer>,
    /// The new server of the node; `None` if the driver needs no server, or if the node is being stopped.
    #[serde(default)]
    pub to: Option<EffectServer>,
    /// True if the effect was started before, and it is unknown how much of it was done.
    #[serde(default)]
    pub again: bool,
}

impl Effect {
    /// Returns true if this text is part of a name or an address in the effect. These are public, so the text is not a
    /// secret.
    pub(crate) fn is_public_text(&self, text: &str) -> bool {
        let node = &self.node;
        let servers = [&self.from, &self.to]
            .into_iter()
            .flatten()
            .flat_map(|server| [server.id.as_str(), server.address.as_str()]);
        let mut names = [node.id.as_str(), node.pool.as_str(), node.region.as_str()]
            .into_iter()
            .chain(node.address.as_deref())
            .chain(servers);

        names.any(|name| name.contains(text)) || self.plan_id.to_string() == text
    }
}

/// The node of an effect.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct EffectNode {
    /// Id of the node that the action is about.
    pub id: NodeId,
    /// Pool of the node that the action is about.
    pub pool: PoolName,
    /// Region of the node that the action is about.
    pub region: RegionName,
    /// Current address for requests, as `host:port` or `https://host:port`; `None` if the node is being started.
    #[serde(default)]
    pub address: Option<String>,
}

/// A server that a node runs on, as drivers see it.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct EffectServer {
    /// Id of the server in the catalog.
    pub id: ServerId,
    /// Address of the server: a host, with an optional port.
    pub address: String,
    /// Labels of the server in the settings.
    #[serde(default)]
    pub labels: BTreeMap<Arc<str>, Arc<str>>,
}

/// The result of an effect that succeeded.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct EffectResult {
    /// New address of the node, in the format of [`NodeAddress`](evenkeel_core::model::NodeAddress); `None` if it has
    /// not changed.
    #[serde(default)]
    pub address: Option<String>,
    /// Short description of what the driver did, for people.
    #[serde(default)]
    pub note: String,
}

/// The error of an effect that failed, and may be partly done. An [`DriverAction::Undo`] may follow in any case.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize, thiserror::Error)]
#[error("{why}")]
pub struct EffectError {
    /// One line for people, with the failed request and its response.
    pub why: String,
}

impl EffectError {
    /// Creates an error with this reason.
    pub fn new(why: impl Into<String>) -> Self {
        Self { why: why.into() }
    }
}

/// Resource usage of a node, as reported by its driver.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct NodeUsage {
    /// Id of the node that the driver runs.
    pub node: NodeId,
    /// CPU usage in percent of the processors that the node may use; `None` if it was not measured yet.
    #[serde(default)]
    pub cpu_percent: Option<f64>,
    /// Memory in MB without caches, which can be freed; `None` if it was not measured yet.
    #[serde(default)]
    pub memory_mb: Option<f64>,
    /// Result of the container's health check, false until it first succeeds; `None` if the container has none.
    #[serde(default)]
    pub is_healthy: Option<bool>,
    /// Current addresses of the container; `None` if the node has no container, or if the peer has an earlier version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub location: Option<ContainerAddresses>,
}

/// Carries out effects on nodes.
///
/// Effects on the same node run one after the other, except probes, which change nothing. Effects on different nodes
/// run concurrently. The future of [`Driver::act`] is not dropped while the peer is running.
#[async_trait]
pub trait Driver: Debug + Send + Sync {
    /// Carries out an effect, within a timeout from the settings of the driver. It must be idempotent: if the same
    /// effect is requested again, work that is already done is not repeated.
    async fn act(&self, effect: &Effect) -> Result<EffectResult, EffectError>;

    /// Returns texts that may be secret: the values of the environment in which this effect is carried out. They are
    /// removed from all messages of the driver.
    fn secrets(&self, _effect: &Effect) -> Vec<String> {
        Vec::new()
    }

    /// Measures something from inside a node. Returns `None` if the driver does not have the node.
    async fn measure_inside(
        &self,
        _node: &NodeId,
        _measure: &MeasurementRequest,
    ) -> Result<Option<MeasurementResult>, EffectError> {
        Ok(None)
    }

    /// Returns the nodes of this driver on this machine, with their usage. The list is empty if the driver cannot know
    /// them.
    async fn usage(&self) -> Result<Vec<NodeUsage>, EffectError> {
        Ok(Vec::new())
    }

    /// Returns whether the driver knows the addresses of its nodes. If it does not, addresses that it once reported no
    /// longer count.
    fn can_locate(&self) -> bool {
        true
    }

    /// Returns whether the driver starts nodes without a server on this machine, whatever their region is.
    fn ignores_regions(&self) -> bool {
        false
    }

    /// Looks for its nodes soon, because they may have other addresses now. A driver that notices each change itself
    /// does nothing.
    fn locate_soon(&self) {}

    /// Calls `publish` with the addresses of all containers of nodes, now and after each change, while the future is
    /// polled. A driver that does not know them never calls it.
    async fn watch_locations(&self, _publish: &(dyn Fn(Vec<ContainerLocation>) + Send + Sync)) {
        std::future::pending::<()>().await;
    }
}

/// The drivers of a peer, by name.
pub(crate) type Drivers = BTreeMap<DriverName, Arc<dyn Driver>>;
