//! Regions with one endpoint each, and the traffic between them.

use std::sync::Arc;

use evenkeel_cluster::catalog::{JsonObject, ResourceKind, WriteReceipt};
use evenkeel_core::model::{NodeAddress, PoolName, RegionName, RegionStrategy};
use evenkeel_core::view::{NodeView, PoolView, View};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::CompatObject;
use super::region_endpoints::{POOL, add_endpoint, remove_endpoints};
use crate::api::failover::regions::ShiftRegion;
use crate::api::operation::write::resource_list_mut;
use crate::api::operation::{
    Admin, ApiError, ApiRoute, Call, NameText, Operation, Operator, find_pool, group_by_region, now_rfc3339, to_ms,
};
use crate::peer::Handles;

/// Returns one JSON object for each region that has nodes, with its health, endpoints and load.
fn region_rows(view: &View) -> Vec<Value> {
    // A scaled region without nodes has no traffic that could fail.
    group_by_region(view, None)
        .into_iter()
        .filter(|(_, nodes)| !nodes.is_empty())
        .map(|(region, pools_and_nodes)| {
            let nodes: Vec<_> = pools_and_nodes.into_iter().map(|(_, node)| node).collect();
            region_row(view, region, &nodes)
        })
        .collect()
}

fn region_row(view: &View, region: &RegionName, nodes: &[&Arc<NodeView>]) -> Value {
    let healthy = nodes.iter().filter(|node| node.is_usable()).count();
    let status = match (healthy, nodes.len()) {
        (0, _) => "unhealthy",
        (healthy, all) if healthy < all => "degraded",
        _ => "healthy",
    };

    // Old measurements of unhealthy nodes are ignored.
    let lowest_latency = nodes
        .iter()
        .filter(|node| node.is_usable())
        .filter_map(|node| node.latency)
        .min();
    let is_shifted = view.regions().shifts().iter().any(|shift| shift.region == *region);

    json!({
        "region": region,
        "status": status,
        "endpoint": nodes.first().map(|node| &node.settings().address),
        "endpoints": nodes.iter().map(|node| &node.settings().address).collect::<Vec<_>>(),
        "weight": view.regions().get(region).map_or(1.0, |region| region.weight.get()),
        "nodes": nodes.len(),
        "healthy_nodes": healthy,
        "latency_ms": lowest_latency.map(to_ms),
        "connections": nodes.iter().map(|node| node.live.in_flight_everywhere()).sum::<u32>(),
        "shifted": is_shifted,
    })
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct GetRegionStatus {}

impl Operation for GetRegionStatus {
    const ROUTE: ApiRoute = ApiRoute::get(
        "/api/v1/lb/status",
        "Get the health of the regions, and the strategy that selects one",
    );
    type Response = CompatObject;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let view = call.handles.view.load();
        let regions = region_rows(&view);
        let count = |status: &str| regions.iter().filter(|region| region["status"] == status).count();
        let status = if count("healthy") == regions.len() {
            "healthy"
        } else if count("unhealthy") == regions.len() {
            "unhealthy"
        } else {
            "degraded"
        };

        let mut strategies: Vec<RegionStrategy> = view.pools().map(|pool| pool.settings().region_strategy).collect();
        strategies.dedup();
        let common_strategy = match &strategies[..] {
            [strategy] => Some(strategy.name()),
            _ => None,
        };
        let strategy_of_pool = |pool: &Arc<PoolView>| -> (String, Value) {
            (
                pool.settings().name.to_string(),
                pool.settings().region_strategy.name().into(),
            )
        };

        let answer = json!({
            "status": status,
            // `null` if the pools have different strategies; `strategies` lists them.
            "strategy": common_strategy,
            "strategies": view.pools().map(strategy_of_pool).collect::<Map<_, _>>(),
            "regions": regions,
            "as_of": now_rfc3339(),
            "missing_peers": call.handles.dead_peers(),
        });
        Ok(CompatObject(answer))
    }
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct ListRegions {}

impl Operation for ListRegions {
    const ROUTE: ApiRoute = ApiRoute::get("/api/v1/lb/regions", "List regions with their endpoints");
    type Response = CompatObject;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let answer = json!({
            "regions": region_rows(&call.handles.view.load()),
            "as_of": now_rfc3339(),
            "missing_peers": call.handles.dead_peers(),
        });
        Ok(CompatObject(answer))
    }
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "RegionStrategyAsked")]
pub(super) struct SetRegionStrategy {
    /// Pool to use. Default: all pools, or the only one that is possible.
    pool: Option<NameText>,

