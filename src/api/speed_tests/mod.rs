//! Results of speed tests, and requests for new ones. A request names nodes, never addresses.

pub(crate) mod command;
pub(crate) mod page;

use std::collections::BTreeSet;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::Uri;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use evenkeel_control::history::HistoryKind;
use evenkeel_control::speed_test::{
    PeerSelection, SpeedTestEvent, SpeedTestJob, TestTarget, compute_region_links, select_latest_results,
};
use evenkeel_core::model::{
    EndpointResult, LatencyResult, NodeId, PeerId, PoolName, RegionName, ServerId, SpeedTestPath, SpeedTestResult,
    SpeedTestSize, SpeedTestSubject,
};
use evenkeel_core::sys;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::history::{FILTERS, RANGE, page_response, parse_history_query};
use super::operation::error::{ApiError, ServerErrorCode};
use super::operation::list::{PageRequest, QueryParams};
use super::operation::streaming::streaming_response;
use super::operation::values::rfc3339_from_ms;
use super::operation::write::{parse_body, parse_optional_body};
use crate::peer::Handles;

/// Maximum number of progress messages of speed tests that wait for a slow client.
const SIGNS_MAX: usize = 64;
/// Default period of a list of a node's speed tests, if the request has no `hours`: a day.
const HOURS_DEFAULT: u64 = 24;
const HOUR_MS: u64 = 3_600_000;

/// `GET /api/v1/speed-tests?node=&pool=&region=`: the latest result of each node, and of each link between two peers.
pub(crate) async fn list(State(handles): State<Handles>, uri: Uri) -> Result<Response, ApiError> {
    let [limit, after] = PageRequest::PARAMS;
    let params = QueryParams::from_uri(&uri, &["node", "pool", "region", limit, after])?;
    let page = PageRequest::from_params(&params)?;
    let (node, in_pool) = (params.parse_name::<NodeId>("node")?, params.parse_name::<PoolName>("pool")?);
    let region = params.parse_name::<RegionName>("region")?;
    let (found, missing) = handles.speed_tests.all_results(None).await;
    let fits = |found: &SpeedTestResult| {
        let pool = match &found.of {
            SpeedTestSubject::Node { pool, .. } => Some(pool),
            SpeedTestSubject::Peer(_) => None,
        };
        (node.is_none() || found.of.node() == node.as_ref())
            && (in_pool.is_none() || pool == in_pool.as_ref())
            && region.as_ref().is_none_or(|region| found.region == *region)
    };
    let keyed: Vec<(String, SpeedTestResult)> =
        select_latest_results(found, &handles.view.load()).into_iter().filter(fits).map(with_sort_key).collect();
    Ok(page.paginate_with_missing(keyed, |(key, _)| key, |(_, found)| result_json(found), missing))
}

/// `GET /api/v1/history/speed-tests?since=&until=&node=&pool=&region=`: all stored results, sorted by time.
pub(crate) async fn list_past(State(handles): State<Handles>, uri: Uri) -> Result<Response, ApiError> {
    let params = QueryParams::from_uri(&uri, &[&FILTERS[..], &RANGE, &PageRequest::PARAMS].concat())?;
    let query = parse_history_query(&params, HistoryKind::SpeedTests, HOURS_DEFAULT * HOUR_MS)?;
    let (page, missing) = handles.past_speed_tests(query).await;
    Ok(page_response(page, |found| result_json(&found), missing))
}

/// `GET /api/v1/speed-tests/nodes/{node}?hours=`: lists recent speed tests of a node.
pub(crate) async fn list_of_node(
    State(handles): State<Handles>,
    Path(id): Path<String>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let [limit, after] = PageRequest::PARAMS;
    let params = QueryParams::from_uri(&uri, &["hours", limit, after])?;
    let page = PageRequest::from_params(&params)?;
    let (found, missing) = history(&handles, &id, &params).await?;
    let keyed: Vec<(String, SpeedTestResult)> = found.into_iter().map(with_sort_key).collect();
    Ok(page.paginate_with_missing(keyed, |(key, _)| key, |(_, found)| result_json(found), missing))
}

/// Returns the result of a speed test with its key in a list, which sorts the results by time.
fn with_sort_key(found: SpeedTestResult) -> (String, SpeedTestResult) {
    (format!("{:016}-{}", found.at_ms, found.id), found)
}

