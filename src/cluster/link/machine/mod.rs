//! The state machine of the links of this peer: it decides which peers are dialed and when, which of two connections
//! stays, and which peers are rejected.
//!
//! It is pure. Connections are only names (tokens) here. A shell (`quic/`, `memory/`) opens and closes them, exchanges
//! the hellos, reports the results and executes the outputs in order. The machine has no access to sockets, clocks or
//! certificates: the shell passes the time, and whether a certificate matches the id of a hello.
//!
//! All inputs use the same few rules on one table of peers and one of addresses (`machine/dialing.rs`). Independent
//! parts are in files of their own: the choice between two connections (`tie_break.rs`), queued messages (`outbox.rs`)
//! and rejections (`rejections.rs`).
//!
//! Life of a connection: [`LinkMachine::new_token`] or [`Output::Dial`] assigns the token; [`LinkMachine::on_hello`]
//! passes the hello of the other peer; [`Output::Accept`] or [`Output::Reject`] is the decision;
//! [`LinkMachine::on_connection_closed`] reports the end, whatever its cause.

use std::cmp::Ordering;
use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use evenkeel_core::model::bounds::PEERS_MAX;
use evenkeel_core::model::{ClusterId, PeerId};
use evenkeel_core::sys::Rng;

use self::dialing::{BACKOFF_FIRST, DialTarget};
use self::taken_ids::TakenIds;
use super::gate::{LinkGate, TRY_AGAIN};
use super::outbox::Outbox;
use super::rejections::Refusals;
use super::tie_break::{CompetingConnection, ConnectionChoice, ConnectionSide, choose_connection};
use super::{Channel, LinkCounts, LinkEvent, LinkState, LinkTiming, LinksSnapshot, MessageTarget, PeerLink};
use crate::wire::{Hello, RejectReason};

mod dialing;
mod other_clusters;
mod taken_ids;

/// Time for which an address is dialed after a message to it.
const DIAL_TIME_AFTER_MESSAGE: Duration = Duration::from_secs(30);
/// Time for which a lost peer is dialed even if there are no messages to it.
const DIAL_TIME_AFTER_LOSS: Duration = Duration::from_secs(600);
/// Time for which a peer that shut down is not dialed: it is ending, and may be restarted.
const PAUSE_AFTER_GOODBYE: Duration = Duration::from_millis(500);

/// The name of a connection, or of a dial, at this peer.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub(super) struct ConnectionToken(u64);

/// An output of the state machine. The shell executes them in order.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum Output {
    /// Dial this address and send the hello.
    Dial {
        token: ConnectionToken,
        address: SocketAddr,
    },
    /// Check whether the connection `old` still works, within the ping timeout, and report the result with
    /// [`LinkMachine::on_ping_result`].
    Ping {
        old: ConnectionToken,
        newcomer: ConnectionToken,
    },
    /// Accept the connection: send the welcome if the other peer dialed, and carry messages.
    Accept { token: ConnectionToken },
    /// Send this reason to the other peer, and close the connection.
    Reject {
        token: ConnectionToken,
        reason: RejectReason,
    },
    /// Another connection has replaced this one: send nothing more on it, read what is in transit, and close it.
    Retire { token: ConnectionToken },
    /// Close the accepted connection, with the reason of a rejection or as on a shutdown.
    Close {
        token: ConnectionToken,
        reason: Option<RejectReason>,
    },
    /// Send this event to all subscribers.
    Notify(LinkEvent),
}

/// A new connection on which the other peer has sent its hello.
#[derive(Clone, Debug)]
pub(super) struct NewConnection {
    pub(super) token: ConnectionToken,
    pub(super) side: ConnectionSide,
    /// Source address of its packets.
    pub(super) remote: SocketAddr,
    pub(super) hello: Hello,
    /// True if its certificate contains this id and the name of this cluster.
    pub(super) is_named: bool,
}

/// The reason why a connection attempt was rejected.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct DialRefusal {
    pub(super) reason: RejectReason,
    /// True if the other peer rejected this one, false if this peer rejected the other one.
    pub(super) by_other: bool,
    /// Id of the other peer, if known.
    pub(super) peer: Option<PeerId>,
}

