//! The health score of a node, 50 to 100, computed from its measurements. Factors without a measurement are left out
//! and the weights of the others are scaled up to 1, so that missing data does not lower the score.
//!
//! The usage of a container counts only if its pool has a `docker` check. Without one, the usage that a Docker driver
//! reports serves only failover and scaling.

use std::time::Duration;

use serde::Serialize;

use crate::model::ResourceUsage;

/// Weight of the latency in the score.
const LATENCY_SHARE: f32 = 0.40;
/// Weight of the connections.
const CONNECTIONS_SHARE: f32 = 0.30;
/// Weight of the CPU usage.
const CPU_SHARE: f32 = 0.20;
/// Weight of the memory usage.
const MEMORY_SHARE: f32 = 0.10;

/// The minimum score, which a node has that is down. A working node always has a higher score.
pub const SCORE_MIN: f64 = 50.0;

/// The health score as a function of the connections in flight. The other factors are computed with the view, so that a
/// pick costs one multiplication.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct HealthScore {
    settled: f32,
    connections_share: f32,
}

impl HealthScore {
    /// Computes the score from the latency (`None`: never measured) and the resource usage of a node.
    pub fn new(latency: Option<Duration>, usage: ResourceUsage) -> Self {
        let factors = [
            (LATENCY_SHARE, latency.map(latency_points)),
            (CPU_SHARE, usage.cpu_percent.map(cpu_points)),
            (MEMORY_SHARE, usage.memory_mb.map(memory_points)),
        ];

        let mut measured_shares = CONNECTIONS_SHARE;
        let mut weighted_points = 0.0;
        for (share, measured) in factors {
            if let Some(measured) = measured {
                measured_shares += share;
                weighted_points += share * measured;
            }
        }

        // Scale the shares up to a sum of 1, so that a missing measurement does not lower the score. The points for
        // connections change with each request, and are added when the score is read.
        Self {
            settled: weighted_points / measured_shares,
            connections_share: CONNECTIONS_SHARE / measured_shares,
        }
    }

    /// Returns the score with `connections` in flight.
    pub fn for_connections(self, connections: u32) -> f32 {
        self.settled + self.connections_share * connection_points(connections)
    }

    /// Returns the factor for the weight of the node: 1 at 100 points, and a quarter as much for each 10 points less.
    /// Connections do not count: picks compare them anyway, and shares that follow them would oscillate.
    pub fn weight_factor(self) -> f64 {
        0.25_f64.powf((100.0 - f64::from(self.for_connections(0))) / 10.0)
    }
}

/// A factor of the health score.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ScoreFactor {
    /// Name of the factor: `latency`, `connections`, `cpu` or `memory`.
    pub name: &'static str,
    /// Weight of the factor if all are known, from 0 to 1.
    pub weight: f64,
    /// Points from 50 to 100; `None`: the factor is not known for the node, and the others weigh more.
    pub points: Option<f64>,
}

/// Returns the factors from which the score of a node is computed, see [`HealthScore`].
pub fn score_factors(latency: Option<Duration>, usage: ResourceUsage, connections: u32) -> [ScoreFactor; 4] {
    let factor = |name, weight: f32, points: Option<f32>| ScoreFactor {
        name,
        weight: (f64::from(weight) * 100.0).round() / 100.0,
        points: points.map(f64::from),
    };
    [
        factor("latency", LATENCY_SHARE, latency.map(latency_points)),
        factor("connections", CONNECTIONS_SHARE, Some(connection_points(connections))),
        factor("cpu", CPU_SHARE, usage.cpu_percent.map(cpu_points)),
        factor("memory", MEMORY_SHARE, usage.memory_mb.map(memory_points)),
    ]
}

/// Returns 100 points less two for each connection, but at least 60.
fn connection_points(connections: u32) -> f32 {
    100.0 - 2.0 * connections.min(20) as f32
}

