//! Metrics of nodes and regions over time, combined from all peers.

#[cfg(feature = "cli")]
pub(crate) mod command;
pub(crate) mod filter;
#[cfg(feature = "dashboard")]
pub(crate) mod page;
pub(crate) mod traffic;

use std::sync::atomic::Ordering::Relaxed;

use evenkeel_control::history::{self, HistoryCounters, HistoryKind, HistoryQuery, RegionSample, Resolution};
use evenkeel_core::model::{NodeSample, PeerId, RegionName};
use evenkeel_core::sys;
use evenkeel_core::telemetry::metrics;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use self::filter::{HistoryScope, page_response};
use super::metrics::writer::{EncodeResult, MetricReader, MetricsWriter};
use super::operation::{
    ApiError, ApiRoute, Call, Endpoint, ListResponse, NameText, Operation, TimeText, endpoints_of,
    find_present_or_retired_peer, rfc3339_from_ms,
};
use crate::peer::Handles;

pub(crate) fn endpoints() -> Vec<Endpoint> {
    endpoints_of![ListSamples, ListRegionSamples]
}

/// Default period of a list of metrics, if the request has no `since`: an hour.
const SINCE_MS: u64 = 3_600_000;
/// Default period of a list of region samples: a day.
const REGIONS_SINCE_MS: u64 = 24 * 3_600_000;

const RESOLUTIONS: [(&str, Resolution); 4] = [
    ("measured", Resolution::Measured),
    ("5m", Resolution::FiveMinutes),
    ("1h", Resolution::Hour),
    ("all", Resolution::Whole),
];

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
pub(crate) struct ListSamples {
    #[cfg_attr(feature = "cli", command(flatten))]
    #[serde(flatten)]
    scope: HistoryScope,
    /// Interval of the values: `measured` (as recorded), `5m`, `1h`, or `all` (one for the whole period). Default: it
    /// depends on the period; `evenkeel` without --node and --json uses `all`.
    #[cfg_attr(feature = "cli", arg(long))]
    #[schemars(extend("enum" = RESOLUTIONS.map(|(name, _)| name)))]
    resolution: Option<String>,
    /// Only measurements of this peer; default: all peers combined.
    #[cfg_attr(feature = "cli", arg(long))]
    peer: Option<NameText>,
}

impl Operation for ListSamples {
    const ROUTE: ApiRoute = ApiRoute::list(
        "/api/v1/history/samples",
        "List metrics of nodes over time, by default of the last hour",
    );
    type Response = ListResponse<SampleResponse>;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        // `Events` is a placeholder: the real kind needs the resolution, which depends on the period of the query.
        let mut query = self.scope.to_query(call, HistoryKind::Events, SINCE_MS)?;
        let resolution = parse_resolution(&call.handles, self.resolution.as_deref(), &query)?;
        query.what = HistoryKind::Samples(resolution);

        let peer = self
            .peer
            .as_deref()
            .map(|id| find_present_or_retired_peer(&call.handles, id))
            .transpose()?;
        let (page, missing) = call.handles.samples(query, peer.as_ref()).await;

        let now_ms = sys::wall_now_ms();
        let describe = |sample: NodeSample| {
            let sample = if resolution == Resolution::Whole {
                end_at_latest(sample, now_ms)
            } else {
                sample
            };
            SampleResponse {
                at: rfc3339_from_ms(sample.at_ms),
                peer: peer.clone(),
                sample,
            }
        };
        Ok(page_response(page, describe, missing))
    }
}

/// Limits the interval of a sample to the time until now. Queries end later, because the clocks of other peers may be
/// ahead.
fn end_at_latest(sample: NodeSample, now_ms: u64) -> NodeSample {
    let until_now_s = u32::try_from(now_ms.saturating_sub(sample.at_ms) / 1_000).unwrap_or(u32::MAX);
    NodeSample {
        interval_s: sample.interval_s.min(until_now_s),
        ..sample
    }
}

#[derive(Deserialize, JsonSchema)]
struct ListRegionSamples {
    /// Interval of the metrics. Default: depends on the period.
    #[schemars(extend("enum" = ["measured", "5m", "1h"]))]
    resolution: Option<String>,
    /// Only this region.
    region: Option<NameText>,
    /// Start time: RFC 3339, milliseconds since 1970, or relative to now, such as -2h.
    since: Option<TimeText>,
    /// End time (exclusive), in the same formats. Default: now.
    until: Option<TimeText>,
}

