//! One trunk, at its entry or at its carrier.
//!
//! The entry ends a trunk: it retires it, and says when its last stream has ended. So no request that is on its way
//! meets a closed trunk.
//!
//! A silent trunk gets no new requests, but keeps its streams, because most lines return.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;
use evenkeel_core::model::{NodeKey, PeerId};
use evenkeel_core::peer_trunk::{
    CarriedStream, Carrier, CarryError, PeerTrunk, SilenceFuture, TRUNK_LOOK_INTERVAL, TRUNK_WAIT_MAX, TrunkStatus,
};
use evenkeel_core::sys;
use quinn::{Connection, ConnectionError, VarInt};
use tokio::runtime::Handle;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::sleep_until;

use super::congestion::allow_probe;
use super::liveness::{AckCounter, Arrivals, TrunkLiveness};
use super::node_copy::carry;
use super::stream::{EntryStream, StreamSignals, register};
use super::targets::Targets;
use crate::guard::CarryRule;
use crate::wire::{Offer, TrunkEnd, TrunkMessage};

/// Maximum number of connections on one trunk.
const STREAMS_MAX: u32 = 16_384;
/// The silence after which a trunk ends with its streams.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// The reason why a trunk has ended while it was still needed.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub(super) enum TrunkLossError {
    #[error("it was silent for {} s", .0.as_secs())]
    Silent(Duration),
    #[error("it was silent while this peer was stopping")]
    Stopping,
    #[error("the process of the other peer is gone, and a new one runs")]
    ProcessGone,
    #[error("the other peer closed it")]
    Closed,
    #[error("its connection failed: {0}")]
    Connection(ConnectionError),
}

/// The QUIC connection between an entry and a carrier.
#[derive(Debug)]
pub(super) struct Trunk {
    pub(super) connection: Connection,
    pub(super) other: TrunkEnd,
    /// True at the entry.
    pub(super) is_outgoing: bool,
    /// The last offer of the carrier; `None` before the first one.
    pub(super) offer: ArcSwapOption<Offer>,
    /// The unread bytes that all streams of this process may have sent beyond their smallest windows.
    pub(super) window_budget: Arc<Semaphore>,
    runtime: Handle,
    streams: Mutex<HashMap<u64, Arc<Mutex<StreamSignals>>>>,
    /// The length of `streams`, which each new connection reads.
    stream_count: AtomicUsize,
    is_retired: AtomicBool,
    /// Notified when a retired trunk may have no stream left.
    may_be_unused: Notify,
    opened: Instant,
    acks: Arc<Mutex<AckCounter>>,
    /// The current silence in milliseconds; 0: the trunk is not silent.
    silence_ms: AtomicU64,
    total_silence_ms: AtomicU64,
    became_silent: Notify,
    /// True if this process waits for the end of the trunk in order to exit.
    is_stopping: AtomicBool,
    /// The reason for the end of the trunk, unless that end was orderly.
    pub(super) loss: OnceLock<TrunkLossError>,
}

impl Trunk {
    /// Creates a trunk. Its tasks run on the current runtime.
    pub(super) fn new(
        connection: Connection,
        other: TrunkEnd,
        is_outgoing: bool,
        window_budget: Arc<Semaphore>,
    ) -> Self {
        Self {
            connection,
            other,
            is_outgoing,
            offer: ArcSwapOption::empty(),
            window_budget,
            runtime: Handle::current(),
            streams: Mutex::default(),
            stream_count: AtomicUsize::new(0),
            is_retired: AtomicBool::new(false),
            may_be_unused: Notify::new(),
            opened: sys::now(),
            acks: Arc::default(),
            silence_ms: AtomicU64::new(0),
            total_silence_ms: AtomicU64::new(0),
            became_silent: Notify::new(),
            is_stopping: AtomicBool::new(false),
            loss: OnceLock::new(),
        }
    }

