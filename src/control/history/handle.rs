//! Access to a peer's history for its other parts. Records are handed over without waiting for the disk, and queries
//! are answered.

use std::collections::HashSet;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use evenkeel_core::model::bounds::{HISTORY_QUESTIONS_MAX, SAMPLES_WAITING_MAX};
use evenkeel_core::model::{Event, NodeSample, PeerId, SpeedTestResult};
use evenkeel_core::sys::{self, spawn_blocking};
use evenkeel_core::telemetry::events::EventLog;
use evenkeel_core::view::ViewCell;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::time::{sleep_until, timeout};

use super::archive::{Archive, StoreName};
use super::db::DbError;
use super::encoding;
use super::metrics::HistoryCounters;
use super::query::{HistoryKind, HistoryPage, HistoryQuery, HistoryResponse, Resolution, StoreScope, TimelineItem};
use super::reader::{self, PageBuilder};
use super::sampler::Sampler;
use super::series::{RecordSeries, SampleInterval};
use super::settings::HistorySettings;
use super::store::HistoryStore;
use super::writer::HistoryWriter;

/// Interval of the samples of a peer that has just been retired. Its heir gets only those that have ended.
const RETIRED_INTERVAL_MS: u64 = 1_000;
/// Time for which a retired peer uses that interval. If it runs on, so many samples would fill the disks.
const STOP_EXPECTED_FOR: Duration = Duration::from_secs(900);

/// The time for which events are collected before they are written together.
const WRITE_EVERY: Duration = Duration::from_millis(500);
/// The time that a shutdown waits for the last records to be written.
const END_LIMIT: Duration = Duration::from_secs(2);

/// A message to the thread that writes the history. Events take another way.
#[derive(Debug)]
enum WriterMessage {
    Samples(Vec<NodeSample>),
    SpeedTest(Box<SpeedTestResult>),
    /// Wakes the thread, so that it looks for events and checks whether to end.
    Word,
}

impl WriterMessage {
    /// Returns the number of records that the message becomes on disk.
    fn record_count(&self) -> usize {
        match self {
            Self::Samples(samples) => encoding::record_count(samples),
            Self::SpeedTest(_) => 1,
            Self::Word => 0,
        }
    }
}

/// The history of a peer. All clones share the same one.
#[derive(Clone, Debug)]
pub struct History {
    pub(super) name: StoreName,
    pub(super) events: EventLog,
    /// The part on disk; `None`: the history consists of the events in memory.
    pub(super) disk: Option<Arc<DiskHistory>>,
}

#[derive(Debug)]
pub(super) struct DiskHistory {
    interval: Duration,
    pub(super) store: Arc<HistoryStore>,
    pub(super) archive: Archive,
    pub(super) counts: Arc<HistoryCounters>,
    questions: Arc<Semaphore>,
    records: SyncSender<WriterMessage>,
    inbox: Mutex<Receiver<WriterMessage>>,
    /// True if the thread may sleep for longer than [`WRITE_EVERY`].
    is_idle: AtomicBool,
    is_ending: AtomicBool,
    has_ended: watch::Sender<bool>,
    /// Number of threads that may still write to the folder.
    writers: watch::Sender<usize>,
}

impl History {
    /// Creates the history of a peer from its `events`. With `settings`, it is also stored in a folder. This does not
    /// open any file.
    pub fn new(own: PeerId, events: EventLog, settings: Option<(HistorySettings, PathBuf)>) -> Self {
        let disk = settings.map(|(HistorySettings { interval, keep }, folder)| {
            let (records, inbox) = sync_channel(SAMPLES_WAITING_MAX);
            events.start_history_queue();
            Arc::new(DiskHistory {
                interval,
                store: Arc::new(HistoryStore::new(&folder, keep)),
                archive: Archive::new(&folder, keep),
                counts: Arc::default(),
                questions: Arc::new(Semaphore::new(HISTORY_QUESTIONS_MAX)),
                records,
                inbox: Mutex::new(inbox),
                is_idle: AtomicBool::new(false),
                is_ending: AtomicBool::new(false),
                has_ended: watch::Sender::new(false),
                writers: watch::Sender::new(0),
            })
        });
        let name = StoreName { peer: own, since_ms: 0 };
        Self { name, events, disk }
    }

    /// Sets the time at which the history in this folder began, which tells it from others of the same peer.
    #[must_use]
    pub fn with_begin(mut self, since_ms: u64) -> Self {
        self.name.since_ms = since_ms;
        self
    }

