//! The UDP port for traffic, and its handover to the next process.
//!
//! Each trunk is dialed from a socket of its own, so a process keeps these trunks as long as it likes, and no two
//! trunks come from the same address. Before a restart, the process replaces its listening socket by one connected
//! socket for each trunk that it has accepted. The kernel prefers these, and gives all other packets to the next
//! process.

use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};

use evenkeel_core::sys;
use evenkeel_core::sys::simulation::simulated;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, Connection, Endpoint, EndpointConfig, Runtime, ServerConfig, TokioRuntime, UdpPoller};
use socket2::{Socket, Type};

/// Size of the socket buffers, which the kernel limits to `net.core.rmem_max` and `net.core.wmem_max`.
const SOCKET_BUFFER_BYTES: usize = 4 * 1024 * 1024;

/// Opens the UDP sockets of a simulated machine. The fake is an `Arc<dyn SimulatedUdp>`.
pub trait SimulatedUdp: Send + Sync {
    /// Binds a socket, in the place of an earlier one at that address.
    fn bind(&self, address: SocketAddr) -> Arc<dyn AsyncUdpSocket>;
}

/// Opens an endpoint in memory; `None`: the peer is real.
fn simulated_endpoint(address: SocketAddr, server: Option<&ServerConfig>) -> Option<io::Result<Endpoint>> {
    let socket = simulated::<Arc<dyn SimulatedUdp>>()?.bind(address);
    Some(Endpoint::new_with_abstract_socket(
        EndpointConfig::default(),
        server.cloned(),
        socket,
        Arc::new(TokioRuntime),
    ))
}

/// Binds a socket. With `is_shared`, it can have the port of other such sockets.
fn bind(address: SocketAddr, is_shared: bool) -> io::Result<Socket> {
    sys::bind_socket(address, Type::DGRAM, |socket| {
        let _ = socket.set_recv_buffer_size(SOCKET_BUFFER_BYTES);
        let _ = socket.set_send_buffer_size(SOCKET_BUFFER_BYTES);
        socket.set_reuse_address(is_shared)
    })
}

/// Opens the endpoint from which one trunk is dialed.
pub(super) fn dialing_endpoint(ip: IpAddr) -> io::Result<Endpoint> {
    let address = SocketAddr::new(ip, 0);
    if let Some(endpoint) = simulated_endpoint(address, None) {
        return endpoint;
    }

    let socket = bind(address, false)?;
    Endpoint::new(EndpointConfig::default(), None, socket.into(), Arc::new(TokioRuntime))
}

/// The port at which other peers dial trunks.
#[derive(Debug)]
pub(super) struct Port {
    pub(super) endpoint: Endpoint,
    pub(super) address: SocketAddr,
    /// A copy of the socket of the endpoint; `None` in a simulation.
    socket: Option<Socket>,
}

impl Port {
    /// Opens the port beside the sockets that earlier processes have kept. No other program can open it afterwards.
    pub(super) fn open(address: SocketAddr, server: ServerConfig) -> io::Result<Self> {
        if let Some(endpoint) = simulated_endpoint(address, Some(&server)) {
            return Ok(Self {
                endpoint: endpoint?,
                address,
                socket: None,
            });
        }

        let socket = bind(address, address.port() != 0)?;
        socket.set_reuse_address(false)?;
        let copy = socket.try_clone()?.into();
        let endpoint = Endpoint::new(EndpointConfig::default(), Some(server), copy, Arc::new(TokioRuntime))?;
        Ok(Self {
            address: endpoint.local_addr()?,
            endpoint,
            socket: Some(socket),
        })
    }

    /// Leaves the port to the next process, except for the packets of these connections.
    pub(super) fn hand_over(self, connections: &[Connection]) -> io::Result<()> {
        self.endpoint.set_server_config(None);
        if let Some(socket) = &self.socket {
            socket.set_reuse_address(true)?;
        }

        let mut sockets = Vec::new();
        for connection in connections {
            let socket = self.open_connected_socket(connection)?;
            sockets.push((
                connection.remote_address(),
                TokioRuntime.wrap_udp_socket(socket.into())?,
            ));
        }
        if sockets.is_empty() {
            self.endpoint.close(0_u32.into(), b"");
            return Ok(());
        }

        let sockets: Arc<dyn AsyncUdpSocket> = Arc::new(ConnectedSockets {
            sockets,
            turn: AtomicUsize::new(0),
        });
        // After a rebind, quinn keeps the previous socket open. Only a second rebind drops the listening socket.
        self.endpoint.rebind_abstract(Arc::clone(&sockets))?;
        self.endpoint.rebind_abstract(sockets)
    }

    /// Opens another socket on this port, which receives only the packets from the remote address of `connection`.
    fn open_connected_socket(&self, connection: &Connection) -> io::Result<Socket> {
        let local_ip = match connection.local_ip().unwrap_or(self.address.ip()) {
            IpAddr::V4(ip) if self.address.is_ipv6() => ip.to_ipv6_mapped().into(),
            ip => ip,
        };
        let is_shared = true;
        let socket = bind(SocketAddr::new(local_ip, self.address.port()), is_shared)?;
        socket.connect(&connection.remote_address().into())?;
        Ok(socket)
    }
}

/// Sockets at one port, each with the address to which it is connected. There is at least one.
#[derive(Debug)]
struct ConnectedSockets {
    sockets: Vec<(SocketAddr, Arc<dyn AsyncUdpSocket>)>,
    /// Position of the socket that is read first next time.
    turn: AtomicUsize,
}

impl AsyncUdpSocket for ConnectedSockets {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.sockets[0].1).create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        if let Some((_, socket)) = self.sockets.iter().find(|(remote, _)| *remote == transmit.destination) {
            // The poller watches only one socket, so a packet for a full one is lost, and QUIC sends it again.
            let _ = socket.try_send(transmit);
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let first = self.turn.fetch_add(1, Relaxed) % self.sockets.len();
        let in_turn = self.sockets[first..].iter().chain(&self.sockets[..first]);
        in_turn
            .map(|(_, socket)| socket.poll_recv(cx, bufs, meta))
            .find(Poll::is_ready)
            .unwrap_or(Poll::Pending)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.sockets[0].1.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.sockets[0].1.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.sockets[0].1.max_receive_segments()
    }
}
