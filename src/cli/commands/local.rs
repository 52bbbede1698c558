//! Commands that need no running peer: they prepare settings, logins and the shell, or run a demo.

use clap::Subcommand;

use crate::api::client::contexts as context;
use crate::api::client::contexts::ContextArgs;
use crate::api::client::error::CliError;
use crate::cli::completions::{self, CompletionsArgs};
use crate::cli::dashboard_setup::{self, DashboardSetupArgs};
use crate::cli::demo::{self, DemoArgs};
use crate::cli::keygen::{self, KeygenArgs};
use crate::cli::man::{self, ManualArgs};
use crate::cli::passwd::{self, PasswdArgs};
use crate::cli::token::{self, TokenArgs};

#[derive(Clone, Debug, Subcommand)]
pub(in crate::cli) enum LocalCommand {
    /// Generate a cluster key, the shared secret of all peers
    Keygen(KeygenArgs),
    /// Create an API user with a password, and print the settings for it
    Passwd(PasswdArgs),
    /// Create an API token for a program, and print the settings for it
    Token(TokenArgs),
    /// Create a certificate and a login for the dashboard, and print the settings for them
    DashboardSetup(DashboardSetupArgs),
    /// List or change contexts: saved API addresses and logins of clusters
    Context(ContextArgs),
    /// Print a completion script for your shell
    Completions(CompletionsArgs),
    /// Print the manual page, or write a page for each command
    Man(ManualArgs),
    /// Run a demo cluster of three peers and three sample nodes in one process
    Demo(DemoArgs),
}

impl LocalCommand {
    /// Runs the command. `program` is the name by which this program was called.
    pub(super) fn run(&self, color: bool, program: &str) -> Result<(), CliError> {
        match self {
            Self::Keygen(args) => keygen::keygen(args),
            Self::Passwd(args) => passwd::passwd(args),
            Self::Token(args) => token::token(args),
            Self::DashboardSetup(args) => dashboard_setup::dashboard_setup(args),
            Self::Context(args) => context::context(args, color),
            Self::Completions(args) => completions::completions(args),
            Self::Man(args) => man::man(args),
            Self::Demo(args) => demo::demo(args, program),
        }
    }
}
