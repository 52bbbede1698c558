//! `evenkeel history`: past events, metrics of nodes and speed tests.

use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::Value;

use super::filter::{FilterArgs, PeriodArgs, build_query, given_filters, print_matches};
use crate::api::client::RequestArgs;
use crate::api::client::error::CliError;
use crate::api::client::format::{as_rows, format_duration, format_number, format_value, missing_peers_text};
use crate::api::client::table::{Column, format_table};
use crate::api::client::transport::{block_on, get_all_pages};
use crate::api::events::command::{EventsArgs, events};
use crate::api::speed_tests::command::results_text;

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Times are RFC 3339 (2026-11-21T03:00:00Z), milliseconds since 1970, or relative to now (-2h).

Examples:
  # List the events of an incident
  evenkeel history events --since 2026-11-21T02:45:00Z --until 2026-11-21T03:30:00Z

  # Show one line per node for the last 8 hours
  evenkeel history samples --since -8h

  # Show how the metrics of one node changed in this time
  evenkeel history samples --node web-1 --since -8h")]
pub(crate) struct HistoryArgs {
    #[command(subcommand)]
    command: HistoryCommand,
}

#[derive(Clone, Debug, Subcommand)]
enum HistoryCommand {
    /// List events from all peers, in order of time
    Events(EventsArgs),
    /// Show requests, errors, latency and other metrics of nodes over time
    Samples(SamplesArgs),
    /// List results of speed tests
    SpeedTests(PastSpeedTestsArgs),
}

#[derive(Clone, Debug, Args)]
struct PastSpeedTestsArgs {
    #[command(flatten)]
    period: PeriodArgs,
    #[command(flatten)]
    filter: FilterArgs,
    #[command(flatten)]
    request: RequestArgs,
}

#[derive(Clone, Debug, Args)]
#[command(mut_arg("since", |since| since.help("Start time, such as -2h or 2026-11-21T03:00:00Z; default: -1h")))]
struct SamplesArgs {
    #[command(flatten)]
    period: PeriodArgs,
    #[command(flatten)]
    filter: FilterArgs,
    /// Interval of the values: `measured` (as recorded), `5m`, `1h`, or `all` (one line per node for the whole period).
    /// Default: `all`; with --node or --json, it depends on the period
    #[arg(long)]
    resolution: Option<String>,
    /// Only measurements of this peer; default: all peers combined
    #[arg(long)]
    peer: Option<String>,
    #[command(flatten)]
    request: RequestArgs,
}

/// Runs `evenkeel history` and its subcommands.
pub(crate) fn history(args: &HistoryArgs, color: bool) -> Result<(), CliError> {
    match &args.command {
        HistoryCommand::Events(args) => events(args, color),
        HistoryCommand::Samples(args) => samples(args, color),
        HistoryCommand::SpeedTests(PastSpeedTestsArgs { period, filter, request }) => {
            let filters = given_filters(period, filter, []);
            let query = build_query(&filters);
            let body = block_on(get_all_pages(&request.api, "/api/v1/history/speed-tests", &query))?;
            print_matches(request, &body, ("speed tests", "24 hours"), &filters, || results_text(&body, color))
        }
    }
}

fn samples(args: &SamplesArgs, color: bool) -> Result<(), CliError> {
    let SamplesArgs { period, filter, resolution, peer, request } = args;
    // For a table, one row for each node is enough. Programs can get every interval.
    let one_each = (filter.node.is_none() && !request.json).then_some("all");
    let resolution = resolution.as_deref().or(one_each).map(|resolution| ("resolution", resolution));
    let filters = given_filters(period, filter, [("peer", peer)]);
    let query = build_query(&filters) + &build_query(resolution.as_slice());
    let body = block_on(get_all_pages(&request.api, "/api/v1/history/samples", &query))?;
    print_matches(request, &body, ("samples", "hour"), &filters, || samples_text(&body, color))
}

const SAMPLE_COLUMNS: [Column<Value>; 12] = [
    ("TIME", |sample| format_value(&sample["at"])),
    ("INTERVAL", |sample| format_duration(Duration::from_secs(sample["interval_s"].as_u64().unwrap_or(0)))),
    ("NODE", |sample| format_value(&sample["node"])),
    ("REGION", |sample| format_value(&sample["region"])),
    (">REQUESTS", |sample| format_value(&sample["requests"])),
    (">ERRORS", |sample| format_value(&sample["errors"])),
    (">CONN MEAN", |sample| format_value(&sample["connections_mean"])),
    (">CONN MAX", |sample| format_value(&sample["connections_max"])),
    (">LATENCY", |sample| format_number(&sample["latency_ms"], " ms")),
    (">RESPONSE", |sample| format_number(&sample["response_ms"], " ms")),
    (">SCORE", |sample| format_value(&sample["health_score"])),
    (">UP %", |sample| format_value(&sample["up_percent"])),
];

fn samples_text(body: &Value, color: bool) -> String {
    format_table(&SAMPLE_COLUMNS, as_rows(&body["items"]), color) + &missing_peers_text(body)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn samples_show_a_dash_for_missing_values_and_the_missing_peers() {
        let sample = json!({ "at": "2026-11-21T03:00:00.000Z", "interval_s": 300, "node": "web-1", "region": "eu",
            "requests": 7, "errors": 0, "latency_ms": null });
        let text = samples_text(&json!({ "items": [sample], "missing_peers": ["waw-1"] }), false);
        assert!(text.contains("web-1") && text.contains("5 min") && text.contains(" -"), "{text}");
        assert!(text.ends_with("Incomplete: no response from waw-1\n"), "{text}");
    }
}
