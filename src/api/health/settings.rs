//! `GET /api/config`: the settings of this peer, each value with its source.

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use axum::response::{IntoResponse, Response};
use evenkeel_core::sys;
use serde_json::{Value, json};

use crate::api::operation::error::ApiError;
use crate::api::operation::list::QueryParams;
use crate::api::operation::state::ApiState;
use crate::api::operation::values::rfc3339;

/// `GET /api/config`: returns the settings of this peer. The field `load_balancer` has the key names of the systems
/// that Evenkeel replaces.
pub(crate) async fn get(State(state): State<ApiState>, uri: Uri) -> Result<Response, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    let handles = &state.handles;
    let applied = handles.catalog.applied();
    let pools = applied.catalog.pools();
    let of_scaled = pools.iter().find_map(|pool| pool.scaling.as_ref());
    let strategies: serde_json::Map<String, Value> =
        pools.iter().map(|pool| (pool.name.to_string(), pool.strategy.name().into())).collect();
    let answer = json!({
        "load_balancer": {
            "enabled": true,
            "strategy": pools.first().map(|pool| pool.strategy),
            "strategies": strategies,
            "auto_scale_enabled": of_scaled.is_some(),
            "max_nodes_per_country": of_scaled.map(|scaling| scaling.max_nodes),
            "scale_up_threshold": of_scaled.and_then(|scaling| scaling.connections.as_ref()).map(|band| band.up),
            "scale_down_threshold": of_scaled.and_then(|scaling| scaling.connections.as_ref()).map(|band| band.down),
            "failover_enabled": pools.iter().any(|pool| pool.failover.is_some()),
        },
        "settings": &**state.settings.load(),
        "catalog_revision": applied.last_change_number(),
        "as_of": rfc3339(sys::wall_now()),
    });
    Ok(Json(answer).into_response())
}
