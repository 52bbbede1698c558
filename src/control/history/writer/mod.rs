//! Writes the history to disk. Producers of records never wait: records that cannot be written stay in memory up to a
//! limit, and writing is retried with growing pauses.
//!
//! A killed process loses at most the events of its last two seconds, and a power failure those since the last sync.
//! The measurements of an interval that has not ended are lost at every stop.

use std::collections::VecDeque;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use evenkeel_core::model::bounds::HISTORY_HELD_BYTES_MAX;
use evenkeel_core::model::{Event, EventKind, NodeSample, PeerId, SpeedTestResult};
use evenkeel_core::telemetry::events::EventLog;

use super::db::DbError;
use super::metrics::{HistoryCounters, State};
use super::query::HistoryFilter;
use super::series::{RecordSeries, SampleInterval};
use super::store::{HistoryRecord, HistoryStore, key, read_key};
use super::{encoding, reader};

/// The first pause after a failed write, and the longest one.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// The interval at which expired records are removed and writes are synced to disk.
const TIDY_EVERY: Duration = Duration::from_secs(10);
/// Maximum number of coarser intervals that are computed in one turn. After a start there may be several to catch up
/// on.
const MADE_AT_ONCE: usize = 12;
/// The time after the end of an interval by which its samples have arrived, if they arrive at all.
const LATE: Duration = Duration::from_secs(15);
/// Indexes into `HistoryWriter::made_until`.
const FIVE_MINUTES_SLOT: usize = 0;
const HOUR_SLOT: usize = 1;

/// Writes the records of the history, and computes coarser samples.
#[derive(Debug)]
pub(super) struct HistoryWriter {
    own: PeerId,
    store: Arc<HistoryStore>,
    events: EventLog,
    counts: Arc<HistoryCounters>,
    /// The time after the begin of an interval by which its samples have arrived, if they arrive at all.
    late_ms: u64,
    /// Records that are not yet written to disk, the oldest first.
    pending: VecDeque<HistoryRecord>,
    held_bytes: usize,
    failing: Option<WriteFailure>,
    /// The end of the last computed interval of five minutes and of an hour; `None`: not read from disk yet.
    made_until: [Option<u64>; 2],
    tidy_at: Option<Instant>,
    event_count: u64,
    /// The time of the oldest event since the last call of [`Self::take_oldest_new_event_ms`].
    oldest_new_event_ms: Option<u64>,
}

/// The state while writes fail.
#[derive(Debug)]
struct WriteFailure {
    again_at: Instant,
    pause: Duration,
    dropped: u64,
    /// True if the failure lasted long enough for an event about it.
    is_reported: bool,
}

impl HistoryWriter {
    /// Creates the writer. `interval` is the length of the interval of one sample.
    pub(super) fn new(
        own: PeerId,
        store: Arc<HistoryStore>,
        events: EventLog,
        counts: Arc<HistoryCounters>,
        interval: Duration,
    ) -> Self {
        let pending = VecDeque::new();
        let late_ms = u64::try_from((interval + LATE).as_millis()).unwrap_or(u64::MAX);
        Self {
            own,
            store,
            events,
            counts,
            late_ms,
            pending,
            held_bytes: 0,
            failing: None,
            made_until: [None; 2],
            tidy_at: None,
            event_count: 0,
            oldest_new_event_ms: None,
        }
    }

    /// Stores samples of one interval, sorted by node.
    pub(super) fn store_samples(&mut self, interval: SampleInterval, samples: &[NodeSample]) {
        for record in HistoryRecord::of_samples(interval, samples) {
            self.enqueue(record);
        }
    }

    /// Stores the result of a speed test.
    pub(super) fn store_speed_test(&mut self, test: &SpeedTestResult) {
        match encoding::encode_json(test) {
            Some(value) => self.store_record(RecordSeries::SpeedTests, test.at_ms, &test.id, value),
            None => self.count_dropped(1),
        }
    }

    /// Stores a record that is not a sample, under its own id.
    fn store_record(&mut self, series: RecordSeries, at_ms: u64, id: &str, value: Vec<u8>) {
        self.enqueue(HistoryRecord::with_id(series, at_ms, id, value));
    }

