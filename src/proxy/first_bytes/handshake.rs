//! TLS handshakes with clients. The server name selects the certificate.

use std::future::poll_fn;
use std::io;
use std::time::{Duration, Instant};

use evenkeel_core::model::ConnectionInfo;
use evenkeel_core::sys::StreamSocket;
use evenkeel_core::tls::{CHALLENGE_PROTOCOL, UnrecognizedNameError};
use rustls::Connection;
use rustls::server::{Accepted, Acceptor};
use tokio::time::{timeout, timeout_at};

use super::handshake_failure::{HandshakeError, record_failed_handshake};
use crate::listen::OpenListener;
use crate::listener_counters::increment;
use crate::settings::ListenerTls;
use crate::stream::{BufferedStream, Stream};
use crate::tls_stream::TlsStream;
use crate::worker::Worker;

/// Time for which a client may go on sending after a failed TLS handshake, so that a reset does not overtake the alert.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);

/// Performs the TLS handshake with a client whose ClientHello was read ahead. On failure records it, sends an alert to
/// the client if TLS defines one, and returns `None`. `began` is the time at which the connection was accepted.
pub(super) async fn accept(
    worker: &Worker,
    listener: &OpenListener,
    tls: &ListenerTls,
    stream: BufferedStream<Stream>,
    info: &ConnectionInfo,
    began: Instant,
) -> Option<Stream> {
    let deadline = began + tls.handshake_timeout;
    let handshake = timeout_at(deadline.into(), perform_handshake(worker, tls, stream)).await;
    let stream = match handshake.unwrap_or(Err(HandshakeError::Timeout)) {
        Ok(stream) => stream,
        Err(error) => {
            record_failed_handshake(worker, listener, info, began, &error);
            return None;
        }
    };

    // A certificate authority that validates an ACME challenge needs nothing but the handshake (RFC 8737 section 4).
    if stream.session().alpn_protocol() == Some(CHALLENGE_PROTOCOL) {
        return None;
    }

    increment(&listener.counts.handshakes_total);
    if stream.session().handshake_kind() == Some(rustls::HandshakeKind::Resumed) {
        increment(&listener.counts.handshakes_resumed);
    }
    Some(Stream::Tls(Box::new(stream)))
}

/// Performs the TLS handshake with a client whose ClientHello is already in the input buffer of `stream`.
async fn perform_handshake(
    worker: &Worker,
    tls: &ListenerTls,
    stream: BufferedStream<Stream>,
) -> Result<TlsStream, HandshakeError> {
    let BufferedStream {
        io: Stream::Plain(tcp),
        mut input,
    } = stream
    else {
        return Err(io::Error::from(io::ErrorKind::InvalidInput).into());
    };

    let accepted = accept_client_hello(input.filled(), &tcp);
    // The buffer returns to the pool even if the ClientHello is invalid.
    input.consume(input.len());
    input.release_if_empty(&worker.buffers);
    let (accepted, bytes_after_hello) = accepted?;

    let shared = &worker.shared.shared_tls;
    let hello = accepted.client_hello();
    let local_ip = || tcp.local_addr().ok().map(|address| address.ip());
    let chosen_config = match shared.challenges().for_tls(&hello) {
        // The client is a certificate authority that validates an ACME challenge.
        Some(challenge_config) => Ok(challenge_config),
        None => tls.server.with_shared(shared).choose(&hello, local_ip).cloned(),
    };
    let config = match chosen_config {
        Ok(config) => config,
        Err(error) => {
            // The alert is the first data on this connection, so the kernel has room for it.
            let _ = tcp.try_write(&UnrecognizedNameError::ALERT);
            return Err(error.into());
        }
    };

    let session = match accepted.into_connection(config) {
        Ok(session) => session,
        Err((error, alert)) => return Err(send_alert(&tcp, error, alert).into()),
    };
    let mut stream = TlsStream::new(
        Stream::Plain(tcp),
        Connection::Server(session),
        worker.scratch.clone(),
        bytes_after_hello,
    );

    let handshake = poll_fn(|cx| stream.poll_handshake(cx)).await;
    if let Err(error) = handshake {
        // The connection closes afterwards, whatever the result.
        let _ = timeout(LINGER_TIMEOUT, poll_fn(|cx| stream.poll_linger(cx))).await;
        return Err(error.into());
    }
    Ok(stream)
}

/// Gives the ClientHello in the first bytes of a connection to rustls. Also returns the bytes after it.
fn accept_client_hello(mut bytes: &[u8], tcp: &StreamSocket) -> Result<(Accepted, Vec<u8>), HandshakeError> {
    if bytes.is_empty() {
        return Err(HandshakeError::Empty);
    }

    let mut acceptor = Acceptor::default();
    while !bytes.is_empty() && acceptor.read_tls(&mut bytes)? > 0 {
        if let Some(accepted) = acceptor
            .accept()
            .map_err(|(error, alert)| send_alert(tcp, error, alert))?
        {
            return Ok((accepted, bytes.to_vec()));
        }
    }
    Err(io::Error::new(io::ErrorKind::InvalidData, "the client sent no complete ClientHello").into())
}

/// Sends a TLS alert to a client, as far as the kernel accepts it immediately, and converts the error.
fn send_alert(tcp: &StreamSocket, error: rustls::Error, mut alert: rustls::server::AcceptedAlert) -> io::Error {
    let mut bytes = Vec::new();
    if alert.write_all(&mut bytes).is_ok() && !bytes.is_empty() {
        let _ = tcp.try_write(&bytes);
    }
    io::Error::new(io::ErrorKind::InvalidData, error)
}
