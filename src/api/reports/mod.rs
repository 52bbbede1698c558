//! Reports about past traffic.

#[cfg(feature = "cli")]
pub(crate) mod command;
pub(crate) mod forecast;

use std::collections::{BTreeSet, HashSet};

use evenkeel_control::history::{HistoryFilter, HistoryKind, HistoryPage, HistoryQuery, Resolution};
use evenkeel_core::model::bounds::HISTORY_ITEMS_MAX;
use evenkeel_core::model::{Event, NodeId, NodeSample, PeerId, SpeedTestResult, StableSort};
use evenkeel_core::report::{Report, ReportInputs, ReportedNode, create_report, nodes_lacking_values};
use evenkeel_core::sys::{self, spawn_blocking};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::task::JoinError;

use super::operation::{
    ApiError, ApiRoute, Call, Endpoint, HOUR_MS, Operation, ServerErrorCode, endpoints_of, now_rfc3339,
};
use crate::peer::Handles;

pub(crate) fn endpoints() -> Vec<Endpoint> {
    endpoints_of![GetReport, forecast::GetForecast]
}

/// Default period of a report: a day.
const HOURS_DEFAULT: u64 = 24;
/// Maximum number of history pages that one response reads. This is enough for 10,000 nodes over a day, and limits the
/// memory.
const PAGES_MAX: usize = 64;

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
pub(crate) struct GetReport {
    /// Number of hours to look back, 1 to 744; default: 24.
    #[cfg_attr(
        feature = "cli",
        arg(long, default_value = "24", help = "Number of hours to look back, 1 to 744")
    )]
    #[schemars(range(min = 1, max = 744))]
    hours: Option<u16>,
}

impl Operation for GetReport {
    const ROUTE: ApiRoute = ApiRoute::get(
        "/api/v1/report",
        "Get a summary of recent traffic and errors, with recommendations",
    );
    type Response = ReportResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let (report, missing_peers) = build_report(&call.handles, self.hours).await?;
        let generated_at = now_rfc3339();
        Ok(ReportResponse {
            generated_at,
            report,
            missing_peers,
        })
    }
}

/// Returns metrics with shorter intervals for the nodes that have too few values in `samples` for a trend, because they
/// are new or were measured only for a short time.
async fn fetch_samples_for_short_trends(handles: &Handles, samples: &[NodeSample], until_ms: u64) -> Vec<NodeSample> {
    let mut finer_samples: Vec<NodeSample> = Vec::new();
    let mut sparse_nodes = nodes_lacking_values(samples);
    // The report omits nodes that no longer exist.
    sparse_nodes.retain(|node| handles.view.load().node(node).is_some());

    // Each round reads a finer resolution for the nodes that still lack values.
    for (resolution, step_s) in [
        (Resolution::Hour, 3_600),
        (Resolution::FiveMinutes, 300),
        (Resolution::Measured, 0),
    ] {
        let latency_samples: Vec<&NodeSample> = samples
            .iter()
            .chain(&finer_samples)
            .filter(|sample| sparse_nodes.contains(&sample.node) && sample.latency_ms.is_some())
            .collect();
        let Some((begin_ms, end_ms)) = covered_period(&latency_samples) else {
            break;
        };

        let is_already_this_fine = latency_samples.iter().all(|sample| sample.interval_s <= step_s);
        if is_already_this_fine {
            continue;
        }

        let query = query_with_largest_page(HistoryKind::Samples(resolution), begin_ms, end_ms.min(until_ms));
        let mut fetched = fetch_samples_of_nodes(handles, query, &sparse_nodes).await;

        // For the sparse nodes, the fetched samples replace those of the previous round.
        finer_samples.retain(|sample| !sparse_nodes.contains(&sample.node));
        sparse_nodes = nodes_lacking_values(&fetched);
        finer_samples.append(&mut fetched);
    }
    finer_samples
}

