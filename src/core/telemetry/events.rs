//! The latest events of a peer, in the order in which it learned of them, and those that are not yet written to its
//! history.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::sync::watch;
use tokio_stream::Stream;
use tokio_stream::wrappers::WatchStream;

use crate::model::bounds::{EVENTS_KEPT_MAX, EVENTS_UNWRITTEN_MAX, NODES_MAX};
use crate::model::{Event, EventKind, NodeId, PlanKind, PlanOutcome, ShiftKind, Verdict};

/// The latest events of a peer. All clones share them.
#[derive(Clone, Debug, Default)]
pub struct EventLog {
    buffer: Arc<Mutex<EventBuffer>>,
    /// Notified after each new event.
    added: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct EventBuffer {
    last: VecDeque<Event>,
    /// The number of events since the start, including those that are not in `last` any more.
    total: usize,
    /// The ids of the latest events.
    ids: HashSet<String>,
    /// Events that are not yet written to the history; `None`: there is no history on disk.
    unwritten: Option<VecDeque<Event>>,
    /// Events that were dropped because too many were waiting to be written.
    lost: u64,
    counts: EventCounts,
    /// True if the peer has stopped.
    is_closed: bool,
}

impl EventLog {
    /// Adds an event and logs it. An event whose id is already known is ignored. If there are too many events, the
    /// oldest one is dropped.
    pub fn push(&self, event: Event) {
        let id = event.id.clone();
        let kind = event.happened.kind();
        let is_trouble = event.happened.is_trouble();
        let text = event.happened.to_string();

        if !self.keep(event) {
            return;
        }
        if is_trouble {
            tracing::warn!(kind, id, "{text}");
        } else {
            tracing::info!(kind, id, "{text}");
        }
    }

    /// Adds an event without logging it. Returns false if its id is already known.
    pub fn keep(&self, event: Event) -> bool {
        let mut state = self.lock();
        if !state.ids.insert(event.id.clone()) {
            return false;
        }

        if state.last.len() >= EVENTS_KEPT_MAX
            && let Some(oldest) = state.last.pop_front()
        {
            state.ids.remove(&oldest.id);
        }

        if let Some(unwritten) = &mut state.unwritten {
            unwritten.push_back(event.clone());
            if unwritten.len() > EVENTS_UNWRITTEN_MAX {
                unwritten.pop_front();
                state.lost += 1;
            }
        }

        state.counts.add(&event);
        state.last.push_back(event);
        state.total += 1;
        drop(state);

        self.added.send_replace(());
        true
    }

    /// Returns the latest events, the oldest first.
    pub fn all(&self) -> Vec<Event> {
        self.lock().last.iter().cloned().collect()
    }

    /// Returns the counts of all events since the start.
    pub fn counts(&self) -> EventCounts {
        self.lock().counts.clone()
    }

    /// Subscribes to the events that are added from now on.
    pub fn subscribe(&self) -> EventSubscription {
        let added = WatchStream::from_changes(self.added.subscribe());
        EventSubscription {
            next: self.lock().total,
            log: self.clone(),
            added,
        }
    }

    /// Ends all subscriptions after their last event, because the peer has stopped.
    pub fn close(&self) {
        self.lock().is_closed = true;
        self.added.send_replace(());
    }

    /// Starts to collect events for the history, beginning with those that are already in memory.
    pub fn start_history_queue(&self) {
        let mut state = self.lock();
        if state.unwritten.is_none() {
            state.unwritten = Some(state.last.clone());
        }
    }

    /// Returns the events that are not yet written to the history, and the number of events that were dropped since the
    /// last call.
    pub fn take_unwritten(&self) -> (Vec<Event>, u64) {
        let mut state = self.lock();
        let events = state.unwritten.as_mut().map(|unwritten| unwritten.drain(..).collect());
        (events.unwrap_or_default(), std::mem::take(&mut state.lost))
    }

