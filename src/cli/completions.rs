//! `evenkeel completions`: completion scripts for shells.

use std::io::{self, Write};

use clap::Args;

use super::args::command;
use crate::api::client::error::CliError;

#[derive(Clone, Debug, Args)]
pub(super) struct CompletionsArgs {
    /// Name of the shell
    #[arg(value_enum)]
    shell: clap_complete::Shell,
}

/// Runs `evenkeel completions`.
pub(super) fn completions(args: &CompletionsArgs) -> Result<(), CliError> {
    let mut text = Vec::new();
    clap_complete::generate(args.shell, &mut command(), "evenkeel", &mut text);
    Ok(io::stdout().lock().write_all(&text)?)
}
