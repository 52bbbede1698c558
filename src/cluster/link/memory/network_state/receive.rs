//! Handles the packets that arrive at a peer of a simulated network.

use std::hash::Hasher;
use std::net::SocketAddr;
use std::time::Instant;

use bytes::Bytes;

use super::connection::SimulatedEnd;
use super::packet::{CloseReason, SimulatedPacket};
use super::{NetworkEvent, NetworkState, RETRY_FIRST, ResponseTarget, SequenceNumber, UnansweredRequest};
use crate::link::machine::{ConnectionToken, DialRefusal, LinkMachine, NewConnection};
use crate::link::tie_break::ConnectionSide;
use crate::link::{Channel, PeerRequestError, ReceivedMessage};
use crate::wire::{Hello, HelloResponse, RejectReason};

impl NetworkState {
    /// Processes a packet that arrives at one end of a connection.
    pub(super) fn on_packet(&mut self, end: SimulatedEnd, packet: SimulatedPacket, now: Instant) {
        self.add_to_trace(end, &packet, now);

        let Some(connection) = self.connections.get(&end.connection) else {
            return;
        };
        let address = connection.addresses[end.side];
        if !self.peers.contains_key(&address) {
            return;
        }

        // The first hello opens the accepting end.
        if let SimulatedPacket::Hello(bytes) = &packet
            && connection.sides[end.side].is_none()
        {
            self.on_hello(end, bytes, now);
            return;
        }

        let Some(state) = self.end_state_mut(end) else {
            // This end was closed, or belongs to a previous process, so reset the connection. A `Close` gets no reset,
            // or two closed ends would reset each other forever.
            if !matches!(packet, SimulatedPacket::Close(_)) {
                self.send_packet(end, SimulatedPacket::Close(CloseReason::Reset), now);
            }
            return;
        };
        state.packets += 1;
        let token = state.token;
        let is_accepted = state.is_accepted;
        self.with_machine(address, |machine| machine.record_heard(token, now));

        match packet {
            SimulatedPacket::Hello(_) | SimulatedPacket::KeepAlive => {}
            SimulatedPacket::HelloResponse(bytes) => self.on_hello_response(end, token, &bytes, now),
            SimulatedPacket::Message(..) | SimulatedPacket::Request(..) if !is_accepted => {
                // The message has overtaken the welcome. Over QUIC, it would wait in its stream.
                self.schedule(now + RETRY_FIRST, NetworkEvent::Arrive { at: end, packet });
            }
            SimulatedPacket::Message(channel, bytes) => self.deliver_message(address, token, channel, bytes),
            SimulatedPacket::Request(request, bytes) => {
                self.on_request(ResponseTarget { end, request }, address, token, bytes, now);
            }
            SimulatedPacket::Response(request, response) => self.on_response(address, request, response),
            SimulatedPacket::Ping(ping) => self.send_packet(end, SimulatedPacket::Pong(ping), now),
            SimulatedPacket::Pong(ping) => self.on_ping_result(address, ping, true, now),
            SimulatedPacket::Close(why) => self.remove_end(end, why, now),
        }
    }

    /// Completes a pending request of the peer at `address`. `None` means that the other peer did not take the request.
    fn on_response(&mut self, address: SocketAddr, request: SequenceNumber, response: Option<Bytes>) {
        let pending = self
            .peers
            .get_mut(&address)
            .and_then(|process| process.pending_requests.remove(&request));
        if let Some((_, sender)) = pending {
            let _ = sender.send(response.ok_or(PeerRequestError::NotTaken));
        }
    }

    /// Adds the arrival of a packet to the hash by which tests compare simulations.
    fn add_to_trace(&mut self, end: SimulatedEnd, packet: &SimulatedPacket, now: Instant) {
        let (kind, bytes) = packet.trace_data();
        self.trace.write_u8(kind);
        self.trace.write_u128(now.duration_since(self.began).as_nanos());
        self.trace.write_u64(end.connection);
        self.trace.write(bytes);
    }

