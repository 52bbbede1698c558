//! Average load of scaled pools. A node that was started because of the load is needed until the load has fallen: while
//! the nodes share it, they look idle. Active connections alone do not show that, because fast nodes have few of them
//! at the same number of requests.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use evenkeel_cluster::catalog::NodeLoad;
use evenkeel_core::model::{NodeId, Pool, PoolName, RegionName};

use super::facts::{Facts, counts_for_scaling};

/// Shortest and longest period over which the load is averaged. Peers report their requests every few seconds.
const PERIOD: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(60));
/// Last part of that period. Its average counts if it is at least twice as high: then the load has just risen.
const RECENT: Duration = Duration::from_secs(10);
/// Number of earlier counters that are kept for the period.
const COUNTERS_KEPT: u32 = 12;
/// Part of the earlier load that each node may have after a stop.
const LOWER: f64 = 0.9;

/// Average load of each scaled pool in each of its regions.
#[derive(Debug, Default)]
pub(super) struct PoolLoads(BTreeMap<(PoolName, RegionName), LoadHistory>);

/// Recent load of the nodes of a pool in a region, all together.
#[derive(Debug, Default)]
struct LoadHistory {
    /// Counters at earlier times, the oldest first, and the latest one.
    counters: VecDeque<LoadCounters>,
    /// True if no connection is active, and no request has arrived since the counters before the latest.
    is_unused: bool,
}

#[derive(Clone, Copy, Debug)]
struct LoadCounters {
    at: Instant,
    /// Requests until then; `None`: no peer has reported them.
    requests: Option<u64>,
    /// Sum of the active connections, each multiplied by its seconds.
    connection_seconds: f64,
}

impl PoolLoads {
    /// Adds the current load of a pool in a region.
    pub(super) fn record_load(&mut self, pool: &Pool, region: &RegionName, facts: &Facts<'_>, now: Instant) {
        let nodes = pool.nodes.iter().filter(|node| counts_for_scaling(node, region, facts));
        let connections = nodes
            .filter_map(|node| facts.nodes.get(&node.id))
            .map(|node| f64::from(node.connections));
        let requests = facts
            .requests
            .get(&pool.name)
            .and_then(|regions| regions.get(region))
            .copied();
        let period = pool
            .scaling
            .as_ref()
            .map_or(PERIOD.1, |scaling| scaling.down_for)
            .clamp(PERIOD.0, PERIOD.1);
        let history = self.0.entry((pool.name.clone(), region.clone())).or_default();
        history.add(connections.sum(), requests, period, now);
    }

    /// Returns true if a pool has had no traffic in a region since its load was recorded before.
    pub(super) fn is_unused(&self, pool: &Pool, region: &RegionName) -> bool {
        self.0
            .get(&(pool.name.clone(), region.clone()))
            .is_some_and(|history| history.is_unused)
    }

    /// Keeps only the loads of these pools and regions.
    pub(super) fn retain_pools(&mut self, is_scaled: impl Fn(&PoolName, &RegionName) -> bool) {
        self.0.retain(|(pool, region), _| is_scaled(pool, region));
    }

    /// Returns the average load that each of the usable nodes would have without `left_out`. `None`: unknown.
    pub(super) fn load_per_node_without(
        &self,
        left_out: &NodeId,
        pool: &Pool,
        region: &RegionName,
        facts: &Facts<'_>,
    ) -> Option<NodeLoad> {
        let is_usable = |node: &NodeId| facts.nodes.get(node).is_some_and(|node| node.is_usable);
        let remaining_nodes = pool
            .nodes
            .iter()
            .filter(|node| counts_for_scaling(node, region, facts) && node.id != *left_out)
            .filter(|node| is_usable(&node.id))
            .count();
        if remaining_nodes == 0 {
            return None;
        }

        let history = self.0.get(&(pool.name.clone(), region.clone()))?;
        let total = history.average()?;
        // Two decimal places: every peer must read the same number from the catalog.
        let per_node = |load: f64| (load / remaining_nodes as f64 * 100.0).round() / 100.0;
        Some(NodeLoad {
            requests_per_s: total.requests_per_s.map(per_node),
            connections: per_node(total.connections),
        })
    }

