//! `evenkeel explain`: how a request would be routed, or a DNS query answered, and why.

use clap::{ArgGroup, Args};

use super::Explain;
use super::response::{CandidateResponse, ExplainResponse, describe_issues};
use super::text::{describe_explanation, is_rejected_by_limit};
use crate::api::client::{CliError, Column, RequestArgs, format_number, format_table, or_dash};
use crate::api::dns::ExplainDns;
use crate::api::dns::command::explain_dns;
use crate::api::nodes::pace::PaceResponse;

/// The request, connection or DNS query to explain
#[derive(Clone, Debug, Args)]
#[command(after_help = EXPLAIN_HELP)]
#[command(
    group = ArgGroup::new("subject").args(["url", "listener", "server_name", "dns"]).required(true).multiple(true)
)]
pub(crate) struct ExplainArgs {
    #[command(flatten)]
    request: RequestArgs,
    #[command(flatten)]
    operation: Explain,
    /// Name in a DNS query, instead of a URL
    #[arg(long, value_name = "NAME", conflicts_with_all = ["url", "listener", "server_name", "proxy"])]
    dns: Option<String>,
    /// Record type of the DNS query, A or AAAA; default: A
    #[arg(long = "type", value_name = "TYPE", requires = "dns")]
    record_type: Option<String>,
}

const EXPLAIN_HELP: &str = "\
The peer decides with the same code as for real requests, but sends nothing to a node.
With strategies such as random or round robin, a real request may go to another node.

Examples:
  evenkeel explain http://shop.example/cart --from 203.0.113.7
  evenkeel explain http://shop.example/ --header 'Cookie: beta=1' --method POST
  evenkeel explain --listener mqtt --from 203.0.113.7
  evenkeel explain --server-name mail.example.com --from 203.0.113.7 --proxy 10.0.0.5
  evenkeel explain --dns www.example.com --from 203.0.113.7";

/// Runs `evenkeel explain`.
pub(crate) async fn explain(args: &ExplainArgs, color: bool) -> Result<(), CliError> {
    if let Some(name) = &args.dns {
        let operation = ExplainDns {
            name: name.clone(),
            from: args.operation.from.clone(),
            record_type: args.record_type.clone(),
        };
        return explain_dns(&args.request, &operation, color).await;
    }

    args.request
        .show(&args.operation, |explanation| explanation_text(&explanation, color))
        .await
}

const COLUMNS: [Column<CandidateResponse>; 10] = [
    ("NODE", |node| {
        format!("{}{}", node.id, if node.picked { " *" } else { "" })
    }),
    ("REGION", |node| node.region.to_string()),
    ("RANK", |node| node.rank.words()),
    (">SCORE", |node| format_number(node.health_score, "")),
    (">WEIGHT", |node| format_number(node.effective_weight, "")),
    (">LATENCY", |node| format_number(node.latency_ms, " ms")),
    ("~>SLOWNESS", |node| PaceResponse::format_slowness(node.pace)),
    ("~>WORKERS", |node| PaceResponse::format_limit(node.pace)),
    (">IN FLIGHT", |node| node.in_flight.to_string()),
    ("ISSUES", |node| or_dash(describe_issues(&node.excluded))),
];

