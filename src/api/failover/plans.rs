//! Manual plans: moving nodes, scaling pools, and resolving abandoned plans. The leader decides whether they are
//! possible.

use std::fmt;

use axum::http::StatusCode;
use evenkeel_control::failover::{ManualOperation, OperationAction, OperationError, OperationResponse};
use evenkeel_core::model::{FailoverMode, NodeId, PlanId, PlanOutcome, ServerCandidate, ServerId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{find_region, find_server};
use crate::api::operation::write::IDEMPOTENCY_KEY;
use crate::api::operation::{
    ApiError, ApiRoute, Call, Operation, Operator, PlanRejection, ServerErrorCode, find_catalog_pool, find_name,
    parse_node_id,
};

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
#[serde(deny_unknown_fields)]
#[schemars(rename = "MoveAsked")]
pub(crate) struct MoveNode {
    /// The node to move.
    pub(crate) node: String,
    /// Target server; default: the best one that responds.
    #[cfg_attr(feature = "cli", arg(long, value_name = "SERVER"))]
    pub(crate) to: Option<String>,
    /// Default: `failover.mode` of the pool.
    #[cfg_attr(feature = "cli", arg(skip))]
    pub(crate) mode: Option<FailoverMode>,
    /// Ignore the limits `moves_per_hour` and `cooldown` of the pool.
    #[cfg_attr(feature = "cli", arg(long))]
    #[serde(default)]
    pub(crate) ignore_limits: bool,
}

impl Operation for MoveNode {
    const ROUTE: ApiRoute =
        ApiRoute::post("/api/v1/nodes/{node}/move", Operator, "Move a node to another server").with_statuses(&[202]);
    type Response = PlanResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let node = parse_node_id(&call.handles, &self.node)?;
        let to = self.to.map(|to| find_server(&call.handles, &to)).transpose()?;
        request_plan(
            call,
            OperationAction::Move {
                node,
                to,
                mode: self.mode,
                ignores_limits: self.ignore_limits,
            },
        )
        .await
    }
}

#[derive(Clone, Copy, Debug, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[cfg_attr(feature = "cli", derive(clap::ValueEnum))]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "Direction")]
pub(crate) enum ScaleDirection {
    Up,
    Down,
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ScaleAsked")]
pub(crate) struct ScalePool {
    /// The pool.
    pub(crate) pool: String,
    /// The region in which the node is started or stopped.
    pub(crate) region: String,
    /// Start a node (up), or stop one that was started by scaling (down).
    pub(crate) direction: ScaleDirection,
}

impl Operation for ScalePool {
    const ROUTE: ApiRoute = ApiRoute::post(
        "/api/v1/pools/{pool}/scale",
        Operator,
        "Start a node in a region, or stop one that was started by scaling",
    )
    .with_statuses(&[202]);
    type Response = PlanResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let action = OperationAction::Scale {
            pool: find_catalog_pool(&call.handles, &self.pool)?,
            region: find_region(&call.handles, &self.region)?,
            up: self.direction == ScaleDirection::Up,
        };
        request_plan(call, action).await
    }
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
pub(super) struct ResolvePlan {
    /// Id of the plan, such as i42; `evenkeel failover` lists all plans.
    pub(super) plan: String,
}

impl Operation for ResolvePlan {
    const ROUTE: ApiRoute = ApiRoute::post(
        "/api/v1/failover/plans/{intent}/resolve",
        Operator,
        "Close a plan whose executing peer no longer responds",
    );
    type Response = PlanResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let applied = call.handles.catalog.applied();
        let plans = applied.managed().into_iter().flat_map(|managed| managed.plans.keys());
        let plan_id = self.plan.parse().or_else(|_| find_name("plan", &self.plan, plans))?;
        request_plan(call, OperationAction::Resolve { plan_id }).await
    }
}

/// A plan that has begun, or one that was closed.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[serde(untagged)]
#[schemars(rename = "PlanResult")]
pub(crate) enum PlanResponse {
    Begun {
        #[serde(rename = "intent")]
        plan_id: PlanId,
        node: NodeId,
        to: Option<ServerId>,
        candidates: Vec<ServerCandidate>,
    },
    Closed {
        #[serde(rename = "intent")]
        plan_id: PlanId,
        outcome: PlanOutcome,
    },
}

impl fmt::Display for PlanResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Begun {
                plan_id,
                node,
                to: Some(to),
                ..
            } => {
                write!(f, "Node {node} is being placed on server {to} (plan {plan_id})")
            }
            Self::Begun { plan_id, node, .. } => write!(f, "The driver is working on node {node} (plan {plan_id})"),
            Self::Closed { plan_id, .. } => write!(f, "Plan {plan_id} is closed, and its node can be moved again"),
        }
    }
}

/// Sends an operator's action to the leader, which either begins a plan (the steps to move, start or stop a node) or
/// closes an existing plan as resolved. Returns that plan, and sets the response status to 202 if it has just begun.
pub(crate) async fn request_plan(call: &mut Call, action: OperationAction) -> Result<PlanResponse, ApiError> {
    let headers = call.write_headers()?;
    let has_idempotency_key = headers.is_keyed;
    if has_idempotency_key {
        let hint = "Remove the header. /api/v1/failover shows whether there already is a plan.";
        return Err(ApiError::bad_header(
            IDEMPOTENCY_KEY,
            "this request does not support it, because each request makes a new plan",
            hint,
        ));
    }

    // Conditional headers such as `If-Match` are rejected too.
    let author = headers.into_unconditional_author()?;
    let operation = ManualOperation {
        what: action,
        by: author.as_str().to_owned(),
        evidence: None,
    };

    let leader_response = call.handles.failover.operate(operation).await;
    match leader_response {
        OperationResponse::Planned {
            plan_id,
            node,
            to,
            candidates,
        } => {
            call.status = StatusCode::ACCEPTED;
            Ok(PlanResponse::Begun {
                plan_id,
                node,
                to,
                candidates,
            })
        }
        OperationResponse::Resolved { plan_id } => Ok(PlanResponse::Closed {
            plan_id,
            outcome: PlanOutcome::Resolved,
        }),
        OperationResponse::Refused(refused) => Err(plan_error(refused)),
    }
}

pub(crate) fn plan_error(refused: OperationError) -> ApiError {
    let message = refused.to_string();
    match refused {
        OperationError::NotFound { message } => ApiError::new(
            StatusCode::NOT_FOUND,
            "not_found",
            message,
            "`evenkeel nodes` lists all nodes, and `evenkeel failover` all plans.",
        ),
        OperationError::Against {
            constraint, candidates, ..
        } => {
            let hint = match constraint.as_str() {
                "moves_per_hour" | "cooldown" => "Wait, or send {\"ignore_limits\": true}.",
                "candidates" => "`against.candidates` has the result for each server.",
                "under_way" => "Wait until the plan is finished or abandoned.",
                "owner" => "Start that peer again. If the machine of the node is gone for good, delete the node.",
                "one_plan_in_a_region" => "Send the request again when the plan in /api/v1/failover is finished.",
                _ => "See /api/v1/failover for the current state.",
            };
            ApiError::new(StatusCode::CONFLICT, "refused", message, hint)
                .with_detail("against", json!(PlanRejection { constraint, candidates }))
        }
        OperationError::Unavailable { message } => ApiError::no_leader(message),
        OperationError::NotLeading => ApiError::no_leader("There is no leader at the moment"),
        OperationError::OutcomeUnknown => ApiError::unavailable(
            ServerErrorCode::OutcomeUnknown,
            message,
            "Check with GET /api/v1/failover whether there is a plan.",
        ),
    }
}
