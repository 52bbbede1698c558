//! Results of speed tests, and requests for new ones. A request names nodes, never addresses.

#[cfg(feature = "cli")]
pub(crate) mod command;
#[cfg(feature = "dashboard")]
pub(crate) mod matrix_page;
pub(crate) mod metrics;
#[cfg(feature = "dashboard")]
pub(crate) mod page;
#[cfg(feature = "dashboard")]
pub(crate) mod plots;
pub(crate) mod run;

use evenkeel_control::history::HistoryKind;
use evenkeel_control::speed_test::{compute_region_links, is_lower_bound, select_latest_results};
use evenkeel_core::model::{
    EndpointResult, LatencyResult, NodeId, PeerId, PoolName, RegionName, ServerId, SpeedTestPath, SpeedTestResult,
    SpeedTestSize, SpeedTestSubject,
};
use evenkeel_core::sys;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::history::filter::{HistoryScope, page_response};
use super::operation::{
    ApiError, ApiRoute, Call, Endpoint, HOUR_MS, ListResponse, NameText, Open, Operation, endpoints_of, find_node,
    now_rfc3339, parse_name, parse_node_filter, parse_node_id, parse_pool_filter, rfc3339_from_ms,
};
use crate::peer::Handles;

pub(crate) fn endpoints() -> Vec<Endpoint> {
    endpoints_of![
        ListSpeedTests,
        run::RunSpeedTests,
        GetSpeedMatrix,
        ListNodeSpeedTests,
        ListPastSpeedTests
    ]
}

/// Default period of a list of a node's speed tests, if the request has no `hours`: a day.
const HOURS_DEFAULT: u64 = 24;

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
pub(crate) struct ListSpeedTests {
    /// Only this node.
    #[cfg_attr(feature = "cli", arg(skip))]
    node: Option<NameText>,
    /// Only this pool.
    #[cfg_attr(feature = "cli", arg(long))]
    pool: Option<NameText>,
    /// Only this region.
    #[cfg_attr(feature = "cli", arg(skip))]
    region: Option<NameText>,
}

impl Operation for ListSpeedTests {
    const ROUTE: ApiRoute = ApiRoute::list(
        "/api/v1/speed-tests",
        "List the latest speed test of each node, and of each link between peers",
    );
    type Response = ListResponse<SpeedTestSummary>;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let node = parse_node_filter(&call.handles, self.node.as_deref())?;
        let pool = parse_pool_filter(&call.handles, self.pool.as_deref())?;
        let region = parse_name::<RegionName>("region", self.region.as_deref())?;

        let (results, missing) = call.handles.speed_tests.all_results(None).await;
        let matches_filters = |result: &SpeedTestResult| {
            let tested_pool = match &result.of {
                SpeedTestSubject::Node { pool, .. } => Some(pool),
                SpeedTestSubject::Peer(_) => None,
            };
            node.as_ref().is_none_or(|node| result.of.node() == Some(node))
                && pool.as_ref().is_none_or(|pool| tested_pool == Some(pool))
                && region.as_ref().is_none_or(|region| result.region == *region)
        };

        let latest = select_latest_results(results, &call.handles.view.load())
            .into_iter()
            .filter(matches_filters);
        Ok(call.page.select(latest, sort_key, SpeedTestSummary::from, missing))
    }
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
pub(crate) struct ListPastSpeedTests {
    #[cfg_attr(feature = "cli", command(flatten))]
    #[serde(flatten)]
    pub(crate) scope: HistoryScope,
}

impl Operation for ListPastSpeedTests {
    const ROUTE: ApiRoute = ApiRoute::list("/api/v1/history/speed-tests", "List past speed tests");
    type Response = ListResponse<SpeedTestSummary>;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let query = self
            .scope
            .to_query(call, HistoryKind::SpeedTests, HOURS_DEFAULT * HOUR_MS)?;
        let (page, missing) = call.handles.past_speed_tests(query).await;
        Ok(page_response(page, SpeedTestSummary::from, missing))
    }
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
pub(crate) struct ListNodeSpeedTests {
    /// The node.
    pub(crate) node: String,
    /// Number of hours to look back; default: 24.
    #[cfg_attr(
        feature = "cli",
        arg(long, default_value = "24", help = "Number of hours to look back")
    )]
    #[schemars(range(min = 1, max = 8784))]
    pub(crate) hours: Option<u32>,
}

impl Operation for ListNodeSpeedTests {
    const ROUTE: ApiRoute = ApiRoute::list("/api/v1/speed-tests/nodes/{node}", "List recent speed tests of a node");
    type Response = ListResponse<SpeedTestSummary>;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let (found, missing) = self.find(&call.handles).await?;
        Ok(call.page.select(found, sort_key, SpeedTestSummary::from, missing))
    }
}

