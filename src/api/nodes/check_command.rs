//! The command `evenkeel check-node`, which prints the duration of each phase.

use clap::Args;
use evenkeel_core::model::Health;

use super::checks::{CheckNodes, CheckNodesResponse, NodeCheckResponse};
use crate::api::client::{
    CliError, Column, RequestArgs, format_count, format_list, format_number, missing_peers_text, or_dash,
};
use crate::api::operation::Open;

/// Node to check, and the peer that checks it.
#[derive(Clone, Debug, Args)]
pub(crate) struct CheckNodeArgs {
    /// The node
    #[arg(value_name = "NODE")]
    node: String,
    /// Peer that runs the checks, or `every` for all peers that monitor the node; default: the peer at --api
    #[arg(long, value_name = "PEER")]
    from: Option<String>,
    #[command(flatten)]
    request: RequestArgs,
}

/// Runs `evenkeel check-node`. The exit code is 1 if a critical check fails, or if no peer responds.
pub(crate) async fn check_node(args: &CheckNodeArgs, color: bool) -> Result<(), CliError> {
    let checks = CheckNodes {
        node: Some(args.node.clone()),
        from: args.from.clone(),
        ..CheckNodes::default()
    };
    let reply = args.request.api.call(&checks).await?;
    args.request.print_reply(&reply, |body| results_text(&body, color))?;
    if has_failed(&reply.read()?) {
        Err(CliError::Reported(1))
    } else {
        Ok(())
    }
}

/// Returns true if a critical check found the node down, or if no peer responded that could have checked it.
fn has_failed(response: &CheckNodesResponse) -> bool {
    let CheckNodesResponse {
        items, missing_peers, ..
    } = response;
    let is_down = |check: &NodeCheckResponse| check.row.critical && check.row.found == Some(Health::Down);
    items.iter().any(is_down) || (items.is_empty() && !missing_peers.is_empty())
}

const COLUMNS: [Column<NodeCheckResponse>; 9] = [
    ("PEER", |check| check.peer.to_string()),
    ("CHECK", |check| check.row.check.to_string()),
    ("ADDRESS", |check| or_dash(check.row.address.as_ref())),
    ("STATUS", |check| or_dash(check.row.found.map(Open::from))),
    (">DNS", |check| format_number(check.row.resolve_ms, " ms")),
    (">CONNECT", |check| format_number(check.row.connect_ms, " ms")),
    (">TLS", |check| format_number(check.row.tls_ms, " ms")),
    (">RESPONSE", |check| format_number(check.row.answer_ms, " ms")),
    ("RESULT", |check| check.row.result.to_string()),
];

fn results_text(body: &CheckNodesResponse, color: bool) -> String {
    let mut text = format_list(&COLUMNS, &body.items, "No health check was run", color);
    if body.left_out > 0 {
        let skipped = format_count(body.left_out as u64, "check was", "checks were");
        text += &format!("\n{skipped} skipped: there were too many, or no time was left\n");
    }
    text + &missing_peers_text(&body.missing_peers)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::api::tests::complete;

    #[test]
    fn results_show_the_time_of_each_phase_and_the_missing_peers() {
        let row = json!({
            "peer": "ams-1", "check": "http", "address": "10.0.0.1:80", "found": "up", "critical": true, "result": "ok \
                200 in 1.8 ms",
            "resolve_ms": null, "connect_ms": 0.42, "tls_ms": null, "answer_ms": 1.38
        });
        let text = results_text(
            &complete(&json!({ "items": [row], "left_out": 2, "missing_peers": ["fra-1"] })),
            false,
        );
        let cells: Vec<Vec<&str>> = text.lines().map(|line| line.split_whitespace().collect()).collect();
        assert_eq!(
            cells[1].join(" "),
            "ams-1 http 10.0.0.1:80 up - 0.4 ms - 1.4 ms ok 200 in 1.8 ms"
        );
        assert!(
            text.contains("2 checks were skipped") && text.ends_with("Incomplete: no data from fra-1\n"),
            "{text}"
        );
    }

    #[test]
    fn the_command_fails_if_the_node_is_down_or_no_peer_responds() {
        let check = |critical: bool, found: &str| json!({ "check": "http", "critical": critical, "found": found });
        for (checks, missing_peers, expected) in [
            (json!([check(true, "up"), check(false, "down")]), json!([]), false),
            (json!([check(true, "up"), check(true, "down")]), json!([]), true),
            (json!([check(true, "up")]), json!(["fra-1"]), false),
            (json!([]), json!(["fra-1"]), true),
            // The node has no health check.
            (json!([]), json!([]), false),
        ] {
            let body = json!({ "items": checks, "missing_peers": missing_peers });
            assert_eq!(has_failed(&complete(&body)), expected, "{body}");
        }
    }

    #[test]
    fn one_skipped_check_is_singular() {
        let text = results_text(
            &complete(&json!({ "items": [], "left_out": 1, "missing_peers": [] })),
            false,
        );
        assert!(
            text.ends_with("\n1 check was skipped: there were too many, or no time was left\n"),
            "{text}"
        );
    }
}
