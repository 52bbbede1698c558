//! Manual plans: moving nodes, scaling pools, and resolving abandoned plans. The leader decides whether they are
//! possible.

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use evenkeel_control::failover::{Operation, OperationAction, OperationError, OperationResponse};
use evenkeel_core::model::{FailoverMode, NodeId, Pool, RegionName};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;

use super::{find_pool, find_region, find_server, managed};
use crate::api::operation::error::{ApiError, ServerErrorCode};
use crate::api::operation::list::QueryParams;
use crate::api::operation::write::{IDEMPOTENCY_KEY, WriteHeaders, parse_body, parse_optional_body};
use crate::peer::Handles;

#[derive(Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "MoveAsked")]
pub(crate) struct MoveNodeRequest {
    #[serde(default)]
    to: Option<String>,
    #[serde(default)]
    mode: Option<FailoverMode>,
    #[serde(default)]
    ignore_limits: bool,
}

/// `POST /api/v1/nodes/{node}/move`, and `/api/failover/force/{node}`: moves a node to another server.
pub(crate) async fn move_node(
    State(handles): State<Handles>,
    Path(id): Path<String>,
    uri: Uri,
    headers: WriteHeaders,
    bytes: Bytes,
) -> Result<Response, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    let MoveNodeRequest { to, mode, ignore_limits } = parse_optional_body(&bytes)?;
    let view = handles.view.load();
    let ids = || view.pools().flat_map(|pool| pool.nodes.iter().map(|node| node.node.id.as_str()));
    let node: NodeId = id.parse().map_err(|_| ApiError::unknown("node", &id, ids()))?;
    let to = to.map(|to| find_server(&handles, &to)).transpose()?;
    request_plan(&handles, headers, OperationAction::Move { node, to, mode, ignores_limits: ignore_limits }).await
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ScaleAsked")]
pub(crate) struct ScalePoolRequest {
    region: String,
    direction: ScaleDirection,
}

#[derive(Clone, Copy, Debug, Deserialize, Eq, JsonSchema, PartialEq, serde::Serialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "Direction")]
pub(crate) enum ScaleDirection {
    Up,
    Down,
}

/// `POST /api/v1/pools/{pool}/scale`: starts or stops a node of a pool in a region.
pub(crate) async fn scale(
    State(handles): State<Handles>,
    Path(pool): Path<String>,
    uri: Uri,
    headers: WriteHeaders,
    bytes: Bytes,
) -> Result<Response, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    let ScalePoolRequest { region: name, direction } = parse_body(&bytes)?;
    let pool = find_pool(&handles, &pool)?;
    let region = find_region(&handles, &name)?;
    request_plan(&handles, headers, OperationAction::Scale { pool, region, up: direction == ScaleDirection::Up }).await
}

/// `POST /api/load-balancer/scale-up/{country}`: starts a node in a country.
pub(crate) async fn scale_up(
    State(handles): State<Handles>,
    Path(country): Path<String>,
    uri: Uri,
    headers: WriteHeaders,
) -> Result<Response, ApiError> {
    scale_pool_in_country(&handles, &country, &uri, headers, ScaleDirection::Up).await
}

/// `POST /api/load-balancer/scale-down/{country}`: stops a node in a country.
pub(crate) async fn scale_down(
    State(handles): State<Handles>,
    Path(country): Path<String>,
    uri: Uri,
    headers: WriteHeaders,
) -> Result<Response, ApiError> {
    scale_pool_in_country(&handles, &country, &uri, headers, ScaleDirection::Down).await
}

/// Starts or stops one node of a pool in a country, which is a region here. The pool is the one in the query, or else
/// the only one with scaling in that region, never one that is only scaled elsewhere.
async fn scale_pool_in_country(
    handles: &Handles,
    country: &str,
    uri: &Uri,
    headers: WriteHeaders,
    direction: ScaleDirection,
) -> Result<Response, ApiError> {
    let params = QueryParams::from_uri(uri, &["pool"])?;
    let region: RegionName = find_region(handles, country)?;
    let applied = handles.catalog.applied();
    let pool = match params.get("pool") {
        Some(pool) => find_pool(handles, pool)?,
        None => {
            let (pools, view) = (applied.catalog.pools(), handles.view.load());
            let has_node = |pool: &&Pool| pool.nodes.iter().any(|node| *view.region_of(node) == region);
            let is_scaled_there = |pool: &&Pool| match pool.scaling.as_ref().map(|scaling| &scaling.regions) {
                Some(Some(named)) => named.contains(&region),
                Some(None) => has_node(pool),
                None => false,
            };
            let scaled: Vec<&Pool> = pools.iter().filter(is_scaled_there).collect();
            match &scaled[..] {
                [pool] => pool.name.clone(),
                [] => {
                    let serving: Vec<&str> = pools.iter().filter(has_node).map(|pool| pool.name.as_str()).collect();
                    return Err(plan_error(no_scaled_pool(&region, &serving)));
                }
                _ => {
                    let names: Vec<&str> = scaled.iter().map(|pool| pool.name.as_str()).collect();
                    let hint = format!("Add ?pool= with one of {}.", names.join(", "));
                    return Err(ApiError::bad_query("More than one pool is scaled in this region", hint));
                }
            }
        }
    };
    request_plan(handles, headers, OperationAction::Scale { pool, region, up: direction == ScaleDirection::Up }).await
}

