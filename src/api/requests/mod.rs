//! The latest failed and slow requests of all peers. `counters.rs` has the numbers of all requests.

#[cfg(feature = "cli")]
pub(crate) mod command;
pub(crate) mod counters;
#[cfg(feature = "dashboard")]
pub(crate) mod page;

use evenkeel_core::model::{Cidr, PeerId};
use evenkeel_core::telemetry::failed_requests::{FailedRequest, NodeAttempt, select_latest};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::access::RequiredAccess;
use super::operation::{
    ApiError, ApiRoute, Call, Endpoint, ListResponse, Operation, Operator, endpoints_of, join_values, rfc3339_from_ms,
    site_with_host,
};
use crate::peer::requests::RequestFilter;

const COUNT_DEFAULT: u16 = 20;
/// Shortest time that the description of a request mentions.
const SHOWN_MS_MIN: f64 = 1.0;

pub(crate) fn endpoints() -> Vec<Endpoint> {
    endpoints_of![ListRequests, counters::ListCounters]
}

/// A failed or slow request, with the peer that has received it.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "ListedRequest")]
pub(crate) struct RequestResponse {
    pub(crate) peer: PeerId,
    /// Time at which the request began.
    pub(crate) at: String,
    #[serde(flatten)]
    pub(crate) request: FailedRequest,
}

impl RequestResponse {
    /// Says why the request is listed, which route has handled it, and how much time it has spent at no node.
    fn describe_cause(&self) -> String {
        let FailedRequest {
            cause,
            route,
            duration_ms,
            attempts,
            ..
        } = &self.request;
        if self.request.is_handshake() {
            return cause.clone();
        }

        let at_nodes: f64 = attempts
            .iter()
            .map(|attempt| attempt.connect_ms + attempt.send_ms + attempt.wait_ms)
            .sum();
        let route = route.iter().map(|route| format!("route {route}"));
        let here = describe_time("in queues, logins and pauses", duration_ms - at_nodes);
        with_details(cause, route.chain(here))
    }
}

/// Says what has happened at a node, and how long each step has taken.
fn describe_attempt(attempt: &NodeAttempt) -> String {
    let place = match &attempt.node {
        Some(node) => format!("node {node}"),
        None => format!("pool {}", attempt.pool),
    };
    let times = [
        ("to connect", attempt.connect_ms),
        ("to send", attempt.send_ms),
        ("waiting for it", attempt.wait_ms),
    ];

    with_details(
        &format!("{place}: {}", attempt.result),
        times.iter().filter_map(|(step, ms)| describe_time(step, *ms)),
    )
}

fn describe_time(step: &str, ms: f64) -> Option<String> {
    (ms >= SHOWN_MS_MIN).then(|| format!("{ms:.0} ms {step}"))
}

fn with_details(text: &str, details: impl Iterator<Item = String>) -> String {
    let details = join_values(details);
    if details.is_empty() {
        text.to_owned()
    } else {
        format!("{text} ({details})")
    }
}

#[derive(Clone, Debug, Default, Deserialize, JsonSchema, Serialize)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
pub(crate) struct ListRequests {
    /// Only the request with this id, which its error page has shown.
    #[schemars(length(min = 1))]
    pub(crate) id: Option<String>,
    /// Only this site or host.
    #[cfg_attr(feature = "cli", arg(long, value_name = "HOST"))]
    #[schemars(length(min = 1))]
    pub(crate) site: Option<String>,
    /// Only this address, or a range such as 203.0.113.0/24.
    #[cfg_attr(feature = "cli", arg(long, value_name = "ADDRESS"))]
    #[schemars(with = "Option<String>", example = &"203.0.113.7")]
    pub(crate) client: Option<Cidr>,
    /// Only this status, such as 502 or 5xx.
    #[cfg_attr(feature = "cli", arg(long))]
    #[schemars(pattern("^[1-5]([0-9][0-9]|[xX][xX])$"))]
    pub(crate) status: Option<String>,
    /// Number of requests, from 1 to 500; default: 20. If there are more, each cause gets its share.
    #[cfg_attr(feature = "cli", arg(long))]
    #[schemars(range(min = 1, max = 500))]
    pub(crate) count: Option<u16>,
}

impl Operation for ListRequests {
    const ROUTE: ApiRoute = ApiRoute::get(
        "/api/v1/requests",
        "List the latest failed and slow requests, newest first",
    )
    .with_access(RequiredAccess::Role(Operator));
    type Response = ListResponse<RequestResponse>;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let invalid_status = |text: &str| ApiError::bad_parameter("status", text, "Use a status such as 502, or 5xx.");
        let applied = call.handles.catalog.applied();
        let site_or_host = |text: String| match site_with_host(applied.catalog.routes(), &text) {
            Some(site) => site.to_string(),
            None => text.to_ascii_lowercase(),
        };

        let filter = RequestFilter {
            id: self.id.map(|id| id.trim().to_ascii_lowercase()),
            site: self.site.map(site_or_host),
            client: self.client,
            statuses: self
                .status
                .map(|text| parse_statuses(&text).ok_or_else(|| invalid_status(&text)))
                .transpose()?,
            count: self.count.unwrap_or(COUNT_DEFAULT).into(),
        };
        let (requests_by_peer, missing_peers) = call.handles.failed_requests(&filter).await;

        let mut listed = Vec::new();
        for (peer, requests) in requests_by_peer {
            listed.extend(requests.into_iter().map(|request| RequestResponse {
                peer: peer.clone(),
                at: rfc3339_from_ms(request.at_ms),
                request,
            }));
        }
        let latest = select_latest(listed, filter.count, |listed| &listed.request);
        Ok(ListResponse::new(latest, None, missing_peers))
    }
}

/// Returns the lowest and the highest status that `502` or `5xx` stands for.
fn parse_statuses(text: &str) -> Option<(u16, u16)> {
    let [low, high] = ["00", "99"].map(|digits| text.to_ascii_lowercase().replace("xx", digits).parse().ok());
    low.zip(high)
        .filter(|(low, high)| text.len() == 3 && *low >= 100 && *high <= 599)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_is_a_number_or_a_class() {
        for (text, expected) in [
            ("502", Some((502, 502))),
            ("4XX", Some((400, 499))),
            ("xx", None),
            ("50x", None),
            ("600", None),
            ("0502", None),
            ("xx5", None),
        ] {
            assert_eq!(parse_statuses(text), expected, "{text}");
        }
    }
}
