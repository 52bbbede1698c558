//! `evenkeel failover`: the status of failover, and manual actions.

use clap::{Args, Subcommand};
use evenkeel_cluster::catalog::WriteReceipt;
use evenkeel_core::model::{FailoverMode, describe_trigger};

use super::plans::{MoveNode, PlanResponse, ResolvePlan, ScalePool};
use super::regions::{DrillRegion, RestoreRegion, ShiftRegion};
use super::servers::{AllowServer, BlacklistEntry, BlacklistServer};
use super::status::{
    DrillStatus, EndedPlan, FailoverStatus, GetFailover, LastDrill, MovedNodeStatus, PlanStatus, ShiftStatus,
    StartedNodeStatus,
};
use crate::api::client::{Callable, CliError, Column, OperationArgs, RequestArgs, format_table, or_dash};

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
    #[command(after_help = "\
This creates a plan, and does not wait for its end. `evenkeel failover` shows its progress. The node is moved to \
another [[server]] of its region. If this fails, it is moved back.")]
    Move {
        #[command(flatten)]
        args: OperationArgs<MoveNode>,
        /// Drain the node first; default: `failover.mode` of the pool
        #[arg(long)]
        graceful: bool,
        /// Move the node without draining it first; default: `failover.mode` of the pool
        #[arg(long, conflicts_with = "graceful")]
        immediate: bool,
    },
    /// Shift traffic away from a region
    #[command(after_help = "\
Nodes of other regions get the requests. After the duration in --for, the traffic returns in steps. To return \
all of it at once, use `evenkeel failover restore REGION`.")]
    Trigger(OperationArgs<ShiftRegion>),
    /// Test failover: shift a small part of a region's traffic away for a short time
    #[command(after_help = "\
A drill tests whether other regions can take the traffic. It stops by itself if a region has a problem. To stop \
it earlier, use `evenkeel failover restore REGION`. `evenkeel failover` shows the result.")]
    Drill(OperationArgs<DrillRegion>),
    /// End a shift or drill, and return all traffic to the region immediately
    Restore(OperationArgs<RestoreRegion>),
    /// Exclude a server: no node is moved to it or started on it
    #[command(after_help = "\
Nodes that are already on the server stay there. To move one of them, use `evenkeel failover move NODE`.")]
    Blacklist(OperationArgs<BlacklistServer>),
    /// Remove a server from the blacklist
    Allow(OperationArgs<AllowServer>),
    /// Scale a pool in a region up or down by one node
    #[command(after_help = "\
This creates a plan, and does not wait for its end. `evenkeel failover` shows its progress. The pool needs the \
setting `scaling`.")]
    Scale(OperationArgs<ScalePool>),
    /// Close a plan (a move, start or stop of a node) whose peer no longer responds
    #[command(after_help = "\
A plan is one move, start or stop of a node. One peer carries it out, with the driver of the pool. If this \
peer does not respond, the plan cannot be finished, and the node is not moved again.

First check where the node runs, because the plan may be incomplete. Then close the plan with this command: the \
node stays as it is, and can be moved again. If the peer comes back, the plan is finished without this command.")]
    Resolve(OperationArgs<ResolvePlan>),
}

/// Runs `evenkeel failover` and its subcommands.
pub(crate) async fn failover(args: &FailoverArgs, color: bool) -> Result<(), CliError> {
    let Some(command) = &args.command else {
        return args
            .request
            .show(&GetFailover {}, |status| status_text(&status, color))
            .await;
    };

    match command {
        FailoverCommand::Move {
            args,
            graceful,
            immediate,
        } => {
            let mut operation = args.operation.clone();
            operation.mode = if *graceful {
                Some(FailoverMode::Graceful)
            } else if *immediate {
                Some(FailoverMode::Immediate)
            } else {
                None
            };
            args.request.show(&operation, |plan| plan_text(&plan)).await
        }
        FailoverCommand::Scale(args) => args.show(|_, plan| plan_text(&plan)).await,
        FailoverCommand::Resolve(args) => args.show(|_, plan| plan_text(&plan)).await,
        FailoverCommand::Trigger(args) => {
            write(args, |request| {
                format!("Traffic is shifted away from region {}", request.region)
            })
            .await
        }
        FailoverCommand::Drill(args) => {
            let hint = format!("`evenkeel events --region {}` shows its result", args.operation.region);
            write(args, |request| {
                format!("A drill of region {} is running; {hint}", request.region)
            })
            .await
        }
        FailoverCommand::Restore(args) => {
            write(args, |request| {
                format!("No traffic is shifted away from region {}", request.region)
            })
            .await
        }
        FailoverCommand::Blacklist(args) => {
            write(args, |request| {
                format!(
                    "Server {} is blacklisted: no node is moved to it or started on it",
                    request.server
                )
            })
            .await
        }
        FailoverCommand::Allow(args) => {
            write(args, |request| format!("Server {} is not blacklisted", request.server)).await
        }
    }
}

fn plan_text(plan: &PlanResponse) -> String {
    let PlanResponse::Begun { candidates, .. } = plan else {
        return format!("{plan}\n");
    };
    let candidates: String = candidates
        .iter()
        .map(|candidate| format!("  {}: {}\n", candidate.server, candidate.found))
        .collect();
    format!("{plan}; `evenkeel failover` shows its progress\n{candidates}")
}

/// Changes the catalog, and prints the new state, which the function `describe` puts into words.
async fn write<O: Args + Callable<Response = WriteReceipt>>(
    args: &OperationArgs<O>,
    describe: impl FnOnce(&O) -> String,
) -> Result<(), CliError> {
    args.show(|request, written| {
        let ending = if written.changed { "\n" } else { " (no change)\n" };
        describe(request) + ending
    })
    .await
}

