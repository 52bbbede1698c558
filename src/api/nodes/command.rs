//! `evenkeel nodes`: the nodes with their state and load.

use evenkeel_core::model::{AdminState, PoolName, Verdict};

use super::{ListNodes, NodeAddressResponse, NodeResponse, NodeStateResponse};
use crate::api::client::{CliError, Column, PoolArgs, format_list, format_ms, format_number, or_dash};
use crate::api::instances::{ListInstances, SourceResponse};
use crate::api::nodes::pace::PaceResponse;
use crate::api::operation::{NameText, Open};
use crate::api::peers::ListPeers;
use crate::api::pools::command::selected_pool;

/// Runs `evenkeel nodes`.
pub(crate) async fn nodes(args: &PoolArgs, color: bool) -> Result<(), CliError> {
    let nodes = args
        .request
        .api
        .call(&ListNodes {
            pool: args.pool.clone().map(NameText),
        })
        .await?;
    let hints = if args.request.json {
        String::new()
    } else {
        refusal_hints(args).await + counting_hint(args).await
    };
    args.request
        .print_reply(&nodes, |list| nodes_table(&list.items, color) + &hints)
}

/// Says whose requests the table counts, if there are other peers.
async fn counting_hint(args: &PoolArgs) -> &'static str {
    let peers = args.request.api.list_or_nothing(&ListPeers {}).await;
    if peers.len() > 1 {
        "  Requests are counted at this peer only. `evenkeel top` shows those of all peers.\n"
    } else {
        ""
    }
}

/// Names the instances that are no nodes at the peer, with the reasons.
async fn refusal_hints(args: &PoolArgs) -> String {
    let mut instances = args.request.api.list_or_nothing(&ListInstances {}).await;
    let pool = selected_pool(args).await;
    instances.retain(|instance| pool.is_none() || instance.pool.as_ref().map(PoolName::as_str) == pool.as_deref());

    let mut hints = String::new();
    for instance in instances {
        if let Some(refusal) = instance.refusal {
            let peer = or_dash(instance.source.peer);
            hints += &format!(
                "  {} at {peer} gets no requests from this peer: {refusal}\n",
                instance.id
            );
        }
    }
    hints
}

const COLUMNS: [Column<NodeResponse>; 18] = [
    ("NODE", |node| node.id.to_string()),
    ("~POOL", |node| node.pool.to_string()),
    ("REGION", |node| node.region.to_string()),
    ("ADDRESS", |node| node.address.to_string()),
    ("HEALTH", |node| node.state.verdict.to_string()),
    ("~STATUS", |node| {
        if node.state.admin == AdminState::Enabled {
            node.state.local.to_string()
        } else {
            node.state.admin.to_string()
        }
    }),
    ("~>WEIGHT", |node| format_number(node.effective_weight, "")),
    (">SCORE", |node| format_number(node.health_score, "")),
    (">LATENCY", |node| format_number(node.latency_ms, " ms")),
    (SLOWNESS, |node| PaceResponse::format_slowness(node.pace)),
    (WORKERS, |node| PaceResponse::format_limit(node.pace)),
    (DOWNLOAD, |node| format_number(download_mbps(node), " Mbit/s")),
    (UPLOAD, |node| format_number(upload_mbps(node), " Mbit/s")),
    (">IN FLIGHT", |node| node.in_flight.to_string()),
    ("~>REQUESTS", |node| node.totals.requests.to_string()),
    (ROLE, format_role),
    (SOURCE, |node| {
        or_dash(Some(node.source.describe()).filter(|text| !text.is_empty()))
    }),
    (UNTIL, |node| or_dash(node.source.until.as_ref())),
];

/// Title of the column that only database nodes need.
const ROLE: &str = "ROLE";
/// Titles of the columns that only discovered nodes need.
const SOURCE: &str = "SOURCE";
const UNTIL: &str = "UNTIL";
/// Titles of the columns that only nodes with HTTP requests need.
const SLOWNESS: &str = "~>SLOWNESS";
const WORKERS: &str = ">WORKERS";
/// Titles of the columns that only nodes with speed tests need.
const DOWNLOAD: &str = ">DOWNLOAD";
const UPLOAD: &str = "~>UPLOAD";

