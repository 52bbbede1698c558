//! Metrics of the nodes.

use std::sync::atomic::Ordering::Relaxed;

use evenkeel_core::model::Verdict;
use evenkeel_core::telemetry::metrics;
use evenkeel_core::view::{LocalStatus, NodeView, PoolView};

use super::CLASSES;
use crate::api::metrics::writer::{EncodeResult, MetricReader, MetricsWriter};

/// Counters of a node.
const COUNTERS: [MetricReader<NodeView, u64>; 10] = [
    (metrics::NODE_IN_FLIGHT, |node| node.live.in_flight().into()),
    (metrics::NODE_REQUESTS, |node| node.live.counts.requests.load(Relaxed)),
    (metrics::NODE_CONNECTIONS, |node| {
        node.live.counts.connections.load(Relaxed)
    }),
    (metrics::NODE_CONNECT_FAILURES, |node| {
        node.live.counts.connect_failures.load(Relaxed)
    }),
    (metrics::NODE_EXCHANGE_FAILURES, |node| {
        node.live.counts.exchange_failures.load(Relaxed)
    }),
    (metrics::NODE_TIMEOUTS, |node| node.live.counts.timeouts.load(Relaxed)),
    (metrics::NODE_BYTES_SENT, |node| {
        node.live.counts.bytes_sent.load(Relaxed)
    }),
    (metrics::NODE_BYTES_RECEIVED, |node| {
        node.live.counts.bytes_received.load(Relaxed)
    }),
    (metrics::NODE_CHECKS, |node| node.checks_total),
    (metrics::NODE_FAILED_CHECKS, |node| node.checks_failed),
];

/// States of a node that are true or false. The value is `None` if it is not known.
const STATES: [MetricReader<NodeView, Option<bool>>; 3] = [
    (metrics::NODE_UP, |node| {
        Some(matches!(node.state.verdict, Verdict::Up | Verdict::Degraded))
    }),
    (metrics::NODE_EJECTED, |node| {
        Some(node.local() != LocalStatus::Admitted)
    }),
    (metrics::NODE_PRIMARY, |node| Some(node.replication?.is_primary())),
];

/// Other values of a node. The value is `None` if it was never measured.
const VALUES: [MetricReader<NodeView, Option<f64>>; 8] = [
    (metrics::NODE_WEIGHT, |node| Some(node.settings().weight.get().into())),
    (metrics::NODE_EFFECTIVE_WEIGHT, |node| Some(node.effective_weight)),
    (metrics::NODE_HEALTH_SCORE, |node| Some(node.health_score())),
    (metrics::NODE_LATENCY, |node| {
        node.latency.map(|latency| latency.as_secs_f64())
    }),
    (metrics::NODE_RESPONSE, |node| {
        node.live.response_time().map(|time| time.as_secs_f64())
    }),
    (metrics::NODE_SLOWNESS, |node| {
        node.live.pace.relative_time().map(f64::from)
    }),
    (metrics::NODE_LEARNED_LIMIT, |node| {
        node.live.pace.limit().map(f64::from)
    }),
    (metrics::NODE_REPLICATION_LAG, |node| {
        node.replication
            .and_then(|replication| replication.role.lag_ms())
            .map(|ms| f64::from(ms) / 1_000.0)
    }),
];

/// Writes the metrics of all nodes in these pools.
pub(crate) fn write_metrics(pools: &[&PoolView], page: &mut MetricsWriter<'_>) -> EncodeResult {
    let nodes: Vec<([&str; 2], &NodeView)> = pools
        .iter()
        .flat_map(|pool| {
            pool.nodes
                .iter()
                .map(move |node| ([pool.settings().name.as_str(), node.settings().id.as_str()], &**node))
        })
        .collect();

    for (metric, read) in COUNTERS {
        page.write_metric(metric, nodes.iter().map(|(labels, node)| (*labels, read(node))))?;
    }
    for (metric, read) in STATES {
        page.write_metric(
            metric,
            nodes.iter().filter_map(|(labels, node)| Some((*labels, read(node)?))),
        )?;
    }
    for (metric, read) in VALUES {
        page.write_metric(
            metric,
            nodes.iter().filter_map(|(labels, node)| Some((*labels, read(node)?))),
        )?;
    }

    let answers = nodes.iter().flat_map(|([pool, id], node)| {
        let answers = node.live.counts.answers.iter().map(|count| count.load(Relaxed));
        CLASSES
            .into_iter()
            .zip(answers)
            .map(move |(class, value)| ([*pool, *id, class], value))
    });
    page.write_metric(metrics::NODE_ANSWERS, answers)
}