/// The way in which an accepted connection ended.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum CloseCause {
    /// The other peer closed it on shutdown.
    Goodbye,
    /// The other peer rejected this one afterwards.
    Refused(RejectReason),
    /// Nothing was received for too long, or the other peer no longer knows the connection.
    Lost,
}

/// The state machine of all links.
#[derive(Debug)]
pub(super) struct LinkMachine {
    own: Hello,
    rng: Rng,
    peers: BTreeMap<PeerId, LinkedPeer>,
    targets: BTreeMap<SocketAddr, DialTarget>,
    /// The peer of each accepted connection that has not ended.
    accepted: BTreeMap<ConnectionToken, PeerId>,
    /// New connections that wait for the ping result of an older one.
    waiting: BTreeMap<ConnectionToken, NewConnection>,
    /// The peers whose links have other timeouts than those of the preset.
    timings: BTreeMap<PeerId, LinkTiming>,
    gate: LinkGate,
    refusals: Refusals,
    taken_ids: TakenIds,
    counts: LinkCounts,
    outputs: VecDeque<Output>,
    last_token: u64,
    is_closed: bool,
}

/// A peer that is or was linked, with the messages that wait for it.
#[derive(Debug)]
struct LinkedPeer {
    hello: Hello,
    link: Option<(ConnectionToken, ConnectionSide)>,
    since: Instant,
    heard_at: Instant,
    outbox: Outbox,
    dropped: u64,
}

impl LinkMachine {
    pub(super) fn new(own: Hello, rng: Rng) -> Self {
        Self {
            own,
            rng,
            peers: BTreeMap::new(),
            targets: BTreeMap::new(),
            accepted: BTreeMap::new(),
            waiting: BTreeMap::new(),
            timings: BTreeMap::new(),
            gate: LinkGate::Open,
            refusals: Refusals::default(),
            taken_ids: TakenIds::default(),
            counts: LinkCounts::default(),
            outputs: VecDeque::new(),
            last_token: 0,
            is_closed: false,
        }
    }

    // Inputs of the shell.

    /// Assigns a token to an incoming connection, before its hello.
    pub(super) fn new_token(&mut self) -> ConnectionToken {
        self.last_token += 1;
        ConnectionToken(self.last_token)
    }

    /// Queues a message, and dials its destination if that is not linked. Returns the connection that will carry the
    /// message; `None` if the message waits for a dial or was dropped.
    pub(super) fn send(
        &mut self,
        to: &MessageTarget,
        channel: Channel,
        bytes: Bytes,
        now: Instant,
    ) -> Option<ConnectionToken> {
        let counts = &mut self.counts.channels[channel as usize];
        if bytes.len() > channel.bytes_max() {
            counts.oversized += 1;
            return None;
        }
        if self.is_closed || self.gate == LinkGate::Closed || !Channel::ONE_WAY.contains(&channel) {
            counts.dropped += 1;
            return None;
        }

        let (peer_id, address) = match to {
            MessageTarget::Peer(id) => {
                let Some(peer) = self.peers.get(id) else {
                    counts.dropped += 1;
                    return None;
                };
                (Some(id.clone()), peer.hello.advertised.get())
            }
            MessageTarget::Address(address) | MessageTarget::AddressDialedOnce(address) => {
                (self.peer_at(*address), *address)
            }
        };

        let dial_time = match to {
            MessageTarget::AddressDialedOnce(_) => BACKOFF_FIRST,
            MessageTarget::Address(_) | MessageTarget::Peer(_) => DIAL_TIME_AFTER_MESSAGE,
        };

        let Some(peer) = peer_id.and_then(|id| self.peers.get_mut(&id)) else {
            self.send_to_unknown_peer(address, channel, bytes, dial_time, now);
            return None;
        };

        let has_evicted = peer.outbox.push_evicting_oldest(channel, bytes);
        if has_evicted {
            peer.dropped += 1;
            self.counts.channels[channel as usize].dropped += 1;
        }
        if let Some((token, _)) = peer.link {
            return Some(token);
        }

        self.keep_dialing(address, dial_time, now);
        self.start_due_dials(now);
        None
    }

