//! `evenkeel failover`: the status of failover, and manual actions.

use clap::{Args, Subcommand};
use hyper::Method;
use serde_json::{Map, Value, json};

use crate::api::ScaleDirection;
use crate::api::client::RequestArgs;
use crate::api::client::call::{send_write, user_header};
use crate::api::client::error::{CliError, print_result};
use crate::api::client::format::{as_rows, format_value};
use crate::api::client::table::{Column, format_table};
use crate::api::client::transport::{ApiResponse, RequestContent, api_error, block_on, get, percent_encode, send};

#[derive(Clone, Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "\
A plan is one move, start or stop of a node. The leader creates it and carries it out in steps, with the driver \
of the pool. A server is a machine that can run nodes: a [[server]] in the catalog. Without a command, this shows \
active and recent plans, regions whose traffic is shifted, drills and blacklisted servers."
)]
pub(crate) struct FailoverArgs {
    #[command(flatten)]
    request: RequestArgs,
    #[command(subcommand)]
    command: Option<FailoverCommand>,
}

#[derive(Clone, Debug, Subcommand)]
enum FailoverCommand {
    /// Move a node to another server
    Move(MoveArgs),
    /// Shift traffic away from a region
    Trigger(TriggerArgs),
    /// Test failover: shift a small part of a region's traffic away for a short time
    Drill(DrillArgs),
    /// End a shift or drill, and return all traffic to the region immediately
    Restore(RestoreArgs),
    /// Exclude a server: no node is moved to it or started on it
    Blacklist(BlacklistArgs),
    /// Remove a server from the blacklist
    Allow(AllowArgs),
    /// Scale a pool in a region up or down by one node
    Scale(ScaleArgs),
    /// Close a plan (a move, start or stop of a node) whose peer no longer responds
    Resolve(ResolveArgs),
}

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
This creates a plan, and does not wait for its end. `evenkeel failover` shows its progress. The node is moved to \
another [[server]] of its region. If this fails, it is moved back.")]
struct MoveArgs {
    /// The node to move
    #[arg(value_name = "NODE")]
    node: String,
    /// Target server; default: the best one that responds
    #[arg(long, value_name = "SERVER")]
    to: Option<String>,
    /// Drain the node first; default: `failover.mode` of the pool
    #[arg(long)]
    graceful: bool,
    /// Move the node without draining it first; default: `failover.mode` of the pool
    #[arg(long, conflicts_with = "graceful")]
    immediate: bool,
    /// Ignore the limits `moves_per_hour` and `cooldown` of the pool
    #[arg(long)]
    ignore_limits: bool,
    #[command(flatten)]
    request: RequestArgs,
}

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Nodes of other regions get the requests. After the duration in --for, the traffic returns in steps. To return \
all of it at once, use `evenkeel failover restore REGION`.")]
struct TriggerArgs {
    /// The region to shift traffic away from
    #[arg(long, value_name = "REGION")]
    from: String,
    /// Preferred target region; default: the regions that take over when the region in --from is down
    #[arg(long, value_name = "REGION")]
    to: Option<String>,
    /// Percentage of the traffic to shift, 1 to 100; default: 100
    #[arg(long, value_name = "PERCENT")]
    percent: Option<u8>,
    /// Duration, such as 30m or 2h; default: the value of the setting `failover.manual`
    #[arg(long = "for", value_name = "TIME")]
    duration: Option<String>,
    /// Reason, shown to other operators
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    #[command(flatten)]
    request: RequestArgs,
}

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
A drill tests whether other regions can take the traffic. It stops by itself if a region has a problem. To stop \
it earlier, use `evenkeel failover restore REGION`. `evenkeel failover` shows the result.")]
struct DrillArgs {
    /// The region to shift traffic away from
    #[arg(value_name = "REGION")]
    region: String,
    /// Preferred target region; default: `drill.to` of the region, or the regions that take over when REGION is down
    #[arg(long, value_name = "REGION")]
    to: Option<String>,
    /// Percentage of the traffic to shift, 1 to 50; default: `drill.percent` of the region, or 10
    #[arg(long, value_name = "PERCENT")]
    percent: Option<u8>,
    /// Duration, 10s to 1h; default: `drill.for` of the region, or 5m
    #[arg(long = "for", value_name = "TIME")]
    duration: Option<String>,
    #[command(flatten)]
    request: RequestArgs,
}

