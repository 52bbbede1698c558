//! Operations for nodes under the paths of a system that Evenkeel replaces.

use crate::api::access::UserRole::Operator;
use crate::api::operation::parameters::HOURS;
use crate::api::operation::{ApiOperation, get_operation, post_operation};
use crate::api::{compat, failover, speed_tests};

/// Returns the operations for nodes.
pub(crate) fn operations() -> Vec<ApiOperation> {
    vec![
        get_operation("/api/nodes/list", "List nodes", compat::list_nodes).with_array_response(),
        get_operation("/api/metrics/current", "Get current metrics of all nodes", compat::current_metrics),
        post_operation("/api/failover/force/{node}", Operator, "Move a node to another server", failover::move_node)
            .with_optional_body::<failover::MoveNodeRequest>()
            .with_statuses(&[202]),
        get_operation("/api/failover/status", "Same as /api/v1/failover", failover::status),
        post_operation(
            "/api/speed-test/node/{node}",
            Operator,
            "Run a speed test of a node now",
            speed_tests::run_node,
        )
        .with_optional_body::<speed_tests::RunSpeedTestsRequest>(),
        post_operation("/api/speed-test/run-all", Operator, "Run speed tests of all nodes now", speed_tests::run_all)
            .with_optional_body::<speed_tests::RunSpeedTestsRequest>(),
        get_operation("/api/speed-test/summary", "Get the latest speed test of each node", speed_tests::summary),
        get_operation(
            "/api/speed-test/history/{node}",
            "List recent speed tests of a node",
            speed_tests::history_without_envelope,
        )
        .with_array_response()
        .with_query([HOURS]),
    ]
}