impl ListNodeSpeedTests {
    /// Returns the results, and the peers that did not respond.
    pub(crate) async fn find(&self, handles: &Handles) -> Result<(Vec<SpeedTestResult>, Vec<PeerId>), ApiError> {
        let node = parse_node_id(handles, &self.node)?;
        let (mut found, missing) = handles.speed_tests.all_results(Some(node)).await;
        if found.is_empty() {
            find_node(&handles.view.load(), &self.node)?;
        }
        let since_ms = sys::wall_now_ms().saturating_sub(self.hours.map_or(HOURS_DEFAULT, u64::from) * HOUR_MS);
        found.retain(|found| found.at_ms >= since_ms);
        Ok((found, missing))
    }
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
struct SpeedMatrix {
    items: Vec<RegionSpeed>,
    as_of: String,
    missing_peers: Vec<PeerId>,
}

/// The speed between the peers of two regions.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
struct RegionSpeed {
    from: RegionName,
    to: RegionName,
    round_trip_ms: Option<f64>,
    mbps: Option<f64>,
    /// True if a test reached its own rate limit, so that the real speed is at least `mbps`.
    #[serde(default)]
    at_least: bool,
    /// The number of links that were measured.
    ways: usize,
    /// The time of the oldest test.
    at: String,
}

#[derive(Deserialize, JsonSchema, Serialize)]
struct GetSpeedMatrix {}

impl Operation for GetSpeedMatrix {
    const ROUTE: ApiRoute = ApiRoute::get(
        "/api/v1/speed-tests/matrix",
        "Get the round-trip times and speeds between regions",
    );
    type Response = SpeedMatrix;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let (found, missing_peers) = call.handles.speed_tests.all_results(None).await;
        let links = compute_region_links(&select_latest_results(found, &call.handles.view.load()));
        let items = links.into_iter().map(|link| RegionSpeed {
            from: link.from,
            to: link.to,
            round_trip_ms: link.round_trip_ms,
            mbps: link.mbps,
            at_least: link.at_least,
            ways: link.ways,
            at: rfc3339_from_ms(link.at_ms),
        });
        Ok(SpeedMatrix {
            items: items.collect(),
            as_of: now_rfc3339(),
            missing_peers,
        })
    }
}

/// The result of a speed test. Values that were not measured are `null`.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "SpeedTest")]
pub(crate) struct SpeedTestSummary {
    pub(crate) id: String,
    pub(crate) at: String,
    /// The peer that measured.
    pub(crate) peer: PeerId,
    pub(crate) peer_region: RegionName,
    pub(crate) node: Option<NodeId>,
    pub(crate) pool: Option<PoolName>,
    /// The server that the node ran on.
    pub(crate) server: Option<ServerId>,
    /// The other peer, if a link between two peers was measured.
    pub(crate) to_peer: Option<PeerId>,
    pub(crate) region: RegionName,
    pub(crate) way: Open<SpeedTestPath>,
    pub(crate) size: Open<SpeedTestSize>,
    pub(crate) endpoints: Vec<EndpointLatencyResponse>,
    pub(crate) latency_ms: Option<f64>,
    pub(crate) download_mbps: Option<f64>,
    pub(crate) upload_mbps: Option<f64>,
    /// True if the test of a link reached its own rate limit, so that the real speed is at least `upload_mbps`.
    #[serde(default)]
    pub(crate) at_least: bool,
    pub(crate) reaches_endpoints: Option<bool>,
    pub(crate) bytes: u64,
    pub(crate) took_ms: u64,
    pub(crate) failure: Option<String>,
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "EndpointMeasured")]
pub(crate) struct EndpointLatencyResponse {
    pub(crate) endpoint: String,
    pub(crate) latency_ms: Option<f64>,
    pub(crate) failure: Option<String>,
}

impl From<SpeedTestResult> for SpeedTestSummary {
    fn from(found: SpeedTestResult) -> Self {
        let at_least = is_lower_bound(&found);
        let (node, pool, server, to_peer) = match found.of {
            SpeedTestSubject::Node { node, pool, server } => (Some(node), Some(pool), server, None),
            SpeedTestSubject::Peer(peer) => (None, None, None, Some(peer)),
        };
        let endpoint = |EndpointResult { endpoint, found }| match found {
            LatencyResult::LatencyMs(ms) => EndpointLatencyResponse {
                endpoint,
                latency_ms: Some(ms),
                failure: None,
            },
            LatencyResult::Failed(why) => EndpointLatencyResponse {
                endpoint,
                latency_ms: None,
                failure: Some(why),
            },
        };

        Self {
            id: found.id,
            at: rfc3339_from_ms(found.at_ms),
            peer: found.peer,
            peer_region: found.peer_region,
            node,
            pool,
            server,
            to_peer,
            region: found.region,
            way: found.way.into(),
            size: found.size.into(),
            endpoints: found.endpoints.into_iter().map(endpoint).collect(),
            latency_ms: found.latency_ms,
            download_mbps: found.download_mbps,
            upload_mbps: found.upload_mbps,
            at_least,
            reaches_endpoints: found.reaches_endpoints,
            bytes: found.bytes,
            took_ms: found.took_ms,
            failure: found.failure,
        }
    }
}

/// Returns the key of a result in a list, which sorts the results by time.
fn sort_key(found: &SpeedTestResult) -> String {
    format!("{:016}-{}", found.at_ms, found.id)
}
