//! Metrics of the traffic of clients: listeners, access logs, traces and limits.

#[cfg(feature = "dashboard")]
pub(crate) mod page;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use evenkeel_core::model::GrpcStatus;
use evenkeel_core::telemetry::metrics;
use evenkeel_proxy::traces::Tracer;

use super::metrics::writer::{EncodeResult, MetricsWriter};
use crate::peer::{BoundListener, Handles};

pub(crate) fn write_metrics(handles: &Handles, page: &mut MetricsWriter<'_>) -> EncodeResult {
    write_listeners(handles, page)?;
    write_access_logs(handles, page)?;
    write_traces(handles, page)?;
    write_limits(handles, page)
}

fn write_listeners(handles: &Handles, page: &mut MetricsWriter<'_>) -> EncodeResult {
    let listeners = handles.listeners.now();
    for (name, metric) in metrics::OF_LISTENER {
        let values = listeners.iter().filter_map(|listener| {
            let (_, value) = listener.counts.all().find(|(counter, _)| counter == name)?;
            Some(([listener.name.as_str()], value))
        });
        page.write_metric(*metric, values)?;
    }

    write_grpc_calls(&listeners, page)?;
    write_failures(&listeners, page)
}

/// Writes the number of gRPC calls by status, for the listeners that have had any.
fn write_grpc_calls(listeners: &[BoundListener], page: &mut MetricsWriter<'_>) -> EncodeResult {
    let mut calls = Vec::new();
    for listener in listeners {
        let calls_by_code = &listener.counts.grpc_calls;
        if calls_by_code.iter().all(|count| count.load(Relaxed) == 0) {
            continue;
        }
        for (code, count) in calls_by_code.iter().enumerate() {
            if let Some(status) = GrpcStatus::name_of(code) {
                calls.push(([listener.name.as_str(), status], count.load(Relaxed)));
            }
        }
    }
    page.write_metric(metrics::LISTENER_GRPC_CALLS, calls)
}

/// Writes the failures by kind. Timeouts have a metric of their own.
fn write_failures(listeners: &[BoundListener], page: &mut MetricsWriter<'_>) -> EncodeResult {
    let mut timeouts = Vec::new();
    let mut other_failures = Vec::new();
    for listener in listeners {
        for (kind, count) in listener.failures.all() {
            match kind.strip_prefix("timeouts_") {
                Some(timeout) => timeouts.push(([listener.name.as_str(), timeout], count)),
                None => other_failures.push(([listener.name.as_str(), kind], count)),
            }
        }
    }
    page.write_metric(metrics::TIMEOUTS, timeouts)?;
    page.write_metric(metrics::FAILURES, other_failures)
}

fn write_access_logs(handles: &Handles, page: &mut MetricsWriter<'_>) -> EncodeResult {
    let listeners = handles.listeners.now();
    let mut logs = BTreeMap::new();
    for log in listeners.iter().filter_map(|listener| listener.log.as_deref()) {
        let (destination, counts) = log.counts();
        // Listeners with the same destination share a writer.
        logs.insert(destination.to_string(), Arc::clone(counts));
    }

    let written = logs
        .iter()
        .map(|(destination, counts)| ([destination.as_str()], counts.written.load(Relaxed)));
    page.write_metric(metrics::ACCESS_LOG_LINES, written)?;
    let dropped = logs.iter().flat_map(|(destination, counts)| {
        let by_reason = [
            ("full", &counts.dropped_full),
            ("unwritable", &counts.dropped_unwritable),
        ];
        by_reason.map(|(reason, lines)| ([destination.as_str(), reason], lines.load(Relaxed)))
    });
    page.write_metric(metrics::ACCESS_LOG_DROPPED, dropped)
}

fn write_traces(handles: &Handles, page: &mut MetricsWriter<'_>) -> EncodeResult {
    let span_counts = handles.traces.as_deref().map(Tracer::counts);
    page.write_single(
        metrics::TRACES_SPANS,
        span_counts.iter().map(|counts| counts.sent.load(Relaxed)),
    )?;
    let dropped = span_counts
        .iter()
        .flat_map(|counts| [("full", &counts.dropped_full), ("refused", &counts.dropped_refused)]);
    page.write_metric(
        metrics::TRACES_DROPPED,
        dropped.map(|(reason, spans)| ([reason], spans.load(Relaxed))),
    )
}

fn write_limits(handles: &Handles, page: &mut MetricsWriter<'_>) -> EncodeResult {
    let view = handles.view.load();
    let refused = view.routes().entries().iter().flat_map(|entry| {
        let then = &entry.route.then;
        let limited = &entry.limited;
        let rate = then.rate_limit.as_ref().map(|_| ("rate", &limited.by_rate));
        let connections = then
            .connection_limit
            .as_ref()
            .map(|_| ("connections", &limited.by_connections));
        let to_sample = |(limit, refused): (_, &AtomicU64)| ([entry.route.name.as_str(), limit], refused.load(Relaxed));
        [rate, connections].into_iter().flatten().map(to_sample)
    });
    page.write_metric(metrics::REQUESTS_LIMITED, refused)?;

    page.write_single(metrics::LIMIT_MEMORY, [handles.limits.limiter.bytes()])?;
    page.write_single(metrics::LIMIT_FORGOTTEN, [handles.limits.limiter.forgotten()])?;
    page.write_single(metrics::LIMIT_UNCOUNTED, [handles.limits.limiter.uncounted()])
}
