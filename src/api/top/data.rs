//! Data that `evenkeel top` shows, from the API of one peer.

use std::collections::HashMap;
use std::time::Instant;

use evenkeel_core::sys;
use serde_json::{Value, json};

use crate::api::alerts::{AlertResponse, ListAlerts};
use crate::api::client::{ApiConnection, CliError};
use crate::api::election::{GetLeader, LeaderResponse};
use crate::api::nodes::{ListNodes, NodeResponse};
use crate::api::peers::cluster::{ClusterResponse, GetCluster};

/// State of the cluster at one moment, as `evenkeel top` shows it.
#[derive(Clone, Debug)]
pub(crate) struct ClusterSnapshot {
    pub(crate) at: Instant,
    pub(crate) cluster: ClusterResponse,
    pub(crate) leader: LeaderResponse,
    pub(crate) alerts: Vec<AlertResponse>,
    pub(crate) nodes: Vec<NodeResponse>,
}

/// Returns the current state, and the responses of the API as one JSON object for scripts.
pub(crate) async fn fetch_snapshot(api: &ApiConnection) -> Result<(ClusterSnapshot, Value), CliError> {
    let (cluster, leader) = (api.call(&GetCluster {}).await?, api.call(&GetLeader {}).await?);
    let alerts = api.call(&ListAlerts { pool: None, region: None }).await?;
    let nodes = api.call(&ListNodes { pool: None }).await?;
    let (all_alerts, all_nodes) = (alerts.json_of("items"), nodes.json_of("items"));
    let json = json!({ "cluster": cluster.json, "leader": leader.json, "alerts": all_alerts, "nodes": all_nodes });
    let (alerts, nodes) = (alerts.read()?.items, nodes.read()?.items);
    Ok((ClusterSnapshot { at: sys::now(), cluster: cluster.read()?, leader: leader.read()?, alerts, nodes }, json))
}

/// Returns the requests per second of each node, as counted by the contacted peer between two updates.
pub(crate) fn request_rates(previous: &ClusterSnapshot, current: &ClusterSnapshot) -> HashMap<String, f64> {
    let passed = current.at.saturating_duration_since(previous.at).as_secs_f64();
    let requests = |node: &NodeResponse| (node.id.to_string(), node.totals.requests as f64);
    let earlier: HashMap<String, f64> = previous.nodes.iter().map(requests).collect();
    let rate = |(id, count): (String, f64)| {
        let new = count - earlier.get(&id)?;
        // A lower count means that the peer has restarted.
        (passed > 0.0 && new >= 0.0).then_some((id, new / passed))
    };
    current.nodes.iter().map(requests).filter_map(rate).collect()
}
