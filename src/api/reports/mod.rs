//! Reports about past traffic.

#[cfg(feature = "cli")]
pub(crate) mod command;
pub(crate) mod forecast;
mod reader;

use evenkeel_control::history::{HistoryFilter, HistoryKind, HistoryQuery};
use evenkeel_core::model::PeerId;
use evenkeel_core::model::bounds::HISTORY_ITEMS_MAX;
use evenkeel_core::report::{Report, ReportBuilder, ReportedNode};
use evenkeel_core::sys::{self, spawn_blocking};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::task::JoinError;

use self::reader::ReportReader;
use super::operation::{
    ApiError, ApiRoute, Call, Endpoint, HOUR_MS, Operation, ServerErrorCode, endpoints_of, now_rfc3339,
};
use crate::peer::Handles;

pub(crate) fn endpoints() -> Vec<Endpoint> {
    endpoints_of![GetReport, forecast::GetForecast]
}

/// Default period of a report: a day.
const HOURS_DEFAULT: u64 = 24;
/// Limits the reports that a process builds at the same time. Others wait, at most until their requests time out.
static REPORT_PERMITS: Semaphore = Semaphore::const_new(2);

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

/// Builds the report of the last `hours`. Also returns the peers that did not respond to all of its queries.
pub(crate) async fn build_report(handles: &Handles, hours: Option<u16>) -> Result<(Report, Vec<PeerId>), ApiError> {
    let _permit = REPORT_PERMITS.acquire().await;
    let hours = hours.map_or(HOURS_DEFAULT, u64::from);
    let until_ms = sys::wall_now_ms();
    let from_ms = until_ms.saturating_sub(hours * HOUR_MS);

    let mut builder = ReportBuilder::new(hours as f64, reported_nodes(handles));
    let missing_peers = ReportReader::new(handles, from_ms..until_ms)
        .read_into(&mut builder)
        .await;
    let report = spawn_blocking(move || builder.finish()).await.map_err(report_error)?;
    Ok((report, missing_peers))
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
    /// Peers that did not respond to every query. Some or all of their data is missing in the report.
    pub(crate) missing_peers: Vec<PeerId>,
}
