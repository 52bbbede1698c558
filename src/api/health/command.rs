//! `evenkeel health`: the health of the cluster as an exit code, for scripts and monitoring.

use std::time::Duration;

use clap::Args;
use evenkeel_cluster::supervise::{ChildState, ChildStatus};
use evenkeel_control::problems::HealthStatus;
use tokio::time::sleep;

use super::report::HealthResponse;
use super::{CatalogStatusResponse, DetailedHealthResponse, GetDetailedHealth, GetHealth, ListenerResponse};
use crate::api::client::{
    ApiCallError, CliError, Column, PoolArgs, Reply, RequestArgs, format_duration, format_list, format_number,
    format_table, or_dash, report_progress, retain_items,
};
use crate::api::election::LeaderResponse;
use crate::api::election::command::warnings_text;
use crate::api::operation::{Open, Operation, join_values};
use crate::api::peers::cluster::ClusterResponse;
use crate::api::pools::PoolResponse;
use crate::api::pools::command::{pools_table, require_pool, selected_pool};
use crate::api::problems::format_problem;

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

/// Runs `evenkeel health`: prints the health, and returns any status but `healthy` as an error with its exit code.
pub(crate) async fn health(HealthArgs { retries, request }: &HealthArgs) -> Result<(), CliError> {
    let result = get_health_with_retries(request, *retries).await;

    let text = |health: HealthResponse| format!("{}\n{}", health.status, format_problems(&health));
    let printed_status = match result {
        Ok(reply) => request.print_reply(&reply, text).map(|()| status_of(&reply)),
        Err(ApiCallError::Rejected(_, body)) if request.json => {
            request.print(&body, "").map(|()| HealthStatus::Unhealthy)
        }
        Err(error) => Err(error.into_cli_error(&request.api, GetHealth::ROUTE.path)),
    };

    match printed_status {
        Ok(HealthStatus::Healthy) => Ok(()),
        Ok(HealthStatus::Degraded) => Err(CliError::Reported(DEGRADED)),
        Ok(HealthStatus::Unhealthy) => Err(CliError::Reported(UNHEALTHY)),
        // A failed request must have the same exit code as an unhealthy cluster.
        Err(CliError::Failed { message, hint }) => {
            report_progress(format_args!("evenkeel: {message}\n  {hint}"));
            Err(CliError::Reported(UNHEALTHY))
        }
        Err(failure) => Err(failure),
    }
}

/// Requests the health until it is healthy or degraded, up to `attempts` times but at least once. Returns the last
/// result.
async fn get_health_with_retries(request: &RequestArgs, attempts: u16) -> Result<Reply<HealthResponse>, ApiCallError> {
    let mut result = request.api.try_call(&GetHealth {}).await;
    for _ in 1..attempts {
        let status = result.as_ref().map_or(HealthStatus::Unhealthy, status_of);
        if status != HealthStatus::Unhealthy {
            break;
        }
        sleep(PAUSE).await;
        result = request.api.try_call(&GetHealth {}).await;
    }
    result
}

/// Returns the status in a reply. A reply that cannot be parsed counts as unhealthy.
fn status_of(reply: &Reply<HealthResponse>) -> HealthStatus {
    reply.read().map_or(HealthStatus::Unhealthy, |health| health.status())
}

/// Formats all problems in a health report, one in each line.
fn format_problems(report: &HealthResponse) -> String {
    report
        .reasons
        .iter()
        .chain(&report.other_problems)
        .map(format_problem)
        .collect()
}

/// Runs `evenkeel status`. It succeeds with every valid response, even if the peer is not healthy.
pub(crate) async fn status(args: &PoolArgs, color: bool) -> Result<(), CliError> {
    let mut report = args.request.api.call(&GetDetailedHealth {}).await?;
    if let Some(name) = &selected_pool(args).await {
        require_pool(&report.read()?.pools, name)?;
        retain_items(&mut report.json, "pools", |pool: &PoolResponse| {
            pool.name.as_str() == name
        });
        retain_items(&mut report.json, "listeners", |listener: &ListenerResponse| {
            listener.pool.as_str() == name
        });
    }
    args.request.print_reply(&report, |report| status_text(&report, color))
}

