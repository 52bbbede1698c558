//! The tokens that `evenkeel context set --token-stdin` saves. Each has a private file beside the file of the contexts,
//! which has only the path.

use std::fs::{self, DirBuilder};
use std::io::{self, BufRead, ErrorKind, IsTerminal, Read};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use evenkeel_core::sys::Rng;
use zeroize::Zeroizing;

use crate::api::client::terminal::prompt_password;
use crate::api::client::{CliError, secret_file};

const FOLDER: &str = "context-tokens";
/// Maximum length of the line with a token.
const LINE_BYTES_MAX: u16 = 4_096;

/// Reads a token from standard input, and returns the file in which it is saved. The file is always a new one, so that
/// no command sends the new token to the context's old address.
pub(crate) fn save_token_from_stdin(contexts_file: &Path) -> Result<PathBuf, CliError> {
    let hint = "Write the output of `evenkeel tokens create` to standard input. The contexts were not changed.";
    let line = read_line().map_err(|error| CliError::new(format!("Cannot read the token: {error}"), hint))?;
    let token =
        token_in_line(&line).ok_or_else(|| CliError::new("The first line of the input is not a token", hint))?;

    let folder = contexts_file.with_file_name(FOLDER);
    let file = folder.join(format!("{:016x}", Rng::new().bits()));
    let cannot_write = |error: io::Error| {
        CliError::new(
            format!("Cannot write {}: {error}", file.display()),
            "The contexts were not changed.",
        )
    };
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&folder)
        .map_err(cannot_write)?;
    secret_file::create(&file, token).map_err(cannot_write)?;
    Ok(file)
}

/// Returns true for a file of [`save_token_from_stdin`].
pub(crate) fn is_saved_token(contexts_file: &Path, token_file: &Path) -> bool {
    token_file.parent() == Some(contexts_file.with_file_name(FOLDER).as_path())
}

/// Deletes a file of [`save_token_from_stdin`]. A file in another folder belongs to the user, and stays.
pub(crate) fn remove_saved_token(contexts_file: &Path, token_file: &Path) -> Result<(), CliError> {
    if !is_saved_token(contexts_file, token_file) {
        return Ok(());
    }

    match fs::remove_file(token_file) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(CliError::new(
            format!("Cannot delete {}: {error}", token_file.display()),
            "No context uses the token in this file. Delete the file yourself.",
        )),
        _ => Ok(()),
    }
}

fn read_line() -> io::Result<Zeroizing<String>> {
    if io::stdin().is_terminal() {
        return prompt_password("Token: ");
    }

    let mut line = Zeroizing::new(String::new());
    io::stdin()
        .lock()
        .take(u64::from(LINE_BYTES_MAX) + 1)
        .read_line(&mut line)?;
    Ok(line)
}

/// Returns the token in a line, if it has only the characters of RFC 6750 section 2.1.
fn token_in_line(line: &str) -> Option<&str> {
    let token = line.trim_start_matches('\u{feff}').trim();
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~+/=".contains(&byte);
    let is_complete = line.len() <= usize::from(LINE_BYTES_MAX);
    (is_complete && !token.is_empty() && token.bytes().all(is_allowed)).then_some(token)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_has_one_token_and_nothing_else() {
        assert_eq!(token_in_line("\u{feff}evk_1_a-b \r\n"), Some("evk_1_a-b"));
        for line in ["", "\n", "Bearer evk_1", r#"{"token":"evk_1"}"#, &"a".repeat(4_097)] {
            assert_eq!(token_in_line(line), None);
        }
    }
}
