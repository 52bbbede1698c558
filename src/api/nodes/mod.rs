//! Nodes in the API.

#[cfg(feature = "dashboard")]
pub(crate) mod actions;
#[cfg(feature = "cli")]
pub(crate) mod balance_commands;
#[cfg(feature = "cli")]
pub(crate) mod check_command;
pub(crate) mod checks;
#[cfg(feature = "cli")]
pub(crate) mod command;
pub(crate) mod counts;
#[cfg(feature = "cli")]
pub(crate) mod deploy;
pub(crate) mod drain;
#[cfg(feature = "cli")]
pub(crate) mod drain_command;
pub(crate) mod endpoints;
#[cfg(feature = "dashboard")]
pub(crate) mod list_filter;
#[cfg(feature = "dashboard")]
pub(crate) mod list_page;
pub(crate) mod metrics;
pub(crate) mod observations;
pub(crate) mod pace;
#[cfg(feature = "dashboard")]
pub(crate) mod page;
pub(crate) mod rebalance;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use evenkeel_cluster::catalog::{ResourceKind, ResourceName};
use evenkeel_core::balance::NodeCounts;
use evenkeel_core::balance::score::HealthRating;
use evenkeel_core::model::{
    AdminState, NodeAddress, NodeId, NodeScope, PeerId, PoolName, RegionName, RunState, ServerId, Verdict,
};
use evenkeel_core::view::{LocalStatus, NodeView, PoolView};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use self::drain::{DrainResponse, drain_progress};
use self::pace::PaceResponse;
use super::catalog::resources::ResourceResponse;
use super::instances::{NodeSources, SourceResponse};
use super::operation::write::wait_for_current_view;
use super::operation::{
    ApiError, ApiRoute, Call, Endpoint, ListResponse, NameText, Open, Operation, PoolNode, endpoints_of, find_node,
    find_pool, rfc3339_from_ms, round_to_thousandths, to_ms,
};
use crate::peer::Handles;

pub(crate) fn endpoints() -> Vec<Endpoint> {
    endpoints_of![
        ListNodes,
        ListPoolNodes,
        GetNode,
        observations::ListObservations,
        drain::DrainNode,
        drain::UndrainNode,
        checks::CheckNodes,
        endpoints::ListEndpoints,
        rebalance::Rebalance
    ]
}

#[derive(Deserialize, JsonSchema, Serialize)]
pub(crate) struct ListNodes {
    /// Only this pool.
    pub(crate) pool: Option<NameText>,
}

impl Operation for ListNodes {
    const ROUTE: ApiRoute = ApiRoute::list("/api/v1/nodes", "List nodes with their state and load");
    type Response = ListResponse<NodeResponse>;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let view = call.handles.view.load();
        let sources = NodeSources::new(&call.handles);
        let name = find_pool(&view, self.pool.as_deref())?;

        let pools = view
            .pools()
            .filter(|pool| name.as_ref().is_none_or(|name| pool.settings().name == *name));
        let nodes = pools.flat_map(|pool| pool.nodes.iter().map(move |node| (pool, node)));
        let show = |(pool, node): PoolNode<'_>| NodeResponse::from_view(pool, node, &call.handles, &sources);
        Ok(call.paginate(nodes, |(_, node)| node.settings().id.to_string(), show))
    }
}

#[derive(Deserialize, JsonSchema)]
struct ListPoolNodes {
    pool: String,
}

impl Operation for ListPoolNodes {
    const ROUTE: ApiRoute = ApiRoute::list("/api/v1/pools/{pool}/nodes", "List the nodes of a pool");
    type Response = ListResponse<NodeResponse>;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        ListNodes {
            pool: Some(NameText(self.pool)),
        }
        .run(call)
        .await
    }
}

#[derive(Deserialize, JsonSchema, Serialize)]
struct GetNode {
    node: String,
}

impl Operation for GetNode {
    const ROUTE: ApiRoute = ApiRoute::get("/api/v1/nodes/{node}", "Get a node, with its definition in the catalog");
    type Response = ResourceResponse<NodeDetailsResponse>;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let node_id = find_node(&call.handles.view.load(), &self.node).map(|(_, node)| node.settings().id.clone())?;
        let drain = drain_progress(&call.handles, &node_id).await;

        let (view, applied) = wait_for_current_view(&call.handles).await;
        let (pool, node) = find_node(&view, &self.node)?;
        let shown = NodeDetailsResponse {
            node: NodeResponse::from_view(pool, node, &call.handles, &NodeSources::new(&call.handles)),
            drain,
        };
        let name = ResourceName {
            kind: ResourceKind::Node,
            id: node_id.to_string(),
        };
        Ok(ResourceResponse::new(call, applied.as_deref(), &name, shown))
    }
}

