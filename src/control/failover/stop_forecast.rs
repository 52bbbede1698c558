//! Predicts the load of the nodes that remain in a region after one of them was stopped.

use evenkeel_core::model::{AlertCondition, LoadMetric, NodeId, Pool, RegionName, Remedy};

use super::facts::{Facts, NodeFacts, counts_for_scaling};

/// Part of a limit that a predicted load may reach. The load varies, and should not exceed the limit soon after.
const REACHED_MAX: f64 = 0.9;

/// The usable nodes of a pool in a region, and the one that would be stopped next.
#[derive(Debug)]
pub(super) struct StopForecast<'a> {
    pub(super) usable: Vec<(&'a NodeId, &'a NodeFacts)>,
    stopped: Option<&'a NodeId>,
}

impl<'a> StopForecast<'a> {
    pub(super) fn new(pool: &'a Pool, region: &RegionName, stopped: Option<&'a NodeId>, facts: &'a Facts<'_>) -> Self {
        let nodes = pool.nodes.iter().filter(|node| counts_for_scaling(node, region, facts));
        let with_facts = nodes.filter_map(|node| Some((&node.id, facts.nodes.get(&node.id)?)));
        Self { usable: with_facts.filter(|(_, facts)| facts.is_usable).collect(), stopped }
    }

    /// Returns the mean load of the usable nodes now; `None`: it is not known for any of them.
    pub(super) fn current_mean(&self, load: LoadMetric) -> Option<f64> {
        mean_load(load, self.usable.iter().map(|(_, node)| *node))
    }

    fn remaining_nodes(&self) -> impl Iterator<Item = &'a NodeFacts> {
        let stopped = self.stopped;
        self.usable.iter().filter(move |(id, _)| Some(*id) != stopped).map(|(_, node)| *node)
    }

    /// Returns the mean load of the remaining nodes; `None`: no node remains, or the load is unknown. They take over
    /// the connections of the stopped node with their CPU load, and at most its memory: how much of that belongs to
    /// connections is unknown.
    fn mean_after_stop(&self, load: LoadMetric) -> Option<f64> {
        let remaining = self.remaining_nodes().count();
        self.current_mean(load).filter(|_| remaining > 0).map(|mean| mean * self.usable.len() as f64 / remaining as f64)
    }

    /// Returns the load of the busiest remaining node, if the shares of the nodes stay the same.
    fn highest_after_stop(&self, load: LoadMetric) -> Option<f64> {
        let mean_after = self.mean_after_stop(load)?;
        let mean_now = mean_load(load, self.remaining_nodes()).filter(|mean| *mean > 0.0);
        let highest_now = self.remaining_nodes().filter_map(|node| node_load(load, node)).reduce(f64::max);
        Some(mean_now.zip(highest_now).map_or(mean_after, |(mean, highest)| highest * mean_after / mean))
    }

    /// Returns whether the mean load of the remaining nodes would be so high that scaling soon starts a node again.
    pub(super) fn would_exceed(&self, load: LoadMetric, threshold: f64) -> bool {
        self.mean_after_stop(load).is_none_or(|mean| mean > threshold * REACHED_MAX)
    }

    /// Returns whether a remaining node would soon raise an alert whose remedy is to start a node.
    pub(super) fn would_raise_alert(&self, pool: &Pool, facts: &Facts<'_>) -> bool {
        let policy = facts.catalog.alerts_of(pool);
        let limits = [
            (LoadMetric::Connections, AlertCondition::Connections, policy.limits.connections),
            (LoadMetric::Cpu, AlertCondition::Cpu, policy.limits.cpu_percent),
            (LoadMetric::Memory, AlertCondition::Memory, policy.limits.memory_mb),
        ];
        let starts_node = |condition| policy.remedies.get(condition) == Some(&Remedy::Scale);
        limits.iter().filter(|(_, condition, _)| starts_node(condition)).any(|(load, _, limit)| {
            let highest = self.highest_after_stop(*load);
            highest.zip(*limit).is_some_and(|(highest, limit)| highest > limit * REACHED_MAX)
        })
    }
}

/// Returns whether an alert of the pool is active whose remedy is to start a node. Its remedy must not be undone.
pub(super) fn has_scaling_alert(pool: &Pool, region: &RegionName, facts: &Facts<'_>) -> bool {
    let remedies = &facts.catalog.alerts_of(pool).remedies;
    let active = facts.managed.alerts.values().filter(|alert| alert.cleared_ms.is_none());
    active.map(|alert| &alert.alert.subject).any(|subject| {
        subject.pool.as_ref() == Some(&pool.name)
            && subject.region.as_ref().is_none_or(|of| of == region)
            && remedies.get(&subject.condition) == Some(&Remedy::Scale)
    })
}

fn mean_load<'a>(load: LoadMetric, nodes: impl Iterator<Item = &'a NodeFacts>) -> Option<f64> {
    let loads: Vec<f64> = nodes.filter_map(|node| node_load(load, node)).collect();
    (!loads.is_empty()).then(|| loads.iter().sum::<f64>() / loads.len() as f64)
}

fn node_load(load: LoadMetric, node: &NodeFacts) -> Option<f64> {
    match load {
        LoadMetric::Connections => Some(f64::from(node.connections)),
        LoadMetric::Cpu => node.cpu_percent,
        LoadMetric::Memory => node.memory_mb,
    }
}
