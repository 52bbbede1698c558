//! Width of the terminal, and password prompts.

use std::fs::File;
use std::io::{self, BufRead, BufReader, IsTerminal, Write};

use evenkeel_core::login::PasswordHash;
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};
use zeroize::Zeroizing;

use super::error::CliError;
use crate::api::users::PASSWORD_CHARS_MIN;

/// Returns the number of columns of the terminal; `None` if standard output is not a terminal.
pub(crate) fn width() -> Option<u16> {
    rustix::termios::tcgetwinsize(io::stdout())
        .ok()
        .map(|size| size.ws_col)
        .filter(|width| *width > 0)
}

/// Prompts for a password on the terminal of this process, even if standard input is redirected. The input is not
/// displayed.
pub(crate) fn prompt_password(prompt: &str) -> io::Result<Zeroizing<String>> {
    let terminal = File::options().read(true).write(true).open("/dev/tty");
    let terminal = terminal.map_err(|error| io::Error::new(error.kind(), "this command has no terminal"))?;
    let hidden = HiddenInput::new(&terminal)?;
    (&terminal).write_all(prompt.as_bytes())?;
    let mut line = Zeroizing::new(String::new());
    BufReader::new(&terminal).read_line(&mut line)?;
    drop(hidden);
    (&terminal).write_all(b"\n")?;
    let password = line
        .strip_suffix('\n')
        .map(|typed| typed.strip_suffix('\r').unwrap_or(typed));
    password
        .map(|typed| Zeroizing::new(typed.to_owned()))
        .ok_or_else(|| io::Error::other("no password was entered"))
}

/// A terminal with echo turned off, until this is dropped.
struct HiddenInput<'t>(&'t File, Termios);

impl<'t> HiddenInput<'t> {
    fn new(terminal: &'t File) -> io::Result<Self> {
        let before = tcgetattr(terminal)?;
        let mut hidden = before.clone();
        hidden.local_modes -= LocalModes::ECHO;
        tcsetattr(terminal, OptionalActions::Flush, &hidden)?;
        Ok(Self(terminal, before))
    }
}

impl Drop for HiddenInput<'_> {
    fn drop(&mut self) {
        // This fails only if the terminal no longer exists.
        let _ = tcsetattr(self.0, OptionalActions::Flush, &self.1);
    }
}

/// Reads a new password for a user, and returns its hash.
pub(crate) fn hash_new_password(name: &str) -> Result<PasswordHash, CliError> {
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
        prompt_password(prompt).map_err(|error| {
            CliError::new(
                format_args!("Cannot prompt for the password: {error}"),
                "Write the password to standard input.",
            )
        })
    };

    let password = ask(&format!("New password for {name}: "))?;
    if *ask("Repeat the password: ")? != *password {
        return Err(CliError::new(
            "The passwords do not match",
            "Nothing was changed. Try again.",
        ));
    }
    Ok(password)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_has_no_line_ending_and_no_byte_order_mark() {
        for line in [
            "correct horse\n",
            "correct horse\r\n",
            "\u{feff}correct horse\r\n",
            "correct horse",
        ] {
            assert_eq!(password_in_line(line), "correct horse", "{line:?}");
        }
    }
}
