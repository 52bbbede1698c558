//! The packets of a simulated network, and how long a lost one is sent again.

use std::time::Duration;

use bytes::Bytes;

use super::{GREETING_LIMIT, PING_LIMIT, SequenceNumber};
use crate::link::Channel;
use crate::wire::{HelloResponse, RejectReason};

/// A packet from one end to the other.
#[derive(Clone)]
pub(super) enum SimulatedPacket {
    Hello(Bytes),
    HelloResponse(Bytes),
    Message(Channel, Bytes),
    Request(SequenceNumber, Bytes),
    Response(SequenceNumber, Option<Bytes>),
    Ping(SequenceNumber),
    Pong(SequenceNumber),
    KeepAlive,
    Close(CloseReason),
}

#[derive(Clone, Copy)]
pub(super) enum CloseReason {
    Goodbye,
    Refused(RejectReason),
    Retired,
    /// Sent by a peer that does not know the connection.
    Reset,
}

impl SimulatedPacket {
    /// Returns the time for which a lost packet is sent again; `None`: it is sent once.
    pub(super) fn retry_limit(&self) -> Option<Duration> {
        match self {
            Self::Message(channel, _) => Some(channel.timeout()),
            Self::Hello(_) | Self::HelloResponse(_) => Some(GREETING_LIMIT),
            Self::Request(..) | Self::Response(..) => Some(Channel::Query.timeout()),
            Self::Ping(_) | Self::Pong(_) => Some(PING_LIMIT),
            Self::KeepAlive | Self::Close(_) => None,
        }
    }

    /// Returns the kind and the bytes, for the trace. Requests and responses may have keys, which no seed determines.
    pub(super) fn trace_data(&self) -> (u8, &[u8]) {
        match self {
            Self::Hello(bytes) => (1, bytes),
            Self::HelloResponse(bytes) => (2, bytes),
            Self::Message(_, bytes) => (3, bytes),
            Self::Request(..) => (4, &[]),
            Self::Response(..) => (5, &[]),
            Self::Ping(_) => (6, &[]),
            Self::Pong(_) => (7, &[]),
            Self::KeepAlive => (8, &[]),
            Self::Close(_) => (9, &[]),
        }
    }
}

pub(super) fn hello_response_packet(response: &HelloResponse) -> SimulatedPacket {
    let message = response
        .encode()
        .expect("the bounds of ids and software leave room: model::limits asserts it");
    SimulatedPacket::HelloResponse(message.into())
}
