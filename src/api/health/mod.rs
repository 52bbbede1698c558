//! Readiness of the peer for traffic, and the health of the peer, its pools and its cluster.

#[cfg(feature = "cli")]
pub(crate) mod command;
pub(crate) mod metrics;
pub(crate) mod report;

use std::collections::BTreeMap;
use std::env;
use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;

use axum::http::StatusCode;
use evenkeel_cluster::supervise::ChildStatus;
use evenkeel_control::problems::HealthStatus;
use evenkeel_core::model::{ListenerName, PeerId, PoolName, RegionName, Revision};
use evenkeel_core::sys;
use evenkeel_proxy::{FailureCounts, ListenerCounts};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use self::report::{AreaHealth, HealthResponse, http_status, status_by_area};
use super::access::gate::RequiredAccess;
use super::catalog::{UnusableRevision, unusable_revision};
use super::election::LeaderResponse;
use super::operation::{
    ApiError, ApiRoute, Call, Endpoint, Operation, endpoints_of, now_rfc3339, rfc3339, round_to_thousandths,
};
use super::peers::cluster::ClusterResponse;
use super::pools::PoolResponse;
use crate::peer::Handles;

pub(crate) fn endpoints() -> Vec<Endpoint> {
    endpoints_of![GetReadiness, GetHealth, GetDetailedHealth, GetWebSocketHealth]
}

#[derive(JsonSchema, Serialize)]
#[schemars(rename = "Readiness")]
struct ReadinessResponse {
    /// `ready` or `not_ready`.
    status: &'static str,
    reason: Option<&'static str>,
}

#[derive(Deserialize, JsonSchema)]
struct GetReadiness {}

impl Operation for GetReadiness {
    const ROUTE: ApiRoute = ApiRoute::get(
        "/health",
        "Check whether this peer accepts traffic: 200, or 503 with the reason",
    )
    .with_access(RequiredAccess::Nothing)
    .with_statuses(&[200, 503]);
    type Response = ReadinessResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let Err(why) = call.handles.ready() else {
            return Ok(ReadinessResponse {
                status: "ready",
                reason: None,
            });
        };
        call.status = StatusCode::SERVICE_UNAVAILABLE;
        Ok(ReadinessResponse {
            status: "not_ready",
            reason: Some(why.name()),
        })
    }
}

#[derive(Deserialize, JsonSchema, Serialize)]
struct GetHealth {}

impl Operation for GetHealth {
    const ROUTE: ApiRoute = ApiRoute::get("/api/health", "Get the health of the peer, its pools and its cluster")
        .with_statuses(&[200, 503]);
    type Response = HealthResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let health = HealthResponse::new(&call.handles, &call.api.problems.current());
        call.status = http_status(health.status());
        Ok(health)
    }
}

#[derive(Deserialize, JsonSchema, Serialize)]
pub(crate) struct GetDetailedHealth {}

impl Operation for GetDetailedHealth {
    const ROUTE: ApiRoute = ApiRoute::get(
        "/api/health/detailed",
        "Get the health with all details; `checks` has the status and errors of each area",
    )
    .with_statuses(&[200, 503]);
    type Response = DetailedHealthResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let view = call.handles.view.load();
        let children = call.handles.children.children();
        let leader = LeaderResponse::from_handles(&call.handles);
        let problems = call.api.problems.current();
        let health = HealthResponse::new(&call.handles, &problems);
        let uptime = sys::now().saturating_duration_since(call.handles.started);

        let mut pools: Vec<_> = view
            .pools()
            .map(|pool| PoolResponse::from_view(pool, &call.handles))
            .collect();
        pools.sort_by(|a, b| a.name.cmp(&b.name));

        let bound = call.handles.listeners.now();
        let listeners = bound.iter().map(|listener| ListenerResponse {
            name: listener.name.clone(),
            address: listener.address,
            protocol: listener.protocol.to_owned(),
            pool: listener.pool.to_string(),
            role: listener.role.map(|role| role.name().to_owned()),
            counts: ListenerTotals::new(&listener.counts),
        });

        call.status = http_status(health.status());
        Ok(DetailedHealthResponse {
            peer: PeerInfoResponse {
                id: call.handles.id.clone(),
                region: call.handles.region.clone(),
                version: env!("CARGO_PKG_VERSION").to_owned(),
            },
            started_at: rfc3339(call.api.started),
            uptime_seconds: uptime.as_secs(),
            listeners: listeners.collect(),
            pools,
            cluster: call
                .handles
                .cluster
                .as_ref()
                .map(|_| ClusterResponse::from_handles(&call.handles)),
            leader,
            catalog: CatalogStatusResponse::from_handles(&call.handles),
            counts: sum_failures(&call.handles),
            children,
            checks: status_by_area(&problems),
            as_of: health.timestamp.clone(),
            health,
        })
    }
}

/// The upgraded connections on all HTTP listeners of a peer, and the limit of all connections.
#[derive(JsonSchema, Serialize)]
struct WebSocketHealth {
    status: HealthStatus,
    active_connections: u64,
    max_connections: u64,
    connection_ratio: f64,
    timestamp: String,
}

#[derive(Deserialize, JsonSchema)]
struct GetWebSocketHealth {}