/// Returns the samples of `nodes`, in the period and resolution of `query`.
async fn fetch_samples_of_nodes(
    handles: &Handles,
    mut query: HistoryQuery,
    nodes: &BTreeSet<NodeId>,
) -> Vec<NodeSample> {
    // A query can select one node or all nodes. For several nodes, fetch all and filter afterward.
    query.only = HistoryFilter {
        node: if nodes.len() == 1 { nodes.first().cloned() } else { None },
        ..HistoryFilter::default()
    };
    let (mut fetched, _missing_peers) = samples(handles, query).await;
    fetched.retain(|sample| nodes.contains(&sample.node));
    fetched
}

/// Returns the begin and the end, in milliseconds, of the period that the samples cover; `None` without samples.
fn covered_period(samples: &[&NodeSample]) -> Option<(u64, u64)> {
    let begin_ms = samples.iter().map(|sample| sample.at_ms).min()?;
    let end_ms = samples
        .iter()
        .map(|sample| sample.at_ms + u64::from(sample.interval_s) * 1_000)
        .max()?;
    Some((begin_ms, end_ms))
}

/// Builds the report of the last `hours`. Also returns the peers whose samples or stored speed tests are missing.
pub(crate) async fn build_report(handles: &Handles, hours: Option<u16>) -> Result<(Report, Vec<PeerId>), ApiError> {
    let hours = hours.map_or(HOURS_DEFAULT, u64::from);
    let until_ms = sys::wall_now_ms();
    let from_ms = until_ms.saturating_sub(hours * HOUR_MS);
    let ((samples, missing), (events, _), (mut speed_tests, _), (stored_tests, missing_for_tests)) = tokio::join!(
        fetch_report_samples(handles, from_ms, until_ms),
        ended_plans(handles, from_ms, until_ms),
        handles.speed_tests.all_results(None),
        past_speed_tests(handles, from_ms, until_ms),
    );
    let finer = fetch_samples_for_short_trends(handles, &samples, until_ms).await;
    let missing_peers: BTreeSet<PeerId> = missing.into_iter().chain(missing_for_tests).collect();

    // Recent tests are in memory, and older ones on disk. A trend needs more than the latest test.
    let recent_ids: HashSet<String> = speed_tests.iter().map(|test| test.id.clone()).collect();
    speed_tests.extend(stored_tests.into_iter().filter(|test| !recent_ids.contains(&test.id)));
    speed_tests.retain(|test| test.at_ms >= from_ms);
    speed_tests.stable_sort_by_key(|test| test.at_ms);

    let nodes = reported_nodes(handles);
    let report = spawn_blocking(move || {
        create_report(&ReportInputs {
            period_hours: hours as f64,
            nodes: &nodes,
            samples: &samples,
            finer: &finer,
            speed_tests: &speed_tests,
            events: &events,
        })
    });
    Ok((report.await.map_err(report_error)?, Vec::from_iter(missing_peers)))
}

fn reported_nodes(handles: &Handles) -> Vec<ReportedNode> {
    let view = handles.view.load();
    view.pools()
        .flat_map(|pool| pool.nodes.iter().map(move |node| (pool, node)))
        .map(|(pool, node)| ReportedNode {
            node: node.settings().id.clone(),
            pool: pool.settings().name.clone(),
            region: view.region_of(node.settings()).clone(),
            weight: if node.settings().backup {
                0.0
            } else {
                f64::from(node.settings().weight.get())
            },
            connections: node.live.in_flight_everywhere(),
        })
        .collect()
}

/// Creates a query for all items of one kind that the history has in a period, with the largest page size.
pub(crate) fn query_with_largest_page(kind: HistoryKind, from_ms: u64, until_ms: u64) -> HistoryQuery {
    HistoryQuery {
        what: kind,
        from_ms,
        until_ms,
        after: None,
        limit: HISTORY_ITEMS_MAX,
        only: HistoryFilter::default(),
    }
}

