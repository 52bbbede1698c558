//! Nodes in the API.

pub(crate) mod check_command;
pub(crate) mod checks;
pub(crate) mod command;
pub(crate) mod counts;
pub(crate) mod drain;
pub(crate) mod drain_command;
pub(crate) mod endpoints;
pub(crate) mod endpoints_command;
pub(crate) mod list_filter;
pub(crate) mod list_page;
pub(crate) mod metrics;
pub(crate) mod observations;
pub(crate) mod page;
pub(crate) mod rebalance_command;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use axum::extract::{Path, State};
use axum::http::Uri;
use axum::response::Response;
use evenkeel_cluster::catalog::ResourceKind;
use evenkeel_core::balance::NodeCounts;
use evenkeel_core::balance::score::HealthRating;
use evenkeel_core::model::{
    AdminState, NodeAddress, NodeId, PeerId, PoolName, RegionName, RunState, ServerId, Verdict,
};
use evenkeel_core::view::{LocalStatus, NodeView, PoolView, View};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use self::drain::drain_progress;
use super::catalog::resources::resource_response;
use super::instances::{NodeSources, SourceResponse};
use super::operation::error::ApiError;
use super::operation::list::{PageRequest, QueryParams};
use super::operation::values::{rfc3339_from_ms, round_to_thousandths, to_ms};
use super::operation::write::wait_for_current_view;
use crate::peer::Handles;

/// `GET /api/v1/nodes?pool=`: lists the nodes with their state and load.
pub(crate) async fn list(State(handles): State<Handles>, uri: Uri) -> Result<Response, ApiError> {
    let [limit, after] = PageRequest::PARAMS;
    let params = QueryParams::from_uri(&uri, &["pool", limit, after])?;
    let page = PageRequest::from_params(&params)?;
    list_response(&handles, page, params.get("pool"))
}

fn list_response(handles: &Handles, page: PageRequest, pool: Option<&str>) -> Result<Response, ApiError> {
    let view = handles.view.load();
    if let Some(name) = pool
        && !view.pools().any(|pool| pool.pool.name.as_str() == name)
    {
        return Err(ApiError::unknown("pool", name, view.pools().map(|pool| pool.pool.name.as_str())));
    }
    let nodes: Vec<_> = view
        .pools()
        .filter(|of| pool.is_none_or(|name| of.pool.name.as_str() == name))
        .flat_map(|pool| pool.nodes.iter().map(move |node| (pool, node)))
        .collect();
    let sources = NodeSources::new(handles);
    Ok(page.paginate(
        nodes,
        |(_, node)| node.node.id.as_str(),
        |(pool, node)| NodeResponse::from_view(pool, node, handles, &sources),
        handles,
    ))
}

/// `GET /api/v1/pools/{pool}/nodes`: lists the nodes of a pool.
pub(crate) async fn list_of_pool(
    State(handles): State<Handles>,
    Path(name): Path<String>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let params = QueryParams::from_uri(&uri, &PageRequest::PARAMS)?;
    list_response(&handles, PageRequest::from_params(&params)?, Some(&name))
}

/// `GET /api/v1/nodes/{node}`: returns a node, with its definition in the catalog.
pub(crate) async fn get(
    State(handles): State<Handles>,
    Path(id): Path<String>,
    uri: Uri,
) -> Result<Response, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    let node_id = find_node(&handles.view.load(), &id).map(|(_, node)| node.node.id.clone())?;
    let drain = drain_progress(&handles, &node_id).await;
    let (view, applied) = wait_for_current_view(&handles).await;
    let (pool, node) = find_node(&view, &id)?;
    let shown =
        NodeDetailsResponse { node: NodeResponse::from_view(pool, node, &handles, &NodeSources::new(&handles)), drain };
    Ok(resource_response((applied.as_deref(), None), ResourceKind::Node, &id, shown))
}

/// Returns a node with its pool.
pub(crate) fn find_node<'a>(view: &'a View, id: &str) -> Result<(&'a PoolView, &'a NodeView), ApiError> {
    let found = id.parse::<NodeId>().ok().and_then(|id| view.node(&id));
    let ids = || view.pools().flat_map(|pool| pool.nodes.iter().map(|node| node.node.id.as_str()));
    found.map(|(pool, node)| (&**pool, &**node)).ok_or_else(|| ApiError::unknown("node", id, ids()))
}

