//! `evenkeel man`: manual pages.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::{Args, Command};

use super::args::command;
use crate::api::client::error::CliError;

#[derive(Clone, Debug, Args)]
pub(super) struct ManualArgs {
    /// Folder for the pages of all commands; default: print only the main page
    #[arg(value_name = "FOLDER")]
    folder: Option<PathBuf>,
}

/// Runs `evenkeel man`.
pub(super) fn man(args: &ManualArgs) -> Result<(), CliError> {
    let Some(folder) = &args.folder else {
        let mut text = Vec::new();
        clap_mangen::Man::new(command()).render(&mut text)?;
        return Ok(io::stdout().lock().write_all(&text)?);
    };

    let mut command = command();
    command.build();
    let pages = write_pages(folder, &command, "evenkeel").map_err(|error| {
        CliError::new(
            format_args!("Cannot write to {}: {error}", folder.display()),
            "Use an existing folder.",
        )
    })?;

    Ok(writeln!(
        io::stdout().lock(),
        "{pages} manual pages written to {}",
        folder.display()
    )?)
}

/// Writes a manual page for a command and each of its subcommands, and returns their number.
fn write_pages(folder: &Path, command: &Command, name: &str) -> io::Result<usize> {
    let mut text = Vec::new();
    clap_mangen::Man::new(command.clone().display_name(name.to_owned()))
        .title(name)
        .render(&mut text)?;
    std::fs::write(folder.join(format!("{name}.1")), text)?;

    let mut pages = 1;
    for subcommand in command.get_subcommands() {
        if !subcommand.is_hide_set() && subcommand.get_name() != "help" {
            pages += write_pages(folder, subcommand, &format!("{name}-{}", subcommand.get_name()))?;
        }
    }
    Ok(pages)
}