    /// Returns the metrics of the history; `None` if it is not stored on disk.
    pub fn counts(&self) -> Option<&HistoryCounters> {
        self.disk.as_ref().map(|disk| &*disk.counts)
    }

    /// Returns the length of the interval of one sample, in milliseconds; `None` if no samples are stored.
    pub fn interval_ms(&self) -> Option<u64> {
        self.disk
            .as_ref()
            .map(|disk| u64::try_from(disk.interval.as_millis()).unwrap_or(u64::MAX))
    }

    /// Returns the default resolution for the samples of a time range. It depends on the length of the range, and on
    /// which samples are still stored for its begin.
    pub fn resolution(&self, from_ms: u64, until_ms: u64) -> Resolution {
        let resolution = Resolution::from_range(until_ms.saturating_sub(from_ms));
        let Some(disk) = &self.disk else { return resolution };
        let age_ms = sys::wall_now_ms().saturating_sub(from_ms);
        let is_kept = |grain| disk.store.keep.retention_ms(RecordSeries::Samples(grain)) >= age_ms;
        match resolution {
            Resolution::Measured if is_kept(SampleInterval::Measured) => resolution,
            Resolution::Measured | Resolution::FiveMinutes if is_kept(SampleInterval::FiveMinutes) => {
                Resolution::FiveMinutes
            }
            Resolution::Measured | Resolution::FiveMinutes | Resolution::Hour => Resolution::Hour,
            Resolution::Whole => resolution,
        }
    }

    /// Writes records on a thread of its own, until [`History::end`] is called or this future is dropped. It returns
    /// earlier only if the thread fails.
    pub async fn write(&self) -> io::Result<()> {
        let Some(disk) = &self.disk else {
            return std::future::pending().await;
        };

        // The thread runs only while this future holds `alive`.
        let alive = Arc::new(WakeWriterOnDrop(Arc::clone(disk)));
        let mut new_events = self.events.subscribe();
        // Nothing is sent: the receiver wakes when the thread ends or panics, because that drops the sender.
        let (exit_sender, mut thread_exit) = oneshot::channel::<()>();

        let own = self.name.peer.clone();
        let events = self.events.clone();
        let thread_disk = Arc::clone(disk);
        let weak_alive = Arc::downgrade(&alive);
        let guard = WriterGuard::new(disk);
        sys::spawn_thread("history", move || {
            let _guards = (guard, exit_sender);
            let writer = HistoryWriter::new(
                own,
                Arc::clone(&thread_disk.store),
                events,
                Arc::clone(&thread_disk.counts),
                thread_disk.interval,
            );
            thread_disk.run_writer(writer, || weak_alive.strong_count() > 0);
        })?;

        loop {
            tokio::select! {
                biased;
                _ = &mut thread_exit => break,
                _ = new_events.next() => disk.wake_idle_writer(),
            }
        }
        drop(alive);
        if disk.is_ending.load(SeqCst) {
            // The thread ended on request, so this must not look like a failure.
            std::future::pending::<()>().await;
        }
        Ok(())
    }

    /// Writes the remaining records and closes the history.
    pub async fn end(&self) {
        let Some(disk) = &self.disk else { return };
        disk.request_end();
        let mut has_ended = disk.has_ended.subscribe();
        if timeout(END_LIMIT, has_ended.wait_for(|ended| *ended)).await.is_err() {
            tracing::warn!("The latest part of the history may be lost, because the disk is too slow");
        }
    }

    /// Closes the history like [`History::end`], and waits until nothing writes to its folder any more, however slow
    /// the disk is. Another process can use the folder then.
    pub async fn release_folder(&self) {
        let Some(disk) = &self.disk else { return };
        disk.request_end();
        let mut writers = disk.writers.subscribe();
        // This cannot fail, because `disk` has the sender.
        let _ = writers.wait_for(|count| *count == 0).await;
    }

