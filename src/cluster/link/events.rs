//! Events of links, delivered to each subscriber in order. No event is lost without notice.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, Weak};

use evenkeel_core::model::bounds::LINK_EVENTS_MAX;
use evenkeel_core::model::{PeerId, RegionName};
use evenkeel_core::sys;
use tokio::sync::Notify;

use crate::wire::RejectReason;

/// An event of a link.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum LinkEvent {
    /// The link to a peer is up: both sides have accepted the hello of the other.
    Up {
        /// Id of the peer to which the link is up.
        peer: PeerId,
        /// Incarnation of the peer to which the link is up.
        incarnation: u64,
        /// Region of the peer to which the link is up.
        region: RegionName,
        /// Address at which the peer can be dialed.
        address: SocketAddr,
    },
    /// The link to a peer was lost. Unless the peer closed it on shutdown, it is dialed again, and [`LinkEvent::Up`] or
    /// [`LinkEvent::RedialFailed`] follows.
    Lost {
        /// Id of the peer whose link was lost.
        peer: PeerId,
        /// Incarnation of the peer whose link was lost.
        incarnation: u64,
        /// True if the peer closed the link itself.
        said_goodbye: bool,
    },
    /// This peer has closed the link to a peer that is gone for good or belongs to another cluster. It does not dial
    /// that peer again.
    Closed {
        /// Id of the peer whose link was closed.
        peer: PeerId,
        /// Incarnation of the peer whose link was closed.
        incarnation: u64,
    },
    /// The first dial after the loss of a peer failed. This event appears once, while dialing continues.
    RedialFailed {
        /// Id of the peer that could not be dialed.
        peer: PeerId,
        /// Incarnation of the peer when it was linked.
        incarnation: u64,
    },
    /// A connection between two peers was rejected. This event appears once a minute for each reason and address; the
    /// counters include all rejections.
    Refused {
        /// Reason for the rejection.
        reason: RejectReason,
        /// Address of the other peer.
        address: SocketAddr,
        /// True if the other peer rejected this one, false if this peer rejected the other one.
        by_other: bool,
    },
    /// The subscriber was too slow and events were dropped: read the state of all links.
    Missed,
}

/// A subscription to the events of all links.
#[derive(Debug)]
pub struct LinkEvents(Arc<LinkEventQueue>);

impl LinkEvents {
    /// Returns the next event. It waits forever once the link is closed.
    ///
    /// The future is cancel safe: no event is lost if it is dropped.
    pub async fn next(&mut self) -> LinkEvent {
        loop {
            if let Some(event) = self.try_next() {
                return event;
            }
            // An event since the last check has left a notification, so this does not wait.
            self.0.changed.notified().await;
        }
    }

    /// Waits for the next event, and passes it to the function `to_event` together with the subscription. This is the
    /// effect by which a part listens to links.
    pub async fn into_next<E>(mut self, to_event: fn(LinkEvent, Self) -> E) -> E {
        let event = self.next().await;
        to_event(event, self)
    }

    /// Returns the next event, if there is one already.
    pub fn try_next(&mut self) -> Option<LinkEvent> {
        sys::lock(&self.0.waiting).pop_front()
    }
}

#[derive(Debug, Default)]
struct LinkEventQueue {
    waiting: Mutex<VecDeque<LinkEvent>>,
    changed: Notify,
}

/// All subscriptions. A dropped one is removed at the next event.
#[derive(Debug, Default)]
pub(super) struct LinkSubscribers(Vec<Weak<LinkEventQueue>>);

impl LinkSubscribers {
    pub(super) fn subscribe(&mut self) -> LinkEvents {
        let queue = Arc::new(LinkEventQueue::default());
        self.0.push(Arc::downgrade(&queue));
        LinkEvents(queue)
    }

    pub(super) fn send(&mut self, event: &LinkEvent) {
        self.0.retain(|queue| {
            let Some(queue) = queue.upgrade() else { return false };
            let mut waiting = sys::lock(&queue.waiting);
            if waiting.len() < LINK_EVENTS_MAX {
                waiting.push_back(event.clone());
            } else {
                waiting.clear();
                waiting.push_back(LinkEvent::Missed);
            }
            drop(waiting);
            queue.changed.notify_one();
            true
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lost(incarnation: u64) -> LinkEvent {
        LinkEvent::Lost {
            peer: "a".parse().unwrap(),
            incarnation,
            said_goodbye: false,
        }
    }

    #[tokio::test]
    async fn every_subscriber_gets_all_events_in_order() {
        let mut subscribers = LinkSubscribers::default();
        let (mut first, mut second) = (subscribers.subscribe(), subscribers.subscribe());
        let sent = [lost(1), lost(2)];
        sent.iter().for_each(|event| subscribers.send(event));
        for events in [&mut first, &mut second] {
            assert_eq!([events.next().await, events.next().await], sent);
            assert_eq!(events.try_next(), None);
        }
    }

    #[test]
    fn a_slow_subscriber_is_notified_of_missed_events() {
        let mut subscribers = LinkSubscribers::default();
        let mut events = subscribers.subscribe();
        for at in 0..=LINK_EVENTS_MAX {
            subscribers.send(&lost(at as u64));
        }
        subscribers.send(&lost(7));
        assert_eq!(events.try_next(), Some(LinkEvent::Missed));
        assert_eq!(events.try_next(), Some(lost(7)));
        assert_eq!(events.try_next(), None);
    }

    #[test]
    fn dropped_subscribers_are_removed() {
        let mut subscribers = LinkSubscribers::default();
        drop(subscribers.subscribe());
        subscribers.send(&lost(1));
        assert!(subscribers.0.is_empty());
    }
}
