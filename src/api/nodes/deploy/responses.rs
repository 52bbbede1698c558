//! Judges the version that `evenkeel deploy` has started by its responses: to a request for the start page while the node
//! is drained, and to visitors when it is back in service.

use std::collections::BTreeMap;
use std::time::Duration;

use evenkeel_core::model::NodeId;
use evenkeel_core::sys;
use tokio::time::sleep;

use crate::api::client::ApiConnection;
use crate::api::nodes::checks::CheckNodes;
use crate::api::requests::counters::{ListCounters, PeerCounters};

const READING_INTERVAL: Duration = Duration::from_secs(1);
/// Time after which a node without any request is no longer watched.
const IDLE_WATCH: Duration = Duration::from_secs(2);
const WATCH_MAX: Duration = Duration::from_secs(5);
/// Number of requests that show a version to work.
const REQUESTS_ENOUGH: u64 = 20;
/// Number of errors that are no longer chance. A peer stops sending requests to a failing node after a few more.
const ERRORS_MIN: u64 = 3;
/// The share of errors by which a node may exceed the other nodes of its pool.
const EXCESS_PERCENT_MAX: u64 = 25;

/// The response of a node to a request for its start page.
#[derive(Debug, PartialEq)]
pub(super) enum StartPage {
    /// The peer cannot send that request.
    NotRequested,
    /// A status below 500.
    Works,
    /// Status 500, which is not how a program says that it is still starting.
    Broken,
    /// Another error, with its description.
    Unavailable(String),
}

impl StartPage {
    pub(super) async fn request(api: &ApiConnection, node: &NodeId) -> Self {
        let operation = CheckNodes {
            start_page: Some(node.to_string()),
            ..CheckNodes::default()
        };
        let Ok(response) = api.call(&operation).await.and_then(|reply| reply.read()) else {
            return Self::NotRequested;
        };

        // A host name may have several addresses.
        let results = response.items.iter().filter(|check| check.row.found.is_some());
        let pages: Vec<Self> = results.map(|check| Self::from_result(&check.row.result)).collect();
        let worst = pages.into_iter().max_by_key(|page| *page != Self::Works);
        worst.unwrap_or(Self::NotRequested)
    }

    /// Returns the reason why the node cannot return to service yet, if there is one.
    pub(super) fn into_result(self) -> Result<(), String> {
        match self {
            Self::Works => Ok(()),
            Self::NotRequested => Err("the peer cannot request its start page".to_owned()),
            Self::Broken => Err("GET /: status 500".to_owned()),
            Self::Unavailable(why) => Err(format!("GET /: {why}")),
        }
    }

    fn from_result(result: &str) -> Self {
        match status_in(result) {
            Some(..500) => Self::Works,
            Some(500) => Self::Broken,
            _ => Self::Unavailable(result.to_owned()),
        }
    }
}

/// Returns the status in the result of an HTTP check, which peers write as `ok 301 in 2 ms` or `status 500`.
pub(super) fn status_in(result: &str) -> Option<u16> {
    let rest = result.strip_prefix("ok ").or(result.strip_prefix("status "))?;
    rest.split([' ', ';']).next()?.parse().ok()
}

/// The requests of all peers to some nodes, in a period.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Outcomes {
    pub(super) requests: u64,
    pub(super) errors: u64,
}

impl Outcomes {
    /// Adds up what the peers have counted between two readings. Those that have restarted meanwhile do not count.
    fn between(earlier: &[PeerCounters], later: &[PeerCounters], nodes: &[NodeId]) -> Self {
        let sum = |counts: &BTreeMap<NodeId, u64>| nodes.iter().filter_map(|node| counts.get(node)).sum::<u64>();

        let mut outcomes = Self::default();
        for after in later {
            if let Some(before) = earlier.iter().find(|reading| reading.is_earlier_in_run_of(after))
                && let Some(errors_before) = &before.counters.node_errors
                && let Some(errors_after) = &after.counters.node_errors
            {
                outcomes.requests += sum(&after.counters.nodes).saturating_sub(sum(&before.counters.nodes));
                outcomes.errors += sum(errors_after).saturating_sub(sum(errors_before));
            }
        }
        outcomes
    }

    fn error_percent(self) -> u64 {
        100 * self.errors / self.requests.max(self.errors).max(1)
    }

    /// Returns true if there are clearly more errors than at other nodes. Those that all nodes have say nothing about
    /// the new version.
    fn is_worse_than(self, others: Self) -> bool {
        self.errors >= ERRORS_MIN && self.error_percent() > others.error_percent() + EXCESS_PERCENT_MAX
    }
}

/// The verdict on a node, from the responses that its visitors got.
pub(super) enum TrafficVerdict {
    Works,
    TooFewRequests,
    Fails(Outcomes),
}

/// Watches the responses of a node from the moment of its creation.
pub(super) struct TrafficWatch(Vec<PeerCounters>);

impl TrafficWatch {
    pub(super) async fn begin(api: &ApiConnection) -> Self {
        Self(read_counters(api).await)
    }

    /// Waits for enough requests to `node`, and compares them with those to the nodes that still have the old version.
    pub(super) async fn judge(&self, api: &ApiConnection, node: &NodeId, old_nodes: &[NodeId]) -> TrafficVerdict {
        let began = sys::now();
        loop {
            sleep(READING_INTERVAL).await;
            let latest = read_counters(api).await;
            let own = Outcomes::between(&self.0, &latest, std::slice::from_ref(node));

            if own.is_worse_than(Outcomes::between(&self.0, &latest, old_nodes)) {
                return TrafficVerdict::Fails(own);
            }
            if own.requests >= REQUESTS_ENOUGH {
                return TrafficVerdict::Works;
            }
            if sys::now() - began >= if own.requests == 0 { IDLE_WATCH } else { WATCH_MAX } {
                return TrafficVerdict::TooFewRequests;
            }
        }
    }
}

/// Returns the counters of the peers that respond. A restart of the contacted peer does not end a deployment.
async fn read_counters(api: &ApiConnection) -> Vec<PeerCounters> {
    let response = api.call(&ListCounters {}).await.and_then(|reply| reply.read());
    response.map(|list| list.items).unwrap_or_default()
}