    /// Samples the nodes of a view for as long as the peer runs.
    pub async fn sample(&self, view: ViewCell, is_retired: impl Fn() -> bool) {
        let Some(disk) = &self.disk else {
            return std::future::pending().await;
        };
        let usual_ms = u64::try_from(disk.interval.as_millis()).unwrap_or(u64::MAX).max(1);
        let mut sampler = Sampler::new(usual_ms);
        let mut retired_at = None;

        loop {
            retired_at = is_retired().then(|| retired_at.unwrap_or_else(sys::now));
            let expects_stop = retired_at.is_some_and(|at| sys::now() < at + STOP_EXPECTED_FOR);
            let interval_ms = if expects_stop { RETIRED_INTERVAL_MS } else { usual_ms };
            sampler.set_interval(interval_ms);

            // Intervals end by the wall clock, so that those of all peers match.
            let interval_left = Duration::from_millis(interval_ms - sys::wall_now_ms() % interval_ms);
            let now = sys::now();
            let tick = sys::next_tick(now, view.load().pass_interval());
            sleep_until(tick.min(now + interval_left).into()).await;

            let view = view.load();
            let is_small = view.is_small();
            let read_nodes = move || {
                let samples = sampler.collect_finished_samples(&view, sys::wall_now_ms());
                (sampler, samples)
            };
            let sampled = if is_small {
                Ok(read_nodes())
            } else {
                spawn_blocking(read_nodes).await
            };
            let Ok((returned_sampler, samples)) = sampled else {
                // The task panicked. Returning makes the supervisor start it again.
                return;
            };
            sampler = returned_sampler;

            if !samples.is_empty() {
                self.keep_samples(samples);
            }
        }
    }

    /// Stores samples of one interval, sorted by node. Does not wait for the disk.
    pub fn keep_samples(&self, samples: Vec<NodeSample>) {
        if let Some(disk) = &self.disk {
            disk.enqueue(WriterMessage::Samples(samples));
        }
    }

    /// Stores the result of a speed test. Does not wait for the disk.
    pub fn keep_speed_test(&self, test: SpeedTestResult) {
        if let Some(disk) = &self.disk {
            disk.enqueue(WriterMessage::SpeedTest(Box::new(test)));
        }
    }

    /// Answers a query with the records of this peer; `None` if it cannot.
    pub async fn answer(&self, query: HistoryQuery) -> Option<HistoryResponse> {
        self.answer_in(StoreScope::Own, query).await
    }

    /// Answers a query with a part of what this peer has; `None` if it cannot.
    pub async fn answer_in(&self, scope: StoreScope, mut query: HistoryQuery) -> Option<HistoryResponse> {
        let Some(disk) = &self.disk else {
            return self.answer_from_memory(&query);
        };
        if let StoreScope::ChangedSince(mark) = scope
            && let Some(from_ms) = disk.archive.oldest_change_since(mark)
        {
            query.from_ms = from_ms;
        }

        let turn = Arc::clone(&disk.questions).acquire_owned().await.ok()?;
        let read_disk = Arc::clone(disk);
        let store_query = query.clone();
        let read = spawn_blocking(move || {
            // The permit is held until the read ends, even if the caller stops waiting for it.
            let _turn = turn;
            read_disk.read_page(&scope, &store_query)
        });

        let stored = read.await.ok()?;
        // The writer reports the damage that a read has found.
        disk.wake_idle_writer();

        match stored {
            Ok(StoredPage::Events(page)) => Some(events_response(&self.merge_recent_events(&query, page))),
            Ok(StoredPage::Samples(page)) => Some(HistoryResponse::Samples(page)),
            Ok(StoredPage::Regions(page)) => Some(HistoryResponse::Regions(page)),
            Ok(StoredPage::SpeedTests(page)) => Some(HistoryResponse::SpeedTests(page)),
            Err(error) => {
                tracing::debug!(%error, "Cannot read the history");
                // The events in memory are the most recent ones.
                self.answer_from_memory(&query)
            }
        }
    }

    /// Answers a query without the disk; `None`: it asks for other records than events.
    fn answer_from_memory(&self, query: &HistoryQuery) -> Option<HistoryResponse> {
        if query.what != HistoryKind::Events {
            return None;
        }
        let page = self.merge_recent_events(query, HistoryPage::default());
        Some(events_response(&page))
    }

    /// Merges events from disk with those in memory, of which the latest may not be on disk yet.
    fn merge_recent_events(&self, query: &HistoryQuery, disk_page: HistoryPage<Event>) -> HistoryPage<Event> {
        let disk_page_end = disk_page.next.clone();
        let ids_on_disk: HashSet<String> = disk_page.items.iter().map(|event| event.id.clone()).collect();
        let is_missing_from_page = |event: &Event| {
            (query.from_ms..query.until_ms).contains(&event.at_ms)
                && query.matches_event(event)
                && !ids_on_disk.contains(&event.id)
                // Events after the end of the page may be on disk too, and belong to the next page.
                && disk_page_end.as_ref().is_none_or(|end| event.position() <= *end)
        };
        let from_memory = self.events.all().into_iter().filter(is_missing_from_page);
        let mut all: Vec<Event> = disk_page.items.into_iter().chain(from_memory).collect();
        all.sort_by_cached_key(TimelineItem::position);

        let mut builder = PageBuilder::new(query);
        for event in all {
            if builder.push(event).is_break() {
                break;
            }
        }
        let merged = builder.into_page();
        HistoryPage {
            next: merged.next.clone().or(disk_page_end),
            ..merged
        }
    }
}

