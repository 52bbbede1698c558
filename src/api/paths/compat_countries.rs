//! Operations for countries under the paths of a system that Evenkeel replaces.

use crate::api::access::UserRole::{Admin, Operator};
use crate::api::operation::parameters::{HOURS_AHEAD, HOURS_OF_REPORT, OF_POOL};
use crate::api::operation::{ApiOperation, delete_operation, get_operation, post_operation, put_operation};
use crate::api::reports::forecast;
use crate::api::{compat, failover, reports as report};

/// Returns the operations for countries.
pub(crate) fn operations() -> Vec<ApiOperation> {
    vec![
        get_operation(
            "/api/load-balancer/stats",
            "Get the healthy nodes and their connections, by country",
            compat::stats,
        )
        .with_query([OF_POOL]),
        get_operation(
            "/api/load-balancer/best-node/{country}",
            "Get the healthy node with the best health score in a country",
            compat::best_node,
        )
        .with_query([OF_POOL]),
        get_operation("/api/load-balancer/strategies", "List the load-balancing strategies", compat::strategies),
        put_operation(
            "/api/load-balancer/strategy/{country}",
            Admin,
            "Set the load-balancing strategy for a country",
            compat::set_strategy,
        )
        .with_body::<compat::StrategyRequest>()
        .with_query([OF_POOL]),
        post_operation(
            "/api/load-balancer/rebalance/{country}",
            Operator,
            "Close long-lived connections on overloaded nodes so that clients reconnect elsewhere",
            compat::rebalance,
        )
        .with_query([OF_POOL]),
        post_operation(
            "/api/load-balancer/scale-up/{country}",
            Operator,
            "Start a node in a country",
            failover::scale_up,
        )
        .with_query([OF_POOL])
        .with_statuses(&[202]),
        post_operation(
            "/api/load-balancer/scale-down/{country}",
            Operator,
            "Stop a node in a country, if it was started by scaling",
            failover::scale_down,
        )
        .with_query([OF_POOL])
        .with_statuses(&[202]),
        get_operation("/api/load-balancer/rules", "List routes as rules", compat::rules).with_array_response(),
        post_operation("/api/load-balancer/rules", Admin, "Create a rule", compat::create)
            .with_body::<compat::RoutingRule>()
            .with_statuses(&[201]),
        delete_operation("/api/load-balancer/rules/{id}", Admin, "Delete a rule", compat::delete),
        get_operation("/api/load-balancer/report", "Same as /api/v1/report, by country", report::report_by_country)
            .with_query([HOURS_OF_REPORT]),
        get_operation(
            "/api/load-balancer/prediction/{region}",
            "Forecast the load of a region",
            forecast::forecast_region,
        )
        .with_query([HOURS_AHEAD]),
    ]
}
