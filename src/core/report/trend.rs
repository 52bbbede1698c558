//! Finds the trend of a measured value: the slope of a line through its measurements.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Maximum number of measurements from which a trend is calculated; more are averaged in groups first. Limits the work,
/// which grows with the number of pairs.
const POINTS_MAX: usize = 200;
/// Minimum number of measurements from which a trend is calculated.
const POINTS_MIN: usize = 3;
/// Fraction of its median by which a measured value has to change over the whole time; otherwise it counts as steady.
const STEADY_SHARE: f64 = 0.10;

/// Direction in which a measured value changes.
#[derive(Clone, Copy, Debug, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum TrendDirection {
    /// The value increases.
    Rising,
    /// The value decreases.
    Falling,
    /// The value changes by less than a tenth of its median, or by less than it fluctuates.
    Steady,
}

/// Trend of a measured value: direction and speed of its change.
#[derive(Clone, Copy, Debug, Deserialize, JsonSchema, PartialEq, Serialize)]
pub struct Trend {
    /// Direction of the change.
    pub direction: TrendDirection,
    /// Change per hour, in the unit of the value.
    pub per_hour: f64,
}

/// The measurements for a trend, in bounded memory: beyond [`POINTS_MAX`], adjacent ones are averaged.
#[derive(Debug, Default)]
pub(super) struct TrendPoints {
    /// The means of groups of measurements. Only the last group may be incomplete.
    means: Vec<(f64, f64)>,
    /// Number of times that the size of the groups was doubled.
    doublings: u32,
    count: usize,
}

impl TrendPoints {
    /// Adds the next measurement. `at_ms` is its time, in milliseconds since 1970.
    pub(super) fn add(&mut self, at_ms: u64, value: f64) {
        if self.count == POINTS_MAX << self.doublings {
            self.means = self.means.chunks(2).map(mean).collect();
            self.doublings += 1;
        }

        let hours = at_ms as f64 / 3_600_000.0;
        let group_length = self.count % (1_usize << self.doublings) + 1;
        self.count += 1;
        match self.means.last_mut() {
            Some((mean_hours, mean_value)) if group_length > 1 => {
                *mean_hours += (hours - *mean_hours) / group_length as f64;
                *mean_value += (value - *mean_value) / group_length as f64;
            }
            _ => self.means.push((hours, value)),
        }
    }

    /// Returns true if there are too few measurements for a trend.
    pub(super) fn are_too_few(&self) -> bool {
        self.count < POINTS_MIN
    }

    pub(super) fn trend(&self) -> Option<Trend> {
        trend(&self.means)
    }
}

/// Returns the trend of measurements, each a time in hours and a value. It is the median of the slopes between all
/// pairs (Theil 1950, Sen 1968), so a single wrong measurement does not change it much. `None` if there are fewer than
/// three values at different times.
pub fn trend(points: &[(f64, f64)]) -> Option<Trend> {
    let mut points: Vec<(f64, f64)> = points
        .iter()
        .copied()
        .filter(|(time, value)| time.is_finite() && value.is_finite())
        .collect();
    points.sort_by(|a, b| a.0.total_cmp(&b.0));

    // The work grows with the number of pairs, so a long series is reduced to the means of adjacent points.
    let group_size = points.len().div_ceil(POINTS_MAX).max(1);
    let points: Vec<(f64, f64)> = points.chunks(group_size).map(mean).collect();

    let (first_time, _) = *points.first()?;
    let (last_time, _) = *points.last()?;
    if points.len() < POINTS_MIN || last_time <= first_time {
        return None;
    }

    let per_hour = median(pairwise_slopes(&points))?;

    let change = (per_hour * (last_time - first_time)).abs();
    let median_value = median(points.iter().map(|(_, value)| *value).collect())?;
    let fluctuation = mean_distance_from_line(&points, per_hour)?;

    // A change has a direction only if it stands out against both the typical value and the noise.
    let significant_change = (STEADY_SHARE * median_value.abs()).max(fluctuation);
    let direction = if change < significant_change || change == 0.0 {
        TrendDirection::Steady
    } else if per_hour > 0.0 {
        TrendDirection::Rising
    } else {
        TrendDirection::Falling
    };
    Some(Trend { direction, per_hour })
}

