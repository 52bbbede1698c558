//! `evenkeel passwd`: creates an API user with a password, as a section for a settings file.

use std::io::{self, Write};

use clap::Args;

use super::api_user::{parse_user_name, user_section};
use crate::api::access::UserRole;
use crate::api::client::error::CliError;
use crate::api::client::terminal::hash_new_password;

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Add the output to the settings file of each peer that the user may access. Running peers load it on SIGHUP. The \
password is read from the terminal. Without a terminal, it is the first line of standard input.")]
pub(super) struct PasswdArgs {
    /// The user's name
    #[arg(value_name = "NAME", default_value = "admin")]
    name: String,
    /// Role of the user
    #[arg(long, value_enum, default_value_t = UserRole::Admin)]
    role: UserRole,
}

/// Runs `evenkeel passwd`.
pub(super) fn passwd(args: &PasswdArgs) -> Result<(), CliError> {
    let name = parse_user_name(&args.name)?;
    let hash = hash_new_password(name.as_str())?;
    let section = user_section(&name, args.role);
    Ok(writeln!(io::stdout().lock(), "{section}password_hash = \"{hash}\"")?)
}
