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
pub(crate) struct ClusterSnapshot {
    pub(crate) cluster: ClusterResponse,
    pub(crate) leader: LeaderResponse,
    pub(crate) alerts: Vec<AlertResponse>,
    pub(crate) nodes: Vec<NodeResponse>,
    /// Empty if the contacted peer is of an earlier version.
    pub(crate) counters: Vec<PeerCounters>,
}

/// Returns the current state, and the responses of the API as one JSON object for scripts.
pub(crate) async fn fetch_snapshot(api: &ApiConnection) -> Result<(ClusterSnapshot, Value), CliError> {
    let (cluster, leader) = (api.call(&GetCluster {}).await?, api.call(&GetLeader {}).await?);
    let alerts = api
        .call(&ListAlerts {
            pool: None,
            region: None,
        })
        .await?;
    let nodes = api.call(&ListNodes { pool: None }).await?;
    let (all_alerts, all_nodes) = (alerts.json_of("items"), nodes.json_of("items"));
    let counters = api.list_if_supported(&ListCounters {}).await;
    let json = json!({
        "cluster": cluster.json, "leader": leader.json, "alerts": all_alerts, "nodes": all_nodes, "counters": counters,
    });
    let (alerts, nodes) = (alerts.read()?.items, nodes.read()?.items);
    Ok((
        ClusterSnapshot {
            cluster: cluster.read()?,
            leader: leader.read()?,
            alerts,
            nodes,
            counters,
        },
        json,
    ))
}

/// Returns the requests per second of each node between two updates, over all peers; empty if they are not known.
pub(crate) fn request_rates(previous: &ClusterSnapshot, current: &ClusterSnapshot) -> BTreeMap<NodeId, f64> {
    let idle = current
        .nodes
        .iter()
        .filter(|_| !current.counters.is_empty())
        .map(|node| (node.id.clone(), 0.0));
    idle.chain(rates([&previous.counters, &current.counters], |of| of.nodes.clone()))
        .collect()
}