/// Fits a line with the slope `per_hour` to the points, and returns their mean distance from that line.
fn mean_distance_from_line(points: &[(f64, f64)], per_hour: f64) -> Option<f64> {
    let intercept = median(points.iter().map(|(time, value)| value - per_hour * time).collect())?;

    // The median distance would ignore up to half of the points.
    let distances: f64 = points
        .iter()
        .map(|(time, value)| (value - per_hour * time - intercept).abs())
        .sum();
    Some(distances / points.len() as f64)
}

/// Returns the slopes between all pairs of these sorted points that differ in time.
fn pairwise_slopes(points: &[(f64, f64)]) -> Vec<f64> {
    let mut slopes = Vec::new();
    for (index, &(time, value)) in points.iter().enumerate() {
        for &(later_time, later_value) in &points[index + 1..] {
            if later_time > time {
                slopes.push((later_value - value) / (later_time - time));
            }
        }
    }
    slopes
}

fn mean(points: &[(f64, f64)]) -> (f64, f64) {
    let count = points.len().max(1) as f64;
    let (time, value) = points
        .iter()
        .fold((0.0, 0.0), |sum, point| (sum.0 + point.0, sum.1 + point.1));
    (time / count, value / count)
}

/// Returns the median of the values: of an even number, the mean of the two in the middle.
pub(super) fn median(mut values: Vec<f64>) -> Option<f64> {
    let is_even = values.len().is_multiple_of(2);
    let middle = values.len().checked_sub(1)? / 2;
    let (_, lower, greater) = values.select_nth_unstable_by(middle, f64::total_cmp);
    if !is_even {
        return Some(*lower);
    }

    let upper = greater.iter().copied().min_by(f64::total_cmp)?;
    Some(f64::midpoint(*lower, upper))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn trend_of(values: &[f64]) -> Option<Trend> {
        let points: Vec<(f64, f64)> = values
            .iter()
            .enumerate()
            .map(|(at, value)| (at as f64, *value))
            .collect();
        trend(&points)
    }

    #[test]
    fn one_outlier_does_not_change_a_trend() {
        let with_outlier = [50.0, 54.0, 58.0, 62.0, 66.0, 70.0, 1.0];
        let trend = trend_of(&with_outlier).unwrap();
        assert_eq!(trend.direction, TrendDirection::Rising);
        assert!((trend.per_hour - 4.0).abs() < 1e-9, "{trend:?}");
        assert_eq!(
            trend_of(&[90.0, 80.0, 70.0, 60.0]).unwrap().direction,
            TrendDirection::Falling
        );
    }

    #[test]
    fn fluctuating_values_are_steady() {
        for values in [
            &[50.0, 51.0, 49.0, 50.0, 52.0][..],
            &[10.0, 90.0, 12.0, 88.0, 11.0, 91.0, 13.0],
            &[0.0; 5],
        ] {
            assert_eq!(
                trend_of(values).unwrap().direction,
                TrendDirection::Steady,
                "{values:?}"
            );
        }
    }

    #[test]
    fn rising_and_falling_values_are_treated_alike() {
        // The slopes are -20, -16, -5.33, 0, 2 and 20.
        let speeds = [100.0, 80.0, 100.0, 84.0];
        let falling = trend_of(&speeds).unwrap();
        assert!((falling.per_hour + 8.0 / 3.0).abs() < 1e-9, "{falling:?}");
        assert_eq!(falling.direction, TrendDirection::Steady);
        let rising = trend_of(&[84.0, 100.0, 80.0, 100.0]).unwrap();
        assert!((rising.per_hour + falling.per_hour).abs() < 1e-9, "{rising:?}");
        assert_eq!(rising.direction, TrendDirection::Steady);
    }

    #[test]
    fn a_trend_needs_three_values_at_different_times() {
        assert_eq!(trend_of(&[1.0, 2.0]), None);
        assert_eq!(trend(&[(1.0, 1.0), (1.0, 2.0), (1.0, 3.0)]), None);
        let many: Vec<f64> = (0..50_000).map(f64::from).collect();
        assert!((trend_of(&many).unwrap().per_hour - 1.0).abs() < 1e-6);
    }

    #[test]
    fn many_measurements_keep_their_trend_in_bounded_memory() {
        let mut points = TrendPoints::default();
        for hour in 0..10_001_u32 {
            points.add(u64::from(hour) * 3_600_000, f64::from(hour) * 2.0);
            assert!(points.means.len() <= POINTS_MAX);
        }
        assert_eq!(points.means[..2], [(31.5, 63.0), (95.5, 191.0)]);
        assert!((points.trend().unwrap().per_hour - 2.0).abs() < 1e-9);
    }
}