fn download_mbps(node: &NodeResponse) -> Option<f64> {
    node.speed.as_ref()?.download_mbps
}

fn upload_mbps(node: &NodeResponse) -> Option<f64> {
    node.speed.as_ref()?.upload_mbps
}

/// Formats the nodes, with hints for former primaries and nodes that are down below the table.
fn nodes_table(nodes: &[NodeResponse], color: bool) -> String {
    let former = nodes.iter().filter(|node| node.former_primary).map(former_primary_hint);
    let down = nodes
        .iter()
        .find(|node| node.state.verdict == Verdict::Down)
        .map(down_hint);
    let hints: String = former.chain(down).collect();

    let nodes = with_address_rows(nodes);
    let is_needed = |title: &str| match title {
        ROLE => nodes.iter().any(|node| node.role.is_some()),
        SOURCE => nodes.iter().any(|node| node.source.peer.is_some()),
        UNTIL => nodes.iter().any(|node| node.source.until.is_some()),
        DOWNLOAD => nodes.iter().any(|node| download_mbps(node).is_some()),
        UPLOAD => nodes.iter().any(|node| upload_mbps(node).is_some()),
        SLOWNESS => nodes.iter().any(|node| node.pace.is_some()),
        WORKERS => nodes
            .iter()
            .any(|node| node.pace.is_some_and(|pace| pace.learned_limit.is_some())),
        _ => true,
    };
    let columns: Vec<_> = COLUMNS.into_iter().filter(|(title, _)| is_needed(title)).collect();
    format_list(&columns, &nodes, "No nodes", color) + &hints
}

fn former_primary_hint(node: &NodeResponse) -> String {
    format!(
        "  {}  still acts as the primary, although another node was promoted later, so it gets no connections\n    \
            turn it into a replica (pg_rewind, pg_basebackup), or stop it\n",
        node.id
    )
}

/// Names the command that shows why a node is down.
fn down_hint(node: &NodeResponse) -> String {
    let id = &node.id;
    format!("  To find out why node {id} is down, run `evenkeel check-node {id}`.\n")
}

/// Adds a row below each node for every address of its host name, if there are several.
fn with_address_rows(nodes: &[NodeResponse]) -> Vec<NodeResponse> {
    let mut rows = Vec::new();
    for node in nodes {
        rows.push(node.clone());
        rows.extend(
            node.per_address
                .iter()
                .map(|address| address_row(node, address.clone())),
        );
    }
    rows
}

fn address_row(node: &NodeResponse, at_address: NodeAddressResponse) -> NodeResponse {
    NodeResponse {
        address: Open::from_name(at_address.address.to_string()),
        state: NodeStateResponse {
            verdict: at_address.verdict,
            local: at_address.local,
            ..node.state.clone()
        },
        effective_weight: at_address.effective_weight,
        latency_ms: at_address.latency_ms,
        pace: at_address.pace,
        in_flight: at_address.in_flight,
        totals: at_address.totals,
        // Only the whole node has these.
        health_score: f64::NAN,
        role: None,
        speed: None,
        source: SourceResponse::default(),
        ..node.clone()
    }
}

