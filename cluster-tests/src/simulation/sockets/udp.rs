//! The UDP sockets of all simulated machines. The trunks of peers run real QUIC over them.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use evenkeel_cluster::carry::SimulatedUdp;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};

use super::paths::Paths;
use super::{MachineSockets, SocketTables, Sockets};

/// Maximum number of datagrams that wait at a socket, as those for a starved process do.
const WAITING_MAX: usize = 2_048;

#[derive(Debug, Default)]
pub(super) struct UdpSockets {
    bound: BTreeMap<SocketAddr, UdpInbox>,
    on_their_way: Vec<UdpDatagram>,
    last_number: u64,
}

#[derive(Debug)]
struct UdpInbox {
    /// Tells the socket from earlier ones at its address.
    number: u64,
    datagrams: VecDeque<UdpDatagram>,
    reader: Option<Waker>,
}

#[derive(Debug)]
struct UdpDatagram {
    from: SocketAddr,
    to: SocketAddr,
    arrives: Duration,
    bytes: Vec<u8>,
}

impl UdpSockets {
    pub(super) fn deliver(&mut self, paths: &mut Paths) {
        let now = paths.now;
        for datagram in self.on_their_way.extract_if(.., |datagram| datagram.arrives <= now) {
            let is_lost = !paths.is_open(datagram.from, datagram.to) || paths.rng.fraction() < paths.loss;
            let Some(inbox) = self.bound.get_mut(&datagram.to) else {
                continue;
            };
            if is_lost || inbox.datagrams.len() == WAITING_MAX {
                continue;
            }

            paths.record_arrival(datagram.to, datagram.bytes.len());
            inbox.datagrams.push_back(datagram);
            if let Some(reader) = inbox.reader.take() {
                reader.wake();
            }
        }
    }

    pub(super) fn close_all(&mut self, machine: IpAddr) {
        self.bound.retain(|address, _| address.ip() != machine);
    }

    /// Returns the inbox of a socket; `None`: it was closed, or another has taken its address.
    fn inbox(&mut self, socket: &MemoryUdpSocket) -> Option<&mut UdpInbox> {
        self.bound
            .get_mut(&socket.address)
            .filter(|inbox| inbox.number == socket.number)
    }
}

impl SimulatedUdp for MachineSockets {
    fn bind(&self, address: SocketAddr) -> Arc<dyn AsyncUdpSocket> {
        let address = self.address_at(address.port());
        let udp = &mut self.sockets.lock().udp;
        udp.last_number += 1;
        let number = udp.last_number;

        udp.bound.insert(
            address,
            UdpInbox {
                number,
                datagrams: VecDeque::new(),
                reader: None,
            },
        );
        Arc::new(MemoryUdpSocket {
            sockets: self.sockets.clone(),
            address,
            number,
        })
    }
}

#[derive(Debug)]
struct MemoryUdpSocket {
    sockets: Sockets,
    address: SocketAddr,
    number: u64,
}

impl AsyncUdpSocket for MemoryUdpSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(NeverFull)
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let SocketTables { udp, paths, .. } = &mut *self.sockets.lock();
        if udp.inbox(self).is_some() {
            udp.on_their_way.push(UdpDatagram {
                from: self.address,
                to: transmit.destination,
                arrives: paths.arrival_time(self.address, transmit.destination),
                bytes: transmit.contents.to_vec(),
            });
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let udp = &mut self.sockets.lock().udp;
        let Some(inbox) = udp.inbox(self) else {
            return Poll::Pending;
        };
        let Some(UdpDatagram { from, bytes, .. }) = inbox.datagrams.pop_front() else {
            inbox.reader = Some(cx.waker().clone());
            return Poll::Pending;
        };

        buffers[0][..bytes.len()].copy_from_slice(&bytes);
        meta[0] = RecvMeta {
            addr: from,
            len: bytes.len(),
            stride: bytes.len(),
            ..RecvMeta::default()
        };
        Poll::Ready(Ok(1))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }

    fn may_fragment(&self) -> bool {
        false
    }
}

impl Drop for MemoryUdpSocket {
    fn drop(&mut self) {
        let udp = &mut self.sockets.lock().udp;
        if udp.inbox(self).is_some() {
            udp.bound.remove(&self.address);
        }
    }
}

#[derive(Debug)]
struct NeverFull;

impl UdpPoller for NeverFull {
    fn poll_writable(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