impl Operation for GetWebSocketHealth {
    const ROUTE: ApiRoute = ApiRoute::get(
        "/api/health/websocket",
        "Get the number of upgraded connections, such as WebSockets, and the connection limit",
    )
    .with_statuses(&[200, 503]);
    type Response = WebSocketHealth;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        /// Share of the connection limit above which the status is `degraded`.
        const CROWDED: f64 = 0.9;

        let listeners = call.handles.listeners.now();
        let http_listeners = || {
            listeners
                .iter()
                .filter(|listener| matches!(listener.protocol, "http" | "https"))
        };
        let upgraded_connections: u64 = http_listeners()
            .map(|listener| listener.counts.upgrades_open.load(Relaxed))
            .sum();

        // WebSockets share the connection limit with all other HTTP connections, so the ratio counts them all.
        let open: u64 = http_listeners()
            .map(|listener| listener.counts.connections_open.load(Relaxed))
            .sum();
        let max: u64 = http_listeners()
            .map(|listener| u64::from(listener.connections_max))
            .sum();

        #[expect(clippy::cast_precision_loss, reason = "fewer than 2^52 connections")]
        let ratio = if max == 0 { 0.0 } else { open as f64 / max as f64 };
        let status = match call.handles.ready() {
            Err(_) => HealthStatus::Unhealthy,
            Ok(()) if ratio > CROWDED => HealthStatus::Degraded,
            Ok(()) => HealthStatus::Healthy,
        };
        call.status = http_status(status);

        Ok(WebSocketHealth {
            status,
            active_connections: upgraded_connections,
            max_connections: max,
            connection_ratio: round_to_thousandths(ratio),
            timestamp: now_rfc3339(),
        })
    }
}

/// Returns the failure counters, summed over all listeners.
fn sum_failures(handles: &Handles) -> BTreeMap<String, u64> {
    let mut sums: BTreeMap<_, _> = FailureCounts::default().all().collect();
    for (name, value) in handles
        .listeners
        .now()
        .iter()
        .flat_map(|listener| listener.failures.all())
    {
        *sums.entry(name).or_default() += value;
    }
    sums.into_iter().map(|(name, sum)| (name.to_owned(), sum)).collect()
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "DetailedHealth")]
pub(crate) struct DetailedHealthResponse {
    #[serde(flatten)]
    pub(crate) health: HealthResponse,
    pub(crate) peer: PeerInfoResponse,
    pub(crate) started_at: String,
    pub(crate) uptime_seconds: u64,
    pub(crate) children: Vec<ChildStatus>,
    pub(crate) listeners: Vec<ListenerResponse>,
    pub(crate) pools: Vec<PoolResponse>,
    /// Overview of the cluster; `null` if the peer runs alone.
    pub(crate) cluster: Option<ClusterResponse>,
    /// Failure counters of all listeners since the peer started, with one for each kind of timeout.
    pub(crate) counts: BTreeMap<String, u64>,
    /// The leader and the electors, as in `/api/v1/leader`.
    pub(crate) leader: LeaderResponse,
    pub(crate) catalog: CatalogStatusResponse,
    /// Status of each area of the health report.
    #[serde(default)]
    pub(crate) checks: BTreeMap<String, AreaHealth>,
    pub(crate) as_of: String,
}

/// Catalog that this peer uses.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "CatalogStatus")]
pub(crate) struct CatalogStatusResponse {
    /// Revision of the catalog; `null` if the peer uses its own settings file, because the cluster has not committed a
    /// catalog yet.
    pub(crate) revision: Option<Revision>,
    /// Committed revision that this peer cannot use, with the reason, as in `/api/v1/catalog`.
    pub(crate) behind: Option<UnusableRevision>,
}

impl CatalogStatusResponse {
    fn from_handles(handles: &Handles) -> Self {
        let applied = handles.catalog.applied();
        Self {
            revision: applied.last_change_number(),
            behind: unusable_revision(&applied),
        }
    }
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "PeerIdentity")]
pub(crate) struct PeerInfoResponse {
    pub(crate) id: PeerId,
    pub(crate) region: RegionName,
    pub(crate) version: String,
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "Listener")]
pub(crate) struct ListenerResponse {
    pub(crate) name: ListenerName,
    pub(crate) address: SocketAddr,
    pub(crate) protocol: String,
    /// Empty if the listener has no pool.
    #[schemars(schema_with = "pool_or_empty_schema")]
    pub(crate) pool: String,
    /// Role of the PostgreSQL servers to which the listener forwards: `writer` or `reader`.
    pub(crate) role: Option<String>,
    pub(crate) counts: ListenerTotals,
}

fn pool_or_empty_schema(generator: &mut SchemaGenerator) -> Schema {
    json_schema!({ "anyOf": [generator.subschema_for::<PoolName>(), { "const": "" }] })
}

/// The counters of a listener, since the peer started.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
pub(crate) struct ListenerTotals {
    connections_open: u64,
    requests_total: u64,
    requests_refused: u64,
    #[serde(flatten)]
    other: BTreeMap<String, u64>,
}

impl ListenerTotals {
    fn new(counts: &ListenerCounts) -> Self {
        let mut other: BTreeMap<_, _> = counts.all().map(|(name, count)| (name.to_owned(), count)).collect();
        let [connections_open, requests_total, requests_refused] =
            ["connections_open", "requests_total", "requests_refused"].map(|name| other.remove(name).unwrap_or(0));
        Self {
            connections_open,
            requests_total,
            requests_refused,
            other,
        }
    }
}
