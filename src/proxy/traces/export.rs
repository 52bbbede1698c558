//! The thread that sends trace spans to a collector, and the bounded queue in front of it. Workers queue spans or drop
//! them, and never wait.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use std::{io, thread};

use evenkeel_core::model::bounds::TRACES_WAITING_MAX;
use evenkeel_core::model::{Member, NodeAddress};
use evenkeel_core::sys;
use opentelemetry::trace::{SpanContext, SpanKind, Status, TraceFlags, TraceState};
use opentelemetry::{InstrumentationScope, KeyValue};
use opentelemetry_otlp::tonic_types::transport::ClientTlsConfig;
use opentelemetry_otlp::{SpanExporter, WithExportConfig, WithTonicConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::{SpanData, SpanEvents, SpanExporter as _, SpanLinks};
use tokio::runtime::Builder;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{timeout, timeout_at};

use super::SpanCounts;
use super::span::{AttributeValue, Kind, Span};
use crate::log_limit::LogThrottle;

/// Number of trace spans from which on a batch is sent, as in the batches of OpenTelemetry.
const BATCH_MAX: usize = 512;
/// Maximum time to collect trace spans for a batch.
const GATHERED_FOR: Duration = Duration::from_secs(1);
/// Maximum time for a request to the trace collector, including retries.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time that a stopping peer waits until the queued trace spans are sent.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

enum Message {
    /// The trace spans of one request.
    Spans(Vec<Span>),
    /// Requests a notification once all earlier spans are sent.
    Flush(oneshot::Sender<()>),
}

/// A handle to the thread that sends trace spans. The thread ends when the last handle is dropped and everything is
/// sent.
#[derive(Debug)]
pub(super) struct TraceExporter {
    queue: mpsc::Sender<Message>,
    counts: Arc<SpanCounts>,
}

impl TraceExporter {
    pub(super) fn start(to: &NodeAddress, own: &Member) -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let client = {
            // The connection of the client belongs to this runtime.
            let _entered = runtime.enter();
            build_client(to, own)?
        };
        let (queue, spans) = mpsc::channel(TRACES_WAITING_MAX);
        let counts = Arc::<SpanCounts>::default();

        let thread_counts = Arc::clone(&counts);
        let collector = to.clone();
        let thread = thread::Builder::new().name("traces".to_owned());
        thread.spawn(move || runtime.block_on(export_spans(spans, &client, &thread_counts, &collector)))?;
        Ok(Self { queue, counts })
    }

    pub(super) fn queue_spans(&self, spans: Vec<Span>) {
        let count = spans.len() as u64;
        if self.queue.try_send(Message::Spans(spans)).is_err() {
            self.counts.dropped_full.fetch_add(count, Relaxed);
        }
    }

    pub(super) async fn flush(&self) {
        let (done, is_done) = oneshot::channel();
        let flushed = async {
            if self.queue.send(Message::Flush(done)).await.is_ok() {
                // A thread that has ended has nothing left to send.
                let _ = is_done.await;
            }
        };
        let _ = timeout(FLUSH_TIMEOUT, flushed).await;
    }

    pub(super) fn counts(&self) -> &SpanCounts {
        &self.counts
    }
}

fn build_client(to: &NodeAddress, own: &Member) -> io::Result<SpanExporter> {
    let scheme = if to.tls { "https" } else { "http" };
    let mut builder = SpanExporter::builder()
        .with_tonic()
        .with_endpoint(format!("{scheme}://{}:{}", to.host, to.port))
        .with_timeout(EXPORT_TIMEOUT);
    if to.tls {
        builder = builder.with_tls_config(ClientTlsConfig::new().with_enabled_roots());
    }

    let mut client = builder.build().map_err(io::Error::other)?;
    client.set_resource(
        &Resource::builder_empty()
            .with_service_name("evenkeel")
            .with_attributes([
                KeyValue::new("service.version", env!("CARGO_PKG_VERSION")),
                KeyValue::new("service.instance.id", own.id.to_string()),
                KeyValue::new("evenkeel.region", own.region.to_string()),
            ])
            .build(),
    );
    Ok(client)
}

/// Sends the queued spans to the collector in batches, until the queue is closed.
async fn export_spans(
    mut queue: mpsc::Receiver<Message>,
    client: &SpanExporter,
    counts: &SpanCounts,
    to: &NodeAddress,
) {
    let log_throttle = LogThrottle::default();
    while let Some(first) = queue.recv().await {
        let Batch { spans, flush_request } = collect_batch(first, &mut queue).await;

        let count = spans.len() as u64;
        if count > 0 {
            match client.export(spans).await {
                Ok(()) => {
                    counts.sent.fetch_add(count, Relaxed);
                }
                Err(error) => {
                    counts.dropped_refused.fetch_add(count, Relaxed);
                    if log_throttle.count_and_take_if_due(sys::now()).is_some() {
                        let lost = counts.dropped_refused.load(Relaxed);
                        tracing::warn!(%to, %error, lost, "cannot send traces to the collector; spans are lost, \
                            requests are not affected");
                    }
                }
            }
        }

        if let Some(done) = flush_request {
            // The receiver may have given up.
            let _ = done.send(());
        }
    }
}

/// The spans for one request to the collector.
#[derive(Default)]
struct Batch {
    spans: Vec<SpanData>,
    /// The channel to notify after the export, if a flush has ended the batch.
    flush_request: Option<oneshot::Sender<()>>,
}

/// Collects messages until the batch is full, a flush is requested, [`GATHERED_FOR`] has passed or the queue is closed.
async fn collect_batch(first: Message, queue: &mut mpsc::Receiver<Message>) -> Batch {
    let deadline = sys::now() + GATHERED_FOR;
    let mut batch = Batch::default();

    let mut next = Some(first);
    while let Some(message) = next {
        match message {
            Message::Spans(spans) => batch.spans.extend(spans.into_iter().map(SpanData::from)),
            Message::Flush(done) => batch.flush_request = Some(done),
        }
        if batch.spans.len() >= BATCH_MAX || batch.flush_request.is_some() {
            break;
        }
        next = timeout_at(deadline.into(), queue.recv()).await.ok().flatten();
    }
    batch
}

impl From<Span> for SpanData {
    fn from(span: Span) -> Self {
        let span_context = SpanContext::new(
            span.trace.get().into(),
            span.id.get().into(),
            TraceFlags::SAMPLED,
            false,
            TraceState::default(),
        );
        let attributes = span.attributes.into_iter().map(|(name, value)| match value {
            AttributeValue::Text(text) => KeyValue::new(name, text),
            AttributeValue::Number(number) => KeyValue::new(name, number),
        });

        Self {
            span_context,
            parent_span_id: span.parent.map_or(0, std::num::NonZeroU64::get).into(),
            parent_span_is_remote: span.kind == Kind::Served && span.parent.is_some(),
            span_kind: match span.kind {
                Kind::Served => SpanKind::Server,
                Kind::Asked => SpanKind::Client,
            },
            name: span.name.into(),
            start_time: span.began,
            end_time: span.ended,
            attributes: attributes.collect(),
            dropped_attributes_count: 0,
            events: SpanEvents::default(),
            links: SpanLinks::default(),
            status: span.error.map_or(Status::Unset, Status::error),
            instrumentation_scope: InstrumentationScope::builder("evenkeel").build(),
        }
    }
}
