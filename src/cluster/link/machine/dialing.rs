//! Dialing: the addresses to dial, the backoff after each failure, and the messages for peers that are not linked yet.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use evenkeel_core::model::PeerId;
use evenkeel_core::model::bounds::{DIAL_ADDRESSES_MAX, DIALS_IN_FLIGHT_MAX};

use super::{ConnectionToken, DialRefusal, LinkMachine, Output};
use crate::link::outbox::Outbox;
use crate::link::{LinkEvent, LinkGate};
use crate::wire::RejectReason;

/// The backoff after the first failed dial. It doubles with each further failure.
pub(super) const BACKOFF_FIRST: Duration = Duration::from_millis(100);
/// The longest backoff. After a network partition, peers are linked again within about this time, and are suspect until
/// then. A longer one would only save a packet every few seconds to hosts that are gone.
pub(super) const BACKOFF_MOST: Duration = Duration::from_secs(1);
/// Time for which a dial counts towards the maximum number of dials. A peer that takes longer is probably dead, and
/// must not delay the dials of living ones: if peers are far from each other, its dial fails only after 5 s.
pub(super) const COUNTED_DIAL_TIME: Duration = Duration::from_secs(1);
/// Time for which an address is not dialed after a dial that led to this peer itself. Later, the address may lead to
/// another peer, if it moves between machines or is that of a load balancer. Load balancers often send all packets of
/// one sender to the same peer until it is silent for five minutes.
pub(super) const OWN_ADDRESS_TIME: Duration = Duration::from_secs(360);

/// An address that is dialed while it is needed.
#[derive(Debug)]
pub(super) struct DialTarget {
    /// Id of the peer that responded there last.
    pub(super) peer: Option<PeerId>,
    pub(super) dialing: Option<ConnectionToken>,
    /// Start of the last dial.
    pub(super) dialed_at: Instant,
    pub(super) failures: u32,
    /// The reason for which the last finished dial was rejected, if it was.
    pub(super) refusal: Option<RejectReason>,
    pub(super) not_before: Instant,
    pub(super) wanted_until: Instant,
    /// True if the next dial is the first one after a loss, so that its failure is reported.
    pub(super) reports_failure: bool,
    /// True if this peer advertises the address itself.
    is_advertised: bool,
    /// End of the time for which the address is not dialed, because the last dial led to this peer itself.
    pub(super) own_until: Option<Instant>,
    /// Messages for the peer at this address.
    pub(super) outbox: Outbox,
}

impl DialTarget {
    fn new(now: Instant) -> Self {
        Self {
            peer: None,
            dialing: None,
            dialed_at: now,
            failures: 0,
            refusal: None,
            not_before: now,
            wanted_until: now,
            reports_failure: false,
            is_advertised: false,
            own_until: None,
            outbox: Outbox::default(),
        }
    }

    /// Returns whether the address leads to this peer itself, as far as it knows.
    pub(super) fn is_own(&self, now: Instant) -> bool {
        self.is_advertised || self.own_until.is_some_and(|until| now < until)
    }
}

impl LinkMachine {
    /// Delays the next dial of `address`, and drops the messages that waited for this dial. A dial that led to this
    /// peer itself, or that duplicates a link, is left out of the failure statistics. After a duplicate, the messages
    /// move to the outbox of the linked peer instead.
    pub(super) fn on_dial_failed(&mut self, address: SocketAddr, refused: Option<DialRefusal>, now: Instant) {
        let pause = self.random_backoff(address);
        let Some(target) = self.targets.get_mut(&address) else {
            return;
        };
        target.dialing = None;
        target.refusal = refused.as_ref().map(|refused| refused.reason);
        target.failures = target.failures.saturating_add(1);
        target.not_before = now + pause;
        let reports_failure = std::mem::take(&mut target.reports_failure);

        match refused {
            // The peer is linked through another connection, or about to be. This address belongs to it too.
            Some(DialRefusal {
                reason: RejectReason::Duplicate,
                peer: Some(id),
                ..
            }) if self.peers.contains_key(&id) => {
                self.assign_address_and_messages(address, &id);
            }
            Some(DialRefusal {
                reason: RejectReason::Itself,
                ..
            }) => {
                target.own_until = Some(now + OWN_ADDRESS_TIME);
                // Messages of a peer to itself do not count as dropped.
                drop(std::mem::take(&mut target.outbox));
            }
            _ => {
                self.counts.dials_failed += 1;
                // Only peers have their own counter of dropped messages; addresses have none.
                self.counts.drop_messages(&mut target.outbox, &mut 0);
                if let Some(id) = target.peer.clone() {
                    self.on_peer_not_reached(id, reports_failure);
                }
            }
        }
    }

