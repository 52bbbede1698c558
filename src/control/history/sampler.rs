//! Samples the state of a peer's nodes: it reads them once a second, or less often if there are thousands, and returns
//! one sample for each node at the end of an interval.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use evenkeel_core::model::{NodeId, NodeSample, Pool, Verdict};
use evenkeel_core::report::{Counters, Traffic, WeightedMean, round_hundredths};
use evenkeel_core::view::{NodeView, View};
use rustc_hash::FxHashMap;

/// Collects the values of the current interval.
#[derive(Debug)]
pub(super) struct Sampler {
    interval_ms: u64,
    /// The begin of the interval, in milliseconds since 1970.
    begin_ms: u64,
    /// The number of readings in the interval.
    readings: u32,
    /// The time of the last reading.
    read_at_ms: u64,
    nodes: FxHashMap<NodeId, SampledNode>,
}

/// A node at its last reading.
#[derive(Debug)]
struct SampledNode {
    node: Arc<NodeView>,
    pool: Arc<Pool>,
    /// Its traffic and bytes when they were last added to `values`.
    counted: (Traffic, u64),
    values: IntervalValues,
}

/// The values of one node in the current interval.
#[derive(Debug, Default)]
struct IntervalValues {
    traffic: Traffic,
    bytes: u64,
    /// The sum of the connections at each reading.
    connections: f64,
    /// `None` if the node was not read in this interval, because it was removed before.
    connections_max: Option<u32>,
    latency: WeightedMean,
    score: WeightedMean,
    cpu: WeightedMean,
    memory: WeightedMean,
    up: WeightedMean,
    /// The time in which the node had a verdict.
    observed_ms: u64,
}

impl Sampler {
    /// Creates a sampler with intervals of this length.
    pub(super) fn new(interval_ms: u64) -> Self {
        Self {
            interval_ms: interval_ms.max(1),
            begin_ms: 0,
            readings: 0,
            read_at_ms: 0,
            nodes: FxHashMap::default(),
        }
    }

    /// Changes the length of the intervals. The current one ends with the next multiple of the new length.
    pub(super) fn set_interval(&mut self, interval_ms: u64) {
        self.interval_ms = interval_ms.max(1);
    }

    /// Reads every node. Returns the samples of an interval once it has ended, sorted by node.
    pub(super) fn collect_finished_samples(&mut self, view: &View, now_ms: u64) -> Vec<NodeSample> {
        let elapsed_ms = now_ms.saturating_sub(self.read_at_ms);
        self.read_at_ms = now_ms;
        self.readings += 1;
        for pool in view.pools() {
            for node in &pool.nodes {
                self.read_node(pool.settings(), node, elapsed_ms);
            }
        }

        let now_rounded_down_ms = now_ms / self.interval_ms * self.interval_ms;
        // If the clock was set back into the previous interval, the current interval goes on. Starting the previous
        // interval again would overwrite its samples on disk.
        if (now_rounded_down_ms..=now_rounded_down_ms + self.interval_ms).contains(&self.begin_ms) {
            return Vec::new();
        }

        let samples = self.finish_interval(view, now_rounded_down_ms);
        self.begin_interval(now_rounded_down_ms);
        samples
    }

    /// Ends the current interval at `end_ms`, and returns its samples. There are none at the very first reading.
    fn finish_interval(&mut self, view: &View, end_ms: u64) -> Vec<NodeSample> {
        for sampled in self.nodes.values_mut() {
            sampled.add_traffic();
        }
        let is_first_reading = self.begin_ms == 0;
        if is_first_reading {
            return Vec::new();
        }

        // After a delay, a sample covers more than one interval.
        let length_ms = end_ms.checked_sub(self.begin_ms).unwrap_or(self.interval_ms);
        self.build_samples(view, length_ms)
    }

    /// Resets the values for a new interval, and forgets the nodes that were absent for the whole last interval.
    fn begin_interval(&mut self, begin_ms: u64) {
        self.begin_ms = begin_ms;
        self.readings = 0;
        self.nodes.retain(|_, sampled| sampled.has_readings());
        for sampled in self.nodes.values_mut() {
            sampled.values = IntervalValues::default();
        }
    }

    fn read_node(&mut self, pool: &Arc<Pool>, node: &Arc<NodeView>, elapsed_ms: u64) {
        if let Some(sampled) = self.nodes.get_mut(&node.settings().id) {
            sampled.read(pool, node, elapsed_ms);
            return;
        }

        let mut sampled = SampledNode {
            node: Arc::clone(node),
            pool: Arc::clone(pool),
            counted: (Traffic::default(), 0),
            values: IntervalValues::default(),
        };
        sampled.read(pool, node, elapsed_ms);
        self.nodes.insert(node.settings().id.clone(), sampled);
    }

