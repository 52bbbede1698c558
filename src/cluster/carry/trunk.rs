//! One trunk, at its entry or at its carrier.
//!
//! The entry ends a trunk: it retires it, and says when its last stream has ended. So no request that is on its way
//! meets a closed trunk.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use evenkeel_core::model::{NodeKey, PeerId};
use evenkeel_core::peer_trunk::{CarriedStream, Carrier, CarryError, PeerTrunk, TrunkStatus};
use evenkeel_core::sys;
use quinn::{Connection, VarInt};
use tokio::runtime::Handle;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::sleep_until;

use super::node_copy::carry;
use super::stream::{EntryStream, StreamSignals, register};
use super::targets::Targets;
use crate::guard::CarryRule;
use crate::link::{LinkTiming, SilenceTimer};
use crate::wire::{Offer, TrunkEnd, TrunkMessage};

/// Maximum number of connections on one trunk.
const STREAMS_MAX: u32 = 16_384;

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
        }
    }

    /// Runs the trunk at its entry until it ends. Calls the function `on_offer` after each offer.
    pub(super) async fn run_as_entry(&self, on_offer: impl Fn()) {
        let end_when_unused = async {
            self.wait_unused().await;
            send(&self.connection, &TrunkMessage::Unused).await;
            self.connection.closed().await;
        };
        tokio::select! {
            () = self.receive_messages(on_offer) => {}
            () = end_when_unused => {}
            () = self.wait_for_silence() => {
                tracing::warn!(peer = %self.other.id, "A path for traffic is silent; closing it");
            }
        }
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

        tokio::select! {
            () = self.receive_messages(|| ()) => {}
            () = send_offers => {}
            () = accept_streams => {}
            // The entry may still receive packets although none of its own arrive here. Closing tells it of the loss.
            () = self.wait_for_silence() => return self.close(),
        }

        // The last data of the entry may still be on its way to a node.
        self.retire();
        tokio::select! {
            () = self.wait_unused() => {}
            _ = self.connection.closed() => {}
        }
        self.close();
    }

    /// Opens no more streams on the trunk, and ends it after the last one.
    pub(super) fn retire(&self) {
        self.is_retired.store(true, SeqCst);
        self.may_be_unused.notify_one();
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

    async fn wait_for_silence(&self) {
        let mut timer = SilenceTimer::new(LinkTiming::TRUNK, sys::now());
        while let Some(next) = timer.look(self.packets_received(), sys::now()) {
            sleep_until(next.into()).await;
        }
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
            // Skip a message that cannot be decoded, for example one of a later version.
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

    fn packets_received(&self) -> u64 {
        self.connection.stats().udp_rx.datagrams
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
