//! Forecasts a load by exponential smoothing, and by the time of day if at least two days are known.

use serde::Serialize;

use super::series::TimeSeries;
use super::smoothing::Smoothing;
use super::text::format_count;

/// Probability that the true value lies within the interval of a forecast, if the future resembles the past.
const LEVEL: f64 = 0.9;
/// Half the width of a forecast's interval in standard deviations.
const DEVIATIONS: f64 = 1.644_853_6;
/// Minimum number of past values for a forecast.
const VALUES_MIN: usize = 12;
/// Maximum number of past values that a forecast uses; older ones are ignored.
const VALUES_MAX: usize = 24 * 7 * 4;
const DAY_MS: u64 = 24 * 3_600_000;

/// Forecast of a load.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Forecast {
    /// Forecast value of each step.
    pub points: Vec<ForecastPoint>,
    /// Probability, from 0 to 1, that the true value lies between `low` and `high`.
    pub level: f64,
    /// True if the forecast takes the time of day into account.
    pub is_daily: bool,
    /// Number of past values that the forecast is based on.
    pub values: usize,
    /// Time between two values, in seconds.
    pub step_s: u64,
}

/// Forecast of a load for one step of time.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct ForecastPoint {
    /// Start of the step, in milliseconds since 1970.
    pub at_ms: u64,
    /// Most likely value.
    pub value: f64,
    /// Lower end of the interval.
    pub low: f64,
    /// Upper end of the interval.
    pub high: f64,
}

/// The reason why there is no forecast.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum ForecastError {
    /// The past has too few values.
    #[error(
        "it needs {VALUES_MIN} consecutive samples of {} each, and has {values} so far. Try again in {}.",
        format_minutes(*.step_ms),
        format_minutes(VALUES_MIN.saturating_sub(*.values) as u64 * .step_ms)
    )]
    TooFewValues {
        /// Number of values without a gap.
        values: usize,
        /// Time between two values, in milliseconds.
        step_ms: u64,
    },
    /// No model describes the values.
    #[error("it cannot be calculated from the current samples. Try again in an hour.")]
    NoModel,
}

fn format_minutes(ms: u64) -> String {
    format_count(ms.div_ceil(60_000), "minute")
}

/// Forecasts the next `steps` steps of a load, which is never below 0.
pub fn forecast(series: &TimeSeries, steps: usize) -> Result<Forecast, ForecastError> {
    let values = &series.values[series.values.len().saturating_sub(VALUES_MAX)..];
    if values.len() < VALUES_MIN {
        return Err(ForecastError::TooFewValues {
            values: values.len(),
            step_ms: series.step_ms,
        });
    }

    let steps_per_day = usize::try_from(DAY_MS / series.step_ms.max(1)).unwrap_or(usize::MAX);
    let steps_divide_day = steps_per_day > 1 && DAY_MS.is_multiple_of(series.step_ms);
    let has_two_days = values.len() >= steps_per_day.saturating_mul(2);
    let is_daily = steps_divide_day && has_two_days;
    let is_constant = values.iter().all(|value| (value - values[0]).abs() < f64::EPSILON);

    // Each prediction is the expected value, and the low and high end of its interval.
    let predicted = if is_constant {
        // No model can be fitted to a constant series, and none is needed.
        vec![(values[0], values[0], values[0]); steps]
    } else if is_daily && let Some(daily) = predict_daily(values, steps_per_day, steps) {
        daily
    } else {
        predict(values, steps).ok_or(ForecastError::NoModel)?
    };

    let points = predicted
        .into_iter()
        .zip(1..)
        .map(|((value, low, high), step)| ForecastPoint {
            at_ms: series.last_at_ms + step * series.step_ms,
            value: value.max(0.0),
            low: low.max(0.0),
            high: high.max(0.0),
        });
    let points = points.collect();
    Ok(Forecast {
        points,
        level: LEVEL,
        is_daily,
        values: values.len(),
        step_s: series.step_ms / 1_000,
    })
}

/// Forecasts the next `steps` values of a series, each with both ends of its interval; `None` if a result is not
/// finite.
fn predict(values: &[f64], steps: usize) -> Option<Vec<(f64, f64, f64)>> {
    let ahead = Smoothing::fit(values)?.predict(steps).into_iter().map(|step| {
        let margin = DEVIATIONS * step.deviation;
        (step.value, step.value - margin, step.value + margin)
    });
    let ahead: Vec<(f64, f64, f64)> = ahead.collect();
    ahead
        .iter()
        .all(|(value, low, high)| value.is_finite() && low.is_finite() && high.is_finite())
        .then_some(ahead)
}

