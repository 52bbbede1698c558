//! `evenkeel electors`: lists, adds and removes the peers that elect the leader.

use clap::{Args, Subcommand};
use hyper::Method;
use serde_json::{Value, json};

use crate::api::client::call::user_header;
use crate::api::client::error::{CliError, print_result};
use crate::api::client::format::{as_rows, format_value, join_values};
use crate::api::client::table::{Column, format_list};
use crate::api::client::transport::{RequestContent, block_on, get, percent_encode, send};
use crate::api::client::{RequestArgs, confirm};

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
    Add(ElectorArgs),
    /// Remove an elector; this needs a leader
    Remove(ElectorArgs),
    /// Remove a lost elector on this peer only, to recover from a permanent loss of quorum
    Forget(ForgetElectorArgs),
}

#[derive(Clone, Debug, Args)]
struct ForgetElectorArgs {
    /// The peer's id
    #[arg(value_name = "PEER")]
    peer: String,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    request: RequestArgs,
}

#[derive(Clone, Debug, Args)]
struct ElectorArgs {
    /// The peer's id
    #[arg(value_name = "PEER")]
    peer: String,
    #[command(flatten)]
    request: RequestArgs,
}

const ELECTORS: &str = "/api/v1/electors";

/// Runs `evenkeel electors` and its subcommands.
pub(crate) fn electors(args: &ElectorsArgs, color: bool) -> Result<(), CliError> {
    match &args.command {
        None => {
            let body = block_on(get(&args.request.api, ELECTORS))?.into_body()?;
            print_result(&args.request, &body, || {
                electors_table(as_rows(&body["items"]), color) + &warnings_text(&body)
            })
        }
        Some(ElectorsCommand::Add(ElectorArgs { peer, request })) => {
            change_electors(request, Method::POST, ELECTORS, RequestContent::from_json(&json!({ "id": peer })))
        }
        Some(ElectorsCommand::Remove(ElectorArgs { peer, request })) => {
            let path = format!("{ELECTORS}/{}", percent_encode(peer));
            change_electors(request, Method::DELETE, &path, RequestContent::default())
        }
        Some(ElectorsCommand::Forget(ForgetElectorArgs { peer, yes, request })) => {
            if !yes {
                let prompt =
                    format!("Is elector {peer} lost for good? If it comes back, there can be two leaders. Remove it?");
                confirm(request, &prompt)?;
            }
            let path = format!("{ELECTORS}/{}?forget=true", percent_encode(peer));
            change_electors(request, Method::DELETE, &path, RequestContent::default())
        }
    }
}

fn change_electors(
    request: &RequestArgs,
    method: Method,
    path: &str,
    mut content: RequestContent,
) -> Result<(), CliError> {
    content.fields.extend(user_header());
    let body = block_on(send(&request.api, method, path, &content))?.into_body()?;
    print_result(request, &body, || changed_electors_text(&body))
}

/// Formats the list of electors after one was added or removed.
fn changed_electors_text(body: &Value) -> String {
    let warning = body["warning"].as_str().map_or_else(String::new, |warning| format!("warning: {warning}\n"));
    let here = if body["here_alone"] == true {
        " (on this peer only). Run the same command on every remaining elector."
    } else {
        ""
    };
    format!("electors: {}{here}\n{warning}", join_values(&body["electors"]))
}

/// Formats electors as a table, or says that there are none, which is so before the first election.
pub(crate) fn electors_table(electors: &[Value], color: bool) -> String {
    const COLUMNS: [Column<Value>; 2] = [
        ("ELECTOR", |elector| format_value(&elector["id"])),
        ("STATE", |elector| match &elector["state"] {
            // A peer forgets others that have been dead for a while, and when it restarts.
            Value::Null => "unreachable".to_owned(),
            state => format_value(state),
        }),
    ];
    format_list(&COLUMNS, electors, "No electors yet", color)
}

/// Formats the warnings about the electors, one per line.
pub(crate) fn warnings_text(body: &Value) -> String {
    as_rows(&body["warnings"]).iter().map(|warning| format!("  warning: {}\n", format_value(warning))).collect()
}

/// Runs `evenkeel leader`.
pub(crate) fn leader(request: &RequestArgs, color: bool) -> Result<(), CliError> {
    let body = block_on(get(&request.api, "/api/v1/leader"))?.into_body()?;
    print_result(request, &body, || leader_text(&body, color))
}

fn leader_text(body: &Value, color: bool) -> String {
    let term = format_value(&body["term"]);
    let mut text = match body["leader"]["id"].as_str() {
        Some(id) => format!("Leader: {id}, term {term}, known to this peer since {}\n", format_value(&body["since"])),
        None => format!("No leader known to this peer, term {term}\n"),
    };
    if !body["waits_for"].is_null() {
        text += &format!("  reason: {}\n", format_value(&body["waits_for"]));
    }
    format!("{text}{}\n{}", warnings_text(body), electors_table(as_rows(&body["electors"]), color))
}