fn no_scaled_pool(region: &RegionName, serving: &[&str]) -> OperationError {
    let reason = match serving {
        [] => format!("No pool has a node in region \"{region}\""),
        [pool] => format!(
            "Pool \"{pool}\", which serves region \"{region}\", has no `scaling` with a driver that can start nodes"
        ),
        pools => format!("The pools that serve region \"{region}\" ({}) have no `scaling` for it", pools.join(", ")),
    };
    OperationError::Against { constraint: "enabled".to_owned(), reason, candidates: Vec::new() }
}

/// `POST /api/v1/failover/plans/{intent}/resolve`: closes an abandoned plan.
pub(crate) async fn resolve_plan(
    State(handles): State<Handles>,
    Path(intent): Path<String>,
    uri: Uri,
    headers: WriteHeaders,
) -> Result<Response, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    let applied = handles.catalog.applied();
    let plans: Vec<String> =
        managed(&applied).map(|managed| managed.intents.keys().map(ToString::to_string).collect()).unwrap_or_default();
    let id = intent.parse().map_err(|_| ApiError::unknown("plan", &intent, plans.iter().map(String::as_str)))?;
    request_plan(&handles, headers, OperationAction::Resolve { intent: id }).await
}

/// Removes a node that scaling started, and whose machine and peer are gone for good.
pub(crate) async fn forget_node(handles: &Handles, headers: WriteHeaders, id: &str) -> Result<Response, ApiError> {
    let node: NodeId = id.parse().map_err(|_| ApiError::unknown("node", id, std::iter::empty()))?;
    request_plan(handles, headers, OperationAction::Forget { node }).await
}

async fn request_plan(handles: &Handles, headers: WriteHeaders, action: OperationAction) -> Result<Response, ApiError> {
    if headers.is_keyed {
        let hint = "Remove the header. /api/v1/failover shows whether there already is a plan.";
        return Err(ApiError::bad_header(
            IDEMPOTENCY_KEY,
            "this request does not support it, because each request makes a new plan",
            hint,
        ));
    }
    let by = headers.into_unconditional_author()?.as_str().to_owned();
    match handles.failover.operate(Operation { what: action, by, evidence: None }).await {
        OperationResponse::Planned { intent, node, to, candidates } => {
            let shown = json!({ "intent": intent, "node": node, "to": to, "candidates": candidates });
            Ok((StatusCode::ACCEPTED, Json(shown)).into_response())
        }
        OperationResponse::Resolved { intent } => {
            Ok(Json(json!({ "intent": intent, "outcome": "resolved" })).into_response())
        }
        OperationResponse::Refused(refused) => Err(plan_error(refused)),
    }
}

fn plan_error(refused: OperationError) -> ApiError {
    let message = refused.to_string();
    match refused {
        OperationError::NotFound { message } => ApiError::rejected(
            StatusCode::NOT_FOUND,
            "not_found",
            message,
            "`evenkeel nodes` lists all nodes, and `evenkeel failover` all plans.",
        ),
        OperationError::Against { constraint, candidates, .. } => {
            let hint = match constraint.as_str() {
                "moves_per_hour" | "cooldown" => "Wait, or send {\"ignore_limits\": true}.",
                "candidates" => "`against.candidates` has the result for each server.",
                "under_way" => "Wait until the plan is finished or abandoned.",
                "owner" => "Start that peer again. If the machine of the node is gone for good, delete the node.",
                "one_plan_in_a_region" => "Send the request again when the plan in /api/v1/failover is finished.",
                _ => "See /api/v1/failover for the current state.",
            };
            ApiError::rejected(StatusCode::CONFLICT, "refused", message, hint)
                .with_detail("against", json!({ "constraint": constraint, "candidates": candidates }))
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