/// Works as [`predict`] for values that repeat every `day` steps: removes the daily pattern, forecasts the rest, and
/// adds the pattern of the last day.
fn predict_daily(values: &[f64], day: usize, steps: usize) -> Option<Vec<(f64, f64, f64)>> {
    let parts = stlrs::Mstl::fit(values, &[day]).ok()?;
    let pattern = parts.seasonal().first()?;
    let rest: Vec<f64> = parts
        .trend()
        .iter()
        .zip(parts.remainder())
        .map(|(trend, noise)| trend + noise)
        .collect();
    let last_day = pattern.get(pattern.len().checked_sub(day)?..)?;
    let ahead = predict(&rest, steps)?.into_iter().zip(last_day.iter().cycle());
    Some(
        ahead
            .map(|((value, low, high), hour)| (value + hour, low + hour, high + hour))
            .collect(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::Rng;

    const HOUR_MS: u64 = 3_600_000;

    fn series(values: Vec<f64>, step_ms: u64) -> TimeSeries {
        TimeSeries {
            last_at_ms: values.len() as u64 * step_ms,
            step_ms,
            values,
        }
    }

    #[test]
    fn a_linear_trend_continues_within_the_interval() {
        let mut rng = Rng::from_seed(1);
        let expected = |at: usize| 100.0 + 2.0 * at as f64;
        let values = (0..100).map(|at| expected(at) + 6.0 * (rng.fraction() - 0.5)).collect();
        let result = forecast(&series(values, HOUR_MS / 12), 12).unwrap();
        assert_eq!((result.points.len(), result.is_daily, result.step_s), (12, false, 300));
        for (ahead, point) in result.points.iter().enumerate() {
            let expected = expected(100 + ahead);
            assert!(
                point.low <= expected && expected <= point.high,
                "{expected} at {ahead}: {point:?}"
            );
            assert!((point.value / expected - 1.0).abs() < 0.05, "{expected}: {point:?}");
        }
    }

    #[test]
    fn a_daily_pattern_is_used_after_two_days() {
        let mut rng = Rng::from_seed(2);
        let expected = |hour: usize| 500.0 + 400.0 * (hour as f64 / 24.0 * std::f64::consts::TAU).sin();
        let values = (0..96)
            .map(|hour| expected(hour) + 20.0 * (rng.fraction() - 0.5))
            .collect();
        let result = forecast(&series(values, HOUR_MS), 24).unwrap();
        assert!(result.is_daily);
        for (ahead, point) in result.points.iter().enumerate() {
            assert!(
                (point.value - expected(96 + ahead)).abs() < 60.0,
                "{} at {ahead}: {point:?}",
                expected(96 + ahead)
            );
        }
    }

    #[test]
    fn too_few_samples_are_an_error_with_a_waiting_time() {
        for (values, step_ms, expected) in [
            (
                0,
                300_000,
                "it needs 12 consecutive samples of 5 minutes each, and has 0 so far. Try again in 60 minutes.",
            ),
            (
                11,
                300_000,
                "it needs 12 consecutive samples of 5 minutes each, and has 11 so far. Try again in 5 minutes.",
            ),
            (
                11,
                60_000,
                "it needs 12 consecutive samples of 1 minute each, and has 11 so far. Try again in 1 minute.",
            ),
        ] {
            assert_eq!(ForecastError::TooFewValues { values, step_ms }.to_string(), expected);
        }
    }

    #[test]
    fn forecasts_need_enough_samples_and_are_never_negative() {
        let too_few = ForecastError::TooFewValues {
            values: 11,
            step_ms: HOUR_MS,
        };
        assert_eq!(forecast(&series(vec![1.0; 11], HOUR_MS), 3), Err(too_few));
        let constant = forecast(&series(vec![7.0; 30], HOUR_MS), 3).unwrap();
        assert!(
            constant
                .points
                .iter()
                .all(|point| (point.low, point.value, point.high) == (7.0, 7.0, 7.0))
        );
        let falling = (0..40).map(|at| 400.0 - 10.0 * f64::from(at)).collect();
        let falling = forecast(&series(falling, HOUR_MS), 24).unwrap();
        assert!(
            falling
                .points
                .iter()
                .all(|point| 0.0 <= point.low && point.low <= point.high),
            "{falling:?}"
        );
    }
}
