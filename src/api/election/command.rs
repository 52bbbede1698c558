//! `evenkeel electors`: lists, adds and removes the peers that elect the leader.

use clap::{Args, Subcommand};

use super::{AddElector, ElectorResponse, ElectorsChanged, GetLeader, LeaderResponse, ListElectors, RemoveElector};
use crate::api::client::{CliError, Column, OperationArgs, RequestArgs, confirm, format_list};
use crate::api::operation::join_values;

#[derive(Clone, Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "\
To replace a lost elector, remove it first, then add another one. Both need a leader.
If a majority of the electors is lost for good, run `forget` on every remaining elector, once for each lost one. \
Catalog changes that were stored only on the lost electors are lost."
)]
pub(crate) struct ElectorsArgs {
    #[command(flatten)]
    request: RequestArgs,
    #[command(subcommand)]
    command: Option<ElectorsCommand>,
}

#[derive(Clone, Debug, Subcommand)]
enum ElectorsCommand {
    /// Add an elector; the peer must be running and up to date
    Add(OperationArgs<AddElector>),
    /// Remove an elector; this needs a leader
    Remove(OperationArgs<RemoveElector>),
    /// Remove a lost elector on this peer only, to recover from a permanent loss of quorum
    Forget {
        #[command(flatten)]
        args: OperationArgs<RemoveElector>,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
}

/// Runs `evenkeel electors` and its subcommands.
pub(crate) async fn electors(args: &ElectorsArgs, color: bool) -> Result<(), CliError> {
    match &args.command {
        None => {
            args.request
                .show(&ListElectors {}, |response| {
                    electors_table(&response.list.items, color) + &warnings_text(&response.warnings)
                })
                .await
        }
        Some(ElectorsCommand::Add(args)) => args.show(|_, changed| changed_electors_text(&changed)).await,
        Some(ElectorsCommand::Remove(args)) => args.show(|_, changed| changed_electors_text(&changed)).await,
        Some(ElectorsCommand::Forget { args, yes }) => {
            let peer = &args.operation.peer;
            let request = &args.request;
            if !yes {
                let risk = "If it comes back, there can be two leaders.";
                confirm(request, &format!("Is elector {peer} lost for good? {risk} Remove it?"))?;
            }

            let operation = RemoveElector {
                peer: peer.clone(),
                forget: true,
            };
            request
                .show(&operation, |changed| changed_electors_text(&changed))
                .await
        }
    }
}

/// Formats the list of electors after one was added or removed.
fn changed_electors_text(body: &ElectorsChanged) -> String {
    let warning = body
        .warning
        .as_ref()
        .map_or_else(String::new, |warning| format!("warning: {warning}\n"));
    let here = if body.here_alone {
        " (on this peer only). Run the same command on every remaining elector."
    } else {
        ""
    };
    format!("electors: {}{here}\n{warning}", join_values(&body.electors))
}

/// Formats electors as a table, or says that there are none, which is so before the first election.
fn electors_table(electors: &[ElectorResponse], color: bool) -> String {
    const COLUMNS: [Column<ElectorResponse>; 2] = [
        ("ELECTOR", |elector| elector.id.to_string()),
        ("STATE", |elector| match &elector.state {
            // A peer forgets others that have been dead for a while, and when it restarts.
            None => "unreachable".to_owned(),
            Some(state) => state.to_string(),
        }),
    ];
    format_list(&COLUMNS, electors, "No electors yet", color)
}

/// Formats the warnings about the electors, one per line.
pub(crate) fn warnings_text(warnings: &[String]) -> String {
    warnings
        .iter()
        .map(|warning| format!("  warning: {warning}\n"))
        .collect()
}

/// Runs `evenkeel leader`.
pub(crate) async fn leader(request: &RequestArgs, color: bool) -> Result<(), CliError> {
    request.show(&GetLeader {}, |leader| leader_text(&leader, color)).await
}

fn leader_text(body: &LeaderResponse, color: bool) -> String {
    let term = body.term;
    let mut text = match body.leader.as_ref().map(|leader| &leader.id) {
        Some(id) => format!("Leader: {id}, term {term}, known to this peer since {}\n", body.since),
        None => format!("No leader known to this peer, term {term}\n"),
    };
    if let Some(reason) = &body.waits_for {
        text += &format!("  reason: {reason}\n");
    }
    format!(
        "{text}{}\n{}",
        warnings_text(&body.warnings),
        electors_table(&body.electors, color)
    )
}
