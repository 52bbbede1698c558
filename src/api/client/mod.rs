//! Options that several commands have.

pub(crate) mod address;
pub(crate) mod any_request;
pub(crate) mod call;
pub(crate) mod connection;
pub(crate) mod contexts;
pub(crate) mod error;
pub(crate) mod format;
pub(crate) mod table;
pub(crate) mod terminal;
pub(crate) mod transport;

use std::io::{self, BufRead, IsTerminal, Write};

use clap::Args;

use self::connection::ApiConnection;
use self::error::CliError;

/// Options of commands that send a request to a peer
#[derive(Clone, Debug, Args)]
pub(crate) struct RequestArgs {
    #[command(flatten)]
    pub(crate) api: ApiConnection,
    /// Print JSON, for scripts
    #[arg(long)]
    pub(crate) json: bool,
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
        _ => Err(CliError::new("Canceled: nothing was changed", "To confirm, answer y, or add --yes.")),
    }
}
