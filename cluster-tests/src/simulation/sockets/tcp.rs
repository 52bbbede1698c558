//! The TCP sockets of all simulated machines: the table of listeners and connections, and the handles of programs.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use evenkeel::sys::simulation::{SimulatedConnect, SimulatedListener, SimulatedStream, SimulatedTcp};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf, Ready};

use super::connection::{TcpConnection, TcpSide};
use super::paths::Paths;
use super::{MachineSockets, SocketTables, Sockets};

/// The port of a listener that takes the connections to all ports of its machine.
const EVERY_PORT: u16 = 0;

/// The address of a listener, and a number that no other socket has.
type ListenerKey = (SocketAddr, u64);

#[derive(Debug, Default)]
pub(super) struct TcpSockets {
    connections: BTreeMap<u64, TcpConnection>,
    /// The connections that may have segments on their way. They are served by number, so that the trace does not depend
    /// on the order in which a peer closes them, which may be that of addresses in memory.
    busy: BTreeSet<u64>,
    listeners: BTreeMap<ListenerKey, Backlog>,
    last_number: u64,
    /// The number of connections that each machine has begun to open.
    pub(super) begun: BTreeMap<IpAddr, u64>,
}

/// The connections that a listener has not accepted yet.
#[derive(Debug, Default)]
struct Backlog {
    connections: VecDeque<u64>,
    acceptor: Option<Waker>,
}

impl TcpSockets {
    pub(super) fn deliver(&mut self, paths: &mut Paths) {
        for number in std::mem::take(&mut self.busy) {
            let server = self.connections[&number].address(TcpSide::Server);
            let listener = self.choose_listener(server, number);
            let is_new = self.change(number, |connection| connection.deliver(listener.is_some(), paths));

            if is_new && let Some(backlog) = listener.and_then(|key| self.listeners.get_mut(&key)) {
                backlog.connections.push_back(number);
                if let Some(acceptor) = backlog.acceptor.take() {
                    acceptor.wake();
                }
            }
        }
    }

    pub(super) fn close_all(&mut self, machine: IpAddr, paths: &Paths) {
        let listeners = self.listeners.keys().filter(|(address, _)| address.ip() == machine);
        for key in listeners.copied().collect::<Vec<_>>() {
            self.close_listener(key, paths);
        }
        for (number, side) in self.ends_on(machine) {
            self.change(number, |connection| connection.close(side, paths));
        }
    }

    pub(super) fn forget_all(&mut self, machine: IpAddr) {
        self.listeners.retain(|(address, _), _| address.ip() != machine);
        for (number, side) in self.ends_on(machine) {
            self.change(number, |connection| connection.forget(side));
        }
    }

    /// Returns the ends that the process of a machine has. A handshake that it has not seen may reach the next one.
    fn ends_on(&self, machine: IpAddr) -> Vec<(u64, TcpSide)> {
        let mut ends = Vec::new();
        for (number, connection) in &self.connections {
            for side in TcpSide::BOTH {
                let exists = side == TcpSide::Client || connection.is_established_at_server();
                if exists && connection.address(side).ip() == machine {
                    ends.push((*number, side));
                }
            }
        }
        ends
    }

    /// Returns the listener that gets a connection. Those that share a port take turns.
    fn choose_listener(&self, server: SocketAddr, connection: u64) -> Option<ListenerKey> {
        [server, SocketAddr::new(server.ip(), EVERY_PORT)]
            .into_iter()
            .find_map(|address| {
                let sharing = self.listeners.range((address, 0)..=(address, u64::MAX));
                let turn = connection.checked_rem(sharing.clone().count() as u64)?;
                sharing.map(|(key, _)| *key).nth(usize::try_from(turn).ok()?)
            })
    }

    fn close_listener(&mut self, key: ListenerKey, paths: &Paths) {
        for number in self.listeners.remove(&key).unwrap_or_default().connections {
            self.change(number, |connection| {
                connection.abort_on_close(TcpSide::Server);
                connection.close(TcpSide::Server, paths);
            });
        }
    }

    /// Changes a connection, and then schedules its segments or removes it.
    fn change<T>(&mut self, number: u64, change: impl FnOnce(&mut TcpConnection) -> T) -> T {
        let connection = self.connections.get_mut(&number);
        let connection = connection.expect("a killed process uses no socket");
        let result = change(connection);

        if connection.has_segments_on_their_way() {
            self.busy.insert(number);
        } else if connection.is_over() {
            self.connections.remove(&number);
            self.busy.remove(&number);
        }
        result
    }

    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }
}

impl MachineSockets {
    /// Listens at all ports of the machine.
    pub(in crate::simulation) fn listen_at_every_port(&self) -> Arc<dyn SimulatedListener> {
        self.open_listener(SocketAddr::new(self.machine, EVERY_PORT), self.machine)
    }

