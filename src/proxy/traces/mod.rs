//! Traces: each request is a span, with a child span for each attempt at a node. An OpenTelemetry collector receives
//! them.
//!
//! A request that belongs to a trace stays in it (W3C Trace Context); any other request starts one. A worker makes the
//! spans at the end of the exchange and queues them without waiting. If the queue is full, they are dropped and
//! counted.

mod context;
#[cfg(feature = "otlp")]
mod export;
#[cfg(not(feature = "otlp"))]
#[path = "not_built.rs"]
mod export;
mod request_trace;
mod settings;
mod span;

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Instant;

use evenkeel_core::model::{Member, NodeAddress};

use self::export::TraceExporter;
use super::access_log::AccessLogRecord;

pub(crate) use request_trace::RequestTrace;
pub use settings::{SamplingAuthority, TraceSettings};

/// Counters of the trace spans for the collector.
#[derive(Debug, Default)]
pub struct SpanCounts {
    /// Spans that the collector accepted.
    pub sent: AtomicU64,
    /// Spans dropped because the queue was full.
    pub dropped_full: AtomicU64,
    /// Spans that could not be sent to the collector.
    pub dropped_refused: AtomicU64,
}

/// The error if the export of traces cannot start.
#[derive(Debug, thiserror::Error)]
#[error("traces cannot be exported to {to}: {error}")]
pub struct TraceExportError {
    to: NodeAddress,
    error: io::Error,
}

/// The trace settings and the connection to the collector, shared by all workers.
#[derive(Debug)]
pub struct Tracer {
    pub(super) settings: TraceSettings,
    exporter: TraceExporter,
}

impl Tracer {
    /// Starts the export of traces. `own` identifies this peer at the collector. This does not contact the collector,
    /// which may start later.
    pub fn open(settings: TraceSettings, own: &Member) -> Result<Arc<Self>, TraceExportError> {
        let exporter = TraceExporter::start(&settings.to, own);
        let exporter = exporter.map_err(|error| TraceExportError {
            to: settings.to.clone(),
            error,
        })?;
        Ok(Arc::new(Self { settings, exporter }))
    }

    /// Queues the trace spans of a request that started at `began`, if it is recorded.
    pub(super) fn export(&self, trace: &RequestTrace, record: &AccessLogRecord<'_>, began: Instant) {
        if trace.is_recorded() {
            self.exporter.queue_spans(span::spans_of_exchange(trace, record, began));
        }
    }

    /// Waits until all queued trace spans are sent, up to a timeout.
    pub async fn flush(&self) {
        self.exporter.flush().await;
    }

    /// Returns the counters of trace spans.
    pub fn counts(&self) -> &SpanCounts {
        self.exporter.counts()
    }
}