    /// Returns the samples of all nodes, those that were removed in this interval included.
    fn build_samples(&self, view: &View, length_ms: u64) -> Vec<NodeSample> {
        let interval_s = u32::try_from(length_ms / 1_000).unwrap_or(u32::MAX);
        let sampled = self.nodes.values().filter(|sampled| sampled.has_readings());

        let samples = sampled.map(|SampledNode { node, pool, values, .. }| {
            // The response time is a moving average. Without requests, it would repeat an earlier value.
            let response = if values.traffic.tries > 0 {
                node.live.response_time()
            } else {
                None
            };
            let observed_s = u32::try_from((values.observed_ms + 500) / 1_000).unwrap_or(u32::MAX);
            NodeSample {
                node: node.settings().id.clone(),
                pool: pool.name.clone(),
                region: view.region_of(node.settings()).clone(),
                at_ms: self.begin_ms,
                interval_s,
                requests: values.traffic.tries,
                errors: values.traffic.errors,
                bytes: values.bytes,
                // A node that was added or removed in this interval counts as idle for the rest of it, so that a node
                // and its replacement do not add up.
                connections_mean: Some(round_hundredths(values.connections / f64::from(self.readings))),
                connections_max: values.connections_max,
                latency_ms: values.latency.get(),
                response_ms: response.map(|time| round_hundredths(time.as_secs_f64() * 1_000.0)),
                health_score: values.score.get(),
                cpu_percent: values.cpu.get(),
                memory_mb: values.memory.get(),
                up_percent: values.up.get(),
                observed_s: (observed_s < interval_s).then_some(observed_s),
            }
        });

        let mut samples: Vec<NodeSample> = samples.collect();
        samples.sort_unstable_by(|a, b| a.node.cmp(&b.node));
        samples
    }
}

impl SampledNode {
    /// Adds the current measurements of the node to the values of the interval. Each reading has the weight 1.
    fn read(&mut self, pool: &Arc<Pool>, node: &Arc<NodeView>, elapsed_ms: u64) {
        self.follow_view(pool, node);

        let values = &mut self.values;
        let connections = node.live.in_flight_everywhere();
        values.connections += f64::from(connections);
        values.connections_max = Some(values.connections_max.unwrap_or(0).max(connections));
        values
            .latency
            .add(node.latency.map(|latency| latency.as_secs_f64() * 1_000.0), 1.0);
        values.cpu.add(node.usage.cpu_percent, 1.0);
        values.memory.add(node.usage.memory_mb, 1.0);

        let is_up = matches!(node.state.verdict, Verdict::Up | Verdict::Degraded);
        let is_known = node.state.verdict != Verdict::Unknown;
        let up_percent = if is_up { 100.0 } else { 0.0 };
        values.up.add(is_known.then_some(up_percent), 1.0);
        if is_known {
            values.observed_ms += elapsed_ms;
        }
        // A node that is down gets no requests. Its score means nothing, and would improve the one of its region.
        values.score.add(is_up.then(|| node.health_score()), 1.0);
    }

    /// Replaces the stored node and pool with their versions from the current view.
    fn follow_view(&mut self, pool: &Arc<Pool>, node: &Arc<NodeView>) {
        // Most nodes have not changed since the last reading, so comparing saves the clones.
        if !Arc::ptr_eq(&self.node, node) {
            if !Arc::ptr_eq(&self.node.live, &node.live) {
                // A node that changes its address gets new counters, which start at zero. The old ones are read first.
                self.add_traffic();
                self.counted = (Traffic::default(), 0);
            }
            self.node = Arc::clone(node);
        }
        if !Arc::ptr_eq(&self.pool, pool) {
            self.pool = Arc::clone(pool);
        }
    }

    /// Returns whether the node was read at least once in the current interval.
    fn has_readings(&self) -> bool {
        self.values.connections_max.is_some()
    }