const PLANS: [Column<PlanStatus>; 8] = [
    ("PLAN", |plan| plan.plan_id.to_string()),
    ("TYPE", |plan| plan.plan.to_string()),
    ("NODE", |plan| plan.node.to_string()),
    ("REGION", |plan| plan.region.to_string()),
    ("FROM", |plan| or_dash(plan.from.as_ref())),
    ("TO", |plan| or_dash(plan.to.as_ref())),
    ("STEP", |plan| match plan.step.known() {
        Some(step) => step.describe().to_owned(),
        None => plan.step.words(),
    }),
    ("REASON", |plan| describe_trigger(&plan.trigger).to_owned()),
];

const SHIFTS: [Column<ShiftStatus>; 7] = [
    ("REGION", |shift| shift.region.to_string()),
    ("TO", |shift| or_dash(shift.to.as_ref())),
    ("KIND", |shift| shift.kind.to_string()),
    (">REMAINING", |shift| format!("{}%", shift.stays_percent)),
    ("SINCE", |shift| shift.since.to_string()),
    ("UNTIL", |shift| or_dash(shift.until.as_ref())),
    ("REASON", |shift| shift.why.to_string()),
];

const DRILLS: [Column<DrillStatus>; 5] = [
    ("REGION", |drill| drill.region.to_string()),
    ("NEXT", |drill| or_dash(drill.next.as_ref())),
    ("LAST", |drill| or_dash(drill.last.as_ref().and_then(last_drill_time))),
    ("OUTCOME", |drill| match &drill.last {
        Some(LastDrill {
            outcome: None,
            began: Some(_),
            ..
        }) => "in progress".to_owned(),
        last => or_dash(last.as_ref().and_then(|last| last.outcome.as_ref())),
    }),
    ("REASON", |drill| {
        or_dash(drill.last.as_ref().and_then(|last| Some(&last.end.as_ref()?.why)))
    }),
];

const MOVED: [Column<MovedNodeStatus>; 3] = [
    ("NODE", |node| node.node.to_string()),
    ("SERVER", |node| or_dash(node.server.as_ref())),
    ("ADDRESS", |node| node.address.to_string()),
];

const STARTED: [Column<StartedNodeStatus>; 5] = [
    ("NODE", |node| node.node.to_string()),
    ("POOL", |node| node.pool.to_string()),
    ("REGION", |node| node.region.to_string()),
    ("ADDRESS", |node| node.address.to_string()),
    ("PEER", |node| node.peer.to_string()),
];

const BLACKLISTED: [Column<BlacklistEntry>; 4] = [
    ("SERVER", |server| server.server.to_string()),
    ("UNTIL", |server| or_dash(server.until.as_ref())),
    ("REASON", |server| or_dash(server.reason.as_ref())),
    ("BY", |server| or_dash(server.by.as_ref())),
];

const ENDED_PLANS: [Column<EndedPlan>; 9] = [
    ("PLAN", |ended| ended.plan.plan_id.to_string()),
    ("TYPE", |ended| ended.plan.plan.to_string()),
    ("NODE", |ended| ended.plan.node.to_string()),
    ("FROM", |ended| or_dash(ended.plan.from.as_ref())),
    ("TO", |ended| or_dash(ended.plan.to.as_ref())),
    ("OUTCOME", |ended| ended.outcome.words()),
    ("ENDED", |ended| ended.ended.to_string()),
    ("REASON", |ended| describe_trigger(&ended.plan.trigger).to_owned()),
    ("ERROR", |ended| or_dash(ended.plan.failure.as_ref())),
];

/// Returns the end of a drill, or its start if it is in progress.
fn last_drill_time(drill: &LastDrill) -> Option<&String> {
    drill.end.as_ref().map(|end| &end.ended).or(drill.began.as_ref())
}

fn status_text(status: &FailoverStatus, color: bool) -> String {
    fn section<R>(title: &str, columns: &[Column<R>], rows: &[R], color: bool) -> String {
        if rows.is_empty() {
            String::new()
        } else {
            format!("\n{title}\n{}", format_table(columns, rows, color))
        }
    }

    let leader = match &status.leader {
        Some(leader) => format!("Leader: {leader}, term {}\n", status.term),
        None => "No leader known to this peer: no node is moved, no region is shifted and no pool is scaled\n".into(),
    };
    leader
        + &section("Active plans", &PLANS, &status.plans, color)
        + &section("Shifted regions", &SHIFTS, &status.shifts, color)
        + &section("Drills", &DRILLS, &status.drills, color)
        + &section("Moved nodes", &MOVED, &status.moved, color)
        + &section("Started nodes", &STARTED, &status.started, color)
        + &section("Blacklisted servers", &BLACKLISTED, &status.blacklisted, color)
        + &section("Recent plans", &ENDED_PLANS, &status.attempts, color)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::api::tests::complete;

    #[test]
    fn steps_and_reasons_are_in_plain_words() {
        let plan = json!({ "intent": "i7", "node": "us-1", "step": "verify", "trigger": "verdict_down" });
        let text = status_text(&complete(&json!({ "plans": [plan] })), false);
        assert!(
            text.contains("waiting until the node is up  the node was down"),
            "{text}"
        );
    }

    #[test]
    fn the_status_omits_empty_sections() {
        let empty = json!({ "leader": "ams-1", "term": 3, "plans": [], "attempts": [] });
        assert_eq!(status_text(&complete(&empty), false), "Leader: ams-1, term 3\n");
        let plan = json!({ "intent": "i7", "plan": "move", "node": "us-1", "region": "us", "step": "act" });
        let text = status_text(&complete(&json!({ "leader": null, "plans": [plan] })), false);
        assert!(
            text.starts_with("No leader") && text.contains("i7") && !text.contains("Shifted"),
            "{text}"
        );
    }
}