enum StoredPage {
    Events(HistoryPage<Event>),
    Samples(HistoryPage<NodeSample>),
    Regions(HistoryPage<super::query::RegionSample>),
    SpeedTests(HistoryPage<SpeedTestResult>),
}

fn events_response(page: &HistoryPage<Event>) -> HistoryResponse {
    let items = page
        .items
        .iter()
        .filter_map(|event| serde_json::to_value(event).ok())
        .collect();
    HistoryResponse::Events(HistoryPage {
        items,
        next: page.next.clone(),
    })
}

impl DiskHistory {
    /// Reads a page of a query. Blocks.
    fn read_page(&self, scope: &StoreScope, query: &HistoryQuery) -> Result<StoredPage, DbError> {
        let store = match scope {
            StoreScope::Inherited(name) => self.archive.inherited.find(name)?,
            StoreScope::Own | StoreScope::WithCopies | StoreScope::ChangedSince(_) => Arc::clone(&self.store),
        };
        match query.what {
            HistoryKind::Events if *scope == StoreScope::Own => {
                reader::read_events(&store, query).map(StoredPage::Events)
            }
            HistoryKind::Events => reader::read_events_with_copies(&store, query).map(StoredPage::Events),
            HistoryKind::Samples(resolution) => {
                reader::read_samples(&store, query, resolution, sys::wall_now_ms()).map(StoredPage::Samples)
            }
            HistoryKind::Regions(resolution) => {
                reader::read_region_samples(&store, query, resolution).map(StoredPage::Regions)
            }
            HistoryKind::SpeedTests => reader::read_speed_tests(&store, query).map(StoredPage::SpeedTests),
        }
    }

    /// Runs work that writes to the folder on a blocking thread, unless the history is being closed.
    pub(super) async fn write_aside<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> Result<T, DbError> + Send + 'static,
    ) -> Result<T, DbError> {
        // The guard comes first, so that whoever ends the history either waits for it or is seen here.
        let guard = WriterGuard::new(self);
        if self.is_ending.load(SeqCst) {
            return Err(DbError::Refused("the peer is shutting down".to_owned()));
        }

        let done = spawn_blocking(move || {
            let outcome = work(&guard.0);
            if guard.0.is_ending.load(SeqCst) {
                // The writer may have closed the files before this work opened some again.
                guard.0.store.close();
                guard.0.archive.inherited.close();
            }
            outcome
        });
        done.await
            .unwrap_or_else(|error| Err(DbError::Refused(error.to_string())))
    }

    fn enqueue(&self, message: WriterMessage) {
        if let Err(TrySendError::Full(lost) | TrySendError::Disconnected(lost)) = self.records.try_send(message) {
            self.counts.dropped.fetch_add(lost.record_count() as u64, SeqCst);
        }
    }

    /// Ends a long sleep of the thread. That takes one place in the queue, however often it is called.
    fn wake_idle_writer(&self) {
        if self.is_idle.swap(false, SeqCst) {
            let _ = self.records.try_send(WriterMessage::Word);
        }
    }

    /// Lets the thread write the remaining records and end.
    fn request_end(&self) {
        self.is_ending.store(true, SeqCst);
        // A full queue wakes the thread anyway.
        let _ = self.records.try_send(WriterMessage::Word);
    }

    fn run_writer(&self, mut writer: HistoryWriter, is_wanted: impl Fn() -> bool) {
        // Waits until an earlier thread has ended.
        let inbox = sys::lock(&self.inbox);
        self.has_ended.send_replace(false);

        let mut pause = WRITE_EVERY;
        while is_wanted() && !self.is_ending.load(SeqCst) {
            let message = inbox.recv_timeout(pause).ok();
            if let Some(message) = &message {
                store_message(&mut writer, message);
            }
            // This comes before the writer takes the events, so that any later event wakes it.
            self.is_idle.store(message.is_none(), SeqCst);

            let written_before = self.counts.written.load(SeqCst);
            let now = sys::now();
            self.counts.set_write_began(Some(now));
            writer.tick(now, sys::wall_now_ms());
            self.counts.set_write_began(None);
            if let Some(at_ms) = writer.take_oldest_new_event_ms() {
                self.archive.record_change(at_ms);
            }
            self.archive.inherited.tidy_if_due(&self.counts, now);

            let had_work = message.is_some() || self.counts.written.load(SeqCst) != written_before;
            pause = match writer.idle_until() {
                Some(until) if !had_work => until.saturating_duration_since(now),
                Some(_) | None => WRITE_EVERY,
            };
        }

        for record in inbox.try_iter() {
            store_message(&mut writer, &record);
        }
        writer.close(sys::wall_now_ms());
        self.archive.inherited.close();
        self.has_ended.send_replace(true);
    }
}

