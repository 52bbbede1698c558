//! Creates the report on a period: traffic, errors, speed and latency by region, pool and node, with recommendations.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::fairness::fairness_over_time;
use super::traffic::Traffic;
use super::trend::{Trend, TrendDirection, TrendPoints};
use super::{WeightedMean, round_hundredths, success_score};
use crate::model::{
    Event, EventKind, NodeId, NodeSample, PlanEvent, PlanId, PlanKind, PlanOutcome, PoolName, RegionName,
    SpeedTestResult, SpeedTestSubject,
};

/// Number of connections per node above which a region needs another node.
const CONNECTIONS_PER_NODE_MANY: f64 = 50.0;
/// Download speed in Mbit/s below which the nodes of a region are slow.
const SPEED_MBPS_SLOW: f64 = 20.0;
/// Percentage of errors above which a report mentions a node, if it had at least `REQUESTS_MIN` requests.
const ERRORS_PERCENT_MANY: f64 = 1.0;
const REQUESTS_MIN: u64 = 100;
/// Percentage of time that a node has to be up; below it a report mentions the node.
const UP_PERCENT_LEAST: f64 = 99.0;
/// Fairness of the load distribution below which a report mentions a pool.
const FAIRNESS_LEAST: f64 = 0.8;
/// Number of node moves within a region from which its servers are the likely cause.
const MOVES_MANY: usize = 3;

/// Current state of a node, for a report.
#[derive(Clone, Debug)]
pub struct ReportedNode {
    /// Id of the node.
    pub node: NodeId,
    /// Pool of the node.
    pub pool: PoolName,
    /// Region of the node.
    pub region: RegionName,
    /// Weight of the node; 0 if it does not share the work of its pool, as a backup.
    pub weight: f64,
    /// Number of requests and connections in flight, over all peers.
    pub connections: u32,
}

/// Report on the traffic of a period.
#[derive(Clone, Debug, Deserialize, JsonSchema, PartialEq, Serialize)]
pub struct Report {
    /// Length of the period in hours.
    pub period_hours: f64,
    /// Totals of all nodes.
    pub summary: ReportSummary,
    /// Totals and averages of each region.
    pub by_region: BTreeMap<RegionName, RegionReport>,
    /// Requests of each pool, and how evenly its nodes share them.
    pub by_pool: BTreeMap<PoolName, PoolReport>,
    /// Totals, averages and trends of each node.
    pub nodes: BTreeMap<NodeId, NodeReport>,
    /// Recommended actions for the operator.
    pub recommendations: Vec<String>,
}

/// Totals of all nodes in a report.
#[derive(Clone, Copy, Debug, Default, Deserialize, JsonSchema, PartialEq, Serialize)]
pub struct ReportSummary {
    /// Number of nodes in the catalog.
    pub node_count: usize,
    /// Number of requests and connections that are in flight now.
    pub total_connections: u64,
    /// Number of requests and relayed connections.
    pub requests: u64,
    /// Number of requests and connections that ended in an error.
    pub errors: u64,
    /// Percentage of errors; `None` if there were no requests.
    pub error_percent: Option<f64>,
    /// Number of bytes in bodies and relayed connections.
    pub bytes: u64,
    /// Number of times that a node was moved to another server.
    pub failover_events: usize,
}

/// Results of one region in a report.
#[derive(Clone, Copy, Debug, Default, Deserialize, JsonSchema, PartialEq, Serialize)]
pub struct RegionReport {
    /// Number of nodes in the catalog that are in this region.
    pub node_count: usize,
    /// Number of requests and connections that are in flight now at these nodes.
    pub total_connections: u64,
    /// Number of requests and relayed connections.
    pub requests: u64,
    /// Number of requests and connections that ended in an error.
    pub errors: u64,
    /// Mean download speed of the speed tests, in Mbit/s.
    pub avg_speed_mbps: Option<f64>,
    /// Mean latency of the nodes, in ms.
    pub avg_latency_ms: Option<f64>,
    /// Number of times that a node of this region was moved to another server.
    pub failover_events: usize,
}

