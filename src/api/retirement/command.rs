//! `evenkeel retire`: shows the plan of a retirement, asks, and carries out its steps.

use std::time::Duration;

use clap::Args;
use evenkeel_core::model::{NodeId, PeerId, PoolName, RegionName};
use evenkeel_core::sys;
use serde_json::json;
use tokio::time::sleep;

use super::{GetRetirement, RetirePeer, RetirementResponse, RetirementStep};
use crate::api::addresses::command::move_and_wait;
use crate::api::catalog::resources::DeleteNode;
use crate::api::client::{ApiConnection, CliError, RequestArgs, confirm, format_warnings, report_progress};
use crate::api::election::{AddElector, RemoveElector};
use crate::api::failover::plans::{MoveNode, ScaleDirection, ScalePool};
use crate::api::failover::servers::BlacklistServer;
use crate::api::operation::join_values;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Time in which the peer that answers sees the effect of a step, and has a leader again.
const EFFECT_WITHIN: Duration = Duration::from_secs(20);
/// Longest wait for a plan of failover, which may drain a node.
const PLAN_MAX: Duration = Duration::from_secs(1_800);
/// Time without further bytes after which the handover of the history has failed. Its own requests give up earlier.
const STALL_MAX: Duration = Duration::from_secs(120);
/// Shortest time between two lines about the progress of the handover.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Works at any peer, for a machine that runs or is dead. Moves its floating addresses, its vote and its nodes to other \
peers, and hands its history over. If it is interrupted, run it again.
A retired peer serves its clients until you stop it. If it starts again, it is an ordinary peer without a vote.

Examples:
  evenkeel retire ams-1 --dry-run
  evenkeel retire ams-1")]
pub(crate) struct RetireArgs {
    /// The id of the peer
    peer: String,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    /// Show the plan and change nothing
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Go on if an address, a node or the history cannot be moved, or a dead peer had the only copy of secrets
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    request: RequestArgs,
}

/// Runs `evenkeel retire`.
pub(crate) async fn retire(args: &RetireArgs) -> Result<(), CliError> {
    let request = &args.request;
    let retiring = Retiring::new(&request.api, &args.peer, args.force);
    let plan = retiring.read_plan().await?;
    retiring.check(&plan)?;
    if args.dry_run {
        return request.print(&json!(plan), &describe_plan(&plan));
    }

    let peer = &plan.peer;
    let is_done = plan.retired && plan.steps.is_empty();
    if !is_done && !request.json {
        report_progress(describe_plan(&plan).trim_end());
    }
    if !is_done && !args.yes {
        confirm(request, &format!("Retire {peer}?"))?;
    }

    let outcome = retiring.carry_out().await?;
    let next = if outcome.running {
        "It serves its clients until you stop it: take it out of your DNS records and seeds, and switch it off."
    } else {
        "Take it out of your DNS records and seeds."
    };
    let shown = if is_done { Vec::new() } else { list_warnings(&plan) };
    let mut warnings = list_warnings(&outcome);
    warnings.retain(|warning| !shown.contains(warning));

    let text = format!("{peer} is retired. {next}\n{}", format_warnings(&warnings));
    request.print(&json!(outcome), &text)
}

/// Returns the plan for a terminal.
pub(crate) fn describe_plan(plan: &RetirementResponse) -> String {
    let state = if plan.running { "runs" } else { "does not run" };
    let heading = match plan.steps[..] {
        [] => format!("{} {state}, and needs no further steps.\n", plan.peer),
        _ => format!("{} {state}. The steps:\n", plan.peer),
    };
    let steps: String = plan
        .steps
        .iter()
        .map(|step| format!("  {step}\n"))
        .collect::<Vec<_>>()
        .concat();
    heading + &steps + &format_warnings(&list_warnings(plan))
}

/// Returns the warnings of a plan, with one for lost samples.
pub(crate) fn list_warnings(plan: &RetirementResponse) -> Vec<String> {
    let mut warnings = plan.warnings.clone();
    if !plan.lost_samples.is_empty() {
        let why = if plan.running {
            "handing them over needs version 0.4, and another peer with a history"
        } else {
            "only a running peer can hand them over"
        };
        warnings.push(format!(
            "the samples of {} are lost with the machine, so reports of that time lack their requests, and say so; {why}",
            join_values(&plan.lost_samples)
        ));
    }
    warnings
}

/// The retirement of one peer, through the API of any.
pub(crate) struct Retiring<'a> {
    api: &'a ApiConnection,
    peer: &'a str,
    force: bool,
}

