//! TLS handshakes with clients. The server name selects the certificate, and one timeout applies to the whole
//! handshake.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use rustls::Connection;
use rustls::server::{Accepted, Acceptor};
use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::listen::OpenListener;
use super::listener_counters::increment;
use super::settings::ListenerTls;
use super::stream::Stream;
use super::tls_stream::TlsStream;
use super::worker::Worker;
use crate::tls::{CHALLENGE_PROTOCOL, UnrecognizedNameError};

/// Size of a read of the first message (ClientHello), which mostly has one or two thousand bytes.
const HELLO_READ_BYTES: usize = 4 * 1024;

/// Time for which a client may go on sending after a failed TLS handshake, so that a reset does not overtake the alert.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);

/// The reason why a TLS handshake with a client failed.
#[derive(Debug, thiserror::Error)]
enum HandshakeError {
    #[error(transparent)]
    Unrecognized(#[from] UnrecognizedNameError),
    #[error(transparent)]
    Failed(#[from] io::Error),
}

/// Performs the TLS handshake with a client. On failure counts it, sends an alert to the client if TLS defines one, and
/// returns `None`.
pub(super) async fn accept(
    worker: &Worker,
    listener: &OpenListener,
    tls: &ListenerTls,
    tcp: TcpStream,
    client: SocketAddr,
) -> Option<Stream> {
    let failures = &listener.failures;
    let error = match timeout(tls.handshake_timeout, perform_handshake(worker, tls, tcp)).await {
        // An authority needs nothing but the handshake (RFC 8737 section 4).
        Ok(Ok(stream)) if stream.session().alpn_protocol() == Some(CHALLENGE_PROTOCOL) => return None,
        Ok(Ok(stream)) => {
            increment(&listener.counts.handshakes_total);
            if stream.session().handshake_kind() == Some(rustls::HandshakeKind::Resumed) {
                increment(&listener.counts.handshakes_resumed);
            }
            return Some(Stream::Tls(Box::new(stream)));
        }
        Ok(Err(error)) => error,
        Err(_) => {
            increment(&failures.timeouts_handshake);
            return None;
        }
    };
    increment(match error {
        HandshakeError::Unrecognized(_) => &failures.names_unrecognized,
        HandshakeError::Failed(_) => &failures.handshakes_failed,
    });
    tracing::debug!(%client, listener = %listener.settings().name, %error, "a TLS handshake failed");
    None
}

async fn perform_handshake(worker: &Worker, tls: &ListenerTls, tcp: TcpStream) -> Result<TlsStream, HandshakeError> {
    let (accepted, tcp, rest) = read_client_hello(tcp).await?;
    let (shared, hello) = (&worker.shared.shared_tls, accepted.client_hello());
    let local = || tcp.local_addr().ok().map(|address| address.ip());
    let of_challenge = shared.challenges().for_tls(&hello);
    let config = of_challenge.map_or_else(|| tls.server.with_shared(shared).choose(&hello, local).cloned(), Ok);
    let config = config.inspect_err(|_| {
        // The alert is the first data on this connection, so the kernel has room for it.
        let _ = tcp.try_write(&UnrecognizedNameError::ALERT);
    })?;
    let session = match accepted.into_connection(config) {
        Ok(session) => session,
        Err((error, alert)) => return Err(send_alert(&tcp, error, alert).into()),
    };
    let mut stream = TlsStream::new(tcp, Connection::Server(session), worker.scratch.clone(), rest);
    let shaken = poll_fn(|cx| stream.poll_handshake(cx)).await;
    if let Err(error) = shaken {
        // The connection closes afterwards, whatever the result.
        let _ = timeout(LINGER_TIMEOUT, poll_fn(|cx| stream.poll_linger(cx))).await;
        return Err(error.into());
    }
    Ok(stream)
}

/// Reads the ClientHello. Also returns the bytes that were read after it.
async fn read_client_hello(mut tcp: TcpStream) -> Result<(Accepted, TcpStream, Vec<u8>), HandshakeError> {
    let mut acceptor = Acceptor::default();
    let (accepted, rest) = poll_fn(|cx| poll_client_hello(cx, &mut acceptor, &mut tcp)).await?;
    Ok((accepted, tcp, rest))
}

fn poll_client_hello(
    cx: &mut Context<'_>,
    acceptor: &mut Acceptor,
    tcp: &mut TcpStream,
) -> Poll<io::Result<(Accepted, Vec<u8>)>> {
    loop {
        let mut bytes = [0; HELLO_READ_BYTES];
        let mut read = ReadBuf::new(&mut bytes);
        ready!(Pin::new(&mut *tcp).poll_read(cx, &mut read))?;
        let mut left = read.filled();
        if left.is_empty() {
            return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
        }
        while !left.is_empty() {
            if acceptor.read_tls(&mut left)? == 0 {
                return Poll::Ready(Err(io::ErrorKind::InvalidData.into()));
            }
            match acceptor.accept() {
                Ok(Some(accepted)) => return Poll::Ready(Ok((accepted, left.to_vec()))),
                Ok(None) => {}
                Err((error, alert)) => return Poll::Ready(Err(send_alert(tcp, error, alert))),
            }
        }
    }
}

/// Sends a TLS alert to a client, as far as the kernel accepts it immediately, and converts the error.
fn send_alert(tcp: &TcpStream, error: rustls::Error, mut alert: rustls::server::AcceptedAlert) -> io::Error {
    let mut bytes = Vec::new();
    if alert.write_all(&mut bytes).is_ok() && !bytes.is_empty() {
        let _ = tcp.try_write(&bytes);
    }
    io::Error::new(io::ErrorKind::InvalidData, error)
}
