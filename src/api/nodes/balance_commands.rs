//! The commands `evenkeel rebalance` and `evenkeel endpoints`.

use super::endpoints::{EndpointResponse, EndpointsResponse, ListEndpoints};
use super::rebalance::{Rebalance, RebalanceResponse, SkippedPool};
use crate::api::client::{CliError, Column, OperationArgs, format_list, format_number};
use crate::api::operation::join_values;

/// Runs `evenkeel rebalance`.
pub(crate) async fn rebalance(args: &OperationArgs<Rebalance>) -> Result<(), CliError> {
    args.show(|_, response| rebalance_text(&response)).await
}

fn rebalance_text(response: &RebalanceResponse) -> String {
    let mut text = format!(
        "Connections closed for rebalancing: {}",
        response.rebalanced_connections
    );
    if !response.missing_peers.is_empty() {
        text += &format!("; no response from {}", join_values(&response.missing_peers));
    }
    text.push('\n');

    for SkippedPool { pool, reason } in &response.skipped_pools {
        text += &format!("Skipped pool {pool}: with {reason}, its clients would return to the same nodes\n");
    }
    text
}

const COLUMNS: [Column<EndpointResponse>; 7] = [
    ("ADDRESS", |node| node.address.to_string()),
    ("NODE", |node| node.id.to_string()),
    ("POOL", |node| node.pool.to_string()),
    ("REGION", |node| node.region.to_string()),
    (">SCORE", |node| format_number(node.health_score, "")),
    (">LATENCY", |node| format_number(node.latency_ms, " ms")),
    (">CONNECTIONS", |node| node.connections.to_string()),
];

/// Runs `evenkeel endpoints`.
pub(crate) async fn show_endpoints(args: &OperationArgs<ListEndpoints>, color: bool) -> Result<(), CliError> {
    args.show(|_, body| endpoints_text(&body, color)).await
}

fn endpoints_text(body: &EndpointsResponse, color: bool) -> String {
    let list = format_list(&COLUMNS, &body.items, "No healthy nodes", color);
    format!("Region of the client: {}\n{list}", body.region)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::api::tests::complete;

    #[test]
    fn a_list_without_endpoints_says_so() {
        let node = json!({ "id": "web-1", "address": "10.0.0.1:80", "latency_ms": 1.25 });
        let shown = endpoints_text(&complete(&json!({ "region": "eu", "items": [node] })), false);
        assert!(
            shown.starts_with("Region of the client: eu\nADDRESS") && shown.contains("web-1"),
            "{shown}"
        );
        let empty = endpoints_text(&complete(&json!({ "region": "eu", "items": [] })), false);
        assert_eq!(empty, "Region of the client: eu\nNo healthy nodes\n");
    }
}