/// Results of one pool in a report.
#[derive(Clone, Copy, Debug, Default, Deserialize, JsonSchema, PartialEq, Serialize)]
pub struct PoolReport {
    /// Number of requests and relayed connections.
    pub requests: u64,
    /// Fairness of the distribution relative to the weights of the nodes: 1 is even, and 1/n means that one of n nodes
    /// got everything.
    pub fairness: Option<f64>,
}

/// Results of one node in a report.
#[derive(Clone, Copy, Debug, Default, Deserialize, JsonSchema, PartialEq, Serialize)]
pub struct NodeReport {
    /// Number of requests and relayed connections.
    pub requests: u64,
    /// Number of requests and connections that ended in an error.
    pub errors: u64,
    /// Number of times that the node was moved to another server.
    pub moves: usize,
    /// Percentage of time that the node was up.
    pub up_percent: Option<f64>,
    /// Mean time until the head of a response arrived, in ms.
    pub avg_response_ms: Option<f64>,
    /// Rating of the node's responses, 0 to 100; see [`success_score()`].
    pub success_score: f64,
    /// Mean latency, in ms.
    pub avg_latency_ms: Option<f64>,
    /// Trend of the latency, in ms.
    pub latency_trend: Option<Trend>,
    /// Mean download speed of the speed tests, in Mbit/s.
    pub avg_speed_mbps: Option<f64>,
    /// Trend of the download speed, in Mbit/s.
    pub speed_trend: Option<Trend>,
}

/// Intermediate results of one node, while a report is created.
#[derive(Default)]
struct NodeTotals {
    report: NodeReport,
    latency: WeightedMean,
    up: WeightedMean,
    response: WeightedMean,
    speed: WeightedMean,
    latencies: LatencyPoints,
    speeds: TrendPoints,
    /// The current pool of the node, with the requests and the seconds of the node in that pool.
    pool: Option<PoolName>,
    pool_requests: u64,
    pool_seconds: f64,
}

/// The latencies of a node for its trend.
#[derive(Default)]
struct LatencyPoints {
    points: TrendPoints,
    /// The period that their samples cover, and the longest interval of these samples.
    period: Option<Range<u64>>,
    interval_s: u32,
}

impl LatencyPoints {
    fn add(&mut self, sample: &NodeSample) {
        let Some(latency_ms) = sample.latency_ms else { return };
        self.points.add(sample.at_ms, latency_ms);
        self.interval_s = self.interval_s.max(sample.interval_s);

        let end_ms = sample.at_ms + u64::from(sample.interval_s) * 1_000;
        extend_period(&mut self.period, sample.at_ms..end_ms);
    }
}

fn extend_period(period: &mut Option<Range<u64>>, added: Range<u64>) {
    *period = Some(match period.take() {
        Some(known) => known.start.min(added.start)..known.end.max(added.end),
        None => added,
    });
}

impl NodeTotals {
    fn to_report(&self) -> NodeReport {
        let NodeReport {
            requests,
            errors,
            moves,
            ..
        } = self.report;
        let avg_response_ms = self.response.get();
        let response = avg_response_ms.map(|ms| Duration::from_secs_f64(ms / 1e3));

        NodeReport {
            success_score: round_hundredths(success_score(requests, errors, response, moves)),
            avg_response_ms,
            up_percent: self.up.get(),
            avg_latency_ms: self.latency.get(),
            latency_trend: self.latencies.points.trend(),
            avg_speed_mbps: self.speed.get(),
            speed_trend: self.speeds.trend(),
            ..self.report
        }
    }
}

/// Intermediate results of one region, while a report is created.
#[derive(Default)]
struct RegionTotals {
    report: RegionReport,
    latency: WeightedMean,
    speed: WeightedMean,
}

impl RegionTotals {
    fn to_report(&self) -> RegionReport {
        RegionReport {
            avg_latency_ms: self.latency.get(),
            avg_speed_mbps: self.speed.get(),
            ..self.report
        }
    }
}