/// A node. Values that were never measured are `null`.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "Node")]
pub(crate) struct NodeResponse {
    pub(crate) id: NodeId,
    pub(crate) pool: PoolName,
    pub(crate) region: RegionName,
    pub(crate) address: Open<NodeAddress>,
    /// The addresses to which its host name resolves now; empty if it does not resolve.
    pub(crate) addresses: Vec<SocketAddr>,
    /// True if the address is that of a private region, or of the machine of one peer. Elsewhere, it is another node.
    #[serde(default)]
    pub(crate) private: bool,
    /// The server that it runs on, if known.
    pub(crate) server: Option<ServerId>,
    #[serde(default)]
    pub(crate) source: SourceResponse,
    pub(crate) weight: u16,
    pub(crate) effective_weight: f64,
    pub(crate) backup: bool,
    pub(crate) state: NodeStateResponse,
    pub(crate) health_score: f64,
    pub(crate) band: Open<HealthRating>,
    /// Time to connect in health checks (moving average), or the latency through the node if speed tests measure it.
    pub(crate) latency_ms: Option<f64>,
    /// Moving average of the time to the response header.
    pub(crate) response_ms: Option<f64>,
    /// Its speed and workers; `null` before it has responded to HTTP requests.
    #[serde(default)]
    pub(crate) pace: Option<PaceResponse>,
    /// Active requests and connections of all peers.
    pub(crate) connections: u32,
    /// Maximum number of active requests and connections of each peer.
    pub(crate) max_connections: u32,
    /// The limit of all peers together; `null` if there is none.
    pub(crate) max_connections_total: Option<u32>,
    /// Active requests and connections of this peer.
    pub(crate) in_flight: u32,
    pub(crate) cpu_percent: Option<f64>,
    pub(crate) memory_mb: Option<f64>,
    /// The role of a PostgreSQL server: `primary` or `replica`.
    pub(crate) role: Option<String>,
    /// True if the server still acts as the primary, although another one was promoted later. It gets no connections.
    #[serde(default)]
    pub(crate) former_primary: bool,
    /// The timeline of a PostgreSQL server. Each promotion starts a new one.
    pub(crate) timeline: Option<u32>,
    /// The replication lag of a replica; `null` if unknown.
    pub(crate) replication_lag_ms: Option<u32>,
    /// The latest speed test by any peer; `null` if there was none at its current address and server.
    pub(crate) speed: Option<NodeSpeedResponse>,
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) totals: TrafficTotals,
    /// The state of each address, if its host name has several. Each of them is checked and gets requests like a node
    /// of its own; all other fields are about all of them. If this peer gets a single address from DNS and other peers
    /// do not report on it, because they get another one, the list has this address. Empty for a single machine.
    #[serde(default)]
    pub(crate) per_address: Vec<NodeAddressResponse>,
}

/// One of several addresses behind the host name of a node.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "NodeAddressState")]
pub(crate) struct NodeAddressResponse {
    pub(crate) address: SocketAddr,
    pub(crate) weight: u16,
    pub(crate) effective_weight: f64,
    pub(crate) backup: bool,
    pub(crate) verdict: Open<Verdict>,
    pub(crate) local: Open<LocalStatus>,
    pub(crate) latency_ms: Option<f64>,
    pub(crate) response_ms: Option<f64>,
    /// Its speed and workers; `null` before it has responded to HTTP requests.
    #[serde(default)]
    pub(crate) pace: Option<PaceResponse>,
    pub(crate) connections: u32,
    pub(crate) in_flight: u32,
    /// The result of the last health check by this peer.
    pub(crate) last_result: String,
    pub(crate) totals: TrafficTotals,
}

impl NodeAddressResponse {
    fn from_view(view: &NodeView) -> Option<Self> {
        Some(Self {
            address: *view.addresses.first()?,
            weight: view.settings().weight.get(),
            effective_weight: round_to_thousandths(view.effective_weight),
            backup: view.settings().backup,
            verdict: view.state.verdict.into(),
            local: view.local().into(),
            latency_ms: view.latency.map(to_ms),
            response_ms: view.live.response_time().map(to_ms),
            pace: PaceResponse::from_view(view),
            connections: view.live.in_flight_everywhere(),
            in_flight: view.live.in_flight(),
            last_result: view.observation.last_result.clone(),
            totals: TrafficTotals::from_counts(&view.live.counts),
        })
    }
}

/// A node, with the progress of its drain.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "OneNode")]
pub(crate) struct NodeDetailsResponse {
    #[serde(flatten)]
    pub(crate) node: NodeResponse,
    /// The progress of its drain on all peers; `null` if it is not being drained.
    pub(crate) drain: Option<DrainResponse>,
}

/// The result of a speed test.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "Speed")]
pub(crate) struct NodeSpeedResponse {
    pub(crate) at: String,
    pub(crate) peer: PeerId,
    pub(crate) latency_ms: Option<f64>,
    pub(crate) download_mbps: Option<f64>,
    pub(crate) upload_mbps: Option<f64>,
    pub(crate) reaches_endpoints: Option<bool>,
}