    /// Returns whether the load has not fallen since nodes were started because of it, so that the others would soon
    /// need another node if `stopped` was stopped.
    pub(super) fn is_node_needed(&self, stopped: &NodeId, pool: &Pool, region: &RegionName, facts: &Facts<'_>) -> bool {
        let Some(after) = self.load_per_node_without(stopped, pool, region, facts) else {
            return false;
        };
        let started = facts
            .managed
            .started
            .iter()
            .filter(|(_, node)| node.pool == pool.name && node.region == *region);
        let is_high = |after: f64, before: f64| after > before * LOWER;
        started
            .filter_map(|(id, _)| facts.managed.started_loads.get(id))
            .any(|before| {
                let requests = after.requests_per_s.zip(before.requests_per_s);
                is_high(after.connections, before.connections)
                    || requests.is_some_and(|(after, before)| is_high(after, before))
            })
    }
}

impl LoadHistory {
    /// Records a sample, and drops the samples that the average over `period` no longer needs. `connections` is the
    /// current number of connections; `requests` is the running total of requests, if it is known.
    fn add(&mut self, connections: f64, requests: Option<u64>, period: Duration, now: Instant) {
        let mut latest = LoadCounters {
            at: now,
            requests,
            connection_seconds: 0.0,
        };
        let previous = self.counters.back().copied();
        if let Some(previous) = previous {
            let elapsed = now.saturating_duration_since(previous.at);
            latest.connection_seconds = previous.connection_seconds + connections * elapsed.as_secs_f64();
        }

        let previous_requests = previous.and_then(|previous| previous.requests);
        let has_no_new_requests = requests.is_some() && requests == previous_requests;
        self.is_unused = connections == 0.0 && has_no_new_requests;

        // A request rate needs a total at both ends of the history, so start over once the total is known.
        if requests.is_some() && previous_requests.is_none() {
            self.counters.clear();
        }

        // To keep the history short, overwrite the last sample while the sample before it is still recent.
        let age = |sample: &LoadCounters| now.saturating_duration_since(sample.at);
        let second_to_last = self.counters.iter().nth_back(1);
        if second_to_last.is_some_and(|sample| age(sample) < period / COUNTERS_KEPT) {
            self.counters.pop_back();
        }
        self.counters.push_back(latest);

        // Drop the oldest sample as long as the remaining samples cover the whole period.
        while self.counters.get(1).is_some_and(|sample| age(sample) >= period) {
            self.counters.pop_front();
        }
    }

    fn average(&self) -> Option<NodeLoad> {
        let first = self.counters.front()?;
        let last = self.counters.back()?;
        let whole = last.average_since(first)?;
        let is_recent = |earlier: &&LoadCounters| last.at.saturating_duration_since(earlier.at) < RECENT;
        let recent = self.counters.iter().rev().find(|earlier| !is_recent(earlier));
        let recent = recent.and_then(|recent| last.average_since(recent)).unwrap_or(whole);
        let higher = |whole: f64, recent: f64| if recent >= 2.0 * whole { recent } else { whole };
        let requests = whole.requests_per_s.zip(recent.requests_per_s);
        Some(NodeLoad {
            requests_per_s: requests.map(|(whole, recent)| higher(whole, recent)),
            connections: higher(whole.connections, recent.connections),
        })
    }
}

impl LoadCounters {
    /// Returns the average load since earlier counters; `None` if no time has passed.
    fn average_since(&self, earlier: &Self) -> Option<NodeLoad> {
        let seconds = self.at.saturating_duration_since(earlier.at).as_secs_f64();
        let requests = self.requests.zip(earlier.requests);
        (seconds > 0.0).then(|| NodeLoad {
            requests_per_s: requests.map(|(now, before)| now.saturating_sub(before) as f64 / seconds),
            connections: (self.connection_seconds - earlier.connection_seconds) / seconds,
        })
    }
}
