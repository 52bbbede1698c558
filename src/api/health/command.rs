//! `evenkeel health`: the health of the cluster as an exit code, for scripts and monitoring.

use std::io::{self, Write};
use std::time::Duration;

use clap::Args;
use serde_json::Value;
use tokio::time::sleep;

use crate::api::client::error::{CliError, print_result};
use crate::api::client::format::{as_rows, format_duration, format_value, join_values};
use crate::api::client::table::{Column, format_list, format_table};
use crate::api::client::transport::{api_error, block_on, get};
use crate::api::client::{PoolArgs, RequestArgs};
use crate::api::pools::command::{pools_table, retain_pool};

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Exit codes: 0 healthy; 1 degraded, such as when a node, a peer or the leader is missing; 2 unhealthy, or the \
request failed.

Example:
  evenkeel health --retries 3 || page-somebody")]
pub(crate) struct HealthArgs {
    /// Number of attempts, two seconds apart, before the result is unhealthy
    #[arg(long, value_name = "COUNT", default_value_t = 1)]
    retries: u16,
    #[command(flatten)]
    request: RequestArgs,
}

/// Exit code of `evenkeel health` if the status is `degraded`.
const DEGRADED: u8 = 1;
const UNHEALTHY: u8 = 2;
/// Pause between two attempts to get the health status.
const PAUSE: Duration = Duration::from_secs(2);

/// Runs `evenkeel health`.
pub(crate) fn health(args: &HealthArgs) -> Result<(), CliError> {
    let api = &args.request.api;
    let result = block_on(async {
        let mut last = None;
        for try_number in 1..=args.retries.max(1) {
            if try_number > 1 {
                sleep(PAUSE).await;
            }
            match get(api, "/api/health").await {
                Ok(response) if response.body["status"] == "healthy" || response.body["status"] == "degraded" => {
                    return Ok(Ok(response.body));
                }
                Ok(response) => last = Some(Ok(response.body)),
                Err(failure) => last = Some(Err(failure)),
            }
        }
        Ok(last.unwrap_or(Ok(Value::Null)))
    })?;
    let mut out = io::stdout().lock();
    let body = match result {
        Ok(body) => body,
        Err(CliError::Failed { message, hint }) => {
            writeln!(io::stderr(), "evenkeel: {message}\n  {hint}")?;
            return Err(CliError::Reported(UNHEALTHY));
        }
        Err(failure) => return Err(failure),
    };
    if args.request.json {
        writeln!(out, "{body}")?;
    } else if body["error"].is_object() {
        writeln!(
            io::stderr(),
            "evenkeel: {}\n  {}",
            format_value(&body["error"]["message"]),
            format_value(&body["error"]["hint"])
        )?;
    } else {
        writeln!(out, "{}", format_value(&body["status"]))?;
        write!(out, "{}", format_problems(&body))?;
    }
    match body["status"].as_str() {
        Some("healthy") => Ok(()),
        Some("degraded") => Err(CliError::Reported(DEGRADED)),
        _ => Err(CliError::Reported(UNHEALTHY)),
    }
}

/// Formats all problems in a health report, one in each line.
pub(crate) fn format_problems(report: &Value) -> String {
    as_rows(&report["reasons"]).iter().chain(as_rows(&report["other_problems"])).map(format_problem).collect()
}

/// Formats a problem as an indented line. Peers of earlier releases report no advice, and seldom the beginning.
pub(crate) fn format_problem(problem: &Value) -> String {
    let advice =
        problem["advice"].as_str().filter(|advice| !advice.is_empty()).map(|_| format_value(&problem["advice"]));
    let since = problem["since"].as_str().map(|since| format!("This began at {since}."));
    let sentences: Vec<String> =
        [Some(format_value(&problem["message"])), advice, since].into_iter().flatten().collect();
    format!("  {}\n", sentences.join(" "))
}

/// Runs `evenkeel status`. It succeeds with every valid response, even if the peer is not healthy.
pub(crate) fn status(args: &PoolArgs, color: bool) -> Result<(), CliError> {
    let mut report = block_on(get(&args.request.api, "/api/health/detailed"))?.body;
    if report["status"].is_null() {
        return Err(api_error(&report));
    }
    if let Some(pool) = &args.pool {
        retain_pool(&mut report["pools"], pool)?;
        if let Some(listeners) = report["listeners"].as_array_mut() {
            listeners.retain(|listener| listener["pool"] == *pool);
        }
    }
    print_result(&args.request, &report, || status_text(&report, color))
}

