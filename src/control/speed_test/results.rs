//! The last speed test results of this peer, in the order of their arrival.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use evenkeel_cluster::context::PeerContext;
use evenkeel_cluster::state::State;
use evenkeel_core::model::bounds::{HISTORY_ITEMS_MAX, QUERY_LIST_BYTES_MAX, SPEED_TESTS_KEPT_MAX};
use evenkeel_core::model::{
    EndpointResult, LatencyResult, NodeId, NodeSpeed, PeerId, SpeedTestPath, SpeedTestResult, SpeedTestSubject,
};
use evenkeel_core::sys;
use evenkeel_core::view::{Event, View};

use super::slots::TestTarget;
use crate::history::{History, HistoryFilter, HistoryKind, HistoryQuery, HistoryResponse};

/// Number of test intervals for which a download speed counts, so that it outlasts two skipped tests.
const RECENT_INTERVALS: u32 = 3;
/// Minimum time for which a download speed counts. Its age is measured with the clocks of two peers.
const RECENT_MIN: Duration = Duration::from_secs(3_600);
/// Time for which a download speed counts in a pool that is tested only on request.
const RECENT_WITHOUT_INTERVAL: Duration = Duration::from_secs(24 * 3_600);

/// The last speed test results of a peer. Cheap to clone; all clones share the same results.
#[derive(Clone, Debug, Default)]
pub(super) struct Results(Arc<Mutex<VecDeque<SpeedTestResult>>>);

impl Results {
    /// Adds a speed test result, and removes the oldest if there are too many.
    pub(super) fn push(&self, result: SpeedTestResult) {
        let mut results = sys::lock(&self.0);
        if results.len() >= SPEED_TESTS_KEPT_MAX {
            results.pop_front();
        }
        results.push_back(result);
    }

    /// Adds the results that this peer has stored in its history.
    pub(super) async fn restore_from(self, history: History, own: PeerId) {
        let mut query = HistoryQuery {
            what: HistoryKind::SpeedTests,
            from_ms: 0,
            until_ms: sys::wall_now_ms(),
            after: None,
            limit: HISTORY_ITEMS_MAX,
            only: HistoryFilter::default(),
        };
        let mut before = Vec::new();
        while let Some(HistoryResponse::SpeedTests(page)) = history.answer(query.clone()).await {
            before.extend(page.items.into_iter().filter(|test| test.peer == own));
            before.drain(..before.len().saturating_sub(SPEED_TESTS_KEPT_MAX));
            let Some(next) = page.next else { break };
            query.after = Some(next);
        }
        self.restore(before);
    }

    /// Adds speed test results from before this start of the peer, sorted from oldest to newest. They go before all
    /// others.
    fn restore(&self, earlier: Vec<SpeedTestResult>) {
        let mut results = sys::lock(&self.0);
        let room = SPEED_TESTS_KEPT_MAX.saturating_sub(results.len());
        let existing: BTreeSet<String> = results.iter().map(|result| result.id.clone()).collect();
        for result in earlier
            .into_iter()
            .rev()
            .filter(|result| !existing.contains(&result.id))
            .take(room)
        {
            results.push_front(result);
        }
    }

    /// Returns the speed test results that are sent to other peers, sorted from oldest to newest: all results of
    /// `node` if it is given, or else the newest result of each node and link. The oldest are left out if the response
    /// would exceed its maximum size.
    pub(super) fn results_for_peers(&self, node: Option<&NodeId>) -> Vec<SpeedTestResult> {
        let results = sys::lock(&self.0);
        let mut selected: Vec<&SpeedTestResult> = match node {
            Some(node) => results.iter().filter(|result| result.of.node() == Some(node)).collect(),
            None => {
                // The results are stored oldest first, so a newer result replaces an older one in the map.
                let newest: BTreeMap<TestTarget, &SpeedTestResult> =
                    results.iter().map(|result| (result_target(result), result)).collect();
                newest.into_values().collect()
            }
        };

        selected.sort_by_key(|result| std::cmp::Reverse(result.at_ms));
        let mut bytes = 0;
        let mut fitting = Vec::new();
        for result in selected {
            bytes += estimate_encoded_size(result);
            if bytes > QUERY_LIST_BYTES_MAX {
                break;
            }
            fitting.push(result.clone());
        }
        fitting.reverse();
        fitting
    }
}

/// Returns the latest speed test result of each node, and of each link between two peers. `results` must be sorted by
/// time. Leaves out nodes that were removed, and links to peers that are gone.
pub fn select_latest_results(results: Vec<SpeedTestResult>, view: &View) -> Vec<SpeedTestResult> {
    let is_current = |result: &SpeedTestResult| match &result.of {
        SpeedTestSubject::Node { node, .. } => view.node(node).is_some(),
        SpeedTestSubject::Peer(peer) => view.members().contains(peer),
    };
    let key = |result: &SpeedTestResult| (result.of.peer().map(|_| result.peer.clone()), result_target(result));
    let latest: BTreeMap<_, SpeedTestResult> = results
        .into_iter()
        .filter(is_current)
        .map(|result| (key(&result), result))
        .collect();
    latest.into_values().collect()
}

/// Sends the view an event for each node whose latency to the endpoints behind it has changed, according to the newest
/// speed test. Direct tests measure only the node itself, so they yield no such latency.
pub(super) fn report_latencies_through(context: &PeerContext, state: &State) {
    for pool in context.view.load().pools() {
        let tests_through_nodes = pool
            .settings()
            .speed_test
            .as_ref()
            .is_some_and(|test| test.way != SpeedTestPath::Direct);

        for node in &pool.nodes {
            let speed = if tests_through_nodes {
                state.speed_of(node.settings())
            } else {
                None
            };
            // A test that failed says nothing new about the latency, so the node keeps its current value.
            let latency = speed.and_then(|(_peer, speed)| match speed.latency_ms {
                Some(ms) => Duration::try_from_secs_f64(ms / 1e3).ok(),
                None => node.latency_through,
            });
            if latency != node.latency_through {
                // If the queue is full, the next call sends it.
                let _ = context.view_events.try_send(Event::LatencyThrough {
                    node: node.key,
                    latency,
                });
            }
        }
    }
}

