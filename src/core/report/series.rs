//! Time series with equal steps.

use std::collections::BTreeMap;

use crate::model::NodeSample;

/// Maximum number of consecutive missing steps in a time series that are interpolated. After a longer gap, a new series
/// begins.
const GAP_STEPS_MAX: u64 = 3;

/// Quantity that a time series contains.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum SeriesMetric {
    /// Requests and connections in flight, over all nodes.
    Connections,
    /// Requests a second, over all nodes.
    RequestsPerSecond,
}

impl SeriesMetric {
    /// Returns the name of the quantity in the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Connections => "connections",
            Self::RequestsPerSecond => "requests_per_second",
        }
    }

    fn value_of(self, sample: &NodeSample) -> Option<f64> {
        match self {
            Self::Connections => sample.connections_mean,
            Self::RequestsPerSecond => Some(sample.requests as f64 / f64::from(sample.interval_s.max(1))),
        }
    }
}

/// Time series without gaps, up to the newest complete step.
#[derive(Clone, Debug, PartialEq)]
pub struct TimeSeries {
    /// Start of the last step, in milliseconds since 1970.
    pub last_at_ms: u64,
    /// Time between two values, in milliseconds.
    pub step_ms: u64,
    /// Values, the oldest first.
    pub values: Vec<f64>,
}

impl TimeSeries {
    /// Creates the time series of a quantity as the sum over all nodes, in steps of `step_ms`. Leaves out everything
    /// before a long gap, and the last step if it is not complete at `now_ms`. Returns `None` if no value is left.
    pub fn from_samples(samples: &[NodeSample], figure: SeriesMetric, step_ms: u64, now_ms: u64) -> Option<Self> {
        let step_ms = step_ms.max(1);
        // The samples of a node may be shorter than a step, so their mean is used. The value of the step is the sum
        // over all nodes.
        let mut by_step: BTreeMap<u64, BTreeMap<&str, (f64, u32)>> = BTreeMap::new();
        for sample in samples {
            let Some(value) = figure.value_of(sample).filter(|value| value.is_finite()) else {
                continue;
            };
            let step = sample.at_ms / step_ms;
            if (step + 1) * step_ms > now_ms {
                continue;
            }

            let by_node = by_step.entry(step).or_default();
            let (sum, count) = by_node.entry(sample.node.as_str()).or_default();
            *sum += value;
            *count += 1;
        }

        let totals = by_step.into_iter().map(|(step, by_node)| {
            let node_means = by_node.values().map(|(sum, count)| sum / f64::from(*count));
            (step, node_means.sum::<f64>())
        });
        Self::from_steps(totals, step_ms)
    }

    /// Creates a series from ascending step numbers and their values. Fills short gaps by linear interpolation, and
    /// leaves out everything before a long gap. Returns `None` if there are no steps.
    fn from_steps(steps: impl Iterator<Item = (u64, f64)>, step_ms: u64) -> Option<Self> {
        let mut values: Vec<f64> = Vec::new();
        let mut last: Option<(u64, f64)> = None;
        for (step, value) in steps {
            if let Some((last_step, last_value)) = last {
                let distance = step - last_step;
                let missing_steps = distance - 1;
                if missing_steps > GAP_STEPS_MAX {
                    values.clear();
                } else {
                    let interpolate = |offset: u64| last_value + (value - last_value) * offset as f64 / distance as f64;
                    values.extend((1..=missing_steps).map(interpolate));
                }
            }
            values.push(value);
            last = Some((step, value));
        }

        let (last_step, _) = last?;
        Some(Self {
            last_at_ms: last_step * step_ms,
            step_ms,
            values,
        })
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(crate) fn sample(node: &str, at_ms: u64, connections: f64) -> NodeSample {
        NodeSample {
            node: node.parse().unwrap(),
            pool: "web".parse().unwrap(),
            region: "us".parse().unwrap(),
            at_ms,
            interval_s: 30,
            requests: 300,
            errors: 0,
            bytes: 0,
            connections_mean: Some(connections),
            connections_max: None,
            latency_ms: None,
            response_ms: None,
            health_score: None,
            cpu_percent: None,
            memory_mb: None,
            up_percent: None,
            observed_s: None,
        }
    }

    #[test]
    fn samples_are_averaged_within_a_step_and_summed_over_nodes() {
        let samples = [
            sample("a", 0, 10.0),
            sample("a", 30_000, 20.0),
            sample("b", 0, 5.0),
            sample("a", 60_000, 30.0),
            sample("a", 120_000, 99.0),
        ];
        let series = TimeSeries::from_samples(&samples, SeriesMetric::Connections, 60_000, 150_000).unwrap();
        assert_eq!(
            series,
            TimeSeries {
                last_at_ms: 60_000,
                step_ms: 60_000,
                values: vec![20.0, 30.0]
            }
        );
        let requests = TimeSeries::from_samples(&samples, SeriesMetric::RequestsPerSecond, 60_000, 150_000).unwrap();
        assert_eq!(requests.values, [20.0, 10.0]);
    }

    #[test]
    fn only_short_gaps_are_filled() {
        let at = |steps: &[u64]| {
            let samples: Vec<NodeSample> = steps
                .iter()
                .map(|step| sample("a", step * 30_000, *step as f64))
                .collect();
            TimeSeries::from_samples(&samples, SeriesMetric::Connections, 30_000, u64::MAX / 2)
                .map(|series| series.values)
        };
        assert_eq!(at(&[1, 2, 5]), Some(vec![1.0, 2.0, 3.0, 4.0, 5.0]));
        assert_eq!(at(&[1, 2, 7, 8]), Some(vec![7.0, 8.0]));
        assert_eq!(at(&[]), None);
    }
}
