//! Data that `evenkeel top` shows, from the API of one peer.

use std::collections::HashMap;
use std::time::Instant;

use evenkeel_core::sys;
use serde_json::{Value, json};

use crate::api::client::connection::ApiConnection;
use crate::api::client::error::CliError;
use crate::api::client::transport::{get, get_all_pages};

/// State of the cluster at one moment, as `evenkeel top` shows it.
#[derive(Clone, Debug)]
pub(crate) struct ClusterSnapshot {
    pub(crate) at: Instant,
    pub(crate) cluster: Value,
    pub(crate) leader: Value,
    pub(crate) alerts: Vec<Value>,
    pub(crate) nodes: Vec<Value>,
}

impl ClusterSnapshot {
    /// Returns the responses of the API as one JSON object, for scripts.
    pub(crate) fn to_json(&self) -> Value {
        let Self { at: _, cluster, leader, alerts, nodes } = self;
        json!({ "cluster": cluster, "leader": leader, "alerts": alerts, "nodes": nodes })
    }
}

pub(crate) async fn fetch_snapshot(api: &ApiConnection) -> Result<ClusterSnapshot, CliError> {
    let fetch = async |path: &str| get(api, path).await?.into_body();
    let all = async |path: &str| {
        let mut list = get_all_pages(api, path, "").await?;
        Ok::<_, CliError>(list["items"].as_array_mut().map(std::mem::take).unwrap_or_default())
    };
    Ok(ClusterSnapshot {
        cluster: fetch("/api/v1/cluster").await?,
        leader: fetch("/api/v1/leader").await?,
        alerts: all("/api/v1/alerts").await?,
        nodes: all("/api/v1/nodes").await?,
        at: sys::now(),
    })
}

/// Returns the requests per second of each node, as counted by the contacted peer between two updates.
pub(crate) fn request_rates(previous: &ClusterSnapshot, current: &ClusterSnapshot) -> HashMap<String, f64> {
    let passed = current.at.saturating_duration_since(previous.at).as_secs_f64();
    let requests = |node: &Value| Some((node["id"].as_str()?.to_owned(), node["totals"]["requests"].as_f64()?));
    let earlier: HashMap<String, f64> = previous.nodes.iter().filter_map(requests).collect();
    let rate = |(id, count): (String, f64)| {
        let new = count - earlier.get(&id)?;
        // A lower count means that the peer has restarted.
        (passed > 0.0 && new >= 0.0).then_some((id, new / passed))
    };
    current.nodes.iter().filter_map(requests).filter_map(rate).collect()
}
