//! The events of a simulated network: one queue of packets and timers, sorted by time.
//!
//! Each event may add others to the queue. This file has the functions for tests, for links and for the driver, and
//! then the events. The files in `network_state/` handle the packets that arrive, the outputs of the link machines, and
//! connections.

mod connection;
mod outputs;
mod packet;
mod receive;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use evenkeel_core::model::{ClusterId, PeerId};
use evenkeel_core::sys::{self, Rng};
use tokio::sync::oneshot;
use xxhash_rust::xxh3::Xxh3Default;

use self::connection::{SimulatedConnection, SimulatedEnd};
use self::packet::{CloseReason, SimulatedPacket};
use super::super::events::LinkSubscribers;
use super::super::machine::{ConnectionToken, LinkMachine};
use super::super::{
    Channel, InboxSenders, Inboxes, LinkEvents, LinkGate, LinkTiming, LinksSnapshot, MessageTarget, PeerRequestError,
};
use super::{NetworkPath, default_address};
use crate::wire::Hello;

/// The same timeouts as over QUIC, where that of a ping also includes the round-trip time.
const GREETING_LIMIT: Duration = Duration::from_secs(2);
const PING_LIMIT: Duration = Duration::from_millis(300);
const RETIRED_FOR: Duration = Duration::from_secs(1);
/// Delay before a lost packet is sent again, in addition to four times the delay of the path. It doubles with each
/// attempt.
const RETRY_FIRST: Duration = Duration::from_millis(25);

type SequenceNumber = u64;

/// The network and all its peers.
pub(super) struct NetworkState {
    rng: Rng,
    peers: BTreeMap<SocketAddr, SimulatedPeer>,
    connections: BTreeMap<SequenceNumber, SimulatedConnection>,
    paths: BTreeMap<(SocketAddr, SocketAddr), NetworkPath>,
    usual_path: NetworkPath,
    cuts: BTreeSet<(SocketAddr, SocketAddr)>,
    /// Further addresses of peers, each with the address that its peer advertises.
    aliases: BTreeMap<SocketAddr, SocketAddr>,
    queue: BTreeMap<(Instant, SequenceNumber), NetworkEvent>,
    requests: Vec<UnansweredRequest>,
    last_number: SequenceNumber,
    last_address: u32,
    began: Instant,
    trace: Xxh3Default,
}

/// A running peer in the simulated network.
struct SimulatedPeer {
    /// Number of this start.
    run: SequenceNumber,
    machine: LinkMachine,
    inbox_senders: InboxSenders,
    subscribers: LinkSubscribers,
    timing: LinkTiming,
    ends: BTreeMap<ConnectionToken, SimulatedEnd>,
    pending_requests: BTreeMap<SequenceNumber, (ConnectionToken, oneshot::Sender<Result<Bytes, PeerRequestError>>)>,
    pinging: BTreeMap<SequenceNumber, (ConnectionToken, ConnectionToken)>,
    /// Events that occurred while the peer was paused.
    paused: Option<Vec<NetworkEvent>>,
    /// Time of the next call of its link machine.
    deadline: Option<Instant>,
}

/// An event that will take place in the simulated network.
enum NetworkEvent {
    /// A packet is sent, perhaps again, by this start of the peer.
    Try {
        from: SimulatedEnd,
        run: Option<SequenceNumber>,
        packet: SimulatedPacket,
        first_try: Instant,
        tries: u32,
    },
    /// A packet arrives.
    Arrive { at: SimulatedEnd, packet: SimulatedPacket },
    /// An end that still exists sends a keep-alive.
    KeepAlive { end: SimulatedEnd },
    /// An end checks its idle timeout.
    Idle { end: SimulatedEnd },
    /// A dial has timed out.
    GiveUp { end: SimulatedEnd },
    /// A ping has timed out.
    NoPong {
        address: SocketAddr,
        run: SequenceNumber,
        ping: SequenceNumber,
    },
    /// A replaced connection is closed.
    Close { end: SimulatedEnd, why: CloseReason },
    /// A deadline of a link machine has come.
    Deadline { address: SocketAddr, run: SequenceNumber },
    /// No packet of a connection can be in transit any more.
    RemoveConnection { connection: SequenceNumber },
}

/// A request that waits for its response.
pub(super) struct UnansweredRequest {
    pub(super) target: ResponseTarget,
    pub(super) response: oneshot::Receiver<Bytes>,
}