async fn history(
    handles: &Handles,
    id: &str,
    params: &QueryParams,
) -> Result<(Vec<SpeedTestResult>, Vec<PeerId>), ApiError> {
    let hours = match params.get("hours") {
        None => HOURS_DEFAULT,
        Some(text) => text.parse().ok().filter(|hours| (1..=24 * 366).contains(hours)).ok_or_else(|| {
            ApiError::bad_query(format!("Invalid value {text:?} for \"hours\""), "Use a whole number from 1 to 8784.")
        })?,
    };
    let node: NodeId = id.parse().map_err(|_| unknown_node(handles, id))?;
    let (mut found, missing) = handles.speed_tests.all_results(Some(node.clone())).await;
    if found.is_empty() && handles.view.load().node(&node).is_none() {
        return Err(unknown_node(handles, id));
    }
    let since_ms = sys::wall_now_ms().saturating_sub(hours * HOUR_MS);
    found.retain(|found| found.at_ms >= since_ms);
    Ok((found, missing))
}

fn unknown_node(handles: &Handles, id: &str) -> ApiError {
    let view = handles.view.load();
    ApiError::unknown("node", id, view.pools().flat_map(|pool| pool.nodes.iter().map(|node| node.node.id.as_str())))
}

/// `GET /api/v1/speed-tests/matrix`: round-trip times and speeds between regions.
pub(crate) async fn region_matrix(State(handles): State<Handles>, uri: Uri) -> Result<Response, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    let (found, missing) = handles.speed_tests.all_results(None).await;
    let between: Vec<Value> = compute_region_links(&select_latest_results(found, &handles.view.load()))
        .iter()
        .map(|between| {
            json!({
                "from": between.from,
                "to": between.to,
                "round_trip_ms": between.round_trip_ms,
                "mbps": between.mbps,
                "ways": between.ways,
                "at": rfc3339_from_ms(between.at_ms),
            })
        })
        .collect();
    Ok(Json(json!({ "items": between, "as_of": rfc3339_from_ms(sys::wall_now_ms()), "missing_peers": missing }))
        .into_response())
}

/// `GET /api/speed-test/summary`: returns the latest speed test of each node, in the format of the systems that
/// Evenkeel replaces.
pub(crate) async fn summary(State(handles): State<Handles>, uri: Uri) -> Result<Response, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    let (found, missing) = handles.speed_tests.all_results(None).await;
    let view = handles.view.load();
    let mut found = select_latest_results(found, &view);
    found.retain(|found| found.of.node().is_some());
    let measured: BTreeSet<&NodeId> = found.iter().filter_map(|found| found.of.node()).collect();
    let nodes = view.pools().flat_map(|pool| &pool.nodes).map(|node| &node.node.id);
    let shown = json!({
        "nodes": found.iter().map(result_json).collect::<Vec<_>>(),
        "failed": found.iter().filter(|found| found.failure.is_some()).count(),
        "never_measured": nodes.filter(|node| !measured.contains(node)).collect::<Vec<_>>(),
        "as_of": rfc3339_from_ms(sys::wall_now_ms()),
        "missing_peers": missing,
    });
    Ok(Json(shown).into_response())
}

/// `GET /api/speed-test/history/{node}?hours=`: lists recent speed tests of a node, as a JSON array without an
/// envelope.
pub(crate) async fn history_without_envelope(
    State(handles): State<Handles>,
    Path(id): Path<String>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let params = QueryParams::from_uri(&uri, &["hours"])?;
    let (found, _) = history(&handles, &id, &params).await?;
    Ok(Json(found.iter().map(result_json).collect::<Vec<_>>()).into_response())
}

/// Targets of a measurement: exactly one of `nodes`, `all` and `peers`.
#[derive(Default, Deserialize, JsonSchema)]
#[schemars(rename = "SpeedTestsAsked")]
#[serde(deny_unknown_fields)]
pub(crate) struct RunSpeedTestsRequest {
    /// The ids of the nodes to measure.
    #[serde(default)]
    nodes: Vec<String>,
    /// Measure all nodes.
    #[serde(default)]
    all: bool,
    /// Measure the links between peers.
    #[serde(default)]
    peers: bool,
    /// The maximum amount of data in each direction. Default: `speed_test.size` of the pool.
    #[serde(default)]
    size: Option<SpeedTestSize>,
    /// The peer that measures, or `every` for all peers. Default: `speed_test.from` of the pool.
    #[serde(default)]
    from: Option<String>,
}

