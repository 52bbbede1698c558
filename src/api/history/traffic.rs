//! Traffic and health over time, for the plots: the samples of all peers, added up over all nodes that a page is about.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use evenkeel_control::history::{HistoryFilter, HistoryKind, HistoryPage, HistoryQuery, RegionSample, Resolution};
use evenkeel_core::model::bounds::HISTORY_ITEMS_MAX;
use evenkeel_core::model::{NodeId, NodeSample, PeerId, RegionName};
use evenkeel_core::report::WeightedMean;
use evenkeel_core::sys;

use crate::peer::Handles;

/// Number of node samples that one query reads. Larger queries would take longer than peers wait for each other.
const SAMPLES_PER_QUERY: usize = 100_000;
/// Maximum number of queries for one plot.
const QUERIES_MAX: usize = 64;
/// Number of the latest intervals that are read again, because peers may have written them late.
const INTERVALS_AGAIN: u64 = 3;
/// Time that a peer takes to write a sample after its interval.
const WRITTEN_AFTER_MS: u64 = 2_000;

/// Traffic and health of several nodes in one interval. Values that were not measured are `None`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct TrafficPoint {
    pub(crate) at_ms: u64,
    pub(crate) interval_s: u32,
    pub(crate) requests: u64,
    pub(crate) errors: u64,
    pub(crate) connections: Option<f64>,
    pub(crate) response_ms: Option<f64>,
    pub(crate) latency_ms: Option<f64>,
    pub(crate) health_score: Option<f64>,
}

/// The traffic in a period.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct TrafficHistory {
    /// The intervals with data, the oldest first.
    pub(crate) points: Vec<TrafficPoint>,
    /// Peers whose data is missing.
    pub(crate) missing: Vec<PeerId>,
}

/// Recent traffic of one node, or the sum of several.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct NodeTraffic {
    pub(crate) per_second: f64,
    /// Percentage of errors; `None`: there were no requests.
    pub(crate) errors_percent: Option<f64>,
    pub(crate) response_ms: Option<f64>,
}

impl NodeTraffic {
    /// Returns the traffic of both. Errors and response times count by the number of requests.
    pub(crate) fn plus(self, other: Self) -> Self {
        let mean = |value: fn(&Self) -> Option<f64>| {
            let mut mean = WeightedMean::default();
            mean.add(value(&self), self.per_second);
            mean.add(value(&other), other.per_second);
            mean.get()
        };
        Self {
            per_second: self.per_second + other.per_second,
            errors_percent: mean(|traffic| traffic.errors_percent),
            response_ms: mean(|traffic| traffic.response_ms),
        }
    }
}

/// The recent traffic of all nodes that had any.
pub(crate) type NodeTrafficList = BTreeMap<NodeId, NodeTraffic>;

/// Reads the traffic of the nodes that match `only`, from the histories of all peers. `previous` is an earlier result
/// of the same query, whose older points are reused, so that only the rest of the period is read.
pub(crate) async fn load_traffic(
    handles: Handles,
    only: HistoryFilter,
    period: Range<u64>,
    previous: Option<Arc<TrafficHistory>>,
) -> TrafficHistory {
    let now_ms = sys::wall_now_ms();
    let resolution = handles.history.resolution(period.start, period.end);

    // The earlier result lacks the data of its missing peers, so it is reusable only while all of them are still dead.
    let dead = handles.dead_peers();
    let reusable = previous.filter(|previous| previous.missing.iter().all(|peer| dead.contains(peer)));
    let mut points = reusable
        .map(|previous| settled_points(&previous.points, period.start))
        .unwrap_or_default();
    let from_ms = points
        .last()
        .map_or(period.start, |last| last.at_ms + u64::from(last.interval_s) * 1_000);

    // For each interval, a query reads one sample per node, and returns one item per region.
    let (nodes, regions) = count_nodes_and_regions(&handles, &only);
    let intervals_per_query = (SAMPLES_PER_QUERY / nodes.max(1)).max(1);
    let query = HistoryQuery {
        what: HistoryKind::Regions(resolution),
        from_ms,
        until_ms: period.end,
        after: None,
        limit: intervals_per_query
            .saturating_mul(regions.max(1))
            .min(HISTORY_ITEMS_MAX),
        only,
    };
    let (samples, missing) = load_region_samples(&handles, query).await;

    let new_points = add_up_regions(&samples).into_iter();
    points.extend(new_points.filter(|point| is_written(point, now_ms)));
    TrafficHistory { points, missing }
}

