//! The transport of chitchat over the link.
//!
//! The only task of chitchat awaits `send` for several peers in each round, so `send` only enqueues: the link dials and
//! writes in its own tasks, and drops the oldest messages. `recv` never fails, because an error would end gossip
//! permanently.
//!
//! When the peers of a cluster are slow, they send full deltas to each other, which makes them slower: the cluster does
//! not recover by itself. So above a limit of bytes per second, this peer begins no new exchanges. Responses are never
//! dropped, because the peer that waits for one would begin again.
//!
//! In a large cluster, it begins only half of the exchanges. The size of a message grows with the number of peers, and
//! so does the number of paths over which news of a peer arrives. chitchat reads its interval only when it starts, so
//! the first messages of exchanges are dropped here. They are dropped one by one and not three at a time: the remaining
//! ones are spread over time, and heartbeats arrive more evenly than with twice the interval.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use async_trait::async_trait;
use bytes::Bytes;
use chitchat::transport::{Socket, Transport};
use chitchat::{ChitchatId, ChitchatMessage, Deserializable, Serializable};
use evenkeel_core::model::ClusterName;
use evenkeel_core::sys;
use tokio::sync::{OwnedMutexGuard, mpsc};

use super::compression::MessageCompression;
use super::guard::{MessageFilter, is_empty_ack, versions_of_request};
use super::metrics::GossipCounters;
use super::partners::{Paces, Partners, VersionsHash};
use super::settings::GossipTiming;
use crate::link::{Channel, Link, MessageTarget, ReceivedMessage};

/// The addresses that transient peers have left. chitchat would try them for minutes, and the link would dial each.
pub(super) type DesertedAddresses = Arc<ArcSwap<BTreeSet<SocketAddr>>>;

/// The transport from which chitchat opens its socket.
pub(super) struct LinkTransport {
    pub(super) link: Arc<dyn Link>,
    pub(super) inbox: Arc<tokio::sync::Mutex<mpsc::Receiver<ReceivedMessage>>>,
    pub(super) counts: Arc<GossipCounters>,
    pub(super) own: ChitchatId,
    pub(super) cluster: ClusterName,
    pub(super) timing: GossipTiming,
    pub(super) deserted: DesertedAddresses,
    pub(super) paces: Arc<ArcSwap<Paces>>,
}

/// The socket. While it exists, nothing else can read the inbox.
struct LinkSocket {
    link: Arc<dyn Link>,
    inbox: OwnedMutexGuard<mpsc::Receiver<ReceivedMessage>>,
    counts: Arc<GossipCounters>,
    budget: Budget,
    compression: MessageCompression,
    guard: MessageFilter,
    rounds: RoundLimiter,
    paces: Arc<ArcSwap<Paces>>,
    partners: Partners,
    deserted: DesertedAddresses,
    /// Time without a new heartbeat after which a peer does not count as living.
    detection: Duration,
    /// True once the loop of chitchat runs.
    has_started: bool,
}

#[async_trait]
impl Transport for LinkTransport {
    async fn open(&self, _listen: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        let now = sys::now();
        Ok(Box::new(LinkSocket {
            link: Arc::clone(&self.link),
            inbox: Arc::clone(&self.inbox).lock_owned().await,
            counts: Arc::clone(&self.counts),
            budget: Budget::new(self.timing.bytes_per_second, now),
            compression: MessageCompression::new()?,
            rounds: RoundLimiter::new(now),
            paces: Arc::clone(&self.paces),
            partners: Partners::new(self.own.gossip_advertise_addr, self.timing, now),
            deserted: Arc::clone(&self.deserted),
            detection: self.timing.detection_time(),
            has_started: false,
            guard: MessageFilter::new(self.cluster.as_str(), &self.own, self.timing.retention_max(), now)?,
        }))
    }
}

#[async_trait]
impl Socket for LinkSocket {
    /// Queues a message on the link. One that begins an exchange may be dropped, or go to other peers. Responses with
    /// any content are always sent, because the waiting peer would otherwise begin again.
    async fn send(&mut self, to: SocketAddr, message: ChitchatMessage) -> anyhow::Result<()> {
        let now = sys::now();
        let mut bytes = message.serialize_to_vec();
        self.guard.clear_unconfirmed_heartbeats(&mut bytes);
        let bytes = Bytes::from(bytes);

        if let Some(versions) = versions_of_request(&bytes) {
            self.begin_exchanges(to, bytes, versions, now);
        } else if !is_empty_ack(&bytes) {
            self.budget.spend(bytes.len(), now);
            self.enqueue(MessageTarget::Address(to), bytes);
        }
        Ok(())
    }

