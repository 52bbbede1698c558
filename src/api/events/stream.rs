//! Live events of the cluster, as server-sent events (HTML Standard, section 9.2).
//!
//! All clients share one task that polls the peers. A client that reconnects with the id of its last event gets the
//! events after it.

use std::collections::{BTreeMap, HashSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use evenkeel_control::history::{
    HistoryFilter, HistoryKind, HistoryQuery, LATE_MS, TimelineEvent, TimelineItem, TimelinePosition,
};
use evenkeel_core::model::bounds::HISTORY_ITEMS_MAX;
use evenkeel_core::sys;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::mpsc::error::SendError;
use tokio::sync::{broadcast, mpsc};
use tokio::time::{sleep, timeout};

use super::cursor::{LATE_MAX_MS, StreamPosition};
use super::response::EventResponse;
use crate::api::access::Caller;
use crate::api::catalog::visible::visible_event;
use crate::peer::Handles;

/// Interval at which the peers are polled for new events.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of events that wait for one client. A slower client is disconnected, and reconnects.
const BEHIND_MAX: usize = 1_024;
/// Interval of keep-alive comments in an event stream. Proxies and clients close a connection that is silent for too
/// long.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// Time after which an event stream ends and the client must reconnect.
const STREAM_LIFETIME: Duration = Duration::from_secs(3_600);

/// Distributes new events to all connected clients.
#[derive(Clone, Debug, Default)]
pub(crate) struct EventBroadcaster(Arc<Mutex<Option<broadcast::Sender<Arc<TimelineEvent>>>>>);

impl EventBroadcaster {
    /// Subscribes to new events, and starts the polling task if it is not running.
    fn subscribe(&self, handles: &Handles) -> broadcast::Receiver<Arc<TimelineEvent>> {
        let mut shared_sender = sys::lock(&self.0);
        if let Some(sender) = &*shared_sender {
            return sender.subscribe();
        }

        let (sender, receiver) = broadcast::channel(BEHIND_MAX);
        *shared_sender = Some(sender.clone());

        let live = self.clone();
        let handles = handles.clone();
        let now_ms = sys::wall_now_ms();
        sys::spawn(async move { live.poll_peers(&handles, &sender, now_ms).await });
        receiver
    }

    /// Polls all peers for new events while there are subscribers.
    async fn poll_peers(&self, handles: &Handles, sender: &broadcast::Sender<Arc<TimelineEvent>>, began_ms: u64) {
        // The first poll also returns events from before the first subscription, which must not be sent.
        let mut send_from_ms = began_ms;
        let mut seen = BTreeMap::new();
        loop {
            let now_ms = sys::wall_now_ms();
            for event in latest_events(handles).await {
                let is_new = mark_as_seen(&mut seen, &event);
                if is_new && event.event.at_ms >= send_from_ms {
                    let _ = sender.send(Arc::new(event));
                }
            }

            // Polls look back only `LATE_MAX_MS`, so much older events cannot appear again.
            seen.retain(|_, at_ms| *at_ms + 2 * LATE_MAX_MS > now_ms);
            // Peers can report events late, so later polls send every unseen event, whatever its time.
            send_from_ms = 0;

            sleep(POLL_INTERVAL).await;
            let is_closed = self.close_if_unused(sender);
            if is_closed {
                return;
            }
        }
    }

    /// Removes the shared sender if it has no subscribers, and returns true in that case. The next subscriber then
    /// starts a new polling task.
    fn close_if_unused(&self, sender: &broadcast::Sender<Arc<TimelineEvent>>) -> bool {
        // The lock prevents a new subscription between the check and the removal of the sender.
        let mut shared_sender = sys::lock(&self.0);
        if sender.receiver_count() > 0 {
            return false;
        }
        *shared_sender = None;
        true
    }

    /// Sends a client the events that it missed since its last connection, and then new events until it disconnects.
    pub(crate) async fn stream_to_client(
        self,
        handles: Handles,
        only: HistoryFilter,
        resumed_from: Option<StreamPosition>,
        caller: Caller,
        out: mpsc::Sender<Bytes>,
    ) {
        let mut live = self.subscribe(&handles);
        let position = resumed_from
            .clone()
            .unwrap_or_else(|| StreamPosition::starting_at(sys::wall_now_ms()));

        // The first message has an id, so that a client that is disconnected before the first event can resume without
        // a gap.
        let first_message = format!("retry: 1000\nid: {position}\n\n");
        if out.send(first_message.into()).await.is_err() {
            return;
        }

        let mut client = ClientStream {
            caller,
            only,
            out,
            position,
            replayed: HashSet::new(),
        };
        if let Some(resumed_from) = resumed_from {
            let replay = client.replay_missed_events(&handles, &resumed_from).await;
            if replay.is_err() {
                return;
            }
        }
        client.forward_live_events(&mut live).await;
    }
}

/// The event stream of one client.
struct ClientStream {
    caller: Caller,
    only: HistoryFilter,
    out: mpsc::Sender<Bytes>,
    position: StreamPosition,
    /// Names of the recent events that were read from the history. The subscription may deliver them again.
    replayed: HashSet<String>,
}

impl ClientStream {
    /// Sends the events in the history that the client has not received yet. Fails if the client disconnects.
    async fn replay_missed_events(
        &mut self,
        handles: &Handles,
        resumed_from: &StreamPosition,
    ) -> Result<(), SendError<Bytes>> {
        let recent_from_ms = sys::wall_now_ms().saturating_sub(LATE_MS + LATE_MAX_MS);
        let mut after = None;
        loop {
            let query = events_query(resumed_from.since_ms(), after, self.only.clone());
            let (page, _) = handles.timeline(query).await;
            for event in page.items {
                if event.event.at_ms >= recent_from_ms {
                    self.replayed.extend(event.places().map(|place| place.name));
                }
                let event = visible_event(&self.caller, event);
                let was_delivered = event.places().any(|place| resumed_from.was_delivered(&place));
                if !was_delivered {
                    self.out.send(format_event(event, &mut self.position)).await?;
                }
            }

            after = page.next;
            if after.is_none() {
                return Ok(());
            }
        }
    }

    /// Sends new events and keep-alive comments until the client disconnects, at most for [`STREAM_LIFETIME`].
    async fn forward_live_events(&mut self, live: &mut broadcast::Receiver<Arc<TimelineEvent>>) {
        let until = sys::now() + STREAM_LIFETIME;
        let mut last_sent = sys::now();
        // If the users in the settings change, the stream ends; clients that still have access reconnect.
        while self.caller.is_still_valid() && sys::now() < until {
            let message = match timeout(POLL_INTERVAL, live.recv()).await {
                Ok(Ok(event)) => self.prepare_event(&event),
                // The client was too slow, or the peer shuts down. The client reconnects with its last id.
                Ok(Err(RecvError::Lagged(_) | RecvError::Closed)) => return,
                Err(_timeout) => keep_alive_if_due(last_sent),
            };
            let Some(message) = message else { continue };

            // The client may have lost its access during the wait.
            if !self.caller.is_still_valid() {
                return;
            }
            if self.out.send(message).await.is_err() {
                return;
            }
            last_sent = sys::now();
        }
    }

    /// Formats a live event for the client, and advances the position of the stream. Returns `None` if the event was
    /// already replayed, or does not match the client's filter.
    fn prepare_event(&mut self, event: &TimelineEvent) -> Option<Bytes> {
        let is_duplicate = event.places().any(|place| self.replayed.contains(&place.name));
        if is_duplicate || !self.only.has(&event.event) {
            return None;
        }
        let event = visible_event(&self.caller, event.clone());
        Some(format_event(event, &mut self.position))
    }
}

/// Returns a keep-alive comment if the stream has been silent for [`KEEP_ALIVE_INTERVAL`].
fn keep_alive_if_due(last_sent: Instant) -> Option<Bytes> {
    if sys::now() < last_sent + KEEP_ALIVE_INTERVAL {
        return None;
    }
    Some(Bytes::from_static(b": nothing new\n\n"))
}

/// Adds an event to `seen`, which maps names of events to their times. An event that several peers report can have
/// several names. Returns true if none of its names was seen before.
fn mark_as_seen(seen: &mut BTreeMap<String, u64>, event: &TimelineEvent) -> bool {
    let mut is_new = true;
    for TimelinePosition { at_ms, name } in event.places() {
        let was_seen = seen.insert(name, at_ms).is_some();
        if was_seen {
            is_new = false;
        }
    }
    is_new
}

/// Returns the events of the last seconds. If many nodes fail together, they are more than one page.
async fn latest_events(handles: &Handles) -> Vec<TimelineEvent> {
    let from_ms = sys::wall_now_ms().saturating_sub(LATE_MAX_MS);
    let mut query = events_query(from_ms, None, HistoryFilter::default());
    let mut events = Vec::new();
    loop {
        let (page, _) = handles.timeline(query.clone()).await;
        events.extend(page.items);
        query.after = page.next;
        if query.after.is_none() {
            return events;
        }
    }
}

fn events_query(from_ms: u64, after: Option<TimelinePosition>, only: HistoryFilter) -> HistoryQuery {
    // The clocks of other peers may be ahead.
    let until_ms = sys::wall_now_ms() + 2 * LATE_MAX_MS;
    HistoryQuery {
        what: HistoryKind::Events,
        from_ms,
        until_ms,
        after,
        limit: HISTORY_ITEMS_MAX,
        only,
    }
}

/// Formats an event for the event stream. Its data is one line of JSON, as in lists.
fn format_event(event: TimelineEvent, position: &mut StreamPosition) -> Bytes {
    position.mark_delivered(&event.event.position());
    let kind = event.event.happened.kind();
    let data = serde_json::to_string(&EventResponse::from_timeline(event)).unwrap_or_default();
    format!("id: {position}\nevent: {kind}\ndata: {data}\n\n").into()
}

#[cfg(test)]
mod tests {
    use evenkeel_control::history::{History, HistorySettings};
    use evenkeel_core::model::{Event, EventKind, PeerId};
    use evenkeel_core::telemetry::events::EventLog;

    use super::*;
    use crate::api::tests::handles;

    #[tokio::test]
    async fn a_poll_returns_all_events_of_a_burst() {
        let (folder, events) = (tempfile::tempdir().unwrap(), EventLog::default());
        let peer: PeerId = "ams-1".parse().unwrap();
        let mut handles = handles();
        let disk = Some((HistorySettings::default(), folder.path().to_owned()));
        handles.history = History::new(peer.clone(), events.clone(), disk);
        let history = handles.history.clone();
        tokio::spawn(async move { history.write().await });
        let from_ms = sys::wall_now_ms() - 5_000;
        for number in 0..=HISTORY_ITEMS_MAX as u64 {
            let happened = EventKind::LeaderChanged {
                leader: Some(peer.clone()),
                term: number,
            };
            events.keep(Event {
                id: number.to_string(),
                at_ms: from_ms + number,
                peer: peer.clone(),
                happened,
            });
        }
        // The history is written in the background.
        let all_found = async {
            while latest_events(&handles).await.len() <= HISTORY_ITEMS_MAX {
                sleep(Duration::from_millis(100)).await;
            }
        };
        assert!(
            timeout(Duration::from_secs(20), all_found).await.is_ok(),
            "the events after the first page are missing"
        );
        handles.history.end().await;
    }
}
