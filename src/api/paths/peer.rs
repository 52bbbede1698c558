//! Operations for the peer that responds.

use crate::api::health::report::HealthResponse;
use crate::api::health::{self, settings as config};
use crate::api::operation::{ApiOperation, get_operation, text_schema};
use crate::api::{metrics, openapi};

/// Returns the operations for this peer.
pub(crate) fn operations() -> Vec<ApiOperation> {
    vec![
        get_operation("/health", "Check whether this peer accepts traffic: 200, or 503 with the reason", health::ready)
            .without_authentication()
            .with_statuses(&[200, 503]),
        get_operation("/api/health", "Get the health of the peer, its pools and its cluster", health::summary)
            .with_response::<HealthResponse>()
            .with_statuses(&[200, 503]),
        get_operation(
            "/api/health/detailed",
            "Get the health with all details; `checks` has the status and errors of each area",
            health::detailed,
        )
        .with_statuses(&[200, 503]),
        get_operation(
            "/api/health/websocket",
            "Get the number of upgraded connections, such as WebSockets, and the connection limit",
            health::websocket_capacity,
        )
        .with_statuses(&[200, 503]),
        get_operation("/metrics", "Get all metrics, for Prometheus", metrics::scrape)
            .with_response_type("application/openmetrics-text; version=1.0.0; charset=utf-8", text_schema),
        get_operation("/api/openapi.json", "Get this OpenAPI document", openapi::get).without_authentication(),
        get_operation(
            "/api/config",
            "Get the settings of the peer, each with its origin; secrets are hidden",
            config::get,
        ),
    ]
}