    async fn recv(&mut self) -> anyhow::Result<(SocketAddr, ChitchatMessage)> {
        if !self.has_started {
            // chitchat has just started the timer of its rounds. On the same grid, heartbeats of the leader share its
            // wake-ups and packets.
            self.has_started = true;
            sys::move_grid_to(sys::now());
        }

        loop {
            let Some(mut received) = self.inbox.recv().await else {
                // The link is closed, so this peer is about to stop.
                return std::future::pending().await;
            };
            self.counts.count_received(received.bytes.len());
            let Ok(bytes) = self.compression.decompress(received.bytes) else {
                self.counts.count_unreadable_message();
                continue;
            };
            received.bytes = bytes;

            if let Some(message) = self.filter_and_decode(&received) {
                if let Some(versions) = versions_of_request(&received.bytes) {
                    self.partners.record_request(received.address, versions, sys::now());
                }
                return Ok((received.address, message));
            }
        }
    }
}

impl LinkSocket {
    /// Sends the first message of an exchange, which chitchat has meant for `proposed`, to the peers that need it.
    fn begin_exchanges(&mut self, proposed: SocketAddr, request: Bytes, versions: VersionsHash, now: Instant) {
        self.partners.set_paces(&self.paces.load(), now);
        for address in self.partners.take_due_slow(versions, now) {
            self.budget.spend(request.len(), now);
            self.enqueue(MessageTarget::AddressDialedOnce(address), request.clone());
        }

        if self.deserted.load().contains(&proposed) {
            return;
        }
        let count_living = || {
            let living = self.guard.count_living(now, self.detection);
            living.saturating_sub(self.partners.count_slow())
        };
        if !self.rounds.should_begin_exchange(now, count_living) {
            return;
        }
        let Some(address) = self.partners.choose(proposed, versions, now) else {
            return;
        };

        if self.budget.try_spend(request.len(), now) {
            self.enqueue(MessageTarget::Address(address), request);
        } else {
            self.counts.count_skipped_exchange();
        }
    }

    fn enqueue(&mut self, to: MessageTarget, mut message: Bytes) {
        if let MessageTarget::Address(address) | MessageTarget::AddressDialedOnce(address) = &to
            && self.paces.load().decompressing.contains(address)
        {
            message = self.compression.compress(message);
        }
        self.counts.count_sent(message.len());
        self.link.send(to, Channel::Gossip, message);
    }

    /// Decodes the parts of a message that the guard admits. Returns `None` if the message is rejected or unreadable.
    fn filter_and_decode(&mut self, received: &ReceivedMessage) -> Option<ChitchatMessage> {
        let from = &received.from;
        let admitted = match self.guard.filter(from, received.address, &received.bytes, sys::now()) {
            Ok(admitted) => admitted,
            Err(refused) => {
                tracing::debug!(peer = %from, why = %refused, "Rejected a gossip message from another peer");
                if refused.is_unreadable() {
                    self.counts.count_unreadable_message();
                } else {
                    self.counts.count_rejected_message();
                }
                return None;
            }
        };
        if admitted.left_out > 0 {
            tracing::debug!(peer = %from, parts = admitted.left_out, "Ignored parts of a gossip message: the peer \
                has sent too much data");
            self.counts.count_removed_parts(admitted.left_out);
        }

        match ChitchatMessage::deserialize(&mut &admitted.bytes[..]) {
            Ok(message) => Some(message),
            Err(error) => {
                tracing::debug!(peer = %from, %error, "Cannot decode a gossip message from another peer");
                self.counts.count_unreadable_message();
                None
            }
        }
    }
}

/// Burst size after a quiet time, in seconds at the full rate.
const BURST: Duration = Duration::from_secs(1);

/// A token bucket for the bytes that gossip sends.
#[derive(Debug)]
struct Budget {
    bytes_per_second: u32,
    /// Bytes that may be sent now. It is negative if responses used more than was available.
    left: f64,
    at: Instant,
}

impl Budget {
    /// Creates a budget from which a full burst can be sent at once.
    fn new(bytes_per_second: u32, now: Instant) -> Self {
        Self {
            bytes_per_second,
            left: f64::from(bytes_per_second) * BURST.as_secs_f64(),
            at: now,
        }
    }

    /// Subtracts bytes that are sent in any case.
    fn spend(&mut self, bytes: usize, now: Instant) {
        self.refill(now);
        self.subtract(bytes);
    }

    /// Subtracts the bytes of a new exchange if the bucket is not empty. Returns whether the exchange may be sent.
    fn try_spend(&mut self, bytes: usize, now: Instant) -> bool {
        self.refill(now);
        let allowed = self.left > 0.0;
        if allowed {
            self.subtract(bytes);
        }
        allowed
    }

    fn refill(&mut self, now: Instant) {
        let most = f64::from(self.bytes_per_second) * BURST.as_secs_f64();
        let gained = f64::from(self.bytes_per_second) * now.saturating_duration_since(self.at).as_secs_f64();
        self.left = (self.left + gained).min(most);
        self.at = self.at.max(now);
    }

