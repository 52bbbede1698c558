//! A model of one TCP connection, as programs on Linux see it: buffers that fill, half-closed connections, and resets.
//!
//! Nothing is lost, and a cut path only holds the segments back. There is no congestion control and no keep-alive.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Buf, Bytes};
use tokio::io::{ReadBuf, Ready};

use super::paths::Paths;

/// The bytes of one direction that can be on their way or unread. Then writes wait.
pub(super) const BUFFER_BYTES: usize = 128 * 1024;
/// One write in this many arrives in two parts, so that readers meet messages that end anywhere.
const SPLIT_ONE_IN: usize = 8;
/// The time between the two parts.
const SPLIT_PAUSE: Duration = Duration::from_millis(3);

/// One of the two ends of a connection.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum TcpSide {
    Client,
    Server,
}

impl TcpSide {
    pub(super) const BOTH: [Self; 2] = [Self::Client, Self::Server];

    fn other(self) -> Self {
        match self {
            Self::Client => Self::Server,
            Self::Server => Self::Client,
        }
    }
}

#[derive(Debug)]
enum TcpSegment {
    Syn,
    SynAck,
    /// The last packet of the handshake, after which the server can accept the connection.
    Ack,
    Data(Bytes),
    Fin,
    Reset,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum EndState {
    Connecting,
    Open,
    /// The other end has reset the connection. The error is reported once, after the bytes that arrived before it.
    Reset {
        is_reported: bool,
    },
    /// The program has closed this end, or its machine has forgotten it.
    Closed,
}

#[derive(Debug)]
struct TcpEnd {
    address: SocketAddr,
    state: EndState,
    /// The segments that this end has sent, each with the time of its arrival.
    outgoing: VecDeque<(Duration, TcpSegment)>,
    received: VecDeque<Bytes>,
    /// The bytes that this end has written, and the other has not read.
    buffered_bytes: usize,
    has_sent_fin: bool,
    has_received_fin: bool,
    aborts_on_close: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl TcpEnd {
    fn new(address: SocketAddr) -> Self {
        Self {
            address,
            state: EndState::Connecting,
            outgoing: VecDeque::new(),
            received: VecDeque::new(),
            buffered_bytes: 0,
            has_sent_fin: false,
            has_received_fin: false,
            aborts_on_close: false,
            reader: None,
            writer: None,
        }
    }

    /// Returns the error of a reset, unless there is none or a read or write has reported it.
    fn take_error(&mut self) -> Option<io::Error> {
        if self.state != (EndState::Reset { is_reported: false }) {
            return None;
        }
        self.state = EndState::Reset { is_reported: true };
        Some(io::ErrorKind::ConnectionReset.into())
    }
}

fn wake(waker: &mut Option<Waker>) {
    if let Some(waker) = waker.take() {
        waker.wake();
    }
}

/// Both ends of a connection.
#[derive(Debug)]
pub(super) struct TcpConnection {
    ends: [TcpEnd; 2],
}

impl TcpConnection {
    /// Begins the handshake.
    pub(super) fn connect(client: SocketAddr, server: SocketAddr, paths: &Paths) -> Self {
        let mut connection = Self {
            ends: [TcpEnd::new(client), TcpEnd::new(server)],
        };
        connection.send(TcpSide::Client, TcpSegment::Syn, paths);
        connection
    }

    pub(super) fn address(&self, side: TcpSide) -> SocketAddr {
        self.end(side).address
    }

    pub(super) fn has_segments_on_their_way(&self) -> bool {
        self.ends.iter().any(|end| !end.outgoing.is_empty())
    }

    /// Returns true if no program has an end, or can get one.
    pub(super) fn is_over(&self) -> bool {
        let is_unused = matches!(self.end(TcpSide::Server).state, EndState::Connecting | EndState::Closed);
        is_unused && self.end(TcpSide::Client).state == EndState::Closed && !self.has_segments_on_their_way()
    }

