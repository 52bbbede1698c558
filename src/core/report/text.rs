//! Formats a report as text.

use std::fmt::{self, Display};

use super::summary::{RegionReport, Report, ReportSummary};
use super::trend::{Trend, TrendDirection};

/// Formats a number with its noun, which is in the singular for 1: "1 request", "2 requests".
pub fn format_count<N: Copy + Display + From<u8> + PartialEq>(count: N, noun: &str) -> String {
    let ending = if count == N::from(1) { "" } else { "s" };
    format!("{count} {noun}{ending}")
}

impl Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write_summary(f)?;
        self.write_regions(f)?;
        self.write_pools(f)?;
        self.write_nodes(f)?;
        self.write_recommendations(f)
    }
}

impl Report {
    fn write_summary(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ReportSummary {
            node_count,
            total_connections,
            requests,
            errors,
            error_percent,
            failover_events,
            ..
        } = self.summary;

        writeln!(f, "Last {} h", self.period_hours)?;
        write!(
            f,
            "  {}, {}",
            format_count(requests, "request"),
            format_count(errors, "error")
        )?;
        if let Some(percent) = error_percent {
            write!(f, " ({percent} %)")?;
        }
        writeln!(
            f,
            "; now {} to {}; {}",
            format_count(total_connections, "connection"),
            format_count(node_count, "node"),
            format_count(failover_events, "failover")
        )
    }

    fn write_regions(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "\nRegions")?;
        for (name, region) in &self.by_region {
            let RegionReport {
                node_count,
                requests,
                errors,
                avg_speed_mbps,
                avg_latency_ms,
                ..
            } = region;
            let speed = format_measurement(*avg_speed_mbps, "Mbit/s");
            let latency = format_measurement(*avg_latency_ms, "ms");

            writeln!(
                f,
                "  {name}: {}, {}, {}, latency {latency}, speed {speed}",
                format_count(*node_count, "node"),
                format_count(*requests, "request"),
                format_count(*errors, "error")
            )?;
        }
        Ok(())
    }

    fn write_pools(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "\nPools")?;
        for (name, pool) in &self.by_pool {
            let requests = format_count(pool.requests, "request");
            writeln!(
                f,
                "  {name}: {requests}, fairness {}",
                format_measurement(pool.fairness, "of 1")
            )?;
        }
        Ok(())
    }

    fn write_nodes(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "\nNodes")?;
        for (name, node) in &self.nodes {
            let up = format_measurement(node.up_percent, "%");
            let latency = format_measurement(node.avg_latency_ms, "ms") + trend_suffix(node.latency_trend);
            let speed = format_measurement(node.avg_speed_mbps, "Mbit/s") + trend_suffix(node.speed_trend);
            writeln!(
                f,
                "  {name}: up {up}, {}, {}, success score {}, latency {latency}, speed {speed}",
                format_count(node.requests, "request"),
                format_count(node.errors, "error"),
                node.success_score
            )?;
        }
        Ok(())
    }

    fn write_recommendations(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "\nRecommendations")?;
        if self.recommendations.is_empty() {
            writeln!(f, "  none")?;
        }
        for recommendation in &self.recommendations {
            writeln!(f, "  {recommendation}")?;
        }
        Ok(())
    }
}

fn format_measurement(value: Option<f64>, unit: &str) -> String {
    value.map_or_else(|| "not measured".to_owned(), |value| format!("{value} {unit}"))
}

fn trend_suffix(trend: Option<Trend>) -> &'static str {
    match trend.map(|trend| trend.direction) {
        Some(TrendDirection::Rising) => " (rising)",
        Some(TrendDirection::Falling) => " (falling)",
        Some(TrendDirection::Steady) | None => "",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::{NodeReport, PoolReport};

    #[test]
    fn nouns_are_singular_after_1() {
        assert_eq!(
            ["0 nodes", "1 node", "2 nodes"],
            [0_usize, 1, 2].map(|count| format_count(count, "node"))
        );
        assert_eq!(format_count(1.0, "connection"), "1 connection");
        let report = |count: u64| {
            let small = usize::try_from(count).unwrap();
            let region = RegionReport {
                node_count: small,
                requests: count,
                errors: count,
                ..RegionReport::default()
            };
            let node = NodeReport {
                requests: count,
                errors: count,
                ..NodeReport::default()
            };
            Report {
                period_hours: 24.0,
                summary: ReportSummary {
                    node_count: small,
                    total_connections: count,
                    requests: count,
                    errors: count,
                    failover_events: small,
                    ..ReportSummary::default()
                },
                by_region: [("eu".parse().unwrap(), region)].into(),
                by_pool: [(
                    "web".parse().unwrap(),
                    PoolReport {
                        requests: count,
                        fairness: None,
                    },
                )]
                .into(),
                nodes: [("web-1".parse().unwrap(), node)].into(),
                recommendations: Vec::new(),
            }
            .to_string()
        };
        for (count, lines) in [
            (
                1,
                [
                    "  1 request, 1 error; now 1 connection to 1 node; 1 failover\n",
                    "  eu: 1 node, 1 request, 1 error, latency not measured",
                    "  web: 1 request, fairness not measured\n",
                    "  web-1: up not measured, 1 request, 1 error, success score",
                ],
            ),
            (
                2,
                [
                    "  2 requests, 2 errors; now 2 connections to 2 nodes; 2 failovers\n",
                    "  eu: 2 nodes, 2 requests, 2 errors, latency not measured",
                    "  web: 2 requests, fairness not measured\n",
                    "  web-1: up not measured, 2 requests, 2 errors, success score",
                ],
            ),
        ] {
            let text = report(count);
            lines
                .iter()
                .for_each(|line| assert!(text.contains(line), "{line:?} is not in\n{text}"));
        }
    }
}
