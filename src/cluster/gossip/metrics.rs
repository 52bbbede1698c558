//! Gossip metrics, for `/metrics` and for tests of the traffic limits.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// Totals since the peer started.
#[derive(Debug, Default)]
pub struct GossipCounters {
    messages_sent: AtomicU64,
    bytes_sent: AtomicU64,
    messages_received: AtomicU64,
    bytes_received: AtomicU64,
    over_budget: AtomicU64,
    unreadable: AtomicU64,
    refused: AtomicU64,
    left_out: AtomicU64,
    values_unreadable: AtomicU64,
    peers_refused: AtomicU64,
}

/// A snapshot of [`GossipCounters`].
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct GossipCounts {
    /// Number of gossip messages that were passed to the link.
    pub messages_sent: u64,
    /// Bytes of the messages passed to the link.
    pub bytes_sent: u64,
    /// Number of gossip messages that were received.
    pub messages_received: u64,
    /// Bytes of the gossip messages that were received.
    pub bytes_received: u64,
    /// Number of gossip exchanges that were not begun because of the limit on bytes per second.
    pub over_budget: u64,
    /// Messages that could not be read.
    pub unreadable: u64,
    /// Messages rejected because their content is invalid or too large.
    pub refused: u64,
    /// Ids and values removed from messages because there are too many.
    pub left_out: u64,
    /// Values that could not be read, in readable messages.
    pub values_unreadable: u64,
    /// Times that a new peer was ignored because the maximum number of peers is known.
    pub peers_refused: u64,
}

impl GossipCounters {
    /// Returns the current totals.
    pub fn read(&self) -> GossipCounts {
        GossipCounts {
            messages_sent: self.messages_sent.load(Relaxed),
            bytes_sent: self.bytes_sent.load(Relaxed),
            messages_received: self.messages_received.load(Relaxed),
            bytes_received: self.bytes_received.load(Relaxed),
            over_budget: self.over_budget.load(Relaxed),
            unreadable: self.unreadable.load(Relaxed),
            refused: self.refused.load(Relaxed),
            left_out: self.left_out.load(Relaxed),
            values_unreadable: self.values_unreadable.load(Relaxed),
            peers_refused: self.peers_refused.load(Relaxed),
        }
    }

    pub(super) fn count_sent(&self, bytes: usize) {
        self.messages_sent.fetch_add(1, Relaxed);
        self.bytes_sent.fetch_add(bytes as u64, Relaxed);
    }

    pub(super) fn count_received(&self, bytes: usize) {
        self.messages_received.fetch_add(1, Relaxed);
        self.bytes_received.fetch_add(bytes as u64, Relaxed);
    }

    pub(super) fn count_skipped_exchange(&self) {
        self.over_budget.fetch_add(1, Relaxed);
    }

    pub(super) fn count_unreadable_message(&self) {
        self.unreadable.fetch_add(1, Relaxed);
    }

    pub(super) fn count_rejected_message(&self) {
        self.refused.fetch_add(1, Relaxed);
    }

    pub(super) fn count_removed_parts(&self, parts: u64) {
        self.left_out.fetch_add(parts, Relaxed);
    }

    /// Sets the totals that the reader and the membership count.
    pub(super) fn set_ignored_totals(&self, values_unreadable: u64, peers_refused: u64) {
        self.values_unreadable.store(values_unreadable, Relaxed);
        self.peers_refused.store(peers_refused, Relaxed);
    }
}
