//! Operations that run speed tests and show their results.

use crate::api::access::UserRole::Operator;
use crate::api::operation::parameters::{FOLLOW, HOURS, NODE, POOL, REGION};
use crate::api::operation::{ApiOperation, get_operation, post_operation};
use crate::api::speed_tests;

/// Returns the operations for speed tests.
pub(crate) fn operations() -> Vec<ApiOperation> {
    vec![
        get_operation(
            "/api/v1/speed-tests",
            "List the latest speed test of each node, and of each link between peers",
            speed_tests::list,
        )
        .with_list_response::<speed_tests::SpeedTestSummary<'static>>()
        .with_query([NODE, POOL, REGION]),
        post_operation("/api/v1/speed-tests", Operator, "Run speed tests now", speed_tests::run)
            .with_body::<speed_tests::RunSpeedTestsRequest>()
            .with_streaming_type("application/x-ndjson")
            .with_query([FOLLOW]),
        get_operation(
            "/api/v1/speed-tests/matrix",
            "Get the round-trip times and speeds between regions",
            speed_tests::region_matrix,
        ),
        get_operation(
            "/api/v1/speed-tests/nodes/{node}",
            "List recent speed tests of a node",
            speed_tests::list_of_node,
        )
        .with_list_response::<speed_tests::SpeedTestSummary<'static>>()
        .with_query([HOURS]),
    ]
}