    /// Adds the traffic since the last call.
    fn add_traffic(&mut self) {
        let counts = &self.node.live.counts;
        let bytes = counts.bytes_sent.load(Relaxed) + counts.bytes_received.load(Relaxed);
        let now = (self.node.traffic(), bytes);
        self.values.traffic.add_increase(&self.counted.0, &now.0);
        self.values.bytes.add_increase(&self.counted.1, &now.1);
        self.counted = now;
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::model::{Catalog, Check, CheckKind, Member, Members, Node, RegionName};
    use evenkeel_core::sys;
    use evenkeel_core::view::first_view;

    use super::*;

    fn view(nodes: &[&str]) -> View {
        let mut pool = Pool::new("web".parse().unwrap());
        // A node without checks is up at once.
        pool.checks = Check::of(CheckKind::None).into();
        pool.nodes = nodes
            .iter()
            .map(|id| Node::new(id.parse().unwrap(), "192.0.2.1:80".parse().unwrap()))
            .collect();
        let own = Member {
            id: "ams".parse().unwrap(),
            region: RegionName::default(),
        };
        first_view(
            &Catalog::new(vec![pool]).unwrap(),
            Arc::new(Members::alone(own)),
            sys::now(),
        )
    }

    #[test]
    fn requests_to_added_and_removed_nodes_are_counted() {
        let (mut sampler, before, after) = (Sampler::new(10_000), view(&["a"]), view(&["b"]));
        let requests = |view: &View, count| {
            let node = &view.pools().next().unwrap().nodes[0];
            node.live.counts.requests.fetch_add(count, Relaxed);
        };
        requests(&before, 1_000);
        assert_eq!(
            sampler.collect_finished_samples(&before, 10_000),
            [],
            "earlier requests are not counted"
        );
        requests(&before, 3);
        assert_eq!(sampler.collect_finished_samples(&before, 11_000), []);
        requests(&before, 2);
        requests(&after, 7);
        assert_eq!(sampler.collect_finished_samples(&after, 12_000), []);
        let samples = sampler.collect_finished_samples(&after, 20_000);
        let counts: Vec<_> = samples
            .iter()
            .map(|sample| (sample.node.as_str(), sample.requests))
            .collect();
        assert_eq!(counts, [("a", 5), ("b", 7)]);
        assert_eq!(sampler.collect_finished_samples(&after, 30_000).len(), 1);
    }

    #[test]
    fn an_interval_has_one_sample_although_the_clock_is_set_back() {
        let (mut sampler, view) = (Sampler::new(10_000), view(&["a"]));
        let mut samples = Vec::new();
        for now_ms in [10_000, 15_000, 20_000, 21_000, 19_000, 20_000, 25_000, 30_000] {
            view.pools().next().unwrap().nodes[0]
                .live
                .counts
                .requests
                .fetch_add(1, Relaxed);
            let finished = sampler.collect_finished_samples(&view, now_ms);
            samples.extend(finished.iter().map(|sample| (sample.at_ms, sample.requests)));
        }
        assert_eq!(samples, [(10_000, 2), (20_000, 5)]);
    }

    #[test]
    fn samples_neither_overlap_nor_lose_requests_when_the_interval_changes() {
        let view = view(&["a"]);
        let mut sampler = Sampler::new(10_000);
        let mut samples = Vec::new();
        for (now_s, interval_s) in [(10, 10), (13, 10), (14, 2), (16, 2), (17, 10), (20, 10)] {
            let counts = &view.pools().next().unwrap().nodes[0].live.counts;
            counts.requests.fetch_add(1, Relaxed);
            sampler.set_interval(interval_s * 1_000);
            let finished = sampler.collect_finished_samples(&view, now_s * 1_000);
            samples.extend(
                finished
                    .iter()
                    .map(|sample| (sample.at_ms, sample.interval_s, sample.requests)),
            );
        }
        assert_eq!(samples, [(10_000, 4, 2), (14_000, 2, 1), (16_000, 4, 2)]);
    }

    #[test]
    fn connections_are_not_counted_twice_when_a_node_is_replaced() {
        let (mut sampler, before, after) = (Sampler::new(10_000), view(&["a"]), view(&["b"]));
        for view in [&before, &after] {
            view.pools().next().unwrap().nodes[0]
                .live
                .set_in_flight_at_other_peers(12, std::time::Duration::ZERO);
        }
        sampler.collect_finished_samples(&before, 10_000);
        sampler.collect_finished_samples(&before, 11_000);
        sampler.collect_finished_samples(&after, 12_000);
        let means: Vec<_> = sampler
            .collect_finished_samples(&after, 20_000)
            .iter()
            .map(|sample| sample.connections_mean)
            .collect();
        assert_eq!(means, [Some(4.0), Some(8.0)]);
        let means: Vec<_> = sampler
            .collect_finished_samples(&after, 30_000)
            .iter()
            .map(|sample| sample.connections_mean)
            .collect();
        assert_eq!(means, [Some(12.0)]);
    }

    #[test]
    fn a_sample_has_the_observed_part_of_its_interval() {
        let mut sampler = Sampler::new(10_000);
        let mut observed = Vec::new();
        for second in 16..=30 {
            let nodes: &[&str] = if second > 27 { &["a", "b"] } else { &["a"] };
            let samples = sampler.collect_finished_samples(&view(nodes), second * 1_000);
            observed.extend(samples.iter().map(|sample| sample.observed_s));
        }
        assert_eq!(observed, [Some(4), None, Some(3)]);
    }
}
