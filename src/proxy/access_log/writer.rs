//! The thread that writes access log lines, and the bounded queue in front of it. Workers queue a line or drop it, and
//! never wait.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::time::{Duration, Instant};
use std::{io, thread};

use evenkeel_core::model::bounds::{LOG_BYTES_WAITING_MAX, LOG_LINES_WAITING_MAX};
use evenkeel_core::sys::{self, SettingPath};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::destination::LogDestination;
use super::output::LogSink;
use crate::log_limit::LogThrottle;

/// Size of a batch of log lines from which on the batch is written.
const BATCH_BYTES_MAX: usize = 64 * 1024;
/// Pause of the log thread after it has written all lines. Workers need no system call to wake it for the lines that
/// they queue meanwhile, and one write takes them all.
const PAUSE: Duration = Duration::from_millis(20);
/// Maximum time that a stopping peer waits until the queued log lines are written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// The reason why an access log could not be opened.
#[derive(Debug, thiserror::Error)]
#[error("the access log cannot be written to {to}: {error}{}", open_hint(.error))]
pub struct LogOpenError {
    to: LogDestination,
    error: io::Error,
}

fn open_hint(error: &io::Error) -> &'static str {
    match error.kind() {
        _ if SettingPath::is_escape(error) => "; correct the link, or name another file",
        io::ErrorKind::InvalidInput => "; name another file",
        io::ErrorKind::NotFound => "; create its folder first",
        io::ErrorKind::PermissionDenied => "; give the user that runs evenkeel write access",
        _ => "",
    }
}

/// Counters of the access log lines for one destination.
#[derive(Debug, Default)]
pub struct LogLineCounts {
    /// Log lines that were written.
    pub written: AtomicU64,
    /// Log lines dropped because the queue was full.
    pub dropped_full: AtomicU64,
    /// Log lines lost because they could not be written.
    pub dropped_unwritable: AtomicU64,
}

enum Message {
    Line(Vec<u8>),
    /// Wakes the log thread, so that it checks for other work.
    Wake,
    /// Requests a notification once all earlier log lines are written.
    Flush(oneshot::Sender<()>),
}

/// A handle to the thread that writes log lines. The thread ends when the last handle is dropped and everything is
/// written.
#[derive(Debug)]
pub(crate) struct LogWriter {
    pub(super) to: LogDestination,
    queue: mpsc::Sender<Message>,
    state: Arc<State>,
}

#[derive(Debug, Default)]
struct State {
    counts: Arc<LogLineCounts>,
    bytes_waiting: AtomicUsize,
    reopens: AtomicBool,
}

impl LogWriter {
    /// Opens a destination of log lines, and starts the thread that writes to it.
    pub(super) fn open(to: &LogDestination) -> Result<Arc<Self>, LogOpenError> {
        let fail = |error| LogOpenError { to: to.clone(), error };
        let sink = LogSink::open(to).map_err(fail)?;
        let (queue, lines) = mpsc::channel(LOG_LINES_WAITING_MAX);
        let state = Arc::<State>::default();

        let thread_state = Arc::clone(&state);
        let destination = to.clone();
        thread::Builder::new()
            .name("access-log".to_owned())
            .spawn(move || write_queued_lines(lines, sink, &thread_state, &destination))
            .map_err(fail)?;

        Ok(Arc::new(Self {
            to: to.clone(),
            queue,
            state,
        }))
    }

    /// Tests whether a destination could be opened. Creates no file.
    pub(crate) fn probe(to: &LogDestination) -> Result<(), LogOpenError> {
        let LogDestination::File(path) = to else {
            return Ok(());
        };
        path.probe_append()
            .map_err(|error| LogOpenError { to: to.clone(), error })
    }

    /// Queues a log line without its line break. Drops it if the queue is full.
    pub(crate) fn queue_line(&self, line: Vec<u8>) {
        let State {
            counts, bytes_waiting, ..
        } = &*self.state;
        let length = line.len();
        let is_full = bytes_waiting.fetch_add(length, Relaxed) + length > LOG_BYTES_WAITING_MAX;
        if is_full || self.queue.try_send(Message::Line(line)).is_err() {
            bytes_waiting.fetch_sub(length, Relaxed);
            counts.dropped_full.fetch_add(1, Relaxed);
        }
    }

    /// Lets the log thread reopen its file, for example after log rotation.
    pub(crate) fn request_reopen(&self) {
        self.state.reopens.store(true, Relaxed);
        // If the queue is full, the thread is running and checks the flag anyway.
        let _ = self.queue.try_send(Message::Wake);
    }