    /// Returns ready when the server has responded to the client's first packet.
    pub(super) fn poll_connected(&mut self, cx: &Context<'_>, paths: &Paths) -> Poll<io::Result<()>> {
        match self.end(TcpSide::Client).state {
            EndState::Connecting => {
                self.end_mut(TcpSide::Client).writer = Some(cx.waker().clone());
                Poll::Pending
            }
            EndState::Open => {
                self.send(TcpSide::Client, TcpSegment::Ack, paths);
                Poll::Ready(Ok(()))
            }
            EndState::Reset { .. } | EndState::Closed => Poll::Ready(Err(rustix::io::Errno::CONNREFUSED.into())),
        }
    }

    pub(super) fn poll_read(
        &mut self,
        side: TcpSide,
        cx: &Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let end = self.end_mut(side);
        if end.received.is_empty() {
            if end.state == EndState::Open && !end.has_received_fin {
                end.reader = Some(cx.waker().clone());
                return Poll::Pending;
            }
            let error = if end.has_received_fin { None } else { end.take_error() };
            return Poll::Ready(error.map_or(Ok(()), Err));
        }

        let room = into.remaining();
        while let Some(bytes) = end.received.front_mut()
            && into.remaining() > 0
        {
            let count = bytes.len().min(into.remaining());
            into.put_slice(&bytes[..count]);
            bytes.advance(count);
            if bytes.is_empty() {
                end.received.pop_front();
            }
        }

        let sender = self.end_mut(side.other());
        sender.buffered_bytes -= room - into.remaining();
        wake(&mut sender.writer);
        Poll::Ready(Ok(()))
    }

