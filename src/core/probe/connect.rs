//! Opens the connection for a health check: TCP, and TLS if the node uses it.

use std::io;
use std::net::{Ipv6Addr, SocketAddr, UdpSocket};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::time::timeout_at;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::error::{ProbeError, ProbePhase, sanitize_message};
use super::report::ProbeMeasurements;
use crate::model::bounds::CHECK_ANSWER_BYTES_MAX;
use crate::model::{CheckTarget, ConnectionInfo, ProxyVersion};
use crate::sys::{self, StreamSocket};
use crate::tls::{ClientHandshakeError, InnerProtocol, NodeTls};

/// Error message for a response that exceeds [`CHECK_ANSWER_BYTES_MAX`].
pub(super) const RESPONSE_TOO_LARGE: &str = "the response is too large for a check";

/// The connection of a health check. It fails after the read that reaches [`CHECK_ANSWER_BYTES_MAX`] bytes, so that a
/// check never reads or parses an endless response.
pub(super) struct ProbeConnection {
    stream: ProbeStream,
    left: usize,
}

enum ProbeStream {
    Tcp(StreamSocket),
    Tls(Box<TlsStream<StreamSocket>>),
}

impl ProbeConnection {
    /// Returns the certificate of the node, which is already verified; `None` if the connection does not use TLS.
    pub(super) fn certificate(&self) -> Option<&[u8]> {
        match &self.stream {
            ProbeStream::Tcp(_) => None,
            ProbeStream::Tls(tls) => tls.get_ref().1.peer_certificates()?.first().map(AsRef::as_ref),
        }
    }
}

/// Runs the future `step` of a health check, and fails with a timeout of `phase` if it does not finish before
/// `deadline`.
pub(super) async fn with_deadline<T>(
    deadline: Instant,
    phase: ProbePhase,
    step: impl Future<Output = Result<T, ProbeError>>,
) -> Result<T, ProbeError> {
    timeout_at(deadline.into(), step)
        .await
        .unwrap_or(Err(ProbeError::TimedOut(phase)))
}

/// Awaits `response` while polling `connection`, which transfers data only while it is polled. The connection may end
/// at the moment in which it delivers the response, so its end is no error.
pub(super) async fn drive_until<T>(mut connection: impl Future + Unpin, response: impl Future<Output = T>) -> T {
    let mut response = pin!(response);
    let mut is_open = true;
    loop {
        tokio::select! {
            biased;
            output = &mut response => break output,
            _ = &mut connection, if is_open => is_open = false,
        }
    }
}

/// Message that asks a PostgreSQL server to switch to TLS (PostgreSQL manual, "SSL Session Encryption").
const POSTGRES_TLS_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];

/// Opens the connection of a health check, and records how long TCP and TLS took.
pub(super) async fn open(
    target: &CheckTarget,
    tls: &NodeTls,
    inner_protocol: InnerProtocol,
    deadline: Instant,
    measurements: &mut ProbeMeasurements,
) -> Result<ProbeConnection, ProbeError> {
    // If the node's TLS profile is missing, no connection is opened.
    let tls_settings = tls
        .of(&target.transport, inner_protocol, &target.host)
        .map_err(|error| ProbeError::Own(sanitize_message(error)))?;

    let began = sys::now();
    let mut tcp = with_deadline(deadline, ProbePhase::Connect, async {
        let connected = sys::connect_to_node(&target.host, target.address).await;
        connected.map_err(|error| ProbeError::from_connect(&error, target.address))
    })
    .await?;
    let connected_at = sys::now();
    measurements.connect = Some(connected_at - began);
    if let Some(socket) = tcp.kernel() {
        // This saves only a few milliseconds, so an error does not matter.
        let _ = socket.set_nodelay(true);
    }

    if let Some(version) = target.proxy_protocol {
        send_proxy_header(&mut tcp, version, target.address).await?;
    }

    let stream = if let Some((config, name)) = tls_settings {
        let handshake = start_tls(tcp, &config, name, inner_protocol);
        let encrypted = with_deadline(deadline, ProbePhase::Tls, handshake).await?;
        measurements.tls = Some(sys::now() - connected_at);
        ProbeStream::Tls(Box::new(encrypted))
    } else {
        ProbeStream::Tcp(tcp)
    };

    Ok(ProbeConnection {
        stream,
        left: CHECK_ANSWER_BYTES_MAX,
    })
}

