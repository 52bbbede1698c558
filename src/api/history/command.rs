//! `evenkeel history`: past events, metrics of nodes and speed tests.

use std::time::Duration;

use clap::Subcommand;

use super::{ListSamples, SampleResponse};

use crate::api::client::{CliError, Column, OperationArgs, format_duration, format_number, or_dash};
use crate::api::events::command::{EventsArgs, events, show_matches};
use crate::api::speed_tests::ListPastSpeedTests;
use crate::api::speed_tests::command::RESULT_COLUMNS;

#[derive(Clone, Debug, Subcommand)]
#[command(after_help = "\
Times are RFC 3339 (2026-11-21T03:00:00Z), milliseconds since 1970, or relative to now (-2h).

Examples:
  # List the events of an incident
  evenkeel history events --since 2026-11-21T02:45:00Z --until 2026-11-21T03:30:00Z

  # Show one line per node for the last 8 hours
  evenkeel history samples --since -8h

  # Show how the metrics of one node changed in this time
  evenkeel history samples --node web-1 --since -8h")]
pub(crate) enum HistoryCommand {
    /// List events from all peers, in order of time
    Events(EventsArgs),
    /// Show requests, errors, latency and other metrics of nodes over time
    #[command(mut_arg("since", |since| since.help("Start time, such as -2h or 2026-11-21T03:00:00Z; default: -1h")))]
    Samples(OperationArgs<ListSamples>),
    /// List results of speed tests
    SpeedTests(OperationArgs<ListPastSpeedTests>),
}

/// Runs `evenkeel history` and its subcommands.
pub(crate) async fn history(command: &HistoryCommand, color: bool) -> Result<(), CliError> {
    match command {
        HistoryCommand::Events(args) => events(args, color).await,
        HistoryCommand::Samples(args) => samples(args, color).await,
        HistoryCommand::SpeedTests(OperationArgs { operation, request }) => {
            let no_match = operation.scope.no_match_text("speed tests", "24 hours", None);
            show_matches(request, operation, &RESULT_COLUMNS, &no_match, color).await
        }
    }
}

async fn samples(args: &OperationArgs<ListSamples>, color: bool) -> Result<(), CliError> {
    let OperationArgs { mut operation, request } = args.clone();
    // For a table, one row for each node is enough. Programs can get every interval.
    if operation.scope.node.is_none() && !request.json {
        operation.resolution.get_or_insert_with(|| "all".to_owned());
    }
    let no_match =
        operation
            .scope
            .no_match_text("samples", "hour", operation.peer.as_deref().map(|peer| ("peer", peer)));
    show_matches(&request, &operation, &SAMPLE_COLUMNS, &no_match, color).await
}

const SAMPLE_COLUMNS: [Column<SampleResponse>; 12] = [
    ("TIME", |row| row.at.to_string()),
    ("INTERVAL", |row| {
        format_duration(Duration::from_secs(row.sample.interval_s.into()))
    }),
    ("NODE", |row| row.sample.node.to_string()),
    ("REGION", |row| row.sample.region.to_string()),
    (">REQUESTS", |row| row.sample.requests.to_string()),
    (">ERRORS", |row| row.sample.errors.to_string()),
    (">CONN MEAN", |row| format_number(row.sample.connections_mean, "")),
    (">CONN MAX", |row| or_dash(row.sample.connections_max.as_ref())),
    (">LATENCY", |row| format_number(row.sample.latency_ms, " ms")),
    (">RESPONSE", |row| format_number(row.sample.response_ms, " ms")),
    (">SCORE", |row| format_number(row.sample.health_score, "")),
    (">UP %", |row| format_number(row.sample.up_percent, "")),
];

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::api::client::table::format_response;
    use crate::api::tests::complete;

    #[test]
    fn samples_show_a_dash_for_missing_values_and_the_missing_peers() {
        let sample = json!({ "at": "2026-11-21T03:00:00.000Z", "interval_s": 300, "node": "web-1", "region": "eu",
            "requests": 7, "errors": 0, "latency_ms": null });
        let text = format_response(
            &SAMPLE_COLUMNS,
            &complete(&json!({ "items": [sample], "missing_peers": ["waw-1"] })),
            "",
            false,
        );
        assert!(
            text.contains("web-1") && text.contains("5 min") && text.contains(" -"),
            "{text}"
        );
        assert!(text.ends_with("Incomplete: no data from waw-1\n"), "{text}");
    }
}
