//! `evenkeel report`: a summary of recent traffic and errors, with recommendations.

use clap::Args;
use evenkeel_core::report::Report;
use serde_json::Value;

use crate::api::client::RequestArgs;
use crate::api::client::error::{CliError, print_result};
use crate::api::client::format::{as_rows, format_value, missing_peers_text};
use crate::api::client::table::{Column, format_table};
use crate::api::client::transport::{block_on, get, percent_encode};

#[derive(Clone, Debug, Args)]
pub(crate) struct ReportArgs {
    /// Number of hours to look back, 1 to 744
    #[arg(long, value_name = "HOURS", default_value_t = 24)]
    hours: u16,
    #[command(flatten)]
    request: RequestArgs,
}

/// Runs `evenkeel report`.
pub(crate) fn report(args: &ReportArgs) -> Result<(), CliError> {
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

#[derive(Clone, Debug, Args)]
pub(crate) struct ForecastArgs {
    /// The region
    #[arg(value_name = "REGION")]
    region: String,
    /// Number of hours to forecast, 1 to 24
    #[arg(long, value_name = "HOURS", default_value_t = 1)]
    hours: u16,
    #[command(flatten)]
    request: RequestArgs,
}

const COLUMNS: [Column<Value>; 4] = [
    ("TIME", |point| format_value(&point["at"])),
    (">EXPECTED", |point| format_value(&point["value"])),
    (">LOW", |point| format_value(&point["low"])),
    (">HIGH", |point| format_value(&point["high"])),
];

/// Runs `evenkeel forecast`.
pub(crate) fn forecast(args: &ForecastArgs, color: bool) -> Result<(), CliError> {
    let path = format!("/api/v1/regions/{}/forecast?hours={}", percent_encode(&args.region), args.hours);
    let body = block_on(get(&args.request.api, &path))?.into_body()?;
    print_result(&args.request, &body, || forecast_text(&body, color))
}

fn forecast_text(body: &Value, color: bool) -> String {
    let mut text = String::new();
    for (key, name) in [("connections", "connections"), ("requests_per_second", "requests per second")] {
        let forecast = &body[key];
        if let Some(reason) = forecast["reason"].as_str() {
            text += &format!("No forecast for {name}: {reason}\n\n");
            continue;
        }
        let percent = format_value(&forecast["level_percent"]);
        let table = format_table(&COLUMNS, as_rows(&forecast["points"]), color);
        text += &format!("Forecast for {name}, {percent}% prediction interval\n{table}\n");
    }
    text + missing_peers_text(body).trim_start()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_forecast_shows_its_values_or_the_reason_why_there_are_none() {
        let point = json!({ "at": "2026-11-21T03:00:00.000Z", "value": 41.5, "low": 30.0, "high": 53.0 });
        let body = json!({
            "connections": { "level_percent": 90.0, "points": [point] },
            "requests_per_second": { "reason": "it needs 12 consecutive values, and there are 3" },
            "missing_peers": ["waw-1"],
        });
        let text = forecast_text(&body, false);
        assert!(text.contains("41.5") && text.contains("90.0% prediction interval"), "{text}");
        assert!(text.contains("No forecast for requests per second: it needs 12"), "{text}");
        assert!(text.ends_with("Incomplete: no response from waw-1\n"), "{text}");
    }
}
