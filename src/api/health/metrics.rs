//! Metrics of the peer itself: its process and its components.

use std::env;
use std::time::UNIX_EPOCH;

use evenkeel_cluster::supervise::{ChildState, ChildStatus};
use evenkeel_core::sys::ProcessUsage;
use evenkeel_core::telemetry::metrics;

use crate::api::metrics::writer::{EncodeResult, MetricsWriter};
use crate::api::operation::ApiState;

pub(crate) fn write_metrics(state: &ApiState, page: &mut MetricsWriter<'_>) -> EncodeResult {
    let handles = state.problems.handles();
    let start_time = state.started.duration_since(UNIX_EPOCH).unwrap_or_default();
    page.write_metric(metrics::BUILD_INFO, [([env!("CARGO_PKG_VERSION")], true)])?;
    page.write_single(metrics::START_TIME, [start_time.as_secs_f64()])?;
    page.write_single(metrics::READY, [handles.ready().is_ok()])?;

    let own = ProcessUsage::read_current();
    page.write_single(metrics::PROCESS_CPU, own.iter().map(|own| own.cpu_s))?;
    page.write_single(metrics::PROCESS_MEMORY, own.iter().map(|own| own.memory_bytes))?;
    page.write_single(metrics::PROCESS_DESCRIPTORS, own.iter().map(|own| own.descriptors))?;

    let children = handles.children.children();
    page.write_metric(
        metrics::CHILD_RESTARTS,
        children.iter().map(|child| ([child.name.as_str()], child.restarts)),
    )?;
    let given_up = children
        .iter()
        .map(|child| ([child.name.as_str()], child.state == ChildState::GivenUp));
    page.write_metric(metrics::CHILD_GIVEN_UP, given_up)?;

    let figures = |read: fn(&ChildStatus) -> Option<f64>| {
        children
            .iter()
            .filter_map(move |child| Some(([child.name.as_str()], read(child)?)))
    };
    page.write_metric(
        metrics::CHILD_EVENTS,
        children
            .iter()
            .filter_map(|child| Some(([child.name.as_str()], child.events?))),
    )?;
    page.write_metric(metrics::CHILD_QUEUE, figures(|child| Some(child.queue? as f64)))?;
    page.write_metric(
        metrics::CHILD_LONGEST_STEP,
        figures(|child| Some(child.longest_step_ms? / 1e3)),
    )
}
