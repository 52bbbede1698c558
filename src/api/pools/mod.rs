//! Pools in the API.

pub(crate) mod command;
pub(crate) mod metrics;
pub(crate) mod page;

use axum::Extension;
use axum::extract::{Path, State};
use axum::http::Uri;
use axum::response::Response;
use evenkeel_cluster::catalog::ResourceKind;
use evenkeel_core::model::{ListenerName, NodeId, PoolName, Strategy};
use evenkeel_core::view::PoolView;
use schemars::JsonSchema;
use serde::Serialize;

use super::access::Caller;
use super::catalog::resources::resource_response;
use super::nodes::counts::VerdictCounts;
use super::operation::error::ApiError;
use super::operation::list::{PageRequest, QueryParams};
use super::operation::write::wait_for_current_view;
use crate::peer::Handles;

/// `GET /api/v1/pools`: lists the pools with their state and load.
pub(crate) async fn list(State(handles): State<Handles>, uri: Uri) -> Result<Response, ApiError> {
    let params = QueryParams::from_uri(&uri, &PageRequest::PARAMS)?;
    let page = PageRequest::from_params(&params)?;
    let view = handles.view.load();
    Ok(page.paginate(
        view.pools().collect(),
        |pool| pool.pool.name.as_str(),
        |pool| PoolResponse::from_view(pool, &handles),
        &handles,
    ))
}

/// `GET /api/v1/pools/{pool}`: returns a pool, with its definition in the catalog.
pub(crate) async fn get(
    State(handles): State<Handles>,
    Path(name): Path<String>,
    uri: Uri,
    caller: Option<Extension<Caller>>,
) -> Result<Response, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    let (view, applied) = wait_for_current_view(&handles).await;
    let found = view.pools().find(|pool| pool.pool.name.as_str() == name);
    let pool =
        found.ok_or_else(|| ApiError::unknown("pool", &name, view.pools().map(|pool| pool.pool.name.as_str())))?;
    Ok(resource_response(
        (applied.as_deref(), caller.as_deref()),
        ResourceKind::Pool,
        &name,
        PoolResponse::from_view(pool, &handles),
    ))
}

/// A pool.
#[derive(JsonSchema, Serialize)]
#[schemars(rename = "Pool")]
pub(crate) struct PoolResponse<'a> {
    name: &'a PoolName,
    strategy: Strategy,
    check: &'static str,
    listeners: Vec<ListenerName>,
    /// The PostgreSQL server that accepts writes; `null` if there is none, or if the nodes are not PostgreSQL servers.
    primary: Option<&'a NodeId>,
    nodes: VerdictCounts,
    in_flight: u32,
    waiting: usize,
    retries_total: u64,
    retries_refused_total: u64,
}

impl<'a> PoolResponse<'a> {
    pub(crate) fn name(&self) -> &PoolName {
        self.name
    }

    pub(crate) fn from_view(pool: &'a PoolView, handles: &'a Handles) -> Self {
        use std::sync::atomic::Ordering::Relaxed;
        let listeners = handles.listeners.now();
        let listeners = listeners.iter();
        Self {
            name: &pool.pool.name,
            strategy: pool.pool.strategy,
            check: pool.pool.checks.first().kind.name(),
            listeners: listeners.filter(|of| of.pool == pool.pool.name).map(|of| of.name.clone()).collect(),
            primary: pool.primary().map(|node| &node.node.id),
            nodes: VerdictCounts::from_nodes(&pool.nodes),
            in_flight: pool.live.in_flight(),
            waiting: pool.live.queue.len() + pool.live.writers.len(),
            retries_total: pool.live.retries.load(Relaxed),
            retries_refused_total: pool.live.retries_refused.load(Relaxed),
        }
    }
}
