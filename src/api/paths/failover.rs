//! Operations that drain, move, start and stop nodes, and those that shift the traffic of regions.

use evenkeel_cluster::catalog::WriteReceipt;

use crate::api::access::UserRole::Operator;
use crate::api::failover;
use crate::api::nodes::drain::{DrainRequest, drain, undrain};
use crate::api::operation::{ApiOperation, delete_operation, get_operation, post_operation};

/// Returns the operations for nodes in operation, and for failover.
pub(crate) fn operations() -> Vec<ApiOperation> {
    vec![
        post_operation(
            "/api/v1/nodes/{node}/drain",
            Operator,
            "Drain a node: stop new requests and let active ones finish",
            drain,
        )
        .with_optional_body::<DrainRequest>()
        .with_response::<WriteReceipt>(),
        post_operation("/api/v1/nodes/{node}/undrain", Operator, "Undrain a node: send requests to it again", undrain)
            .with_response::<WriteReceipt>(),
        post_operation("/api/v1/nodes/{node}/move", Operator, "Move a node to another server", failover::move_node)
            .with_optional_body::<failover::MoveNodeRequest>()
            .with_statuses(&[202]),
        post_operation(
            "/api/v1/pools/{pool}/scale",
            Operator,
            "Start a node in a region, or stop one that was started by scaling",
            failover::scale,
        )
        .with_body::<failover::ScalePoolRequest>()
        .with_statuses(&[202]),
        get_operation(
            "/api/v1/failover",
            "Get the failover status: plans, shifted regions and recent results",
            failover::status,
        ),
        post_operation(
            "/api/v1/failover/plans/{intent}/resolve",
            Operator,
            "Close a plan whose executing peer no longer responds",
            failover::resolve_plan,
        ),
        post_operation("/api/v1/regions/{region}/shift", Operator, "Shift traffic away from a region", failover::shift)
            .with_optional_body::<failover::ShiftRequest>()
            .with_response::<WriteReceipt>(),
        delete_operation(
            "/api/v1/regions/{region}/shift",
            Operator,
            "End a shift or drill, and return all traffic to the region",
            failover::unshift,
        )
        .with_response::<WriteReceipt>(),
        post_operation(
            "/api/v1/regions/{region}/drill",
            Operator,
            "Test failover: shift a small part of the traffic away from a region for a short time",
            failover::drill,
        )
        .with_optional_body::<failover::DrillRequest>()
        .with_response::<WriteReceipt>(),
        get_operation(
            "/api/v1/servers/{server}/blacklist",
            "Get whether a server is on the blacklist",
            failover::blacklist_status,
        ),
        post_operation(
            "/api/v1/servers/{server}/blacklist",
            Operator,
            "Add a server to the blacklist: no node is moved to it",
            failover::blacklist,
        )
        .with_optional_body::<failover::BlacklistRequest>()
        .with_response::<WriteReceipt>(),
        delete_operation(
            "/api/v1/servers/{server}/blacklist",
            Operator,
            "Remove a server from the blacklist",
            failover::unblacklist,
        )
        .with_response::<WriteReceipt>(),
    ]
}