/// `POST /api/v1/speed-tests?follow=`: runs speed tests. The response has all results at the end, or with `follow` one
/// JSON object per line while the tests run. The tests are canceled if the client disconnects.
pub(crate) async fn run(State(handles): State<Handles>, uri: Uri, bytes: Bytes) -> Result<Response, ApiError> {
    let params = QueryParams::from_uri(&uri, &["follow"])?;
    let follow = match params.get("follow") {
        None | Some("false") => SpeedTestsFormat::Together,
        Some("true") => SpeedTestsFormat::ByLine,
        Some(other) => {
            return Err(ApiError::bad_query(format!("Invalid value {other:?} for \"follow\""), "Use true or false."));
        }
    };
    start_tests(&handles, &parse_body(&bytes)?, follow)
}

/// `POST /api/speed-test/run-all`: runs speed tests of all nodes.
pub(crate) async fn run_all(State(handles): State<Handles>, uri: Uri, bytes: Bytes) -> Result<Response, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    let request: RunSpeedTestsRequest = parse_optional_body(&bytes)?;
    start_tests(&handles, &RunSpeedTestsRequest { all: true, ..request }, SpeedTestsFormat::Together)
}

/// `POST /api/speed-test/node/{node}`: runs a speed test of one node.
pub(crate) async fn run_node(
    State(handles): State<Handles>,
    Path(id): Path<String>,
    uri: Uri,
    bytes: Bytes,
) -> Result<Response, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    let request: RunSpeedTestsRequest = parse_optional_body(&bytes)?;
    start_tests(
        &handles,
        &RunSpeedTestsRequest { nodes: vec![id], all: false, peers: false, ..request },
        SpeedTestsFormat::Alone,
    )
}

/// Format of the response to a request for speed tests.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum SpeedTestsFormat {
    /// One object with the results of all tests, after the last test.
    Together,
    /// Only the result, because there is a single test.
    Alone,
    /// One line of JSON for each progress message and result.
    ByLine,
}

fn start_tests(
    handles: &Handles,
    request: &RunSpeedTestsRequest,
    answered: SpeedTestsFormat,
) -> Result<Response, ApiError> {
    let view = handles.view.load();
    let by = match request.from.as_deref() {
        None => PeerSelection::AsPool,
        Some("every") => PeerSelection::Every,
        Some(id) => {
            let found = view.members().iter().find(|member| member.id.as_str() == id);
            let ids = || view.members().iter().map(|member| member.id.as_str());
            PeerSelection::Peer(
                found.map(|member| member.id.clone()).ok_or_else(|| ApiError::unknown("peer", id, ids()))?,
            )
        }
    };
    let all = || view.pools().flat_map(|pool| &pool.nodes).map(|node| node.node.id.clone()).collect::<Vec<_>>();
    let find = |id: &String| id.parse().ok().filter(|node| view.node(node).is_some());
    let named = request.nodes.iter().map(|id| find(id).ok_or_else(|| unknown_node(handles, id)));
    let named: Vec<NodeId> = named.collect::<Result<_, _>>()?;
    let job = match (request.all, request.nodes.is_empty(), request.peers) {
        (true, true, false) => SpeedTestJob::of_nodes(&view, &all(), &by, request.size),
        (false, false, false) => SpeedTestJob::of_nodes(&view, &named, &by, request.size),
        (false, true, true) => SpeedTestJob::of_peers(&view, request.size),
        _ => return Err(ApiError::bad_body("Set exactly one of \"nodes\", \"all\" and \"peers\".")),
    };
    let Some(place) = handles.speed_tests.place() else {
        return Err(ApiError::unavailable(
            ServerErrorCode::TooManyJobs,
            "This peer already runs too many speed tests",
            "Try again later, or use another peer.",
        ));
    };
    let kind = if answered == SpeedTestsFormat::ByLine { "application/x-ndjson" } else { "application/json" };
    let handles = handles.clone();
    Ok(streaming_response(kind, |out| async move {
        let _place = place;
        stream_results(&handles, job, answered, &out).await;
    }))
}

