//! The connections to other peers, and the election messages on them.

use bytes::Bytes;
use evenkeel_core::model::PeerId;

use super::{Elector, ElectorStep};
use crate::election::event::Event;
use crate::link::{Channel, LinkEvent, LinkState, MessageTarget, ReceivedMessage};
use crate::wire::{ElectionMessage, Message};

impl Elector {
    pub(super) fn on_message(&mut self, received: &ReceivedMessage, step: &mut ElectorStep) {
        match ElectionMessage::decode(&received.bytes) {
            Ok(message) => {
                self.log_heartbeat_if_rejected(&received.from, &message);
                self.handle_event(Event::Received { from: received.from.clone(), message }, step);
            }
            Err(error) => {
                tracing::debug!(peer = %received.from, %error, "Cannot decode an election message from another peer");
            }
        }
    }

    /// Logs a heartbeat of a previous leader, which the machine rejects.
    fn log_heartbeat_if_rejected(&mut self, from: &PeerId, message: &ElectionMessage) {
        let is_late = matches!(message.content, Message::Heartbeat { .. }) && message.term < self.machine.term();
        let rejected = (from.clone(), message.term);
        if is_late && self.last_rejected.as_ref() != Some(&rejected) {
            let (of, now) = (message.term, self.machine.term());
            tracing::warn!(peer = %from, term = %of, own_term = %now, "Rejected a heartbeat from an earlier term");
            self.last_rejected = Some(rejected);
        }
    }

    pub(super) fn on_link_event(&mut self, event: LinkEvent, step: &mut ElectorStep) {
        match event {
            LinkEvent::Up { peer, .. } => self.handle_event(Event::Linked(peer), step),
            LinkEvent::Lost { peer, .. } | LinkEvent::Closed { peer, .. } => {
                self.handle_event(Event::Unlinked(peer), step);
            }
            LinkEvent::Missed => self.refresh_links(step),
            LinkEvent::RedialFailed { .. } | LinkEvent::Refused { .. } => {}
        }
    }

    pub(super) fn refresh_links(&mut self, step: &mut ElectorStep) {
        let Some(link) = &self.context.link else { return };
        let links = link.known().peers;
        let is_known = |peer: &PeerId| links.iter().any(|link| link.id == *peer);
        let forgotten: Vec<PeerId> = self.machine.linked.iter().filter(|peer| !is_known(peer)).cloned().collect();
        for peer in forgotten {
            self.handle_event(Event::Unlinked(peer), step);
        }
        for link in links {
            let is_up = link.state == LinkState::Up;
            self.handle_event(if is_up { Event::Linked(link.id) } else { Event::Unlinked(link.id) }, step);
        }
    }

    pub(super) fn send(&self, to: PeerId, message: &ElectionMessage) {
        let Some(link) = &self.context.link else { return };
        match message.encode() {
            Ok(bytes) => link.send(MessageTarget::Peer(to), Channel::Election, Bytes::from(bytes)),
            Err(error) => tracing::error!(%error, "Cannot encode an election message for another peer"),
        }
    }
}
