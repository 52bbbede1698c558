//! `evenkeel events`: past events, or new ones as they happen.

use std::io::{self, Write};
use std::time::Duration;

use clap::Args;
use serde_json::Value;
use tokio::time::sleep;

use crate::api::SERVER_ERROR_CODES;
use crate::api::client::RequestArgs;
use crate::api::client::error::CliError;
use crate::api::client::format::{as_rows, format_value, join_values, missing_peers_text};
use crate::api::client::table::{Column, format_table};
use crate::api::client::transport::{api_error, block_on, follow_events, get_all_pages};
use crate::api::history::filter::{FilterArgs, PeriodArgs, build_query, given_filters, print_matches};

#[derive(Clone, Debug, Args)]
pub(crate) struct EventsArgs {
    /// Print new events as they happen, until Ctrl-C
    #[arg(long, conflicts_with_all = ["since", "until"])]
    follow: bool,
    #[command(flatten)]
    period: PeriodArgs,
    /// Only this kind, such as verdict_changed or plan_ended. If the value is invalid, the error lists all kinds
    #[arg(long)]
    kind: Option<String>,
    #[command(flatten)]
    filter: FilterArgs,
    #[command(flatten)]
    request: RequestArgs,
}

const COLUMNS: [Column<Value>; 4] = [
    ("TIME", |event| format_value(&event["at"])),
    ("KIND", |event| format_value(&event["kind"])),
    ("~REPORTED BY", |event| join_values(&event["told_by"])),
    ("MESSAGE", |event| format_value(&event["summary"])),
];

/// Runs `evenkeel events` and `evenkeel history events`.
pub(crate) fn events(args: &EventsArgs, color: bool) -> Result<(), CliError> {
    let EventsArgs { follow, period, kind, filter, request } = args;
    let filters = given_filters(period, filter, [("kind", kind)]);
    let query = build_query(&filters);
    if *follow {
        return print_new_events(request, &query);
    }
    let body = block_on(get_all_pages(&request.api, "/api/v1/history/events", &query))?;
    print_matches(request, &body, ("events", "24 hours"), &filters, || {
        format_table(&COLUMNS, as_rows(&body["items"]), color) + &missing_peers_text(&body)
    })
}

/// Prints events as they arrive, one per line. If the connection is lost, the next one resumes after the last event.
fn print_new_events(request: &RequestArgs, query: &str) -> Result<(), CliError> {
    /// Pause before a lost connection is opened again.
    const PAUSE: Duration = Duration::from_secs(1);
    let print = |event: &Value| {
        let mut out = io::stdout().lock();
        if request.json {
            return writeln!(out, "{event}");
        }
        let [at, kind, summary] = ["at", "kind", "summary"].map(|key| format_value(&event[key]));
        writeln!(out, "{at}  {kind}  {summary}")
    };
    let (path, mut last) = (format!("/api/v1/events?{query}"), String::new());
    block_on(async {
        loop {
            match follow_events(&request.api, &path, &mut last, print).await {
                Ok(Some(refusal)) if last.is_empty() || !is_temporary(&refusal) => return Err(api_error(&refusal)),
                Err(failure @ CliError::Output(_)) => return Err(failure),
                // The first connection failed.
                Err(failure) if last.is_empty() => return Err(failure),
                Ok(_) | Err(_) => {}
            }
            sleep(PAUSE).await;
        }
    })
}

/// Returns true if the same request may succeed later, for example because the peer has too many event streams or
/// logins at the moment.
fn is_temporary(refusal: &Value) -> bool {
    let code = refusal["error"]["code"].as_str().unwrap_or_default();
    code == "too_many_attempts" || SERVER_ERROR_CODES.iter().any(|(name, _)| *name == code)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_busy_peer_does_not_end_the_stream() {
        for (code, expected) in [
            ("too_many_streams", true),
            ("busy", true),
            ("too_many_attempts", true),
            ("unknown_caller", false),
            ("bad_query", false),
        ] {
            assert_eq!(is_temporary(&json!({ "error": { "code": code } })), expected, "{code}");
        }
        assert!(!is_temporary(&json!({ "message": "another program" })));
    }
}
