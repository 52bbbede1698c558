//! Exit nodes by country, for clients of the systems that Evenkeel replaces.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use axum::http::StatusCode;
use evenkeel_cluster::catalog::{JsonObject, ResourceKind};
use evenkeel_core::balance::hash::hash_address;
use evenkeel_core::model::{NodeId, RegionName, RunState, Strategy};
use evenkeel_core::sys::Rng;
use evenkeel_core::view::{NodeView, recommend_node};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{CompatObject, pool_of_region};
use crate::api::operation::write::find_resource_mut;
use crate::api::operation::{
    Admin, ApiError, ApiRoute, Call, IpText, NameText, Operation, PoolNode, find_name, find_pool, group_by_region,
    now_rfc3339, parse_client_ip, to_ms,
};

/// Name of the node label with the address of a node in a Tailscale network.
const TAILSCALE_IP: &str = "tailscale_ip";

fn label<'a>(node: &'a NodeView, name: &str) -> Option<&'a str> {
    node.settings().labels.get(name).map(AsRef::as_ref)
}

fn server(node: &NodeView) -> &str {
    node.settings()
        .server
        .as_ref()
        .map_or("unknown", |server| server.as_str())
}

#[derive(Serialize)]
struct CountryNodeResponse<'a> {
    id: &'a NodeId,
    server: &'a str,
    connections: u32,
    tailscale_ip: Option<&'a str>,
    cpu_percent: Option<f64>,
    health_score: f64,
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct GetStats {
    /// Pool to use. Default: all pools, or the only one that is possible.
    pool: Option<NameText>,
}

impl Operation for GetStats {
    const ROUTE: ApiRoute = ApiRoute::get(
        "/api/load-balancer/stats",
        "Get the healthy nodes and their connections, by country",
    );
    type Response = CompatObject;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let view = call.handles.view.load();
        let pool = find_pool(&view, self.pool.as_deref())?;

        let mut countries = BTreeMap::new();
        let mut turns = BTreeMap::new();
        for (region, nodes) in group_by_region(&view, pool.as_ref()) {
            turns.insert(region, count_round_robin_turns(region, &nodes));
            countries.insert(region, describe_country(&nodes));
        }

        let answer = json!({
            "strategies": Strategy::ALL.map(|(name, _)| name),
            "round_robin_counters": turns,
            // Each peer has its own counter for round robin.
            "round_robin_counters_of": call.handles.id,
            "countries": countries,
            "as_of": now_rfc3339(),
            "missing_peers": call.handles.dead_peers(),
        });
        Ok(CompatObject(answer))
    }
}