/// The destination of a response.
#[derive(Clone, Copy)]
pub(super) struct ResponseTarget {
    end: SimulatedEnd,
    request: SequenceNumber,
}

impl NetworkState {
    pub(super) fn new(rng: Rng) -> Self {
        Self {
            rng,
            peers: BTreeMap::new(),
            connections: BTreeMap::new(),
            paths: BTreeMap::new(),
            usual_path: NetworkPath::default(),
            cuts: BTreeSet::new(),
            aliases: BTreeMap::new(),
            queue: BTreeMap::new(),
            requests: Vec::new(),
            last_number: 0,
            last_address: 0,
            began: sys::now(),
            trace: Xxh3Default::new(),
        }
    }

    // Functions for tests.

    pub(super) fn free_address(&mut self) -> SocketAddr {
        loop {
            self.last_address += 1;
            let address = default_address(self.last_address);
            if !self.peers.contains_key(&address) {
                return address;
            }
        }
    }

    /// Starts a peer at its advertised address, and kills any previous peer there. Returns the run number, which
    /// identifies this start, and the inboxes.
    pub(super) fn start_peer(&mut self, own: Hello, timing: LinkTiming) -> (u64, Inboxes) {
        let run = self.next_number();
        let (inbox_senders, inboxes) = InboxSenders::new();
        let address = own.advertised.get();
        self.kill(address);

        let process = SimulatedPeer {
            run,
            machine: LinkMachine::new(own, Rng::from_seed(self.rng.bits())),
            inbox_senders,
            subscribers: LinkSubscribers::default(),
            timing,
            ends: BTreeMap::new(),
            pending_requests: BTreeMap::new(),
            pinging: BTreeMap::new(),
            paused: None,
            deadline: None,
        };
        self.peers.insert(address, process);
        (run, inboxes)
    }

    pub(super) fn add_alias(&mut self, alias: SocketAddr, address: SocketAddr) {
        self.aliases.insert(alias, address);
    }

    pub(super) fn set_path(&mut self, from: SocketAddr, to: SocketAddr, path: NetworkPath) {
        self.paths.insert((from, to), path);
    }

    pub(super) fn set_default_path(&mut self, path: NetworkPath) {
        self.usual_path = path;
    }

    pub(super) fn cut(&mut self, from: SocketAddr, to: SocketAddr) {
        self.cuts.insert((from, to));
    }

    pub(super) fn heal(&mut self, from: SocketAddr, to: SocketAddr) {
        self.cuts.remove(&(from, to));
    }

    pub(super) fn pause(&mut self, address: SocketAddr) {
        if let Some(process) = self.peers.get_mut(&address) {
            process.paused.get_or_insert_default();
        }
    }

    pub(super) fn resume(&mut self, address: SocketAddr, now: Instant) {
        let events = self.peers.get_mut(&address).and_then(|process| process.paused.take());
        for event in events.into_iter().flatten() {
            self.schedule(now, event);
        }
        self.execute_outputs(address, now);
    }

    /// Removes a peer with the ends of its connections, so that their timers do not reach its successor.
    pub(super) fn kill(&mut self, address: SocketAddr) {
        let Some(process) = self.peers.remove(&address) else {
            return;
        };
        for end in process.ends.into_values() {
            self.take_end(end, sys::now());
        }
    }

    pub(super) fn trace_hash(&self) -> u64 {
        self.trace.digest()
    }

    // Functions for links.

    pub(super) fn send(&mut self, from: SocketAddr, to: &MessageTarget, channel: Channel, bytes: Bytes, now: Instant) {
        let token = self.with_machine(from, |machine| machine.send(to, channel, bytes, now));
        match token.flatten() {
            // A look at all connections for each message would slow down large simulations.
            Some(token) => self.send_queued_on(from, token, now),
            None => self.execute_outputs(from, now),
        }
    }

    pub(super) fn send_request(
        &mut self,
        from: SocketAddr,
        to: &PeerId,
        request: Bytes,
        sender: oneshot::Sender<Result<Bytes, PeerRequestError>>,
        now: Instant,
    ) -> Result<(), PeerRequestError> {
        if request.len() > Channel::Query.bytes_max() {
            self.update_counts(from, Channel::Query, |counts| counts.oversized += 1);
            return Err(PeerRequestError::TooLong);
        }

        let number = self.next_number();
        let process = self.peers.get_mut(&from).ok_or(PeerRequestError::NotLinked)?;
        let token = process.machine.connection_to(to).ok_or(PeerRequestError::NotLinked)?;
        let end = *process.ends.get(&token).ok_or(PeerRequestError::NotLinked)?;
        process.pending_requests.insert(number, (token, sender));

        let length = request.len() as u64;
        self.update_counts(from, Channel::Query, |counts| {
            counts.sent += 1;
            counts.bytes_sent += length;
        });
        self.send_packet(end, SimulatedPacket::Request(number, request), now);
        Ok(())
    }