    /// Waits until all queued log lines are written, up to a timeout, so that a blocked destination does not delay the
    /// end of the peer.
    pub(crate) async fn flush(&self) {
        let (done, is_done) = oneshot::channel();
        let flushed = async {
            if self.queue.send(Message::Flush(done)).await.is_ok() {
                // A thread that has ended has nothing left to write.
                let _ = is_done.await;
            }
        };
        let _ = timeout(FLUSH_TIMEOUT, flushed).await;
    }

    pub(super) fn counts(&self) -> &Arc<LogLineCounts> {
        &self.state.counts
    }
}

/// Runs the log thread: writes the queued lines in batches until the queue is closed.
fn write_queued_lines(mut queue: mpsc::Receiver<Message>, mut sink: LogSink, state: &State, to: &LogDestination) {
    let mut batch = Vec::with_capacity(BATCH_BYTES_MAX);
    let mut flush_requests = Vec::new();
    let mut losses = LossReporter::default();

    while let Some(first) = queue.blocking_recv() {
        let line_count = fill_batch(first, &mut queue, &mut batch, &mut flush_requests, state);

        reopen_if_requested(&mut sink, state, to);

        let lost = match sink.write(&batch) {
            Ok(()) => 0,
            Err((lost, error)) => {
                losses.report_write_failure(lost, &error, to);
                lost
            }
        };
        state.counts.written.fetch_add(line_count.saturating_sub(lost), Relaxed);
        state.counts.dropped_unwritable.fetch_add(lost, Relaxed);
        losses.report_dropped_lines(state.counts.dropped_full.load(Relaxed), to, sys::now());

        // `fill_batch` leaves room in the batch only if it has emptied the queue.
        let is_queue_empty = batch.len() < BATCH_BYTES_MAX;
        batch.clear();
        for done in flush_requests.drain(..) {
            // The receiver may have given up.
            let _ = done.send(());
        }
        if is_queue_empty {
            #[expect(
                clippy::disallowed_methods,
                reason = "waiting for the next line would cost a wake-up for each"
            )]
            thread::sleep(PAUSE);
        }
    }
}

fn reopen_if_requested(sink: &mut LogSink, state: &State, to: &LogDestination) {
    let must_reopen = state.reopens.swap(false, Relaxed);
    if must_reopen {
        match sink.reopen() {
            Ok(()) => tracing::info!(%to, "reopened the access log"),
            Err(error) => {
                tracing::error!(%to, %error, "cannot reopen the access log; still writing to the old file");
            }
        }
    }
}

/// Moves `first` and the messages after it into `batch` and `flush_requests`, until the batch is full or the queue is
/// empty. Returns the number of lines added.
fn fill_batch(
    first: Message,
    queue: &mut mpsc::Receiver<Message>,
    batch: &mut Vec<u8>,
    flush_requests: &mut Vec<oneshot::Sender<()>>,
    state: &State,
) -> u64 {
    let mut next = Some(first);
    let mut line_count = 0;
    while let Some(message) = next {
        match message {
            Message::Line(line) => {
                state.bytes_waiting.fetch_sub(line.len(), Relaxed);
                batch.extend_from_slice(&line);
                batch.push(b'\n');
                line_count += 1;
            }
            Message::Wake => {}
            Message::Flush(done) => flush_requests.push(done),
        }
        if batch.len() >= BATCH_BYTES_MAX {
            break;
        }
        next = queue.try_recv().ok();
    }
    line_count
}

/// Reports the number of lost access log lines, immediately and then at intervals.
#[derive(Default)]
struct LossReporter {
    unwritable: LogThrottle,
    lost: u64,
    full: LogThrottle,
    drops_reported: u64,
}

impl LossReporter {
    fn report_write_failure(&mut self, lost: u64, error: &io::Error, to: &LogDestination) {
        self.lost += lost;
        if self.unwritable.count_and_take_if_due(sys::now()).is_some() {
            tracing::error!(%to, %error, lines = std::mem::take(&mut self.lost), "cannot write to the access log; \
                lines are lost");
        }
    }

    fn report_dropped_lines(&mut self, dropped_total: u64, to: &LogDestination, now: Instant) {
        if dropped_total > self.drops_reported && self.full.count_and_take_if_due(now).is_some() {
            let lines = dropped_total - self.drops_reported;
            self.drops_reported = dropped_total;
            tracing::warn!(%to, lines, "dropped access log lines: they arrive faster than they can be written");
        }
    }
}
