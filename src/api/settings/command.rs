//! `evenkeel settings`: shows the values in effect with their sources, and what all machines have in common.

use clap::{Args, Subcommand};
use serde_json::json;

use super::answers::format_answers;
use super::common::CommonSettings;
use super::{GetSettings, PeerReports};
use crate::api::client::{CliError, RequestArgs};

#[derive(Clone, Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "A key in the file of a machine wins over the shared one in the catalog. Secrets are hidden."
)]
pub(crate) struct PeerSettingsArgs {
    /// Only this peer
    #[arg(long, value_name = "ID")]
    peer: Option<String>,
    /// Show default values too, as --json always does
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    request: RequestArgs,
    #[command(subcommand)]
    command: Option<SettingsCommand>,
}

#[derive(Clone, Debug, Subcommand)]
enum SettingsCommand {
    /// Print what the files of all machines have in common as shared settings, and what differs
    Common(RequestArgs),
}

/// Runs `evenkeel settings` and its subcommand.
pub(crate) async fn settings(args: &PeerSettingsArgs) -> Result<(), CliError> {
    if let Some(SettingsCommand::Common(request)) = &args.command {
        return show_common(request).await;
    }

    let operation = GetSettings {
        peer: args.peer.clone(),
    };
    args.request
        .show(&operation, |reports| format_settings(&reports, args.all))
        .await
}

async fn show_common(request: &RequestArgs) -> Result<(), CliError> {
    // The format of a log may have tabs, which must stay. The TOML has them as escapes.
    let reports = request.api.call(&GetSettings { peer: None }).await?.read_verbatim()?;
    let common = CommonSettings::from_reports(&reports);
    if common.peers.is_empty() {
        return Err(CliError::new(
            "No peer with listeners has reported its settings",
            "`evenkeel peers` shows which peers are down.",
        ));
    }
    request.print(&json!(common), &common.to_toml())
}

/// Formats the values of each peer, and then the state of the shared items.
fn format_settings(reports: &PeerReports, shows_defaults: bool) -> String {
    let mut text = String::new();
    for answer in &reports.peers {
        let Some(report) = &answer.report else { continue };
        if report.values.is_empty() {
            continue;
        }

        // In a table, one long list would push all sources off the screen.
        text += &format!("Peer {}:\n", answer.peer);
        for value in &report.values {
            if shows_defaults || value.source != "default" {
                let setting = format!("{} = {}", value.key, value.value);
                text += &format!("  {setting:<60}  # {}\n", value.source);
            }
        }
        text.push('\n');
    }
    text + "Shared settings:\n" + &format_answers(reports)
}
