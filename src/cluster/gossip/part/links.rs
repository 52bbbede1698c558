//! Updates the state of other peers when their links change.

use super::{Gossip, log_changes};
use crate::gossip::membership::LinkStatus;
use crate::link::{LinkEvent, LinkState};
use crate::wire::RejectReason;
use std::time::Instant;

impl Gossip {
    pub(super) fn on_link_event(&mut self, event: &LinkEvent, now: Instant) {
        let (peer, linked) = match event {
            LinkEvent::Up { peer, .. } => (peer, LinkStatus::Up),
            LinkEvent::Lost { peer, said_goodbye: true, .. } => (peer, LinkStatus::Closed),
            LinkEvent::Lost { peer, .. } => (peer, LinkStatus::Lost),
            LinkEvent::RedialFailed { peer, .. } => (peer, LinkStatus::Failed),
            LinkEvent::Refused { reason: RejectReason::OtherCluster, address, .. } => {
                self.memory.reader.ignore_peer_at(*address);
                self.must_sync = true;
                return;
            }
            // Gossip itself finds out which peers are gone or belong to another cluster.
            LinkEvent::Closed { .. } | LinkEvent::Refused { .. } => return,
            LinkEvent::Missed => return self.refresh_links(now),
        };
        log_changes(&self.memory.membership.update_link(peer, linked, now));
        self.must_sync = true;
    }

    /// Reads the state of every link from the table, after link events were missed.
    pub(super) fn refresh_links(&mut self, now: Instant) {
        for link in self.setup.link.known().peers {
            let linked = match link.state {
                LinkState::Up => LinkStatus::Up,
                LinkState::Dialing => LinkStatus::Lost,
                LinkState::Lost => LinkStatus::Failed,
            };
            log_changes(&self.memory.membership.update_link(&link.id, linked, now));
        }
    }
}