    fn subtract(&mut self, bytes: usize) {
        let most = f64::from(self.bytes_per_second) * BURST.as_secs_f64();
        // A debt of more than a second would silence this peer for longer than others take to declare it dead.
        self.left = (self.left - f64::from(u32::try_from(bytes).unwrap_or(u32::MAX))).max(-most / 2.0);
    }
}

/// Maximum number of other peers with which every exchange is begun.
const PEERS_FULL: usize = 8;
/// The lowest share of exchanges to begin. With fewer, the detection of a dead peer takes proportionally longer.
const SHARE_LEAST: f64 = 0.5;
/// The fractional part of the golden ratio. The fractional parts of its multiples are spread evenly, and so is every
/// n-th of them: a peer with a fixed place in the rounds of chitchat, such as a seed, gets its share too.
const GOLDEN: f64 = 0.618_033_988_749_895;
/// Interval at which living peers are counted.
const COUNT_INTERVAL: Duration = Duration::from_secs(1);

/// Decides for each exchange whether to begin it.
#[derive(Debug)]
struct RoundLimiter {
    share: f64,
    place: f64,
    count_at: Instant,
}

impl RoundLimiter {
    /// Creates the limiter. It counts the living peers at the first exchange.
    fn new(now: Instant) -> Self {
        Self {
            share: 1.0,
            place: 0.0,
            count_at: now,
        }
    }

    /// Returns whether to begin this exchange. `count_living` returns the number of other living peers and is called
    /// only at intervals.
    fn should_begin_exchange(&mut self, now: Instant, count_living: impl FnOnce() -> usize) -> bool {
        if self.count_at <= now {
            self.count_at = now + COUNT_INTERVAL;
            self.share = (PEERS_FULL as f64 / count_living().max(1) as f64).clamp(SHARE_LEAST, 1.0);
        }
        self.place = (self.place + GOLDEN).fract();
        self.place < self.share
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::sys;

    use super::*;

    #[test]
    fn exchanges_stay_within_the_bandwidth_limit() {
        let start = sys::now();
        let mut budget = Budget::new(10_000, start);
        let mut sent = 0;
        for ms in 0..10_000 {
            let now = start + Duration::from_millis(ms);
            sent += if budget.try_spend(700, now) { 700 } else { 0 };
        }
        assert!(
            (100_000..=111_000).contains(&sent),
            "{sent} bytes in 10 s and one burst"
        );
    }

    #[test]
    fn responses_count_but_block_new_exchanges_only_briefly() {
        let start = sys::now();
        let mut budget = Budget::new(10_000, start);
        budget.spend(10_000_000, start);
        assert!(!budget.try_spend(1, start));
        assert!(budget.try_spend(1, start + Duration::from_millis(501)));
    }

    fn decisions(living: usize, times: usize) -> Vec<bool> {
        let start = sys::now();
        let mut rounds = RoundLimiter::new(start);
        let at = |time: usize| start + Duration::from_millis(30) * u32::try_from(time).unwrap();
        (0..times)
            .map(|time| rounds.should_begin_exchange(at(time), || living))
            .collect()
    }

    fn share(decisions: impl Iterator<Item = bool> + Clone) -> f64 {
        decisions.clone().filter(|begins| *begins).count() as f64 / decisions.count() as f64
    }

    #[test]
    fn small_clusters_begin_every_exchange_and_large_ones_half() {
        for (living, expected) in [(0, 1.0), (4, 1.0), (8, 1.0), (12, 0.667), (16, 0.5), (127, 0.5)] {
            let share = share(decisions(living, 10_000).into_iter());
            assert!((share - expected).abs() < 0.01, "{share} with {living}");
        }
    }

    #[test]
    fn the_skipped_exchanges_are_spread_evenly() {
        let decisions = decisions(100, 10_000);
        for (of, at) in (1..=6).flat_map(|of| (0..of).map(move |at| (of, at))) {
            let share = share(decisions.iter().skip(at).step_by(of).copied());
            assert!((share - 0.5).abs() < 0.02, "{share} of place {at} of {of}");
        }
        let longest_pause = decisions.split(|begins| *begins).map(<[bool]>::len).max();
        assert_eq!(
            longest_pause,
            Some(2),
            "a peer must not be silent for a whole round of chitchat"
        );
    }

    #[test]
    fn a_cluster_that_shrinks_begins_every_exchange_again() {
        let start = sys::now();
        let mut rounds = RoundLimiter::new(start);
        let mut all = |seconds: u64, living: usize| {
            (0..100).all(|_| rounds.should_begin_exchange(start + Duration::from_secs(seconds), || living))
        };
        assert!(!all(0, 100));
        assert!(all(1, 5));
    }
}