/// Returns 100 points up to 50 ms, and half a point less for each further ms, but at least 50.
fn latency_points(latency: Duration) -> f32 {
    (100.0 - (latency.as_secs_f32() * 1_000.0 - 50.0) * 0.5).clamp(50.0, 100.0)
}

/// Returns 100 points less one for each percent, but at least 60.
#[expect(clippy::cast_possible_truncation, reason = "points need few digits")]
fn cpu_points(percent: f64) -> f32 {
    (100.0 - percent as f32).clamp(60.0, 100.0)
}

/// Returns 100 points up to 300 MB, and one less for each further 10 MB, but at least 70.
#[expect(clippy::cast_possible_truncation, reason = "points need few digits")]
fn memory_points(mb: f64) -> f32 {
    (100.0 - (mb as f32 - 300.0) / 10.0).clamp(70.0, 100.0)
}

/// The rating of a health score.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum HealthRating {
    /// 90 and more.
    Excellent,
    /// 80 and more.
    Good,
    /// 70 and more.
    Acceptable,
    /// 60 and more.
    Poor,
    /// Below 60.
    Critical,
}

impl HealthRating {
    /// Returns the rating of this score.
    pub fn of(score: f64) -> Self {
        match score {
            score if score >= 90.0 => Self::Excellent,
            score if score >= 80.0 => Self::Good,
            score if score >= 70.0 => Self::Acceptable,
            score if score >= 60.0 => Self::Poor,
            _ => Self::Critical,
        }
    }

