//! Table of all API operations: path, method, required role, request and response. The router, access control and the
//! OpenAPI document are all built from it. Each file has the operations for one subject.

pub(crate) mod addresses;
pub(crate) mod alerts;
pub(crate) mod bans;
pub(crate) mod catalog;
pub(crate) mod certificates;
pub(crate) mod cluster;
pub(crate) mod compat_countries;
pub(crate) mod compat_nodes;
pub(crate) mod compat_region_endpoints;
pub(crate) mod compat_regions;
pub(crate) mod failover;
pub(crate) mod history;
pub(crate) mod nodes;
pub(crate) mod peer;
pub(crate) mod resources;
pub(crate) mod routing;
pub(crate) mod speed_tests;
pub(crate) mod users;

use super::operation::ApiOperation;

/// Returns all operations of the API.
pub(crate) fn operations() -> Vec<ApiOperation> {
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
