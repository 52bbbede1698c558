//! `evenkeel nodes`: the nodes with their state and load.

use serde_json::{Value, json};

use crate::api::client::PoolArgs;
use crate::api::client::error::{CliError, print_result};
use crate::api::client::format::{as_rows, format_ms, format_number, format_value};
use crate::api::client::table::{Column, format_list};
use crate::api::client::transport::{block_on, get_all_pages, percent_encode};

/// Runs `evenkeel nodes`.
pub(crate) fn nodes(args: &PoolArgs, color: bool) -> Result<(), CliError> {
    let query = args.pool.as_ref().map_or(String::new(), |pool| format!("pool={}&", percent_encode(pool)));
    let list = block_on(get_all_pages(&args.request.api, "/api/v1/nodes", &query))?;
    print_result(&args.request, &list, || nodes_table(as_rows(&list["items"]), color) + &refusal_hints(args))
}

/// Names the instances that are no nodes at the peer, with the reasons.
fn refusal_hints(args: &PoolArgs) -> String {
    // Peers of earlier releases do not have this path.
    let list = block_on(get_all_pages(&args.request.api, "/api/v1/instances", "")).unwrap_or_default();
    let is_in_pool = |of: &&Value| args.pool.as_ref().is_none_or(|pool| of["pool"] == **pool);
    let describe = |of: &Value| {
        let [id, peer, why] = [&of["id"], &of["source"]["peer"], &of["refusal"]].map(format_value);
        format!("  {id} at {peer} gets no requests from this peer: {why}\n")
    };
    as_rows(&list["items"]).iter().filter(is_in_pool).filter(|of| !of["refusal"].is_null()).map(describe).collect()
}

const COLUMNS: [Column<Value>; 14] = [
    ("NODE", |node| format_value(&node["id"])),
    ("~POOL", |node| format_value(&node["pool"])),
    ("REGION", |node| format_value(&node["region"])),
    ("ADDRESS", |node| format_value(&node["address"])),
    ("HEALTH", |node| format_value(&node["state"]["verdict"])),
    ("~STATUS", |node| match &node["state"]["admin"] {
        Value::String(admin) if admin != "enabled" => admin.clone(),
        _ => format_value(&node["state"]["local"]),
    }),
    ("~>WEIGHT", |node| format_number(&node["effective_weight"], "")),
    (">SCORE", |node| format_number(&node["health_score"], "")),
    (">LATENCY", |node| format_number(&node["latency_ms"], " ms")),
    (">IN FLIGHT", |node| format_value(&node["in_flight"])),
    ("~>REQUESTS", |node| format_value(&node["totals"]["requests"])),
    (ROLE, format_role),
    (SOURCE, format_source),
    (UNTIL, |node| format_value(&node["source"]["until"])),
];

/// Title of the column that only database nodes need.
const ROLE: &str = "ROLE";
/// Titles of the columns that only discovered nodes need.
const SOURCE: &str = "SOURCE";
const UNTIL: &str = "UNTIL";

/// Formats the nodes, with hints for former primaries and nodes that are down below the table.
fn nodes_table(nodes: &[Value], color: bool) -> String {
    let former = nodes.iter().filter(|node| node["former_primary"] == true).map(former_primary_hint);
    let down = nodes.iter().find(|node| node["state"]["verdict"] == "down").map(down_hint);
    let hints: String = former.chain(down).collect();
    let nodes = with_address_rows(nodes);
    let is_needed = |title: &str| match title {
        ROLE => nodes.iter().any(|node| !node["role"].is_null()),
        SOURCE => nodes.iter().any(|node| !node["source"]["peer"].is_null()),
        UNTIL => nodes.iter().any(|node| !node["source"]["until"].is_null()),
        _ => true,
    };
    let columns: Vec<_> = COLUMNS.into_iter().filter(|(title, _)| is_needed(title)).collect();
    format_list(&columns, &nodes, "No nodes", color) + &hints
}

fn format_source(node: &Value) -> String {
    let source = &node["source"];
    let peer = source["peer"].as_str().map(|peer| format!(" at {peer}")).unwrap_or_default();
    let local = if source["local"] == true { ", only for this peer" } else { "" };
    format!("{}{peer}{local}", format_value(&source["kind"]))
}