#[derive(Clone, Debug, Args)]
struct RestoreArgs {
    /// The region that gets its traffic back
    #[arg(value_name = "REGION")]
    region: String,
    #[command(flatten)]
    request: RequestArgs,
}

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Nodes that are already on the server stay there. To move one of them, use `evenkeel failover move NODE`.")]
struct BlacklistArgs {
    /// The server to exclude: the id of a [[server]]
    #[arg(value_name = "SERVER")]
    server: String,
    /// Duration, such as 24h; default: until `evenkeel failover allow`
    #[arg(long = "for", value_name = "TIME")]
    duration: Option<String>,
    /// Reason, shown to other operators
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    #[command(flatten)]
    request: RequestArgs,
}

#[derive(Clone, Debug, Args)]
struct AllowArgs {
    /// The server: the id of a [[server]]
    #[arg(value_name = "SERVER")]
    server: String,
    #[command(flatten)]
    request: RequestArgs,
}

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
This creates a plan, and does not wait for its end. `evenkeel failover` shows its progress. The pool needs the \
setting `scaling`.")]
struct ScaleArgs {
    /// The pool
    #[arg(value_name = "POOL")]
    pool: String,
    /// The region in which the node is started or stopped
    #[arg(value_name = "REGION")]
    region: String,
    /// Start a node (up), or stop one that was started by scaling (down)
    #[arg(value_name = "DIRECTION")]
    direction: ScaleDirection,
    #[command(flatten)]
    request: RequestArgs,
}

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
A plan is one move, start or stop of a node. One peer carries it out, with the driver of the pool. If this \
peer does not respond, the plan cannot be finished, and the node is not moved again.

First check where the node runs, because the plan may be incomplete. Then close the plan with this command: the \
node stays as it is, and can be moved again. If the peer comes back, the plan is finished without this command.")]
struct ResolveArgs {
    /// Id of the plan, such as i42; `evenkeel failover` lists all plans
    #[arg(value_name = "PLAN")]
    intent: String,
    #[command(flatten)]
    request: RequestArgs,
}

/// Runs `evenkeel failover` and its subcommands.
pub(crate) fn failover(args: &FailoverArgs, color: bool) -> Result<(), CliError> {
    let Some(command) = &args.command else {
        let body = block_on(get(&args.request.api, "/api/v1/failover"))?.into_body()?;
        return print_result(&args.request, &body, || status_text(&body, color));
    };
    match command {
        FailoverCommand::Move(args) => {
            let mode = match (args.graceful, args.immediate) {
                (true, _) => Some("graceful"),
                (_, true) => Some("immediate"),
                _ => None,
            };
            let options = [
                ("to", args.to.clone().map(Value::from)),
                ("mode", mode.map(Value::from)),
                ("ignore_limits", args.ignore_limits.then_some(Value::Bool(true))),
            ];
            request_plan(&args.request, &format!("/api/v1/nodes/{}/move", percent_encode(&args.node)), options)
        }
        FailoverCommand::Scale(args) => {
            let options =
                [("region", Some(Value::from(args.region.clone()))), ("direction", Some(json!(args.direction)))];
            request_plan(&args.request, &format!("/api/v1/pools/{}/scale", percent_encode(&args.pool)), options)
        }
        FailoverCommand::Trigger(args) => {
            let options = [
                ("to", args.to.clone().map(Value::from)),
                ("percent", args.percent.map(Value::from)),
                ("duration", args.duration.clone().map(Value::from)),
                ("reason", args.reason.clone().map(Value::from)),
            ];
            let path = format!("/api/v1/regions/{}/shift", percent_encode(&args.from));
            let done = format!("Traffic is shifted away from region {}", args.from);
            write_and_print(&args.request, Method::POST, &path, Some(json_object(options)), &done)
        }
        FailoverCommand::Drill(args) => {
            let options = [
                ("to", args.to.clone().map(Value::from)),
                ("percent", args.percent.map(Value::from)),
                ("duration", args.duration.clone().map(Value::from)),
            ];
            let path = format!("/api/v1/regions/{}/drill", percent_encode(&args.region));
            let done = format!(
                "A drill of region {} is running; `evenkeel events --region {0}` shows its result",
                args.region
            );
            write_and_print(&args.request, Method::POST, &path, Some(json_object(options)), &done)
        }
        FailoverCommand::Restore(args) => {
            let path = format!("/api/v1/regions/{}/shift", percent_encode(&args.region));
            write_and_print(
                &args.request,
                Method::DELETE,
                &path,
                None,
                &format!("No traffic is shifted away from region {}", args.region),
            )
        }
        FailoverCommand::Blacklist(args) => {
            let options = [
                ("duration", args.duration.clone().map(Value::from)),
                ("reason", args.reason.clone().map(Value::from)),
            ];
            let path = format!("/api/v1/servers/{}/blacklist", percent_encode(&args.server));
            let done = format!("Server {} is blacklisted: no node is moved to it or started on it", args.server);
            write_and_print(&args.request, Method::POST, &path, Some(json_object(options)), &done)
        }
        FailoverCommand::Allow(args) => {
            let path = format!("/api/v1/servers/{}/blacklist", percent_encode(&args.server));
            let done = format!("Server {} is not blacklisted", args.server);
            write_and_print(&args.request, Method::DELETE, &path, None, &done)
        }
        FailoverCommand::Resolve(args) => {
            let path = format!("/api/v1/failover/plans/{}/resolve", percent_encode(&args.intent));
            request_plan(&args.request, &path, [])
        }
    }
}

