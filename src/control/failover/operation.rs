//! Operations that operators request from the leader, and the responses. Peers exchange them as JSON.

use evenkeel_cluster::link::PeerCall;
use evenkeel_cluster::wire::Query;
use evenkeel_core::model::{FailoverMode, NodeId, PlanId, PoolName, RegionName, ServerCandidate, ServerId};
use serde::{Deserialize, Serialize};

use super::constraint::ONE_PLAN_IN_A_REGION;

/// A request of an operator, or of an alert with a remedy, for a failover action.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct ManualOperation {
    /// Action that the operator, or the remedy of an alert, requests.
    pub what: OperationAction,
    /// Name of the operator, as given with the request.
    #[serde(default)]
    pub by: String,
    /// Description of the alert whose remedy this is; `None`: an operator requested the action.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub evidence: Option<String>,
}

impl PeerCall for ManualOperation {
    type Response = OperationResponse;

    fn query(&self) -> serde_json::Result<Query> {
        serde_json::to_vec(self).map(Query::Operate)
    }
}

/// An action that an operator can request.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum OperationAction {
    /// Moves a node to another server.
    Move {
        /// Id of the node that is to move.
        node: NodeId,
        /// Server to which the node moves; `None`: the best one.
        #[serde(default)]
        to: Option<ServerId>,
        /// Mode in which the node leaves its server; `None`: the mode of its pool.
        #[serde(default)]
        mode: Option<FailoverMode>,
        /// True if the node may move even if it moved too often or too recently.
        #[serde(default)]
        ignores_limits: bool,
    },
    /// Starts or stops one node of a pool.
    Scale {
        /// Name of the pool in which a node is started or stopped.
        pool: PoolName,
        /// Region in which the node is started or stopped.
        region: RegionName,
        /// True to start a node, false to stop one.
        up: bool,
    },
    /// Starts the first node of a pool, unless it has one or one is starting. Leaders of the first releases cannot read
    /// this.
    Wake {
        /// Name of the pool that is asleep.
        pool: PoolName,
        /// The preferred region of the node.
        region: RegionName,
    },
    /// Removes a node that scaling started, without a command to its driver: its machine is gone for good, together
    /// with the peer that could stop it.
    Forget {
        /// Id of the started node that is gone for good.
        node: NodeId,
    },
    /// Closes an abandoned plan. The operator confirms that everything it left behind is in order.
    Resolve {
        /// Id of the abandoned plan that is to be closed.
        #[serde(rename = "intent")]
        plan_id: PlanId,
    },
}

/// Response to an operator's request for a failover action.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum OperationResponse {
    /// A plan for the request was committed, and is now carried out.
    Planned {
        /// Id of the plan that was committed for the request.
        #[serde(rename = "intent")]
        plan_id: PlanId,
        /// Id of the node. A new node is named after the plan.
        node: NodeId,
        /// Server to which the node moves.
        #[serde(default)]
        to: Option<ServerId>,
        /// Servers that were considered for the node, each with the finding.
        #[serde(default)]
        candidates: Vec<ServerCandidate>,
    },
    /// The abandoned plan was closed.
    Resolved {
        /// Id of the abandoned plan that was closed.
        #[serde(rename = "intent")]
        plan_id: PlanId,
    },
    /// The request was rejected, or its result is unknown.
    Refused(OperationError),
}

/// Reason why an operator's request was rejected, or why its result is unknown.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize, thiserror::Error)]
#[serde(rename_all = "snake_case", tag = "refused")]
pub enum OperationError {
    /// The node, pool or plan does not exist.
    #[error("{message}")]
    NotFound {
        /// Error message that names the missing node, pool or plan.
        message: String,
    },
    /// A constraint does not allow the plan.
    #[error("{reason}")]
    Against {
        /// Name of the constraint, such as `moves_per_hour` or `candidates`.
        constraint: String,
        /// Reason why the constraint does not allow the plan, as text for users.
        reason: String,
        /// Servers that were considered for the node, each with the finding.
        #[serde(default)]
        candidates: Vec<ServerCandidate>,
    },
    /// There is no leader, or it cannot carry out the operation now. Nothing was done.
    #[error("{message}")]
    Unavailable {
        /// Reason why no leader can carry out the operation now, as text for users.
        message: String,
    },
    /// The peer that got the request is not the leader. Peers send this error only to each other.
    #[error("this peer is not the leader")]
    NotLeading,
    /// It is not known whether the operation was carried out. It may still be.
    #[error("it is not known whether the request was carried out; check `evenkeel failover`")]
    OutcomeUnknown,
}

impl OperationError {
    /// Creates the error for a request that violates a constraint before any server is considered.
    pub(super) fn against(constraint: &str, reason: String) -> Self {
        Self::Against {
            constraint: constraint.to_owned(),
            reason,
            candidates: Vec::new(),
        }
    }

    /// Returns whether the request was rejected only because another plan is in progress in its region.
    pub fn is_region_busy(&self) -> bool {
        matches!(self, Self::Against { constraint, .. } if constraint == ONE_PLAN_IN_A_REGION)
    }
}