/// Adds up the data of a period to a report. It keeps no samples, so its memory depends on the size of the report, and
/// not on that of the history. Data about nodes that are no longer in the catalog counts only for their regions and
/// pools.
#[derive(Default)]
pub struct ReportBuilder {
    period_hours: f64,
    nodes: Vec<ReportedNode>,
    summary: ReportSummary,
    by_region: BTreeMap<RegionName, RegionTotals>,
    by_pool: BTreeMap<PoolName, PoolReport>,
    /// Only the nodes in the catalog.
    by_node: BTreeMap<NodeId, NodeTotals>,
    counted_moves: BTreeSet<PlanId>,
}

impl ReportBuilder {
    /// Begins a report on the last `period_hours`, with the nodes that are in the catalog now.
    pub fn new(period_hours: f64, nodes: Vec<ReportedNode>) -> Self {
        let mut builder = Self::default();
        for node in &nodes {
            builder.add_node(node);
        }
        Self {
            period_hours,
            nodes,
            ..builder
        }
    }

    fn add_node(&mut self, node: &ReportedNode) {
        self.summary.node_count += 1;
        self.summary.total_connections += u64::from(node.connections);

        let region = self.by_region.entry(node.region.clone()).or_default();
        region.report.node_count += 1;
        region.report.total_connections += u64::from(node.connections);

        self.by_pool.entry(node.pool.clone()).or_default();
        self.by_node.entry(node.node.clone()).or_default().pool = Some(node.pool.clone());
    }

    /// Adds a sample of all peers together. Samples must be added in order of time.
    pub fn add_sample(&mut self, sample: &NodeSample) {
        self.summary.requests += sample.requests;
        self.summary.errors += sample.errors;
        self.summary.bytes += sample.bytes;
        if sample.requests > 0 {
            self.by_pool.entry(sample.pool.clone()).or_default().requests += sample.requests;
        }

        let seconds = sample.time_weight();
        let region = self.by_region.entry(sample.region.clone()).or_default();
        region.report.requests += sample.requests;
        region.report.errors += sample.errors;
        region.latency.add(sample.latency_ms, seconds);

        if let Some(node) = self.by_node.get_mut(&sample.node) {
            node.report.requests += sample.requests;
            node.report.errors += sample.errors;
            node.latency.add(sample.latency_ms, seconds);
            node.up.add(sample.up_percent, seconds);
            node.response.add(sample.response_ms, sample.requests as f64);
            node.latencies.add(sample);
            if node.pool.as_ref() == Some(&sample.pool) {
                node.pool_requests += sample.requests;
                node.pool_seconds += seconds;
            }
        }
    }

    /// Empties the latency trends that have too few values, and would get more from samples of `interval_s`. Returns
    /// their nodes, and the period whose samples to pass to [`Self::add_trend_sample`]; `None` if there are none.
    pub fn restart_short_trends(&mut self, interval_s: u32) -> Option<(BTreeSet<NodeId>, Range<u64>)> {
        let mut nodes = BTreeSet::new();
        let mut period = None;
        for (id, NodeTotals { latencies, .. }) in &mut self.by_node {
            if latencies.points.are_too_few()
                && latencies.interval_s > interval_s
                && let Some(covered) = latencies.period.clone()
            {
                *latencies = LatencyPoints::default();
                nodes.insert(id.clone());
                extend_period(&mut period, covered);
            }
        }
        Some((nodes, period?))
    }

    /// Adds a sample only to the latency trend of its node.
    pub fn add_trend_sample(&mut self, sample: &NodeSample) {
        if let Some(node) = self.by_node.get_mut(&sample.node) {
            node.latencies.add(sample);
        }
    }

    /// Adds a speed test. Tests between peers are ignored.
    pub fn add_speed_test(&mut self, test: &SpeedTestResult) {
        let SpeedTestSubject::Node { node, .. } = &test.of else {
            return;
        };

        let region = self.by_region.entry(test.region.clone()).or_default();
        region.speed.add(test.download_mbps, 1.0);
        if let Some(node) = self.by_node.get_mut(node)
            && let Some(mbps) = test.download_mbps
        {
            node.speed.add(Some(mbps), 1.0);
            node.speeds.add(test.at_ms, mbps);
        }
    }

    /// Counts each completed move of a node to another server once. Moves that were undone are left out.
    pub fn add_event(&mut self, event: &Event) {
        if let EventKind::PlanEnded {
            plan,
            outcome: PlanOutcome::Done,
            ..
        } = &event.happened
            && plan.plan == PlanKind::Move
            && self.counted_moves.insert(plan.intent)
        {
            self.add_move(plan);
        }
    }

