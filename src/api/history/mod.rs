//! Metrics of nodes and regions over time, combined from all peers.

pub(crate) mod command;
pub(crate) mod filter;
pub(crate) mod page;
pub(crate) mod traffic;

use axum::extract::State;
use axum::http::Uri;
use axum::response::Response;
use evenkeel_control::history::{
    self, HistoryFilter, HistoryKind, HistoryQuery, RegionSample, Resolution, TimelinePosition,
};
use evenkeel_core::model::{NodeSample, PeerId, RegionName};
use evenkeel_core::sys;
use schemars::JsonSchema;
use serde::Serialize;

use super::operation::error::ApiError;
use super::operation::list::{PageRequest, QueryParams, list_response};
use super::operation::values::{parse_time, rfc3339_from_ms};
use crate::peer::Handles;

/// Query parameters that set the period of a request for the history.
pub(crate) const RANGE: [&str; 2] = ["since", "until"];
/// Query parameters that filter the history.
pub(crate) const FILTERS: [&str; 3] = ["node", "pool", "region"];
/// Default period of a list of metrics, if the request has no `since`: an hour.
const SINCE_MS: u64 = 3_600_000;
/// Time by which the clocks of other peers may be ahead.
const AHEAD_MS: u64 = 60_000;

const RESOLUTIONS: [(&str, Resolution); 4] = [
    ("measured", Resolution::Measured),
    ("5m", Resolution::FiveMinutes),
    ("1h", Resolution::Hour),
    ("all", Resolution::Whole),
];

/// `GET /api/v1/history/samples?since=&until=&node=&pool=&region=&resolution=&peer=`: lists metrics of nodes over time.
pub(crate) async fn samples(State(handles): State<Handles>, uri: Uri) -> Result<Response, ApiError> {
    let params =
        QueryParams::from_uri(&uri, &[&["resolution", "peer"], &FILTERS[..], &RANGE, &PageRequest::PARAMS].concat())?;
    let mut query = parse_history_query(&params, HistoryKind::Events, SINCE_MS)?;
    let resolution = parse_resolution(&handles, &params, &query)?;
    query.what = HistoryKind::Samples(resolution);
    let of = params.get("peer").map(|id| find_peer(&handles, id)).transpose()?;
    let (page, missing) = handles.samples(query, of.as_ref()).await;
    let now_ms = sys::wall_now_ms();
    let shown = |sample: NodeSample| {
        let sample = if resolution == Resolution::Whole { end_at_latest(sample, now_ms) } else { sample };
        SampleResponse { at: rfc3339_from_ms(sample.at_ms), peer: of.clone(), sample }
    };
    Ok(page_response(page, shown, missing))
}

/// Limits the interval of a sample to the time until now. Queries end later, because the clocks of other peers may be
/// ahead.
fn end_at_latest(sample: NodeSample, now_ms: u64) -> NodeSample {
    let until_now_s = u32::try_from(now_ms.saturating_sub(sample.at_ms) / 1_000).unwrap_or(u32::MAX);
    NodeSample { interval_s: sample.interval_s.min(until_now_s), ..sample }
}

/// `GET /api/v1/lb/health/history?region=&since=&until=&resolution=`: lists metrics of regions over time.
pub(crate) async fn regions(State(handles): State<Handles>, uri: Uri) -> Result<Response, ApiError> {
    let params = QueryParams::from_uri(&uri, &[&["resolution", "region"], &RANGE[..], &PageRequest::PARAMS].concat())?;
    let mut query = parse_history_query(&params, HistoryKind::Events, 24 * SINCE_MS)?;
    let resolution = parse_resolution(&handles, &params, &query)?;
    if resolution == Resolution::Whole {
        return Err(ApiError::bad_query("Resolution \"all\" is not available for regions", "Use measured, 5m or 1h."));
    }
    query.what = HistoryKind::Regions(resolution);
    let (page, missing) = handles.region_samples(query).await;
    Ok(page_response(page, RegionSampleResponse::from_sample, missing))
}

/// Parses a query for the history: its period, filters and page. Without `since`, the period is the last `since_ms`.
pub(crate) fn parse_history_query(
    params: &QueryParams,
    kind: HistoryKind,
    since_ms: u64,
) -> Result<HistoryQuery, ApiError> {
    let now_ms = sys::wall_now_ms();
    let at = |name: &str| {
        let at = params.get(name).map(|text| parse_time(text, now_ms).map_err(|error| (text, error)));
        at.transpose().map_err(|(text, error)| {
            let hint = "Use a time such as 2026-11-21T03:00:00Z, milliseconds since 1970, or -2h for two hours ago.";
            ApiError::bad_query(format!("Invalid value {text:?} for \"{name}\": {error}"), hint)
        })
    };
    let until_ms = at("until")?.unwrap_or(now_ms + AHEAD_MS);
    let from_ms = at("since")?.unwrap_or_else(|| until_ms.min(now_ms).saturating_sub(since_ms));
    if from_ms >= until_ms {
        let message = format!(
            "The start time {} is not before the end time {}",
            rfc3339_from_ms(from_ms),
            rfc3339_from_ms(until_ms)
        );
        return Err(ApiError::bad_query(message, "Use an earlier start (since), or a later end (until)."));
    }
    let only = HistoryFilter {
        kind: None,
        node: params.parse_name("node")?,
        pool: params.parse_name("pool")?,
        region: params.parse_name("region")?,
    };
    let page = PageRequest::from_params(params)?;
    let after = page.after().map(|after| {
        let error = |_| {
            ApiError::bad_query(
                format!("Invalid value {after:?} for \"after\""),
                "Use the value of `next` from the previous page.",
            )
        };
        after.parse::<TimelinePosition>().map_err(error)
    });
    Ok(HistoryQuery { what: kind, from_ms, until_ms, after: after.transpose()?, limit: page.limit(), only })
}

fn parse_resolution(handles: &Handles, params: &QueryParams, query: &HistoryQuery) -> Result<Resolution, ApiError> {
    let Some(requested) = params.get("resolution") else {
        return Ok(handles.history.resolution(query.from_ms, query.until_ms));
    };
    let found = RESOLUTIONS.iter().find(|(name, _)| *name == requested).map(|(_, resolution)| *resolution);
    found.ok_or_else(|| {
        let names = RESOLUTIONS.map(|(name, _)| name).join(", ");
        ApiError::bad_query(
            format!("Unknown resolution {requested:?}"),
            format!("Use one of {names}, or omit it for a default that depends on the period."),
        )
    })
}

fn find_peer(handles: &Handles, id: &str) -> Result<PeerId, ApiError> {
    let peers = super::peers::peer_states(handles);
    let found = peers.iter().find(|peer| peer.id.as_str() == id).map(|peer| peer.id.clone());
    found.ok_or_else(|| ApiError::unknown("peer", id, peers.iter().map(|peer| peer.id.as_str())))
}

/// Creates the response with a page of the history.
pub(crate) fn page_response<T, S: Serialize>(
    page: history::HistoryPage<T>,
    show: impl Fn(T) -> S,
    missing_peers: Vec<PeerId>,
) -> Response {
    let next = page.next.map(|next| next.to_string());
    list_response(page.items.into_iter().map(show).collect(), next.as_deref(), missing_peers)
}

#[derive(JsonSchema, Serialize)]
#[schemars(rename = "SampleOfNode")]
pub(crate) struct SampleResponse {
    /// The start of the interval.
    at: String,
    /// The peer that measured it, if the request named one.
    #[serde(skip_serializing_if = "Option::is_none")]
    peer: Option<PeerId>,
    #[serde(flatten)]
    sample: NodeSample,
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