    /// Returns the name that users see.
    pub fn name(self) -> &'static str {
        match self {
            Self::Excellent => "excellent",
            Self::Good => "good",
            Self::Acceptable => "acceptable",
            Self::Poor => "poor",
            Self::Critical => "critical",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Latency in ms, CPU usage in percent and memory in MB.
    type Metrics = (Option<u64>, Option<f64>, Option<f64>);

    fn score((latency_ms, cpu_percent, memory_mb): Metrics, connections: u32) -> f64 {
        HealthScore::new(
            latency_ms.map(Duration::from_millis),
            ResourceUsage { cpu_percent, memory_mb },
        )
        .for_connections(connections)
        .into()
    }

    #[test]
    fn each_metric_lowers_the_score_down_to_its_minimum() {
        let best: Metrics = (Some(0), Some(0.0), Some(0.0));
        for (case, metrics, connections, expected) in [
            ("no load", best, 0, 100.0),
            // 0.40 of clamp(100 - (ms - 50) / 2, 50, 100).
            (
                "latency: no effect up to 50 ms",
                (Some(50), Some(0.0), Some(0.0)),
                0,
                100.0,
            ),
            ("latency: 100 ms", (Some(100), Some(0.0), Some(0.0)), 0, 90.0),
            ("latency: 150 ms", (Some(150), Some(0.0), Some(0.0)), 0, 80.0),
            (
                "latency: never below 50 points",
                (Some(60_000), Some(0.0), Some(0.0)),
                0,
                80.0,
            ),
            // 0.30 of max(60, 100 - 2 n).
            ("connections: one", best, 1, 99.4),
            ("connections: twenty", best, 20, 88.0),
            ("connections: never below 60 points", best, 5_000, 88.0),
            // 0.20 of max(60, 100 - percent).
            ("cpu: 10 %", (Some(0), Some(10.0), Some(0.0)), 0, 98.0),
            ("cpu: 40 %", (Some(0), Some(40.0), Some(0.0)), 0, 92.0),
            ("cpu: never below 60 points", (Some(0), Some(100.0), Some(0.0)), 0, 92.0),
            // 0.10 of max(70, 100 - max(0, (MB - 300) / 10)).
            (
                "memory: no effect up to 300 MB",
                (Some(0), Some(0.0), Some(300.0)),
                0,
                100.0,
            ),
            ("memory: 400 MB", (Some(0), Some(0.0), Some(400.0)), 0, 99.0),
            ("memory: 600 MB", (Some(0), Some(0.0), Some(600.0)), 0, 97.0),
            (
                "memory: never below 70 points",
                (Some(0), Some(0.0), Some(64_000.0)),
                0,
                97.0,
            ),
            (
                "all at their minimum",
                (Some(60_000), Some(100.0), Some(64_000.0)),
                5_000,
                57.0,
            ),
        ] {
            let actual = score(metrics, connections);
            assert!(
                (actual - expected).abs() < 0.001,
                "{case}: expected {expected}, got {actual}"
            );
        }
    }

    #[test]
    fn the_factors_add_up_to_the_score() {
        for (metrics, connections) in [
            ((Some(100), Some(10.0), Some(400.0)), 7),
            ((Some(100), None, None), 90),
            ((None, None, None), 0),
        ] {
            let (latency, usage) = (
                metrics.0.map(Duration::from_millis),
                ResourceUsage {
                    cpu_percent: metrics.1,
                    memory_mb: metrics.2,
                },
            );
            let factors = score_factors(latency, usage, connections);
            let known = factors
                .iter()
                .filter_map(|factor| Some((factor.weight, factor.points?)));
            let (weights, points) = known.fold((0.0, 0.0), |sum, of| (sum.0 + of.0, sum.1 + of.0 * of.1));
            assert!(
                (points / weights - score(metrics, connections)).abs() < 0.001,
                "{factors:?}"
            );
        }
    }

    #[test]
    fn missing_metrics_are_left_out_and_the_others_weigh_more() {
        for (metrics, connections, expected) in [
            ((None, None, None), 0, 100.0),
            ((None, None, None), 7, 86.0),
            ((None, None, None), 500, 60.0),
            ((Some(150), None, None), 10, (0.4 * 50.0 + 0.3 * 80.0) / 0.7),
            ((None, Some(40.0), None), 10, (0.2 * 60.0 + 0.3 * 80.0) / 0.5),
            ((None, None, Some(600.0)), 10, (0.1 * 70.0 + 0.3 * 80.0) / 0.4),
            (
                (Some(150), Some(40.0), None),
                10,
                (0.4 * 50.0 + 0.2 * 60.0 + 0.3 * 80.0) / 0.9,
            ),
            (
                (Some(150), None, Some(600.0)),
                10,
                (0.4 * 50.0 + 0.1 * 70.0 + 0.3 * 80.0) / 0.8,
            ),
            (
                (None, Some(40.0), Some(600.0)),
                10,
                (0.2 * 60.0 + 0.1 * 70.0 + 0.3 * 80.0) / 0.6,
            ),
        ] {
            let actual = score(metrics, connections);
            assert!(
                (actual - expected).abs() < 0.001,
                "{metrics:?}, {connections}: expected {expected}, got {actual}"
            );
        }
    }

    #[test]
    fn each_rating_has_its_range_of_scores() {
        for (metrics, connections, expected, rating) in [
            ((Some(50), Some(5.0), Some(100.0)), 0, 99.0, HealthRating::Excellent),
            ((Some(70), None, None), 5, 90.0, HealthRating::Excellent),
            (
                (Some(100), Some(20.0), None),
                5,
                (30.0 + 16.0 + 27.0) / 0.9,
                HealthRating::Good,
            ),
            ((Some(70), None, None), 10, 85.714, HealthRating::Good),
            ((Some(150), Some(30.0), Some(400.0)), 3, 71.2, HealthRating::Acceptable),
            ((Some(150), None, None), 0, 71.429, HealthRating::Acceptable),
            ((Some(150), Some(40.0), Some(600.0)), 10, 63.0, HealthRating::Poor),
            ((Some(150), None, None), 20, 54.286, HealthRating::Critical),
            ((Some(150), Some(40.0), Some(600.0)), 20, 57.0, HealthRating::Critical),
        ] {
            let actual = score(metrics, connections);
            assert!(
                (actual - expected).abs() < 0.01,
                "{metrics:?}, {connections}: expected {expected}, got {actual}"
            );
            assert_eq!(HealthRating::of(actual), rating, "{metrics:?}, {connections}");
        }
    }
}
