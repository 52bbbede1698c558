//! `evenkeel alerts`: active alerts, test messages to receivers, and silences.

use clap::{ArgGroup, Args, Subcommand};
use hyper::Method;
use serde_json::{Value, json};

use crate::api::client::call::{send_write, user_header, with_warnings};
use crate::api::client::error::{CliError, print_result};
use crate::api::client::format::{as_rows, format_value, missing_peers_text};
use crate::api::client::table::{Column, format_list};
use crate::api::client::transport::{RequestContent, block_on, get_all_pages, percent_encode, send};
use crate::api::client::{PoolArgs, RequestArgs};
use crate::api::health::command::format_problem;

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
    Test(TestReceiverArgs),
    /// Stop notifications of some alerts for a limited time; the alerts are still shown
    Silence(SilenceArgs),
    /// List the silences
    Silences(RequestArgs),
    /// End a silence; receivers are then notified of alerts that are still active
    Unsilence(UnsilenceArgs),
}

#[derive(Clone, Debug, Args)]
struct TestReceiverArgs {
    /// Name of a [[webhook]] or [[command]] in the settings of any running peer
    #[arg(value_name = "RECEIVER")]
    receiver: String,
    #[command(flatten)]
    request: RequestArgs,
}

#[derive(Clone, Debug, Args)]
#[command(group = ArgGroup::new("which").args(["pool", "region", "condition", "all"]).required(true).multiple(true))]
struct SilenceArgs {
    /// Alerts of this pool
    #[arg(long, value_name = "POOL")]
    pool: Option<String>,
    /// Alerts of this region
    #[arg(long, value_name = "REGION")]
    region: Option<String>,
    /// Alerts of this condition, such as node_down
    #[arg(long, value_name = "CONDITION")]
    condition: Option<String>,
    /// Every alert
    #[arg(long, conflicts_with_all = ["pool", "region", "condition"])]
    all: bool,
    /// Duration, such as 2h; at most 30d
    #[arg(long = "for", value_name = "TIME")]
    duration: String,
    /// Reason, shown in the list of silences
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    #[command(flatten)]
    request: RequestArgs,
}

#[derive(Clone, Debug, Args)]
struct UnsilenceArgs {
    /// Id of the silence, from `evenkeel alerts silences`
    #[arg(value_name = "SILENCE")]
    id: String,
    #[command(flatten)]
    request: RequestArgs,
}

const SILENCES: &str = "/api/v1/alerts/silences";

/// Runs `evenkeel alerts` and its subcommands.
pub(crate) fn alerts(args: &AlertsArgs, color: bool) -> Result<(), CliError> {
    match &args.command {
        None => list_active(&args.list, color),
        Some(AlertsCommand::Test(args)) => test_receiver(args),
        Some(AlertsCommand::Silence(args)) => silence(args),
        Some(AlertsCommand::Silences(request)) => {
            let body = block_on(get_all_pages(&request.api, SILENCES, ""))?;
            print_result(request, &body, || silences_text(&body, color))
        }
        Some(AlertsCommand::Unsilence(UnsilenceArgs { id, request })) => {
            let path = format!("{SILENCES}/{}", percent_encode(id));
            let written = block_on(send_write(&request.api, Method::DELETE, &path, RequestContent::default()))?;
            print_result(request, &written, || format!("Silence {id} has ended.\n"))
        }
    }
}

fn list_active(args: &PoolArgs, color: bool) -> Result<(), CliError> {
    let query = args.pool.as_ref().map(|pool| format!("pool={}&", percent_encode(pool))).unwrap_or_default();
    let body = block_on(get_all_pages(&args.request.api, "/api/v1/alerts", &query))?;
    // Peers of earlier releases do not have this list.
    let problems = (!args.request.json).then(|| block_on(get_all_pages(&args.request.api, "/api/v1/problems", &query)));
    let problems = problems.and_then(Result::ok).unwrap_or_default();
    print_result(&args.request, &body, || alerts_text(&body, color) + &problems_without_alert_text(&problems))
}

/// Runs `evenkeel alerts test`: sends a test message to a webhook or a command. The exit code is 1 if it rejects the
/// message.
fn test_receiver(TestReceiverArgs { receiver, request }: &TestReceiverArgs) -> Result<(), CliError> {
    let path = format!("/api/v1/alerts/receivers/{}/test", percent_encode(receiver));
    let mut sent = RequestContent::default();
    sent.fields.extend(user_header());
    let body = block_on(send(&request.api, Method::POST, &path, &sent))?.into_body()?;
    let (response, peer) = (format_value(&body["answer"]), format_value(&body["peer"]));
    if body["delivered"] == true {
        return print_result(request, &body, || format!("Peer {peer} sent a test message to {receiver}: {response}\n"));
    }
    if request.json {
        print_result(request, &body, String::new)?;
        return Err(CliError::Reported(1));
    }
    Err(CliError::new(
        format_args!("Peer {peer} could not deliver the test message to {receiver}: {response}"),
        format_value(&body["hint"]),
    ))
}

