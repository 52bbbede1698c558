//! The options, the connection to a peer, and the output that the commands of all subjects share.
//!
//! `call.rs` calls operations, `transport.rs` sends the requests, and `connection.rs` finds the address and the login.
//! `peer_choice.rs` connects to one of the peers behind that address.

pub(crate) mod address;
pub(crate) mod any_request;
pub(crate) mod call;
pub(crate) mod child_process;
pub(crate) mod connection;
pub(crate) mod contexts;
pub(crate) mod error;
pub(crate) mod format;
mod peer_choice;
pub(crate) mod secret_file;
pub(crate) mod table;
pub(crate) mod terminal;
pub(crate) mod transport;

use std::fmt::Display;
use std::io::{self, BufRead, IsTerminal, Write};

use clap::Args;
use serde::de::DeserializeOwned;
use serde_json::Value;

pub(crate) use self::call::{ApiCallError, Callable, Reply, retain_items};
pub(crate) use self::connection::ApiConnection;
pub(crate) use self::error::CliError;
pub(crate) use self::format::{
    describe_revision, format_count, format_duration, format_ms, format_number, format_warnings, missing_peers_text,
    or_dash, with_warnings,
};
pub(crate) use self::table::{Column, format_list, format_response, format_table};

/// Options of commands that send a request to a peer
#[derive(Clone, Debug, Args)]
pub(crate) struct RequestArgs {
    #[command(flatten)]
    pub(crate) api: ApiConnection,
    /// Print JSON, for scripts
    #[arg(long)]
    pub(crate) json: bool,
}

impl RequestArgs {
    /// Calls an operation, and prints its response: with `--json` as the peer has sent it, and else as a text.
    pub(crate) async fn show<O: Callable>(
        &self,
        operation: &O,
        text: impl FnOnce(O::Response) -> String,
    ) -> Result<(), CliError> {
        self.print_reply(&self.api.call(operation).await?, text)
    }

    /// Prints a response like [`RequestArgs::show`]. With `--json`, this version need not understand it.
    pub(crate) fn print_reply<T: DeserializeOwned>(
        &self,
        reply: &Reply<T>,
        text: impl FnOnce(T) -> String,
    ) -> Result<(), CliError> {
        self.print(
            &reply.json,
            &if self.json { String::new() } else { text(reply.read()?) },
        )
    }

    /// Prints the result of a command: with `--json` the JSON, and else the text.
    pub(crate) fn print(&self, json: &Value, text: &str) -> Result<(), CliError> {
        let mut out = io::stdout().lock();
        Ok(if self.json {
            writeln!(out, "{json}")
        } else {
            out.write_all(text.as_bytes())
        }?)
    }
}

/// The arguments of a command that are the input of an operation
#[derive(Clone, Debug, Args)]
pub(crate) struct OperationArgs<O: Args> {
    #[command(flatten)]
    pub(crate) operation: O,
    #[command(flatten)]
    pub(crate) request: RequestArgs,
}

impl<O: Args + Callable> OperationArgs<O> {
    /// Calls the operation, and prints its response. The function `text` also gets the input.
    pub(crate) async fn show(&self, text: impl FnOnce(&O, O::Response) -> String) -> Result<(), CliError> {
        self.request
            .show(&self.operation, |response| text(&self.operation, response))
            .await
    }
}

/// Prints a line about the progress of a command to standard error.
pub(crate) fn report_progress(line: impl Display) {
    // There is no other place to report an error of standard error.
    let _ = writeln!(io::stderr(), "{line}");
}

/// Options of commands that list pools or nodes
#[derive(Clone, Debug, Args)]
pub(crate) struct PoolArgs {
    #[command(flatten)]
    pub(crate) request: RequestArgs,
    /// Only this pool
    #[arg(long)]
    pub(crate) pool: Option<String>,
}

/// Parses the time between two updates of a display, in seconds.
pub(crate) fn parse_interval(text: &str) -> Result<u16, String> {
    let seconds = text.parse().ok().filter(|seconds| (1..=3_600).contains(seconds));
    seconds.ok_or_else(|| "write a number of seconds from 1 to 3600".to_owned())
}

/// Asks the user to confirm a change, with this question. Returns an error if the user declines, or if there can be no
/// prompt: with `--json`, or without a terminal.
pub(crate) fn confirm(request: &RequestArgs, question: &str) -> Result<(), CliError> {
    if request.json || !io::stdin().is_terminal() {
        let why = if request.json {
            "Confirmation required: there is no prompt with --json"
        } else {
            "Confirmation required, but there is no terminal for a prompt"
        };
        return Err(CliError::new(why, "To continue without a prompt, add --yes."));
    }

    write!(io::stderr(), "{question} [y/N] ")?;
    let mut answer = String::new();
    io::stdin().lock().read_line(&mut answer)?;

    match answer.trim() {
        "y" | "yes" | "Y" | "Yes" => Ok(()),
        _ => Err(CliError::new(
            "Canceled: nothing was changed",
            "To confirm, answer y, or add --yes.",
        )),
    }
}
