//! `evenkeel alerts`: active alerts, test messages to receivers, and silences.

use clap::{ArgGroup, Args, Subcommand};

use super::silences::{BeginSilence, EndSilence, ListSilences, NewSilenceResponse, SilenceResponse};
use super::{AlertResponse, ListAlerts, ReceiverTestResponse, TestReceiver};
use crate::api::client::{CliError, Column, OperationArgs, PoolArgs, RequestArgs, format_response, with_warnings};
use crate::api::operation::{ListResponse, NameText};
use crate::api::problems::{ListProblems, ProblemResponse, format_problem};

#[derive(Clone, Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "\
Examples:
  # List active alerts, and problems without one
  evenkeel alerts

  # Send a test message to the receiver chat
  evenkeel alerts test chat

  # Silence the alerts of pool web during maintenance
  evenkeel alerts silence --pool web --for 2h --reason 'new disks'

  # End this silence early
  evenkeel alerts unsilence s42"
)]
pub(crate) struct AlertsArgs {
    #[command(flatten)]
    list: PoolArgs,
    #[command(subcommand)]
    command: Option<AlertsCommand>,
}

#[derive(Clone, Debug, Subcommand)]
enum AlertsCommand {
    /// Send a test message to a webhook or a command, and show its response
    Test(OperationArgs<TestReceiver>),
    /// Stop notifications of some alerts for a limited time; the alerts are still shown
    #[command(group = ArgGroup::new("of").args(["pool", "region", "condition", "all"]).required(true).multiple(true))]
    Silence(OperationArgs<BeginSilence>),
    /// List the silences
    Silences(RequestArgs),
    /// End a silence; receivers are then notified of alerts that are still active
    Unsilence(OperationArgs<EndSilence>),
}

/// Runs `evenkeel alerts` and its subcommands.
pub(crate) async fn alerts(args: &AlertsArgs, color: bool) -> Result<(), CliError> {
    match &args.command {
        None => list_active(&args.list, color).await,
        Some(AlertsCommand::Test(args)) => test_receiver(args).await,
        Some(AlertsCommand::Silence(args)) => args.show(silence_text).await,
        Some(AlertsCommand::Silences(request)) => {
            request.show(&ListSilences {}, |list| silences_text(&list, color)).await
        }
        Some(AlertsCommand::Unsilence(args)) => {
            args.show(|request, _| format!("Silence {} has ended.\n", request.silence))
                .await
        }
    }
}

async fn list_active(PoolArgs { request, pool }: &PoolArgs, color: bool) -> Result<(), CliError> {
    let alerts = request
        .api
        .call(&ListAlerts {
            pool: pool.clone().map(NameText),
            region: None,
        })
        .await?;
    let problems = ListProblems {
        pool: pool.clone().map(NameText),
        region: None,
    };
    let problems = if request.json {
        Vec::new()
    } else {
        request.api.list_or_nothing(&problems).await
    };
    request.print_reply(&alerts, |list| {
        alerts_text(&list, color) + &problems_without_alert_text(&problems)
    })
}

fn silence_text(request: &BeginSilence, NewSilenceResponse { silence, written }: NewSilenceResponse) -> String {
    let effect = format!("no notifications for matching alerts for {}", request.duration);
    let end = format!("To end it, run `evenkeel alerts unsilence {silence}`.");
    with_warnings(&written, &format!("Silence {silence} is active: {effect}. {end}"))
}

/// Runs `evenkeel alerts test`: sends a test message to a webhook or a command. The exit code is 1 if it rejects the
/// message.
async fn test_receiver(OperationArgs { operation, request }: &OperationArgs<TestReceiver>) -> Result<(), CliError> {
    let reply = request.api.call(operation).await?;
    let ReceiverTestResponse {
        receiver,
        peer,
        delivered,
        answer,
        hint,
        ..
    } = reply.read()?;
    if !delivered && !request.json {
        let message = format!("Peer {peer} could not deliver the test message to {receiver}: {answer}");
        return Err(CliError::new(message, hint.unwrap_or_default()));
    }
    request.print(
        &reply.json,
        &format!("Peer {peer} sent a test message to {receiver}: {answer}\n"),
    )?;
    if delivered { Ok(()) } else { Err(CliError::Reported(1)) }
}