    pub(super) fn poll_write(
        &mut self,
        side: TcpSide,
        cx: &Context<'_>,
        parts: &[io::IoSlice<'_>],
        paths: &mut Paths,
    ) -> Poll<io::Result<usize>> {
        let end = self.end_mut(side);
        if end.state != EndState::Open || end.has_sent_fin {
            return Poll::Ready(Err(end
                .take_error()
                .unwrap_or_else(|| io::ErrorKind::BrokenPipe.into())));
        }
        let room = BUFFER_BYTES - end.buffered_bytes;
        if room == 0 {
            end.writer = Some(cx.waker().clone());
            return Poll::Pending;
        }

        let mut bytes = Vec::new();
        for part in parts {
            bytes.extend_from_slice(&part[..part.len().min(room - bytes.len())]);
        }
        let count = bytes.len();
        end.buffered_bytes += count;
        self.send_data(side, bytes.into(), paths);
        Poll::Ready(Ok(count))
    }

    /// Tells the other end that no more bytes follow.
    pub(super) fn shut_down(&mut self, side: TcpSide, paths: &Paths) -> io::Result<()> {
        let end = self.end_mut(side);
        if end.state != EndState::Open {
            return Err(io::ErrorKind::NotConnected.into());
        }
        if !std::mem::replace(&mut end.has_sent_fin, true) {
            self.send(side, TcpSegment::Fin, paths);
        }
        Ok(())
    }

    pub(super) fn closed_directions(&self, side: TcpSide) -> Ready {
        let end = self.end(side);
        match end.state {
            EndState::Reset { .. } | EndState::Closed => Ready::READ_CLOSED | Ready::WRITE_CLOSED,
            EndState::Open if end.has_received_fin => Ready::READ_CLOSED,
            EndState::Open | EndState::Connecting => Ready::EMPTY,
        }
    }

    pub(super) fn abort_on_close(&mut self, side: TcpSide) {
        self.end_mut(side).aborts_on_close = true;
    }

    /// Closes an end. Like Linux, it resets the connection if bytes are unread, and discards those that a cut path
    /// has held back.
    pub(super) fn close(&mut self, side: TcpSide, paths: &Paths) {
        let is_path_open = paths.is_open(self.address(side), self.address(side.other()));
        let end = self.end_mut(side);
        match end.state {
            EndState::Closed => {}
            EndState::Open if end.aborts_on_close || !end.received.is_empty() => {
                end.state = EndState::Closed;
                end.received.clear();
                if !is_path_open {
                    end.outgoing.clear();
                }
                self.send(side, TcpSegment::Reset, paths);
            }
            EndState::Open => {
                self.shut_down(side, paths).expect("the end is open");
                self.end_mut(side).state = EndState::Closed;
            }
            EndState::Connecting | EndState::Reset { .. } => self.forget(side),
        }
    }

    /// Returns true if a process of the server has this connection, or finds it in its backlog.
    pub(super) fn is_established_at_server(&self) -> bool {
        self.end(TcpSide::Server).state != EndState::Connecting
    }

    /// Closes an end without a word to the other.
    pub(super) fn forget(&mut self, side: TcpSide) {
        let end = self.end_mut(side);
        end.state = EndState::Closed;
        end.outgoing.clear();
        end.received.clear();
    }

    /// Delivers the segments that have arrived. Returns true if the server can accept the connection from now on.
    pub(super) fn deliver(&mut self, is_listening: bool, paths: &mut Paths) -> bool {
        let was_established = self.is_established_at_server();

        // Both directions are taken first, so that a response to a segment does not arrive in the same step.
        let arrived = TcpSide::BOTH.map(|sender| (sender.other(), self.take_arrived(sender, paths)));
        for (receiver, segments) in arrived {
            for segment in segments {
                self.receive(receiver, segment, is_listening, paths);
            }
        }
        !was_established && self.is_established_at_server()
    }

    fn take_arrived(&mut self, sender: TcpSide, paths: &Paths) -> Vec<TcpSegment> {
        if self.end(sender).outgoing.is_empty() || !paths.is_open(self.address(sender), self.address(sender.other())) {
            return Vec::new();
        }

        let outgoing = &mut self.end_mut(sender).outgoing;
        let count = outgoing.iter().take_while(|(arrives, _)| *arrives <= paths.now).count();
        outgoing.drain(..count).map(|(_, segment)| segment).collect()
    }

    fn receive(&mut self, side: TcpSide, segment: TcpSegment, is_listening: bool, paths: &mut Paths) {
        let end = self.end_mut(side);
        let length = if let TcpSegment::Data(bytes) = &segment {
            bytes.len()
        } else {
            0
        };
        paths.record_arrival(end.address, length);

        match (end.state, segment) {
            (EndState::Connecting, TcpSegment::Syn) if is_listening => self.send(side, TcpSegment::SynAck, paths),
            (EndState::Connecting, TcpSegment::SynAck) => end.state = EndState::Open,
            (EndState::Connecting, TcpSegment::Ack) if is_listening => end.state = EndState::Open,
            (EndState::Open, TcpSegment::Data(bytes)) => end.received.push_back(bytes),
            (EndState::Open, TcpSegment::Fin) => end.has_received_fin = true,

            // A server never hears of a connection that is reset during the handshake.
            (EndState::Connecting, TcpSegment::Reset) if side == TcpSide::Server => {}
            (EndState::Connecting | EndState::Open, TcpSegment::Reset) => {
                end.state = EndState::Reset { is_reported: false };
                end.outgoing.clear();
            }
            (EndState::Closed, TcpSegment::Fin) if end.has_sent_fin => {}
            (_, TcpSegment::Reset) => {}
            // No socket expects the segment.
            _ => self.send(side, TcpSegment::Reset, paths),
        }

        let end = self.end_mut(side);
        wake(&mut end.reader);
        wake(&mut end.writer);
    }

    fn send_data(&mut self, side: TcpSide, mut bytes: Bytes, paths: &mut Paths) {
        let mut arrives = paths.arrival_time(self.address(side), self.address(side.other()));
        let outgoing = &mut self.end_mut(side).outgoing;

        if bytes.len() > 1 && paths.rng.below(SPLIT_ONE_IN) == 0 {
            let first_part = bytes.split_to(1 + paths.rng.below(bytes.len() - 1));
            outgoing.push_back((arrives, TcpSegment::Data(first_part)));
            arrives += SPLIT_PAUSE;
        }
        if !bytes.is_empty() {
            outgoing.push_back((arrives, TcpSegment::Data(bytes)));
        }
    }

    fn send(&mut self, side: TcpSide, segment: TcpSegment, paths: &Paths) {
        let arrives = paths.arrival_time(self.address(side), self.address(side.other()));
        self.end_mut(side).outgoing.push_back((arrives, segment));
    }

    fn end(&self, side: TcpSide) -> &TcpEnd {
        &self.ends[side as usize]
    }

    fn end_mut(&mut self, side: TcpSide) -> &mut TcpEnd {
        &mut self.ends[side as usize]
    }
}
