//! Metrics of the peer itself: its process and its components.

use std::env;
use std::time::UNIX_EPOCH;

use evenkeel_cluster::supervise::{ChildState, ChildStatus};
use evenkeel_core::sys::ProcessUsage;
use evenkeel_core::telemetry::metrics;

use crate::api::metrics::writer::{EncodeResult, MetricsWriter};
use crate::api::operation::ApiState;

pub(crate) fn write_metrics(state: &ApiState, page: &mut MetricsWriter<'_>) -> EncodeResult {
    let (handles, started) = (state.problems.handles(), state.started);
    page.write_metric(metrics::BUILD_INFO, [([env!("CARGO_PKG_VERSION")], true)])?;
    page.write_single(
        metrics::START_TIME,
        [started.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64()],
    )?;
    page.write_single(metrics::READY, [handles.ready().is_ok()])?;
    let own = ProcessUsage::read_current();
    page.write_single(metrics::PROCESS_CPU, own.iter().map(|own| own.cpu_s))?;
    page.write_single(metrics::PROCESS_MEMORY, own.iter().map(|own| own.memory_bytes))?;
    page.write_single(metrics::PROCESS_DESCRIPTORS, own.iter().map(|own| own.descriptors))?;
    let children = handles.children.children();
    page.write_metric(
        metrics::CHILD_RESTARTS,
        children.iter().map(|of| ([of.name.as_str()], of.restarts)),
    )?;
    let given_up = children
        .iter()
        .map(|of| ([of.name.as_str()], of.state == ChildState::GivenUp));
    page.write_metric(metrics::CHILD_GIVEN_UP, given_up)?;
    let figures = |read: fn(&ChildStatus) -> Option<f64>| {
        children
            .iter()
            .filter_map(move |of| Some(([of.name.as_str()], read(of)?)))
    };
    page.write_metric(
        metrics::CHILD_EVENTS,
        children.iter().filter_map(|of| Some(([of.name.as_str()], of.events?))),
    )?;
    page.write_metric(metrics::CHILD_QUEUE, figures(|of| Some(of.queue? as f64)))?;
    page.write_metric(
        metrics::CHILD_LONGEST_STEP,
        figures(|of| Some(of.longest_step_ms? / 1e3)),
    )
}