    /// Queues a message in the outbox of an address at which no peer is known, and dials the address. Ignores a
    /// message to this peer itself.
    fn send_to_unknown_peer(
        &mut self,
        address: SocketAddr,
        channel: Channel,
        bytes: Bytes,
        dial_time: Duration,
        now: Instant,
    ) {
        let has_dropped_message = match self.get_or_insert_target(address, now) {
            Some(target) if target.is_own(now) => return,
            Some(target) => target.outbox.push_evicting_oldest(channel, bytes),
            // The table of addresses is full.
            None => true,
        };
        if has_dropped_message {
            self.counts.channels[channel as usize].dropped += 1;
        }

        self.keep_dialing(address, dial_time, now);
        self.start_due_dials(now);
    }

    /// Returns the next message for this connection; `Err` if it no longer carries messages.
    pub(super) fn next_message(
        &mut self,
        token: ConnectionToken,
        channel: Channel,
    ) -> Result<Option<Bytes>, ConnectionRetiredError> {
        let peer = self
            .accepted
            .get(&token)
            .and_then(|id| self.peers.get_mut(id))
            .ok_or(ConnectionRetiredError)?;
        if peer.link.is_some_and(|(link, _)| link == token) {
            Ok(peer.outbox.pop(channel))
        } else {
            Err(ConnectionRetiredError)
        }
    }

    /// Processes the hello of the other peer on a new connection.
    pub(super) fn on_hello(&mut self, newcomer: NewConnection, now: Instant) {
        if self.is_closed {
            return;
        }
        if let Err(reason) = self.validate_hello(&newcomer) {
            self.reject(&newcomer, reason, now);
            return;
        }

        let Some(peer) = self.peers.get(&newcomer.hello.id) else {
            let has_room = self.evict_lost_peer_if_full();
            if has_room {
                self.accept(newcomer, now);
            } else {
                self.reject(&newcomer, RejectReason::Full, now);
            }
            return;
        };
        let Some((old, side)) = peer.link else {
            if self.taken_ids.must_wait(&newcomer.hello, peer.since, now) {
                self.reject(&newcomer, RejectReason::IdTaken, now);
            } else {
                self.accept(newcomer, now);
            }
            return;
        };

        // The peer is already linked, and only one of the two connections can stay.
        let existing = CompetingConnection {
            side,
            incarnation: peer.hello.incarnation,
        };
        let new = CompetingConnection {
            side: newcomer.side,
            incarnation: newcomer.hello.incarnation,
        };
        match choose_connection(&self.own.id, &newcomer.hello.id, existing, new) {
            ConnectionChoice::Replace => self.accept(newcomer, now),
            ConnectionChoice::IfOldIsDead(_) => {
                self.outputs.push_back(Output::Ping {
                    old,
                    newcomer: newcomer.token,
                });
                self.waiting.insert(newcomer.token, newcomer);
            }
        }
    }

    /// Accepts or rejects `newcomer`, a second connection with the same peer id as `old`. `answered` is true if the
    /// ping has shown that `old` still works.
    pub(super) fn on_ping_result(
        &mut self,
        old: ConnectionToken,
        newcomer: ConnectionToken,
        answered: bool,
        now: Instant,
    ) {
        let Some(newcomer) = self.waiting.remove(&newcomer) else {
            return;
        };
        // This peer may have learned its cluster id meanwhile.
        if let Err(reason) = self.validate_hello(&newcomer) {
            self.reject(&newcomer, reason, now);
            return;
        }

        let peer = self.peers.get(&newcomer.hello.id);
        let still_uses_old = |peer: &&LinkedPeer| peer.link.is_some_and(|(token, _)| token == old);
        let Some(peer) = peer.filter(still_uses_old) else {
            // The old connection was closed or replaced during the ping, so decide again.
            self.on_hello(newcomer, now);
            return;
        };

        if !answered {
            self.accept(newcomer, now);
        } else if peer.hello.incarnation != newcomer.hello.incarnation {
            // Two running processes use the same id.
            self.reject(&newcomer, RejectReason::IdTaken, now);
        } else if newcomer.side == ConnectionSide::Dialed {
            // The other peer has already accepted this duplicate connection, and may have sent messages on it.
            self.accept_and_retire(&newcomer, now);
        } else {
            self.reject(&newcomer, RejectReason::Duplicate, now);
        }
    }