    /// Runs the trunk at its entry until it ends. Calls the function `on_change` after each offer, and when a silence
    /// begins or ends.
    pub(super) async fn run_as_entry(&self, on_change: impl Fn()) {
        let end_when_unused = async {
            self.wait_unused().await;
            send(&self.connection, &TrunkMessage::Unused).await;
            self.connection.closed().await;
        };
        tokio::select! {
            () = self.receive_messages(&on_change) => {}
            () = end_when_unused => {}
            loss = self.watch_liveness(&on_change) => self.abandon(loss),
        }
        self.record_loss_of_connection();
        self.close();
    }

    /// Runs the trunk at its carrier until it ends: tells the entry which nodes are offered, and connects each stream
    /// that the entry opens to its node.
    pub(super) async fn run_as_carrier(
        self: &Arc<Self>,
        targets: watch::Receiver<Arc<Targets>>,
        rules: watch::Receiver<Vec<CarryRule>>,
        mut offers: watch::Receiver<Offer>,
    ) {
        self.connection
            .set_max_concurrent_bi_streams(VarInt::from_u32(STREAMS_MAX));

        let send_offers = async {
            offers.mark_changed();
            while offers.changed().await.is_ok() {
                let offer = TrunkMessage::Offer(offers.borrow_and_update().clone());
                send(&self.connection, &offer).await;
            }
        };
        let accept_streams = async {
            while let Ok((send, recv)) = self.connection.accept_bi().await {
                let (reader, writer) = register(Arc::clone(self), send, recv);
                tokio::spawn(carry(reader, writer, targets.clone(), rules.clone()));
            }
        };

        let mut silent_for_too_long = pin!(self.watch_liveness(|| ()));
        tokio::select! {
            () = self.receive_messages(|| ()) => {}
            () = send_offers => {}
            () = accept_streams => {}
            // The entry may still receive packets although none of its own arrive here. Closing tells it of the loss.
            loss = &mut silent_for_too_long => return self.abandon(loss),
        }
        self.record_loss_of_connection();

        // The last data of the entry may still be on its way to a node.
        self.retire();
        tokio::select! {
            () = self.wait_unused() => {}
            _ = self.connection.closed() => {}
            loss = silent_for_too_long => self.abandon(loss),
        }
        self.close();
    }

    /// Opens no more streams on the trunk, and ends it after the last one.
    pub(super) fn retire(&self) {
        self.is_retired.store(true, SeqCst);
        self.may_be_unused.notify_one();
    }

    /// Makes a silence end the trunk sooner, because this process wants to exit.
    pub(super) fn set_stopping(&self) {
        self.is_stopping.store(true, Relaxed);
    }

    /// Returns true if `newer` shows that the process at the other end is gone: the line works for a later process of
    /// that peer, and this one was not heard since. After a graceful restart, both processes respond.
    pub(super) fn is_outlived_by(&self, newer: &Self, now: Instant) -> bool {
        let Some(silence) = self.silence() else { return false };
        let is_successor = newer.other.id == self.other.id && newer.other.incarnation > self.other.incarnation;
        if !is_successor || newer.silence().is_some() {
            return false;
        }

        // If the line has just returned, the next probe needs time. If it has just failed, `newer` has to notice that.
        let age = now.saturating_duration_since(newer.opened);
        age >= 2 * newer.detection_time() && age <= silence + 2 * TRUNK_LOOK_INTERVAL
    }

    /// Closes the trunk for this reason.
    pub(super) fn abandon(&self, loss: TrunkLossError) {
        let _ = self.loss.set(loss);
        self.close();
    }

    /// Closes the trunk at once, and lets its streams fail.
    pub(super) fn close(&self) {
        self.retire();
        self.connection.close(VarInt::from_u32(0), b"");

        // A writer that waits for credit must go on to notice the failure.
        for signals in self.lock_streams().values() {
            sys::lock(signals).credit(u64::MAX, u64::MAX);
        }
    }

    pub(super) fn status(&self) -> TrunkStatus {
        let stats = self.connection.stats();
        TrunkStatus {
            peer: self.other.id.clone(),
            is_outgoing: self.is_outgoing,
            round_trip: stats.path.rtt,
            silence: self.silence(),
            streams: self.streams(),
            bytes_sent: stats.udp_tx.bytes,
            bytes_received: stats.udp_rx.bytes,
        }
    }

