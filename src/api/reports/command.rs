//! `evenkeel report`: a summary of recent traffic and errors, with recommendations.

use super::GetReport;
use super::forecast::{ForecastDetails, ForecastPointResponse, ForecastResponse, GetForecast, MetricForecast};
use crate::api::client::{CliError, Column, OperationArgs, format_table, missing_peers_text};

/// Runs `evenkeel report`.
pub(crate) async fn report(args: &OperationArgs<GetReport>) -> Result<(), CliError> {
    args.show(|_, body| body.report.to_string() + &missing_peers_text(&body.missing_peers))
        .await
}

const COLUMNS: [Column<ForecastPointResponse>; 4] = [
    ("TIME", |point| point.at.to_string()),
    (">EXPECTED", |point| point.value.to_string()),
    (">LOW", |point| point.low.to_string()),
    (">HIGH", |point| point.high.to_string()),
];

/// Runs `evenkeel forecast`.
pub(crate) async fn forecast(args: &OperationArgs<GetForecast>, color: bool) -> Result<(), CliError> {
    args.show(|_, body| forecast_text(&body, color)).await
}

fn forecast_text(body: &ForecastResponse, color: bool) -> String {
    let describe = |name: &str, forecast: &MetricForecast| match forecast {
        MetricForecast::Unknown { reason } => format!("No forecast for {name}: {reason}\n\n"),
        MetricForecast::Known(ForecastDetails {
            level_percent, points, ..
        }) => {
            let table = format_table(&COLUMNS, points, color);
            format!("Forecast for {name}, {level_percent}% prediction interval\n{table}\n")
        }
    };
    describe("connections", &body.connections)
        + &describe("requests per second", &body.requests_per_second)
        + missing_peers_text(&body.missing_peers).trim_start()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::api::tests::complete;

    #[test]
    fn a_forecast_shows_its_values_or_the_reason_why_there_are_none() {
        let point = json!({ "at": "2026-11-21T03:00:00.000Z", "value": 41.5, "low": 30.0, "high": 53.0 });
        let body = json!({
            "connections": { "level_percent": 90.0, "is_daily": false, "values": 12, "step_s": 300, "points": [point] },
            "requests_per_second": { "reason": "it needs 12 consecutive values, and there are 3" },
            "missing_peers": ["waw-1"],
        });
        let text = forecast_text(&complete(&body), false);
        assert!(
            text.contains("41.5") && text.contains("90% prediction interval"),
            "{text}"
        );
        assert!(
            text.contains("No forecast for requests per second: it needs 12"),
            "{text}"
        );
        assert!(text.ends_with("Incomplete: no data from waw-1\n"), "{text}");
    }
}