impl Operation for ListRegionSamples {
    const ROUTE: ApiRoute = ApiRoute::list("/api/v1/lb/health/history", "List metrics of regions over time");
    type Response = ListResponse<RegionSampleResponse>;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let scope = HistoryScope {
            since: self.since,
            until: self.until,
            region: self.region,
            node: None,
            pool: None,
        };
        // `Events` is a placeholder: the real kind needs the resolution, which depends on the period of the query.
        let mut query = scope.to_query(call, HistoryKind::Events, REGIONS_SINCE_MS)?;
        let resolution = parse_resolution(&call.handles, self.resolution.as_deref(), &query)?;
        if resolution == Resolution::Whole {
            return Err(ApiError::bad_query(
                "Resolution \"all\" is not available for regions",
                "Use measured, 5m or 1h.",
            ));
        }

        query.what = HistoryKind::Regions(resolution);
        let (page, missing) = call.handles.region_samples(query).await;
        Ok(page_response(page, RegionSampleResponse::from_sample, missing))
    }
}

fn parse_resolution(handles: &Handles, name: Option<&str>, query: &HistoryQuery) -> Result<Resolution, ApiError> {
    let Some(requested) = name else {
        return Ok(handles.history.resolution(query.from_ms, query.until_ms));
    };
    let found = RESOLUTIONS
        .iter()
        .find(|(name, _)| *name == requested)
        .map(|(_, resolution)| *resolution);
    found.ok_or_else(|| {
        let names = RESOLUTIONS.map(|(name, _)| name).join(", ");
        ApiError::bad_query(
            format!("Unknown resolution {requested:?}"),
            format!("Use one of {names}, or omit it for a default that depends on the period."),
        )
    })
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "SampleOfNode")]
pub(crate) struct SampleResponse {
    /// The start of the interval.
    pub(crate) at: String,
    /// The peer that measured it, if the request named one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) peer: Option<PeerId>,
    #[serde(flatten)]
    pub(crate) sample: NodeSample,
}

/// Metrics of a region in one interval.
#[derive(JsonSchema, Serialize)]
#[schemars(rename = "SampleOfRegion")]
pub(crate) struct RegionSampleResponse {
    region: RegionName,
    at: String,
    interval_s: u32,
    /// `healthy`: all nodes were up the whole time; `unhealthy`: no node was ever up; `degraded`: anything between;
    /// `unknown`: no data.
    status: &'static str,
    nodes: usize,
    up_percent: Option<f64>,
    health_score: Option<f64>,
    latency_ms: Option<f64>,
    response_ms: Option<f64>,
    connections_mean: Option<f64>,
    requests: u64,
    errors: u64,
}

impl RegionSampleResponse {
    fn from_sample(RegionSample { nodes, sample }: RegionSample) -> Self {
        let status = match sample.up_percent {
            None => "unknown",
            Some(up) if up >= 100.0 => "healthy",
            Some(up) if up > 0.0 => "degraded",
            Some(_) => "unhealthy",
        };
        Self {
            region: sample.region,
            at: rfc3339_from_ms(sample.at_ms),
            interval_s: sample.interval_s,
            status,
            nodes,
            up_percent: sample.up_percent,
            health_score: sample.health_score,
            latency_ms: sample.latency_ms,
            response_ms: sample.response_ms,
            connections_mean: sample.connections_mean,
            requests: sample.requests,
            errors: sample.errors,
        }
    }
}

pub(crate) fn write_metrics(handles: &Handles, page: &mut MetricsWriter<'_>) -> EncodeResult {
    // A peer that stores no history on disk has no counters of it.
    let counts = handles.history.counts();
    let of_history: [MetricReader<HistoryCounters, u64>; 4] = [
        (metrics::HISTORY_RECORDS, |counts| counts.written.load(Relaxed)),
        (metrics::HISTORY_DROPPED, |counts| counts.dropped.load(Relaxed)),
        (metrics::HISTORY_DAMAGED, |counts| counts.damaged.load(Relaxed)),
        (metrics::HISTORY_SIZE, |counts| counts.bytes.load(Relaxed)),
    ];
    for (metric, read) in of_history {
        page.write_single(metric, counts.map(read))?;
    }
    let is_failing = counts.map(|counts| counts.state() == history::State::Failing);
    page.write_single(metrics::HISTORY_FAILING, is_failing)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_interval_of_a_total_ends_now_at_the_latest() {
        let sample = |interval_s: u32| -> NodeSample {
            let sample = json!({
                "node": "web-1", "pool": "web", "region": "eu", "at_ms": 100_000, "interval_s": interval_s,
                "requests": 7, "errors": 0, "bytes": 0,
            });
            serde_json::from_value(sample).unwrap()
        };
        for (interval_s, expected) in [(3_660, 3_600), (600, 600)] {
            assert_eq!(end_at_latest(sample(interval_s), 3_700_900).interval_s, expected);
        }
    }
}
