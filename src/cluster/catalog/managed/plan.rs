//! Running plans and the results of earlier ones: the information that a new leader needs to continue the work of its
//! predecessor.
//!
//! A plan is committed before anything is done for it, and each step before the next one begins. A new leader
//! therefore finds every plan at a step whose previous steps are complete, and asks the executor for the state of the
//! current one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use evenkeel_core::model::{
    AdminState, DriverName, FailoverMode, Node, NodeId, PeerId, PlanId, PlanKind, PlanOutcome, PlanStep,
    PlanStepRecord, PoolName, RegionName, Revision, RunState, Server, ServerCandidate, ServerId,
};
use serde::{Deserialize, Serialize};

use super::super::json::JsonObject;
use super::NodeLoad;

/// The committed record of a plan to move, start or stop a node.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct Plan {
    /// Kind of the plan: move, start or stop.
    #[serde(rename = "plan")]
    pub kind: PlanKind,
    /// ID of the node that is moved, started or stopped.
    pub node: NodeId,
    /// Pool of the node that is moved, started or stopped.
    pub pool: PoolName,
    /// Region of the node that is moved, started or stopped.
    pub region: RegionName,
    /// Driver that carries out the plan. `None`: only the address in the catalog changes.
    #[serde(default)]
    pub driver: Option<DriverName>,
    /// Peer whose driver carries out the plan.
    #[serde(default)]
    pub executor: Option<PeerId>,
    /// Mode of the move: switch at once, or drain the node first.
    #[serde(default)]
    pub mode: FailoverMode,
    /// Server that the node runs on before the plan.
    #[serde(default)]
    pub from: Option<ServerId>,
    /// Address of the node before the plan. `None` for a node that is started.
    #[serde(default)]
    pub from_address: Option<String>,
    /// Server that the node will run on.
    #[serde(default)]
    pub to: Option<ServerId>,
    /// Data of the server in `from`, as it was when the plan was made.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from_server: Option<ServerSnapshot>,
    /// Data of the server in `to`, as it was when the plan was made.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to_server: Option<ServerSnapshot>,
    /// Server and address of the node in the desired state when the plan was made.
    #[serde(default)]
    pub written: Option<DesiredPlacement>,
    /// Step that the plan has reached.
    pub step: PlanStep,
    /// New address of the node, once it is known.
    #[serde(default)]
    pub address: Option<String>,
    /// Timeout for active requests of the node, in milliseconds.
    #[serde(default)]
    pub drain_timeout_ms: u64,
    /// Timeout for the node to be up, in milliseconds.
    #[serde(default)]
    pub verify_timeout_ms: u64,
    /// Reason for the plan: [`Self::VERDICT_DOWN`], [`Self::FORCED`].
    pub trigger: String,
    /// Observations that led to the plan, for people.
    #[serde(default)]
    pub evidence: String,
    /// Operator who requested the plan. Empty if the cluster made it automatically.
    #[serde(default)]
    pub by: String,
    /// Servers that were considered, the best first, with the results of their probes.
    #[serde(default)]
    pub candidates: Vec<ServerCandidate>,
    /// All steps so far, with their times and the terms of the leaders.
    #[serde(default)]
    pub steps: Vec<PlanStepRecord>,
    /// Description of the failure, if any.
    #[serde(default)]
    pub failure: Option<String>,
    /// Keys that this version does not know.
    #[serde(flatten)]
    pub other: JsonObject,
}

/// Copy of a server's data from the time when a plan was made. Users may delete the server before the plan ends, and
/// the plan must still be able to roll back.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct ServerSnapshot {
    /// Address of the server when the plan was made.
    pub address: String,
    /// Labels of the server when the plan was made.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<Arc<str>, Arc<str>>,
}

impl ServerSnapshot {
    /// Copies the current data of a server for a plan.
    pub fn of(server: &Server) -> Self {
        Self {
            address: server.address.to_string(),
            labels: server.labels.clone(),
        }
    }
}

/// Server and address of a node in the desired state.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct DesiredPlacement {
    /// Server that the node runs on.
    #[serde(default)]
    pub server: Option<ServerId>,
    /// Address that requests are sent to.
    pub address: String,
}

/// A plan to move, start or stop a node that has ended.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct PlanAttempt {
    /// ID of the plan that has ended.
    pub id: PlanId,
    /// Result with which the plan ended.
    pub outcome: PlanOutcome,
    /// Time of the end, in milliseconds since 1970.
    pub ended_ms: u64,
    /// The complete record of the plan.
    #[serde(flatten)]
    pub plan: Plan,
}