    pub(super) fn respond(&mut self, to: ResponseTarget, response: Option<Bytes>, now: Instant) {
        self.send_packet(to.end, SimulatedPacket::Response(to.request, response), now);
    }

    pub(super) fn snapshot(&self, address: SocketAddr) -> LinksSnapshot {
        let Some(process) = self.peers.get(&address) else {
            return LinksSnapshot::default();
        };
        process.machine.snapshot(sys::now(), |token, link| {
            let state = process.ends.get(&token).and_then(|end| self.end_state(*end));
            link.datagrams_received = state.map_or(0, |state| state.packets);
            let there = self.path_between(address, link.address).delay;
            link.rtt = Some(there + self.path_between(link.address, address).delay);
            link.min_rtt = link.rtt;
        })
    }

    pub(super) fn can_dial(&self, from: SocketAddr, peer: &PeerId, to: SocketAddr) -> bool {
        let Some(process) = self.peers.get(&to) else {
            return false;
        };
        let is_cut = self.cuts.contains(&(from, to)) || self.cuts.contains(&(to, from));
        !is_cut && process.paused.is_none() && process.machine.own_hello().id == *peer
    }

    pub(super) fn is_running(&self, address: SocketAddr, run: u64) -> bool {
        self.peers.get(&address).is_some_and(|process| process.run == run)
    }

    pub(super) fn subscribe(&mut self, address: SocketAddr) -> LinkEvents {
        self.peers.get_mut(&address).map_or_else(
            || LinkSubscribers::default().subscribe(),
            |process| process.subscribers.subscribe(),
        )
    }

    pub(super) fn identify(&mut self, from: SocketAddr, address: SocketAddr, now: Instant) -> Option<PeerId> {
        let peer = self.with_machine(from, |machine| machine.identify(address, now))?;
        self.execute_outputs(from, now);
        peer
    }

    pub(super) fn set_cluster_id(&mut self, address: SocketAddr, cluster_id: Option<ClusterId>, now: Instant) {
        self.with_machine(address, |machine| machine.set_cluster_id(cluster_id, now));
        self.execute_outputs(address, now);
    }

    pub(super) fn set_gate(&mut self, address: SocketAddr, gate: LinkGate, now: Instant) {
        self.with_machine(address, |machine| machine.set_gate(gate, now));
        self.execute_outputs(address, now);
    }

    pub(super) fn other_cluster_at(&mut self, from: SocketAddr, to: SocketAddr, now: Instant) -> Option<ClusterId> {
        let is_other = self.with_machine(from, |machine| machine.look_for_other_cluster(to, now))?;
        self.execute_outputs(from, now);

        let hello = self.peers.get(&to)?.machine.own_hello();
        if is_other && self.can_dial(from, &hello.id, to) {
            hello.cluster_id
        } else {
            None
        }
    }

    pub(super) fn set_timings(&mut self, address: SocketAddr, timings: BTreeMap<PeerId, LinkTiming>) {
        self.with_machine(address, |machine| machine.set_timings(timings));
    }

    pub(super) fn forget(&mut self, address: SocketAddr, peer: &PeerId, now: Instant) {
        self.with_machine(address, |machine| machine.forget(peer));
        self.execute_outputs(address, now);
    }

    pub(super) fn close(&mut self, address: SocketAddr, now: Instant) {
        let Some(process) = self.peers.get_mut(&address) else {
            return;
        };
        process.machine.close();
        let ends: Vec<SimulatedEnd> = process.ends.values().copied().collect();
        for end in ends {
            self.close_end(end, CloseReason::Goodbye, now);
        }
        self.peers.remove(&address);
    }

    pub(super) fn with_machine<T>(
        &mut self,
        address: SocketAddr,
        change: impl FnOnce(&mut LinkMachine) -> T,
    ) -> Option<T> {
        self.peers.get_mut(&address).map(|process| change(&mut process.machine))
    }

    // Functions for the driver.

    pub(super) fn next_due(&self) -> Option<Instant> {
        self.queue.first_key_value().map(|((due, _), _)| *due)
    }

