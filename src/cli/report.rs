//! `evenkeel report`: a summary of recent traffic and errors, with recommendations.

use clap::Args;
use evenkeel_core::report::Report;

use super::client::{block_on, get};
use super::format::missing_peers_text;
use super::options::RequestArgs;
use super::outcome::{CliError, print_result};

#[derive(Clone, Debug, Args)]
pub(super) struct ReportArgs {
    /// Number of hours to look back, 1 to 744
    #[arg(long, value_name = "HOURS", default_value_t = 24)]
    hours: u16,
    #[command(flatten)]
    request: RequestArgs,
}

/// Runs `evenkeel report`.
pub(super) fn report(args: &ReportArgs) -> Result<(), CliError> {
    let path = format!("/api/v1/report?hours={}", args.hours);
    let body = block_on(get(&args.request.api, &path))?.into_body()?;
    let report: Report = serde_json::from_value(body.clone()).map_err(|error| {
        CliError::new(
            format!("Cannot read the report of the peer: {error}"),
            "The peer may run another version of Evenkeel. Update the older one.",
        )
    })?;
    print_result(&args.request, &body, || report.to_string() + &missing_peers_text(&body))
}