fn count_round_robin_turns(region: &RegionName, nodes: &[PoolNode<'_>]) -> u64 {
    nodes
        .iter()
        .filter(|(pool, _)| pool.settings().strategy_in(region) == Strategy::RoundRobin)
        .map(|(_, node)| node.live.counts.turns.load(Relaxed))
        .sum()
}

/// Describes the usable nodes of a country, and their connections.
fn describe_country(nodes: &[PoolNode<'_>]) -> Value {
    let healthy: Vec<_> = nodes
        .iter()
        .map(|(_, node)| *node)
        .filter(|node| node.is_usable())
        .collect();
    let total: u32 = healthy.iter().map(|node| node.live.in_flight_everywhere()).sum();
    #[expect(clippy::cast_precision_loss, reason = "fewer than 2^52 nodes")]
    let average = if healthy.is_empty() {
        0.0
    } else {
        f64::from(total) / healthy.len() as f64
    };

    let descriptions: Vec<Value> = healthy.iter().map(|node| describe_node(node)).collect();
    json!({
        "node_count": healthy.len(),
        "total_connections": total,
        "avg_connections_per_node": average,
        "nodes": descriptions,
    })
}

fn describe_node(node: &NodeView) -> Value {
    json!(CountryNodeResponse {
        id: &node.settings().id,
        server: server(node),
        connections: node.live.in_flight_everywhere(),
        tailscale_ip: label(node, TAILSCALE_IP),
        cpu_percent: node.usage.cpu_percent,
        health_score: node.health_score(),
    })
}

/// Selects a node by the strategy of the country. Backups count only if there is no other.
#[derive(Deserialize, JsonSchema)]
pub(super) struct GetBestNode {
    country: String,
    /// Pool to use. Default: all pools, or the only one that is possible.
    pool: Option<NameText>,
    /// Strategy for this request, such as `round_robin`. Default: that of the country.
    #[serde(default)]
    #[schemars(schema_with = "strategy_schema", skip_serializing_if = "Option::is_none")]
    strategy: Option<String>,
    /// IP address of the client, for `ip_hash` and `consistent_hash`. Without it, `health_score` replaces them.
    client: Option<IpText>,
}

fn strategy_schema(_: &mut SchemaGenerator) -> Schema {
    let names = Strategy::ALL.map(|(name, _)| name);
    json_schema!({ "type": "string", "enum": names })
}

impl GetBestNode {
    /// Returns the strategy that selects among these nodes of a region.
    fn strategy_for(&self, region: &RegionName, nodes: &[PoolNode<'_>]) -> Result<Strategy, ApiError> {
        let strategy: Strategy = match &self.strategy {
            Some(name) => name
                .parse()
                .map_err(|_| ApiError::bad_parameter("strategy", name, strategy_hint()))?,
            None => common_strategy(region, nodes).unwrap_or(Strategy::HealthScore),
        };

        // The caller asks for many clients, so a hash of its own address would send them all to one node.
        if strategy.is_by_hash() && self.client.is_none() {
            return Ok(Strategy::HealthScore);
        }
        Ok(strategy)
    }
}

impl Operation for GetBestNode {
    const ROUTE: ApiRoute = ApiRoute::get(
        "/api/load-balancer/best-node/{country}",
        "Get the healthy node that the strategy of a country selects",
    );
    type Response = CompatObject;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let view = call.handles.view.load();
        let pool = find_pool(&view, self.pool.as_deref())?;
        let by_region = group_by_region(&view, pool.as_ref());
        let region = find_name("region", &self.country, by_region.keys().copied())?;

        let nodes = &by_region[&region];
        let strategy = self.strategy_for(&region, nodes)?;
        let hash = parse_client_ip("client", self.client.as_deref())?.map_or(0, hash_address);
        let best = recommend_node(nodes, strategy, hash, &mut Rng::new());
        let Some(best) = best else {
            let message = format!("No healthy node is available in {region}");
            let hint = format!(
                "/api/v1/nodes shows the state of all nodes. POST /api/load-balancer/scale-up/{region} starts one more."
            );
            return Err(ApiError::new(StatusCode::NOT_FOUND, "no_healthy_node", message, hint));
        };

        let answer = json!({
            "selected_node": {
                "id": best.settings().id,
                "country": region,
                "server": server(best),
                "tailscale_ip": label(best, TAILSCALE_IP),
                "address": best.settings().address,
                "health_score": best.health_score(),
            },
            "strategy": strategy,
            "country": region,
        });
        Ok(CompatObject(answer))
    }
}

/// Returns the strategy in a region, if the pools of all these nodes have the same.
fn common_strategy(region: &RegionName, nodes: &[PoolNode<'_>]) -> Option<Strategy> {
    let mut strategies = nodes.iter().map(|(pool, _)| pool.settings().strategy_in(region));
    let first = strategies.next()?;
    strategies.all(|strategy| strategy == first).then_some(first)
}

fn strategy_hint() -> String {
    format!("Use one of {}.", Strategy::ALL.map(|(name, _)| name).join(", "))
}

/// Describes a load-balancing strategy for users.
fn description(strategy: Strategy) -> &'static str {
    match strategy {
        Strategy::RoundRobin => "Each node in turn, in proportion to the weights",
        Strategy::Random => "A random node",
        Strategy::Weighted => "A random node, in proportion to the weights",
        Strategy::WeightedLatency => "A random node, more often one with a low latency",
        Strategy::HealthScore => {
            "Of two random nodes, the one with the better health score (latency, load, CPU and memory)"
        }
        Strategy::LeastConnections => "The node with the fewest connections for its weight",
        Strategy::LeastLatency => "The node with the lowest latency, unless it is busier than others",
        Strategy::LeastResponseTime => "The node with the shortest response time, unless it is busier than others",
        Strategy::PowerOfTwo => "Of two random nodes, the one with fewer connections",
        Strategy::IpHash => "The same node for the same client address",
        Strategy::ConsistentHash => "The same node for the same path, header, cookie or session",
        Strategy::Fastest => "A random node, in proportion to its download speed, unless it is busier than others",
    }
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct ListStrategies {}

impl Operation for ListStrategies {
    const ROUTE: ApiRoute = ApiRoute::get("/api/load-balancer/strategies", "List the load-balancing strategies");
    type Response = CompatObject;

    async fn run(self, _: &mut Call) -> Result<Self::Response, ApiError> {
        let shown = Strategy::ALL.map(|(name, strategy)| json!({ "name": name, "description": description(strategy) }));
        Ok(CompatObject(json!({ "strategies": shown })))
    }
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "StrategyAsked")]
pub(super) struct SetStrategy {
    country: String,
    /// Pool to use. Default: all pools, or the only one that is possible.
    pool: Option<NameText>,
    strategy: String,
}

impl Operation for SetStrategy {
    const ROUTE: ApiRoute = ApiRoute::put(
        "/api/load-balancer/strategy/{country}",
        Admin,
        "Set the load-balancing strategy for a country",
    )
    .with_query(&["pool"]);
    type Response = CompatObject;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let strategy: Strategy = self
            .strategy
            .parse()
            .map_err(|error| ApiError::bad_body(format!("{error}. {}", strategy_hint())))?;
        let pool = pool_of_region(&call.handles.view.load(), &self.country, self.pool.as_deref())?;

        let change = |desired: &mut JsonObject| {
            let pool_settings = find_resource_mut(desired, ResourceKind::Pool, pool.as_str())?;
            let strategies = pool_settings.entry("strategies").or_insert_with(|| json!({}));
            strategies[&self.country] = strategy.name().into();
            Ok(())
        };
        let (written, ()) = call.write_headers()?.edit_catalog(&call.handles, change).await?;

        let answer = json!({
            "country": self.country,
            "strategy": strategy,
            "pool": pool,
            "revision": written.revision,
            "warnings": written.warnings,
        });
        Ok(CompatObject(answer))
    }
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct ListCountryNodes {}

impl Operation for ListCountryNodes {
    const ROUTE: ApiRoute = ApiRoute::get("/api/nodes/list", "List nodes");
    type Response = Vec<CompatObject>;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let view = call.handles.view.load();
        let mut nodes: Vec<(&NodeId, Value)> = Vec::new();
        for (region, region_nodes) in group_by_region(&view, None) {
            for (pool, node) in region_nodes {
                // Clients look for `running` to find usable nodes, so an unhealthy node must have another status.
                let status = match node.state.run {
                    RunState::Running if !node.is_usable() => "unhealthy",
                    run => run.name(),
                };
                let shown = json!({
                    "id": node.settings().id,
                    "country": region,
                    "pool": pool.settings().name,
                    "status": status,
                    "server": server(node),
                    "address": node.settings().address,
                    "tailscale_ip": label(node, TAILSCALE_IP),
                    "connections": node.live.in_flight_everywhere(),
                    "health_score": node.health_score(),
                    "stats": { "cpu_percent": node.usage.cpu_percent, "memory_mb": node.usage.memory_mb },
                });
                nodes.push((&node.settings().id, shown));
            }
        }

        nodes.sort_by_key(|(id, _)| *id);
        Ok(nodes.into_iter().map(|(_, shown)| CompatObject(shown)).collect())
    }
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct GetCurrentMetrics {}

impl Operation for GetCurrentMetrics {
    const ROUTE: ApiRoute = ApiRoute::get("/api/metrics/current", "Get current metrics of all nodes");
    type Response = CompatObject;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let view = call.handles.view.load();
        let nodes = view.pools().flat_map(|pool| &pool.nodes).map(|node| {
            let traffic = node.traffic();
            let shown = json!({
                "cpu_percent": node.usage.cpu_percent,
                "memory_mb": node.usage.memory_mb,
                "connections": node.live.in_flight_everywhere(),
                "latency_ms": node.latency.map(to_ms),
                "response_ms": node.live.response_time().map(to_ms),
                "health_score": node.health_score(),
                "healthy": node.is_usable(),
                "requests_total": traffic.tries,
                "errors_total": traffic.errors,
            });
            (&node.settings().id, shown)
        });
        let nodes: BTreeMap<_, Value> = nodes.collect();

        let connections: u32 = view.pools().map(|pool| pool.live.in_flight_everywhere()).sum();
        let answer = json!({
            "timestamp": now_rfc3339(),
            "total_connections": connections,
            "requests_counted_by": call.handles.id,
            "nodes": nodes,
            "missing_peers": call.handles.dead_peers(),
        });
        Ok(CompatObject(answer))
    }
}