/// Reads up to `QUERIES_MAX` pages of a query. Returns their samples, and the peers whose data is missing in any page.
async fn load_region_samples(handles: &Handles, mut query: HistoryQuery) -> (Vec<RegionSample>, Vec<PeerId>) {
    let mut samples = Vec::new();
    let mut missing = Vec::new();
    for _ in 0..QUERIES_MAX {
        let (HistoryPage { items, next }, missing_in_page) = handles.region_samples(query.clone()).await;
        samples.extend(items);
        missing.extend(missing_in_page);
        query.after = next;
        if query.after.is_none() {
            break;
        }
    }
    missing.sort_unstable();
    missing.dedup();

    (samples, missing)
}

/// Returns true if all peers have written their samples of an interval. Before that, its sum would be too low.
fn is_written(point: &TrafficPoint, now_ms: u64) -> bool {
    point.at_ms + u64::from(point.interval_s) * 1_000 + WRITTEN_AFTER_MS <= now_ms
}

/// Returns the points that will not change any more, from `from_ms` on.
fn settled_points(points: &[TrafficPoint], from_ms: u64) -> Vec<TrafficPoint> {
    let Some(last) = points.last() else { return Vec::new() };
    let until_ms = last
        .at_ms
        .saturating_sub(INTERVALS_AGAIN * u64::from(last.interval_s) * 1_000);
    points
        .iter()
        .filter(|point| (from_ms..until_ms).contains(&point.at_ms))
        .cloned()
        .collect()
}

/// Returns the number of nodes that match the filter, and of their regions.
fn count_nodes_and_regions(handles: &Handles, only: &HistoryFilter) -> (usize, usize) {
    let view = handles.view.load();
    let pools = view
        .pools()
        .filter(|pool| only.pool.as_ref().is_none_or(|name| *name == pool.settings().name));
    let nodes = pools.flat_map(|pool| &pool.nodes);
    let nodes = nodes.filter(|node| only.node.as_ref().is_none_or(|id| *id == node.settings().id));
    let regions: Vec<&RegionName> = nodes.map(|node| view.region_of(node.settings())).collect();
    (regions.len(), regions.iter().collect::<BTreeSet<_>>().len())
}

/// Adds up the samples of all regions in each interval.
fn add_up_regions(samples: &[RegionSample]) -> Vec<TrafficPoint> {
    let mut intervals: BTreeMap<u64, (TrafficPoint, [WeightedMean; 3])> = BTreeMap::new();
    for RegionSample { sample, nodes } in samples {
        let empty = TrafficPoint {
            at_ms: sample.at_ms,
            interval_s: sample.interval_s,
            requests: 0,
            errors: 0,
            connections: None,
            response_ms: None,
            latency_ms: None,
            health_score: None,
        };
        let (point, [response, latency, score]) = intervals
            .entry(sample.at_ms)
            .or_insert_with(|| (empty, Default::default()));

        point.requests += sample.requests;
        point.errors += sample.errors;
        if let Some(connections) = sample.connections_mean {
            *point.connections.get_or_insert(0.0) += connections;
        }
        response.add(sample.response_ms, sample.requests as f64);
        latency.add(sample.latency_ms, *nodes as f64);
        score.add(sample.health_score, *nodes as f64);
    }

    let points = intervals.into_values();
    points
        .map(|(point, [response, latency, score])| TrafficPoint {
            response_ms: response.get(),
            latency_ms: latency.get(),
            health_score: score.get(),
            ..point
        })
        .collect()
}

/// Reads the traffic of each node that matches `only` in the last complete minute, or in the last complete interval of
/// the history if that is longer.
pub(crate) async fn load_node_traffic(handles: Handles, only: HistoryFilter, now_ms: u64) -> NodeTrafficList {
    let Some(interval_ms) = handles.history.interval_ms() else {
        return NodeTrafficList::new();
    };

    let period = last_complete_minute(interval_ms, now_ms);
    let mut query = HistoryQuery {
        what: HistoryKind::Samples(Resolution::Whole),
        from_ms: period.start,
        until_ms: period.end,
        after: None,
        limit: HISTORY_ITEMS_MAX,
        only,
    };

    let mut nodes = NodeTrafficList::new();
    for _ in 0..QUERIES_MAX {
        let (HistoryPage { items, next }, _) = handles.samples(query.clone(), None).await;
        for sample in items {
            nodes.insert(sample.node.clone(), node_traffic(&sample, &period));
        }
        query.after = next;
        if query.after.is_none() {
            break;
        }
    }
    nodes
}

