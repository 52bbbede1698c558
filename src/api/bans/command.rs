//! `evenkeel bans`: lists, adds and removes bans of clients.

use clap::{Args, Subcommand};
use evenkeel_core::model::Cidr;
use hyper::Method;
use serde_json::{Value, json};

use crate::api::client::RequestArgs;
use crate::api::client::call::send_change;
use crate::api::client::error::{CliError, print_result};
use crate::api::client::format::{as_rows, format_value};
use crate::api::client::table::{Column, format_list};
use crate::api::client::transport::{RequestContent, block_on, get_all_pages, percent_encode};

const BANS: &str = "/api/v1/bans";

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
    Add {
        #[command(flatten)]
        ban: BanArgs,
        /// Duration of the ban, from 1s to 30d; default: 1h
        #[arg(long = "for", value_name = "DURATION")]
        duration: Option<String>,
        /// Reason, which the list of bans shows
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
    },
    /// End a ban at all peers
    Remove(BanArgs),
}

#[derive(Clone, Debug, Args)]
struct BanArgs {
    /// An address, or a range such as 203.0.113.0/24
    #[arg(value_name = "CLIENT")]
    client: Cidr,
    #[command(flatten)]
    request: RequestArgs,
}

const COLUMNS: [Column<Value>; 4] = [
    ("CLIENT", |ban| format_value(&ban["client"])),
    ("SINCE", |ban| format_value(&ban["since"])),
    ("UNTIL", |ban| format_value(&ban["until"])),
    ("REASON", |ban| format_value(&ban["reason"])),
];

/// Runs `evenkeel bans` and its subcommands.
pub(crate) fn bans(args: &BansArgs, color: bool) -> Result<(), CliError> {
    match &args.command {
        None => {
            let list = block_on(get_all_pages(&args.request.api, BANS, ""))?;
            let text = || format_list(&COLUMNS, as_rows(&list["items"]), "No client is banned", color);
            print_result(&args.request, &list, text)
        }
        Some(BansCommand::Add { ban: BanArgs { client, request }, duration, reason }) => {
            let body = json!({ "client": client, "duration": duration, "reason": reason });
            let ban = send_change(request, Method::POST, BANS, RequestContent::from_json(&body))?;
            let [client, until] = ["client", "until"].map(|field| format_value(&ban[field]));
            print_result(request, &ban, || format!("{client} is banned until {until}\n"))
        }
        Some(BansCommand::Remove(BanArgs { client, request })) => {
            let path = format!("{BANS}?client={}", percent_encode(&client.to_string()));
            let ban = send_change(request, Method::DELETE, &path, RequestContent::default())?;
            print_result(request, &ban, || format!("The ban of {client} is removed\n"))
        }
    }
}