    fn lock(&self) -> MutexGuard<'_, EventBuffer> {
        self.buffer.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The notice in a stream that its reader was too slow, with the number of items that it has missed. The stream goes
/// on.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("the stream has skipped {0} items, because it was read too slowly")]
pub struct SkippedError(pub u64);

/// A subscription to the events of a peer. It is a [`Stream`] that ends with the peer. A subscriber that is behind by
/// more than a thousand events misses the oldest ones.
///
/// # Examples
///
/// ```no_run
/// # async fn example(peer: &evenkeel::Peer) {
/// use evenkeel::model::{EventKind, Verdict};
///
/// let mut events = peer.events();
/// while let Some(event) = events.recv().await {
///     match event.map(|event| event.happened) {
///         Ok(EventKind::VerdictChanged(change)) if change.verdict == Verdict::Down => {
///             println!("Node {} of pool {} is down", change.node, change.pool);
///         }
///         Ok(other) => println!("{other}"),
///         Err(skipped) => eprintln!("{skipped}"),
///     }
/// }
/// # }
/// ```
pub struct EventSubscription {
    log: EventLog,
    /// The number of events before the next one.
    next: usize,
    added: WatchStream<()>,
}

/// Leaves out the events, of which there may be a thousand.
impl fmt::Debug for EventSubscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EventSubscription")
            .field("next", &self.next)
            .finish_non_exhaustive()
    }
}

impl EventSubscription {
    /// Waits for the next item of the stream; `None`: the peer has stopped. The future is cancel safe.
    pub async fn recv(&mut self) -> Option<Result<Event, SkippedError>> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }

    /// Waits for the next event. Unlike [`Self::recv`], this says nothing of skipped events, and waits forever after
    /// the end of the peer. The future is cancel safe.
    pub async fn next(&mut self) -> Event {
        loop {
            match self.recv().await {
                Some(Ok(event)) => return event,
                Some(Err(SkippedError(_))) => {}
                None => std::future::pending().await,
            }
        }
    }
}

impl Stream for EventSubscription {
    type Item = Result<Event, SkippedError>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Self { log, next, added } = self.get_mut();
        loop {
            let state = log.lock();
            let oldest = state.total - state.last.len();
            if *next < oldest {
                let skipped = oldest - *next;
                *next = oldest;
                return Poll::Ready(Some(Err(SkippedError(skipped as u64))));
            }

            if let Some(event) = state.last.get(*next - oldest) {
                *next += 1;
                return Poll::Ready(Some(Ok(event.clone())));
            }
            if state.is_closed {
                return Poll::Ready(None);
            }

            drop(state);
            ready!(Pin::new(&mut *added).poll_next(cx));
        }
    }
}

