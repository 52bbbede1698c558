//! Decides which moves, drains and other runtime state of a backup a cluster gets. Nothing is removed. Pure.

use evenkeel_cluster::catalog::{ResourceKind, ResourceName, SavedRuntimeState, find_resource};
use evenkeel_core::model::{NodeId, sanitize_line};

use super::Backup;

/// Returns the runtime state of a backup that has to be written, given the `current` state of the cluster.
pub(super) fn missing_runtime_state(backup: &Backup, current: &Backup, now_ms: u64) -> SavedRuntimeState {
    let mut missing = backup.runtime_state.clone().unwrap_or_default();
    let existing = current.runtime_state.clone().unwrap_or_default();

    // The cluster that made the backup has ended on purpose what it no longer has. It loses a drain without that only
    // if the node is deleted.
    if backup.cluster == current.cluster {
        missing
            .drains
            .retain(|id, drain| !drain.discovered && !has_node(current, id));
        missing.started.clear();
        missing.blacklist.clear();
        missing.shifts.clear();
    }

    missing.started.retain(|id, _| !existing.started.contains_key(id));
    let gets_node = |id: &NodeId| has_node(backup, id) || missing.started.contains_key(id);
    missing
        .drains
        .retain(|id, drain| !existing.drains.contains_key(id) && (drain.discovered || gets_node(id)));
    // A later move from the same written address knows better where the node is. So does a move back.
    missing.moves.retain(|id, saved| {
        let own = existing.moves.get(id);
        gets_node(id) && own.is_none_or(|own| own.from != saved.from || own.from_address != saved.from_address)
    });
    missing
        .containers
        .retain(|id, _| missing.moves.contains_key(id) || missing.started.contains_key(id));

    missing
        .blacklist
        .retain(|id, entry| entry.is_blacklisted(now_ms) && !existing.blacklist.contains_key(id));
    missing.shifts.retain(|region, shift| {
        shift.until_ms.is_none_or(|until_ms| now_ms < until_ms) && !existing.shifts.contains_key(region)
    });
    missing
}

fn has_node(backup: &Backup, id: &NodeId) -> bool {
    let name = ResourceName {
        kind: ResourceKind::Node,
        id: id.to_string(),
    };
    find_resource(&backup.catalog, &name).is_some()
}

/// Describes the state that a restore adds, in the style of a difference of the catalog.
pub(super) fn describe_runtime_state(state: &SavedRuntimeState) -> String {
    let mut text = String::new();
    for (id, started) in &state.started {
        text += &format!("+ started node {id} at {}\n", sanitize_line(&started.address));
    }
    for (id, moved) in &state.moves {
        text += &format!("+ move of node {id} to {}\n", sanitize_line(&moved.address));
    }
    for id in state.drains.keys() {
        text += &format!("+ drain of node {id}\n");
    }
    for id in state.blacklist.keys() {
        text += &format!("+ server {id} on the blacklist\n");
    }
    for region in state.shifts.keys() {
        text += &format!("+ shift of region {region}\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn backup(cluster: &str, nodes: &[&str], runtime_state: &Value) -> Backup {
        let nodes = Vec::from_iter(nodes.iter().map(|id| json!({ "id": id, "address": "10.0.0.1:80" })));
        let fields = json!({
            "at": "", "peer": "a", "files": [], "secrets": [], "bans": [],
            "catalog": { "pool": [{ "name": "web", "node": nodes }] },
            "cluster": cluster,
            "runtime_state": runtime_state,
        });
        serde_json::from_value(fields).unwrap()
    }

    fn moved(from: &str, to: &str) -> Value {
        json!({ "moves": { "web-1": { "address": to, "from_address": from, "intent": "i7" } } })
    }

    #[test]
    fn a_cluster_gets_what_it_has_lost_and_keeps_what_it_knows_better() {
        let mut state = moved("10.0.0.1:80", "10.0.0.2:80");
        state["drains"] = json!({ "web-1": {} });
        state["started"] = json!({ "web-i9": {
            "pool": "web", "region": "eu", "address": "10.0.0.9:80", "executor": "a", "intent": "i9", "at_ms": 1,
        } });
        state["shifts"] = json!({
            "eu": { "kind": "operator", "begun": 3, "at_ms": 1, "step_ms": 1 },
            "us": { "kind": "operator", "begun": 4, "at_ms": 1, "step_ms": 1, "until_ms": 900 },
        });
        let saved = backup("old", &["web-1"], &state);

        let the_move = "+ move of node web-1 to 10.0.0.2:80\n";
        let of_node = format!("{the_move}+ drain of node web-1\n");
        let all = format!("+ started node web-i9 at 10.0.0.9:80\n{of_node}+ shift of region eu\n");
        for (current, expected) in [
            (backup("new", &["web-1"], &json!({})), all.as_str()),
            (backup("new", &["web-1"], &state), ""),
            (backup("old", &[], &json!({})), of_node.as_str()),
            (backup("old", &["web-1"], &moved("10.0.0.1:80", "10.0.0.3:80")), ""),
            (
                backup("old", &["web-1"], &moved("10.0.0.5:80", "10.0.0.3:80")),
                the_move,
            ),
        ] {
            let missing = missing_runtime_state(&saved, &current, 1_000);
            assert_eq!(describe_runtime_state(&missing), expected);
        }
    }
}
