//! The UDP socket and QUIC endpoint of a peer, and their parameters.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::hmac;
use evenkeel_core::keys::ResetSecret;
use evenkeel_core::model::bounds::{HANDSHAKES_MAX, PAUSES_EXCUSED_MAX, QUESTIONS_PER_PEER_MAX, STREAMS_PER_PEER_MAX};
use evenkeel_core::sys;
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::crypto::{CryptoError, HmacKey};
use quinn::{ClientConfig, Endpoint, EndpointConfig, IdleTimeout, ServerConfig, TokioRuntime, TransportConfig, VarInt};
use quinn_proto::HashedConnectionIdGenerator;
use socket2::Type;

use super::super::trust::{PeerTlsConfig, TrustError};
use super::super::{Channel, LinkTiming};

/// Size of the socket buffers. The kernel's default of 208 KiB drops packets when many peers send at once.
const SOCKET_BUFFER_BYTES: usize = 4 * 1024 * 1024;
/// Maximum number of unacknowledged bytes on a connection. It limits the memory for a peer that hangs.
const SEND_WINDOW_BYTES: u64 = 512 * 1024;
/// Maximum number of bytes in transit to this peer on one connection.
const RECEIVE_WINDOW_BYTES: u32 = 1024 * 1024;
/// Maximum number of bytes in transit to this peer in one message.
const STREAM_WINDOW_BYTES: u32 = 128 * 1024;
/// Number of streams in addition to requests: the hello and a ping.
const STREAMS_OF_THE_LINK: usize = 2;
/// Minimum time between two stateless resets. A restarted peer sends one to each of the others.
const RESET_INTERVAL: Duration = Duration::from_micros(100);
/// Divisor of the idle timeout for the assumed round-trip time to a new peer. A first packet is sent again after three
/// times this time, because the network may have recovered just then. The default of QUIC, a third of a second (RFC
/// 9002 section 6.2.2), would leave only one attempt per dial.
const INITIAL_RTT_PARTS: u32 = 20;
/// Maximum number of buffered bytes for all connections that are not accepted yet.
const INCOMING_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// Signs stateless resets. quinn accepts a plain key of AWS-LC only if no crate of the program turns on its `ring`.
struct ResetKey(hmac::Key);

impl HmacKey for ResetKey {
    fn sign(&self, data: &[u8], signature: &mut [u8]) {
        signature.copy_from_slice(hmac::sign(&self.0, data).as_ref());
    }

    fn signature_len(&self) -> usize {
        aws_lc_rs::digest::SHA256_OUTPUT_LEN
    }

    fn verify(&self, data: &[u8], signature: &[u8]) -> Result<(), CryptoError> {
        hmac::verify(&self.0, data, signature).map_err(|_| CryptoError)
    }
}

/// Binds the socket. Its buffers are as large as the system allows, which may be less than requested.
pub(super) fn bind(listen: SocketAddr) -> io::Result<UdpSocket> {
    let socket = sys::bind_socket(listen, Type::DGRAM, |socket| {
        // The kernel silently limits the size to `net.core.rmem_max`, which the operator can raise.
        let _ = socket.set_recv_buffer_size(SOCKET_BUFFER_BYTES);
        let _ = socket.set_send_buffer_size(SOCKET_BUFFER_BYTES);
        Ok(())
    })?;
    Ok(socket.into())
}

/// Opens the endpoint on a bound socket. It must be called in a runtime.
pub(super) fn open(socket: UdpSocket, secret: &ResetSecret, server: ServerConfig) -> io::Result<Endpoint> {
    let reset_key = ResetKey(hmac::Key::new(hmac::HMAC_SHA256, secret.reset.as_slice()));
    let mut config = EndpointConfig::new(Arc::new(reset_key));
    // With keys that outlive the process, a restarted peer recognizes its old connection ids and resets them at once.
    let connection_id = secret.connection_id;
    config.cid_generator(move || Box::new(HashedConnectionIdGenerator::from_key(connection_id)));
    config.min_reset_interval(RESET_INTERVAL);
    Endpoint::new(config, Some(server), socket, Arc::new(TokioRuntime))
}

/// Returns the QUIC configurations for dialing and for accepting connections.
pub(super) fn quic_configs(
    trust: &PeerTlsConfig,
    timing: LinkTiming,
) -> Result<(ClientConfig, ServerConfig), TrustError> {
    let transport = Arc::new(transport_config(timing)?);
    let setup = |error: quinn::crypto::rustls::NoInitialCipherSuite| TrustError::Setup(error.to_string());

    let client = QuicClientConfig::try_from(Arc::clone(&trust.client)).map_err(setup)?;
    let mut client = ClientConfig::new(Arc::new(client));
    client.transport_config(Arc::clone(&transport));

    let server = QuicServerConfig::try_from(Arc::clone(&trust.server)).map_err(setup)?;
    let mut server = ServerConfig::with_crypto(Arc::new(server));
    server.transport_config(transport);
    // The address of a peer does not change during a connection: it would be another process.
    server.migration(false);
    server.max_incoming(HANDSHAKES_MAX);
    server.incoming_buffer_size_total(INCOMING_BYTES_MAX);

    Ok((client, server))
}

fn transport_config(timing: LinkTiming) -> Result<TransportConfig, TrustError> {
    // A link ends by its `SilenceTimer`. The timeout of QUIC knows no pauses, so it leaves room for them.
    let with_pauses = timing.idle.max(LinkTiming::WAN.idle) * (u32::from(PAUSES_EXCUSED_MAX) + 1);
    let idle = IdleTimeout::try_from(with_pauses + LinkTiming::SPARSE.keep_alive)
        .map_err(|_| TrustError::Setup(format!("an idle time of {:?} is too long", timing.idle)))?;
    let requests = VarInt::from_u32(u32::try_from(QUESTIONS_PER_PEER_MAX + STREAMS_OF_THE_LINK).unwrap_or(u32::MAX));

    let mut transport = TransportConfig::default();
    transport
        .max_idle_timeout(Some(idle))
        .initial_rtt(timing.idle / INITIAL_RTT_PARTS)
        .max_concurrent_uni_streams(VarInt::from_u32(STREAMS_PER_PEER_MAX))
        .max_concurrent_bidi_streams(requests)
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW_BYTES))
        .receive_window(VarInt::from_u32(RECEIVE_WINDOW_BYTES))
        .send_window(SEND_WINDOW_BYTES)
        .datagram_receive_buffer_size(None);
    Ok(transport)
}

/// Returns the priority of a channel. Higher ones are sent first when the network is congested.
pub(super) fn priority(channel: Channel) -> i32 {
    match channel {
        Channel::Election => 3,
        Channel::Hint => 2,
        Channel::Gossip | Channel::Query | Channel::Pace => 1,
        Channel::Catalog => 0,
        Channel::Speed => -1,
    }
}
