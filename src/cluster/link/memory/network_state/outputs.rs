//! Executes what the link machines of simulated peers decide: dials, pings, messages and the ends of connections.

use std::net::SocketAddr;
use std::time::Instant;

use bytes::Bytes;

use super::connection::{SimulatedConnection, SimulatedEnd};
use super::packet::{CloseReason, SimulatedPacket, hello_response_packet};
use super::{GREETING_LIMIT, NetworkEvent, NetworkState, PING_LIMIT, RETIRED_FOR};
use crate::link::Channel;
use crate::link::machine::{ConnectionToken, LinkMachine, Output};
use crate::wire::{HelloResponse, RejectReason};

impl NetworkState {
    /// Executes the outputs of a link machine, and sends the messages in its outboxes.
    pub(super) fn execute_outputs(&mut self, address: SocketAddr, now: Instant) {
        if self.peers.get(&address).is_none_or(|process| process.paused.is_some()) {
            return;
        }

        while let Some(output) = self.with_machine(address, LinkMachine::poll_output).flatten() {
            self.execute_output(address, output, now);
        }
        self.send_queued_messages(address, now);

        self.schedule_deadline(address, now);
    }

    /// Schedules the next deadline of a link machine, unless the machine will be woken by then anyway.
    fn schedule_deadline(&mut self, address: SocketAddr, now: Instant) {
        let Some(process) = self.peers.get_mut(&address) else {
            return;
        };
        if let Some(deadline) = process.machine.next_deadline(now)
            && process.deadline.is_none_or(|current| deadline < current)
        {
            process.deadline = Some(deadline);
            let run = process.run;
            self.schedule(deadline, NetworkEvent::Deadline { address, run });
        }
    }

    /// Executes one output of the link machine of the peer at `address`.
    fn execute_output(&mut self, address: SocketAddr, output: Output, now: Instant) {
        match output {
            Output::Dial { token, address: dialed } => {
                let there = self.aliases.get(&dialed).copied().unwrap_or(dialed);
                self.dial(address, token, there, now);
            }
            Output::Ping { old, newcomer } => self.send_ping(address, old, newcomer, now),
            Output::Accept { token } => self.accept_connection(address, token, now),
            Output::Reject { token, reason } => self.reject_connection(address, token, reason, now),
            Output::Retire { token } => {
                if let Some(end) = self.end_of(address, token) {
                    let why = CloseReason::Retired;
                    self.schedule(now + RETIRED_FOR, NetworkEvent::Close { end, why });
                }
            }
            Output::Close { token, reason } => {
                if let Some(end) = self.end_of(address, token) {
                    self.close_end(end, reason.map_or(CloseReason::Goodbye, CloseReason::Refused), now);
                }
            }
            Output::Notify(event) => {
                if let Some(process) = self.peers.get_mut(&address) {
                    process.subscribers.send(&event);
                }
            }
        }
    }

    /// Marks a connection as accepted by the peer at `address`. If the other peer dialed, sends it the welcome.
    fn accept_connection(&mut self, address: SocketAddr, token: ConnectionToken, now: Instant) {
        let Some(end) = self.end_of(address, token) else { return };
        if let Some(state) = self.end_state_mut(end) {
            state.is_accepted = true;
        }
        if end.side == SimulatedEnd::ACCEPTING
            && let Some(own_hello) = self.with_machine(address, |machine| machine.own_hello().clone())
        {
            self.send_packet(end, hello_response_packet(&HelloResponse::Welcome(own_hello)), now);
        }
    }

    /// Ends a connection that the peer at `address` rejects. The dialing side gives the reason when it closes the
    /// connection; the accepting side gives it in the response to the hello.
    fn reject_connection(&mut self, address: SocketAddr, token: ConnectionToken, reason: RejectReason, now: Instant) {
        let Some(end) = self.end_of(address, token) else { return };
        if end.side == SimulatedEnd::DIALING {
            self.close_end(end, CloseReason::Refused(reason), now);
        } else if let Some(by) = self.with_machine(address, |machine| machine.own_hello().id.clone()) {
            self.send_packet(end, hello_response_packet(&HelloResponse::Refused { reason, by }), now);
            self.take_end(end, now);
        }
    }

