//! Result of a command: its output, its error message and its exit code.

use std::fmt::{self, Display};
use std::io::{self, Write};
use std::process::ExitCode;

use evenkeel_core::telemetry::log;

/// Exit code of a failed command.
pub(crate) const FAILED: u8 = 1;
/// Exit code for wrong usage or settings (`EX_USAGE` in sysexits.h).
pub(crate) const USAGE: u8 = 64;

/// Error of a command.
#[derive(Debug)]
pub(crate) enum CliError {
    /// A general error, with a hint.
    Failed { message: String, hint: String },
    /// Errors in the settings, as formatted by `config`.
    Settings(String),
    /// The command has already printed its error. Contains the exit code.
    Reported(u8),
    /// Writing to standard output failed.
    Output(io::Error),
}

impl CliError {
    /// Creates the error of a command from what happened and what to do.
    pub(crate) fn new(message: impl Display, hint: impl Display) -> Self {
        Self::Failed {
            message: message.to_string(),
            hint: hint.to_string(),
        }
    }

    /// Creates the result for errors in the settings that were already printed.
    pub(crate) fn printed_settings_error() -> Self {
        Self::Reported(USAGE)
    }
}

/// Writes what happened, without the hint.
impl Display for CliError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Failed { message, .. } => f.write_str(message),
            Self::Settings(faults) => f.write_str(faults),
            Self::Reported(code) => write!(f, "exit code {code}"),
            Self::Output(error) => error.fmt(f),
        }
    }
}

impl From<io::Error> for CliError {
    fn from(error: io::Error) -> Self {
        Self::Output(error)
    }
}

/// Prints the log and the error of a command, if there is one, and returns the exit code.
pub(crate) fn print_error_and_get_exit_code(done: Result<(), CliError>) -> ExitCode {
    let is_read = log::flush();
    let Err(failure) = done else { return ExitCode::SUCCESS };
    let (code, text) = exit_code_and_text(failure);
    if is_read && !text.is_empty() {
        // There is no other place to report an error of standard error.
        let _ = writeln!(io::stderr(), "{}", text.trim_end());
    }
    ExitCode::from(code)
}

fn exit_code_and_text(failure: CliError) -> (u8, String) {
    match failure {
        CliError::Failed { message, hint } => (FAILED, format!("evenkeel: {message}\n  {hint}")),
        CliError::Settings(faults) => (USAGE, faults),
        CliError::Reported(code) => (code, String::new()),
        // The reader of the pipe has closed it, as `| head` does, so this is not an error.
        CliError::Output(error) if error.kind() == io::ErrorKind::BrokenPipe => (0, String::new()),
        CliError::Output(error) => (FAILED, format!("evenkeel: Cannot write to standard output: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_codes_are_0_1_and_64() {
        let code = |failure| exit_code_and_text(failure).0;
        assert_eq!(code(CliError::new("it broke", "mend it")), 1);
        assert_eq!(code(CliError::Settings("line 3".into())), 64);
        assert_eq!(code(CliError::printed_settings_error()), 64);
        assert_eq!(code(io::Error::from(io::ErrorKind::BrokenPipe).into()), 0);
        assert_eq!(code(io::Error::from(io::ErrorKind::StorageFull).into()), 1);
    }

    #[test]
    fn a_failure_shows_the_cause_and_a_hint() {
        assert_eq!(
            exit_code_and_text(CliError::new("it broke", "mend it")).1,
            "evenkeel: it broke\n  mend it"
        );
    }
}
