//! Tests of the Debian package, the container image, and the files for Docker Compose and Kubernetes.

use serde_json::Value;

mod change_key;
mod compose;
mod debian;
mod django;
mod kubernetes;
mod three_machines;

/// Reads the ids and states of peers from the output of `evenkeel peers --json`.
fn peer_states(output: &str) -> Vec<(String, String)> {
    let output: Value = serde_json::from_str(output).unwrap_or_default();
    let peers = output["items"].as_array().cloned().unwrap_or_default();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let mut peers: Vec<_> = peers
        .iter()
        .map(|peer| (text(&peer["id"]), text(&peer["state"])))
        .collect();
    peers.sort();
    peers
}
