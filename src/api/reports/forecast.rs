//! Forecasts of the load of a region.

use evenkeel_control::history::{HistoryFilter, HistoryKind, HistoryQuery, Resolution};
use evenkeel_core::model::{NodeSample, PeerId, RegionName};
use evenkeel_core::report::{Forecast, ForecastError, SeriesMetric, TimeSeries, forecast, round_hundredths};
use evenkeel_core::sys::{self, spawn_blocking};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{query_with_largest_page, report_error};
use crate::api::operation::{
    ApiError, ApiRoute, Call, HOUR_MS, Operation, find_name, group_by_region, now_rfc3339, rfc3339_from_ms,
};
use crate::peer::Handles;

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "Forecast")]
pub(crate) struct ForecastResponse {
    region: RegionName,
    /// The same as `region`.
    country: RegionName,
    hours: u64,
    generated_at: String,
    pub(super) connections: MetricForecast,
    pub(super) requests_per_second: MetricForecast,
    pub(super) missing_peers: Vec<PeerId>,
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
pub(crate) struct GetForecast {
    /// The region.
    region: String,
    /// Number of hours to forecast, 1 to 24; default: 1.
    #[cfg_attr(
        feature = "cli",
        arg(long, default_value = "1", help = "Number of hours to forecast, 1 to 24")
    )]
    #[schemars(range(min = 1, max = 24))]
    hours: Option<u16>,
}

impl Operation for GetForecast {
    const ROUTE: ApiRoute = ApiRoute::get("/api/v1/regions/{region}/forecast", "Forecast the load of a region");
    type Response = ForecastResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let hours = self.hours.map_or(1, u64::from);
        let region = find_name(
            "region",
            &self.region,
            group_by_region(&call.handles.view.load(), None).into_keys(),
        )?;

        let now_ms = sys::wall_now_ms();
        // Two weeks of hourly samples show the daily pattern; a day of five-minute samples shows the current trend.
        let query_last_hours = |past_hours: u64, resolution| HistoryQuery {
            only: HistoryFilter {
                region: Some(region.clone()),
                ..HistoryFilter::default()
            },
            ..query_with_largest_page(
                HistoryKind::Regions(resolution),
                now_ms.saturating_sub(past_hours * HOUR_MS),
                now_ms,
            )
        };
        let (hourly_samples, mut missing_peers) =
            region_samples(&call.handles, query_last_hours(14 * 24, Resolution::Hour)).await;
        let (recent_samples, missing_recently) =
            region_samples(&call.handles, query_last_hours(24, Resolution::FiveMinutes)).await;
        missing_peers.extend(missing_recently);
        missing_peers.sort_unstable();
        missing_peers.dedup();

        let view = call.handles.view.load();
        // This peer cannot see whether other peers store a history, so any ordinary peer that responded counts.
        let may_others_have_history = view
            .members()
            .ordinary()
            .any(|member| member != view.members().own() && !missing_peers.contains(&member.id));
        let has_history = call.handles.history.counts().is_some() || may_others_have_history;

        let forecasting = spawn_blocking(move || {
            let forecast_of =
                |metric| forecast_metric(&hourly_samples, &recent_samples, has_history, metric, hours, now_ms);
            (
                forecast_of(SeriesMetric::Connections),
                forecast_of(SeriesMetric::RequestsPerSecond),
            )
        });
        let (connections, requests_per_second) = forecasting.await.map_err(report_error)?;

        Ok(ForecastResponse {
            country: region.clone(),
            region,
            hours,
            generated_at: now_rfc3339(),
            connections,
            requests_per_second,
            missing_peers,
        })
    }
}

