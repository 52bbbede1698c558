//! Exponential smoothing: forecasts how a series continues after its last value, and how large the error may be.
//!
//! The models are those of Hyndman and Athanasopoulos, *Forecasting: Principles and Practice*, chapter 8, with additive
//! errors: a level alone, a level with a trend, and a level with a damped trend. The model with the lowest corrected
//! Akaike criterion is used, so that a trend has to explain more than noise would.

/// Number of values at the beginning of a series from which the first level and trend are estimated.
const START_VALUES: usize = 10;
/// Minimum and maximum of the fraction of a damped trend that is left after each step of a forecast. At the minimum the
/// trend vanishes after a few steps; at 1 it would never fade.
const DAMPING: (f64, f64) = (0.8, 0.98);
/// Smallest step in the search for the best smoothing parameters.
const PRECISION: f64 = 0.002;

/// Shape of a forecast model: a level alone, with a trend, or with a damped trend.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum ModelShape {
    Level,
    Trend,
    DampedTrend,
}

/// The parameters of exponential smoothing.
#[derive(Clone, Copy, Debug)]
struct SmoothingParameters {
    /// Fraction of an error that is added to the level.
    alpha: f64,
    /// Fraction of an error that is added to the trend.
    beta: f64,
    /// Fraction of the trend that is left after each step.
    phi: f64,
}

/// A forecast model, fitted to a series of values.
#[derive(Clone, Copy, Debug)]
pub(super) struct Smoothing {
    parameters: SmoothingParameters,
    level: f64,
    trend: f64,
    /// Variance of the error of one step.
    variance: f64,
}

/// The expected value of a forecast step, and the standard deviation of its error.
#[derive(Clone, Copy, Debug)]
pub(super) struct Prediction {
    pub(super) value: f64,
    pub(super) deviation: f64,
}

impl Smoothing {
    /// Fits the best forecast model to `values`, which must be at least 8. Returns `None` if the result is not finite.
    pub(super) fn fit(values: &[f64]) -> Option<Self> {
        let models =
            [ModelShape::Level, ModelShape::Trend, ModelShape::DampedTrend].map(|shape| fit_shape(shape, values));
        let (_, best) = models.into_iter().min_by(|(a, _), (b, _)| a.total_cmp(b))?;
        let is_finite = best.level.is_finite() && best.trend.is_finite() && best.variance.is_finite();
        is_finite.then_some(best)
    }

    /// Forecasts the next `steps` values of the series.
    pub(super) fn predict(&self, steps: usize) -> Vec<Prediction> {
        let SmoothingParameters { alpha, beta, phi } = self.parameters;
        let mut value = self.level;
        let mut trend = self.trend;
        let mut variance = self.variance;
        let mut damping_sum = 0.0;

        let mut predictions = Vec::with_capacity(steps);
        for _ in 0..steps {
            trend *= phi;
            value += trend;
            predictions.push(Prediction {
                value,
                deviation: variance.sqrt(),
            });

            // Errors add up. An error changes the value n steps later through the level (by `alpha`) and through the
            // trend (by `beta * damping_sum`), where `damping_sum` is phi + phi^2 + ... + phi^n.
            damping_sum = phi * (1.0 + damping_sum);
            variance += self.variance * (alpha + beta * damping_sum).powi(2);
        }
        predictions
    }
}

/// Searches for the parameters with the least error: moves to a better neighbor, or else halves the width of a step.
fn best_parameters(shape: ModelShape, values: &[f64], start: (f64, f64)) -> SmoothingParameters {
    let mut best = SmoothingParameters {
        alpha: 0.3,
        beta: if shape == ModelShape::Level { 0.0 } else { 0.05 },
        phi: if shape == ModelShape::DampedTrend { 0.9 } else { 1.0 },
    };
    let error_with = |parameters: SmoothingParameters| {
        let (squared_error, ..) = apply_model(values, start, parameters);
        squared_error
    };
    let mut least_error = error_with(best);

    let mut width = 0.25;
    while width > PRECISION {
        let best_neighbor = neighbors(shape, best, width)
            .map(|parameters| (error_with(parameters), parameters))
            .min_by(|(a, _), (b, _)| a.total_cmp(b));
        match best_neighbor {
            Some((error, parameters)) if error < least_error => {
                least_error = error;
                best = parameters;
            }
            _ => width /= 2.0,
        }
    }
    best
}

/// Fits a forecast model of one shape. Returns its corrected Akaike information criterion (AICc), and the model. The
/// criterion is lower, and so better, for a model with smaller errors and fewer estimated quantities.
fn fit_shape(shape: ModelShape, values: &[f64]) -> (f64, Smoothing) {
    let start = initial_state(shape, values);
    let parameters = best_parameters(shape, values, start);
    let (squared_error, level, trend) = apply_model(values, start, parameters);

    let count = values.len() as f64;
    // Every shape estimates `alpha`, the initial level and the variance. A trend adds `beta` and the initial trend, and
    // damping adds `phi`.
    let unknowns = match shape {
        ModelShape::Level => 3.0,
        ModelShape::Trend => 5.0,
        ModelShape::DampedTrend => 6.0,
    };
    let variance = squared_error / (count - unknowns + 1.0).max(1.0);

    // A series that a model fits without any error must not win by an infinite margin.
    let error_penalty = count * (squared_error / count).max(f64::MIN_POSITIVE).ln();
    let complexity_penalty = 2.0 * unknowns;
    let short_series_penalty = complexity_penalty * (unknowns + 1.0) / (count - unknowns - 1.0).max(1.0);
    let criterion = error_penalty + complexity_penalty + short_series_penalty;

    let model = Smoothing {
        parameters,
        level,
        trend,
        variance,
    };
    (criterion, model)
}