/// Lets a sleeping thread notice that it is no longer wanted.
struct WakeWriterOnDrop(Arc<DiskHistory>);

impl Drop for WakeWriterOnDrop {
    fn drop(&mut self) {
        self.0.wake_idle_writer();
    }
}

/// Counts a thread as a writer until this guard is dropped.
struct WriterGuard(Arc<DiskHistory>);

impl WriterGuard {
    fn new(disk: &Arc<DiskHistory>) -> Self {
        disk.writers.send_modify(|count| *count += 1);
        Self(Arc::clone(disk))
    }
}

impl Drop for WriterGuard {
    fn drop(&mut self) {
        self.0.writers.send_modify(|count| *count -= 1);
    }
}

fn store_message(writer: &mut HistoryWriter, record: &WriterMessage) {
    match record {
        WriterMessage::Samples(samples) => writer.store_samples(SampleInterval::Measured, samples),
        WriterMessage::SpeedTest(test) => writer.store_speed_test(test),
        WriterMessage::Word => {}
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use tokio::time::sleep;

    use super::super::encoding::tests::sample;
    use super::*;

    #[test]
    fn every_record_of_a_dropped_batch_is_counted() {
        let settings = Some((HistorySettings::default(), PathBuf::from("unused")));
        let history = History::new("ams-1".parse().unwrap(), EventLog::default(), settings);
        let samples: Vec<NodeSample> = (0..130).map(|node| sample(node, 0)).collect();
        let dropped = || history.counts().unwrap().dropped.load(SeqCst);
        // No writer runs, so the queue fills up.
        for _ in 0..SAMPLES_WAITING_MAX {
            history.keep_samples(samples.clone());
        }
        assert_eq!(dropped(), 0);
        history.keep_samples(samples);
        assert_eq!(dropped(), 3, "a record has up to 64 samples");
    }

    #[tokio::test]
    async fn a_history_is_released_when_its_last_thread_has_ended() {
        let folder = tempfile::tempdir().unwrap();
        let settings = Some((HistorySettings::default(), folder.path().to_owned()));
        let history = History::new("ams-1".parse().unwrap(), EventLog::default(), settings);
        let disk = Arc::clone(history.disk.as_ref().unwrap());
        let (locked, is_locked) = oneshot::channel();
        let (unlock, may_unlock) = oneshot::channel::<()>();
        // The thread waits for an earlier one here, as it would for a slow disk.
        let earlier = std::thread::spawn(move || {
            let _inbox = disk.inbox.lock().unwrap();
            locked.send(()).unwrap();
            may_unlock.blocking_recv().unwrap();
        });
        is_locked.await.unwrap();
        let mut released = pin!(history.release_folder());
        tokio::select! {
            biased;
            ended = history.write() => panic!("the thread has ended: {ended:?}"),
            () = released.as_mut() => panic!("the thread still writes"),
            () = sleep(Duration::from_millis(50)) => {}
        }
        unlock.send(()).unwrap();
        released.await;
        earlier.join().unwrap();
    }

    #[test]
    fn only_an_idle_writer_is_woken_and_only_once() {
        let settings = Some((HistorySettings::default(), PathBuf::from("unused")));
        let history = History::new("ams-1".parse().unwrap(), EventLog::default(), settings);
        let disk = history.disk.unwrap();
        for (is_idle, messages) in [(false, 0), (true, 1)] {
            disk.is_idle.store(is_idle, SeqCst);
            disk.wake_idle_writer();
            disk.wake_idle_writer();
            assert_eq!(sys::lock(&disk.inbox).try_iter().count(), messages);
        }
    }
}
