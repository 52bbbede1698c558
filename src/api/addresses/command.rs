//! `evenkeel addresses`: lists floating addresses, and moves one.

use std::net::IpAddr;
use std::time::Duration;

use clap::{Args, Subcommand};
use evenkeel_core::model::{Cidr, PeerId};
use tokio::time::{sleep, timeout};

use super::allow::{AllowAddressesArgs, allow};
use super::{AddressPeerResponse, FloatingAddressResponse, ListAddresses, MoveAddress, MoveResponse};
use crate::api::client::{ApiConnection, CliError, Column, Reply, RequestArgs, format_list, or_dash, report_progress};
use crate::api::operation::{ListResponse, join_values};

/// Longest time to wait for the end of a move, which may need a command.
const MOVE_MAX: Duration = Duration::from_secs(120);
const MOVE_CHECK_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Clone, Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "A floating address is a [[shared.address]] in the catalog, or an [[address]] in the settings files \
                  of several peers. One of the peers holds it."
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
    Move(Box<MoveArgs>),
    /// Let this machine hold addresses: give its service the capabilities, and restart it
    Allow(AllowAddressesArgs),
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

/// Runs `evenkeel addresses` and its subcommands.
pub(crate) async fn addresses(args: &AddressesArgs, color: bool) -> Result<(), CliError> {
    match &args.command {
        None => {
            args.request
                .show(&ListAddresses {}, |list| addresses_text(&list, color))
                .await
        }
        Some(AddressesCommand::Move(args)) => move_address(args).await,
        Some(AddressesCommand::Allow(args)) => allow(args).await,
    }
}

async fn move_address(MoveArgs { address, to, request }: &MoveArgs) -> Result<(), CliError> {
    let moved = move_and_wait(&request.api, *address, to.clone()).await?;
    request.print_reply(&moved, |MoveResponse { to, .. }| format!("{to} holds {address}\n"))
}

/// Moves an address to the peer `to`, or by default to the best other peer, and waits until the move is complete.
pub(crate) async fn move_and_wait(
    api: &ApiConnection,
    address: IpAddr,
    to: Option<String>,
) -> Result<Reply<MoveResponse>, CliError> {
    let request = MoveAddress {
        address: address.to_string(),
        to,
    };
    let begun = api.call(&request).await?;
    let MoveResponse { from, to, .. } = begun.read()?;
    report_progress(format_args!("Moving {address} from {from} to {to}"));

    let has_moved = match timeout(MOVE_MAX, wait_for_move(api, address, &to)).await {
        Ok(outcome) => outcome?,
        Err(_elapsed) => false,
    };
    if !has_moved {
        return Err(CliError::new(
            format_args!("{to} has not taken {address}"),
            "`evenkeel addresses` shows why.",
        ));
    }
    Ok(begun)
}

/// Waits until no peer hands over or takes the address. Returns true if the peer `to` holds it then.
async fn wait_for_move(api: &ApiConnection, address: IpAddr, to: &PeerId) -> Result<bool, CliError> {
    loop {
        sleep(MOVE_CHECK_INTERVAL).await;
        let list = api.call(&ListAddresses {}).await?.read()?;
        let Some(floating) = list.items.iter().find(|item| item.address == address) else {
            return Ok(false);
        };

        let is_moving = |peer: &AddressPeerResponse| peer.state == "handing_over" || peer.state == "taking";
        if !floating.peers.iter().any(is_moving) {
            return Ok(floating.holder.as_ref() == Some(to));
        }
    }
}

const NO_ADDRESSES: &str = "\
No peer has a floating address. Run `sudo evenkeel addresses allow` on each machine, and add one to the catalog:

  [[shared.address]]
  address = \"192.0.2.10/24\"";

const COLUMNS: [Column<FloatingAddressResponse>; 5] = [
    ("ADDRESS", |floating| floating.address.to_string()),
    ("HOLDER", |floating| or_dash(floating.holder.as_ref())),
    ("SINCE", |floating| or_dash(floating.since.as_ref())),
    ("CAUSE", |floating| or_dash(floating.cause.as_ref())),
    ("PEERS", |floating| {
        let describe = |peer: &AddressPeerResponse| {
            let prefer = if peer.prefer { ", preferred" } else { "" };
            format!("{} ({}{prefer})", peer.peer, peer.state.replace('_', " "))
        };
        join_values(floating.peers.iter().map(describe))
    }),
];

fn addresses_text(list: &ListResponse<FloatingAddressResponse>, color: bool) -> String {
    let mut text = format_list(&COLUMNS, &list.items, NO_ADDRESSES, color);

    for FloatingAddressResponse { address, peers, .. } in &list.items {
        for AddressPeerResponse { peer, problem, .. } in peers {
            if let Some(problem) = problem {
                text += &format!("{address} at {peer}: {problem}\n");
            }
        }
    }

    if !list.missing_peers.is_empty() {
        text += &format!("No response from {}\n", join_values(&list.missing_peers));
    }
    text
}
