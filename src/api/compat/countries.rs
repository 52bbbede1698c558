//! Exit nodes by country, for clients of the systems that Evenkeel replaces.

use std::collections::BTreeMap;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use evenkeel_cluster::catalog::{JsonObject, ResourceKind};
use evenkeel_core::model::{NodeId, RunState, Strategy};
use evenkeel_core::sys;
use evenkeel_core::view::{NodeView, RebalanceScope};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{find_pool, find_region, group_by_region, is_healthy, pool_of_region};
use crate::api::operation::error::ApiError;
use crate::api::operation::list::QueryParams;
use crate::api::operation::values::rfc3339;
use crate::api::operation::write::{WriteHeaders, find_resource_mut, parse_body};
use crate::peer::Handles;

/// Name of the node label with the address of a node in a Tailscale network.
const TAILSCALE_IP: &str = "tailscale_ip";

fn label<'a>(node: &'a NodeView, name: &str) -> Option<&'a str> {
    node.node.labels.get(name).map(AsRef::as_ref)
}

fn server(node: &NodeView) -> &str {
    node.node.server.as_ref().map_or("unknown", |server| server.as_str())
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

/// `GET /api/load-balancer/stats?pool=`: healthy nodes and their connections on all peers.
pub(crate) async fn stats(State(handles): State<Handles>, uri: Uri) -> Result<Response, ApiError> {
    let params = QueryParams::from_uri(&uri, &["pool"])?;
    let view = handles.view.load();
    let pool = find_pool(&view, params.get("pool"))?;
    let mut countries = BTreeMap::new();
    let mut turns: BTreeMap<_, u64> = BTreeMap::new();
    for (region, nodes) in group_by_region(&view, pool.as_ref()) {
        let of_turns = nodes.iter().filter(|(pool, _)| pool.pool.strategy_in(region) == Strategy::RoundRobin);
        let counted = of_turns.map(|(_, node)| node.live.counts.turns.load(std::sync::atomic::Ordering::Relaxed));
        turns.insert(region, counted.sum());
        let healthy: Vec<&NodeView> = nodes.iter().map(|(_, node)| &***node).filter(|node| is_healthy(node)).collect();
        let total: u32 = healthy.iter().map(|node| node.live.in_flight_everywhere()).sum();
        #[expect(clippy::cast_precision_loss, reason = "fewer than 2^52 nodes")]
        let average = if healthy.is_empty() { 0.0 } else { f64::from(total) / healthy.len() as f64 };
        let shown = |node: &&'_ NodeView| {
            json!(CountryNodeResponse {
                id: &node.node.id,
                server: server(node),
                connections: node.live.in_flight_everywhere(),
                tailscale_ip: label(node, TAILSCALE_IP),
                cpu_percent: node.usage.cpu_percent,
                health_score: node.health_score(),
            })
        };
        let nodes: Vec<Value> = healthy.iter().map(shown).collect();
        let country = json!({
            "node_count": healthy.len(),
            "total_connections": total,
            "avg_connections_per_node": average,
            "nodes": nodes,
        });
        countries.insert(region, country);
    }
    let answer = json!({
        "strategies": Strategy::ALL.map(|(name, _)| name),
        "round_robin_counters": turns,
        // Each peer has its own counter for round robin.
        "round_robin_counters_of": handles.id,
        "countries": countries,
        "as_of": rfc3339(sys::wall_now()),
        "missing_peers": crate::api::peers::dead_peers(&handles),
    });
    Ok(Json(answer).into_response())
}

/// `GET /api/load-balancer/best-node/{country}?pool=`: the healthy node with the best health score, or of several such
/// nodes the one with the fewest connections. Backups count only if there is no other node.
pub(crate) async fn best_node(
    State(handles): State<Handles>,
    Path(country): Path<String>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let params = QueryParams::from_uri(&uri, &["pool"])?;
    let view = handles.view.load();
    let pool = find_pool(&view, params.get("pool"))?;
    let by_region = group_by_region(&view, pool.as_ref());
    let (region, nodes) = find_region(&by_region, &country)?;
    let best = nodes.iter().map(|(_, node)| node).filter(|node| is_healthy(node)).max_by(|a, b| {
        let fewer = || b.live.in_flight_everywhere().cmp(&a.live.in_flight_everywhere());
        let backups_last = b.node.backup.cmp(&a.node.backup);
        backups_last.then_with(|| a.health_score().total_cmp(&b.health_score())).then_with(fewer)
    });
    let Some(best) = best else {
        let message = format!("No healthy node is available in {region}");
        let hint = format!(
            "/api/v1/nodes shows the state of all nodes. POST /api/load-balancer/scale-up/{region} starts one more."
        );
        return Err(ApiError::rejected(StatusCode::NOT_FOUND, "no_healthy_node", message, hint));
    };
    let answer = json!({
        "selected_node": {
            "id": best.node.id,
            "country": region,
            "server": server(best),
            "tailscale_ip": label(best, TAILSCALE_IP),
            "address": best.node.address,
            "health_score": best.health_score(),
        },
        "strategy": Strategy::HealthScore,
        "country": region,
    });
    Ok(Json(answer).into_response())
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
    }
}

/// `GET /api/load-balancer/strategies`: lists the load-balancing strategies.
pub(crate) async fn strategies(uri: Uri) -> Result<Response, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    let shown = Strategy::ALL.map(|(name, strategy)| json!({ "name": name, "description": description(strategy) }));
    Ok(Json(json!({ "strategies": shown })).into_response())
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "StrategyAsked")]
pub(crate) struct StrategyRequest {
    strategy: String,
}

