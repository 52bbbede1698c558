//! The socket of one connection to a client, a node or another server.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::{Pin, pin};
#[cfg(feature = "simulation")]
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf, Ready};
use tokio::net::TcpStream;

use super::node_connection::tune_connection;
#[cfg(feature = "simulation")]
use super::simulation::{SimulatedStream, SimulatedTcp, simulated};

/// A connected socket. In the program of a user it has only one variant, and so costs nothing.
#[derive(Debug)]
pub enum StreamSocket {
    /// A TCP or Unix socket. The functions of this type that proxies need work with both.
    Kernel(TcpStream),
    /// A socket of a simulated machine.
    #[cfg(feature = "simulation")]
    Memory(Box<dyn SimulatedStream>),
}

impl StreamSocket {
    /// Connects to a server, without a time limit. For a node, use [`connect_to_node`](super::connect_to_node).
    pub async fn connect(address: SocketAddr) -> io::Result<Self> {
        #[cfg(feature = "simulation")]
        if let Some(tcp) = simulated::<Arc<dyn SimulatedTcp>>() {
            return tcp.connect(address).await.map(Self::Memory);
        }
        TcpStream::connect(address).await.map(Self::Kernel)
    }

    /// Returns the socket of the kernel, for options and shortcuts without which a connection works too.
    #[inline]
    pub fn kernel(&self) -> Option<&TcpStream> {
        match self {
            Self::Kernel(socket) => Some(socket),
            #[cfg(feature = "simulation")]
            Self::Memory(_) => None,
        }
    }

    /// Sets the options of [`tune_connection`].
    pub fn tune(&self) {
        if let Some(socket) = self.kernel() {
            tune_connection(socket);
        }
    }

    /// Returns the address of this end. Fails for a Unix socket.
    #[inline]
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Kernel(socket) => socket.local_addr(),
            #[cfg(feature = "simulation")]
            Self::Memory(socket) => Ok(socket.local_addr()),
        }
    }

    /// Returns the address of the other end. Fails for a Unix socket.
    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Kernel(socket) => socket.peer_addr(),
            #[cfg(feature = "simulation")]
            Self::Memory(socket) => Ok(socket.peer_addr()),
        }
    }

    /// Writes as many bytes as there is room for now.
    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Kernel(socket) => socket.try_write(bytes),
            #[cfg(feature = "simulation")]
            Self::Memory(socket) => socket.try_write(bytes),
        }
    }

    /// Returns the readiness that the runtime has already received, without a system call.
    #[inline]
    pub fn known_readiness(&self) -> io::Result<Ready> {
        match self {
            Self::Kernel(socket) => {
                let ready = pin!(socket.ready(Interest::READABLE | Interest::WRITABLE));
                match ready.poll(&mut Context::from_waker(Waker::noop())) {
                    Poll::Ready(ready) => ready,
                    Poll::Pending => Ok(Ready::EMPTY),
                }
            }
            #[cfg(feature = "simulation")]
            Self::Memory(socket) => Ok(socket.closed_directions()),
        }
    }

    /// Makes the connection reset when it is closed, so that the other side does not mistake that for a normal end.
    pub fn abort_on_close(&self) {
        match self {
            // Best effort: if this fails, the other side sees a normal end.
            Self::Kernel(socket) => _ = socket.set_zero_linger(),
            #[cfg(feature = "simulation")]
            Self::Memory(socket) => socket.abort_on_close(),
        }
    }
}

impl AsyncRead for StreamSocket {
    #[inline]
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Kernel(socket) => Pin::new(socket).poll_read(cx, buf),
            #[cfg(feature = "simulation")]
            Self::Memory(socket) => Pin::new(socket).poll_read(cx, buf),
        }
    }
}

impl AsyncWrite for StreamSocket {
    #[inline]
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Kernel(socket) => Pin::new(socket).poll_write(cx, buf),
            #[cfg(feature = "simulation")]
            Self::Memory(socket) => Pin::new(socket).poll_write(cx, buf),
        }
    }

    #[inline]
    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Kernel(socket) => Pin::new(socket).poll_write_vectored(cx, bufs),
            #[cfg(feature = "simulation")]
            Self::Memory(socket) => Pin::new(socket).poll_write_vectored(cx, bufs),
        }
    }

    #[inline]
    fn is_write_vectored(&self) -> bool {
        true
    }

    #[inline]
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        // A socket has no buffer in this process.
        Poll::Ready(Ok(()))
    }

    #[inline]
    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Kernel(socket) => Pin::new(socket).poll_shutdown(cx),
            #[cfg(feature = "simulation")]
            Self::Memory(socket) => Pin::new(socket).poll_shutdown(cx),
        }
    }
}