    fn add_move(&mut self, plan: &PlanEvent) {
        self.summary.failover_events += 1;
        let region = self.by_region.entry(plan.region.clone()).or_default();
        region.report.failover_events += 1;
        if let Some(node) = self.by_node.get_mut(&plan.node) {
            node.report.moves += 1;
        }
    }

    /// Returns the report, with its recommendations.
    pub fn finish(mut self) -> Report {
        self.measure_fairness();
        let Self {
            period_hours,
            mut summary,
            mut by_region,
            by_pool,
            by_node,
            ..
        } = self;
        summary.error_percent = error_percent(summary.errors, summary.requests);

        // Leave out regions that have no nodes now and had no activity. Errors alone count as activity of a
        // region, because their requests may have been counted before the period began.
        by_region.retain(|_, RegionTotals { report, .. }| {
            report.node_count > 0 || report.requests > 0 || report.errors > 0 || report.failover_events > 0
        });

        let regions = by_region.into_iter().map(|(name, totals)| (name, totals.to_report()));
        let nodes = by_node.into_iter().map(|(id, totals)| (id, totals.to_report()));
        let mut report = Report {
            period_hours,
            summary,
            by_region: regions.collect(),
            by_pool,
            nodes: nodes.collect(),
            recommendations: Vec::new(),
        };
        report.recommendations = recommendations(&report);
        report
    }

    /// Sets the fairness of each pool. A node that was added during the period, or moved from another pool, counts only
    /// for the time since then.
    fn measure_fairness(&mut self) {
        for (name, pool) in &mut self.by_pool {
            let of_pool = self.nodes.iter().filter(|node| node.pool == *name);
            let shares = of_pool.filter_map(|node| {
                let totals = self.by_node.get(&node.node)?;
                Some((totals.pool_requests, node.weight, totals.pool_seconds))
            });
            pool.fairness = fairness_over_time(shares).map(round_hundredths);
        }
    }
}

fn recommendations(report: &Report) -> Vec<String> {
    let mut all = Vec::new();
    for (name, region) in &report.by_region {
        let per_node = region.total_connections as f64 / region.node_count.max(1) as f64;
        if region.node_count > 0 && per_node > CONNECTIONS_PER_NODE_MANY {
            all.push(format!(
                "add nodes to region {name}: it has {per_node:.0} connections per node"
            ));
        }
        if let Some(mbps) = region.avg_speed_mbps.filter(|mbps| *mbps < SPEED_MBPS_SLOW) {
            all.push(format!(
                "add nodes to region {name}, or check their servers: average speed is {mbps:.1} Mbit/s"
            ));
        }
        if region.failover_events >= MOVES_MANY {
            let moves = region.failover_events;
            all.push(format!(
                "check the servers of region {name}: nodes were moved {moves} times"
            ));
        }
    }

    for (id, node) in &report.nodes {
        if node.requests >= REQUESTS_MIN
            && let Some(percent) = error_percent(node.errors, node.requests)
            && percent > ERRORS_PERCENT_MANY
        {
            all.push(format!("check node {id}: {percent:.1} % of its responses were errors"));
        }
        if let Some(percent) = node.up_percent.filter(|percent| *percent < UP_PERCENT_LEAST) {
            all.push(format!("check node {id}: it was up {percent:.1} % of the time"));
        }
        if node
            .speed_trend
            .is_some_and(|trend| trend.direction == TrendDirection::Falling)
        {
            all.push(format!("check node {id}: its speed tests are getting slower"));
        }
    }

    for (name, pool) in &report.by_pool {
        if let Some(fairness) = pool.fairness.filter(|fairness| *fairness < FAIRNESS_LEAST)
            && pool.requests >= REQUESTS_MIN
        {
            all.push(format!(
                "check the weights and the strategy of pool {name}: its fairness is {fairness:.2}; 1 means an even \
                    distribution"
            ));
        }
    }
    all
}