    strategy: String,
    /// Must be empty. To set the weight of a region, use `PUT /api/v1/regions/{region}`.
    #[serde(default)]
    parameters: Map<String, Value>,
}

impl Operation for SetRegionStrategy {
    const ROUTE: ApiRoute =
        ApiRoute::put("/api/v1/lb/strategy", Admin, "Set the strategy that selects a region").with_query(&["pool"]);
    type Response = CompatObject;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let Self {
            strategy: requested,
            parameters,
            ..
        } = self;
        let strategy = RegionStrategy::ALL.iter().find(|(name, _)| *name == requested);
        let (strategy_name, _) = strategy.ok_or_else(|| {
            let names = RegionStrategy::ALL.map(|(name, _)| name).join(", ");
            ApiError::bad_body(format!(
                "Unknown strategy {requested:?} for regions. Use one of {names}."
            ))
        })?;
        if let Some(parameter) = parameters.keys().next() {
            return Err(ApiError::bad_body(format!(
                "Unknown parameter {parameter:?}; strategies have none. Set the weight of a region with PUT \
                /api/v1/regions/{{region}}."
            )));
        }

        let pool = find_pool(&call.handles.view.load(), self.pool.as_deref())?;
        let change = |desired: &mut JsonObject| set_region_strategy(desired, pool.as_ref(), strategy_name);
        let (written, ()) = call.write_headers()?.edit_catalog(&call.handles, change).await?;

        let answer = json!({
            "strategy": strategy_name,
            "pool": pool,
            "revision": written.revision,
            "warnings": written.warnings,
        });
        Ok(CompatObject(answer))
    }
}

/// Sets `region_strategy` of one pool, or of all pools if `pool` is `None`.
fn set_region_strategy(desired: &mut JsonObject, pool: Option<&PoolName>, strategy: &str) -> Result<(), ApiError> {
    let pools = resource_list_mut(desired, ResourceKind::Pool)?;
    for settings in pools.iter_mut().filter_map(Value::as_object_mut) {
        let pool_name = settings.get("name").and_then(Value::as_str);
        let is_selected = pool.is_none_or(|pool| pool_name == Some(pool.as_str()));
        if is_selected {
            settings.insert("region_strategy".to_owned(), strategy.into());
        }
    }
    Ok(())
}

/// Returns the name of the pool for endpoints: the one in the query, or else the default.
fn endpoint_pool(handles: &Handles, name: Option<&str>) -> Result<String, ApiError> {
    // The default pool is created with its first endpoint.
    let pool = find_pool(&handles.view.load(), name.filter(|pool| *pool != POOL))?;
    Ok(pool.map_or_else(|| POOL.to_owned(), |pool| pool.to_string()))
}

/// Returns true if a listener of this peer, or a route, uses a pool.
fn is_pool_used(pool: &str, handles: &Handles, desired: &JsonObject) -> bool {
    let routes = desired.get(ResourceKind::Route.key()).and_then(Value::as_array);
    handles
        .listeners
        .now()
        .iter()
        .any(|listener| listener.pool.as_str() == pool)
        || routes.is_some_and(|routes| routes.iter().any(|route| uses_pool(route, pool)))
}

/// Returns true if a route sends requests, or copies of them, to a pool.
fn uses_pool(route: &Value, pool: &str) -> bool {
    let then = &route["then"];
    then["pool"] == pool
        || ["fallback", "check", "mirror"]
            .into_iter()
            .any(|key| then[key]["pool"] == pool)
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "RegionAsked")]
pub(super) struct AddRegionEndpoint {
    /// Pool with the endpoints. Default: `regions`.
    pool: Option<NameText>,