    /// Processes the hello of a peer that dials.
    fn on_hello(&mut self, end: SimulatedEnd, bytes: &[u8], now: Instant) {
        let Some(connection) = self.connections.get(&end.connection) else {
            return;
        };
        let address = connection.addresses[end.side];
        let remote = connection.addresses[end.opposite().side];
        let Ok(hello) = Hello::decode(bytes) else { return };
        let Some(token) = self.with_machine(address, LinkMachine::new_token) else {
            return;
        };

        self.open_end(end, address, token, now);
        let newcomer = NewConnection {
            token,
            side: ConnectionSide::Accepted,
            remote,
            hello,
            is_named: true,
        };
        self.with_machine(address, |machine| machine.on_hello(newcomer, now));
        self.execute_outputs(address, now);
    }

    /// Processes the response to a hello.
    fn on_hello_response(&mut self, end: SimulatedEnd, token: ConnectionToken, bytes: &[u8], now: Instant) {
        let Some(connection) = self.connections.get(&end.connection) else {
            return;
        };
        let address = connection.addresses[end.side];
        let remote = connection.addresses[end.opposite().side];

        match HelloResponse::decode(bytes) {
            Ok(HelloResponse::Welcome(hello)) => {
                let newcomer = NewConnection {
                    token,
                    side: ConnectionSide::Dialed,
                    remote,
                    hello,
                    is_named: true,
                };
                self.with_machine(address, |machine| machine.on_hello(newcomer, now));
            }
            Ok(HelloResponse::Refused { reason, by }) => {
                self.take_end(end, now);
                let refused = DialRefusal {
                    reason,
                    by_other: true,
                    peer: Some(by),
                };
                self.with_machine(address, |machine| machine.on_connect_failed(token, Some(refused), now));
            }
            Err(_) => self.close_end(end, CloseReason::Refused(RejectReason::Malformed), now),
        }

        self.execute_outputs(address, now);
    }

    fn deliver_message(&mut self, address: SocketAddr, token: ConnectionToken, channel: Channel, bytes: Bytes) {
        let Some(process) = self.peers.get_mut(&address) else {
            return;
        };
        let Some((from, sender)) = process.machine.peer_of_connection(token) else {
            return;
        };

        let length = bytes.len() as u64;
        let is_accepted = process.inbox_senders.deliver_message(ReceivedMessage {
            from,
            address: sender,
            channel,
            bytes,
        });
        self.update_counts(address, channel, |counts| {
            counts.received += 1;
            counts.bytes_received += length;
            counts.untaken += u64::from(!is_accepted);
        });
    }

    fn on_request(
        &mut self,
        target: ResponseTarget,
        address: SocketAddr,
        token: ConnectionToken,
        bytes: Bytes,
        now: Instant,
    ) {
        let Some(process) = self.peers.get_mut(&address) else {
            return;
        };
        let Some((from, _)) = process.machine.peer_of_connection(token) else {
            return;
        };

        let length = bytes.len() as u64;
        let response = process.inbox_senders.deliver_request(from, bytes);
        self.update_counts(address, Channel::Query, |counts| {
            counts.received += 1;
            counts.bytes_received += length;
            counts.untaken += u64::from(response.is_none());
        });

        match response {
            Some(response) => self.requests.push(UnansweredRequest { target, response }),
            None => self.respond(target, None, now),
        }
    }

    pub(super) fn on_ping_result(&mut self, address: SocketAddr, ping: SequenceNumber, answered: bool, now: Instant) {
        let pinging = self
            .peers
            .get_mut(&address)
            .and_then(|process| process.pinging.remove(&ping));
        if let Some((old, newcomer)) = pinging {
            self.with_machine(address, |machine| machine.on_ping_result(old, newcomer, answered, now));
            self.execute_outputs(address, now);
        }
    }
}