    /// Writes the waiting records, removes expired ones and computes coarser samples.
    pub(super) fn tick(&mut self, now: Instant, now_ms: u64) {
        if self.failing.as_ref().is_some_and(|failing| now < failing.again_at) {
            return;
        }

        let done = self.do_due_work(now, now_ms);
        for lost in self.store.take_losses() {
            self.counts.damaged.fetch_add(1, Relaxed);
            self.push_event(now_ms, EventKind::HistoryDamaged { lost });
        }
        match done {
            Ok(()) => self.on_write_success(now_ms),
            Err(error) => self.on_write_failure(&error, now, now_ms),
        }
    }

    /// Returns the time until which there is no work unless a record arrives; `None`: it has to try a write first.
    pub(super) fn idle_until(&self) -> Option<Instant> {
        if self.failing.is_some() {
            return None;
        }
        self.tidy_at
    }

    fn do_due_work(&mut self, now: Instant, now_ms: u64) -> Result<(), DbError> {
        self.tidy_if_due(now, now_ms)?;
        self.enqueue_events(now_ms);
        self.write_pending()?;

        for interval in [SampleInterval::FiveMinutes, SampleInterval::Hour] {
            for _ in 0..MADE_AT_ONCE {
                if !self.compute_next_coarser_samples(interval, now_ms)? {
                    break;
                }
            }
            self.write_pending()?;
        }
        Ok(())
    }

    /// Writes the remaining records and closes the files. This is the last call.
    pub(super) fn close(&mut self, now_ms: u64) {
        self.enqueue_events(now_ms);
        if let Err(error) = self.write_pending() {
            tracing::warn!(%error, "Cannot write the latest part of the history");
        }
        self.store.close();
    }

    fn enqueue_events(&mut self, now_ms: u64) {
        let (events, lost) = self.events.take_unwritten();
        self.count_dropped(lost);
        for event in events {
            let Some(value) = encoding::encode_json(&event) else {
                self.count_dropped(1);
                continue;
            };
            // With the time of a clock that is far ahead, no query would find the event.
            let at_ms = event.at_ms.min(now_ms + 3_600_000);
            self.store_record(RecordSeries::Events, at_ms, &event.id, value);

            // The others record the shutdown themselves, and would only find that they cannot copy it any more.
            let is_own_stop = matches!(&event.happened, EventKind::PeerStopped(peer) if peer.member == self.own);
            if !is_own_stop {
                self.oldest_new_event_ms = Some(self.oldest_new_event_ms.map_or(at_ms, |oldest| oldest.min(at_ms)));
            }
        }
    }

    /// Returns the time of the oldest event that has arrived since the last call.
    pub(super) fn take_oldest_new_event_ms(&mut self) -> Option<u64> {
        self.oldest_new_event_ms.take()
    }

    fn enqueue(&mut self, record: HistoryRecord) {
        self.held_bytes += record.value.len();
        self.pending.push_back(record);
        while self.held_bytes > HISTORY_HELD_BYTES_MAX
            && let Some(oldest) = self.pending.pop_front()
        {
            self.held_bytes -= oldest.value.len();
            self.count_dropped(1);
        }
    }

    fn count_dropped(&mut self, records: u64) {
        self.counts.dropped.fetch_add(records, Relaxed);
        if let Some(failing) = &mut self.failing {
            failing.dropped += records;
        }
    }

    fn write_pending(&mut self) -> Result<(), DbError> {
        if self.pending.is_empty() {
            return Ok(());
        }
        let records: Vec<&HistoryRecord> = self.pending.iter().collect();
        self.store.put(&records)?;
        self.counts.written.fetch_add(records.len() as u64, Relaxed);
        self.pending.clear();
        self.held_bytes = 0;
        Ok(())
    }

    /// Syncs and removes expired records at regular intervals. After a failure it does so at once, to test the disk.
    fn tidy_if_due(&mut self, now: Instant, now_ms: u64) -> Result<(), DbError> {
        if self.failing.is_some() || self.tidy_at.is_none_or(|at| at <= now) {
            self.tidy_at = Some(now + TIDY_EVERY);
            self.store.sync()?;
            let size = self.store.tidy(now_ms)?;
            self.counts.bytes.store(size.bytes, Relaxed);
        }
        Ok(())
    }