    /// Processes the end of a connection that was not accepted: there was no response, or one side rejected the other.
    pub(super) fn on_connect_failed(&mut self, token: ConnectionToken, refused: Option<DialRefusal>, now: Instant) {
        self.waiting.remove(&token);
        if let Some(address) = self.dialed_address(token) {
            if let Some(DialRefusal { reason, by_other, .. }) = refused {
                self.record_refusal(reason, address, by_other, now);
            }
            self.on_dial_failed(address, refused, now);
        }
        self.start_due_dials(now);
    }

    /// Counts and reports a rejection before a hello could identify the other peer.
    pub(super) fn record_refusal(&mut self, reason: RejectReason, address: SocketAddr, by_other: bool, now: Instant) {
        if reason == RejectReason::IdTaken && by_other {
            self.taken_ids.record_own_refusal(address, now);
        }
        if !self.is_closed && reason.is_fault() && self.refusals.record(reason, address, by_other, now) {
            self.outputs.push_back(Output::Notify(LinkEvent::Refused {
                reason,
                address,
                by_other,
            }));
        }
    }

    /// Processes the end of an accepted connection.
    pub(super) fn on_connection_closed(&mut self, token: ConnectionToken, cause: CloseCause, now: Instant) {
        let Some(id) = self.accepted.remove(&token) else { return };
        let Some(peer) = self.peers.get_mut(&id) else { return };
        let is_current_link = peer.link.is_some_and(|(link, _)| link == token);
        if !is_current_link {
            return;
        }

        peer.link = None;
        peer.since = now;
        if self.is_closed {
            return;
        }

        let incarnation = peer.hello.incarnation;
        let address = peer.hello.advertised.get();
        let said_goodbye = cause == CloseCause::Goodbye;
        if said_goodbye {
            self.counts.drop_messages(&mut peer.outbox, &mut peer.dropped);
        } else {
            self.counts.losses += 1;
        }
        self.outputs.push_back(Output::Notify(LinkEvent::Lost {
            peer: id.clone(),
            incarnation,
            said_goodbye,
        }));
        if let CloseCause::Refused(reason) = cause {
            let by_other = true;
            self.record_refusal(reason, address, by_other, now);
        }

        self.schedule_redial(id, address, cause, now);
    }

    /// Dials a peer again whose link has ended, after a pause that depends on the cause.
    fn schedule_redial(&mut self, id: PeerId, address: SocketAddr, cause: CloseCause, now: Instant) {
        if let Some(target) = self.get_or_insert_target(address, now) {
            target.peer = Some(id);
            target.failures = 0;
            target.reports_failure = cause != CloseCause::Goodbye;
            target.not_before = match cause {
                CloseCause::Goodbye => now + PAUSE_AFTER_GOODBYE,
                CloseCause::Refused(_) => now + BACKOFF_FIRST,
                CloseCause::Lost => now,
            };
        }

        self.keep_dialing(address, DIAL_TIME_AFTER_LOSS, now);
        self.start_due_dials(now);
    }

    /// Records that an authenticated packet has arrived on a connection.
    pub(super) fn record_heard(&mut self, token: ConnectionToken, now: Instant) {
        if let Some(peer) = self.accepted.get(&token).and_then(|id| self.peers.get_mut(id)) {
            peer.heard_at = now;
        }
    }

    /// Dials all addresses that are due.
    pub(super) fn on_deadline(&mut self, now: Instant) {
        self.start_due_dials(now);
    }

    /// Closes the link to a peer and forgets the peer.
    pub(super) fn forget(&mut self, id: &PeerId) {
        self.remove_peer(id, None);
    }

