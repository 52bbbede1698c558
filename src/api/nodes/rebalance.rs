//! Closing long-lived connections on overloaded nodes.

use evenkeel_core::model::{PeerId, PoolName, RegionName};
use evenkeel_core::view::RebalanceScope;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::operation::{
    ApiError, ApiRoute, Call, NameText, Operation, Operator, find_name, find_pool, group_by_region,
};

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "Rebalanced")]
pub(crate) struct RebalanceResponse {
    pub(super) country: RegionName,
    pub(super) rebalanced_connections: u32,
    pub(super) missing_peers: Vec<PeerId>,
    #[serde(default)]
    pub(super) skipped_pools: Vec<SkippedPool>,
}

/// A pool whose clients would return to the same nodes.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
pub(super) struct SkippedPool {
    pub(super) pool: PoolName,
    pub(super) reason: String,
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
pub(crate) struct Rebalance {
    /// Region of the nodes.
    region: String,
    /// Only this pool; default: all pools with nodes in the region.
    #[cfg_attr(feature = "cli", arg(long))]
    pool: Option<NameText>,
}

impl Operation for Rebalance {
    const ROUTE: ApiRoute = ApiRoute::post(
        "/api/load-balancer/rebalance/{country}",
        Operator,
        "Close long-lived connections on overloaded nodes so that clients reconnect elsewhere",
    )
    .with_query(&["pool"]);
    type Response = RebalanceResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let view = call.handles.view.load();
        let pool = find_pool(&view, self.pool.as_deref())?;
        let region = find_name(
            "region",
            &self.region,
            group_by_region(&view, pool.as_ref()).into_keys(),
        )?;
        let scope = RebalanceScope {
            region: region.clone(),
            pool,
        };

        let pools_in_region = view
            .pools()
            .filter(|pool| pool.nodes.iter().any(|node| *view.region_of(node.settings()) == region));
        let skipped_pools = pools_in_region
            .filter(|pool| scope.includes(pool.settings()))
            .filter_map(|pool| {
                let reason = scope.skip_reason(pool.settings())?;
                Some(SkippedPool {
                    pool: pool.settings().name.clone(),
                    reason: reason.to_owned(),
                })
            })
            .collect();
        drop(view);

        let (rebalanced_connections, missing_peers) = call.handles.context().rebalance(&scope).await;
        Ok(RebalanceResponse {
            country: region,
            rebalanced_connections,
            missing_peers,
            skipped_pools,
        })
    }
}
