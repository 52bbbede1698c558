//! Metrics of the peer itself: its process, its components and its history.

use std::sync::atomic::Ordering::Relaxed;
use std::time::UNIX_EPOCH;

use evenkeel_cluster::supervise::{ChildState, ChildStatus};
use evenkeel_control::certificates::OrderedCertificate;
use evenkeel_control::history::{self, HistoryCounters};
use evenkeel_core::sys::ProcessUsage;
use evenkeel_core::telemetry::metrics;

use crate::api::metrics::writer::{EncodeResult, MetricReader, MetricsWriter};
use crate::api::operation::state::ApiState;

pub(crate) fn write_metrics(state: &ApiState, page: &mut MetricsWriter<'_>) -> EncodeResult {
    let ApiState { handles, started, .. } = state;
    page.write_metric(metrics::BUILD_INFO, [([env!("CARGO_PKG_VERSION")], true)])?;
    page.write_single(metrics::START_TIME, [started.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64()])?;
    page.write_single(metrics::READY, [handles.ready().is_ok()])?;
    let own = ProcessUsage::read_current();
    page.write_single(metrics::PROCESS_CPU, own.iter().map(|own| own.cpu_s))?;
    page.write_single(metrics::PROCESS_MEMORY, own.iter().map(|own| own.memory_bytes))?;
    page.write_single(metrics::PROCESS_DESCRIPTORS, own.iter().map(|own| own.descriptors))?;
    let children = handles.children.children();
    page.write_metric(metrics::CHILD_RESTARTS, children.iter().map(|of| ([of.name.as_str()], of.restarts)))?;
    let given_up = children.iter().map(|of| ([of.name.as_str()], of.state == ChildState::GivenUp));
    page.write_metric(metrics::CHILD_GIVEN_UP, given_up)?;
    let figures = |read: fn(&ChildStatus) -> Option<f64>| {
        children.iter().filter_map(move |of| Some(([of.name.as_str()], read(of)?)))
    };
    page.write_metric(metrics::CHILD_EVENTS, children.iter().filter_map(|of| Some(([of.name.as_str()], of.events?))))?;
    page.write_metric(metrics::CHILD_QUEUE, figures(|of| Some(of.queue? as f64)))?;
    page.write_metric(metrics::CHILD_LONGEST_STEP, figures(|of| Some(of.longest_step_ms? / 1e3)))?;
    let certificates = handles.alerts.certificates.first_to_end();
    let ends = certificates.iter().map(|(purpose, period)| ([purpose.as_str()], period.end_ms() / 1_000));
    let ordered = handles.certificates.list();
    let of_ordered = |read: fn(&OrderedCertificate) -> Option<u64>| {
        ordered.iter().filter_map(move |of| Some(([of.wanted.name()], read(of)?)))
    };
    let ordered_ends = of_ordered(|of| Some(of.status.issued.as_ref()?.expires_ms / 1_000));
    page.write_metric(metrics::CERTIFICATE_EXPIRY, ends.chain(ordered_ends))?;
    page.write_metric(metrics::CERTIFICATE_NEXT_ORDER, of_ordered(|of| Some(of.next_order().1 / 1_000)))?;
    page.write_metric(
        metrics::CERTIFICATE_FAILURES,
        of_ordered(|of| Some(of.failure().map_or(0, |of| of.count.into()))),
    )?;
    let held = handles.addresses.list().into_iter();
    let held: Vec<_> = held.map(|(address, is_held)| (address.to_string(), is_held)).collect();
    page.write_metric(metrics::ADDRESS_HELD, held.iter().map(|(address, is_held)| ([address.as_str()], *is_held)))?;

    // A peer that stores no history on disk has no counters of it.
    let counts = handles.history.counts();
    let of_history: [MetricReader<HistoryCounters, u64>; 4] = [
        (metrics::HISTORY_RECORDS, |counts| counts.written.load(Relaxed)),
        (metrics::HISTORY_DROPPED, |counts| counts.dropped.load(Relaxed)),
        (metrics::HISTORY_DAMAGED, |counts| counts.damaged.load(Relaxed)),
        (metrics::HISTORY_SIZE, |counts| counts.bytes.load(Relaxed)),
    ];
    for (metric, read) in of_history {
        page.write_single(metric, counts.map(read))?;
    }
    let is_failing = counts.map(|counts| counts.state() == history::State::Failing);
    page.write_single(metrics::HISTORY_FAILING, is_failing)
}