    /// Stops the state machine, because the shell closes all connections: from now on, it dials and accepts no peers
    /// and reports no events.
    pub(super) fn close(&mut self) {
        self.is_closed = true;
        self.outputs.clear();
    }

    /// Sets the id of this cluster, and closes the links to peers of other clusters, which were accepted before the id
    /// was known.
    pub(super) fn set_cluster_id(&mut self, cluster_id: Option<ClusterId>, now: Instant) {
        self.own.cluster_id = cluster_id;
        let Some(cluster_id) = cluster_id else { return };

        let is_foreign = |peer: &LinkedPeer| peer.hello.cluster_id.is_some_and(|other_id| other_id != cluster_id);
        let linked = self
            .peers
            .iter()
            .filter(|(_, peer)| peer.link.is_some() && is_foreign(peer));
        let foreign: Vec<_> = linked
            .map(|(id, peer)| (id.clone(), peer.hello.advertised.get()))
            .collect();

        for (id, address) in foreign {
            self.remove_peer(&id, Some(RejectReason::OtherCluster));
            self.record_refusal(RejectReason::OtherCluster, address, false, now);
        }
    }

    /// Sets the peers whose links have other timeouts than those of the preset.
    pub(super) fn set_timings(&mut self, timings: BTreeMap<PeerId, LinkTiming>) {
        self.timings = timings;
    }

    // Queries of the shell.

    /// Returns the timeouts of a connection, at a peer whose preset has the timeouts `preset`.
    pub(super) fn timing_of(&self, token: ConnectionToken, preset: LinkTiming) -> LinkTiming {
        let own_timing = self.accepted.get(&token).and_then(|peer| self.timings.get(peer));
        own_timing.copied().unwrap_or(preset)
    }

