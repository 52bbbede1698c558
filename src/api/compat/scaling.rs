//! Starts and stops nodes by country.

use evenkeel_control::failover::OperationError;
use evenkeel_core::model::{Pool, RegionName};
use schemars::JsonSchema;
use serde::Deserialize;

use crate::api::failover::find_region;
use crate::api::failover::plans::{PlanResponse, ScaleDirection, ScalePool, plan_error};
use crate::api::operation::{ApiError, ApiRoute, Call, NameText, Operation, Operator};
use crate::peer::Handles;

/// Without a pool, it is the only one with scaling in the country, never one that is only scaled elsewhere.
#[derive(Deserialize, JsonSchema)]
pub(super) struct ScaleCountry {
    country: String,
    /// Pool to use. Default: all pools, or the only one that is possible.
    pool: Option<NameText>,
    #[serde(skip)]
    pub(super) is_down: bool,
}

impl Operation for ScaleCountry {
    const ROUTE: ApiRoute = ApiRoute::post(
        "/api/load-balancer/scale-up/{country}",
        Operator,
        "Start a node in a country",
    )
    .with_query(&["pool"])
    .with_statuses(&[202]);
    type Response = PlanResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let region = find_region(&call.handles, &self.country)?;
        let pool = match self.pool {
            Some(pool) => pool.0,
            None => find_scaled_pool(&call.handles, &region)?,
        };
        let direction = if self.is_down {
            ScaleDirection::Down
        } else {
            ScaleDirection::Up
        };

        let scale = ScalePool {
            pool,
            region: self.country,
            direction,
        };
        scale.run(call).await
    }
}

/// Returns the name of the only pool that is scaled in a region; an error if there is no such pool, or several.
fn find_scaled_pool(handles: &Handles, region: &RegionName) -> Result<String, ApiError> {
    let applied = handles.catalog.applied();
    let view = handles.view.load();
    let has_node_in_region = |pool: &&Pool| pool.nodes.iter().any(|node| view.region_of(node) == region);
    let is_scaled_in_region = |pool: &&Pool| {
        let Some(scaling) = &pool.scaling else { return false };
        match &scaling.regions {
            Some(regions) => regions.contains(region),
            None => has_node_in_region(pool),
        }
    };

    let pools = || applied.catalog.pools().iter();
    let scaled: Vec<&str> = pools()
        .filter(is_scaled_in_region)
        .map(|pool| pool.name.as_str())
        .collect();
    match &scaled[..] {
        [pool] => Ok((*pool).to_owned()),
        [] => {
            let serving: Vec<&str> = pools()
                .filter(has_node_in_region)
                .map(|pool| pool.name.as_str())
                .collect();
            Err(plan_error(no_scaled_pool(region, &serving)))
        }
        names => {
            let hint = format!("Add ?pool= with one of {}.", names.join(", "));
            Err(ApiError::bad_query("More than one pool is scaled in this region", hint))
        }
    }
}

fn no_scaled_pool(region: &RegionName, serving: &[&str]) -> OperationError {
    let reason = match serving {
        [] => format!("No pool has a node in region \"{region}\""),
        [pool] => format!(
            "Pool \"{pool}\", which serves region \"{region}\", has no `scaling` with a driver that can start nodes"
        ),
        pools => format!(
            "The pools that serve region \"{region}\" ({}) have no `scaling` for it",
            pools.join(", ")
        ),
    };
    OperationError::Against {
        constraint: "enabled".to_owned(),
        reason,
        candidates: Vec::new(),
    }
}