/// Formats the role of a database server: `primary, timeline 3`, `former primary, timeline 2` or `replica, timeline 3,
/// 120 ms behind`.
fn format_role(node: &NodeResponse) -> String {
    let Some(role) = node.role.as_deref() else {
        return "-".to_owned();
    };
    let timeline = or_dash(node.timeline);
    let behind = match (role, node.replication_lag_ms) {
        ("primary", _) | (_, Some(0)) => String::new(),
        (_, Some(ms)) => format!(", {} behind", format_ms(ms.into())),
        (_, None) => ", not replicating".to_owned(),
    };
    let former = if node.former_primary { "former " } else { "" };
    format!("{former}{role}, timeline {timeline}{behind}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::tests::complete;
    use serde_json::Value;
    use serde_json::json;

    fn node(id: &str, verdict: &str, latency: &Value) -> Value {
        json!({
            "id": id, "pool": "web", "region": "default", "address": "10.0.0.1:80",
            "state": {"admin": "enabled", "verdict": verdict, "local": "admitted"}, "effective_weight": 1.0,
            "health_score": 98.5, "latency_ms": latency, "in_flight": 2, "totals": {"requests": 31}
        })
    }

    #[test]
    fn the_table_of_nodes_shows_a_dash_for_unknown_values() {
        let shown = nodes_table(
            &complete::<Vec<_>>(&json!([
                node("web-1", "up", &json!(1.25)),
                node("web-2", "unknown", &Value::Null)
            ])),
            false,
        );
        let expected = "\
NODE   POOL  REGION   ADDRESS      HEALTH   STATUS    WEIGHT  SCORE  LATENCY  IN FLIGHT  REQUESTS
web-1  web   default  10.0.0.1:80  up       admitted     1.0   98.5   1.2 ms          2        31
web-2  web   default  10.0.0.1:80  unknown  admitted     1.0   98.5        -          2        31
";
        assert_eq!(shown, expected);
        assert_eq!(nodes_table(&complete::<Vec<_>>(&json!([])), false), "No nodes\n");
    }

    #[test]
    fn a_hint_below_the_table_says_how_to_find_out_why_a_node_is_down() {
        let [up, down, other] = [("web-1", "up"), ("web-2", "down"), ("web-3", "down")]
            .map(|(id, verdict)| node(id, verdict, &Value::Null));
        assert!(!nodes_table(&complete::<Vec<_>>(&json!([&up])), false).contains("check-node"));
        let shown = nodes_table(&complete::<Vec<_>>(&json!([up, down, other])), false);
        let hint = "\n  To find out why node web-2 is down, run `evenkeel check-node web-2`.\n";
        assert!(shown.ends_with(hint), "{shown}");
    }

    #[test]
    fn each_address_of_a_host_name_has_a_row_below_its_node() {
        let mut web = node("web", "degraded", &json!(1.25));
        let address = |address: &str, verdict: &str| {
            let totals = json!({"requests": 9});
            json!({"address": address, "verdict": verdict, "local": "admitted", "in_flight": 1, "totals": totals})
        };
        web["address"] = json!("web.internal:80");
        web["per_address"] = json!([address("10.0.0.1:80", "up"), address("10.0.0.2:80", "down")]);
        let shown = nodes_table(
            &complete::<Vec<_>>(&json!([web, node("db", "up", &Value::Null)])),
            false,
        );
        let cells = |line: &str| line.split_whitespace().take(5).map(str::to_owned).collect::<Vec<_>>();
        let rows: Vec<Vec<String>> = shown.lines().skip(1).map(cells).collect();
        let expected = [
            ["web", "web", "default", "web.internal:80", "degraded"],
            ["web", "web", "default", "10.0.0.1:80", "up"],
            ["web", "web", "default", "10.0.0.2:80", "down"],
            ["db", "web", "default", "10.0.0.1:80", "up"],
        ];
        assert_eq!(rows, expected);
    }

    #[test]
    fn databases_are_shown_with_their_roles() {
        let database = |id: &str, role: Value| {
            let mut node = node(id, "up", &json!(1.25));
            node.as_object_mut().unwrap().extend(role.as_object().unwrap().clone());
            node
        };
        let shown = nodes_table(
            &complete::<Vec<_>>(&json!([
                database(
                    "pg-1",
                    json!({"role": "primary", "timeline": 3, "replication_lag_ms": null})
                ),
                database(
                    "pg-2",
                    json!({"role": "replica", "timeline": 3, "replication_lag_ms": 120})
                ),
                database(
                    "pg-3",
                    json!({"role": "replica", "timeline": 3, "replication_lag_ms": null})
                ),
                node("web-1", "up", &Value::Null),
                database(
                    "pg-4",
                    json!({"role": "primary", "former_primary": true, "timeline": 2})
                ),
            ])),
            false,
        );
        let (shown, hint) = shown
            .split_once("  pg-4  still acts as the primary")
            .expect("a hint below the table");
        assert!(hint.contains("turn it into a replica"), "{hint}");
        let column = shown.find("ROLE").unwrap();
        let roles: Vec<&str> = shown.lines().map(|line| &line[column..]).collect();
        let expected = [
            "ROLE",
            "primary, timeline 3",
            "replica, timeline 3, 120 ms behind",
            "replica, timeline 3, not replicating",
            "-",
            "former primary, timeline 2",
        ];
        assert_eq!(roles, expected, "\n{shown}");
    }
}