/// Creates the JSON object of a request body from the options that are set.
fn json_object<const N: usize>(options: [(&str, Option<Value>); N]) -> Value {
    let options = options.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?)));
    Value::Object(options.collect::<Map<String, Value>>())
}

/// Requests a plan from the leader. The request is not repeated after an error, because that could create a second
/// plan.
fn request_plan<const N: usize>(
    request: &RequestArgs,
    path: &str,
    options: [(&str, Option<Value>); N],
) -> Result<(), CliError> {
    let mut sent = match json_object(options) {
        Value::Object(options) if options.is_empty() => RequestContent::default(),
        options => RequestContent::from_json(&options),
    };
    sent.fields.extend(user_header());
    let ApiResponse { status, body } = block_on(send(&request.api, Method::POST, path, &sent))?;
    if !status.is_success() {
        return Err(plan_error(&body));
    }
    print_result(request, &body, || {
        if body["outcome"].is_string() {
            return format!("Plan {} is marked as resolved\n", format_value(&body["intent"]));
        }
        let to =
            if body["to"].is_null() { String::new() } else { format!(", target server {}", format_value(&body["to"])) };
        let see = "`evenkeel failover` shows its progress";
        format!(
            "Plan {} has started: node {}{to}; {see}\n{}",
            format_value(&body["intent"]),
            format_value(&body["node"]),
            candidates_text(&body)
        )
    })
}

fn candidates_text(body: &Value) -> String {
    as_rows(&body["candidates"])
        .iter()
        .map(|server| format!("  {}: {}\n", format_value(&server["server"]), format_value(&server["found"])))
        .collect()
}

/// Converts the API's error for a rejected plan to the error of a command, with the finding for each server.
fn plan_error(body: &Value) -> CliError {
    let rejection = &body["error"]["against"];
    if rejection.is_null() {
        return api_error(body);
    }
    let message = format!("{}\n{}", format_value(&body["error"]["message"]), candidates_text(rejection));
    let hint = match rejection["constraint"].as_str() {
        Some("moves_per_hour" | "cooldown") => "Wait, or use --ignore-limits.",
        Some("executor") => "Start a peer that has this driver, or correct [[driver]] in its settings file.",
        _ => "Nothing was changed. `evenkeel failover` lists active plans, if there are any.",
    };
    CliError::new(message.trim_end(), hint)
}

fn write_and_print(
    request: &RequestArgs,
    method: Method,
    path: &str,
    body: Option<Value>,
    done: &str,
) -> Result<(), CliError> {
    let sent = body.map_or_else(RequestContent::default, |body| RequestContent::from_json(&body));
    let written = block_on(send_write(&request.api, method, path, sent))?;
    print_result(request, &written, || match written["changed"] == true {
        true => format!("{done}\n"),
        false => format!("{done} (no change)\n"),
    })
}

