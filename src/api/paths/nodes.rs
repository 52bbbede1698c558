//! Operations that show pools and nodes with their state.

use evenkeel_cluster::catalog::{ResourceKind, WriteReceipt};

use crate::api::access::UserRole::{Admin, Register};
use crate::api::catalog::resources::{ResourceResponse, add_node};
use crate::api::instances::{self, registration};
use crate::api::nodes::{self, observations};
use crate::api::operation::parameters::{INSTANCE_ADDRESS, INSTANCE_PORT, POOL};
use crate::api::operation::{ApiOperation, delete_operation, get_operation, post_operation, put_operation};
use crate::api::pools;

const SELF: &str = "/api/v1/pools/{pool}/nodes/self";

/// Returns the operations for the state of pools and nodes.
pub(crate) fn operations() -> Vec<ApiOperation> {
    vec![
        get_operation("/api/v1/pools", "List pools with their state and load", pools::list)
            .with_list_response::<pools::PoolResponse<'static>>(),
        get_operation("/api/v1/pools/{pool}", "Get a pool, with its definition in the catalog", pools::get)
            .with_response::<ResourceResponse<'static, pools::PoolResponse<'static>>>(),
        get_operation("/api/v1/pools/{pool}/nodes", "List the nodes of a pool", nodes::list_of_pool)
            .with_list_response::<nodes::NodeResponse<'static>>(),
        post_operation("/api/v1/pools/{pool}/nodes", Admin, "Add a node to a pool", add_node)
            .with_resource_body(ResourceKind::Node)
            .with_response::<WriteReceipt>()
            .with_statuses(&[201]),
        put_operation(SELF, Register, "Register an instance, or renew its lease", registration::register)
            .with_body::<registration::RegisterRequest>()
            .with_response::<registration::LeaseResponse>(),
        delete_operation(SELF, Register, "End the lease of an instance", registration::deregister)
            .with_query([INSTANCE_PORT, INSTANCE_ADDRESS])
            .with_response::<registration::LeaseEndResponse>(),
        get_operation("/api/v1/instances", "List discovered and registered instances", instances::list)
            .with_list_response::<instances::InstanceResponse>(),
        get_operation("/api/v1/nodes", "List nodes with their state and load", nodes::list)
            .with_list_response::<nodes::NodeResponse<'static>>()
            .with_query([POOL]),
        get_operation("/api/v1/nodes/{node}", "Get a node, with its definition in the catalog", nodes::get)
            .with_response::<ResourceResponse<'static, nodes::NodeDetailsResponse<'static>>>(),
        get_operation(
            "/api/v1/nodes/{node}/observations",
            "List what each peer reports about a node",
            observations::list,
        )
        .with_list_response::<observations::ObservationResponse>(),
    ]
}
