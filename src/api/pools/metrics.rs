//! Metrics of the pools.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use evenkeel_core::telemetry::metrics;
use evenkeel_core::view::PoolView;

use crate::api::metrics::writer::{EncodeResult, MetricReader, MetricsWriter};
use crate::api::nodes::counts::VerdictCounts;
use crate::api::nodes::metrics as nodes;
use crate::peer::Handles;

/// Writes the metrics of all pools and their nodes.
pub(crate) fn write_metrics(handles: &Handles, page: &mut MetricsWriter<'_>) -> EncodeResult {
    let view = handles.view.load();
    let mut pools: Vec<_> = view.pools().map(Arc::as_ref).collect();
    pools.sort_by(|a: &&PoolView, b| a.settings().name.cmp(&b.settings().name));

    let by_verdict = pools.iter().flat_map(|pool| {
        let tally = VerdictCounts::from_nodes(&pool.nodes).by_verdict();
        tally.map(|(verdict, nodes)| ([pool.settings().name.as_str(), verdict], nodes))
    });
    page.write_metric(metrics::POOL_NODES, by_verdict)?;
    page.write_histograms(
        metrics::POOL_RESPONSE,
        pools
            .iter()
            .map(|pool| (pool.settings().name.as_str(), &*pool.live.times)),
    )?;

    let of_pools: [MetricReader<PoolView, u64>; 7] = [
        (metrics::POOL_IN_FLIGHT, |pool| pool.live.in_flight().into()),
        (metrics::POOL_WAITING, |pool| {
            (pool.live.queue.len() + pool.live.writers.len()) as u64
        }),
        (metrics::POOL_TURNED_AWAY, |pool| pool.live.turned_away.load(Relaxed)),
        (metrics::POOL_RETRIES, |pool| pool.live.retries.load(Relaxed)),
        (metrics::POOL_RETRIES_REFUSED, |pool| {
            pool.live.retries_refused.load(Relaxed)
        }),
        (metrics::POOL_SESSIONS_KEPT, |pool| {
            pool.live.sessions_kept.load(Relaxed)
        }),
        (metrics::POOL_SESSIONS_MOVED, |pool| {
            pool.live.sessions_moved.load(Relaxed)
        }),
    ];
    for (metric, read) in of_pools {
        page.write_metric(
            metric,
            pools.iter().map(|pool| ([pool.settings().name.as_str()], read(pool))),
        )?;
    }

    nodes::write_metrics(&pools, page)
}