/// The state of a node, from four points of view.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "NodeState")]
pub(crate) struct NodeStateResponse {
    /// Set by operators.
    pub(crate) admin: Open<AdminState>,
    /// Set by the driver that starts and stops the node.
    pub(crate) run: Open<RunState>,
    /// The result of the health checks of the cluster.
    pub(crate) verdict: Open<Verdict>,
    /// The result of the traffic and health checks of this peer.
    pub(crate) local: Open<LocalStatus>,
}

/// Counters of this peer for a node, since the peer started.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "Totals")]
pub(crate) struct TrafficTotals {
    pub(crate) requests: u64,
    pub(crate) answers: BTreeMap<String, u64>,
    pub(crate) connections: u64,
    pub(crate) connect_failures: u64,
    pub(crate) exchange_failures: u64,
    pub(crate) timeouts: u64,
    pub(crate) bytes_sent: u64,
    pub(crate) bytes_received: u64,
}

impl TrafficTotals {
    fn from_counts(counts: &NodeCounts) -> Self {
        let read = |count: &AtomicU64| count.load(Relaxed);
        Self {
            requests: read(&counts.requests),
            answers: CLASSES
                .map(str::to_owned)
                .into_iter()
                .zip(counts.answers.iter().map(read))
                .collect(),
            connections: read(&counts.connections),
            connect_failures: read(&counts.connect_failures),
            exchange_failures: read(&counts.exchange_failures),
            timeouts: read(&counts.timeouts),
            bytes_sent: read(&counts.bytes_sent),
            bytes_received: read(&counts.bytes_received),
        }
    }
}

impl NodeResponse {
    fn from_view(pool: &PoolView, view: &NodeView, handles: &Handles, sources: &NodeSources<'_>) -> Self {
        let node = view.settings();
        let live = &view.live;
        let score = view.health_score();

        // `per_address` lists the instances behind the host name of the node. A name with a single address is listed
        // only if other peers resolve it differently.
        let single_instance = view.resolves_differently_at_peers().then_some(view);
        let instances = pool.instances.behind(view).chain(single_instance);

        Self {
            id: node.id.clone(),
            pool: pool.settings().name.clone(),
            region: node.region.as_ref().unwrap_or(&handles.region).clone(),
            address: node.address.clone().into(),
            addresses: if node.has_placeholder_address() {
                Vec::new()
            } else {
                view.addresses.to_vec()
            },
            private: match node.scope {
                NodeScope::Cluster => false,
                NodeScope::Region => node.region.is_some(),
                NodeScope::Peer(_) => true,
            },
            server: node.server.clone(),
            source: sources.of(node),
            weight: node.weight.get(),
            effective_weight: round_to_thousandths(view.effective_weight),
            backup: node.backup,
            state: NodeStateResponse {
                admin: node.admin.into(),
                run: view.state.run.into(),
                verdict: view.state.verdict.into(),
                local: view.local().into(),
            },
            health_score: round_to_thousandths(score),
            band: HealthRating::of(score).into(),
            latency_ms: view.latency.map(to_ms),
            response_ms: live.response_time().map(to_ms),
            pace: PaceResponse::from_view(view),
            connections: live.in_flight_everywhere(),
            max_connections: node.max_connections.get(),
            max_connections_total: node.max_connections_total.map(std::num::NonZeroU32::get),
            in_flight: live.in_flight(),
            role: view.replication.map(|replication| replication.role.name().to_owned()),
            former_primary: pool.is_outdated_primary(view),
            timeline: view.replication.map(|replication| replication.timeline),
            replication_lag_ms: view.replication.and_then(|replication| replication.role.lag_ms()),
            speed: handles.state().speed_of(node).map(|(peer, speed)| NodeSpeedResponse {
                at: rfc3339_from_ms(u64::from(speed.at_s) * 1_000),
                peer: peer.clone(),
                latency_ms: speed.latency_ms,
                download_mbps: speed.download_mbps,
                upload_mbps: speed.upload_mbps,
                reaches_endpoints: speed.reaches_endpoints,
            }),
            cpu_percent: view.usage.cpu_percent.map(round_to_thousandths),
            memory_mb: view.usage.memory_mb.map(round_to_thousandths),
            labels: node
                .labels
                .iter()
                .map(|(name, text)| (name.to_string(), text.to_string()))
                .collect(),
            totals: TrafficTotals::from_counts(&live.counts),
            per_address: instances.filter_map(NodeAddressResponse::from_view).collect(),
        }
    }
}

/// Names of the classes of HTTP status codes, in the order of their counters.
pub(crate) const CLASSES: [&str; 5] = ["1xx", "2xx", "3xx", "4xx", "5xx"];