    /// Executes all events that are due.
    pub(super) fn run(&mut self, now: Instant) {
        while let Some(entry) = self.queue.first_entry().filter(|entry| entry.key().0 <= now) {
            let event = entry.remove();
            self.handle_event(event, now);
        }
    }

    /// Returns the requests that have arrived since the last call.
    pub(super) fn take_requests(&mut self) -> Vec<UnansweredRequest> {
        std::mem::take(&mut self.requests)
    }

    // Events.

    /// Executes an event that is due. The events of a paused peer are deferred until the peer resumes.
    fn handle_event(&mut self, event: NetworkEvent, now: Instant) {
        if let NetworkEvent::RemoveConnection { connection } = event {
            self.remove_connection_if_unused(connection);
            return;
        }

        let Some(address) = self.address_of_event(&event) else {
            return;
        };
        if let Some(deferred_events) = self.peers.get_mut(&address).and_then(|process| process.paused.as_mut()) {
            deferred_events.push(event);
            return;
        }

        self.execute_peer_event(address, event, now);
    }

    /// Removes a connection unless a running peer still has one of its ends.
    fn remove_connection_if_unused(&mut self, connection: SequenceNumber) {
        let is_live = |side| self.running_peer_at(SimulatedEnd { connection, side }).is_some();
        if !is_live(SimulatedEnd::DIALING) && !is_live(SimulatedEnd::ACCEPTING) {
            self.connections.remove(&connection);
        }
    }

    /// Executes an event of the peer at `address`. The `run` of an event identifies the process that scheduled it, so
    /// that a restarted peer ignores the timers of its previous process.
    fn execute_peer_event(&mut self, address: SocketAddr, event: NetworkEvent, now: Instant) {
        match event {
            NetworkEvent::Try {
                from,
                run,
                packet,
                first_try,
                tries,
            } => {
                // A killed process sends nothing more, except for a `Close` packet that was already scheduled.
                let is_close = matches!(packet, SimulatedPacket::Close(_));
                if is_close || self.run_number_at(address) == run {
                    self.try_to_send(from, packet, first_try, tries, now);
                }
            }
            NetworkEvent::Arrive { at, packet } => self.on_packet(at, packet, now),
            NetworkEvent::KeepAlive { end } => self.send_keep_alive(end, now),
            NetworkEvent::Idle { end } => self.check_idle_timeout(end, now),
            NetworkEvent::GiveUp { end } => {
                if self.end_state(end).is_some_and(|state| !state.is_accepted) {
                    self.remove_end(end, CloseReason::Reset, now);
                }
            }
            NetworkEvent::NoPong { address, run, ping } => {
                if self.is_running(address, run) {
                    self.on_ping_result(address, ping, false, now);
                }
            }
            NetworkEvent::Close { end, why } => self.close_end(end, why, now),
            NetworkEvent::Deadline { address, run } => self.on_machine_deadline(address, run, now),
            // `handle_event` executes this event, because it belongs to no single peer.
            NetworkEvent::RemoveConnection { .. } => {}
        }
    }

    /// Sends a keep-alive and schedules the next one, as long as a running peer has this end.
    fn send_keep_alive(&mut self, end: SimulatedEnd, now: Instant) {
        if let Some(process) = self.running_peer_at(end) {
            let pause = process.timing.keep_alive;
            self.send_packet(end, SimulatedPacket::KeepAlive, now);
            self.schedule(now + pause, NetworkEvent::KeepAlive { end });
        }
    }

    /// Wakes the link machine at `address`, if the process that set the deadline still runs.
    fn on_machine_deadline(&mut self, address: SocketAddr, run: SequenceNumber, now: Instant) {
        if let Some(process) = self.peers.get_mut(&address).filter(|process| process.run == run) {
            process.deadline = None;
            process.machine.on_deadline(now);
            self.execute_outputs(address, now);
        }
    }

    fn check_idle_timeout(&mut self, end: SimulatedEnd, now: Instant) {
        let Some(token) = self.end_state(end).map(|state| state.token) else {
            return;
        };
        let Some(process) = self.running_peer_at(end) else {
            return;
        };
        let LinkTiming { idle, keep_alive } = process.machine.timing_of(token, process.timing);
        let Some(state) = self.end_state_mut(end) else { return };

        state.silence.set_timeouts(idle, keep_alive, now);
        match state.silence.look(state.packets, now) {
            Some(next) => self.schedule(next, NetworkEvent::Idle { end }),
            // The start of a connection has its own timeout.
            None if !state.is_accepted => self.schedule(now + idle, NetworkEvent::Idle { end }),
            None => self.remove_end(end, CloseReason::Reset, now),
        }
    }