/// Returns the metrics of all nodes in a period, with an interval that gives some dozens of values for each node. For
/// more than two days, the interval is a day.
async fn fetch_report_samples(handles: &Handles, from_ms: u64, until_ms: u64) -> (Vec<NodeSample>, Vec<PeerId>) {
    let resolution = match (until_ms - from_ms) / HOUR_MS {
        0..6 => Resolution::FiveMinutes,
        6..=48 => Resolution::Hour,
        _ => return fetch_daily_samples(handles, from_ms, until_ms).await,
    };
    let query = query_with_largest_page(HistoryKind::Samples(resolution), from_ms, until_ms);
    samples(handles, query).await
}

/// Returns one sample for each node and each day of a period, and the peers that did not respond.
async fn fetch_daily_samples(handles: &Handles, from_ms: u64, until_ms: u64) -> (Vec<NodeSample>, Vec<PeerId>) {
    const DAY_MS: u64 = 24 * HOUR_MS;
    // The days begin at a full hour, so that no hourly sample is split between two of them.
    let first_ms = from_ms / HOUR_MS * HOUR_MS;

    let mut all = Vec::new();
    let mut missing = BTreeSet::new();
    for begin in (first_ms..until_ms).step_by(usize::try_from(DAY_MS).unwrap_or(usize::MAX)) {
        let end = until_ms.min(begin + DAY_MS);
        let query = query_with_largest_page(HistoryKind::Samples(Resolution::Whole), begin, end);
        let (day, missing_for_day) = samples(handles, query).await;
        all.extend(day);
        missing.extend(missing_for_day);
    }
    (all, missing.into_iter().collect())
}

/// Returns all speed tests in a period.
async fn past_speed_tests(handles: &Handles, from_ms: u64, until_ms: u64) -> (Vec<SpeedTestResult>, Vec<PeerId>) {
    let query = query_with_largest_page(HistoryKind::SpeedTests, from_ms, until_ms);
    all_pages(query, |query| handles.past_speed_tests(query)).await
}

/// Returns all node metrics that match a query for the history, and the peers that did not respond.
async fn samples(handles: &Handles, query: HistoryQuery) -> (Vec<NodeSample>, Vec<PeerId>) {
    all_pages(query, |query| handles.samples(query, None)).await
}

/// Reads all pages of a query for the history with the function `page_of`. Returns the items, and the peers that did
/// not respond to every request.
async fn all_pages<T, P>(mut query: HistoryQuery, page_of: impl Fn(HistoryQuery) -> P) -> (Vec<T>, Vec<PeerId>)
where
    P: Future<Output = (HistoryPage<T>, Vec<PeerId>)>,
{
    let mut all = Vec::new();
    let mut missing = BTreeSet::new();
    for _ in 0..PAGES_MAX {
        let (page, missing_for_page) = page_of(query.clone()).await;
        all.extend(page.items);
        missing.extend(missing_for_page);
        query.after = page.next;
        if query.after.is_none() {
            break;
        }
    }
    (all, missing.into_iter().collect())
}

/// Returns the failover plans that ended in a period.
async fn ended_plans(handles: &Handles, from_ms: u64, until_ms: u64) -> (Vec<Event>, Vec<PeerId>) {
    let only = HistoryFilter {
        kind: Some("plan_ended".to_owned()),
        ..HistoryFilter::default()
    };
    let query = HistoryQuery {
        only,
        ..query_with_largest_page(HistoryKind::Events, from_ms, until_ms)
    };
    let (page, missing) = handles.timeline(query).await;
    (page.items.into_iter().map(|entry| entry.event).collect(), missing)
}

/// Returns the error for a report or forecast whose computation has failed.
pub(crate) fn report_error(_: JoinError) -> ApiError {
    ApiError::unavailable(
        ServerErrorCode::ReportFailed,
        "Internal error: the report failed",
        "See the log of this peer, and please report the error.",
    )
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "TrafficReport")]
pub(crate) struct ReportResponse {
    pub(crate) generated_at: String,
    #[serde(flatten)]
    pub(crate) report: Report,
    /// Peers that did not respond. Their data is missing in the report.
    pub(crate) missing_peers: Vec<PeerId>,
}
