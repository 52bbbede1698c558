//! The TCP sockets of a simulated machine, which exist only in memory.

use std::fmt::Debug;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, Ready};

/// An attempt to connect. Dropping it ends the attempt.
pub type SimulatedConnect = Pin<Box<dyn Future<Output = io::Result<Box<dyn SimulatedStream>>> + Send>>;

/// Opens the sockets of one machine. The fake is an `Arc<dyn SimulatedTcp>`.
pub trait SimulatedTcp: Send + Sync {
    /// Connects to an address, without a time limit.
    fn connect(&self, address: SocketAddr) -> SimulatedConnect;
    /// Listens at an address. Like the sockets of workers, several can share a port.
    fn listen(&self, address: SocketAddr) -> Arc<dyn SimulatedListener>;
}

/// A listening socket. Dropping it resets the connections that were not accepted.
pub trait SimulatedListener: Debug + Send + Sync {
    /// Returns its address, with the actual port.
    fn local_addr(&self) -> SocketAddr;
    /// Takes the next connection, and returns it with the address of its client.
    fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<(Box<dyn SimulatedStream>, SocketAddr)>;
}

/// One end of a connection. Dropping it closes it.
pub trait SimulatedStream: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin {
    /// Returns the address of this end.
    fn local_addr(&self) -> SocketAddr;
    /// Returns the address of the other end.
    fn peer_addr(&self) -> SocketAddr;
    /// Writes as many bytes as there is room for now.
    fn try_write(&self, bytes: &[u8]) -> io::Result<usize>;
    /// Returns the directions that the other end has closed.
    fn closed_directions(&self) -> Ready;
    /// Makes the connection reset when it is closed.
    fn abort_on_close(&self);
}
