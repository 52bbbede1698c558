//! Table of all API operations: path, method, required role, request and response. The router, access control and the
//! OpenAPI document are all built from it. Each file has the operations for one subject.

mod addresses;
mod alerts;
mod bans;
mod catalog;
mod certificates;
mod cluster;
mod compat_countries;
mod compat_nodes;
mod compat_region_endpoints;
mod compat_regions;
mod failover;
mod history;
mod nodes;
mod peer;
mod resources;
mod routing;
mod speed_tests;
mod users;

use super::operation::ApiOperation;

/// Returns all operations of the API.
pub(super) fn operations() -> Vec<ApiOperation> {
    let subjects = [
        peer::operations,
        cluster::operations,
        catalog::operations,
        nodes::operations,
        resources::operations,
        failover::operations,
        routing::operations,
        addresses::operations,
        bans::operations,
        users::operations,
        certificates::operations,
        alerts::operations,
        speed_tests::operations,
        history::operations,
        compat_region_endpoints::operations,
        compat_regions::operations,
        compat_countries::operations,
        compat_nodes::operations,
    ];
    subjects.into_iter().flat_map(|operations| operations()).collect()
}
