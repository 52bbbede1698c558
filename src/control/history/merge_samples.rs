//! Merges samples into one: of one node over a longer time, of one node as several peers measured it, or of several
//! nodes.

use evenkeel_core::model::NodeSample;
use evenkeel_core::report::{WeightedMean, round_hundredths};

/// The dimension along which samples are merged.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum MergeDimension {
    /// One node, consecutive intervals.
    Time,
    /// One node and one interval, as measured by different peers. Each peer counts its own requests, so these are added
    /// up; but each knows the connections of all peers, so the largest value is used.
    Peers,
    /// One interval, different nodes.
    Nodes,
}

/// Merges samples into one.
#[derive(Clone, Debug)]
pub(super) struct SampleMerger {
    along: MergeDimension,
    /// The first sample, whose names and times are kept, with the sums of all.
    sum: NodeSample,
    /// The total length of the added samples.
    length_s: u32,
    /// The seconds with a verdict: their sum over time, and otherwise their maximum.
    observed_s: u32,
    means: SampleMeans,
}

#[derive(Clone, Debug, Default)]
struct SampleMeans {
    connections: WeightedMean,
    latency: WeightedMean,
    response: WeightedMean,
    score: WeightedMean,
    cpu: WeightedMean,
    memory: WeightedMean,
    up: WeightedMean,
}

impl SampleMerger {
    /// Starts with the first sample. `at_ms` and `interval_s` are the time and the length of the merged sample.
    pub(super) fn new(dimension: MergeDimension, first: &NodeSample, at_ms: u64, interval_s: u32) -> Self {
        let mut gathered = Self {
            along: dimension,
            sum: NodeSample {
                at_ms,
                interval_s,
                requests: 0,
                errors: 0,
                bytes: 0,
                connections_max: None,
                connections_mean: None,
                ..first.clone()
            },
            length_s: 0,
            observed_s: 0,
            means: SampleMeans::default(),
        };
        gathered.add(first);
        gathered
    }

    /// Adds the counters of a sample to the sums, and its measurements to the weighted means.
    pub(super) fn add(&mut self, sample: &NodeSample) {
        self.sum.requests = self.sum.requests.saturating_add(sample.requests);
        self.sum.errors = self.sum.errors.saturating_add(sample.errors);
        self.sum.bytes = self.sum.bytes.saturating_add(sample.bytes);
        self.length_s = self.length_s.saturating_add(sample.interval_s);

        self.observed_s = match self.along {
            MergeDimension::Time => self.observed_s.saturating_add(sample.observed_seconds()),
            MergeDimension::Peers | MergeDimension::Nodes => self.observed_s.max(sample.observed_seconds()),
        };
        self.add_connections(sample);

        // A peer or a node that was there for a minute must not count like one that was there for an hour.
        let weight = sample.time_weight();
        self.means.latency.add(sample.latency_ms, weight);
        #[expect(clippy::cast_precision_loss, reason = "it is a weight")]
        self.means
            .response
            .add(sample.response_ms, sample.requests.max(1) as f64);
        self.means.score.add(sample.health_score, weight);
        self.means.cpu.add(sample.cpu_percent, weight);
        self.means.memory.add(sample.memory_mb, weight);
        self.means.up.add(sample.up_percent, weight);

        if self.along != MergeDimension::Nodes && sample.at_ms >= self.sum.at_ms {
            // A node that has moved belongs to its latest pool and region.
            self.sum.pool.clone_from(&sample.pool);
            self.sum.region.clone_from(&sample.region);
        }
    }

    /// Merges the mean and the maximum number of connections. The connections of different nodes add up. Those from
    /// different peers do not, because each peer already counts the connections of all peers.
    fn add_connections(&mut self, sample: &NodeSample) {
        let sum = &mut self.sum;
        let means = [sum.connections_mean, sample.connections_mean].into_iter().flatten();
        match self.along {
            MergeDimension::Time => self
                .means
                .connections
                .add(sample.connections_mean, f64::from(sample.interval_s)),
            // The peer with the largest value has the most recent reports of the others.
            MergeDimension::Peers => sum.connections_mean = means.reduce(f64::max),
            MergeDimension::Nodes => sum.connections_mean = means.reduce(|total, mean| total + mean),
        }

        let maxima = [sum.connections_max, sample.connections_max].into_iter().flatten();
        sum.connections_max = match self.along {
            MergeDimension::Time | MergeDimension::Peers => maxima.max(),
            MergeDimension::Nodes => maxima.reduce(u32::saturating_add),
        };
    }

