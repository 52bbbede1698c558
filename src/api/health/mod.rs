//! Readiness of the peer for traffic, and the health of the peer, its pools and its cluster.

pub(crate) mod command;
pub(crate) mod metrics;
pub(crate) mod report;
pub(crate) mod settings;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;

use axum::Json;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use evenkeel_cluster::supervise::ChildStatus;
use evenkeel_control::problems::HealthStatus;
use evenkeel_core::model::{ListenerName, ListenerRole, PeerId, PoolName, RegionName, Revision};
use evenkeel_core::sys;
use evenkeel_proxy::FailureCounts;
use serde::Serialize;
use serde_json::{Value, json};

use self::report::{AreaHealth, HealthArea, HealthResponse, http_status, status_by_area};
use super::catalog;
use super::election::LeaderResponse;
use super::operation::error::ApiError;
use super::operation::list::QueryParams;
use super::operation::state::ApiState;
use super::operation::values::rfc3339;
use super::peers::cluster;
use super::pools::PoolResponse;
use super::problems::Problems;
use crate::peer::Handles;

/// `GET /health`: readiness, for load balancers in front of this peer.
pub(crate) async fn ready(State(handles): State<Handles>, uri: Uri) -> Result<Response, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    Ok(match handles.ready() {
        Ok(()) => (StatusCode::OK, Json(json!({ "status": "ready", "reason": null }))).into_response(),
        Err(why) => {
            let body = json!({ "status": "not_ready", "reason": why.name() });
            (StatusCode::SERVICE_UNAVAILABLE, Json(body)).into_response()
        }
    })
}

/// `GET /api/health`: health, for operators.
pub(crate) async fn summary(State(problems): State<Problems>, uri: Uri) -> Result<Response, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    let health = HealthResponse::new(problems.handles(), &problems.current());
    Ok((http_status(health.status), Json(health)).into_response())
}

/// `GET /api/health/detailed`: returns the health of the peer, with the state of its listeners, pools, components and
/// cluster.
pub(crate) async fn detailed(State(state): State<ApiState>, uri: Uri) -> Result<Response, ApiError> {
    let ApiState { handles, started, problems, .. } = state;
    QueryParams::from_uri(&uri, &[])?;
    let (view, children) = (handles.view.load(), handles.children.children());
    let leader = LeaderResponse::from_handles(&handles);
    let problems = problems.current();
    let health = HealthResponse::new(&handles, &problems);
    let uptime = sys::now().saturating_duration_since(handles.started);
    let mut pools: Vec<_> = view.pools().map(|pool| PoolResponse::from_view(pool, &handles)).collect();
    pools.sort_by(|a, b| a.name().cmp(b.name()));
    let bound = handles.listeners.now();
    let listeners = bound.iter().map(|listener| ListenerResponse {
        name: &listener.name,
        address: listener.address,
        protocol: listener.protocol,
        pool: &listener.pool,
        role: listener.role.map(ListenerRole::name),
        counts: listener.counts.all().collect(),
    });
    let detailed = DetailedHealthResponse {
        peer: PeerInfoResponse { id: &handles.id, region: &handles.region, version: env!("CARGO_PKG_VERSION") },
        started_at: rfc3339(started),
        uptime_seconds: uptime.as_secs(),
        listeners: listeners.collect(),
        pools,
        cluster: handles.cluster.as_ref().map(|_| cluster::ClusterResponse::from_handles(&handles)),
        leader,
        catalog: CatalogStatusResponse::from_handles(&handles),
        counts: sum_failures(&handles),
        children: &children,
        checks: status_by_area(&problems),
        as_of: health.timestamp.clone(),
        health: &health,
    };
    Ok((http_status(health.status), Json(detailed)).into_response())
}

/// `GET /api/health/websocket`: the number of upgraded connections on all HTTP listeners of this peer, and the limit.
pub(crate) async fn websocket_capacity(State(handles): State<Handles>, uri: Uri) -> Result<Response, ApiError> {
    /// Share of the connection limit above which the status is `degraded`.
    const CROWDED: f64 = 0.9;
    QueryParams::from_uri(&uri, &[])?;
    let listeners = handles.listeners.now();
    let of_http = || listeners.iter().filter(|listener| matches!(listener.protocol, "http" | "https"));
    let active: u64 = of_http().map(|listener| listener.counts.upgrades_open.load(Relaxed)).sum();
    let open: u64 = of_http().map(|listener| listener.counts.connections_open.load(Relaxed)).sum();
    let max: u64 = of_http().map(|listener| u64::from(listener.connections_max)).sum();
    #[expect(clippy::cast_precision_loss, reason = "fewer than 2^52 connections")]
    let ratio = if max == 0 { 0.0 } else { open as f64 / max as f64 };
    let status = match handles.ready() {
        Err(_) => HealthStatus::Unhealthy,
        Ok(()) if ratio > CROWDED => HealthStatus::Degraded,
        Ok(()) => HealthStatus::Healthy,
    };
    let shown = json!({
        "status": status,
        "active_connections": active,
        "max_connections": max,
        "connection_ratio": (ratio * 1_000.0).round() / 1_000.0,
        "timestamp": rfc3339(sys::wall_now()),
    });
    Ok((http_status(status), Json(shown)).into_response())
}

/// Returns the failure counters, summed over all listeners.
fn sum_failures(handles: &Handles) -> BTreeMap<&'static str, u64> {
    let mut sums: BTreeMap<_, _> = FailureCounts::default().all().collect();
    for (name, value) in handles.listeners.now().iter().flat_map(|listener| listener.failures.all()) {
        *sums.entry(name).or_default() += value;
    }
    sums
}

#[derive(Serialize)]
struct DetailedHealthResponse<'a> {
    #[serde(flatten)]
    health: &'a HealthResponse,
    peer: PeerInfoResponse<'a>,
    started_at: String,
    uptime_seconds: u64,
    children: &'a [ChildStatus],
    listeners: Vec<ListenerResponse<'a>>,
    pools: Vec<PoolResponse<'a>>,
    /// Overview of the cluster; `null` if the peer runs alone.
    cluster: Option<cluster::ClusterResponse>,
    /// Failure counters of all listeners since the peer started, with one for each kind of timeout.
    counts: BTreeMap<&'static str, u64>,
    /// The leader and the electors, as in `/api/v1/leader`.
    leader: LeaderResponse,
    catalog: CatalogStatusResponse,
    /// Status of each area of the health report.
    checks: BTreeMap<HealthArea, AreaHealth>,
    as_of: String,
}

/// Catalog that this peer uses.
#[derive(Serialize)]
struct CatalogStatusResponse {
    /// Revision of the catalog; `null` if the peer uses its own settings file, because the cluster has not committed a
    /// catalog yet.
    revision: Option<Revision>,
    /// Committed revision that this peer cannot use, with the reason, as in `/api/v1/catalog`.
    behind: Option<Value>,
}

impl CatalogStatusResponse {
    fn from_handles(handles: &Handles) -> Self {
        let applied = handles.catalog.applied();
        Self { revision: applied.last_change_number(), behind: catalog::unusable_revision(&applied) }
    }
}

#[derive(Serialize)]
struct PeerInfoResponse<'a> {
    id: &'a PeerId,
    region: &'a RegionName,
    version: &'static str,
}

#[derive(Serialize)]
struct ListenerResponse<'a> {
    name: &'a ListenerName,
    address: SocketAddr,
    protocol: &'static str,
    pool: &'a PoolName,
    /// Role of the PostgreSQL servers to which the listener forwards: `writer` or `reader`.
    role: Option<&'static str>,
    counts: BTreeMap<&'static str, u64>,
}
