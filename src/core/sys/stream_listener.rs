//! The sockets at which workers accept the connections of clients.

#[cfg(feature = "simulation")]
use std::future::poll_fn;
use std::io;
use std::net::{SocketAddr, TcpListener};
#[cfg(feature = "simulation")]
use std::sync::Arc;
#[cfg(feature = "simulation")]
use std::task::{Context, Poll, Waker};

use socket2::Type;
use tokio::net::TcpStream;

use super::listening_socket::bind_socket;
use super::node_connection::tune_connection;
use super::simulation::is_simulated;
#[cfg(feature = "simulation")]
use super::simulation::{SimulatedListener, SimulatedTcp, simulated};
use super::stream_socket::StreamSocket;

/// Maximum number of established connections that wait in the kernel to be accepted.
const BACKLOG: i32 = 4_096;

/// A listening socket that belongs to no runtime, so that it can outlive a worker or pass to another process.
#[derive(Debug)]
pub enum StreamListener {
    /// A TCP socket that does not block.
    Kernel(TcpListener),
    /// A socket of a simulated machine.
    #[cfg(feature = "simulation")]
    Memory(Arc<dyn SimulatedListener>),
}

impl StreamListener {
    /// Opens a socket that shares its port with the sockets of the other workers.
    pub fn open(address: SocketAddr) -> io::Result<Self> {
        #[cfg(feature = "simulation")]
        if let Some(tcp) = simulated::<Arc<dyn SimulatedTcp>>() {
            return Ok(Self::Memory(tcp.listen(address)));
        }

        let socket = bind_socket(address, Type::STREAM, |socket| socket.set_reuse_port(true))?;
        tune_connection(&socket);
        socket.listen(BACKLOG)?;
        Ok(Self::Kernel(socket.into()))
    }

    /// Binds a socket and closes it at once. It never listens, so it gets no connection.
    pub fn test_address(address: SocketAddr, shares_port: bool) -> io::Result<()> {
        // No other program runs on a simulated machine.
        if is_simulated() {
            return Ok(());
        }
        bind_socket(address, Type::STREAM, |socket| socket.set_reuse_port(shares_port)).map(drop)
    }

    /// Returns the socket of the kernel, for its options and for other processes.
    pub fn kernel(&self) -> Option<&TcpListener> {
        match self {
            Self::Kernel(socket) => Some(socket),
            #[cfg(feature = "simulation")]
            Self::Memory(_) => None,
        }
    }

    /// Returns its address, with the actual port.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Kernel(socket) => socket.local_addr(),
            #[cfg(feature = "simulation")]
            Self::Memory(socket) => Ok(socket.local_addr()),
        }
    }

    /// Returns another handle to the same socket.
    pub fn try_clone(&self) -> io::Result<Self> {
        match self {
            Self::Kernel(socket) => socket.try_clone().map(Self::Kernel),
            #[cfg(feature = "simulation")]
            Self::Memory(socket) => Ok(Self::Memory(Arc::clone(socket))),
        }
    }

    /// Registers the socket with the current runtime.
    pub fn into_acceptor(self) -> io::Result<StreamAcceptor> {
        match self {
            Self::Kernel(socket) => tokio::net::TcpListener::from_std(socket).map(StreamAcceptor::Kernel),
            #[cfg(feature = "simulation")]
            Self::Memory(socket) => Ok(StreamAcceptor::Memory(socket)),
        }
    }
}

/// A listening socket in the runtime of a worker.
#[derive(Debug)]
pub enum StreamAcceptor {
    /// A TCP socket.
    Kernel(tokio::net::TcpListener),
    /// A socket of a simulated machine.
    #[cfg(feature = "simulation")]
    Memory(Arc<dyn SimulatedListener>),
}

impl StreamAcceptor {
    /// Waits for the next connection, and returns it with the address of its client.
    pub async fn accept(&self) -> io::Result<(StreamSocket, SocketAddr)> {
        match self {
            Self::Kernel(socket) => {
                let (stream, client) = socket.accept().await?;
                Ok((StreamSocket::Kernel(stream), client))
            }
            #[cfg(feature = "simulation")]
            Self::Memory(socket) => {
                let (stream, client) = poll_fn(|cx| socket.poll_accept(cx)).await;
                Ok((StreamSocket::Memory(stream), client))
            }
        }
    }

    /// Calls the function `serve` with each connection that waits, and then drops the socket.
    pub fn accept_backlog(self, mut serve: impl FnMut(StreamSocket, SocketAddr)) {
        match self {
            Self::Kernel(socket) => {
                // The runtime may not have heard of these connections yet, so this asks the kernel.
                let Ok(socket) = socket.into_std() else { return };
                while let Ok((stream, client)) = socket.accept() {
                    if stream.set_nonblocking(true).is_ok()
                        && let Ok(stream) = TcpStream::from_std(stream)
                    {
                        serve(StreamSocket::Kernel(stream), client);
                    }
                }
            }
            #[cfg(feature = "simulation")]
            Self::Memory(socket) => {
                while let Poll::Ready((stream, client)) = socket.poll_accept(&mut Context::from_waker(Waker::noop())) {
                    serve(StreamSocket::Memory(stream), client);
                }
            }
        }
    }
}
