//! All commands, in the order of the help. Each group of them has a file with their names, descriptions and arguments,
//! and with the function that runs them.

mod cluster;
mod local;
mod operation;
mod reporting;

use clap::Subcommand;

use self::cluster::ClusterCommand;
use self::local::LocalCommand;
use self::operation::OperationCommand;
use self::reporting::ReportingCommand;
use super::check::{self, CheckArgs};
use super::run::RunArgs;
use crate::api::client::error::CliError;
use crate::api::restart::command as restart;
use crate::api::restart::command::RestartArgs;

#[derive(Clone, Debug, Subcommand)]
pub(super) enum Command {
    /// Run one peer until SIGTERM or Ctrl-C
    Run(RunArgs),
    /// Restart a peer without downtime, such as after an upgrade
    Restart(RestartArgs),
    /// Check a settings file and list its errors, with line and key
    Check(CheckArgs),
    #[command(flatten)]
    Cluster(ClusterCommand),
    #[command(flatten)]
    Operation(OperationCommand),
    #[command(flatten)]
    Reporting(ReportingCommand),
    #[command(flatten)]
    Local(LocalCommand),
}

impl Command {
    /// Runs the command. `program` is the name by which this program was called.
    pub(super) fn run(self, color: bool, program: &str) -> Result<(), CliError> {
        match self {
            Self::Run(args) => super::run::run(args),
            Self::Restart(args) => restart::restart(&args),
            Self::Check(args) => check::check(&args, color),
            Self::Cluster(command) => command.run(color),
            Self::Operation(command) => command.run(color),
            Self::Reporting(command) => command.run(color),
            Self::Local(command) => command.run(color, program),
        }
    }
}