/// Counts of the events since a peer started.
#[derive(Clone, Debug)]
pub struct EventCounts {
    /// Plans that have ended, by the names of their kind and their outcome.
    pub plans: BTreeMap<[&'static str; 2], u64>,
    /// Shifts that have begun, by the name of their kind.
    pub shifts: BTreeMap<[&'static str; 1], u64>,
    /// Number of outages of nodes that have ended.
    pub recoveries: u64,
    /// Duration of these outages together.
    pub recovery_time: Duration,
    /// The nodes that are down, each with the beginning in milliseconds since 1970.
    down_since_ms: HashMap<NodeId, u64>,
}

impl Default for EventCounts {
    /// Begins the usual counters at 0, because Prometheus sees no increase in the first value of a counter.
    fn default() -> Self {
        let outcomes = [PlanOutcome::Done, PlanOutcome::RolledBack, PlanOutcome::Failed];
        let of_kind = |kind: PlanKind| outcomes.map(|outcome| ([kind.name(), outcome.name()], 0));
        Self {
            plans: [PlanKind::Move, PlanKind::Start, PlanKind::Stop]
                .into_iter()
                .flat_map(of_kind)
                .collect(),
            shifts: [ShiftKind::Lost, ShiftKind::Operator, ShiftKind::Drill]
                .map(|kind| ([kind.name()], 0))
                .into(),
            recoveries: 0,
            recovery_time: Duration::ZERO,
            down_since_ms: HashMap::new(),
        }
    }
}

impl EventCounts {
    /// Counts an event, and tracks how long nodes are down until they recover or are moved.
    fn add(&mut self, Event { happened, at_ms, .. }: &Event) {
        match happened {
            EventKind::PlanEnded { plan, outcome, .. } => {
                *self.plans.entry([plan.plan.name(), outcome.name()]).or_default() += 1;
                let has_moved = plan.plan == PlanKind::Move && *outcome == PlanOutcome::Done;
                if has_moved {
                    self.count_recovery(&plan.node, *at_ms);
                }
            }
            EventKind::ShiftBegun(shift) => {
                *self.shifts.entry([shift.shift.name()]).or_default() += 1;
            }
            EventKind::VerdictChanged(change) if change.verdict == Verdict::Down => {
                // Nodes that are removed while they are down never recover, so their entries would pile up.
                if self.down_since_ms.len() >= NODES_MAX {
                    self.down_since_ms.clear();
                }
                if change.was != Verdict::Unknown {
                    self.down_since_ms.insert(change.node.clone(), *at_ms);
                }
            }
            EventKind::VerdictChanged(change) if change.verdict != Verdict::Unknown => {
                self.count_recovery(&change.node, *at_ms);
            }
            _ => {}
        }
    }

    /// Counts a recovery and its duration, if the node was down.
    fn count_recovery(&mut self, node: &NodeId, at_ms: u64) {
        if let Some(since_ms) = self.down_since_ms.remove(node) {
            self.recoveries += 1;
            self.recovery_time += Duration::from_millis(at_ms.saturating_sub(since_ms));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{EventKind, PeerEvent};

    fn event(number: usize) -> Event {
        let peer = "ams-1".parse().unwrap();
        let happened = EventKind::PeerStarted(PeerEvent {
            member: "waw-1".parse().unwrap(),
            region: None,
        });
        Event {
            id: number.to_string(),
            at_ms: number as u64,
            peer,
            happened,
        }
    }

    #[test]
    fn a_full_log_evicts_its_oldest_event() {
        let events = EventLog::default();
        for number in 0..=EVENTS_KEPT_MAX {
            assert!(events.keep(event(number)));
            assert!(!events.keep(event(number)));
        }
        let all = events.all();
        assert_eq!((all.len(), all[0].id.as_str()), (EVENTS_KEPT_MAX, "1"));
        assert!(events.keep(event(0)), "an evicted event can be added again");
    }

    #[tokio::test]
    async fn a_subscriber_gets_new_events_in_order_and_misses_only_the_oldest_ones() {
        let events = EventLog::default();
        events.keep(event(0));
        let mut subscription = events.subscribe();
        let log = events.clone();
        let adding = tokio::spawn(async move {
            log.keep(event(1));
            log.keep(event(2));
        });
        assert_eq!(
            [subscription.next().await, subscription.next().await],
            [event(1), event(2)]
        );
        adding.await.unwrap();
        for number in 3..EVENTS_KEPT_MAX + 5 {
            events.keep(event(number));
        }
        assert_eq!(subscription.next().await, event(5));
        assert_eq!(subscription.next().await, event(6));
    }

    #[test]
    fn every_event_is_written_once_and_lost_events_are_counted() {
        let events = EventLog::default();
        events.keep(event(0));
        assert_eq!(
            events.take_unwritten(),
            (Vec::new(), 0),
            "nothing is queued before writing begins"
        );
        events.start_history_queue();
        events.keep(event(1));
        assert_eq!(events.take_unwritten(), (vec![event(0), event(1)], 0));
        assert_eq!(events.take_unwritten(), (Vec::new(), 0));
        for number in 0..EVENTS_UNWRITTEN_MAX + 3 {
            events.keep(event(2 + number));
        }
        let (unwritten, lost) = events.take_unwritten();
        assert_eq!((unwritten.len(), lost), (EVENTS_UNWRITTEN_MAX, 3));
        assert_eq!(unwritten[0], event(5));
    }

    #[tokio::test]
    async fn the_stream_counts_the_events_that_it_skips_and_ends_after_the_last_one() {
        let events = EventLog::default();
        let mut subscription = events.subscribe();
        (0..EVENTS_KEPT_MAX + 3).for_each(|number| _ = events.keep(event(number)));
        events.close();
        assert_eq!(subscription.recv().await, Some(Err(SkippedError(3))));
        for number in 3..EVENTS_KEPT_MAX + 3 {
            assert_eq!(subscription.recv().await, Some(Ok(event(number))));
        }
        assert_eq!(subscription.recv().await, None);
    }
}
