//! Operations for the endpoints of regions, under the paths of a system that Evenkeel replaces.

use crate::api::access::UserRole::Admin;
use crate::api::compat;
use crate::api::operation::parameters::ENDPOINT_POOL;
use crate::api::operation::{ApiOperation, delete_operation, get_operation, post_operation};

/// Returns the operations for the endpoints of regions.
pub(crate) fn operations() -> Vec<ApiOperation> {
    vec![
        get_operation("/api/v1/lb/regions", "List regions with their endpoints", compat::regions),
        post_operation("/api/v1/lb/regions", Admin, "Add an endpoint to a region", compat::add)
            .with_body::<compat::RegionEndpointRequest>()
            .with_query([ENDPOINT_POOL])
            .with_statuses(&[201]),
        delete_operation(
            "/api/v1/lb/regions/{region}",
            Admin,
            "Remove the endpoints of a region from a pool",
            compat::remove,
        )
        .with_query([ENDPOINT_POOL]),
    ]
}
