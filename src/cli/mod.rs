//! The command line: runs commands, prints results to standard output and errors to standard error, and returns an exit
//! code. Commands for a running peer use only its API. `commands/` lists all commands.

mod addresses;
mod alerts;
mod api;
mod api_address;
mod api_user;
mod apply;
mod args;
mod bans;
mod catalog;
mod catalog_diff;
mod certificates;
mod check;
mod check_node;
mod client;
mod commands;
mod completions;
mod confirm;
mod connection;
mod context;
mod dashboard_setup;
mod demo;
mod drain;
mod electors;
mod endpoints;
mod events;
mod explain;
mod explain_dns;
mod failover;
mod file_watcher;
mod forecast;
mod format;
mod health;
mod history;
mod history_filter;
mod keygen;
mod leader;
mod man;
mod nodes;
mod options;
mod outcome;
mod passwd;
mod peers;
mod pools;
mod rebalance;
mod register;
mod reload;
mod repeat;
mod report;
mod restart;
mod run;
mod secret_file;
mod signals;
mod speed_test;
mod status;
mod table;
mod terminal;
mod token;
#[cfg(feature = "top")]
mod top;
mod users;
mod write;

use std::ffi::OsString;
use std::process::ExitCode;

/// Runs the command in `args`, whose first item is the name of the program. The exit code is 0 for success, 1 for a
/// failure, and 64 for wrong usage or settings.
pub fn main(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    signals::let_stops_end_first_process();
    let args: Vec<OsString> = args.into_iter().collect();
    if run::is_launcher(&args) {
        return run::run_launcher(&args);
    }
    let program = args.first().map_or("evenkeel".into(), |program| program.to_string_lossy().into_owned());
    let cli = match args::parse(args) {
        Ok(cli) => cli,
        Err(message) => {
            // This fails if the pipe is closed.
            let _ = message.print();
            return ExitCode::from(outcome::usage_exit_code(&message));
        }
    };
    let done = match cli.watch {
        None => cli.command.run(cli.color, &program),
        Some(every) => repeat::run_repeatedly(every, || cli.command.clone().run(cli.color, &program)),
    };
    outcome::print_error_and_get_exit_code(done)
}
