//! `evenkeel addresses`: lists floating addresses, and moves one.

use std::io::{self, Write};
use std::net::IpAddr;
use std::time::Duration;

use clap::{Args, Subcommand};
use evenkeel_core::model::Cidr;
use hyper::Method;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use crate::api::client::RequestArgs;
use crate::api::client::call::user_header;
use crate::api::client::error::{CliError, print_result};
use crate::api::client::format::{as_rows, format_value, join_values};
use crate::api::client::table::{Column, format_list};
use crate::api::client::transport::{RequestContent, api_error, block_on, get_all_pages, percent_encode, send};

const ADDRESSES: &str = "/api/v1/addresses";
/// Longest time to wait for the end of a move, which may need a command.
const MOVE_MAX: Duration = Duration::from_secs(120);
const MOVE_CHECK_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Clone, Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "A floating address is an [[address]] in the settings files of several peers. One of them holds it."
)]
pub(crate) struct AddressesArgs {
    #[command(flatten)]
    request: RequestArgs,
    #[command(subcommand)]
    command: Option<AddressesCommand>,
}

#[derive(Clone, Debug, Subcommand)]
enum AddressesCommand {
    /// Move an address to another peer; this ends WebSockets and other long connections to it
    Move(MoveArgs),
}

#[derive(Clone, Debug, Args)]
struct MoveArgs {
    /// The floating address
    #[arg(value_name = "ADDRESS", value_parser = |text: &str| text.parse::<Cidr>().map(|range| range.address()))]
    address: IpAddr,
    /// The next holder; default: the best other peer
    #[arg(value_name = "PEER")]
    to: Option<String>,
    #[command(flatten)]
    request: RequestArgs,
}

/// Runs `evenkeel addresses` and its subcommand.
pub(crate) fn addresses(args: &AddressesArgs, color: bool) -> Result<(), CliError> {
    match &args.command {
        None => {
            let list = block_on(get_all_pages(&args.request.api, ADDRESSES, ""))?;
            print_result(&args.request, &list, || addresses_text(&list, color))
        }
        Some(AddressesCommand::Move(args)) => block_on(move_address(args)),
    }
}

async fn move_address(MoveArgs { address, to, request }: &MoveArgs) -> Result<(), CliError> {
    let mut content = RequestContent::from_json(&json!({ "to": to }));
    content.fields.extend(user_header());
    let path = format!("{ADDRESSES}/{}/move", percent_encode(&address.to_string()));
    let begun = send(&request.api, Method::POST, &path, &content).await?;
    if !begun.status.is_success() {
        return Err(api_error(&begun.body));
    }
    let [from, to] = ["from", "to"].map(|field| format_value(&begun.body[field]));
    // There is no other place to report an error of standard error.
    let _ = writeln!(io::stderr(), "Moving {address} from {from} to {to}");
    let ended = async {
        loop {
            sleep(MOVE_CHECK_INTERVAL).await;
            let list = get_all_pages(&request.api, ADDRESSES, "").await?;
            let found = as_rows(&list["items"]).iter().find(|of| of["address"] == begun.body["address"]);
            let is_moving = |peer: &Value| peer["state"] == "handing_over" || peer["state"] == "taking";
            if !found.is_some_and(|of| as_rows(&of["peers"]).iter().any(is_moving)) {
                return Ok::<_, CliError>(found.is_some_and(|of| of["holder"] == begun.body["to"]));
            }
        }
    };
    if !timeout(MOVE_MAX, ended).await.unwrap_or(Ok(false))? {
        return Err(CliError::new(format_args!("{to} has not taken {address}"), "`evenkeel addresses` shows why."));
    }
    print_result(request, &begun.body, || format!("{to} holds {address}\n"))
}

const COLUMNS: [Column<Value>; 5] = [
    ("ADDRESS", |of| format_value(&of["address"])),
    ("HOLDER", |of| format_value(&of["holder"])),
    ("SINCE", |of| format_value(&of["since"])),
    ("CAUSE", |of| format_value(&of["cause"])),
    ("PEERS", |of| {
        let describe = |peer: &Value| {
            let prefer = if peer["prefer"] == true { ", preferred" } else { "" };
            format!("{} ({}{prefer})", format_value(&peer["peer"]), format_value(&peer["state"]).replace('_', " "))
        };
        as_rows(&of["peers"]).iter().map(describe).collect::<Vec<_>>().join(", ")
    }),
];

fn addresses_text(list: &Value, color: bool) -> String {
    let addresses = as_rows(&list["items"]);
    let mut text = format_list(&COLUMNS, addresses, "No peer has an [[address]] in its settings", color);
    for address in addresses {
        for peer in as_rows(&address["peers"]).iter().filter(|peer| !peer["problem"].is_null()) {
            let [address, problem, peer] = [&address["address"], &peer["problem"], &peer["peer"]].map(format_value);
            text += &format!("{address} at {peer}: {problem}\n");
        }
    }
    if !as_rows(&list["missing_peers"]).is_empty() {
        text += &format!("No response from {}\n", join_values(&list["missing_peers"]));
    }
    text
}