/// A change of the plans to move, start or stop nodes, written by the leader.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum PlanChange {
    /// A new plan. If it starts a node, the ID of the node is made from the name of the pool and the ID of the plan.
    Plan {
        /// The plan at its first step.
        #[serde(rename = "intent")]
        plan: Box<Plan>,
        /// Term of the leader that made the plan.
        term: u64,
    },
    /// A plan continues with its next step.
    Step {
        /// ID of the plan that continues.
        #[serde(rename = "intent")]
        plan_id: PlanId,
        /// Step that the plan leaves.
        from: PlanStep,
        /// Step that the plan reaches.
        to: PlanStep,
        /// New address of the node, once it is known.
        #[serde(default)]
        address: Option<String>,
        /// Description of the failure, if any.
        #[serde(default)]
        failure: Option<String>,
        /// Term of the leader that carries out the new step.
        term: u64,
    },
    /// A plan has ended.
    End {
        /// ID of the plan that ends.
        #[serde(rename = "intent")]
        plan_id: PlanId,
        /// Last step of the plan.
        from: PlanStep,
        /// Result with which the plan ends.
        outcome: PlanOutcome,
        /// Address of the node after a rollback. It may differ from the old one, because the engine may have assigned
        /// another port.
        #[serde(default)]
        address: Option<String>,
        /// Description of the failure, if any.
        #[serde(default)]
        failure: Option<String>,
        /// Average load of the other nodes, if the plan has started a node because of the load.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        load: Option<NodeLoad>,
    },
}

impl PlanChange {
    /// Returns a short description of the change, for the history of the catalog.
    pub fn summary(&self) -> String {
        match self {
            Self::Plan { plan, .. } => format!("plan: {} node \"{}\"", plan.kind.name(), plan.node),
            Self::Step { plan_id, to, .. } => format!("plan {plan_id}: {}", to.name()),
            Self::End { plan_id, outcome, .. } => format!("plan {plan_id}: {}", outcome.name()),
        }
    }
}

impl Plan {
    /// The [`Self::trigger`] of plans that an operator requested.
    pub const FORCED: &'static str = "forced";
    /// The [`Self::trigger`] of plans that are the remedy of an alert.
    pub const REMEDY: &'static str = "remedy";
    /// The [`Self::trigger`] of plans that were made because the node is down.
    pub const VERDICT_DOWN: &'static str = "verdict_down";
    /// The [`Self::trigger`] of plans that were made because a speed test reached no endpoint through the node.
    pub const ENDPOINTS_UNREACHABLE: &'static str = "endpoints_unreachable";

    /// Returns true if the plan is running, so that no other plan can begin in its region.
    pub fn is_under_way(&self) -> bool {
        self.step != PlanStep::Abandoned
    }

    /// Returns the time when the plan was made, in milliseconds since 1970.
    pub fn at_ms(&self) -> u64 {
        self.steps.first().map_or(0, |record| record.at_ms)
    }

    /// Returns true if requests already go to the new address of the moved node.
    pub(super) fn uses_new_address(&self) -> bool {
        match self.step {
            // The node was up at its new address before the executor stopped responding.
            PlanStep::Abandoned => self.last_active_step() == Some(PlanStep::Finish),
            step => matches!(step, PlanStep::Verify | PlanStep::Finish),
        }
    }

    /// Returns the last step before the plan was abandoned.
    pub fn last_active_step(&self) -> Option<PlanStep> {
        self.steps
            .iter()
            .rev()
            .map(|record| record.step)
            .find(|step| *step != PlanStep::Abandoned)
    }

    /// Makes the node reflect the current step of this plan: stopping, draining, or at its new address.
    pub(super) fn apply_to(&self, id: PlanId, node: &mut Node) {
        let is_stopping =
            self.kind == PlanKind::Stop && matches!(self.step, PlanStep::Drain | PlanStep::Act | PlanStep::Abandoned);
        if is_stopping {
            node.run = RunState::Stopping;
        }

        let is_moving = self.kind == PlanKind::Move && matches!(self.step, PlanStep::Drain | PlanStep::Act);
        if (is_stopping || is_moving) && self.mode == FailoverMode::Graceful && node.admin == AdminState::Enabled {
            let begun = Revision::new(id.revision()).unwrap_or(Revision::ZERO);
            node.admin = AdminState::Draining {
                begun,
                timeout: Some(Duration::from_millis(self.drain_timeout_ms)),
            };
        }

        if self.kind == PlanKind::Move
            && self.uses_new_address()
            && let Some(address) = self.address.as_ref().and_then(|address| address.parse().ok())
        {
            node.address = address;
            node.server.clone_from(&self.to);
        }
    }
}
