//! The one list of everything that is wrong, as this peer sees it. The health report, the list of alerts and the
//! dashboard are made from it.

pub(crate) mod earlier_outages;
pub(crate) mod finder;
mod folders;
pub(crate) mod metrics;
pub(crate) mod own;
#[cfg(feature = "dashboard")]
pub(crate) mod page;
pub(crate) mod providers;
mod serving;
pub(crate) mod setup;
mod watcher;

use evenkeel_control::problems::{Problem, ProblemCode, Severity, describe_unserved};
use evenkeel_core::model::bounds::ALERT_NAMES_MAX;
use evenkeel_core::model::{PeerId, PoolName, RegionName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::operation::{
    ApiError, ApiRoute, Call, Endpoint, ListResponse, NameText, Open, Operation, endpoints_of, join_values, parse_name,
    parse_pool_filter, rfc3339_from_ms,
};

pub(crate) fn endpoints() -> Vec<Endpoint> {
    endpoints_of![ListProblems]
}

#[derive(Deserialize, JsonSchema, Serialize)]
pub(crate) struct ListProblems {
    /// Only this pool.
    pub(crate) pool: Option<NameText>,
    /// Only this region.
    pub(crate) region: Option<NameText>,
}

impl Operation for ListProblems {
    const ROUTE: ApiRoute = ApiRoute::list(
        "/api/v1/problems",
        "List everything that is wrong, the most important first",
    );
    type Response = ListResponse<ProblemResponse>;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let pool = parse_pool_filter(&call.handles, self.pool.as_deref())?;
        let region = parse_name::<RegionName>("region", self.region.as_deref())?;

        let mut found = call.api.problems.current();
        found.retain(|found| (pool.is_none() || found.pool == pool) && (region.is_none() || found.region == region));
        let order = |found: &Problem| format!("{}:{}", found.severity as u8, found.key());
        Ok(call.paginate(found, order, |found| ProblemResponse::new(&found)))
    }
}

/// Something that is wrong, or that an operator should know about.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "Reason")]
pub(crate) struct ProblemResponse {
    pub(crate) code: Open<ProblemCode>,
    #[serde(default)]
    pub(crate) severity: Open<Severity>,
    /// Description of the problem and its cause.
    pub(crate) message: String,
    /// Advice on how to solve the problem.
    #[serde(default)]
    pub(crate) advice: String,
    /// The time since which the peer that responds has seen the problem.
    #[serde(default)]
    pub(crate) since: String,
    /// The time at which the problem ends by itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) until: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) pool: Option<PoolName>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) region: Option<RegionName>,
    /// The first of the affected nodes or peers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) of: Vec<String>,
    /// The peers that have the problem; absent for a problem of the whole cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) peers: Vec<PeerId>,
    /// The first of the sites that are not served because of the problem; others as `listener NAME` or `route NAME`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) unserved: Vec<String>,
    /// The number of all that are not served.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) unserved_count: Option<usize>,
    /// The name of the active alert that reports the problem.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) alert: Option<String>,
    /// The time at which that alert was raised.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) alert_raised_at: Option<String>,
}

impl ProblemResponse {
    pub(crate) fn new(problem: &Problem) -> Self {
        Self {
            code: problem.code.into(),
            severity: problem.severity.into(),
            message: problem.message.clone(),
            advice: problem.advice.clone(),
            since: rfc3339_from_ms(problem.since_ms.unwrap_or_default()),
            until: problem.until_ms.map(rfc3339_from_ms),
            pool: problem.pool.clone(),
            region: problem.region.clone(),
            of: problem.of.iter().take(ALERT_NAMES_MAX).cloned().collect(),
            peers: problem.peers.clone(),
            unserved: problem.unserved.iter().take(ALERT_NAMES_MAX).cloned().collect(),
            unserved_count: problem.is_outage().then(|| problem.unserved_count()),
            alert: problem.alert.as_ref().map(|alert| alert.name.clone()),
            alert_raised_at: problem.alert.as_ref().map(|alert| rfc3339_from_ms(alert.at_ms)),
        }
    }
}

/// Formats a problem as an indented line. Peers of earlier releases report no advice, and seldom the beginning.
pub(crate) fn format_problem(
    ProblemResponse {
        message,
        advice,
        since,
        peers,
        unserved,
        unserved_count,
        ..
    }: &ProblemResponse,
) -> String {
    let since = if since.is_empty() {
        String::new()
    } else {
        format!(" This began at {since}.")
    };
    let extent = describe_extent(peers, unserved, unserved_count.unwrap_or_default());

    let mut sentences = vec![message.as_str(), advice, &extent];
    sentences.retain(|sentence| !sentence.is_empty());
    format!("  {}{since}\n", sentences.join(" "))
}

/// Names the unserved sites of a problem, or else its peers if it has several.
fn describe_extent(peers: &[PeerId], unserved: &[String], unserved_count: usize) -> String {
    if unserved_count == 0 && peers.len() > 1 {
        return format!("Affected peers: {}.", join_values(peers));
    }
    describe_unserved(peers, unserved, unserved_count)
}