fn silence(args: &SilenceArgs) -> Result<(), CliError> {
    let body = json!({
        "pool": args.pool,
        "region": args.region,
        "condition": args.condition,
        "all": args.all,
        "duration": args.duration,
        "reason": args.reason,
    });
    let written = block_on(send_write(&args.request.api, Method::POST, SILENCES, RequestContent::from_json(&body)))?;
    print_result(&args.request, &written, || {
        let id = format_value(&written["silence"]);
        let line = format!(
            "Silence {id} is active: no notifications for matching alerts for {}. To end it, run `evenkeel alerts \
                unsilence {id}`.",
            args.duration
        );
        with_warnings(&written, &line)
    })
}

const ALERT_COLUMNS: [Column<Value>; 5] = [
    // Peers of earlier releases know only the time at which an alert was raised.
    ("SINCE", |alert| format_value(alert.get("since").unwrap_or(&alert["raised_at"]))),
    ("RAISED", |alert| format_value(&alert["raised_at"])),
    ("LEVEL", |alert| format_value(&alert["level"])),
    ("ALERT", |alert| format_value(&alert["condition"])),
    ("MESSAGE", |alert| match &alert["silence"] {
        Value::Null => format_value(&alert["summary"]),
        silence => {
            format!("{} (silenced until {})", format_value(&alert["summary"]), format_value(&silence["until"]))
        }
    }),
];

fn alerts_text(body: &Value, color: bool) -> String {
    format_list(&ALERT_COLUMNS, as_rows(&body["items"]), "No active alerts", color) + &missing_peers_text(body)
}

fn problems_without_alert_text(problems: &Value) -> String {
    let others = as_rows(&problems["items"]).iter().filter(|problem| problem["alert"].is_null());
    match others.map(format_problem).collect::<String>() {
        lines if lines.is_empty() => lines,
        lines => format!("\nProblems without an alert:\n{lines}"),
    }
}

const SILENCE_COLUMNS: [Column<Value>; 7] = [
    ("SILENCE", |silence| format_value(&silence["id"])),
    ("POOL", |silence| value_or_any(&silence["pool"])),
    ("REGION", |silence| value_or_any(&silence["region"])),
    ("CONDITION", |silence| value_or_any(&silence["condition"])),
    ("UNTIL", |silence| format_value(&silence["until"])),
    ("BY", |silence| format_value(&silence["by"])),
    ("REASON", |silence| format_value(&silence["reason"])),
];

/// Formats a filter of a silence, which matches every alert if it is not set.
fn value_or_any(value: &Value) -> String {
    if value.is_null() { "any".to_owned() } else { format_value(value) }
}

fn silences_text(body: &Value, color: bool) -> String {
    format_list(&SILENCE_COLUMNS, as_rows(&body["items"]), "No active silences", color) + &missing_peers_text(body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alerts_are_listed_and_an_empty_list_says_so() {
        let alert = json!({
            "raised_at": "2026-11-21T03:00:00Z", "level": "critical", "condition": "pool_down",
            "summary": "pool web: all nodes are down",
        });
        let shown = alerts_text(&json!({ "items": [alert], "missing_peers": [] }), false);
        assert!(shown.contains("critical  pool_down  pool web: all nodes are down"), "{shown}");
        assert!(alerts_text(&json!({ "items": [], "missing_peers": [] }), false).starts_with("No active alerts\n"));
    }

    #[test]
    fn silenced_alerts_are_marked_and_silences_show_their_filters() {
        let mut silence = json!({
            "id": "s4", "pool": "web", "region": null, "condition": null, "until": "2026-11-21T05:00:00Z", "by": "ada",
            "reason": "disks",
        });
        let alert = json!({
            "raised_at": "2026-11-21T03:00:00Z", "level": "critical", "condition": "pool_down", "summary": "down",
            "silence": silence,
        });
        let shown = alerts_text(&json!({ "items": [alert], "missing_peers": [] }), false);
        assert!(shown.contains("down (silenced until 2026-11-21T05:00:00Z)"), "{shown}");
        let shown = silences_text(&json!({ "items": [silence], "missing_peers": [] }), false);
        let cells: Vec<&str> = shown.lines().last().unwrap().split_whitespace().collect();
        assert_eq!(cells, ["s4", "web", "any", "any", "2026-11-21T05:00:00Z", "ada", "disks"]);
        silence["reason"] = Value::Null;
        let shown = silences_text(&json!({ "items": [silence], "missing_peers": [] }), false);
        assert!(shown.ends_with("ada  -\n"), "a missing reason is no filter: {shown}");
    }
}
