//! Metrics of the peer itself: its process and its components.

use std::env;
use std::time::UNIX_EPOCH;

use evenkeel_cluster::supervise::{ChildState, ChildStatus};
use evenkeel_core::sys::ProcessUsage;
use evenkeel_core::telemetry::metrics;

use crate::api::metrics::writer::{EncodeResult, MetricsWriter};
use crate::api::operation::ApiState;

/// Writes the metrics of this process and of its supervised components.
pub(crate) fn write_metrics(state: &ApiState, page: &mut MetricsWriter<'_>) -> EncodeResult {
    let handles = state.problems.handles();
    let start_time = state.started.duration_since(UNIX_EPOCH).unwrap_or_default();
    page.write_metric(metrics::BUILD_INFO, [([env!("CARGO_PKG_VERSION")], true)])?;
    page.write_single(metrics::START_TIME, [start_time.as_secs_f64()])?;
    page.write_single(metrics::READY, [handles.ready().is_ok()])?;

    let usage = ProcessUsage::read_current();
    page.write_single(metrics::PROCESS_CPU, usage.iter().map(|usage| usage.cpu_s))?;
    page.write_single(metrics::PROCESS_MEMORY, usage.iter().map(|usage| usage.memory_bytes))?;
    page.write_single(
        metrics::PROCESS_DESCRIPTORS,
        usage.iter().map(|usage| usage.descriptors),
    )?;

    write_child_metrics(&handles.children.children(), page)
}

/// Writes the metrics of supervised components, labeled by name. Skips values that a component does not report.
fn write_child_metrics(children: &[ChildStatus], page: &mut MetricsWriter<'_>) -> EncodeResult {
    page.write_metric(
        metrics::CHILD_RESTARTS,
        children.iter().map(|child| ([child.name.as_str()], child.restarts)),
    )?;
    let given_up = children
        .iter()
        .map(|child| ([child.name.as_str()], child.state == ChildState::GivenUp));
    page.write_metric(metrics::CHILD_GIVEN_UP, given_up)?;

    let events = children
        .iter()
        .filter_map(|child| Some(([child.name.as_str()], child.events?)));
    page.write_metric(metrics::CHILD_EVENTS, events)?;

    let queue_lengths = children
        .iter()
        .filter_map(|child| Some(([child.name.as_str()], child.queue? as f64)));
    page.write_metric(metrics::CHILD_QUEUE, queue_lengths)?;

    let longest_steps_s = children
        .iter()
        .filter_map(|child| Some(([child.name.as_str()], child.longest_step_ms? / 1e3)));
    page.write_metric(metrics::CHILD_LONGEST_STEP, longest_steps_s)
}