    /// Drops the messages for a peer whose dial failed, and notifies the subscribers if `reports_failure` is true.
    /// Does nothing if the peer is linked through another connection.
    fn on_peer_not_reached(&mut self, id: PeerId, reports_failure: bool) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        if peer.link.is_some() {
            return;
        }

        self.counts.drop_messages(&mut peer.outbox, &mut peer.dropped);
        if reports_failure {
            let incarnation = peer.hello.incarnation;
            self.outputs
                .push_back(Output::Notify(LinkEvent::RedialFailed { peer: id, incarnation }));
        }
    }

    /// Assigns an address to a peer, and moves the messages for this address to the peer's outbox.
    pub(super) fn assign_address_and_messages(&mut self, address: SocketAddr, id: &PeerId) {
        let Some(target) = self.targets.get_mut(&address) else {
            return;
        };
        target.peer = Some(id.clone());
        let Some(peer) = self.peers.get_mut(id) else { return };
        for (channel, bytes) in target.outbox.drain() {
            if peer.outbox.push_evicting_oldest(channel, bytes) {
                peer.dropped += 1;
                self.counts.channels[channel as usize].dropped += 1;
            }
        }
    }

    /// Returns the backoff after a failure: a random 50 % to 100 % of a time that doubles with each failure, so that
    /// peers that lost each other do not dial at the same moment.
    pub(super) fn random_backoff(&mut self, address: SocketAddr) -> Duration {
        let failures = self.targets.get(&address).map_or(0, |target| target.failures);
        let pause = BACKOFF_FIRST.saturating_mul(1 << failures.min(10)).min(BACKOFF_MOST);
        pause.mul_f64(0.5 + self.rng.fraction() / 2.0)
    }

    pub(super) fn keep_dialing(&mut self, address: SocketAddr, how_long: Duration, now: Instant) {
        if let Some(target) = self.targets.get_mut(&address) {
            target.wanted_until = target.wanted_until.max(now + how_long);
        } else if let Some(target) = self.get_or_insert_target(address, now) {
            target.wanted_until = now + how_long;
        }
    }

    /// Dials the addresses that are due, as far as the limit on concurrent dials allows.
    pub(super) fn start_due_dials(&mut self, now: Instant) {
        while !self.is_closed && self.next_dial_slot(now) <= now {
            let Some(address) = self.longest_due_address(now) else {
                return;
            };

            let token = self.new_token();
            let target = self.targets.get_mut(&address).expect("it was found there");
            target.dialing = Some(token);
            target.dialed_at = now;
            self.counts.dials += 1;
            self.outputs.push_back(Output::Dial { token, address });
        }
    }

    /// Returns the address whose backoff ended first, among those that need a dial now.
    fn longest_due_address(&self, now: Instant) -> Option<SocketAddr> {
        self.targets
            .iter()
            .filter(|(_, target)| self.needs_dial(target, now) && target.not_before <= now)
            .min_by_key(|(address, target)| (target.not_before, **address))
            .map(|(address, _)| *address)
    }

    pub(super) fn needs_dial(&self, target: &DialTarget, now: Instant) -> bool {
        let is_linked = || target.peer.as_ref().is_some_and(|id| self.connection_to(id).is_some());
        target.dialing.is_none() && !target.is_own(now) && target.wanted_until > now && !is_linked()
    }

    /// Returns the time when another dial may start: `now`, unless the maximum number of dials started recently.
    pub(super) fn next_dial_slot(&self, now: Instant) -> Instant {
        let dialing = self.targets.values().filter(|target| target.dialing.is_some());
        let counted_until = dialing
            .map(|target| target.dialed_at + COUNTED_DIAL_TIME)
            .filter(|until| *until > now);
        let counted_until: Vec<Instant> = counted_until.collect();
        if counted_until.len() < DIALS_IN_FLIGHT_MAX {
            now
        } else {
            counted_until.into_iter().min().unwrap_or(now)
        }
    }

    /// Returns the address of a dial that has not finished.
    pub(super) fn dialed_address(&self, token: ConnectionToken) -> Option<SocketAddr> {
        self.targets
            .iter()
            .find(|(_, target)| target.dialing == Some(token))
            .map(|(address, _)| *address)
    }

    /// Returns the peer at an address, if it is known and still valid.
    pub(super) fn peer_at(&self, address: SocketAddr) -> Option<PeerId> {
        let id = self.targets.get(&address)?.peer.as_ref()?;
        let peer = self.peers.get(id)?;
        (peer.link.is_some() || peer.hello.advertised.get() == address).then(|| id.clone())
    }

    /// Returns the peer that answers at an address, which may be this one. While that is unknown, dials the address.
    pub(in crate::link) fn identify(&mut self, address: SocketAddr, now: Instant) -> Option<PeerId> {
        if self.get_or_insert_target(address, now)?.is_own(now) {
            return Some(self.own.id.clone());
        }

        let linked = self.peer_at(address).filter(|id| self.connection_to(id).is_some());
        if linked.is_none() && self.gate != LinkGate::Closed {
            self.keep_dialing(address, BACKOFF_MOST, now);
            self.start_due_dials(now);
        }
        linked
    }

    /// Returns the addresses that are still wanted, and whose last dial got no response.
    pub(super) fn silent_addresses(&self, now: Instant) -> Vec<SocketAddr> {
        let is_silent = |target: &DialTarget| {
            let is_linked = target.peer.as_ref().is_some_and(|id| self.connection_to(id).is_some());
            target.failures > 0 && target.refusal.is_none() && target.wanted_until > now && !is_linked
        };
        let silent = self.targets.iter().filter(|(_, target)| is_silent(target));
        silent.map(|(address, _)| *address).collect()
    }

    /// Returns the addresses that lead to a linked peer which advertises another one.
    pub(super) fn aliases(&self) -> Vec<(SocketAddr, PeerId)> {
        let mut aliases = Vec::new();
        for (&address, target) in &self.targets {
            if let Some(peer) = target.peer.as_ref().and_then(|id| self.peers.get(id))
                && peer.link.is_some()
                && peer.hello.advertised.get() != address
            {
                aliases.push((address, peer.hello.id.clone()));
            }
        }
        aliases
    }

    /// Returns the entry of an address, and creates it if necessary. In a full table, the new entry replaces an idle
    /// entry; returns `None` if no entry is idle.
    pub(super) fn get_or_insert_target(&mut self, address: SocketAddr, now: Instant) -> Option<&mut DialTarget> {
        let is_known = self.targets.contains_key(&address);
        if !is_known && self.targets.len() == DIAL_ADDRESSES_MAX {
            let evicted = self.longest_idle_address(now)?;
            self.targets.remove(&evicted);
        }

        let own_address = self.own.advertised.get();
        Some(self.targets.entry(address).or_insert_with(|| DialTarget {
            is_advertised: address == own_address,
            ..DialTarget::new(now)
        }))
    }

    /// Returns the address that has not been needed for the longest time, apart from this peer's own addresses.
    fn longest_idle_address(&self, now: Instant) -> Option<SocketAddr> {
        let is_idle = |target: &DialTarget| target.dialing.is_none() && target.wanted_until <= now;
        self.targets
            .iter()
            .filter(|(_, target)| is_idle(target) && !target.is_own(now))
            .min_by_key(|(_, target)| target.wanted_until)
            .map(|(address, _)| *address)
    }
}