fn explanation_text(explanation: &ExplainResponse, color: bool) -> String {
    let text = describe_explanation(explanation).join("\n") + "\n";
    match &explanation.candidates {
        nodes if nodes.is_empty() || is_rejected_by_limit(explanation) => text,
        nodes => format!("{text}\n{}", format_table(&COLUMNS, nodes, color)),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::api::tests::complete;
    use serde_json::Value;

    #[test]
    fn an_explanation_shows_limits_checks_mirrors_and_candidates() {
        let explanation = json!({
            "peer": "ams-1", "listener": "web", "client": "203.0.113.7", "client_region": "eu",
            "routes": [{"name": "api", "priority": 10, "check": {"pool": "auth", "path": "/ok"}, "mirror": "shadow"}],
            "ended_by": "api",
            "end": {"action": "forward", "pool": "web", "node": "web-1", "regions": ["eu", "us"], "fallback": "spare"},
            "limits": [
                {"limit": "rate", "route": "api", "per": "client_ip", "rate": "10/s", "burst": 20, "left": 7,
                 "wait_ms": 0.0, "refuses": null},
                {"limit": "connections", "route": "api", "per": "route", "max": 9, "in_flight": 2, "refuses": null},
            ],
            "candidates": [
                {"id": "web-1", "region": "eu", "rank": "usable", "picked": true, "health_score": 99.5,
                 "effective_weight": 1.0, "latency_ms": 1.25, "in_flight": 3, "excluded": []},
                {"id": "web-2", "region": "us", "rank": "last_resort", "picked": false, "health_score": 50.0,
                 "effective_weight": 1.0, "latency_ms": null, "in_flight": 0,
                 "excluded": [{"reason": "down", "by": ["ams-1", "fra-1"]}]},
            ],
        });
        let text = explanation_text(&complete(&explanation), false);
        for part in [
            "Limit of route api, per client_ip: 10/s with a burst of 20, 7 left\n",
            "Limit of route api, per route: at most 9 at the same time, 2 in flight\n",
            "Route api sends an authorization request to pool auth at /ok first (`explain` does not)\n",
            "Route api mirrors requests to pool shadow (`explain` does not)\n",
            "Peer ams-1, listener web, client 203.0.113.7 in region eu",
            "Route api forwards to pool web, trying regions eu, then us: node web-1 this time; on failure, fallback \
                to pool spare",
            "web-1 *",
            "last resort",
            "down (reported by ams-1, fra-1)",
        ] {
            assert!(text.contains(part), "{part} in\n{text}");
        }
    }

    #[test]
    fn the_last_line_says_that_a_limit_rejects_the_request() {
        let explanation = |end: Value| {
            json!({
                "peer": "ams-1", "listener": "web", "client": "203.0.113.7", "client_region": "eu",
                "routes": [{"name": "api", "priority": 10, "check": {"pool": "auth", "path": "/ok"}}],
                "ended_by": "api",
                "end": end,
                "limits": [{"limit": "rate", "route": "api", "per": "client_ip", "rate": "10/s", "burst": 20, "left": 0,
                    "wait_ms": 5.0, "refuses": 429}],
                "candidates": [{"id": "web-2", "region": "eu", "rank": "usable", "picked": true, "excluded": []}],
            })
        };
        let expected = "\
Peer ams-1, listener web, client 203.0.113.7 in region eu
Matching routes: api
Limit of route api, per client_ip: 10/s with a burst of 20, 0 left; limit reached: HTTP status 429
Route api rejects the request with 429
";
        let of_request = explanation(json!({ "action": "refuse", "status": 429, "node": null }));
        assert_eq!(explanation_text(&complete(&of_request), false), expected);
        let of_connection = explanation_text(
            &complete(&explanation(json!({ "action": "reset", "node": null }))),
            false,
        );
        assert!(
            of_connection.ends_with("\nRoute api resets the connection\n"),
            "{of_connection}"
        );
    }

    #[test]
    fn the_output_ends_with_a_newline() {
        let mut explanation = json!({
            "peer": "ams-1", "listener": "web", "client": "203.0.113.7", "client_region": "eu", "routes": [],
            "ended_by": null, "end": {"action": "answer", "status": 404}, "limits": [], "candidates": [],
        });
        let text = explanation_text(&complete(&explanation), false);
        assert!(text.ends_with("\nThe listener responds with 404 itself\n"), "{text}");
        explanation["candidates"] = json!([{"id": "web-1", "excluded": []}]);
        let text = explanation_text(&complete(&explanation), false);
        assert!(text.contains(" itself\n\nNODE ") && text.ends_with("-\n"), "{text}");
    }

    #[test]
    fn scores_and_weights_have_one_decimal() {
        let node = json!({
            "id": "web-1", "region": "eu", "rank": "usable", "health_score": 96.8731,
            "effective_weight": 0.9974391049752527, "latency_ms": 1.25, "in_flight": 3, "excluded": [],
        });
        let text = format_table(&COLUMNS, [&complete(&node)], false);
        let cells: Vec<&str> = text.lines().nth(1).unwrap().split_whitespace().collect();
        assert_eq!(
            cells,
            ["web-1", "eu", "usable", "96.9", "1.0", "1.2", "ms", "-", "-", "3", "-"]
        );
    }
}
