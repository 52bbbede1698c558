//! The connections of a simulated network. Each has two ends, which open and close independently.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::packet::{CloseReason, SimulatedPacket};
use super::{NetworkEvent, NetworkState, SequenceNumber, SimulatedPeer};
use crate::link::PeerRequestError;
use crate::link::machine::{CloseCause, ConnectionToken, DialRefusal};
use crate::link::silence::SilenceTimer;

/// Time after which a closed connection is removed. It is longer than any packet is sent again.
const REMOVED_AFTER: Duration = Duration::from_secs(30);

/// One end of a connection.
#[derive(Clone, Copy)]
pub(super) struct SimulatedEnd {
    pub(super) connection: SequenceNumber,
    pub(super) side: usize,
}

impl SimulatedEnd {
    /// The side of the end that dialed.
    pub(super) const DIALING: usize = 0;
    /// The side of the end that accepted.
    pub(super) const ACCEPTING: usize = 1;

    pub(super) fn opposite(self) -> Self {
        Self {
            side: 1 - self.side,
            ..self
        }
    }
}

pub(super) struct SimulatedConnection {
    /// The end that dialed, and the end that accepted.
    pub(super) sides: [Option<EndState>; 2],
    pub(super) addresses: [SocketAddr; 2],
}

/// The state of one end of a connection.
pub(super) struct EndState {
    pub(super) token: ConnectionToken,
    pub(super) silence: SilenceTimer,
    pub(super) packets: u64,
    pub(super) is_accepted: bool,
}

impl NetworkState {
    /// Creates one end of a connection, with its timers.
    pub(super) fn open_end(&mut self, end: SimulatedEnd, address: SocketAddr, token: ConnectionToken, now: Instant) {
        let Some(process) = self.peers.get_mut(&address) else {
            return;
        };
        process.ends.insert(token, end);
        let timing = process.timing;
        if let Some(connection) = self.connections.get_mut(&end.connection) {
            connection.sides[end.side] = Some(EndState {
                token,
                silence: SilenceTimer::new(timing, now),
                packets: 0,
                is_accepted: false,
            });
        }
        self.schedule(now + timing.keep_alive, NetworkEvent::KeepAlive { end });
        self.schedule(now, NetworkEvent::Idle { end });
    }

    /// Sends a farewell from one end and removes that end.
    pub(super) fn close_end(&mut self, end: SimulatedEnd, why: CloseReason, now: Instant) {
        if self.end_state(end).is_some() {
            self.send_packet(end, SimulatedPacket::Close(why), now);
            self.remove_end(end, why, now);
        }
    }

    /// Removes one end of a connection, fails its pending requests, and reports the reason to its peer's link machine.
    pub(super) fn remove_end(&mut self, end: SimulatedEnd, why: CloseReason, now: Instant) {
        let Some(connection) = self.connections.get(&end.connection) else {
            return;
        };
        let address = connection.addresses[end.side];
        let Some(EndState { token, is_accepted, .. }) = self.take_end(end, now) else {
            return;
        };
        let Some(process) = self.peers.get_mut(&address) else {
            return;
        };

        Self::fail_pending_requests(process, token);

        if is_accepted {
            let cause = match why {
                CloseReason::Goodbye => CloseCause::Goodbye,
                CloseReason::Refused(reason) => CloseCause::Refused(reason),
                CloseReason::Retired | CloseReason::Reset => CloseCause::Lost,
            };
            process.machine.on_connection_closed(token, cause, now);
        } else {
            let refused = match why {
                CloseReason::Refused(reason) => Some(DialRefusal {
                    reason,
                    by_other: true,
                    peer: None,
                }),
                _ => None,
            };
            process.machine.on_connect_failed(token, refused, now);
        }
        self.execute_outputs(address, now);
    }

    /// Fails the requests of a peer that wait for a response on the connection `token`.
    fn fail_pending_requests(process: &mut SimulatedPeer, token: ConnectionToken) {
        let lost: Vec<SequenceNumber> = process
            .pending_requests
            .iter()
            .filter(|(_, (request_token, _))| *request_token == token)
            .map(|(number, _)| *number)
            .collect();
        for number in lost {
            if let Some((_, sender)) = process.pending_requests.remove(&number) {
                let _ = sender.send(Err(PeerRequestError::Lost));
            }
        }
    }

    /// Removes one end of a connection. The connection itself is removed later.
    pub(super) fn take_end(&mut self, end: SimulatedEnd, now: Instant) -> Option<EndState> {
        let connection = self.connections.get_mut(&end.connection)?;
        let state = connection.sides[end.side].take()?;
        let address = connection.addresses[end.side];
        self.schedule(
            now + REMOVED_AFTER,
            NetworkEvent::RemoveConnection {
                connection: end.connection,
            },
        );
        if let Some(process) = self.peers.get_mut(&address) {
            process.ends.remove(&state.token);
        }
        Some(state)
    }

    pub(super) fn end_state(&self, end: SimulatedEnd) -> Option<&EndState> {
        self.connections.get(&end.connection)?.sides[end.side].as_ref()
    }

    pub(super) fn end_state_mut(&mut self, end: SimulatedEnd) -> Option<&mut EndState> {
        self.connections.get_mut(&end.connection)?.sides[end.side].as_mut()
    }
}