const ALERT_COLUMNS: [Column<AlertResponse>; 5] = [
    ("SINCE", |alert| alert.since.clone()),
    ("RAISED", |alert| alert.raised_at.to_string()),
    ("LEVEL", |alert| alert.alert.level.name().to_owned()),
    ("ALERT", |alert| alert.alert.subject.condition.name().to_owned()),
    ("MESSAGE", |alert| match &alert.silence {
        None => alert.alert.summary.clone(),
        Some(silence) => format!("{} (silenced until {})", alert.alert.summary, silence.until),
    }),
];

fn alerts_text(list: &ListResponse<AlertResponse>, color: bool) -> String {
    format_response(&ALERT_COLUMNS, list, "No active alerts", color)
}

fn problems_without_alert_text(problems: &[ProblemResponse]) -> String {
    let others = problems.iter().filter(|problem| problem.alert.is_none());
    match others.map(format_problem).collect::<String>() {
        lines if lines.is_empty() => lines,
        lines => format!("\nProblems without an alert:\n{lines}"),
    }
}

const SILENCE_COLUMNS: [Column<SilenceResponse>; 7] = [
    ("SILENCE", |silence| silence.id.to_string()),
    ("POOL", |silence| value_or_any(silence.pool.as_ref())),
    ("REGION", |silence| value_or_any(silence.region.as_ref())),
    ("CONDITION", |silence| value_or_any(silence.condition.as_ref())),
    ("UNTIL", |silence| silence.until.to_string()),
    ("BY", |silence| silence.by.to_string()),
    ("REASON", |silence| silence.reason.to_string()),
];

/// Formats a filter of a silence, which matches every alert if it is not set.
fn value_or_any(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "any".to_owned(), |value| value.to_string())
}

fn silences_text(list: &ListResponse<SilenceResponse>, color: bool) -> String {
    format_response(&SILENCE_COLUMNS, list, "No active silences", color)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::tests::complete;
    use serde_json::json;

    #[test]
    fn alerts_are_listed_and_an_empty_list_says_so() {
        let alert = json!({
            "raised_at": "2026-11-21T03:00:00Z", "level": "critical", "condition": "pool_down",
            "summary": "pool web: all nodes are down",
        });
        let shown = alerts_text(&complete(&json!({ "items": [alert], "missing_peers": [] })), false);
        assert!(
            shown.contains("critical  pool_down  pool web: all nodes are down"),
            "{shown}"
        );
        assert!(
            alerts_text(&complete(&json!({ "items": [], "missing_peers": [] })), false)
                .starts_with("No active alerts\n")
        );
    }

    #[test]
    fn silenced_alerts_are_marked_and_silences_show_their_filters() {
        let silence = json!({
            "id": "s4", "pool": "web", "region": null, "condition": null, "until": "2026-11-21T05:00:00Z", "by": "ada",
            "reason": "disks",
        });
        let alert = json!({
            "raised_at": "2026-11-21T03:00:00Z", "level": "critical", "condition": "pool_down", "summary": "down",
            "silence": silence,
        });
        let shown = alerts_text(&complete(&json!({ "items": [alert], "missing_peers": [] })), false);
        assert!(shown.contains("down (silenced until 2026-11-21T05:00:00Z)"), "{shown}");
        let shown = silences_text(&complete(&json!({ "items": [silence], "missing_peers": [] })), false);
        let cells: Vec<&str> = shown.lines().last().unwrap().split_whitespace().collect();
        assert_eq!(
            cells,
            ["s4", "web", "any", "any", "2026-11-21T05:00:00Z", "ada", "disks"]
        );
    }
}
