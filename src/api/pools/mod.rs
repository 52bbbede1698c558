//! Pools in the API.

#[cfg(feature = "cli")]
pub(crate) mod command;
pub(crate) mod metrics;
#[cfg(feature = "dashboard")]
pub(crate) mod page;

use evenkeel_cluster::catalog::{ResourceKind, ResourceName};
use evenkeel_core::model::{ListenerName, NodeId, PoolName, Strategy};
use evenkeel_core::view::PoolView;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::catalog::resources::ResourceResponse;
use super::nodes::counts::VerdictCounts;
use super::operation::write::wait_for_current_view;
use super::operation::{
    ApiError, ApiRoute, Call, Endpoint, ListResponse, Open, Operation, endpoints_of, find_pool_view,
};
use crate::peer::Handles;

pub(crate) fn endpoints() -> Vec<Endpoint> {
    endpoints_of![ListPools, GetPool]
}

#[derive(Deserialize, JsonSchema, Serialize)]
pub(crate) struct ListPools {}

impl Operation for ListPools {
    const ROUTE: ApiRoute = ApiRoute::list("/api/v1/pools", "List pools with their state and load");
    type Response = ListResponse<PoolResponse>;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let view = call.handles.view.load();
        Ok(call.paginate(
            view.pools(),
            |pool| pool.settings().name.to_string(),
            |pool| PoolResponse::from_view(pool, &call.handles),
        ))
    }
}

#[derive(Deserialize, JsonSchema, Serialize)]
pub(crate) struct GetPool {
    pub(crate) pool: String,
}

impl Operation for GetPool {
    const ROUTE: ApiRoute = ApiRoute::get("/api/v1/pools/{pool}", "Get a pool, with its definition in the catalog");
    type Response = ResourceResponse<PoolResponse>;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let (view, applied) = wait_for_current_view(&call.handles).await;
        let pool = find_pool_view(&view, &self.pool)?;

        let name = ResourceName {
            kind: ResourceKind::Pool,
            id: pool.settings().name.to_string(),
        };
        let shown = PoolResponse::from_view(pool, &call.handles);
        Ok(ResourceResponse::new(call, applied.as_deref(), &name, shown))
    }
}

/// A pool.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "Pool")]
pub(crate) struct PoolResponse {
    pub(crate) name: PoolName,
    pub(crate) strategy: Open<Strategy>,
    pub(crate) check: String,
    /// The types of all health checks. `check` is the first one.
    #[serde(default)]
    pub(crate) checks: Vec<String>,
    pub(crate) listeners: Vec<ListenerName>,
    /// The PostgreSQL server that accepts writes; `null` if there is none, or if the nodes are not PostgreSQL servers.
    pub(crate) primary: Option<NodeId>,
    pub(crate) nodes: VerdictCounts,
    pub(crate) in_flight: u32,
    pub(crate) waiting: usize,
    pub(crate) retries_total: u64,
    pub(crate) retries_refused_total: u64,
}

impl PoolResponse {
    pub(crate) fn from_view(pool: &PoolView, handles: &Handles) -> Self {
        use std::sync::atomic::Ordering::Relaxed;
        let listeners = handles.listeners.now();
        let listeners = listeners.iter();

        Self {
            name: pool.settings().name.clone(),
            strategy: pool.settings().strategy.into(),
            check: pool.settings().checks.first().kind.name().to_owned(),
            checks: pool
                .settings()
                .checks
                .iter()
                .map(|check| check.kind.name().to_owned())
                .collect(),
            listeners: listeners
                .filter(|listener| listener.pool == pool.settings().name)
                .map(|listener| listener.name.clone())
                .collect(),
            primary: pool.primary().map(|node| node.settings().id.clone()),
            nodes: VerdictCounts::from_nodes(&pool.nodes),
            in_flight: pool.live.in_flight(),
            waiting: pool.live.queue.len() + pool.live.writers.len(),
            retries_total: pool.live.retries.load(Relaxed),
            retries_refused_total: pool.live.retries_refused.load(Relaxed),
        }
    }
}