    pub(super) fn add_stream(&self, index: u64) -> Arc<Mutex<StreamSignals>> {
        self.stream_count.fetch_add(1, SeqCst);
        Arc::clone(self.lock_streams().entry(index).or_default())
    }

    pub(super) fn remove_stream(&self, index: u64) {
        self.lock_streams().remove(&index);
        if self.stream_count.fetch_sub(1, SeqCst) == 1 && self.is_retired.load(SeqCst) {
            self.may_be_unused.notify_one();
        }
    }

    /// Sends a message without waiting. The windows of the streams limit the number of those that wait.
    pub(super) fn send_soon(&self, message: TrunkMessage) {
        let connection = self.connection.clone();
        self.runtime.spawn(async move { send(&connection, &message).await });
    }

    fn lock_streams(&self) -> MutexGuard<'_, HashMap<u64, Arc<Mutex<StreamSignals>>>> {
        sys::lock(&self.streams)
    }

    async fn wait_unused(&self) {
        while !self.is_retired.load(SeqCst) || self.stream_count.load(SeqCst) > 0 {
            self.may_be_unused.notified().await;
        }
    }

    /// Sends keep-alives and probes, and publishes the silence. Returns when the trunk has been silent for too long.
    async fn watch_liveness(&self, on_change: impl Fn()) -> TrunkLossError {
        let mut liveness = TrunkLiveness::new(self.is_outgoing, sys::now());
        loop {
            let stats = self.connection.stats();
            let arrivals = Arrivals {
                packets: stats.udp_rx.datagrams,
                acks: self.acks_received(),
                sent_packets: stats.udp_tx.datagrams,
            };
            let step = liveness.look(arrivals, stats.path.rtt, sys::now());
            if self.publish_silence(step.silence) {
                on_change();
            }

            if let Some(silence) = step.silence {
                if silence >= SILENCE_MAX {
                    return TrunkLossError::Silent(silence);
                }
                if self.is_stopping.load(Relaxed) && (self.streams() == 0 || silence >= TRUNK_WAIT_MAX) {
                    return TrunkLossError::Stopping;
                }
            }

            if step.sends_probe {
                self.send_probe();
            }
            sleep_until(step.next_look.into()).await;
        }
    }

    /// Stores the current silence. Returns true if it has just begun or ended.
    fn publish_silence(&self, silence: Option<Duration>) -> bool {
        let silence_ms = u64::try_from(silence.unwrap_or_default().as_millis()).unwrap_or(u64::MAX);
        let before_ms = self.silence_ms.swap(silence_ms, SeqCst);
        self.total_silence_ms
            .fetch_add(silence_ms.saturating_sub(before_ms), Relaxed);

        let was_silent = before_ms > 0;
        if was_silent == silence.is_some() {
            return false;
        }

        if was_silent {
            tracing::info!(peer = %self.other.id, silent_ms = before_ms, "A path for traffic works again");
        } else {
            tracing::warn!(peer = %self.other.id, "A path for traffic is silent; its connections stay open");
            self.became_silent.notify_waiters();
        }
        true
    }

    /// Sends an empty stream, which the other end acknowledges and skips.
    fn send_probe(&self) {
        allow_probe(&self.connection);
        let opened = pin!(self.connection.open_uni()).poll(&mut Context::from_waker(Waker::noop()));
        let Poll::Ready(Ok(mut stream)) = opened else { return };
        let _ = stream.set_priority(1);
        let _ = stream.finish();

        let acks = Arc::clone(&self.acks);
        self.runtime.spawn(async move {
            if stream.stopped().await.is_ok() {
                sys::lock(&acks).count_probe();
            }
        });
    }

    /// Records why QUIC or the other end has closed the connection, unless the trunk had no more use.
    fn record_loss_of_connection(&self) {
        if self.is_retired() && self.streams() == 0 {
            return;
        }

        let loss = match self.connection.close_reason() {
            None | Some(ConnectionError::LocallyClosed) => return,
            Some(ConnectionError::ApplicationClosed(_)) => TrunkLossError::Closed,
            Some(error) => TrunkLossError::Connection(error),
        };
        let _ = self.loss.set(loss);
    }

    /// Changes the signals of a stream, unless the stream has ended.
    fn signal_stream(&self, index: u64, change: impl FnOnce(&mut StreamSignals)) {
        if let Some(signals) = self.lock_streams().get(&index) {
            change(&mut sys::lock(signals));
        }
    }

    /// Handles the messages of the other side, until the trunk is closed or unused.
    async fn receive_messages(&self, on_offer: impl Fn()) {
        while let Some(decoded) = receive(&self.connection).await {
            // Skip a message that cannot be decoded: a probe, or a message of a later version.
            let Some(message) = decoded else { continue };

            match message {
                TrunkMessage::Credit { stream, read, limit } => {
                    self.signal_stream(stream, |signals| signals.credit(read, limit));
                }
                TrunkMessage::Broken { stream, after } => {
                    self.signal_stream(stream, |signals| signals.break_after(after));
                }
                TrunkMessage::Offer(offer) => {
                    if offer.is_empty() {
                        self.retire();
                    }
                    self.offer.store(Some(Arc::new(offer)));
                    on_offer();
                }
                TrunkMessage::Unused => return,
                TrunkMessage::Hello { .. } => {}
            }
        }
    }
}