    /// Pings the connection `old` and schedules the timeout. The connection `newcomer` waits for the result.
    fn send_ping(&mut self, address: SocketAddr, old: ConnectionToken, newcomer: ConnectionToken, now: Instant) {
        let ping = self.next_number();
        let Some(process) = self.peers.get_mut(&address) else {
            return;
        };
        process.pinging.insert(ping, (old, newcomer));
        let run = process.run;
        if let Some(end) = self.end_of(address, old) {
            self.send_packet(end, SimulatedPacket::Ping(ping), now);
        }
        self.schedule(now + PING_LIMIT, NetworkEvent::NoPong { address, run, ping });
    }

    /// Returns the end of the connection `token` at the peer with this address.
    fn end_of(&self, address: SocketAddr, token: ConnectionToken) -> Option<SimulatedEnd> {
        self.peers.get(&address)?.ends.get(&token).copied()
    }

    fn dial(&mut self, from: SocketAddr, token: ConnectionToken, to: SocketAddr, now: Instant) {
        let connection = self.next_number();
        let end = SimulatedEnd {
            connection,
            side: SimulatedEnd::DIALING,
        };
        self.connections.insert(
            connection,
            SimulatedConnection {
                sides: [None, None],
                addresses: [from, to],
            },
        );
        self.open_end(end, from, token, now);

        let Some(Ok(hello)) = self.with_machine(from, |machine| machine.own_hello().encode()) else {
            return;
        };

        // First, the TLS handshake takes one round trip.
        let handshake = self.path_between(from, to).delay + self.path_between(to, from).delay;
        let packet = SimulatedPacket::Hello(hello.into());
        let run = self.run_number_at(from);
        self.schedule(
            now + handshake,
            NetworkEvent::Try {
                from: end,
                run,
                packet,
                first_try: now,
                tries: 0,
            },
        );
        self.schedule(now + GREETING_LIMIT, NetworkEvent::GiveUp { end });
    }

    /// Sends the queued messages of the peer at `address` on its accepted connections.
    fn send_queued_messages(&mut self, address: SocketAddr, now: Instant) {
        let Some(process) = self.peers.get_mut(&address) else {
            return;
        };
        let tokens: Vec<ConnectionToken> = process.ends.keys().copied().collect();
        for token in tokens {
            self.send_queued_on(address, token, now);
        }
    }

    /// Sends the queued messages of one connection, if it is accepted and its peer is not paused.
    pub(super) fn send_queued_on(&mut self, address: SocketAddr, token: ConnectionToken, now: Instant) {
        let running = self.peers.get(&address).filter(|process| process.paused.is_none());
        let Some(&end) = running.and_then(|process| process.ends.get(&token)) else {
            return;
        };
        if !self.end_state(end).is_some_and(|state| state.is_accepted) {
            return;
        }

        for channel in Channel::ONE_WAY {
            while let Some(bytes) = self.take_queued_message(address, token, channel) {
                let length = bytes.len() as u64;
                self.update_counts(address, channel, |counts| {
                    counts.sent += 1;
                    counts.bytes_sent += length;
                });
                self.send_packet(end, SimulatedPacket::Message(channel, bytes), now);
            }
        }
    }

    /// Takes the next message to send; `None` if the outbox is empty, the connection is retired or the peer is gone.
    fn take_queued_message(&mut self, address: SocketAddr, token: ConnectionToken, channel: Channel) -> Option<Bytes> {
        let process = self.peers.get_mut(&address)?;
        process.machine.next_message(token, channel).ok().flatten()
    }
}
