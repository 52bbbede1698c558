//! Prompt for confirmation before a change.

use std::io::{self, BufRead, IsTerminal, Write};

use super::options::RequestArgs;
use super::outcome::CliError;

/// Asks the user to confirm a change, with this question. Returns an error if the user declines, or if there can be no
/// prompt: with `--json`, or without a terminal.
pub(super) fn confirm(request: &RequestArgs, question: &str) -> Result<(), CliError> {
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