/// Forecasts a metric for the next `hours`: from the daily pattern in `hourly_samples` if there is one, and otherwise
/// from the trend in `recent_samples`. If there is no forecast, the result has the reason. `has_history` is true if
/// some peer may store a history.
fn forecast_metric(
    hourly_samples: &[NodeSample],
    recent_samples: &[NodeSample],
    has_history: bool,
    metric: SeriesMetric,
    hours: u64,
    now_ms: u64,
) -> MetricForecast {
    const FIVE_MINUTES_MS: u64 = HOUR_MS / 12;

    let result = if let Some(series) = TimeSeries::from_samples(hourly_samples, metric, HOUR_MS, now_ms)
        && let Ok(long_term) = forecast_hours(&series, HOUR_MS, hours, now_ms)
        && long_term.is_daily
    {
        Ok(long_term)
    } else if let Some(series) = TimeSeries::from_samples(recent_samples, metric, FIVE_MINUTES_MS, now_ms) {
        forecast_hours(&series, FIVE_MINUTES_MS, hours, now_ms)
    } else if has_history {
        Err(ForecastError::TooFewValues {
            values: 0,
            step_ms: FIVE_MINUTES_MS,
        })
    } else {
        let reason = "this peer keeps no history. Set \"enabled = true\" in [history] of its settings file.";
        return MetricForecast::Unknown {
            reason: reason.to_owned(),
        };
    };

    match result {
        Ok(forecast) => MetricForecast::Known(ForecastDetails::from_forecast(&forecast, now_ms)),
        Err(error) => MetricForecast::Unknown {
            reason: error.to_string(),
        },
    }
}

/// Forecasts a series from its last value, which may be in the past, until `hours` after `now_ms`.
fn forecast_hours(series: &TimeSeries, step_ms: u64, hours: u64, now_ms: u64) -> Result<Forecast, ForecastError> {
    const STEPS_MAX: usize = 1_000;
    let behind_ms = now_ms.saturating_sub(series.last_at_ms);
    let steps = (hours * HOUR_MS + behind_ms).div_ceil(step_ms);
    forecast(series, usize::try_from(steps).unwrap_or(usize::MAX).min(STEPS_MAX))
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[serde(untagged)]
pub(crate) enum MetricForecast {
    Known(ForecastDetails),
    Unknown { reason: String },
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
pub(crate) struct ForecastDetails {
    /// Probability that the real value is between `low` and `high`, in percent.
    pub(crate) level_percent: f64,
    /// True if the forecast uses the daily pattern.
    pub(crate) is_daily: bool,
    /// Number of past values that the forecast uses, and the interval between them.
    pub(crate) values: usize,
    pub(crate) step_s: u64,
    pub(crate) points: Vec<ForecastPointResponse>,
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "ForecastPoint")]
pub(crate) struct ForecastPointResponse {
    pub(crate) at: String,
    pub(crate) value: f64,
    pub(crate) low: f64,
    pub(crate) high: f64,
}

impl ForecastDetails {
    fn from_forecast(forecast: &Forecast, now_ms: u64) -> Self {
        let step_ms = forecast.step_s * 1_000;
        let to_come = forecast.points.iter().filter(|point| point.at_ms + step_ms > now_ms);
        let points = to_come.map(|point| ForecastPointResponse {
            at: rfc3339_from_ms(point.at_ms),
            value: round_hundredths(point.value),
            low: round_hundredths(point.low),
            high: round_hundredths(point.high),
        });
        Self {
            level_percent: round_hundredths(forecast.level * 100.0),
            is_daily: forecast.is_daily,
            values: forecast.values,
            step_s: forecast.step_s,
            points: points.collect(),
        }
    }
}

/// Returns the combined samples of the nodes of each region.
async fn region_samples(handles: &Handles, query: HistoryQuery) -> (Vec<NodeSample>, Vec<PeerId>) {
    let (page, missing) = handles.region_samples(query).await;
    (page.items.into_iter().map(|item| item.sample).collect(), missing)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_forecast_without_samples_says_what_it_needs() {
        for (is_kept, expected) in [
            (
                true,
                "it needs 12 consecutive samples of 5 minutes each, and has 0 so far. Try again in 60 minutes.",
            ),
            (
                false,
                "this peer keeps no history. Set \"enabled = true\" in [history] of its settings file.",
            ),
        ] {
            let found = forecast_metric(&[], &[], is_kept, SeriesMetric::Connections, 3, HOUR_MS);
            assert_eq!(serde_json::to_value(found).unwrap(), json!({ "reason": expected }));
        }
    }
}
