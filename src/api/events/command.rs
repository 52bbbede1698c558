//! `evenkeel events`: past events, or new ones as they happen.

use std::time::Duration;

use clap::Args;
use serde::de::DeserializeOwned;
use tokio::time::sleep;

use super::response::EventResponse;
use super::{FollowEvents, LAST_EVENT_ID, ListEvents, STREAM};
use crate::api::client::transport::ApiRequest;
use crate::api::client::{ApiCallError, CliError, Column, OperationArgs, Reply, RequestArgs};
use crate::api::client::{Callable, format_table, missing_peers_text, report_progress};
use crate::api::operation::ListResponse;
use crate::api::operation::{ErrorResponse, Operation, SERVER_ERROR_CODES, join_values};

#[derive(Clone, Debug, Args)]
pub(crate) struct EventsArgs {
    /// Print new events as they happen, until Ctrl-C
    #[arg(long, conflicts_with_all = ["since", "until"])]
    follow: bool,
    #[command(flatten)]
    list: OperationArgs<ListEvents>,
}

const COLUMNS: [Column<EventResponse>; 4] = [
    ("TIME", |event| event.at.to_string()),
    ("KIND", |event| event.happened.kind.clone()),
    ("~REPORTED BY", |event| join_values(&event.told_by)),
    ("MESSAGE", |event| event.summary.to_string()),
];

/// Runs `evenkeel events` and `evenkeel history events`.
pub(crate) async fn events(args: &EventsArgs, color: bool) -> Result<(), CliError> {
    let OperationArgs { operation, request } = &args.list;
    if args.follow {
        let events = operation.clone();
        return print_new_events(request, FollowEvents { events }).await;
    }

    let no_match = operation.scope.no_match_text(
        "events",
        "24 hours",
        operation.kind.as_deref().map(|kind| ("kind", kind)),
    );
    show_matches(request, operation, &COLUMNS, &no_match, color).await
}

/// Prints events as they arrive, one per line. If the connection is lost, the next one resumes after the last event.
async fn print_new_events(request: &RequestArgs, operation: FollowEvents) -> Result<(), CliError> {
    /// Pause before a lost connection is opened again.
    const PAUSE: Duration = Duration::from_secs(1);

    let mut last_id = String::new();
    loop {
        let stream = stream_request(&operation, &last_id);

        // An event has an `id` line and a `data` line. Its id stays pending until the whole event has arrived.
        let mut pending_id = last_id.clone();
        let on_line = |line: &str| {
            match line.split_once(": ") {
                Some(("id", id)) => id.clone_into(&mut pending_id),
                Some(("data", data)) => print_event(request, data)?,
                // An empty line ends an event, which then counts as received.
                _ if line.is_empty() => last_id.clone_from(&pending_id),
                _ => {}
            }
            Ok(())
        };

        // An error of `on_line` ends the command here. `stream_result` tells how the connection ended.
        let stream_result = request.api.follow(&stream, on_line).await?;
        if let Err(error) = stream_result {
            let can_resume = !last_id.is_empty() && is_temporary(&error);
            if !can_resume {
                return Err(error.into_cli_error(&request.api, FollowEvents::ROUTE.path));
            }
        }
        sleep(PAUSE).await;
    }
}

/// Returns the request for the events after `last_id`, or only for new events if `last_id` is empty.
fn stream_request(operation: &FollowEvents, last_id: &str) -> ApiRequest {
    let mut stream = ApiRequest::of(operation);
    stream.headers.push(("accept", STREAM.to_owned()));
    if !last_id.is_empty() {
        stream.headers.push((LAST_EVENT_ID, last_id.to_owned()));
    }
    stream
}

fn print_event(request: &RequestArgs, data: &str) -> Result<(), CliError> {
    // A line is incomplete if the connection breaks.
    let Ok(json) = serde_json::from_str(data) else {
        return Ok(());
    };
    let to_text = |event: EventResponse| format!("{}  {}  {}\n", event.at, event.happened.kind, event.summary);
    request.print_reply(&Reply::new(json), to_text)
}

/// Returns true if the same request may succeed later, for example because the peer has too many event streams or
/// logins at the moment.
fn is_temporary(error: &ApiCallError) -> bool {
    let Some(ErrorResponse { code, .. }) = error.response() else {
        return matches!(error, ApiCallError::NoResponse(_));
    };
    code == "too_many_attempts" || SERVER_ERROR_CODES.iter().any(|(name, _)| *name == code)
}

/// Prints a list from the history. If it is empty, the text `no_match` on standard error replaces the table.
pub(crate) async fn show_matches<T: DeserializeOwned>(
    request: &RequestArgs,
    operation: &impl Callable<Response = ListResponse<T>>,
    columns: &[Column<T>],
    no_match: &str,
    color: bool,
) -> Result<(), CliError> {
    let text = |list: ListResponse<T>| {
        let missing = missing_peers_text(&list.missing_peers);
        if !list.items.is_empty() {
            return format_table(columns, &list.items, color) + &missing;
        }
        report_progress(no_match);
        missing.trim_start().to_owned()
    };
    request.show(operation, text).await
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_busy_peer_does_not_end_the_stream() {
        let rejected = |body| ApiCallError::Rejected(http::StatusCode::SERVICE_UNAVAILABLE, body);
        for (code, expected) in [
            ("too_many_streams", true),
            ("busy", true),
            ("too_many_attempts", true),
            ("unknown_caller", false),
            ("bad_query", false),
        ] {
            assert_eq!(
                is_temporary(&rejected(
                    json!({ "error": { "code": code, "message": "", "hint": "" } })
                )),
                expected,
                "{code}"
            );
        }
        assert!(!is_temporary(&rejected(json!({ "message": "another program" }))));
    }
}