const PEER_COLUMNS: [Column<Value>; 6] = [
    ("PEER", |report| format_value(&report["peer"]["id"])),
    ("REGION", |report| format_value(&report["peer"]["region"])),
    ("STATUS", |report| format_value(&report["status"])),
    ("READY", |report| String::from(if report["ready"] == true { "yes" } else { "no" })),
    ("UPTIME", |report| format_duration(Duration::from_secs(report["uptime_seconds"].as_u64().unwrap_or(0)))),
    ("VERSION", |report| format_value(&report["peer"]["version"])),
];

const LISTENER_COLUMNS: [Column<Value>; 7] = [
    ("LISTENER", |listener| format_value(&listener["name"])),
    ("ADDRESS", |listener| format_value(&listener["address"])),
    ("PROTOCOL", |listener| format_value(&listener["protocol"])),
    ("POOL", |listener| format_value(&listener["pool"])),
    (">CONN", |listener| format_value(&listener["counts"]["connections_open"])),
    (">REQUESTS", |listener| format_value(&listener["counts"]["requests_total"])),
    (">REJECTED", |listener| format_value(&listener["counts"]["requests_refused"])),
];

const COMPONENT_COLUMNS: [Column<Value>; 7] = [
    ("COMPONENT", |component| format_value(&component["name"])),
    ("STATE", |component| format_value(&component["state"])),
    (">EVENTS", |component| format_value(&component["events"])),
    (">LONGEST STEP", |component| {
        component["longest_step_ms"].as_f64().map_or_else(|| "-".to_owned(), |ms| format!("{ms:.1} ms"))
    }),
    (">QUEUE", |component| format_value(&component["queue"])),
    (">RESTARTS", |component| format_value(&component["restarts"])),
    ("LAST FAILURE", |component| format_value(&component["last_failure"])),
];

fn status_text(report: &Value, color: bool) -> String {
    let mut text = format_table(&PEER_COLUMNS, [report], color);
    text += &cluster_line(&report["cluster"], &report["leader"]);
    text += &leader_and_catalog_lines(&report["leader"], &report["catalog"]);
    text += &format_problems(report);
    if as_rows(&report["pools"]).iter().any(|pool| pool["nodes"]["down"].as_u64() > Some(0)) {
        text += "  To find out why a node is down, run `evenkeel check-node NODE`.\n";
    }
    for table in [
        format_list(&LISTENER_COLUMNS, as_rows(&report["listeners"]), "No listeners", color),
        pools_table(as_rows(&report["pools"]), color),
        components_text(as_rows(&report["children"]), color),
    ] {
        text.push('\n');
        text += &table;
    }
    text
}

/// Formats the components of a peer: a table of the parts of the control plane and of all that have a problem or were
/// restarted, and the number of the others.
fn components_text(components: &[Value], color: bool) -> String {
    let is_shown = |of: &&Value| of["events"].is_number() || of["state"] != "running" || of["restarts"] != 0;
    let shown: Vec<&Value> = components.iter().filter(is_shown).collect();
    let running = components.len() - shown.len();
    if shown.is_empty() {
        return format!("All components are running ({running})\n");
    }
    format!("{}All other components are running ({running})\n", format_table(&COMPONENT_COLUMNS, shown, color))
}

/// Formats the state of the cluster in one line; empty for a peer without a cluster. `leader` has the electors. The
/// peer counts only those that it has met since its start and not forgotten.
fn cluster_line(cluster: &Value, leader: &Value) -> String {
    let Some(name) = cluster["name"].as_str() else { return String::new() };
    let peers = &cluster["peers"];
    let counts = ["alive", "suspect", "dead", "refused"].map(|state| (state, peers[state].as_u64().unwrap_or(0)));
    let unknown = as_rows(&leader["electors"]).iter().filter(|elector| elector["state"].is_null()).count();
    let counts = counts.into_iter().chain([("unreachable", unknown as u64)]);
    let counts: Vec<String> =
        counts.filter(|(_, count)| *count > 0).map(|(state, count)| format!("{count} {state}")).collect();
    let doubtful = match join_values(&cluster["doubtful"]) {
        doubtful if doubtful.is_empty() => doubtful,
        doubtful => format!("; doubtful: {doubtful}"),
    };
    format!("  cluster {name}: peers {}{doubtful}\n", counts.join(", "))
}

