//! Commands that show events, the history of nodes, reports and forecasts.

use clap::Subcommand;

use crate::api::client::error::CliError;
use crate::api::events::command as events;
use crate::api::events::command::EventsArgs;
use crate::api::history::command as history;
use crate::api::history::command::HistoryArgs;
use crate::api::reports::command::{ForecastArgs, ReportArgs};
use crate::api::reports::{command as forecast, command as report};

#[derive(Clone, Debug, Subcommand)]
pub(in crate::cli) enum ReportingCommand {
    /// List recent events of the cluster
    Events(EventsArgs),
    /// Show past events, metrics of nodes and speed tests
    History(HistoryArgs),
    /// Summarize recent traffic and errors, with recommendations
    Report(ReportArgs),
    /// Forecast the load of a region
    Forecast(ForecastArgs),
}

impl ReportingCommand {
    /// Runs the command.
    pub(super) fn run(&self, color: bool) -> Result<(), CliError> {
        match self {
            Self::Events(args) => events::events(args, color),
            Self::History(args) => history::history(args, color),
            Self::Report(args) => report::report(args),
            Self::Forecast(args) => forecast::forecast(args, color),
        }
    }
}
