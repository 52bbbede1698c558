//! Operations for the health, strategy and failover of regions, under the paths of a system that Evenkeel replaces.

use evenkeel_cluster::catalog::WriteReceipt;

use crate::api::access::UserRole::{Admin, Operator};
use crate::api::nodes::checks;
use crate::api::operation::parameters::{
    FROM_PEER, OF_NODE, OF_POOL, OF_REGION, REGION, RESOLUTION_OF_REGIONS, SINCE, UNTIL,
};
use crate::api::operation::{ApiOperation, get_operation, post_operation, put_operation};
use crate::api::{compat, failover, history};

/// Returns the operations for the health, strategy and failover of regions.
pub(crate) fn operations() -> Vec<ApiOperation> {
    vec![
        get_operation(
            "/api/v1/lb/status",
            "Get the health of the regions, and the strategy that selects one",
            compat::status,
        ),
        put_operation(
            "/api/v1/lb/strategy",
            Admin,
            "Set the strategy that selects a region",
            compat::set_region_strategy,
        )
        .with_body::<compat::RegionStrategyRequest>()
        .with_query([OF_POOL]),
        post_operation("/api/v1/lb/health/check", Operator, "Run health checks of nodes now", checks::run)
            .with_optional_body::<checks::CheckNodesRequest>()
            .with_response::<checks::CheckNodesResponse>()
            .with_query([OF_NODE, OF_POOL, OF_REGION, FROM_PEER]),
        get_operation("/api/v1/lb/health/history", "List metrics of regions over time", history::regions)
            .with_list_response::<history::RegionSampleResponse>()
            .with_query([RESOLUTION_OF_REGIONS, REGION, SINCE, UNTIL]),
        post_operation("/api/v1/lb/failover/trigger", Operator, "Shift traffic away from a region", failover::trigger)
            .with_body::<failover::TriggerShiftRequest>()
            .with_response::<WriteReceipt>(),
        get_operation("/api/v1/lb/failover/status", "Same as /api/v1/failover", failover::status),
    ]
}
