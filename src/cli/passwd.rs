//! `evenkeel passwd`: creates an API user with a password, as a section for a settings file.

use std::io::{self, BufRead, IsTerminal, Write};

use clap::Args;
use zeroize::Zeroizing;

use super::api_user::{parse_user_name, user_section};
use super::outcome::CliError;
use super::terminal;
use crate::api::access::{PasswordHash, UserRole};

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

/// Minimum number of characters of a password (NIST SP 800-63B section 5.1.1.1).
const PASSWORD_CHARS_MIN: usize = 8;

/// Runs `evenkeel passwd`.
pub(super) fn passwd(args: &PasswdArgs) -> Result<(), CliError> {
    let name = parse_user_name(&args.name)?;
    let hash = hash_new_password(name.as_str())?;
    let section = user_section(&name, args.role);
    Ok(writeln!(io::stdout().lock(), "{section}password_hash = \"{hash}\"")?)
}

/// Reads a new password for a user, and returns its hash.
pub(super) fn hash_new_password(name: &str) -> Result<PasswordHash, CliError> {
    let password = read_password(name)?;
    if password.chars().count() < PASSWORD_CHARS_MIN {
        let message = format!("The password is too short: it needs at least {PASSWORD_CHARS_MIN} characters");
        return Err(CliError::new(message, "For example, use four random words."));
    }
    PasswordHash::of(&password).map_err(|error| CliError::new(error, "Nothing was changed."))
}

/// Returns the password in a line: without the end of the line, and without the byte order mark that editors on Windows
/// write.
fn password_in_line(line: &str) -> &str {
    line.trim_start_matches('\u{feff}').trim_end_matches(['\n', '\r'])
}

fn read_password(name: &str) -> Result<Zeroizing<String>, CliError> {
    if !io::stdin().is_terminal() {
        let mut line = Zeroizing::new(String::new());
        let read = io::stdin().lock().read_line(&mut line);
        read.map_err(|error| {
            CliError::new(
                format_args!("Cannot read the password: {error}"),
                "Write the password to standard input, as UTF-8.",
            )
        })?;
        return Ok(Zeroizing::new(password_in_line(&line).to_owned()));
    }
    let ask = |prompt: &str| {
        terminal::prompt_password(prompt).map_err(|error| {
            CliError::new(
                format_args!("Cannot prompt for the password: {error}"),
                "Write the password to standard input.",
            )
        })
    };
    let password = ask(&format!("New password for {name}: "))?;
    if *ask("Repeat the password: ")? != *password {
        return Err(CliError::new("The passwords do not match", "Nothing was changed. Try again."));
    }
    Ok(password)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_has_no_line_ending_and_no_byte_order_mark() {
        for line in ["correct horse\n", "correct horse\r\n", "\u{feff}correct horse\r\n", "correct horse"] {
            assert_eq!(password_in_line(line), "correct horse", "{line:?}");
        }
    }
}