impl PeerTrunk for Trunk {
    fn peer(&self) -> &PeerId {
        &self.other.id
    }

    fn is_retired(&self) -> bool {
        self.is_retired.load(Relaxed)
    }

    fn is_lost(&self) -> bool {
        self.connection.close_reason().is_some()
    }

    fn round_trip(&self) -> Duration {
        self.connection.rtt()
    }

    fn acks_received(&self) -> u64 {
        let mut acks = sys::lock(&self.acks);
        let stats = self.connection.stats();
        acks.update(stats.frame_rx.acks, stats.path.rtt)
    }

    fn silence(&self) -> Option<Duration> {
        match self.silence_ms.load(SeqCst) {
            0 => None,
            ms => Some(Duration::from_millis(ms)),
        }
    }

    fn total_silence(&self) -> Duration {
        Duration::from_millis(self.total_silence_ms.load(Relaxed))
    }

    fn wait_for_silence(self: Arc<Self>) -> SilenceFuture {
        Box::pin(async move {
            // Created first, so that it gets a notification that follows the check.
            let became_silent = self.became_silent.notified();
            if self.silence().is_none() {
                became_silent.await;
            }
        })
    }

    fn streams(&self) -> usize {
        self.stream_count.load(Relaxed)
    }

    fn open(
        self: Arc<Self>,
        node: NodeKey,
        timeout: Duration,
        carrier: Arc<Carrier>,
    ) -> Result<Box<dyn CarriedStream>, CarryError> {
        let (reader, writer) = match pin!(self.connection.open_bi()).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(Ok((send, recv))) => register(Arc::clone(&self), send, recv),
            Poll::Ready(Err(_)) => return Err(CarryError::NoTrunk),
            Poll::Pending => return Err(CarryError::Busy),
        };

        // The stream counts by now, so a trunk that is retired later waits for it.
        if self.is_retired.load(SeqCst) {
            return Err(CarryError::NoTrunk);
        }
        Ok(Box::new(EntryStream::request(reader, writer, node, timeout, carrier)?))
    }
}

/// Sends a message before the data of all streams. A failure means that the trunk has ended.
pub(super) async fn send(connection: &Connection, message: &TrunkMessage) {
    let encoded = message.encode();
    if let Ok(mut stream) = connection.open_uni().await
        && let Ok(bytes) = encoded
    {
        let _ = stream.set_priority(1);
        let _ = stream.write_all(&bytes).await;
    }
}

/// Returns the next message, or `None` in it for one of a later version; `None`: the trunk has ended.
pub(super) async fn receive(connection: &Connection) -> Option<Option<TrunkMessage>> {
    let bytes = connection
        .accept_uni()
        .await
        .ok()?
        .read_to_end(TrunkMessage::BYTES_MAX)
        .await;
    Some(bytes.ok().and_then(|bytes| TrunkMessage::decode(&bytes).ok()))
}