    /// Returns the merged sample of a node in a longer interval. `covered_s`: the seconds of the interval for which any
    /// node has samples. A node that was added or removed meanwhile counts as idle for the rest of them, so that a node
    /// and its replacement do not add up.
    pub(super) fn into_interval_sample(mut self, covered_s: u32) -> NodeSample {
        let idle = self.means.connections.get().map(|_| 0.0);
        self.means
            .connections
            .add(idle, f64::from(covered_s.saturating_sub(self.length_s)));
        self.into_sample()
    }

    /// Returns the merged sample.
    pub(super) fn into_sample(self) -> NodeSample {
        let connections_mean = match self.along {
            MergeDimension::Time => self.means.connections.get(),
            MergeDimension::Peers | MergeDimension::Nodes => self.sum.connections_mean.map(round_hundredths),
        };
        NodeSample {
            connections_mean,
            latency_ms: self.means.latency.get(),
            response_ms: self.means.response.get(),
            health_score: self.means.score.get(),
            cpu_percent: self.means.cpu.get(),
            memory_mb: self.means.memory.get(),
            up_percent: self.means.up.get(),
            observed_s: (self.observed_s < self.sum.interval_s).then_some(self.observed_s),
            ..self.sum
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::encoding::tests::sample;
    use super::*;

    fn merge(dimension: MergeDimension, samples: &[NodeSample]) -> NodeSample {
        let mut merger = SampleMerger::new(dimension, &samples[0], 0, 60);
        samples[1..].iter().for_each(|sample| merger.add(sample));
        merger.into_sample()
    }

    #[test]
    fn counts_are_summed_and_connections_merged_by_dimension() {
        let sample_with = |requests, mean, max, interval_s| NodeSample {
            requests,
            interval_s,
            connections_mean: Some(mean),
            connections_max: Some(max),
            ..sample(1, 0)
        };
        let both = [sample_with(10, 2.0, 5, 30), sample_with(30, 6.0, 7, 30)];
        for (along, mean, max) in [
            (MergeDimension::Time, 4.0, 7),
            (MergeDimension::Peers, 6.0, 7),
            (MergeDimension::Nodes, 8.0, 12),
        ] {
            let merged = merge(along, &both);
            assert_eq!(
                (merged.requests, merged.connections_mean, merged.connections_max),
                (40, Some(mean), Some(max))
            );
            assert_eq!((merged.at_ms, merged.interval_s), (0, 60));
        }
        assert_eq!(
            merge(
                MergeDimension::Time,
                &[sample_with(0, 1.0, 1, 30), sample_with(0, 4.0, 4, 60)]
            )
            .connections_mean,
            Some(3.0)
        );
    }

    #[test]
    fn a_value_is_missing_only_if_no_sample_has_it() {
        let none = NodeSample {
            latency_ms: None,
            response_ms: None,
            up_percent: None,
            ..sample(1, 0)
        };
        let measured = NodeSample {
            latency_ms: Some(3.0),
            response_ms: Some(9.0),
            ..none.clone()
        };
        let merged = merge(MergeDimension::Peers, &[none, measured]);
        assert_eq!(
            (merged.latency_ms, merged.response_ms, merged.up_percent),
            (Some(3.0), Some(9.0), None)
        );
    }

    #[test]
    fn response_times_are_weighted_by_requests_and_latencies_by_time() {
        let sample_with = |requests, ms| NodeSample {
            requests,
            response_ms: Some(ms),
            latency_ms: Some(ms),
            ..sample(1, 0)
        };
        let merged = merge(MergeDimension::Time, &[sample_with(99, 10.0), sample_with(1, 110.0)]);
        assert_eq!((merged.response_ms, merged.latency_ms), (Some(11.0), Some(60.0)));
    }

    #[test]
    fn uptime_is_weighted_by_the_observed_time() {
        let observed = |seconds, percent| NodeSample {
            observed_s: Some(seconds),
            up_percent: Some(percent),
            ..sample(1, 0)
        };
        for (along, seconds) in [
            (MergeDimension::Time, 20),
            (MergeDimension::Peers, 19),
            (MergeDimension::Nodes, 19),
        ] {
            let merged = merge(along, &[observed(1, 0.0), observed(19, 100.0)]);
            assert_eq!(
                (merged.up_percent, merged.observed_s),
                (Some(95.0), Some(seconds)),
                "{along:?}"
            );
        }
    }
}