    fn open_listener(&self, address: SocketAddr, bound_ip: IpAddr) -> Arc<dyn SimulatedListener> {
        let tcp = &mut self.sockets.lock().tcp;
        let key = (address, tcp.next_number());
        tcp.listeners.insert(key, Backlog::default());
        Arc::new(MemoryListener {
            sockets: self.sockets.clone(),
            key,
            bound_ip,
        })
    }
}

impl SimulatedTcp for MachineSockets {
    fn connect(&self, server: SocketAddr) -> SimulatedConnect {
        let address = self.address_at(0);
        let SocketTables { tcp, paths, .. } = &mut *self.sockets.lock();
        let number = tcp.next_number();
        tcp.connections
            .insert(number, TcpConnection::connect(address, server, paths));
        tcp.busy.insert(number);
        *tcp.begun.entry(self.machine).or_default() += 1;

        let stream = MemoryStream {
            sockets: self.sockets.clone(),
            number,
            side: TcpSide::Client,
            address,
            peer_address: server,
        };
        Box::pin(async move {
            poll_fn(|cx| stream.change(|connection, paths| connection.poll_connected(cx, paths))).await?;
            Ok(Box::new(stream) as Box<dyn SimulatedStream>)
        })
    }

    fn listen(&self, address: SocketAddr) -> Arc<dyn SimulatedListener> {
        self.open_listener(self.address_at(address.port()), address.ip())
    }
}

#[derive(Debug)]
struct MemoryListener {
    sockets: Sockets,
    key: ListenerKey,
    /// The IP address that the program has asked for, such as 0.0.0.0. A machine has only one.
    bound_ip: IpAddr,
}

impl SimulatedListener for MemoryListener {
    fn local_addr(&self) -> SocketAddr {
        SocketAddr::new(self.bound_ip, self.key.0.port())
    }

    fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<(Box<dyn SimulatedStream>, SocketAddr)> {
        let tcp = &mut self.sockets.lock().tcp;
        let backlog = tcp
            .listeners
            .get_mut(&self.key)
            .expect("a killed process uses no socket");
        let Some(number) = backlog.connections.pop_front() else {
            backlog.acceptor = Some(cx.waker().clone());
            return Poll::Pending;
        };

        let connection = &tcp.connections[&number];
        let stream = MemoryStream {
            sockets: self.sockets.clone(),
            number,
            side: TcpSide::Server,
            address: connection.address(TcpSide::Server),
            peer_address: connection.address(TcpSide::Client),
        };
        Poll::Ready((Box::new(stream), connection.address(TcpSide::Client)))
    }
}

impl Drop for MemoryListener {
    fn drop(&mut self) {
        let SocketTables { tcp, paths, .. } = &mut *self.sockets.lock();
        tcp.close_listener(self.key, paths);
    }
}

#[derive(Debug)]
struct MemoryStream {
    sockets: Sockets,
    number: u64,
    side: TcpSide,
    address: SocketAddr,
    peer_address: SocketAddr,
}

impl MemoryStream {
    fn change<T>(&self, change: impl FnOnce(&mut TcpConnection, &mut Paths) -> T) -> T {
        let SocketTables { tcp, paths, .. } = &mut *self.sockets.lock();
        tcp.change(self.number, |connection| change(connection, paths))
    }

    /// Like [`Self::change`], for destructors. Those of a killed process run when its connections may be gone.
    fn change_if_known(&self, change: impl FnOnce(&mut TcpConnection, &mut Paths)) {
        let is_known = self.sockets.lock().tcp.connections.contains_key(&self.number);
        if is_known {
            self.change(change);
        }
    }
}

impl SimulatedStream for MemoryStream {
    fn local_addr(&self) -> SocketAddr {
        self.address
    }

    fn peer_addr(&self) -> SocketAddr {
        self.peer_address
    }

    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        let cx = Context::from_waker(Waker::noop());
        match self.change(|connection, paths| connection.poll_write(self.side, &cx, &[IoSlice::new(bytes)], paths)) {
            Poll::Ready(written) => written,
            Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
        }
    }

    fn closed_directions(&self) -> Ready {
        self.change(|connection, _| connection.closed_directions(self.side))
    }

    fn abort_on_close(&self) {
        self.change_if_known(|connection, _| connection.abort_on_close(self.side));
    }
}

impl AsyncRead for MemoryStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.change(|connection, _| connection.poll_read(self.side, cx, into))
    }
}

impl AsyncWrite for MemoryStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.change(|connection, paths| connection.poll_write(self.side, cx, parts, paths))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.change(|connection, paths| connection.shut_down(self.side, paths)))
    }
}

impl Drop for MemoryStream {
    fn drop(&mut self) {
        self.change_if_known(|connection, paths| connection.close(self.side, paths));
    }
}
