//! `evenkeel bans`: lists, adds and removes bans of clients.

use clap::{Args, Subcommand};

use super::{AddBan, BanResponse, ListBans, RemoveBan};
use crate::api::client::{CliError, Column, OperationArgs, RequestArgs, format_list};

#[derive(Clone, Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "All peers reject the new requests and connections of a banned client. Limits can add bans too."
)]
pub(crate) struct BansArgs {
    #[command(flatten)]
    request: RequestArgs,
    #[command(subcommand)]
    command: Option<BansCommand>,
}

#[derive(Clone, Debug, Subcommand)]
enum BansCommand {
    /// Ban a client at all peers
    Add(OperationArgs<AddBan>),
    /// End a ban at all peers
    Remove(OperationArgs<RemoveBan>),
}

const COLUMNS: [Column<BanResponse>; 4] = [
    ("CLIENT", |ban| ban.client.to_string()),
    ("SINCE", |ban| ban.since.to_string()),
    ("UNTIL", |ban| ban.until.to_string()),
    ("REASON", |ban| ban.reason.to_string()),
];

/// Runs `evenkeel bans` and its subcommands.
pub(crate) async fn bans(args: &BansArgs, color: bool) -> Result<(), CliError> {
    match &args.command {
        None => {
            args.request
                .show(&ListBans {}, |list| {
                    format_list(&COLUMNS, &list.items, "No client is banned", color)
                })
                .await
        }
        Some(BansCommand::Add(args)) => {
            args.show(|_, ban| format!("{} is banned until {}\n", ban.client, ban.until))
                .await
        }
        Some(BansCommand::Remove(args)) => {
            args.show(|request, _| format!("The ban of {} is removed\n", request.client))
                .await
        }
    }
}