/// `PUT /api/load-balancer/strategy/{country}?pool=`: sets the load-balancing strategy in a country.
pub(crate) async fn set_strategy(
    State(handles): State<Handles>,
    Path(country): Path<String>,
    uri: Uri,
    headers: WriteHeaders,
    bytes: Bytes,
) -> Result<Response, ApiError> {
    let params = QueryParams::from_uri(&uri, &["pool"])?;
    let StrategyRequest { strategy: requested } = parse_body(&bytes)?;
    let strategy: Strategy = requested.parse().map_err(|error| {
        ApiError::bad_body(format!("{error}. Use one of {}.", Strategy::ALL.map(|(name, _)| name).join(", ")))
    })?;
    let pool = pool_of_region(&handles.view.load(), &country, params.get("pool"))?;
    let change = |desired: &mut JsonObject| {
        let of_pool = find_resource_mut(desired, ResourceKind::Pool, pool.as_str())?;
        let of_regions = of_pool.entry("strategies").or_insert_with(|| json!({}));
        of_regions[&country] = strategy.name().into();
        Ok(())
    };
    let (written, ()) = headers.edit_catalog(&handles, change).await?;
    let answer = json!({
        "country": country,
        "strategy": strategy,
        "pool": pool,
        "revision": written.revision,
        "warnings": written.warnings,
    });
    Ok(Json(answer).into_response())
}

/// `POST /api/load-balancer/rebalance/{country}?pool=`: closes long-lived connections on overloaded nodes, so that
/// clients reconnect elsewhere.
pub(crate) async fn rebalance(
    State(handles): State<Handles>,
    Path(country): Path<String>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let params = QueryParams::from_uri(&uri, &["pool"])?;
    let view = handles.view.load();
    let pool = find_pool(&view, params.get("pool"))?;
    let region = find_region(&group_by_region(&view, pool.as_ref()), &country)?.0.clone();
    let scope = RebalanceScope { region: region.clone(), pool };
    let in_region = view.pools().filter(|pool| pool.nodes.iter().any(|node| *view.region_of(&node.node) == region));
    let skipped: Vec<_> = in_region
        .filter(|pool| scope.includes(&pool.pool))
        .filter_map(|pool| Some(json!({ "pool": pool.pool.name, "reason": scope.skip_reason(&pool.pool)? })))
        .collect();
    drop(view);
    let (moved, missing) = handles.context().rebalance(&scope).await;
    let answer = json!({
        "country": region, "rebalanced_connections": moved, "missing_peers": missing, "skipped_pools": skipped,
    });
    Ok(Json(answer).into_response())
}

/// `GET /api/nodes/list`: lists the nodes, as a JSON array without an envelope.
pub(crate) async fn list_nodes(State(handles): State<Handles>, uri: Uri) -> Result<Response, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    let view = handles.view.load();
    let mut nodes: Vec<(&NodeId, Value)> = Vec::new();
    for (region, of_region) in group_by_region(&view, None) {
        nodes.extend(of_region.iter().map(|(pool, node)| {
            // Clients look for `running` to find usable nodes, so an unhealthy node must have another status.
            let status = match node.state.run {
                RunState::Running if !is_healthy(node) => "unhealthy",
                run => run.name(),
            };
            let shown = json!({
                "id": node.node.id,
                "country": region,
                "pool": pool.pool.name,
                "status": status,
                "server": server(node),
                "address": node.node.address,
                "tailscale_ip": label(node, TAILSCALE_IP),
                "connections": node.live.in_flight_everywhere(),
                "health_score": node.health_score(),
                "stats": { "cpu_percent": node.usage.cpu_percent, "memory_mb": node.usage.memory_mb },
            });
            (&node.node.id, shown)
        }));
    }
    nodes.sort_by_key(|(id, _)| *id);
    Ok(Json(nodes.into_iter().map(|(_, shown)| shown).collect::<Vec<_>>()).into_response())
}

/// `GET /api/metrics/current`: current metrics of all nodes. `/metrics` has them in the format of Prometheus.
pub(crate) async fn current_metrics(State(handles): State<Handles>, uri: Uri) -> Result<Response, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    let view = handles.view.load();
    let nodes = view.pools().flat_map(|pool| &pool.nodes).map(|node| {
        let traffic = node.traffic();
        let shown = json!({
            "cpu_percent": node.usage.cpu_percent,
            "memory_mb": node.usage.memory_mb,
            "connections": node.live.in_flight_everywhere(),
            "latency_ms": node.latency.map(crate::api::operation::values::to_ms),
            "response_ms": node.live.response_time().map(crate::api::operation::values::to_ms),
            "health_score": node.health_score(),
            "healthy": is_healthy(node),
            "requests_total": traffic.tries,
            "errors_total": traffic.errors,
        });
        (&node.node.id, shown)
    });
    let nodes: BTreeMap<_, Value> = nodes.collect();
    let connections: u32 = view.pools().map(|pool| pool.live.in_flight_everywhere()).sum();
    let answer = json!({
        "timestamp": rfc3339(sys::wall_now()),
        "total_connections": connections,
        "requests_counted_by": handles.id,
        "nodes": nodes,
        "missing_peers": crate::api::peers::dead_peers(&handles),
    });
    Ok(Json(answer).into_response())
}