/// Sends a header of the PROXY protocol that names this peer as the client.
async fn send_proxy_header(tcp: &mut StreamSocket, version: ProxyVersion, node: SocketAddr) -> Result<(), ProbeError> {
    // Not every server accepts a header without addresses, so they are sent if they exist. A Unix socket has none.
    let addresses = tcp.local_addr().ok().map(|local| ConnectionInfo::new(local, node));
    // The write needs no deadline: the header is the first data on this connection, so the kernel has room for it.
    let sent = tcp.write_all(&version.header(addresses.as_ref())).await;
    sent.map_err(|error| ProbeError::from_io(&error, ProbePhase::Connect))
}

/// Runs a full TLS handshake with the node, and returns the encrypted connection.
async fn start_tls(
    mut tcp: StreamSocket,
    config: &ClientConfig,
    name: ServerName<'static>,
    inner_protocol: InnerProtocol,
) -> Result<TlsStream<StreamSocket>, ProbeError> {
    // Each check must verify the node's current certificate, which a resumed session would neither send nor verify.
    let mut config = config.clone();
    config.resumption = Resumption::disabled();

    if inner_protocol == InnerProtocol::Postgres {
        request_postgres_tls(&mut tcp).await?;
    }
    let encrypted = TlsConnector::from(Arc::new(config)).connect(name.clone(), tcp).await;
    encrypted.map_err(|error| ProbeError::from_handshake(&ClientHandshakeError::new(error, name)))
}

impl ProbeError {
    /// Converts the error of a connection to `address` that could not be opened.
    pub fn from_connect(error: &io::Error, address: SocketAddr) -> Self {
        convert_connect_error(error, address, lacks_ipv6_source)
    }
}

/// Converts the error of a connection to `address` that could not be opened. `lacks_source` returns whether this
/// machine has no address from which it can connect to an IPv6 address.
pub(super) fn convert_connect_error(
    error: &io::Error,
    address: SocketAddr,
    lacks_source: impl FnOnce(SocketAddr) -> bool,
) -> ProbeError {
    // The system reports the same error if all ports are in use, and if the machine has no IPv6, like most containers.
    // In the second case the address is unreachable, and must not keep a node up whose IPv4 address does not respond.
    if address.is_ipv6() && error.kind() == io::ErrorKind::AddrNotAvailable && lacks_source(address) {
        return ProbeError::Unreachable(sanitize_message(error));
    }
    ProbeError::of_connect(error)
}

fn lacks_ipv6_source(address: SocketAddr) -> bool {
    // Nothing is sent: connecting a datagram socket only selects its local address.
    let connected = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).and_then(|socket| socket.connect(address));
    connected.is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable)
}

async fn request_postgres_tls(tcp: &mut StreamSocket) -> Result<(), ProbeError> {
    let broken = |error: io::Error| ProbeError::from_io(&error, ProbePhase::Tls);
    tcp.write_all(&POSTGRES_TLS_REQUEST).await.map_err(broken)?;
    match tcp.read_u8().await.map_err(broken)? {
        b'S' => Ok(()),
        b'N' => Err(ProbeError::Tls("the server does not support TLS".to_owned())),
        _ => Err(ProbeError::Tls(
            "the server sent an invalid response to the request for TLS".to_owned(),
        )),
    }
}

impl AsyncRead for ProbeConnection {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.left == 0 {
            return Poll::Ready(Err(io::Error::other(RESPONSE_TOO_LARGE)));
        }
        let before = buf.filled().len();
        let polled = match &mut this.stream {
            ProbeStream::Tcp(tcp) => Pin::new(tcp).poll_read(cx, buf),
            ProbeStream::Tls(tls) => Pin::new(tls).poll_read(cx, buf),
        };
        this.left = this.left.saturating_sub(buf.filled().len() - before);
        polled
    }
}

impl AsyncWrite for ProbeConnection {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match &mut self.get_mut().stream {
            ProbeStream::Tcp(tcp) => Pin::new(tcp).poll_write(cx, bytes),
            ProbeStream::Tls(tls) => Pin::new(tls).poll_write(cx, bytes),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().stream {
            ProbeStream::Tcp(tcp) => Pin::new(tcp).poll_flush(cx),
            ProbeStream::Tls(tls) => Pin::new(tls).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().stream {
            ProbeStream::Tcp(tcp) => Pin::new(tcp).poll_shutdown(cx),
            ProbeStream::Tls(tls) => Pin::new(tls).poll_shutdown(cx),
        }
    }
}