/// Formats the leader and the catalog revision in one line, with warnings below it. Empty if the response has no leader
/// information.
fn leader_and_catalog_lines(leader: &Value, catalog: &Value) -> String {
    if leader.is_null() {
        return String::new();
    }
    let leader_text = leader["leader"]["id"].as_str().map_or_else(
        || format!("no leader, term {}", format_value(&leader["term"])),
        |id| format!("leader {id}, term {}", format_value(&leader["term"])),
    );
    let revision = match catalog["revision"].as_u64() {
        Some(revision) => format!("catalog revision {revision}"),
        None => "catalog from the settings file of this peer".to_owned(),
    };
    // The history of the catalog has other numbers than `behind`, which also counts changes that the leader makes.
    let behind = if catalog["behind"].is_null() { "" } else { ", not the latest" };
    let mut text = format!("  {leader_text}; {revision}{behind}\n");
    for warning in as_rows(&leader["warnings"]) {
        text += &format!("  warning: {}\n", format_value(warning));
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn status_shows_the_reasons_below_the_peer() {
        let report = json!({
            "status": "degraded", "ready": true, "uptime_seconds": 3_725,
            "reasons": [
                {"code": "pool_without_usable_nodes", "message": "no node of pool web is usable"},
                {"code": "nodes_not_responding", "message": "It is frozen.", "since": "2026-11-21T03:02:11.480Z"},
            ],
            "peer": {"id": "ams-1", "region": "default", "version": "0.1.0"},
            "children": [{"name": "view", "state": "running", "restarts": 0, "last_failure": null}],
            "listeners": [], "pools": []
        });
        let shown = status_text(&report, false);
        assert!(shown.contains("ams-1  default  degraded  yes    1 h 2 min  0.1.0"), "{shown}");
        assert!(shown.contains("\n  no node of pool web is usable\n"), "{shown}");
        assert!(shown.contains("\n  It is frozen. This began at 2026-11-21T03:02:11.480Z.\n"), "{shown}");
        assert!(shown.ends_with("\nNo listeners\n\nNo pools\n\nAll components are running (1)\n"), "{shown}");
    }

    #[test]
    fn status_says_how_to_find_out_why_a_node_is_down() {
        for (down, expected) in [(0, false), (1, true)] {
            let pool = json!({"name": "web", "nodes": {"total": 2, "down": down}});
            let shown = status_text(&json!({"reasons": [], "listeners": [], "pools": [pool]}), false);
            assert_eq!(shown.contains("run `evenkeel check-node NODE`"), expected, "{shown}");
        }
    }

    #[test]
    fn status_counts_electors_that_the_peer_does_not_know() {
        let cluster = json!({"name": "prod", "peers": {"alive": 2, "suspect": 0, "dead": 1, "refused": 0}});
        let electors = json!({"electors": [{"id": "ams-1", "state": "alive"}, {"id": "waw-1", "state": null}]});
        assert_eq!(cluster_line(&cluster, &electors), "  cluster prod: peers 2 alive, 1 dead, 1 unreachable\n");
        assert_eq!(cluster_line(&cluster, &Value::Null), "  cluster prod: peers 2 alive, 1 dead\n");
    }

    #[test]
    fn status_shows_the_leader_and_the_catalog_revision_in_one_line() {
        let leader = |id: &Value| json!({"leader": id, "term": 3, "warnings": []});
        let with_leader = leader(&json!({"id": "ams-1"}));
        for (leader, catalog, line) in [
            (&with_leader, json!({"revision": 5, "behind": null}), "  leader ams-1, term 3; catalog revision 5\n"),
            (
                &with_leader,
                json!({"revision": 5, "behind": {"revision": 57}}),
                "  leader ams-1, term 3; catalog revision 5, not the latest\n",
            ),
            (
                &leader(&Value::Null),
                json!({"revision": null, "behind": null}),
                "  no leader, term 3; catalog from the settings file of this peer\n",
            ),
        ] {
            assert_eq!(leader_and_catalog_lines(leader, &catalog), line);
        }
        let with_warning = json!({"leader": null, "term": 0, "warnings": ["two electors"]});
        assert!(leader_and_catalog_lines(&with_warning, &Value::Null).ends_with("\n  warning: two electors\n"));
        assert_eq!(leader_and_catalog_lines(&Value::Null, &Value::Null), "", "a peer of an older version");
    }
}