/// Returns the percentage of errors; `None` if there were no requests.
fn error_percent(errors: u64, requests: u64) -> Option<f64> {
    let traffic = Traffic {
        tries: requests,
        errors,
    };
    (requests > 0).then(|| round_hundredths(traffic.error_percent()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::series::tests::sample;

    fn node(node: &str, region: &str, weight: f64, connections: u32) -> ReportedNode {
        let (node, region) = (node.parse().unwrap(), region.parse().unwrap());
        ReportedNode {
            node,
            pool: "web".parse().unwrap(),
            region,
            weight,
            connections,
        }
    }

    fn report_of(nodes: &[ReportedNode], samples: &[NodeSample]) -> Report {
        builder_of(nodes, samples).finish()
    }

    fn builder_of(nodes: &[ReportedNode], samples: &[NodeSample]) -> ReportBuilder {
        let mut builder = ReportBuilder::new(24.0, nodes.to_vec());
        for sample in samples {
            builder.add_sample(sample);
        }
        builder
    }

    #[test]
    fn a_trend_uses_finer_samples_if_others_are_too_few() {
        let nodes = [node("a", "us", 1.0, 0), node("b", "us", 1.0, 0)];
        let measured = |node: &str, at_ms: u64, ms: f64| NodeSample {
            latency_ms: Some(ms),
            ..sample(node, at_ms, 1.0)
        };
        let samples: Vec<NodeSample> = (0..4).map(|hour| measured("b", hour * 3_600_000, 9.0)).collect();
        let samples = [samples, vec![measured("a", 3 * 3_600_000, 20.0), sample("c", 0, 1.0)]].concat();
        assert_eq!(report_of(&nodes, &samples).nodes["a"].latency_trend, None);

        let mut builder = builder_of(&nodes, &samples);
        assert_eq!(
            builder.restart_short_trends(30),
            None,
            "the samples are this fine already"
        );
        let (short, period) = builder.restart_short_trends(5).unwrap();
        assert_eq!(short, BTreeSet::from([nodes[0].node.clone()]));
        assert_eq!(period, 10_800_000..10_830_000);
        for step in 0..5_u64 {
            builder.add_trend_sample(&measured("a", period.start + step * 5_000, 10.0 + 5.0 * step as f64));
        }

        let report = builder.finish();
        let direction = |node: &str| report.nodes[node].latency_trend.map(|trend| trend.direction);
        assert_eq!(
            (direction("a"), direction("b")),
            (Some(TrendDirection::Rising), Some(TrendDirection::Steady))
        );
        assert_eq!(
            report.nodes["a"].requests, 300,
            "requests of the finer samples are not counted again"
        );
        assert_eq!(report.nodes["a"].avg_latency_ms, Some(20.0));
    }

    #[test]
    fn recommendations_name_errors_downtime_and_uneven_load() {
        let nodes = [
            node("a", "us", 1.0, 120),
            node("b", "us", 1.0, 3),
            node("c", "uk", 1.0, 0),
        ];
        let mut samples = Vec::new();
        for at in 0..20 {
            let errors = 30;
            samples.push(NodeSample {
                errors,
                up_percent: Some(90.0),
                ..sample("a", at * 30_000, 1.0)
            });
            samples.push(NodeSample {
                requests: 3,
                up_percent: Some(100.0),
                ..sample("b", at * 30_000, 1.0)
            });
            samples.push(NodeSample {
                requests: 0,
                ..sample("c", at * 30_000, 0.0)
            });
        }
        let report = report_of(&nodes, &samples);
        assert_eq!(
            (
                report.summary.requests,
                report.summary.errors,
                report.summary.total_connections
            ),
            (6_060, 600, 123)
        );
        assert_eq!(report.by_region["us"].node_count, 2);
        let recommendations = report.recommendations.join("\n");
        for text in [
            "add nodes to region us: it has 62 connections per node",
            "check node a: 10.0 % of its responses were errors",
            "check node a: it was up 90.0 % of the time",
            "check the weights and the strategy of pool web: its fairness is 0.34; 1 means an even distribution",
        ] {
            assert!(recommendations.contains(text), "{text:?} is not in\n{recommendations}");
        }
        assert!(!recommendations.contains("node b"), "{recommendations}");
    }

    #[test]
    fn the_fairness_of_a_pool_ignores_the_time_before_a_node_joined_it() {
        let nodes = [
            node("a", "us", 1.0, 0),
            node("moved", "us", 1.0, 0),
            node("new", "us", 1.0, 0),
        ];
        let mut samples = Vec::new();
        for at in 0..20 {
            samples.push(sample("a", at * 30_000, 1.0));
            if at < 10 {
                let pool = "files".parse().unwrap();
                samples.push(NodeSample {
                    pool,
                    requests: 90_000,
                    ..sample("moved", at * 30_000, 1.0)
                });
            } else {
                samples.extend(["moved", "new"].map(|node| sample(node, at * 30_000, 1.0)));
            }
        }
        let report = report_of(&nodes, &samples);
        assert_eq!(
            report.by_pool["web"],
            PoolReport {
                requests: 40 * 300,
                fairness: Some(1.0)
            }
        );
        assert_eq!(report.recommendations, Vec::<String>::new());
    }

    #[test]
    fn only_completed_moves_are_counted() {
        let ended = |plan_id: &str, outcome: &str| -> Event {
            let plan = serde_json::json!({
                "id": format!("{plan_id}-end"), "at_ms": 7, "peer": "ams-1", "kind": "plan_ended", "intent": plan_id, "plan": "move",
                "node": "a", "pool": "web", "region": "us", "trigger": "forced", "evidence": "", "by": "", "candidates": [], "term": 1,
                "outcome": outcome, "steps": [], "took_ms": 9
            });
            serde_json::from_value(plan).unwrap()
        };
        let events = [
            ended("i7", "done"),
            ended("i7", "done"),
            ended("i8", "rolled_back"),
            ended("i9", "failed"),
        ];
        let nodes = [node("a", "us", 1.0, 0)];
        let mut builder = builder_of(&nodes, &[]);
        for event in &events {
            builder.add_event(event);
        }
        let report = builder.finish();
        assert_eq!((report.summary.failover_events, report.nodes["a"].moves), (1, 1));
    }

    #[test]
    fn an_idle_cluster_has_no_recommendations() {
        let report = report_of(&[node("a", "us", 1.0, 0)], &[]);
        assert_eq!(report.recommendations, Vec::<String>::new());
        assert_eq!(
            report.nodes["a"],
            NodeReport {
                success_score: 100.0,
                ..NodeReport::default()
            }
        );
        assert_eq!(report.summary.error_percent, None);
    }

    #[test]
    fn requests_of_a_removed_node_count_for_its_region() {
        let report = report_of(&[node("a", "us", 1.0, 0)], &[sample("gone", 0, 1.0)]);
        assert_eq!(report.by_region["us"].requests, 300);
        assert!(!report.nodes.contains_key("gone"));
    }

    #[test]
    fn regions_have_all_errors_of_the_summary() {
        let late = NodeSample {
            region: "ap".parse().unwrap(),
            requests: 0,
            errors: 2,
            ..sample("gone", 0, 1.0)
        };
        let report = report_of(&[node("a", "us", 1.0, 0)], &[late]);
        let by_region: Vec<_> = report
            .by_region
            .iter()
            .map(|(name, region)| (name.as_str(), region.errors))
            .collect();
        assert_eq!((report.summary.errors, by_region), (2, vec![("ap", 2), ("us", 0)]));
    }

    #[test]
    fn regions_and_pools_without_nodes_and_requests_are_left_out() {
        let removed = |requests: u64| NodeSample {
            region: "ap".parse().unwrap(),
            pool: "regions".parse().unwrap(),
            requests,
            ..sample("gone", 0, 1.0)
        };
        for (requests, regions, pools) in [(0, &["us"][..], &["web"][..]), (3, &["ap", "us"], &["regions", "web"])] {
            let report = report_of(&[node("a", "us", 1.0, 0)], &[removed(requests)]);
            assert_eq!(
                report.by_region.keys().map(RegionName::as_str).collect::<Vec<_>>(),
                regions
            );
            assert_eq!(report.by_pool.keys().map(PoolName::as_str).collect::<Vec<_>>(), pools);
        }
    }
}