/// Returns smoothing parameters that differ from `from` in one value by `width`, each within its bounds.
fn neighbors(shape: ModelShape, from: SmoothingParameters, width: f64) -> impl Iterator<Item = SmoothingParameters> {
    [-width, width].into_iter().flat_map(move |by| {
        let alpha = (from.alpha + by).clamp(0.001, 0.999);
        let beta = (from.beta + by).clamp(0.0, from.alpha);
        let phi = (from.phi + by * (DAMPING.1 - DAMPING.0)).clamp(DAMPING.0, DAMPING.1);
        let changed = [
            Some(SmoothingParameters {
                alpha,
                beta: from.beta.min(alpha),
                ..from
            }),
            (shape != ModelShape::Level).then_some(SmoothingParameters { beta, ..from }),
            (shape == ModelShape::DampedTrend).then_some(SmoothingParameters { phi, ..from }),
        ];
        changed.into_iter().flatten()
    })
}

/// Returns the level and the trend before the first value of a series, from a line through the first values.
fn initial_state(shape: ModelShape, values: &[f64]) -> (f64, f64) {
    let first = &values[..values.len().min(START_VALUES)];
    let count = first.len() as f64;
    let mean = first.iter().sum::<f64>() / count;
    if shape == ModelShape::Level {
        return (mean, 0.0);
    }

    // The least-squares line has the value `mean` at the step `middle`.
    let middle = (count - 1.0) / 2.0;
    let mut products = 0.0;
    let mut squares = 0.0;
    for (step, value) in first.iter().enumerate() {
        let distance = step as f64 - middle;
        products += distance * (value - mean);
        squares += distance * distance;
    }

    let slope = if squares > 0.0 { products / squares } else { 0.0 };
    // Follow the line back to step -1, which comes before the first value.
    let level = mean - slope * (middle + 1.0);
    (level, slope)
}

/// Applies exponential smoothing to all values. Returns the sum of the squared errors, and the level and trend at the
/// end.
fn apply_model(values: &[f64], start: (f64, f64), parameters: SmoothingParameters) -> (f64, f64, f64) {
    let SmoothingParameters { alpha, beta, phi } = parameters;
    let (mut level, mut trend) = start;
    let mut squares = 0.0;
    for value in values {
        let expected = level + phi * trend;
        let error = value - expected;
        level = expected + alpha * error;
        trend = phi * trend + beta * error;
        squares += error * error;
    }
    (squares, level, trend)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::Rng;

    /// Returns the values of `truth` with random noise of this width.
    fn noisy(count: usize, width: f64, truth: impl Fn(f64) -> f64) -> Vec<f64> {
        let mut rng = Rng::from_seed(7);
        (0..count)
            .map(|at| truth(at as f64) + width * (rng.fraction() - 0.5))
            .collect()
    }

    #[test]
    fn a_linear_trend_continues_and_noise_is_averaged() {
        let line = Smoothing::fit(&noisy(100, 1.0, |at| 50.0 + 3.0 * at))
            .unwrap()
            .predict(10);
        assert!((line[9].value - (50.0 + 3.0 * 109.0)).abs() < 3.0, "{line:?}");
        let noise = Smoothing::fit(&noisy(200, 10.0, |_| 80.0)).unwrap().predict(10);
        assert!(noise.iter().all(|step| (step.value - 80.0).abs() < 2.0), "{noise:?}");
        // The variance of uniform noise is the square of its width divided by 12.
        let expected = 10.0 / 12_f64.sqrt();
        assert!((noise[0].deviation / expected - 1.0).abs() < 0.1, "{noise:?}");
    }

    #[test]
    fn the_uncertainty_of_a_random_walk_grows() {
        let walk: Vec<f64> = noisy(300, 2.0, |_| 0.0)
            .iter()
            .scan(100.0, |sum, step| {
                *sum += step;
                Some(*sum)
            })
            .collect();
        let steps = Smoothing::fit(&walk).unwrap().predict(16);
        assert!(
            (steps[0].value - walk[299]).abs() < 1.0,
            "the last value is the best prediction: {steps:?}"
        );
        // The error of a random walk grows with the square root of its steps.
        assert!(
            (steps[15].deviation / steps[0].deviation / 4.0 - 1.0).abs() < 0.25,
            "{steps:?}"
        );
    }

    #[test]
    fn intervals_contain_the_expected_share_of_values() {
        let mut rng = Rng::from_seed(11);
        let (mut inside, mut all) = (0, 0);
        for _ in 0..200 {
            let mut level = 100.0;
            let values: Vec<f64> = (0..80)
                .map(|_| {
                    level += rng.fraction() - 0.5;
                    level + 4.0 * (rng.fraction() - 0.5)
                })
                .collect();
            for (step, truth) in Smoothing::fit(&values[..72])
                .unwrap()
                .predict(8)
                .iter()
                .zip(&values[72..])
            {
                inside += i32::from((truth - step.value).abs() <= 1.645 * step.deviation);
                all += 1;
            }
        }
        let share = f64::from(inside) / f64::from(all);
        assert!(
            (0.84..=0.96).contains(&share),
            "{share} of the values are within the 90 % interval"
        );
    }
}