/// A node. Values that were never measured are `null`.
#[derive(JsonSchema, Serialize)]
#[schemars(rename = "Node")]
pub(crate) struct NodeResponse<'a> {
    id: &'a NodeId,
    pool: &'a PoolName,
    region: &'a RegionName,
    address: &'a NodeAddress,
    /// The addresses to which its host name resolves now; empty if it does not resolve.
    addresses: &'a [SocketAddr],
    /// The server that it runs on, if known.
    server: Option<&'a ServerId>,
    source: SourceResponse,
    weight: u16,
    effective_weight: f64,
    backup: bool,
    state: NodeStateResponse,
    health_score: f64,
    band: HealthRating,
    /// Time to connect in health checks (moving average), or the latency through the node if speed tests measure it.
    latency_ms: Option<f64>,
    /// Moving average of the time to the response header.
    response_ms: Option<f64>,
    /// Active requests and connections of all peers.
    connections: u32,
    /// Maximum number of active requests and connections of each peer.
    max_connections: u32,
    /// The limit of all peers together; `null` if there is none.
    max_connections_total: Option<u32>,
    /// Active requests and connections of this peer.
    in_flight: u32,
    cpu_percent: Option<f64>,
    memory_mb: Option<f64>,
    /// The role of a PostgreSQL server: `primary` or `replica`.
    role: Option<&'static str>,
    /// True if the server still acts as the primary, although another one was promoted later. It gets no connections.
    former_primary: bool,
    /// The timeline of a PostgreSQL server. Each promotion starts a new one.
    timeline: Option<u32>,
    /// The replication lag of a replica; `null` if unknown.
    replication_lag_ms: Option<u32>,
    /// The latest speed test by any peer; `null` if there was none at its current address and server.
    speed: Option<NodeSpeedResponse>,
    labels: BTreeMap<&'a str, &'a str>,
    totals: TrafficTotals,
    /// The state of each address, if its host name has several. Each of them is checked and gets requests like a node
    /// of its own; all other fields are about all of them. If this peer gets a single address from DNS and other peers
    /// do not report on it, because they get another one, the list has this address. Empty for a single machine.
    per_address: Vec<NodeAddressResponse>,
}

/// One of several addresses behind the host name of a node.
#[derive(JsonSchema, Serialize)]
#[schemars(rename = "NodeAddressState")]
struct NodeAddressResponse {
    address: SocketAddr,
    weight: u16,
    effective_weight: f64,
    backup: bool,
    verdict: Verdict,
    local: LocalStatus,
    latency_ms: Option<f64>,
    response_ms: Option<f64>,
    connections: u32,
    in_flight: u32,
    /// The result of the last health check by this peer.
    last_result: String,
    totals: TrafficTotals,
}

impl NodeAddressResponse {
    fn from_view(view: &NodeView) -> Option<Self> {
        Some(Self {
            address: *view.addresses.first()?,
            weight: view.node.weight.get(),
            effective_weight: round_to_thousandths(view.effective_weight),
            backup: view.node.backup,
            verdict: view.state.verdict,
            local: view.local(),
            latency_ms: view.latency.map(to_ms),
            response_ms: view.live.response_time().map(to_ms),
            connections: view.live.in_flight_everywhere(),
            in_flight: view.live.in_flight(),
            last_result: view.observation.last_result.clone(),
            totals: TrafficTotals::from_counts(&view.live.counts),
        })
    }
}

/// A node, with the progress of its drain.
#[derive(JsonSchema, Serialize)]
#[schemars(rename = "OneNode")]
pub(crate) struct NodeDetailsResponse<'a> {
    #[serde(flatten)]
    node: NodeResponse<'a>,
    /// The progress of its drain on all peers; `null` if it is not being drained. `missing_peers` did not respond, or
    /// have not applied the drain yet; those of them that did not respond are also in `unreachable_peers`, and those
    /// that are known to be dead in `dead_peers`.
    drain: Option<Value>,
}

/// The result of a speed test.
#[derive(JsonSchema, Serialize)]
#[schemars(rename = "Speed")]
struct NodeSpeedResponse {
    at: String,
    peer: PeerId,
    latency_ms: Option<f64>,
    download_mbps: Option<f64>,
    upload_mbps: Option<f64>,
    reaches_endpoints: Option<bool>,
}