fn former_primary_hint(node: &Value) -> String {
    format!(
        "  {}  still acts as the primary, although another node was promoted later, so it gets no connections\n    \
            turn it into a replica (pg_rewind, pg_basebackup), or stop it\n",
        format_value(&node["id"])
    )
}

/// Names the command that shows why a node is down.
fn down_hint(node: &Value) -> String {
    let id = format_value(&node["id"]);
    format!("  To find out why node {id} is down, run `evenkeel check-node {id}`.\n")
}

/// Adds a row below each node for every address of its host name, if there are several.
fn with_address_rows(nodes: &[Value]) -> Vec<Value> {
    let mut rows = Vec::new();
    for node in nodes {
        rows.push(node.clone());
        for address in node["per_address"].as_array().into_iter().flatten() {
            let mut row = address.clone();
            for key in ["id", "pool", "region"] {
                row[key] = node[key].clone();
            }
            row["state"] = json!({
                "admin": node["state"]["admin"], "verdict": address["verdict"], "local": address["local"]
            });
            rows.push(row);
        }
    }
    rows
}

/// Formats the role of a database server: `primary, timeline 3`, `former primary, timeline 2` or `replica, timeline 3,
/// 120 ms behind`.
fn format_role(node: &Value) -> String {
    let Some(role) = node["role"].as_str() else { return "-".to_owned() };
    let timeline = format_value(&node["timeline"]);
    let behind = match (role, node["replication_lag_ms"].as_u64()) {
        ("primary", _) | (_, Some(0)) => String::new(),
        (_, Some(_)) => format!(", {} behind", format_ms(&node["replication_lag_ms"])),
        (_, None) => ", not replicating".to_owned(),
    };
    let former = if node["former_primary"] == true { "former " } else { "" };
    format!("{former}{role}, timeline {timeline}{behind}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: &str, verdict: &str, latency: &Value) -> Value {
        json!({
            "id": id, "pool": "web", "region": "default", "address": "10.0.0.1:80",
            "state": {"admin": "enabled", "verdict": verdict, "local": "admitted"}, "effective_weight": 1.0,
            "health_score": 98.5, "latency_ms": latency, "in_flight": 2, "totals": {"requests": 31}
        })
    }

    #[test]
    fn the_table_of_nodes_shows_a_dash_for_unknown_values() {
        let shown = nodes_table(&[node("web-1", "up", &json!(1.25)), node("web-2", "unknown", &Value::Null)], false);
        let expected = "\
NODE   POOL  REGION   ADDRESS      HEALTH   STATUS    WEIGHT  SCORE  LATENCY  IN FLIGHT  REQUESTS
web-1  web   default  10.0.0.1:80  up       admitted     1.0   98.5   1.2 ms          2        31
web-2  web   default  10.0.0.1:80  unknown  admitted     1.0   98.5        -          2        31
";
        assert_eq!(shown, expected);
        assert_eq!(nodes_table(&[], false), "No nodes\n");
    }

    #[test]
    fn a_hint_below_the_table_says_how_to_find_out_why_a_node_is_down() {
        let [up, down, other] = [("web-1", "up"), ("web-2", "down"), ("web-3", "down")]
            .map(|(id, verdict)| node(id, verdict, &Value::Null));
        assert!(!nodes_table(std::slice::from_ref(&up), false).contains("check-node"));
        let shown = nodes_table(&[up, down, other], false);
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
        let shown = nodes_table(&[web, node("db", "up", &Value::Null)], false);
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
            &[
                database("pg-1", json!({"role": "primary", "timeline": 3, "replication_lag_ms": null})),
                database("pg-2", json!({"role": "replica", "timeline": 3, "replication_lag_ms": 120})),
                database("pg-3", json!({"role": "replica", "timeline": 3, "replication_lag_ms": null})),
                node("web-1", "up", &Value::Null),
                database("pg-4", json!({"role": "primary", "former_primary": true, "timeline": 2})),
            ],
            false,
        );
        let (shown, hint) = shown.split_once("  pg-4  still acts as the primary").expect("a hint below the table");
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
