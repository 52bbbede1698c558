//! The inputs with which a transient peer finds another cluster, and leaves its own.

use std::net::SocketAddr;
use std::time::Instant;

use super::LinkMachine;
use super::dialing::BACKOFF_MOST;
use crate::link::gate::{LinkGate, TRY_AGAIN};
use crate::link::outbox::Outbox;
use crate::wire::RejectReason;

impl LinkMachine {
    /// Sets which peers have to wait for a link.
    pub(in crate::link) fn set_gate(&mut self, gate: LinkGate, now: Instant) {
        self.gate = gate;
        if self.gate != LinkGate::Closed {
            return;
        }

        while let Some(id) = self.peers.keys().next().cloned() {
            self.remove_peer(&id, Some(TRY_AGAIN));
        }
        // A retired connection would deliver messages again as soon as its peer returns.
        self.accepted.clear();

        for target in self.targets.values_mut() {
            target.outbox = Outbox::default();
            target.wanted_until = now;
            target.refusal = None;
        }
    }

    /// Has an address dialed, and returns whether the previous dial has met another cluster there.
    pub(in crate::link) fn look_for_other_cluster(&mut self, address: SocketAddr, now: Instant) -> bool {
        self.keep_dialing(address, BACKOFF_MOST, now);
        self.start_due_dials(now);
        self.targets
            .get(&address)
            .is_some_and(|target| target.refusal == Some(RejectReason::OtherCluster))
    }
}
