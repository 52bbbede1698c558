//! The transport of chitchat over the link.
//!
//! The only task of chitchat awaits `send` for several peers in each round, so `send` only enqueues: the link dials and
//! writes in its own tasks, and drops the oldest messages. `recv` never fails, because an error would end gossip
//! permanently.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use chitchat::transport::{Socket, Transport};
use chitchat::{ChitchatId, ChitchatMessage, Deserializable, Serializable};
use evenkeel_core::model::ClusterName;
use evenkeel_core::sys;
use tokio::sync::{OwnedMutexGuard, mpsc};

use super::budget::Budget;
use super::guard::MessageFilter;
use super::metrics::GossipCounters;
use super::rounds::RoundLimiter;
use super::settings::GossipTiming;
use crate::link::{Channel, Link, MessageTarget, ReceivedMessage};

/// The transport from which chitchat opens its socket.
pub(super) struct LinkTransport {
    pub(super) link: Arc<dyn Link>,
    pub(super) inbox: Arc<tokio::sync::Mutex<mpsc::Receiver<ReceivedMessage>>>,
    pub(super) counts: Arc<GossipCounters>,
    pub(super) own: ChitchatId,
    pub(super) cluster: ClusterName,
    pub(super) timing: GossipTiming,
}

/// The socket. While it exists, nothing else can read the inbox.
struct LinkSocket {
    link: Arc<dyn Link>,
    inbox: OwnedMutexGuard<mpsc::Receiver<ReceivedMessage>>,
    counts: Arc<GossipCounters>,
    budget: Budget,
    guard: MessageFilter,
    rounds: RoundLimiter,
    /// Time without a new heartbeat after which a peer does not count as living.
    detection: Duration,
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
            rounds: RoundLimiter::new(now),
            detection: self.timing.detection_time(),
            guard: MessageFilter::new(self.cluster.as_str(), &self.own, self.timing.retention_max(), now)?,
        }))
    }
}

#[async_trait]
impl Socket for LinkSocket {
    async fn send(&mut self, to: SocketAddr, message: ChitchatMessage) -> anyhow::Result<()> {
        let begins = matches!(message, ChitchatMessage::Syn { .. });
        let now = sys::now();
        if begins && !self.rounds.should_begin_exchange(now, || self.guard.count_living(now, self.detection)) {
            return Ok(());
        }
        let mut bytes = Vec::new();
        message.serialize(&mut bytes);
        if begins && !self.budget.try_spend(bytes.len(), now) {
            self.counts.count_skipped_exchange();
            return Ok(());
        }
        if !begins {
            self.budget.spend(bytes.len(), now);
        }
        self.counts.count_sent(bytes.len());
        self.link.send(MessageTarget::Address(to), Channel::Gossip, Bytes::from(bytes));
        Ok(())
    }

    async fn recv(&mut self) -> anyhow::Result<(SocketAddr, ChitchatMessage)> {
        loop {
            let Some(received) = self.inbox.recv().await else {
                // The link is closed, so this peer is about to stop.
                return std::future::pending().await;
            };
            self.counts.count_received(received.bytes.len());
            let (from, bytes) = (&received.from, &received.bytes[..]);
            let admitted = match self.guard.filter(from, received.address, bytes, sys::now()) {
                Ok(admitted) => admitted,
                Err(refused) => {
                    tracing::debug!(peer = %from, why = %refused, "Rejected a gossip message from another peer");
                    if refused.is_unreadable() {
                        self.counts.count_unreadable_message();
                    } else {
                        self.counts.count_rejected_message();
                    }
                    continue;
                }
            };
            if admitted.left_out > 0 {
                tracing::debug!(peer = %from, parts = admitted.left_out, "Ignored parts of a gossip message: the peer \
                    has sent too much data");
                self.counts.count_removed_parts(admitted.left_out);
            }
            match ChitchatMessage::deserialize(&mut &admitted.bytes[..]) {
                Ok(message) => return Ok((received.address, message)),
                Err(error) => {
                    tracing::debug!(peer = %from, %error, "Cannot decode a gossip message from another peer");
                    self.counts.count_unreadable_message();
                }
            }
        }
    }
}
