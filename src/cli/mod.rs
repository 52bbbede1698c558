//! The command line: runs commands, prints results to standard output and errors to standard error, and returns an exit
//! code. Commands for a running peer use only its API. `commands.rs` lists all commands.

mod api_user;
mod args;
mod check;
mod commands;
mod completions;
mod dashboard_setup;
mod demo;
mod help;
mod import;
mod keygen;
mod man;
mod passwd;
mod run;
mod token;

use std::ffi::OsString;
use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;
use std::time::Duration;

use tokio::time::sleep;

use crate::api::client::error::CliError;
use crate::api::client::transport::block_on;

/// Runs the command in `args`, whose first item is the name of the program. The exit code is 0 for success, 1 for a
/// failure, and 64 for wrong usage or settings.
pub fn main(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    crate::signals::let_stops_end_first_process();

    let args: Vec<OsString> = args.into_iter().collect();
    if crate::process::is_launcher(&args) {
        return crate::process::run_launcher(&args);
    }

    let program = args
        .first()
        .map_or("evenkeel".into(), |program| program.to_string_lossy().into_owned());
    let cli = match args::parse(args) {
        Ok(cli) => cli,
        Err(message) => {
            // This fails if the pipe is closed.
            let _ = message.print();
            return ExitCode::from(args::usage_exit_code(&message));
        }
    };

    let result = match cli.watch {
        None => cli.command.run(cli.color, &program),
        Some(every) => run_repeatedly(every, || cli.command.run(cli.color, &program)),
    };
    crate::api::client::error::print_error_and_get_exit_code(result)
}

/// Terminal sequence that moves the cursor to the top left corner and clears the screen.
const CLEAR_SCREEN: &str = "\x1b[H\x1b[J";

/// Calls the function `show` at this interval until it fails or the process is stopped.
pub(crate) fn run_repeatedly(every: Duration, mut show: impl FnMut() -> Result<(), CliError>) -> Result<(), CliError> {
    loop {
        let mut out = io::stdout();
        if out.is_terminal() {
            out.write_all(CLEAR_SCREEN.as_bytes())?;
        }
        // The output may be buffered behind the sequence that clears the screen, an error is not.
        out.flush()?;

        show()?;
        out.flush()?;

        block_on(async {
            sleep(every).await;
            Ok(())
        })?;
    }
}
