//! Requests of leaders to executors, and their responses. Peers exchange them as JSON.

use evenkeel_core::model::{DriverName, NodeId, PlanId, Term};
use serde::{Deserialize, Serialize};

use super::container_measurement::{MeasurementRequest, MeasurementResult};
use super::effect::{Effect, EffectResult, NodeUsage};

/// A request to an executor.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ExecutorRequest {
    /// Lists the drivers and their nodes.
    Describe,
    /// Carries out an effect. If the request is repeated, the effect does not run again, and the response has its state
    /// or result.
    Act {
        /// Name of the driver that carries out the effect.
        driver: DriverName,
        /// The effect to carry out.
        effect: Box<Effect>,
    },
    /// Confirms the term that may change this node, in response to [`ExecutorResponse::NoFence`]. A leader may send
    /// this only if it has verified its lease after it received that response.
    Fence {
        /// Id of the node whose last term the executor does not know.
        node: NodeId,
        /// Term of the leader that sends this confirmation.
        term: Term,
        /// The challenge from [`ExecutorResponse::NoFence`].
        challenge: u64,
    },
    /// Measures something from inside a node. This changes nothing, so any peer may request it.
    Measure {
        /// Id of the node from which to measure.
        node: NodeId,
        /// The measurement to make.
        measure: MeasurementRequest,
    },
}

impl DriverStatus {
    /// Returns the usage of a node.
    pub fn usage_of(&self, node: &NodeId) -> Option<NodeUsage> {
        self.nodes.iter().find(|usage| usage.node == *node).cloned()
    }
}

/// The response of an executor.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ExecutorResponse {
    /// Response to [`ExecutorRequest::Describe`].
    Described(DriverList),
    /// The effect is running. Repeat the request to get its result.
    Running,
    /// The effect succeeded, with this result.
    Done(EffectResult),
    /// The effect failed.
    Failed {
        /// Reason why the effect failed, in one line.
        why: String,
    },
    /// A later term or a later plan has changed the node. Nothing was done.
    Stale {
        /// The highest term of all requests for the node.
        term: Term,
        /// The latest plan that has begun an action on the node.
        #[serde(rename = "intent")]
        plan_id: Option<PlanId>,
    },
    /// The executor does not know which term last changed the node, because its data folder is new or damaged. Nothing
    /// was done.
    NoFence {
        /// The value to return in [`ExecutorRequest::Fence`].
        challenge: u64,
    },
    /// The executor has stored the term, and accepts requests of its leader for the node.
    Fenced,
    /// The result of a measurement; `None` if no driver of this executor has the node.
    Measured(Option<MeasurementResult>),
    /// Nothing was done, and a later request may succeed: there is no such driver, there are too many requests, or the
    /// disk fails.
    Unable {
        /// Reason why nothing was done, in one line.
        why: String,
    },
}

/// The drivers of an executor.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub struct DriverList {
    /// The drivers of the executor, with their nodes.
    #[serde(default)]
    pub drivers: Vec<DriverStatus>,
}

/// One driver of an executor.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct DriverStatus {
    /// Name of the driver in the settings of its peer.
    pub name: DriverName,
    /// Nodes of the driver, if it can report them.
    #[serde(default)]
    pub nodes: Vec<NodeUsage>,
    /// The reason why the driver does not work at the moment, in one line; `None` if it works.
    #[serde(default)]
    pub failing: Option<String>,
    /// True if the driver does not know the addresses of its nodes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cannot_locate: bool,
    /// True if the driver starts nodes without a server on the machine of the peer, whatever their region is.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ignores_regions: bool,
}