    region: RegionName,
    endpoint: NodeAddress,
    #[serde(default)]
    weight: Option<f64>,
}

impl Operation for AddRegionEndpoint {
    const ROUTE: ApiRoute = ApiRoute::post("/api/v1/lb/regions", Admin, "Add an endpoint to a region")
        .with_query(&["pool"])
        .with_statuses(&[201]);
    type Response = CompatObject;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let pool = endpoint_pool(&call.handles, self.pool.as_deref())?;
        let Self {
            region,
            endpoint,
            weight,
            ..
        } = self;

        let change = |desired: &mut JsonObject| {
            let id = add_endpoint(desired, &pool, region.as_str(), &endpoint.to_string(), weight)?;
            let new_weight = region_weight(desired, region.as_str()).unwrap_or(1.0);
            let has_traffic = is_pool_used(&pool, &call.handles, desired);
            Ok((id, new_weight, has_traffic))
        };
        let (mut written, (id, new_weight, has_traffic)) =
            call.write_headers()?.edit_catalog(&call.handles, change).await?;

        if !has_traffic {
            written.warnings.push(format!(
            "The endpoint gets no requests, because no listener of this peer and no route uses pool \"{pool}\". Set \
                this pool in one of them. Or remove the endpoint, and add it to a pool with traffic: POST \
                /api/v1/lb/regions?pool=POOL"
        ));
        }

        let answer = json!({
            "region": region,
            "endpoint": endpoint,
            "weight": new_weight,
            "node": id,
            "revision": written.revision,
            "warnings": written.warnings,
        });
        Ok(CompatObject(answer))
    }
}

/// Returns the weight of a region, if the catalog sets one.
fn region_weight(desired: &JsonObject, region: &str) -> Option<f64> {
    let regions = desired.get(ResourceKind::Region.key())?.as_array()?;
    let settings = regions.iter().find(|settings| settings["name"] == region)?;
    settings["weight"].as_f64()
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct RemoveRegionEndpoints {
    region: String,
    /// Pool with the endpoints. Default: `regions`.
    pool: Option<NameText>,
}

impl Operation for RemoveRegionEndpoints {
    const ROUTE: ApiRoute = ApiRoute::delete(
        "/api/v1/lb/regions/{region}",
        Admin,
        "Remove the endpoints of a region from a pool",
    );
    type Response = CompatObject;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let pool = endpoint_pool(&call.handles, self.pool.as_deref())?;
        let change = |desired: &mut JsonObject| {
            let is_pool_used = is_pool_used(&pool, &call.handles, desired);
            remove_endpoints(desired, &pool, &self.region, is_pool_used)
        };
        let (written, removed) = call.write_headers()?.edit_catalog(&call.handles, change).await?;
        let answer = json!({ "region": self.region, "removed_endpoints": removed, "revision": written.revision });
        Ok(CompatObject(answer))
    }
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Trigger")]
pub(super) struct TriggerShift {
    from_region: String,
    to_region: Option<String>,
    duration: Option<String>,
    reason: Option<String>,
}

impl Operation for TriggerShift {
    const ROUTE: ApiRoute = ApiRoute::post(
        "/api/v1/lb/failover/trigger",
        Operator,
        "Shift traffic away from a region",
    );
    type Response = WriteReceipt;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let shift = ShiftRegion {
            region: self.from_region,
            to: self.to_region,
            percent: None,
            duration: self.duration,
            reason: self.reason,
        };
        shift.run(call).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_route_uses_the_pool_of_endpoints_in_each_way_that_needs_the_pool() {
        for (then, expected) in [
            (json!({ "pool": POOL }), true),
            (json!({ "pool": "web", "fallback": { "pool": POOL } }), true),
            (json!({ "pool": "web", "check": { "pool": POOL, "path": "/" } }), true),
            (json!({ "pool": "web", "mirror": { "pool": POOL } }), true),
            (json!({ "pool": "web", "mirror": { "pool": "shadow" } }), false),
            (json!({ "refuse": 403 }), false),
        ] {
            let route = json!({ "name": "api", "then": then });
            assert_eq!(uses_pool(&route, POOL), expected, "{route}");
        }
    }
}