    /// Computes and stores the samples of the next completed interval of this length. Returns false if there is none.
    fn compute_next_coarser_samples(&mut self, interval: SampleInterval, now_ms: u64) -> Result<bool, DbError> {
        let Some((interval_ms, finer)) = interval.interval_ms().zip(interval.finer_interval()) else {
            return Ok(false);
        };

        let slot = if interval == SampleInterval::Hour {
            HOUR_SLOT
        } else {
            FIVE_MINUTES_SLOT
        };
        let pending_until = self.samples_complete_until(finer, now_ms) / interval_ms * interval_ms;
        let pending_from = match self.made_until[slot] {
            Some(until) if until <= pending_until => until,
            // After a start, or after the clock was set back, the disk tells where to continue.
            _ => self.stored_samples_end(interval, interval_ms, pending_until)?,
        };
        if pending_from >= pending_until {
            self.made_until[slot] = Some(pending_from);
            return Ok(false);
        }

        // There may be a long gap without samples, because the peer was down.
        let Some(first_sample_ms) = self.first_sample_ms(finer, pending_from, pending_until)? else {
            self.made_until[slot] = Some(pending_until);
            return Ok(false);
        };

        let begin = first_sample_ms / interval_ms * interval_ms;
        let end = begin + interval_ms;
        self.compute_and_store_samples(interval, begin..end)?;
        self.made_until[slot] = Some(end);
        Ok(true)
    }

    /// Returns the time before which no more samples of `source` will be added. `source` is either the computed samples
    /// of five minutes, or the measured samples, which may arrive late.
    fn samples_complete_until(&self, source: SampleInterval, now_ms: u64) -> u64 {
        let is_computed = source.interval_ms().is_some();
        if is_computed {
            self.made_until[FIVE_MINUTES_SLOT].unwrap_or_default()
        } else {
            now_ms.saturating_sub(self.late_ms)
        }
    }

    /// Returns the end of the last interval on disk that begins before `before_ms`, or 0 if there is none.
    fn stored_samples_end(&self, interval: SampleInterval, interval_ms: u64, before_ms: u64) -> Result<u64, DbError> {
        let last_key = self.store.last_key(RecordSeries::Samples(interval), before_ms)?;
        let last_stored = last_key.as_deref().and_then(read_key);
        Ok(last_stored.map_or(0, |(begin_ms, _)| begin_ms + interval_ms))
    }

    /// Merges the finer samples of all nodes in a time range into samples of `interval`, and stores the result.
    fn compute_and_store_samples(&mut self, interval: SampleInterval, range: Range<u64>) -> Result<(), DbError> {
        let mut samples = Vec::new();
        reader::compute_samples(&self.store, &HistoryFilter::default(), interval, range, &mut |sample| {
            samples.push(sample);
            ControlFlow::Continue(())
        })?;
        self.store_samples(interval, &samples);
        Ok(())
    }

    fn first_sample_ms(&self, interval: SampleInterval, from: u64, until: u64) -> Result<Option<u64>, DbError> {
        let mut first = None;
        self.store.scan(
            RecordSeries::Samples(interval),
            &key(from, &[]),
            &key(until, &[]),
            &mut |key, _| {
                first = read_key(key).map(|(at_ms, _)| at_ms);
                ControlFlow::Break(())
            },
        )?;
        Ok(first)
    }

    fn on_write_success(&mut self, now_ms: u64) {
        self.counts.set_state(State::Fine);
        if let Some(failure) = self.failing.take()
            && failure.is_reported
        {
            self.push_event(
                now_ms,
                EventKind::HistoryBack {
                    dropped: failure.dropped,
                },
            );
        }
    }

    fn on_write_failure(&mut self, error: &DbError, now: Instant, now_ms: u64) {
        let Some(failing) = &mut self.failing else {
            // The first failure is not reported: after a restart, the previous process may still hold the folder.
            self.failing = Some(WriteFailure {
                again_at: now + PAUSE_MIN,
                pause: PAUSE_MIN,
                dropped: 0,
                is_reported: false,
            });
            return;
        };

        failing.pause = (failing.pause * 2).min(PAUSE_MAX);
        failing.again_at = now + failing.pause;
        if !failing.is_reported {
            failing.is_reported = true;
            self.counts.set_state(State::Failing);
            self.push_event(now_ms, EventKind::HistoryFailing { why: error.to_string() });
        }
    }

    fn push_event(&mut self, at_ms: u64, happened: EventKind) {
        self.event_count += 1;
        let id = format!("{}-history-{at_ms}-{}", self.own, self.event_count);
        self.events.push(Event {
            id,
            at_ms,
            peer: self.own.clone(),
            happened,
        });
    }
}

#[cfg(test)]
mod tests;
