//! Data that `evenkeel top` shows, from the API of one peer.

use std::collections::BTreeMap;

use evenkeel_core::model::NodeId;
use serde_json::{Value, json};

use crate::api::alerts::{AlertResponse, ListAlerts};
use crate::api::client::{ApiConnection, CliError};
use crate::api::election::{GetLeader, LeaderResponse};
use crate::api::nodes::{ListNodes, NodeResponse};
use crate::api::peers::cluster::{ClusterResponse, GetCluster};
use crate::api::requests::counters::{ListCounters, PeerCounters, rates};

/// State of the cluster at one moment, as `evenkeel top` shows it.
#[derive(Clone, Debug)]
pub(crate) struct TopSnapshot {
    pub(crate) cluster: ClusterResponse,
    pub(crate) leader: LeaderResponse,
    pub(crate) alerts: Vec<AlertResponse>,
    pub(crate) nodes: Vec<NodeResponse>,
    /// Empty if they could not be read.
    pub(crate) counters: Vec<PeerCounters>,
}

/// Returns the current state, and the responses of the API as one JSON object for scripts.
pub(crate) async fn fetch_snapshot(api: &ApiConnection) -> Result<(TopSnapshot, Value), CliError> {
    let cluster = api.call(&GetCluster {}).await?;
    let leader = api.call(&GetLeader {}).await?;
    let alerts = api
        .call(&ListAlerts {
            pool: None,
            region: None,
        })
        .await?;
    let nodes = api.call(&ListNodes { pool: None }).await?;
    let counters = api.list_or_nothing(&ListCounters {}).await;

    let json = json!({
        "cluster": cluster.json,
        "leader": leader.json,
        "alerts": alerts.json_of("items"),
        "nodes": nodes.json_of("items"),
        "counters": counters,
    });
    let snapshot = TopSnapshot {
        alerts: alerts.read()?.items,
        nodes: nodes.read()?.items,
        cluster: cluster.read()?,
        leader: leader.read()?,
        counters,
    };
    Ok((snapshot, json))
}

/// Returns the requests per second of each node between two updates, over all peers; empty if they are not known.
pub(crate) fn request_rates(previous: &TopSnapshot, current: &TopSnapshot) -> BTreeMap<NodeId, f64> {
    if current.counters.is_empty() {
        return BTreeMap::new();
    }

    let mut by_node = rates([&previous.counters, &current.counters], |counters| {
        counters.nodes.clone()
    });
    for node in &current.nodes {
        by_node.entry(node.id.clone()).or_insert(0.0);
    }
    by_node
}
