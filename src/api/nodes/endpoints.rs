//! `GET /api/v1/endpoints`: the best nodes for a client that connects to them directly.

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use axum::response::{IntoResponse, Response};
use evenkeel_core::model::RegionName;
use evenkeel_core::sys;
use evenkeel_core::view::PoolView;
use serde_json::{Value, json};

use crate::api::access::ApiClient;
use crate::api::compat::{PoolNode, find_pool, group_by_region, is_healthy};
use crate::api::operation::error::ApiError;
use crate::api::operation::list::QueryParams;
use crate::api::operation::values::rfc3339;
use crate::peer::Handles;

/// Number of endpoints in the response if the request has no `limit`, and the maximum.
const LIMIT_DEFAULT: usize = 10;
const LIMIT_MAX: usize = 100;

/// Returns true if a pool has no healthy nodes except backups.
fn uses_backups(pool: &PoolView) -> bool {
    !pool.nodes.iter().any(|node| is_healthy(node) && !node.node.backup)
}

/// `GET /api/v1/endpoints?from=&pool=&limit=`: healthy nodes, those in the client's region first, and in each region by
/// health score.
pub(crate) async fn endpoints(
    State(handles): State<Handles>,
    uri: Uri,
    request: axum::extract::Request,
) -> Result<Response, ApiError> {
    let params = QueryParams::from_uri(&uri, &["from", "pool", "limit"])?;
    let from = params.parse_client_ip("from")?.or_else(|| match ApiClient::from_extensions(request.extensions()) {
        ApiClient::Ip(ip) => Some(ip.to_canonical()),
        ApiClient::Unix | ApiClient::Owner => None,
    });
    let limit = match params.get("limit") {
        None => LIMIT_DEFAULT,
        Some(text) => text.parse().ok().filter(|limit| (1..=LIMIT_MAX).contains(limit)).ok_or_else(|| {
            ApiError::bad_query(format!("Invalid value {text:?} for \"limit\""), format!("Use 1 to {LIMIT_MAX}."))
        })?,
    };
    let view = handles.view.load();
    let pool = find_pool(&view, params.get("pool"))?;
    let home = from.and_then(|from| handles.explainer.region_of(from));
    let home = home.as_ref().unwrap_or(view.regions().own());
    // Regions that are not in the order come last.
    let rank = |region: &RegionName| view.regions().order(home).position(|of| of == region).unwrap_or(usize::MAX);
    let mut found = Vec::new();
    for (region, nodes) in group_by_region(&view, pool.as_ref()) {
        // Backups are listed only if their pool currently uses them.
        let serves = |(pool, node): &PoolNode<'_>| is_healthy(node) && (!node.node.backup || uses_backups(pool));
        let healthy = nodes.into_iter().filter(serves);
        found.extend(healthy.map(|(pool, node)| (rank(region), region, pool, node)));
    }
    found.sort_by(|(a, _, _, node_a), (b, _, _, node_b)| {
        a.cmp(b)
            .then_with(|| node_b.health_score().total_cmp(&node_a.health_score()))
            .then_with(|| node_a.node.id.cmp(&node_b.node.id))
    });
    let items: Vec<Value> = found
        .into_iter()
        .take(limit)
        .map(|(_, region, pool, node)| {
            json!({
                "id": node.node.id,
                "address": node.node.address,
                "region": region,
                "pool": pool.pool.name,
                "health_score": node.health_score(),
                "latency_ms": node.latency.map(crate::api::operation::values::to_ms),
                "connections": node.live.in_flight_everywhere(),
            })
        })
        .collect();
    let answer = json!({
        "from": from,
        "region": home,
        "items": items,
        "as_of": rfc3339(sys::wall_now()),
        "missing_peers": crate::api::peers::dead_peers(&handles),
    });
    Ok(Json(answer).into_response())
}