    /// Returns the next output.
    pub(super) fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Returns whether the state machine was stopped.
    pub(super) fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Returns the time when [`LinkMachine::on_deadline`] is due.
    pub(super) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        if self.is_closed {
            return None;
        }
        let waiting = self.targets.values().filter(|target| self.needs_dial(target, now));
        waiting
            .map(|target| target.not_before)
            .min()
            .map(|due| due.max(self.next_dial_slot(now)))
    }

    /// Returns the hello of this peer.
    pub(super) fn own_hello(&self) -> &Hello {
        &self.own
    }

    /// Returns the peer of an accepted connection, and the address at which it can be dialed.
    pub(super) fn peer_of_connection(&self, token: ConnectionToken) -> Option<(PeerId, SocketAddr)> {
        let id = self.accepted.get(&token)?;
        self.peers.get(id).map(|peer| (id.clone(), peer.hello.advertised.get()))
    }

    /// Returns the connection to a peer.
    pub(super) fn connection_to(&self, id: &PeerId) -> Option<ConnectionToken> {
        self.peers.get(id)?.link.map(|(token, _)| token)
    }

    /// Returns the counters, so that the shell can add to them.
    pub(super) fn counts_mut(&mut self) -> &mut LinkCounts {
        &mut self.counts
    }

    /// Returns the state of all links. `measure` adds the values that only the shell can measure.
    pub(super) fn snapshot(&self, now: Instant, measure: impl Fn(ConnectionToken, &mut PeerLink)) -> LinksSnapshot {
        let describe = |(id, peer): (&PeerId, &LinkedPeer)| {
            let address = peer.hello.advertised.get();
            let is_dialing = || {
                self.targets
                    .get(&address)
                    .is_some_and(|target| target.dialing.is_some())
            };
            let mut link = PeerLink {
                id: id.clone(),
                region: peer.hello.region.clone(),
                address,
                remote: None,
                incarnation: peer.hello.incarnation,
                software: peer.hello.software.as_str().to_owned(),
                state: match peer.link {
                    Some(_) => LinkState::Up,
                    None if is_dialing() => LinkState::Dialing,
                    None => LinkState::Lost,
                },
                since: peer.since,
                dropped: peer.dropped,
                rtt: None,
                min_rtt: None,
                bytes_sent: 0,
                bytes_received: 0,
                datagrams_received: 0,
                heard_at: None,
                dial_refusal: None,
            };
            if let Some((token, _)) = peer.link {
                link.heard_at = Some(peer.heard_at);
                measure(token, &mut link);
            } else {
                link.dial_refusal = self.targets.get(&address).and_then(|target| target.refusal);
            }
            link
        };

        LinksSnapshot {
            peers: self.peers.iter().map(describe).collect(),
            aliases: self.aliases(),
            silent_addresses: self.silent_addresses(now),
            taken_ids: self.taken_ids.recent(&self.own.id, now),
            refusals: self.refusals.recent(now).collect(),
            counts: LinkCounts {
                refusals: self.refusals.totals(),
                ..self.counts
            },
            cluster_id: self.own.cluster_id,
        }
    }

    // Decisions.

    /// Checks that a hello comes from another peer of this cluster, whose certificate names the id that it claims.
    fn validate_hello(&self, newcomer: &NewConnection) -> Result<(), RejectReason> {
        let hello = &newcomer.hello;
        if hello.cluster != self.own.cluster {
            return Err(RejectReason::WrongCluster);
        }
        if !newcomer.is_named {
            return Err(RejectReason::WrongId);
        }
        if hello.software.is_too_old() {
            return Err(RejectReason::Version);
        }

        if hello.id == self.own.id {
            return Err(match hello.incarnation.cmp(&self.own.incarnation) {
                Ordering::Equal => RejectReason::Itself,
                Ordering::Greater => RejectReason::IdTaken,
                // This process is probably the clone, and must not make the original stand back.
                Ordering::Less => RejectReason::Duplicate,
            });
        }

        if !self.gate.admits(hello, newcomer.remote) {
            return Err(TRY_AGAIN);
        }
        match (hello.cluster_id, self.own.cluster_id) {
            (Some(peer_cluster), Some(own_cluster)) if peer_cluster != own_cluster => Err(RejectReason::OtherCluster),
            _ => Ok(()),
        }
    }

    fn accept(&mut self, newcomer: NewConnection, now: Instant) {
        self.taken_ids.record_link(&newcomer.hello, newcomer.remote);
        let NewConnection { token, side, hello, .. } = newcomer;
        let id = hello.id.clone();
        let incarnation = hello.incarnation;
        let region = hello.region.clone();
        let address = hello.advertised.get();

        let was_linked = self.retire_old_connection(&id, incarnation);

        let peer = self.peers.entry(id.clone()).or_insert_with(|| LinkedPeer {
            hello: hello.clone(),
            link: None,
            since: now,
            heard_at: now,
            outbox: Outbox::default(),
            dropped: 0,
        });
        peer.hello = hello;
        peer.heard_at = now;
        peer.link = Some((token, side));
        self.accepted.insert(token, id.clone());
        self.outputs.push_back(Output::Accept { token });

        if !was_linked {
            peer.since = now;
            self.counts.ups += 1;
            self.outputs.push_back(Output::Notify(LinkEvent::Up {
                peer: id.clone(),
                incarnation,
                region,
                address,
            }));
        }

        self.settle_dial_targets(token, address, &id, now);
        self.start_due_dials(now);
    }

    /// Retires the connection to a peer, if there is one. Returns true if it led to the same incarnation, so that the
    /// link stays up.
    fn retire_old_connection(&mut self, id: &PeerId, incarnation: u64) -> bool {
        let Some(peer) = self.peers.get(id) else { return false };
        let Some((old, _)) = peer.link else { return false };

        self.outputs.push_back(Output::Retire { token: old });
        if peer.hello.incarnation == incarnation {
            return true;
        }

        // A new incarnation replaces a linked one: first report the loss of the old one.
        self.counts.losses += 1;
        let lost = LinkEvent::Lost {
            peer: id.clone(),
            incarnation: peer.hello.incarnation,
            said_goodbye: false,
        };
        self.outputs.push_back(Output::Notify(lost));
        false
    }

    /// Ends the dial of an accepted connection. Assigns the dialed and the advertised address to its peer, and resets
    /// their backoff.
    fn settle_dial_targets(&mut self, token: ConnectionToken, advertised: SocketAddr, id: &PeerId, now: Instant) {
        let dialed = self.dialed_address(token);
        if let Some(target) = dialed.and_then(|address| self.targets.get_mut(&address)) {
            target.dialing = None;
        }

        let _ = self.get_or_insert_target(advertised, now);
        for address in dialed.into_iter().chain([advertised]) {
            if let Some(target) = self.targets.get_mut(&address) {
                target.failures = 0;
                target.reports_failure = false;
                target.not_before = now;
                target.own_until = None;
                target.refusal = None;
            }
            self.assign_address_and_messages(address, id);
        }
    }

    /// Accepts a dialed connection and retires it at once, because another connection stays. The other peer may have
    /// sent messages on it before it made the same decision, so they are read before the connection is closed.
    fn accept_and_retire(&mut self, newcomer: &NewConnection, now: Instant) {
        self.accepted.insert(newcomer.token, newcomer.hello.id.clone());
        self.outputs.push_back(Output::Accept { token: newcomer.token });
        self.outputs.push_back(Output::Retire { token: newcomer.token });
        self.fail_dial(newcomer, RejectReason::Duplicate, now);
        self.start_due_dials(now);
    }

    fn reject(&mut self, newcomer: &NewConnection, reason: RejectReason, now: Instant) {
        self.outputs.push_back(Output::Reject {
            token: newcomer.token,
            reason,
        });
        if reason == RejectReason::IdTaken {
            self.taken_ids.record_rival(&newcomer.hello, newcomer.remote, now);
        }
        self.record_refusal(reason, newcomer.remote, false, now);
        self.fail_dial(newcomer, reason, now);
        self.start_due_dials(now);
    }

    /// Ends the dial that led to a connection which this peer does not keep. Does nothing if the other peer dialed.
    fn fail_dial(&mut self, newcomer: &NewConnection, reason: RejectReason, now: Instant) {
        if let Some(address) = self.dialed_address(newcomer.token) {
            let refusal = DialRefusal {
                reason,
                by_other: false,
                peer: Some(newcomer.hello.id.clone()),
            };
            self.on_dial_failed(address, Some(refusal), now);
        }
    }

    /// Removes a peer and its addresses, and closes the link to it.
    fn remove_peer(&mut self, id: &PeerId, reason: Option<RejectReason>) {
        if let Some(peer) = self.peers.remove(id)
            && let Some((token, _)) = peer.link
        {
            self.outputs.push_back(Output::Close { token, reason });
            if !self.is_closed {
                let closed = LinkEvent::Closed {
                    peer: id.clone(),
                    incarnation: peer.hello.incarnation,
                };
                self.outputs.push_back(Output::Notify(closed));
            }
        }

        // An address with a dial in progress stays, so that the result of the dial can be processed.
        self.targets
            .retain(|_, target| target.peer.as_ref() != Some(id) || target.dialing.is_some());
        // Move `wanted_until` into the past, so that those addresses are not dialed again.
        for target in self.targets.values_mut() {
            if target.peer.as_ref() == Some(id) {
                target.wanted_until = target.dialed_at;
            }
        }
    }

    /// Removes the peer that has been lost for longest, if the table is full. Returns false if all peers are linked.
    fn evict_lost_peer_if_full(&mut self) -> bool {
        if self.peers.len() < PEERS_MAX {
            return true;
        }
        let lost = self.peers.iter().filter(|(_, peer)| peer.link.is_none());
        let Some(id) = lost.min_by_key(|(_, peer)| peer.since).map(|(id, _)| id.clone()) else {
            return false;
        };
        self.forget(&id);
        true
    }
}

/// The error for a connection that no longer carries messages.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct ConnectionRetiredError;

impl LinkCounts {
    fn drop_messages(&mut self, outbox: &mut Outbox, dropped: &mut u64) {
        for (channel, _) in outbox.drain() {
            self.channels[channel as usize].dropped += 1;
            *dropped += 1;
        }
    }
}

#[cfg(test)]
mod tests;
