//! Paths of the systems that Evenkeel replaces, with their field names. A country there is a region here. The handlers
//! here read these formats, and call the same functions as the others. `/api/v1` has every function of these paths,
//! too.

pub(crate) mod countries;
pub(crate) mod region_endpoints;
pub(crate) mod regional;
pub(crate) mod report;
pub(crate) mod rules;
pub(crate) mod scaling;
pub(crate) mod speed_tests;

use std::convert::identity;
use std::sync::Arc;

use evenkeel_cluster::catalog::JsonObject;
use evenkeel_core::model::PoolName;
use evenkeel_core::view::{PoolView, View};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use self::scaling::ScaleCountry;
use super::failover::plans::MoveNode;
use super::failover::status::GetFailover;
use super::operation::{
    ApiError, ApiRoute, Call, Endpoint, Operation, endpoints_of, find_pool, group_by_region, now_rfc3339,
    scaled_regions,
};
use super::reports::forecast::GetForecast;

pub(crate) fn endpoints() -> Vec<Endpoint> {
    let operations = endpoints_of![
        GetCompatSettings,
        countries::GetStats,
        countries::GetBestNode,
        countries::ListStrategies,
        countries::SetStrategy,
        countries::ListCountryNodes,
        countries::GetCurrentMetrics,
        regional::GetRegionStatus,
        regional::ListRegions,
        regional::SetRegionStrategy,
        regional::AddRegionEndpoint,
        regional::RemoveRegionEndpoints,
        regional::TriggerShift,
        rules::ListRules,
        rules::CreateRule,
        rules::DeleteRule,
        report::GetCountryReport,
        speed_tests::GetSpeedSummary,
        speed_tests::ListNodeSpeeds,
        speed_tests::TestAllNodes,
        speed_tests::TestOneNode,
        ScaleCountry
    ];

    // These paths reuse operations that already have another path.
    let variants = [
        Endpoint::variant(
            "/api/load-balancer/scale-down/{country}",
            "Stop a node in a country, if it was started by scaling",
            |mut request: ScaleCountry| {
                request.is_down = true;
                request
            },
        ),
        Endpoint::variant(
            "/api/load-balancer/prediction/{region}",
            "Forecast the load of a region",
            identity::<GetForecast>,
        ),
        Endpoint::variant(
            "/api/failover/force/{node}",
            "Move a node to another server",
            identity::<MoveNode>,
        ),
        Endpoint::variant(
            "/api/failover/status",
            "Same as /api/v1/failover",
            identity::<GetFailover>,
        ),
        Endpoint::variant(
            "/api/v1/lb/failover/status",
            "Same as /api/v1/failover",
            identity::<GetFailover>,
        ),
    ];
    operations.into_iter().chain(variants).collect()
}

// A response in the format of another system. The OpenAPI document only says that it is an object.
#[derive(JsonSchema, Serialize)]
#[schemars(inline)]
pub(crate) struct CompatObject(#[schemars(with = "JsonObject")] Value);

/// Returns the pool that a request for a region refers to. If the request gives no `name`, this is the pool that has
/// nodes in the region, or else the pool whose scaling covers the region. Fails unless exactly one pool matches.
fn pool_of_region(view: &View, region: &str, name: Option<&str>) -> Result<PoolName, ApiError> {
    if let Some(name) = find_pool(view, name)? {
        return Ok(name);
    }

    let by_region = group_by_region(view, None);
    let mut pools: Vec<&PoolName> = by_region
        .iter()
        .filter(|(node_region, _)| node_region.as_str() == region)
        .flat_map(|(_, nodes)| nodes.iter().map(|(pool, _)| &pool.settings().name))
        .collect();
    pools.sort_unstable();
    pools.dedup();
    if pools.is_empty() {
        let is_scaled_there = |pool: &&Arc<PoolView>| scaled_regions(pool).any(|scaled| scaled.as_str() == region);
        pools.extend(view.pools().filter(is_scaled_there).map(|pool| &pool.settings().name));
    }

    match &pools[..] {
        [pool] => Ok(PoolName::clone(pool)),
        [] => Err(ApiError::unknown(
            "region",
            region,
            by_region.keys().map(|region| region.as_str()),
        )),
        several => {
            let names: Vec<&str> = several.iter().map(|pool| pool.as_str()).collect();
            let hint = format!("Add ?pool= with one of {}.", names.join(", "));
            Err(ApiError::bad_query(
                format!("More than one pool has nodes in {region}"),
                hint,
            ))
        }
    }
}

/// The settings of this peer. The field `load_balancer` has the key names of the systems that Evenkeel replaces.
#[derive(Deserialize, JsonSchema)]
struct GetCompatSettings {}

impl Operation for GetCompatSettings {
    const ROUTE: ApiRoute = ApiRoute::get(
        "/api/config",
        "Get the settings of the peer, each with its origin; secrets are hidden",
    );
    type Response = CompatObject;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let applied = call.handles.catalog.applied();
        let pools = applied.catalog.pools();
        let first_scaling = pools.iter().find_map(|pool| pool.scaling.as_ref());
        let band = first_scaling.and_then(|scaling| scaling.connections.as_ref());
        let strategies: serde_json::Map<String, Value> = pools
            .iter()
            .map(|pool| (pool.name.to_string(), pool.strategy.name().into()))
            .collect();

        let answer = json!({
            "load_balancer": {
                "enabled": true,
                "strategy": pools.first().map(|pool| pool.strategy),
                "strategies": strategies,
                "auto_scale_enabled": first_scaling.is_some(),
                "max_nodes_per_country": first_scaling.map(|scaling| scaling.max_nodes),
                "scale_up_threshold": band.map(|band| band.up),
                "scale_down_threshold": band.map(|band| band.down),
                "failover_enabled": pools.iter().any(|pool| pool.failover.is_some()),
            },
            "settings": &**call.api.settings.load(),
            "catalog_revision": applied.last_change_number(),
            "as_of": now_rfc3339(),
        });
        Ok(CompatObject(answer))
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::model::{Catalog, Member, Members, Pool, RegionName, Scaling};
    use evenkeel_core::sys;
    use evenkeel_core::view::first_view;

    use super::*;

    #[test]
    fn a_scaled_region_belongs_to_its_pool_before_the_first_node_has_started() {
        let scaled = |name: &str, region: &str| {
            let regions = Some(vec![region.parse().unwrap()]);
            let scaling = Some(Scaling {
                regions,
                ..Scaling::new("exits".parse().unwrap())
            });
            Pool {
                scaling,
                ..Pool::new(name.parse().unwrap())
            }
        };
        let catalog = Catalog::new(vec![scaled("us-exits", "us"), scaled("jp-exits", "jp")]).unwrap();
        let own = Member {
            id: "ams-1".parse().unwrap(),
            region: RegionName::default(),
        };
        let view = first_view(&catalog, Arc::new(Members::alone(own)), sys::now());
        assert_eq!(pool_of_region(&view, "jp", None).unwrap().as_str(), "jp-exits");
        assert!(pool_of_region(&view, "uk", None).is_err());
        let by_region = group_by_region(&view, Some(&"us-exits".parse().unwrap()));
        assert!(by_region[&"us".parse::<RegionName>().unwrap()].is_empty());
        assert_eq!(
            group_by_region(&view, None)
                .into_keys()
                .map(RegionName::as_str)
                .collect::<Vec<_>>(),
            ["jp", "us"]
        );
    }
}