/// Sends the view an event for each node whose download speed has changed, or is too old to count.
pub(super) fn report_download_speeds(context: &PeerContext, state: &State, now_ms: u64) {
    for pool in context.view.load().pools() {
        for node in &pool.nodes {
            let mbps = pool.settings().speed_test.as_ref().and_then(|testing| {
                let (_peer, speed) = state.speed_of(node.settings())?;
                recent_download_mbps(speed, testing.every, now_ms)
            });
            if mbps != node.download_mbps {
                // If the queue is full, the next call sends it.
                let _ = context
                    .view_events
                    .try_send(Event::DownloadSpeed { node: node.key, mbps });
            }
        }
    }
}

/// Returns the download speed of a result, unless it is too old for a pool that is tested at the interval `every`.
fn recent_download_mbps(speed: NodeSpeed, every: Option<Duration>, now_ms: u64) -> Option<f64> {
    let age = Duration::from_millis(now_ms).saturating_sub(Duration::from_secs(speed.at_s.into()));
    let age_max = every.map_or(RECENT_WITHOUT_INTERVAL, |every| {
        (every * RECENT_INTERVALS).max(RECENT_MIN)
    });
    if age <= age_max { speed.download_mbps } else { None }
}

/// Returns an upper estimate of the encoded size of a speed test result in bytes.
fn estimate_encoded_size(result: &SpeedTestResult) -> usize {
    /// Size in bytes of all fields of a result with their names, for ids of maximum length.
    const FRAME: usize = 1_200;
    let of_endpoint = |seen: &EndpointResult| match &seen.found {
        LatencyResult::LatencyMs(_) => 100 + seen.endpoint.len(),
        // JSON may escape a character with six bytes.
        LatencyResult::Failed(why) => 100 + seen.endpoint.len() + 6 * why.len(),
    };
    FRAME + 6 * result.failure.as_ref().map_or(0, String::len) + result.endpoints.iter().map(of_endpoint).sum::<usize>()
}

/// Returns the node or link that a speed test result belongs to.
pub(super) fn result_target(result: &SpeedTestResult) -> TestTarget {
    match &result.of {
        SpeedTestSubject::Node { node, .. } => TestTarget::Node(node.clone()),
        SpeedTestSubject::Peer(peer) => TestTarget::Peer(peer.clone()),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use evenkeel_core::model::{Catalog, Member, Members, Node, Pool, RegionName, SpeedTestPath, SpeedTestSize};
    use evenkeel_core::sys;
    use evenkeel_core::view::first_view;

    use super::*;

    /// Returns the result of a speed test with this speed; `None`: the node refused the connection.
    pub(in crate::speed_test) fn test_result(download_mbps: Option<f64>) -> SpeedTestResult {
        SpeedTestResult {
            id: "ams-1-7".to_owned(),
            at_ms: 0,
            peer: "ams-1".parse().unwrap(),
            peer_region: RegionName::default(),
            of: SpeedTestSubject::Node {
                node: "n1".parse().unwrap(),
                pool: "web".parse().unwrap(),
                server: None,
            },
            region: RegionName::default(),
            way: SpeedTestPath::Direct,
            size: SpeedTestSize::Mb1,
            endpoints: Vec::new(),
            latency_ms: None,
            download_mbps,
            upload_mbps: None,
            reaches_endpoints: None,
            bytes: 0,
            took_ms: 1,
            failure: download_mbps.is_none().then(|| "connection refused".to_owned()),
        }
    }

    #[test]
    fn a_download_speed_counts_for_three_intervals() {
        let speed = NodeSpeed::from(&test_result(Some(50.0)));
        for (every_s, hours) in [(Some(3_600), 3), (Some(60), 1), (None, 24)] {
            let every = every_s.map(Duration::from_secs);
            assert_eq!(recent_download_mbps(speed, every, hours * 3_600_000), Some(50.0));
            assert_eq!(recent_download_mbps(speed, every, hours * 3_600_000 + 1), None);
        }
    }

    #[test]
    fn the_latest_results_are_those_of_existing_nodes_and_peers() {
        let member = |id: &str| Member {
            id: id.parse().unwrap(),
            region: RegionName::default(),
        };
        let members = Members::new(member("ams-1"), [member("fra-1")]);
        let mut pool = Pool::new("web".parse().unwrap());
        pool.nodes
            .push(Node::new("n1".parse().unwrap(), "192.0.2.1:80".parse().unwrap()));
        let view = first_view(&Catalog::new(vec![pool]).unwrap(), Arc::new(members), sys::now());
        let node = |id: &str| SpeedTestSubject::Node {
            node: id.parse().unwrap(),
            pool: "web".parse().unwrap(),
            server: None,
        };
        let link = |id: &str| SpeedTestSubject::Peer(id.parse().unwrap());
        let results = [node("n1"), node("removed"), link("fra-1"), link("gone"), node("n1")];
        let results = results.into_iter().zip(1..).map(|(of, at_ms)| SpeedTestResult {
            of,
            at_ms,
            ..test_result(None)
        });
        let latest = select_latest_results(results.collect(), &view);
        assert_eq!(latest.iter().map(|result| result.at_ms).collect::<Vec<_>>(), [5, 3]);
    }
}