/// The state of a node, from four points of view.
#[derive(JsonSchema, Serialize)]
#[schemars(rename = "NodeState")]
struct NodeStateResponse {
    /// Set by operators.
    admin: AdminState,
    /// Set by the driver that starts and stops the node.
    run: RunState,
    /// The result of the health checks of the cluster.
    verdict: Verdict,
    /// The result of the traffic and health checks of this peer.
    local: LocalStatus,
}

/// Counters of this peer for a node, since the peer started.
#[derive(JsonSchema, Serialize)]
#[schemars(rename = "Totals")]
struct TrafficTotals {
    requests: u64,
    answers: BTreeMap<&'static str, u64>,
    connections: u64,
    connect_failures: u64,
    exchange_failures: u64,
    timeouts: u64,
    bytes_sent: u64,
    bytes_received: u64,
}

impl TrafficTotals {
    fn from_counts(counts: &NodeCounts) -> Self {
        let read = |count: &AtomicU64| count.load(Relaxed);
        Self {
            requests: read(&counts.requests),
            answers: CLASSES.into_iter().zip(counts.answers.iter().map(read)).collect(),
            connections: read(&counts.connections),
            connect_failures: read(&counts.connect_failures),
            exchange_failures: read(&counts.exchange_failures),
            timeouts: read(&counts.timeouts),
            bytes_sent: read(&counts.bytes_sent),
            bytes_received: read(&counts.bytes_received),
        }
    }
}

impl<'a> NodeResponse<'a> {
    fn from_view(pool: &'a PoolView, view: &'a NodeView, handles: &'a Handles, sources: &NodeSources<'_>) -> Self {
        let (node, live) = (&view.node, &view.live);
        let score = view.health_score();
        let single = Some(view).filter(|view| view.resolves_differently_at_peers());
        let addresses = pool.instances.behind(view).chain(single);
        Self {
            id: &node.id,
            pool: &pool.pool.name,
            region: node.region.as_ref().unwrap_or(&handles.region),
            address: &node.address,
            addresses: if node.has_placeholder_address() { &[] } else { &view.addresses },
            server: node.server.as_ref(),
            source: sources.of(node),
            weight: node.weight.get(),
            effective_weight: round_to_thousandths(view.effective_weight),
            backup: node.backup,
            state: NodeStateResponse {
                admin: node.admin,
                run: view.state.run,
                verdict: view.state.verdict,
                local: view.local(),
            },
            health_score: round_to_thousandths(score),
            band: HealthRating::of(score),
            latency_ms: view.latency.map(to_ms),
            response_ms: live.response_time().map(to_ms),
            connections: live.in_flight_everywhere(),
            max_connections: node.max_connections.get(),
            max_connections_total: node.max_connections_total.map(std::num::NonZeroU32::get),
            in_flight: live.in_flight(),
            role: view.replication.map(|replication| replication.role.name()),
            former_primary: pool.is_outdated_primary(view),
            timeline: view.replication.map(|replication| replication.timeline),
            replication_lag_ms: view.replication.and_then(|replication| replication.role.lag_ms()),
            speed: handles.state().speed_of(node).map(|(peer, speed)| (peer.clone(), speed)).map(|(peer, speed)| {
                NodeSpeedResponse {
                    at: rfc3339_from_ms(u64::from(speed.at_s) * 1_000),
                    peer,
                    latency_ms: speed.latency_ms,
                    download_mbps: speed.download_mbps,
                    upload_mbps: speed.upload_mbps,
                    reaches_endpoints: speed.reaches_endpoints,
                }
            }),
            cpu_percent: view.usage.cpu_percent.map(round_to_thousandths),
            memory_mb: view.usage.memory_mb.map(round_to_thousandths),
            labels: node.labels.iter().map(|(name, text)| (&**name, &**text)).collect(),
            totals: TrafficTotals::from_counts(&live.counts),
            per_address: addresses.filter_map(NodeAddressResponse::from_view).collect(),
        }
    }
}

/// Names of the classes of HTTP status codes, in the order of their counters.
pub(crate) const CLASSES: [&str; 5] = ["1xx", "2xx", "3xx", "4xx", "5xx"];