const PEER_COLUMNS: [Column<DetailedHealthResponse>; 6] = [
    ("PEER", |report| report.peer.id.to_string()),
    ("REGION", |report| report.peer.region.to_string()),
    ("STATUS", |report| report.health.status.to_string()),
    ("READY", |report| {
        String::from(if report.health.ready { "yes" } else { "no" })
    }),
    ("UPTIME", |report| {
        format_duration(Duration::from_secs(report.uptime_seconds))
    }),
    ("VERSION", |report| report.peer.version.to_string()),
];

const LISTENER_COLUMNS: [Column<ListenerResponse>; 7] = [
    ("LISTENER", |listener| listener.name.to_string()),
    ("ADDRESS", |listener| listener.address.to_string()),
    ("PROTOCOL", |listener| listener.protocol.to_string()),
    ("POOL", |listener| {
        or_dash(Some(&listener.pool).filter(|pool| !pool.is_empty()))
    }),
    (">CONN", |listener| listener.counts.connections_open.to_string()),
    (">REQUESTS", |listener| listener.counts.requests_total.to_string()),
    (">REJECTED", |listener| listener.counts.requests_refused.to_string()),
];

const COMPONENT_COLUMNS: [Column<ChildStatus>; 7] = [
    ("COMPONENT", |component| component.name.to_string()),
    ("STATE", |component| Open::from(component.state).to_string()),
    (">EVENTS", |component| or_dash(component.events.as_ref())),
    (">LONGEST STEP", |component| {
        format_number(component.longest_step_ms, " ms")
    }),
    (">QUEUE", |component| or_dash(component.queue.as_ref())),
    (">RESTARTS", |component| component.restarts.to_string()),
    ("LAST FAILURE", |component| or_dash(component.last_failure.as_ref())),
];

fn status_text(report: &DetailedHealthResponse, color: bool) -> String {
    let mut text = format_table(&PEER_COLUMNS, [report], color);
    text += &cluster_line(report.cluster.as_ref(), &report.leader);
    text += &leader_and_catalog_lines(&report.leader, &report.catalog);
    text += &format_problems(&report.health);
    if report.pools.iter().any(|pool| pool.nodes.down > 0) {
        text += "  To find out why a node is down, run `evenkeel check-node NODE`.\n";
    }

    for table in [
        format_list(&LISTENER_COLUMNS, &report.listeners, "No listeners", color),
        pools_table(&report.pools, color),
        components_text(&report.children, color),
    ] {
        text.push('\n');
        text += &table;
    }
    text
}

/// Formats the components of a peer: a table of the parts of the control plane and of all that have a problem or were
/// restarted, and the number of the others.
fn components_text(components: &[ChildStatus], color: bool) -> String {
    let is_shown =
        |child: &&ChildStatus| child.events.is_some() || child.state != ChildState::Running || child.restarts != 0;
    let shown: Vec<&ChildStatus> = components.iter().filter(is_shown).collect();
    let running = components.len() - shown.len();
    if shown.is_empty() {
        return format!("All components are running ({running})\n");
    }
    format!(
        "{}All other components are running ({running})\n",
        format_table(&COMPONENT_COLUMNS, shown, color)
    )
}

/// Formats the state of the cluster in one line; empty for a peer without a cluster.
fn cluster_line(cluster: Option<&ClusterResponse>, leader: &LeaderResponse) -> String {
    let Some(ClusterResponse {
        name: Some(name),
        peers,
        doubtful,
        ..
    }) = cluster
    else {
        return String::new();
    };

    // `peers` counts only the peers that the responding peer has met since its start and still remembers. Electors that
    // it does not know have no state, and are shown as unreachable.
    let known_peers = peers.by_state().map(|(state, count)| (state.name(), count));
    let unknown_electors = leader.electors.iter().filter(|elector| elector.state.is_none()).count();
    let counts: Vec<String> = known_peers
        .into_iter()
        .chain([("unreachable", unknown_electors)])
        .filter(|(_, count)| *count > 0)
        .map(|(state, count)| format!("{count} {state}"))
        .collect();

    let doubtful_note = if doubtful.is_empty() {
        String::new()
    } else {
        format!("; doubtful: {}", join_values(doubtful))
    };
    format!("  cluster {name}: peers {}{doubtful_note}\n", counts.join(", "))
}