/// Lists in the output of `evenkeel failover`: the title of each, its key in the response of the API, and its columns.
const LISTS: [(&str, &str, &[Column<Value>]); 7] = [
    (
        "Active plans",
        "plans",
        &[
            ("PLAN", |plan| format_value(&plan["intent"])),
            ("TYPE", |plan| format_value(&plan["plan"])),
            ("NODE", |plan| format_value(&plan["node"])),
            ("REGION", |plan| format_value(&plan["region"])),
            ("FROM", |plan| format_value(&plan["from"])),
            ("TO", |plan| format_value(&plan["to"])),
            ("STEP", |plan| format_value(&plan["step"])),
            ("REASON", |plan| format_value(&plan["trigger"])),
        ],
    ),
    (
        "Shifted regions",
        "shifts",
        &[
            ("REGION", |shift| format_value(&shift["region"])),
            ("TO", |shift| format_value(&shift["to"])),
            ("KIND", |shift| format_value(&shift["kind"])),
            (">REMAINING", |shift| format!("{}%", format_value(&shift["stays_percent"]))),
            ("SINCE", |shift| format_value(&shift["since"])),
            ("UNTIL", |shift| format_value(&shift["until"])),
            ("REASON", |shift| format_value(&shift["why"])),
        ],
    ),
    (
        "Drills",
        "drills",
        &[
            ("REGION", |drill| format_value(&drill["region"])),
            ("NEXT", |drill| format_value(&drill["next"])),
            ("LAST", |drill| format_value(last_drill_time(drill))),
            ("OUTCOME", |drill| match &drill["last"]["outcome"] {
                Value::Null if !last_drill_time(drill).is_null() => "in progress".to_owned(),
                outcome => format_value(outcome),
            }),
            ("REASON", |drill| format_value(&drill["last"]["why"])),
        ],
    ),
    (
        "Moved nodes",
        "moved",
        &[
            ("NODE", |node| format_value(&node["node"])),
            ("SERVER", |node| format_value(&node["server"])),
            ("ADDRESS", |node| format_value(&node["address"])),
        ],
    ),
    (
        "Started nodes",
        "started",
        &[
            ("NODE", |node| format_value(&node["node"])),
            ("POOL", |node| format_value(&node["pool"])),
            ("REGION", |node| format_value(&node["region"])),
            ("ADDRESS", |node| format_value(&node["address"])),
            ("PEER", |node| format_value(&node["peer"])),
        ],
    ),
    (
        "Blacklisted servers",
        "blacklisted",
        &[
            ("SERVER", |server| format_value(&server["server"])),
            ("UNTIL", |server| format_value(&server["until"])),
            ("REASON", |server| format_value(&server["reason"])),
            ("BY", |server| format_value(&server["by"])),
        ],
    ),
    (
        "Recent plans",
        "attempts",
        &[
            ("PLAN", |plan| format_value(&plan["intent"])),
            ("TYPE", |plan| format_value(&plan["plan"])),
            ("NODE", |plan| format_value(&plan["node"])),
            ("FROM", |plan| format_value(&plan["from"])),
            ("TO", |plan| format_value(&plan["to"])),
            ("OUTCOME", |plan| format_value(&plan["outcome"])),
            ("ENDED", |plan| format_value(&plan["ended"])),
            ("REASON", |plan| format_value(&plan["trigger"])),
            ("ERROR", |plan| format_value(&plan["failure"])),
        ],
    ),
];

/// Returns the end of the last drill, or its start if it is in progress.
fn last_drill_time(drill: &Value) -> &Value {
    let last = &drill["last"];
    if last["ended"].is_null() { &last["began"] } else { &last["ended"] }
}

fn status_text(status: &Value, color: bool) -> String {
    let mut text = match status["leader"].as_str() {
        Some(leader) => format!("Leader: {leader}, term {}\n", format_value(&status["term"])),
        None => {
            "No leader known to this peer: no node is moved, no region is shifted and no pool is scaled\n".to_owned()
        }
    };
    for (title, key, columns) in LISTS {
        let rows = as_rows(&status[key]);
        if !rows.is_empty() {
            text += &format!("\n{title}\n{}", format_table(columns, rows, color));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn options_that_are_not_set_are_not_sent() {
        assert_eq!(json_object([("to", None), ("mode", Some("graceful".into()))]), json!({ "mode": "graceful" }));
    }

    #[test]
    fn the_status_omits_empty_sections() {
        let empty = json!({ "leader": "ams-1", "term": 3, "plans": [], "attempts": [] });
        assert_eq!(status_text(&empty, false), "Leader: ams-1, term 3\n");
        let plan = json!({ "intent": "i7", "plan": "move", "node": "us-1", "region": "us", "step": "act" });
        let text = status_text(&json!({ "leader": null, "plans": [plan] }), false);
        assert!(text.starts_with("No leader") && text.contains("i7") && !text.contains("Shifted"), "{text}");
    }
}
