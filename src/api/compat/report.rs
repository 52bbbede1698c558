//! The report about past traffic, with the field names of the system that Evenkeel replaces.

use std::collections::BTreeMap;

use evenkeel_core::model::{NodeId, PeerId, RegionName};
use evenkeel_core::report::{NodeReport, RegionReport, Report, ReportSummary, Trend, TrendDirection};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::CompatObject;
use crate::api::operation::{ApiError, ApiRoute, Call, Operation, now_rfc3339};
use crate::api::reports::build_report;

#[derive(Deserialize, JsonSchema)]
pub(super) struct GetCountryReport {
    /// Number of hours to look back. Default: 24.
    #[schemars(range(min = 1, max = 744))]
    hours: Option<u16>,
}

impl Operation for GetCountryReport {
    const ROUTE: ApiRoute = ApiRoute::get("/api/load-balancer/report", "Same as /api/v1/report, by country");
    type Response = CompatObject;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let (report, missing_peers) = build_report(&call.handles, self.hours).await?;
        let performance_trends = report
            .nodes
            .iter()
            .map(|(node, node_report)| (node, NodeTrends::from_report(node_report)))
            .collect();

        let Report {
            period_hours,
            summary,
            by_region: by_country,
            recommendations,
            ..
        } = &report;
        let generated_at = now_rfc3339();
        let response = CountryReportResponse {
            period_hours: *period_hours,
            generated_at,
            summary,
            by_country,
            performance_trends,
            recommendations,
            missing_peers,
        };
        Ok(CompatObject(json!(response)))
    }
}

#[derive(Serialize)]
struct CountryReportResponse<'a> {
    period_hours: f64,
    generated_at: String,
    summary: &'a ReportSummary,
    by_country: &'a BTreeMap<RegionName, RegionReport>,
    performance_trends: BTreeMap<&'a NodeId, NodeTrends>,
    recommendations: &'a [String],
    missing_peers: Vec<PeerId>,
}

/// Trends of a node, with the field names of the system that Evenkeel replaces.
#[derive(Serialize)]
struct NodeTrends {
    speed_trend: &'static str,
    latency_trend: &'static str,
    avg_speed_mbps: Option<f64>,
    avg_latency_ms: Option<f64>,
}

impl NodeTrends {
    fn from_report(node: &NodeReport) -> Self {
        let word = |trend: Option<Trend>, good: TrendDirection| match trend.map(|trend| trend.direction) {
            None => "insufficient_data",
            Some(TrendDirection::Steady) => "steady",
            Some(direction) if direction == good => "improving",
            Some(_) => "degrading",
        };
        Self {
            speed_trend: word(node.speed_trend, TrendDirection::Rising),
            latency_trend: word(node.latency_trend, TrendDirection::Falling),
            avg_speed_mbps: node.avg_speed_mbps,
            avg_latency_ms: node.avg_latency_ms,
        }
    }
}