/// Formats the leader and the catalog revision in one line, with warnings below it.
fn leader_and_catalog_lines(election: &LeaderResponse, catalog: &CatalogStatusResponse) -> String {
    let leader = election
        .leader
        .as_ref()
        .map_or_else(|| "no leader".to_owned(), |leader| format!("leader {}", leader.id));
    let revision = match catalog.revision {
        Some(revision) => format!("catalog revision {revision}"),
        None => "catalog from the settings file of this peer".to_owned(),
    };
    // The revision in `catalog.behind` is not printed: it also counts the leader's own changes, so it would not match
    // the revision numbers that users see in the history of the catalog.
    let behind = if catalog.behind.is_none() {
        ""
    } else {
        ", not the latest"
    };

    format!(
        "  {leader}, term {}; {revision}{behind}\n{}",
        election.term,
        warnings_text(&election.warnings)
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::api::tests::complete;
    use serde_json::Value;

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
        let shown = status_text(&complete(&report), false);
        assert!(
            shown.contains("ams-1  default  degraded  yes    1 h 2 min  0.1.0"),
            "{shown}"
        );
        assert!(shown.contains("\n  no node of pool web is usable\n"), "{shown}");
        assert!(
            shown.contains("\n  It is frozen. This began at 2026-11-21T03:02:11.480Z.\n"),
            "{shown}"
        );
        assert!(
            shown.ends_with("\nNo listeners\n\nNo pools\n\nAll components are running (1)\n"),
            "{shown}"
        );
    }

    #[test]
    fn status_says_how_to_find_out_why_a_node_is_down() {
        for (down, expected) in [(0, false), (1, true)] {
            let pool = json!({"name": "web", "nodes": {"total": 2, "down": down}});
            let shown = status_text(
                &complete(&json!({"reasons": [], "listeners": [], "pools": [pool]})),
                false,
            );
            assert_eq!(shown.contains("run `evenkeel check-node NODE`"), expected, "{shown}");
        }
    }

    #[test]
    fn status_counts_electors_that_the_peer_does_not_know() {
        let cluster = json!({"name": "prod", "peers": {"alive": 2, "suspect": 0, "dead": 1, "refused": 0}});
        let electors = json!({"electors": [{"id": "ams-1", "state": "alive"}, {"id": "waw-1", "state": null}]});
        assert_eq!(
            cluster_line(Some(&complete(&cluster)), &complete(&electors)),
            "  cluster prod: peers 2 alive, 1 dead, 1 unreachable\n"
        );
        assert_eq!(
            cluster_line(Some(&complete(&cluster)), &complete(&json!({}))),
            "  cluster prod: peers 2 alive, 1 dead\n"
        );
    }

    #[test]
    fn status_shows_the_leader_and_the_catalog_revision_in_one_line() {
        let leader = |id: &Value| json!({"leader": id, "term": 3, "warnings": []});
        let with_leader = leader(&json!({"id": "ams-1"}));
        for (leader, catalog, line) in [
            (
                &with_leader,
                json!({"revision": 5, "behind": null}),
                "  leader ams-1, term 3; catalog revision 5\n",
            ),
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
            assert_eq!(leader_and_catalog_lines(&complete(leader), &complete(&catalog)), line);
        }
        let with_warning = json!({"leader": null, "term": 0, "warnings": ["two electors"]});
        assert!(
            leader_and_catalog_lines(&complete(&with_warning), &complete(&json!({})))
                .ends_with("\n  warning: two electors\n")
        );
    }
}