async fn stream_results(handles: &Handles, job: SpeedTestJob, answered: SpeedTestsFormat, out: &mpsc::Sender<Bytes>) {
    let tests = job.len();
    let (sender, mut receiver) = mpsc::channel(SIGNS_MAX);
    let (mut results, mut not_done) = (Vec::new(), Vec::new());
    let reading = async {
        while let Some(event) = receiver.recv().await {
            let line = match event {
                SpeedTestEvent::Goes { peer, subject, progress, behind } => {
                    let mut line = json!({ "event": "progress", "peer": peer, "behind": behind });
                    merge_json(&mut line, &subject_json(&subject));
                    merge_json(&mut line, &serde_json::to_value(progress).unwrap_or_default());
                    line
                }
                SpeedTestEvent::Over(result) => {
                    let mut line = json!({ "event": "result" });
                    let result = result_json(&result);
                    merge_json(&mut line, &result);
                    results.push(result);
                    line
                }
                SpeedTestEvent::NotDone { peer, subject, why } => {
                    let mut shown = subject_json(&subject);
                    merge_json(&mut shown, &json!({ "peer": peer, "failure": why }));
                    let mut line = json!({ "event": "not_done" });
                    merge_json(&mut line, &shown);
                    not_done.push(shown);
                    line
                }
            };
            if answered == SpeedTestsFormat::ByLine && out.send(format!("{line}\n").into()).await.is_err() {
                return;
            }
        }
    };
    tokio::join!(handles.speed_tests.run(job, sender), reading);
    let last = match answered {
        SpeedTestsFormat::ByLine => json!({ "event": "end", "tests": tests, "not_done": not_done.len() }),
        SpeedTestsFormat::Alone if results.len() + not_done.len() == 1 => {
            results.pop().or_else(|| not_done.pop()).unwrap_or_default()
        }
        SpeedTestsFormat::Together | SpeedTestsFormat::Alone => json!({ "results": results, "not_done": not_done }),
    };
    let _ = out.send(format!("{last}\n").into()).await;
}

fn subject_json(subject: &TestTarget) -> Value {
    match subject {
        TestTarget::Node(node) => json!({ "node": node }),
        TestTarget::Peer(peer) => json!({ "to_peer": peer }),
    }
}

fn merge_json(to: &mut Value, more: &Value) {
    if let (Some(to), Some(more)) = (to.as_object_mut(), more.as_object()) {
        to.extend(more.iter().map(|(key, value)| (key.clone(), value.clone())));
    }
}

fn result_json(found: &SpeedTestResult) -> Value {
    serde_json::to_value(SpeedTestSummary::from_result(found)).unwrap_or_default()
}

/// The result of a speed test. Values that were not measured are `null`.
#[derive(JsonSchema, Serialize)]
#[schemars(rename = "SpeedTest")]
pub(crate) struct SpeedTestSummary<'a> {
    id: &'a str,
    at: String,
    /// The peer that measured.
    peer: &'a PeerId,
    peer_region: &'a RegionName,
    node: Option<&'a NodeId>,
    pool: Option<&'a PoolName>,
    /// The server that the node ran on.
    server: Option<&'a ServerId>,
    /// The other peer, if a link between two peers was measured.
    to_peer: Option<&'a PeerId>,
    region: &'a RegionName,
    way: SpeedTestPath,
    size: SpeedTestSize,
    endpoints: Vec<EndpointLatencyResponse<'a>>,
    latency_ms: Option<f64>,
    download_mbps: Option<f64>,
    upload_mbps: Option<f64>,
    reaches_endpoints: Option<bool>,
    bytes: u64,
    took_ms: u64,
    failure: Option<&'a str>,
}

#[derive(JsonSchema, Serialize)]
#[schemars(rename = "EndpointMeasured")]
struct EndpointLatencyResponse<'a> {
    endpoint: &'a str,
    latency_ms: Option<f64>,
    failure: Option<&'a str>,
}

impl<'a> SpeedTestSummary<'a> {
    fn from_result(found: &'a SpeedTestResult) -> Self {
        let (node, pool, server) = match &found.of {
            SpeedTestSubject::Node { node, pool, server } => (Some(node), Some(pool), server.as_ref()),
            SpeedTestSubject::Peer(_) => (None, None, None),
        };
        let endpoint = |seen: &'a EndpointResult| match &seen.found {
            LatencyResult::LatencyMs(ms) => {
                EndpointLatencyResponse { endpoint: &seen.endpoint, latency_ms: Some(*ms), failure: None }
            }
            LatencyResult::Failed(why) => {
                EndpointLatencyResponse { endpoint: &seen.endpoint, latency_ms: None, failure: Some(why) }
            }
        };
        Self {
            id: &found.id,
            at: rfc3339_from_ms(found.at_ms),
            peer: &found.peer,
            peer_region: &found.peer_region,
            node,
            pool,
            server,
            to_peer: found.of.peer(),
            region: &found.region,
            way: found.way,
            size: found.size,
            endpoints: found.endpoints.iter().map(endpoint).collect(),
            latency_ms: found.latency_ms,
            download_mbps: found.download_mbps,
            upload_mbps: found.upload_mbps,
            reaches_endpoints: found.reaches_endpoints,
            bytes: found.bytes,
            took_ms: found.took_ms,
            failure: found.failure.as_deref(),
        }
    }
}