impl<'a> Retiring<'a> {
    pub(crate) fn new(api: &'a ApiConnection, peer: &'a str, force: bool) -> Self {
        Self { api, peer, force }
    }

    pub(crate) async fn read_plan(&self) -> Result<RetirementResponse, CliError> {
        let peer = self.peer.to_owned();
        self.api.call(&GetRetirement { peer }).await?.read()
    }

    fn check(&self, plan: &RetirementResponse) -> Result<(), CliError> {
        match &plan.refusal {
            Some(refusal) if !(self.force && refusal.can_be_forced) => {
                Err(CliError::new(&refusal.message, &refusal.hint))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Marks the peer as retired, and carries out the steps. Returns the plan then, which has those that were skipped.
    pub(crate) async fn carry_out(&self) -> Result<RetirementResponse, CliError> {
        let marking = RetirePeer {
            peer: self.peer.to_owned(),
            force: self.force,
        };
        let begun = self.api.call(&marking).await?.read()?;

        if !begun.steps.is_empty() {
            report_progress("If this command is interrupted, run it again.");
        }

        let mut skipped = Vec::new();
        for step in &begun.steps {
            match self.take_step(step).await {
                Ok(()) => {}
                // Another command has taken the step at the same time.
                Err(_) if !has_step(&self.read_plan().await?, step) => {}
                // Without these steps, the cluster could lose its majority with the machine.
                Err(error) if !self.force || is_about_vote(step) => {
                    let or_force = if is_about_vote(step) {
                        ""
                    } else {
                        ", or add --force to skip this step"
                    };
                    return Err(CliError::new(
                        format_args!("Cannot {step}: {error}"),
                        format_args!(
                            "Correct that and run the command again{or_force}. It goes on where it has stopped."
                        ),
                    ));
                }
                Err(error) => skipped.push(format!("could not {step}: {error}")),
            }
        }

        let mut outcome = self.read_plan().await?;
        if skipped.is_empty()
            && let Some(step) = outcome.steps.first()
        {
            return Err(CliError::new(
                format_args!("The cluster has changed meanwhile, and a step is left: {step}"),
                "Run the command again.",
            ));
        }
        outcome.warnings.extend(skipped);
        // The peer that answers may have forgotten a dead one by now.
        outcome.lost_samples = begun.lost_samples;
        Ok(outcome)
    }

    async fn take_step(&self, step: &RetirementStep) -> Result<(), CliError> {
        let api = self.api;
        let is_about_node = matches!(
            step,
            RetirementStep::MoveNode { .. } | RetirementStep::ReplaceNode { .. } | RetirementStep::ForgetNode { .. }
        );
        if is_about_node {
            self.wait_for_failover().await?;
        }
        // Failover or the peer itself may have done it meanwhile.
        if !has_step(&self.read_plan().await?, step) {
            return Ok(());
        }

        report_progress(format_args!("Next: {step}"));
        match step.clone() {
            RetirementStep::MoveAddress { address } => {
                // A retired peer hands its addresses over by itself, unless the others are no better or it is of 0.3.
                if !self.has_effect_within(step, EFFECT_WITHIN / 4).await? {
                    move_and_wait(api, address, None).await?;
                }
            }
            RetirementStep::AddElector { peer } => drop(api.call(&AddElector { id: peer.to_string() }).await?),
            RetirementStep::RemoveElector { peer } => {
                let removal = RemoveElector {
                    peer: peer.to_string(),
                    forget: false,
                };
                api.call(&removal).await?;
            }
            RetirementStep::BlacklistServer { server } => {
                let blacklisting = BlacklistServer {
                    server: server.to_string(),
                    duration: None,
                    reason: Some(format!("the machine of peer {} is retired", self.peer)),
                };
                api.call(&blacklisting).await?;
            }
            RetirementStep::MoveNode { node } => self.move_node(&node).await?,
            RetirementStep::ReplaceNode { pool, region, .. } => return self.replace_node(&pool, &region).await,
            RetirementStep::ForgetNode { node } => drop(api.call(&DeleteNode { id: node.to_string() }).await?),
            RetirementStep::HandOverHistory { heir, .. } => return self.wait_for_handover(&heir).await,
        }

        if is_about_node {
            self.wait_for_failover().await?;
        }
        if self.has_effect_within(step, EFFECT_WITHIN).await? {
            Ok(())
        } else {
            Err(CliError::new(
                "it had no effect; `evenkeel events` shows what has happened",
                "",
            ))
        }
    }

    async fn has_effect_within(&self, step: &RetirementStep, limit: Duration) -> Result<bool, CliError> {
        let began = sys::now();
        while has_step(&self.read_plan().await?, step) {
            if began.elapsed() >= limit {
                return Ok(false);
            }
            sleep(CHECK_INTERVAL).await;
        }
        Ok(true)
    }

    /// Waits until failover carries out no plan. A region has only one at a time.
    async fn wait_for_failover(&self) -> Result<(), CliError> {
        let began = sys::now();
        loop {
            // The peer that answers may not have a plan yet that the leader has just begun.
            sleep(CHECK_INTERVAL * 4).await;
            if !self.read_plan().await?.busy {
                return Ok(());
            }
            if began.elapsed() >= PLAN_MAX {
                return Err(CliError::new("a plan in `evenkeel failover` does not end", ""));
            }
        }
    }

    async fn move_node(&self, node: &NodeId) -> Result<(), CliError> {
        let request = MoveNode {
            node: node.to_string(),
            to: None,
            mode: None,
            ignore_limits: true,
        };
        self.api.call(&request).await.map(drop)
    }

    /// Replaces one of the nodes that the peer has started in a region. The leader chooses which.
    async fn replace_node(&self, pool: &PoolName, region: &RegionName) -> Result<(), CliError> {
        let scale = |direction| ScalePool {
            pool: pool.to_string(),
            region: region.to_string(),
            direction,
        };

        if let Err(error) = self.api.try_call(&scale(ScaleDirection::Up)).await {
            // In a full pool the old node goes first, and scaling starts another one if it is needed.
            let against = error.response().and_then(|response| response.against);
            if against.is_none_or(|against| against.constraint != "max_nodes") {
                return Err(error.into_cli_error(self.api, "/api/v1/pools"));
            }
        }
        self.wait_for_failover().await?;

        if let Err(error) = self.api.try_call(&scale(ScaleDirection::Down)).await {
            let against = error.response().and_then(|response| response.against);
            return Err(if against.is_some_and(|against| against.constraint == "min_nodes") {
                let cause = "it is the only working node of its region. Either `max_nodes` leaves no room for another one, \
                             or that has not started; see `evenkeel failover`";
                CliError::new(cause, "")
            } else {
                error.into_cli_error(self.api, "/api/v1/pools")
            });
        }
        self.wait_for_failover().await
    }

    /// Waits for as long as the heir gets more of the history.
    async fn wait_for_handover(&self, heir: &PeerId) -> Result<(), CliError> {
        let mut known_bytes = 0;
        let mut advanced_at = sys::now();
        let mut reported_at = advanced_at;
        loop {
            let plan = self.read_plan().await?;
            let Some(RetirementStep::HandOverHistory { bytes, error, .. }) = plan.steps.last() else {
                return Ok(());
            };

            if *bytes != known_bytes {
                known_bytes = *bytes;
                advanced_at = sys::now();
            } else if advanced_at.elapsed() >= STALL_MAX || (error.is_some() && advanced_at.elapsed() >= EFFECT_WITHIN)
            {
                let silence = format!("{heir} does not fetch it");
                return Err(CliError::new(error.as_ref().unwrap_or(&silence), ""));
            }
            if reported_at.elapsed() >= PROGRESS_INTERVAL {
                reported_at = sys::now();
                report_progress(format_args!("{heir} has {:.1} MB of the history", *bytes as f64 / 1e6));
            }
            sleep(CHECK_INTERVAL).await;
        }
    }
}

fn is_about_vote(step: &RetirementStep) -> bool {
    matches!(
        step,
        RetirementStep::AddElector { .. } | RetirementStep::RemoveElector { .. }
    )
}

/// Returns whether a step is still to be done. Some have details that change meanwhile.
fn has_step(plan: &RetirementResponse, step: &RetirementStep) -> bool {
    plan.steps.iter().any(|left| match (left, step) {
        (RetirementStep::HandOverHistory { .. }, RetirementStep::HandOverHistory { .. })
        | (RetirementStep::AddElector { .. }, RetirementStep::AddElector { .. }) => true,
        (
            RetirementStep::ReplaceNode { pool, region, .. },
            RetirementStep::ReplaceNode {
                pool: same_pool,
                region: same_region,
                ..
            },
        ) => pool == same_pool && region == same_region,
        _ => left == step,
    })
}
