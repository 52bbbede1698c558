//! Queued messages for one peer: a few per channel. A new message displaces the oldest.

use std::collections::VecDeque;

use bytes::Bytes;
use evenkeel_core::model::bounds::OUTBOX_MESSAGES_MAX;

use super::Channel;

#[derive(Debug, Default)]
pub(super) struct Outbox([VecDeque<Bytes>; Channel::ALL.len()]);

impl Outbox {
    /// Adds a message. Returns whether it displaced an older one.
    pub(super) fn push_evicting_oldest(&mut self, channel: Channel, bytes: Bytes) -> bool {
        let waiting = &mut self.0[channel as usize];
        let full = waiting.len() == messages_max(channel);
        if full {
            waiting.pop_front();
        }
        waiting.push_back(bytes);
        full
    }

    pub(super) fn pop(&mut self, channel: Channel) -> Option<Bytes> {
        self.0[channel as usize].pop_front()
    }

    /// Removes and returns all messages, the oldest of each channel first.
    pub(super) fn drain(&mut self) -> impl Iterator<Item = (Channel, Bytes)> {
        Channel::ALL
            .into_iter()
            .zip(&mut self.0)
            .flat_map(|(channel, waiting)| std::mem::take(waiting).into_iter().map(move |bytes| (channel, bytes)))
    }
}

/// Returns the maximum number of messages on a channel. Catalogs are large, and only the newest counts.
fn messages_max(channel: Channel) -> usize {
    if channel == Channel::Catalog {
        1
    } else {
        OUTBOX_MESSAGES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_channel_drops_its_oldest_message() {
        let mut outbox = Outbox::default();
        let message = |at: usize| Bytes::from(at.to_string());
        for at in 0..OUTBOX_MESSAGES_MAX {
            assert!(!outbox.push_evicting_oldest(Channel::Gossip, message(at)));
        }
        assert!(
            !outbox.push_evicting_oldest(Channel::Hint, message(0)),
            "each channel has its own limit"
        );
        assert!(outbox.push_evicting_oldest(Channel::Gossip, message(OUTBOX_MESSAGES_MAX)));
        assert_eq!(outbox.pop(Channel::Gossip), Some(message(1)));
        assert_eq!(outbox.drain().count(), OUTBOX_MESSAGES_MAX);
        assert_eq!(outbox.pop(Channel::Gossip), None);
    }

    #[test]
    fn a_new_catalog_replaces_a_waiting_one() {
        let mut outbox = Outbox::default();
        assert!(!outbox.push_evicting_oldest(Channel::Catalog, Bytes::from_static(b"old")));
        assert!(outbox.push_evicting_oldest(Channel::Catalog, Bytes::from_static(b"new")));
        assert_eq!(
            outbox.drain().collect::<Vec<_>>(),
            [(Channel::Catalog, Bytes::from_static(b"new"))]
        );
    }
}