/// Returns the last complete intervals of the history that together are about a minute long.
fn last_complete_minute(interval_ms: u64, now_ms: u64) -> Range<u64> {
    let interval_ms = interval_ms.max(1);
    let until = now_ms.saturating_sub(WRITTEN_AFTER_MS) / interval_ms * interval_ms;
    until.saturating_sub((60_000 / interval_ms).max(1) * interval_ms)..until
}

fn node_traffic(sample: &NodeSample, period: &Range<u64>) -> NodeTraffic {
    let seconds = (period.end - period.start).max(1) as f64 / 1_000.0;
    let requests = sample.requests as f64;
    NodeTraffic {
        per_second: requests / seconds,
        errors_percent: (sample.requests > 0).then(|| sample.errors as f64 / requests * 100.0),
        response_ms: sample.response_ms,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(region: &str, at_ms: u64, requests: u64, response_ms: Option<f64>) -> RegionSample {
        let sample = NodeSample {
            node: "web-1".parse().unwrap(),
            pool: "web".parse().unwrap(),
            region: region.parse().unwrap(),
            at_ms,
            interval_s: 30,
            requests,
            errors: 1,
            bytes: 0,
            connections_mean: response_ms.map(|_| 2.5),
            connections_max: None,
            latency_ms: Some(4.0),
            response_ms,
            health_score: Some(90.0),
            cpu_percent: None,
            memory_mb: None,
            up_percent: None,
            observed_s: None,
        };
        RegionSample { nodes: 1, sample }
    }

    #[test]
    fn regions_are_added_up_and_response_times_weighted_by_requests() {
        let samples = [
            sample("eu", 0, 30, Some(10.0)),
            sample("us", 0, 10, Some(50.0)),
            sample("eu", 30_000, 0, None),
        ];
        let point = |at_ms, requests, errors, connections, response_ms| TrafficPoint {
            at_ms,
            interval_s: 30,
            requests,
            errors,
            connections,
            response_ms,
            latency_ms: Some(4.0),
            health_score: Some(90.0),
        };
        let expected = [point(0, 40, 2, Some(5.0), Some(20.0)), point(30_000, 0, 1, None, None)];
        assert_eq!(add_up_regions(&samples), expected);
    }

    #[test]
    fn the_traffic_of_nodes_is_added_up_by_their_requests() {
        let traffic = |per_second, errors_percent, response_ms| NodeTraffic {
            per_second,
            errors_percent,
            response_ms,
        };
        let nodes = [
            traffic(3.0, Some(0.0), Some(10.0)),
            traffic(0.0, None, None),
            traffic(1.0, Some(100.0), Some(50.0)),
        ];
        assert_eq!(
            nodes.into_iter().reduce(NodeTraffic::plus),
            Some(traffic(4.0, Some(25.0), Some(20.0)))
        );
    }

    #[test]
    fn an_interval_is_shown_when_all_peers_have_written_it() {
        let points = add_up_regions(&[sample("eu", 60_000, 1, None)]);
        for (now_ms, expected) in [(90_000, false), (91_999, false), (92_000, true), (300_000, true)] {
            assert_eq!(is_written(&points[0], now_ms), expected, "{now_ms}");
        }
    }

    #[test]
    fn only_the_latest_intervals_are_read_again() {
        let samples: Vec<RegionSample> = (0..10).map(|at| sample("eu", at * 30_000, 1, None)).collect();
        let kept = settled_points(&add_up_regions(&samples), 60_000);
        assert_eq!(
            kept.iter().map(|point| point.at_ms / 30_000).collect::<Vec<_>>(),
            [2, 3, 4, 5]
        );
        assert_eq!(settled_points(&[], 0), []);
    }

    #[test]
    fn recent_traffic_covers_complete_intervals() {
        assert_eq!(last_complete_minute(30_000, 125_000), 60_000..120_000);
        assert_eq!(
            last_complete_minute(30_000, 121_000),
            30_000..90_000,
            "the last interval may not be written yet"
        );
        assert_eq!(last_complete_minute(300_000, 700_000), 300_000..600_000);
        let traffic = node_traffic(&sample("eu", 0, 30, Some(10.0)).sample, &(0..60_000));
        assert_eq!((traffic.per_second, traffic.response_ms), (0.5, Some(10.0)));
        assert!((traffic.errors_percent.unwrap() - 10.0 / 3.0).abs() < 1e-9);
    }
}
