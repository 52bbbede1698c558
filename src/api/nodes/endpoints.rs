//! The best nodes for a client that connects to them directly, and the command `evenkeel endpoints`.

use std::net::IpAddr;

use clap::Args;
use evenkeel_core::model::{NodeAddress, NodeId, PeerId, PoolName, RegionName};
use evenkeel_core::view::PoolView;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::access::ApiClient;
use crate::api::client::{CliError, Column, OperationArgs, format_list, format_number};
use crate::api::operation::{
    ApiError, ApiRoute, Call, IpText, NameText, Open, Operation, PoolNode, find_pool, group_by_region, now_rfc3339,
    parse_client_ip, to_ms,
};

/// Number of endpoints in the response if the request has no `limit`.
const LIMIT_DEFAULT: usize = 10;

/// Returns true if a pool has no healthy nodes except backups.
fn uses_backups(pool: &PoolView) -> bool {
    !pool.nodes.iter().any(|node| node.is_usable() && !node.node.backup)
}

/// Usable nodes, those in the region of the client first, and in each region by health score.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "Endpoints")]
pub(crate) struct EndpointsResponse {
    from: Option<IpAddr>,
    /// The region of the client.
    region: RegionName,
    items: Vec<EndpointResponse>,
    as_of: String,
    missing_peers: Vec<PeerId>,
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
struct EndpointResponse {
    id: NodeId,
    address: Open<NodeAddress>,
    region: RegionName,
    pool: PoolName,
    health_score: f64,
    latency_ms: Option<f64>,
    connections: u32,
}

#[derive(Args, Clone, Debug, Deserialize, JsonSchema, Serialize)]
pub(crate) struct ListEndpoints {
    /// Client address; default: the one from which the request comes.
    #[arg(long, value_name = "ADDRESS")]
    from: Option<IpText>,
    /// Only this pool.
    #[arg(long)]
    pool: Option<NameText>,
    /// Maximum number of items. Default: 10.
    #[arg(skip)]
    #[schemars(range(min = 1, max = 100))]
    limit: Option<usize>,
}

impl Operation for ListEndpoints {
    const ROUTE: ApiRoute =
        ApiRoute::get("/api/v1/endpoints", "List the best nodes for a client, those of its region first");
    type Response = EndpointsResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let from = parse_client_ip("from", self.from.as_deref())?.or_else(|| match call.client {
            ApiClient::Ip(ip) => Some(ip.to_canonical()),
            ApiClient::Unix | ApiClient::Owner => None,
        });
        let view = call.handles.view.load();
        let pool = find_pool(&view, self.pool.as_deref())?;
        let home = from.and_then(|from| call.handles.explainer.region_of(from));
        let home = home.as_ref().unwrap_or(view.regions().own());
        // Regions that are not in the order come last.
        let rank = |region: &RegionName| view.regions().order(home).position(|of| of == region).unwrap_or(usize::MAX);
        let mut found = Vec::new();
        for (region, nodes) in group_by_region(&view, pool.as_ref()) {
            // Backups are listed only if their pool currently uses them.
            let serves = |(pool, node): &PoolNode<'_>| node.is_usable() && (!node.node.backup || uses_backups(pool));
            let healthy = nodes.into_iter().filter(serves);
            found.extend(healthy.map(|(pool, node)| (rank(region), region, pool, node)));
        }
        found.sort_by(|(a, _, _, node_a), (b, _, _, node_b)| {
            a.cmp(b)
                .then_with(|| node_b.health_score().total_cmp(&node_a.health_score()))
                .then_with(|| node_a.node.id.cmp(&node_b.node.id))
        });
        let items = found.into_iter().take(self.limit.unwrap_or(LIMIT_DEFAULT)).map(|(_, region, pool, node)| {
            EndpointResponse {
                id: node.node.id.clone(),
                address: node.node.address.clone().into(),
                region: region.clone(),
                pool: pool.pool.name.clone(),
                health_score: node.health_score(),
                latency_ms: node.latency.map(to_ms),
                connections: node.live.in_flight_everywhere(),
            }
        });
        let (region, missing_peers) = (home.clone(), call.handles.dead_peers());
        Ok(EndpointsResponse { from, region, items: items.collect(), as_of: now_rfc3339(), missing_peers })
    }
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
        assert!(shown.starts_with("Region of the client: eu\nADDRESS") && shown.contains("web-1"), "{shown}");
        let empty = endpoints_text(&complete(&json!({ "region": "eu", "items": [] })), false);
        assert_eq!(empty, "Region of the client: eu\nNo healthy nodes\n");
    }
}
