//! Warns of new nodes that do not answer, after a command has changed the catalog.
//!
//! The peers run the checks, because the machine of the command may have no way to the nodes.

use std::time::Duration;

use evenkeel_cluster::catalog::{CatalogDiff, ResourceDiff, ResourceKind};
use evenkeel_core::model::Health;
use serde_json::Value;
use tokio::task::LocalSet;
use tokio::time::{sleep, timeout};

use super::command::add_warnings;
use crate::api::client::{ApiConnection, format_count, format_duration};
use crate::api::nodes::checks::{CheckNodes, NodeCheckResponse};

/// Maximum number of nodes that are checked, all at the same time.
const NODES_MAX: usize = 16;
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of requests for a node that no peer checks. The peer of a private region may not have the new catalog yet.
const ATTEMPTS_MAX: usize = 3;
const RETRY_INTERVAL: Duration = Duration::from_millis(150);

/// Checks the nodes that have got a new address. Adds the warnings to the JSON of a command, and returns the output.
pub(super) async fn check_new_nodes(api: &ApiConnection, difference: &CatalogDiff, result: &mut Value) -> String {
    let nodes: Vec<_> = difference
        .changes
        .iter()
        .filter(|change| has_new_address(change))
        .collect();

    let tasks = LocalSet::new();
    let mut checks = Vec::new();
    for node in nodes.iter().take(NODES_MAX) {
        checks.push(tasks.spawn_local(warn_if_silent(api.clone(), node.name.id.clone())));
    }

    let mut warnings = Vec::new();
    for check in checks {
        if let Ok(Some(warning)) = tasks.run_until(check).await {
            warnings.push(warning);
        }
    }

    let mut text = add_warnings(result, &warnings);
    if nodes.len() > NODES_MAX {
        let rest = format_count(
            (nodes.len() - NODES_MAX) as u64,
            "more new node was",
            "more new nodes were",
        );
        text += &format!("{rest} not checked; `evenkeel nodes` shows the state of all nodes\n");
    }
    text
}

fn has_new_address(change: &ResourceDiff) -> bool {
    change.name.kind == ResourceKind::Node && change.keys.iter().any(|changed| changed.key == "address")
}

async fn warn_if_silent(api: ApiConnection, node: String) -> Option<String> {
    let failure = match timeout(CHECK_TIMEOUT, run_checks(&api, &node)).await {
        Ok(checks) => describe_failure(&checks?)?,
        Err(_) => format!("does not answer within {}", format_duration(CHECK_TIMEOUT)),
    };
    Some(format!(
        "new node {node:?} {failure}. `evenkeel check-node {node}` checks it again."
    ))
}

/// Returns the results of the checks of a node; `None` if no peer runs them.
async fn run_checks(api: &ApiConnection, node: &str) -> Option<Vec<NodeCheckResponse>> {
    let operation = CheckNodes {
        node: Some(node.to_owned()),
        ..CheckNodes::default()
    };

    for attempt in 0..ATTEMPTS_MAX {
        if attempt > 0 {
            sleep(RETRY_INTERVAL).await;
        }
        if let Ok(reply) = api.call(&operation).await
            && let Ok(checks) = reply.read()
            && !checks.items.is_empty()
        {
            return Some(checks.items);
        }
    }
    None
}

/// Describes a critical check that passes at no peer and at no address of the node.
fn describe_failure(checks: &[NodeCheckResponse]) -> Option<String> {
    let passes_elsewhere = |failed: &NodeCheckResponse| {
        let mut same = checks.iter().filter(|other| other.row.check == failed.row.check);
        same.any(|other| other.row.found.is_some_and(|health| health != Health::Down))
    };
    let NodeCheckResponse { peer, row } = checks
        .iter()
        .find(|check| check.row.critical && check.row.found == Some(Health::Down) && !passes_elsewhere(check))?;

    let failure = if row.connect_ms.is_some() {
        "fails the health check of"
    } else {
        "does not answer"
    };
    Some(format!("{failure} peer {peer}: {}", row.result))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::api::tests::complete;

    fn check(name: &str, found: &str) -> NodeCheckResponse {
        complete(&json!({
            "peer": "ams-1", "check": name, "found": found, "critical": true, "connect_ms": null, "result": "refused"
        }))
    }

    #[test]
    fn a_node_fails_only_if_a_check_passes_nowhere() {
        assert_eq!(describe_failure(&[check("tcp", "down"), check("tcp", "up")]), None);
        assert_eq!(
            describe_failure(&[check("tcp", "up"), check("http", "down")]).unwrap(),
            "does not answer peer ams-1: refused"
        );
    }
}