    /// Returns the address at which an event happens. A paused peer there does not notice it yet.
    fn address_of_event(&self, event: &NetworkEvent) -> Option<SocketAddr> {
        let address = |end: &SimulatedEnd| Some(self.connections.get(&end.connection)?.addresses[end.side]);
        match event {
            NetworkEvent::Try { from: end, .. }
            | NetworkEvent::Arrive { at: end, .. }
            | NetworkEvent::KeepAlive { end }
            | NetworkEvent::Idle { end }
            | NetworkEvent::GiveUp { end }
            | NetworkEvent::Close { end, .. } => address(end),
            NetworkEvent::NoPong { address, .. } | NetworkEvent::Deadline { address, .. } => Some(*address),
            NetworkEvent::RemoveConnection { .. } => None,
        }
    }

    /// Schedules the arrival of a packet or, if the network loses it, a retry within the packet's time limit.
    fn try_to_send(
        &mut self,
        from: SimulatedEnd,
        packet: SimulatedPacket,
        first_try: Instant,
        tries: u32,
        now: Instant,
    ) {
        let Some(connection) = self.connections.get(&from.connection) else {
            return;
        };
        let here = connection.addresses[from.side];
        let there = connection.addresses[from.opposite().side];

        let path = self.path_between(here, there);
        let is_lost = self.rng.fraction() < path.loss || self.cuts.contains(&(here, there));
        if !is_lost {
            let at = from.opposite();
            self.schedule(now + path.delay, NetworkEvent::Arrive { at, packet });
            return;
        }

        let Some(limit) = packet.retry_limit() else { return };
        let retry_at = now + retry_backoff(path.delay, tries);
        if retry_at.duration_since(first_try) <= limit {
            let retry = NetworkEvent::Try {
                from,
                run: self.run_number_at(here),
                packet,
                first_try,
                tries: tries + 1,
            };
            self.schedule(retry_at, retry);
        } else if let SimulatedPacket::Message(channel, _) = packet {
            // The message was counted as sent when it left the outbox. Count it as late instead.
            self.update_counts(here, channel, |counts| {
                counts.sent -= 1;
                counts.late += 1;
            });
        }
    }

    fn send_packet(&mut self, from: SimulatedEnd, packet: SimulatedPacket, now: Instant) {
        let address = self
            .connections
            .get(&from.connection)
            .map(|connection| connection.addresses[from.side]);
        let run = address.and_then(|address| self.run_number_at(address));
        self.schedule(
            now,
            NetworkEvent::Try {
                from,
                run,
                packet,
                first_try: now,
                tries: 0,
            },
        );
    }

    /// Returns the number of the start of the peer at an address.
    fn run_number_at(&self, address: SocketAddr) -> Option<SequenceNumber> {
        self.peers.get(&address).map(|process| process.run)
    }

    fn schedule(&mut self, when: Instant, event: NetworkEvent) {
        let number = self.next_number();
        self.queue.insert((when, number), event);
    }

    fn next_number(&mut self) -> SequenceNumber {
        self.last_number += 1;
        self.last_number
    }

    fn path_between(&self, from: SocketAddr, to: SocketAddr) -> NetworkPath {
        self.paths.get(&(from, to)).copied().unwrap_or(self.usual_path)
    }

    /// Returns the peer at an end, if the end still exists.
    fn running_peer_at(&self, end: SimulatedEnd) -> Option<&SimulatedPeer> {
        self.end_state(end)?;
        self.peers
            .get(&self.connections.get(&end.connection)?.addresses[end.side])
    }

    fn update_counts(
        &mut self,
        address: SocketAddr,
        channel: Channel,
        update: impl FnOnce(&mut super::super::ChannelCounts),
    ) {
        if let Some(process) = self.peers.get_mut(&address) {
            update(&mut process.machine.counts_mut().channels[channel as usize]);
        }
    }
}

/// Returns the time until a lost packet is sent again. It doubles with each try, up to ten times.
fn retry_backoff(path_delay: Duration, tries: u32) -> Duration {
    let first_backoff = RETRY_FIRST + 4 * path_delay;
    first_backoff * 2_u32.pow(tries.min(10))
}
