//! The start of a trunk: its QUIC parameters, and the proof of who is at each end. Either end may dial.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use evenkeel_core::model::ClusterName;
use evenkeel_core::model::bounds::HANDSHAKES_MAX;
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::{ClientConfig, Connection, Endpoint, Incoming, ServerConfig, TransportConfig, VarInt};

use super::congestion::controller_factory;
use super::stream::WINDOW_MAX;
use super::trunk::{receive, send};
use crate::link::{PeerTlsConfig, Protocols, TrustSource};
use crate::wire::{TrunkEnd, TrunkMessage};

/// Time for the start of a trunk. It takes up to three round trips, which may last 2 s each.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The name of the protocol in TLS, so that no link ends at the port for traffic.
const PROTOCOL: &[u8] = b"evenkeel-path/1";
/// Time without a packet after which QUIC closes a trunk, in milliseconds. It is longer than the silence after
/// which a trunk closes itself. The lower value of both ends applies.
const IDLE_TIMEOUT_MS: u32 = 75_000;
/// The assumed round-trip time to a new peer. A first packet is sent again after three times this time.
const INITIAL_RTT: Duration = Duration::from_millis(100);

/// The certificates and parameters with which this process starts trunks.
#[derive(Clone, Debug)]
pub(super) struct TrunkConfig {
    own: TrunkEnd,
    trust: PeerTlsConfig,
    client: ClientConfig,
    pub(super) server: ServerConfig,
}

/// A new trunk: its connection, the other end, and true if this end is the entry.
pub(super) type NewTrunk = (Connection, TrunkEnd, bool);

/// Returns the parameters of QUIC for a trunk.
pub(super) fn transport_config() -> TransportConfig {
    let mut transport = TransportConfig::default();
    transport
        .max_idle_timeout(Some(VarInt::from_u32(IDLE_TIMEOUT_MS).into()))
        .initial_rtt(INITIAL_RTT)
        // All connections share one congestion window, which Cubic keeps small if packets are lost by chance.
        .congestion_controller_factory(controller_factory())
        // The carrier permits streams once it knows the entry.
        .max_concurrent_bidi_streams(VarInt::from_u32(0))
        .max_concurrent_uni_streams(VarInt::from_u32(4_096))
        // The windows of `stream.rs` limit the memory. A limit for the whole trunk would let streams block each other.
        .stream_receive_window(VarInt::from_u64(2 * WINDOW_MAX).unwrap_or(VarInt::MAX))
        .send_window(u64::MAX)
        .datagram_receive_buffer_size(None);
    transport
}

impl TrunkConfig {
    pub(super) fn new(
        source: &TrustSource,
        cluster: &ClusterName,
        own: &TrunkEnd,
        transport: TransportConfig,
    ) -> io::Result<Self> {
        let trust = PeerTlsConfig::new(source, Protocols::OWN, cluster, &own.id).map_err(io::Error::other)?;
        let transport = Arc::new(transport);

        let mut client_tls = (*trust.client).clone();
        client_tls.alpn_protocols = vec![PROTOCOL.to_vec()];
        let client_tls = QuicClientConfig::try_from(client_tls).map_err(io::Error::other)?;
        let mut client = ClientConfig::new(Arc::new(client_tls));
        client.transport_config(Arc::clone(&transport));

        let mut server_tls = (*trust.server).clone();
        server_tls.alpn_protocols = vec![PROTOCOL.to_vec()];
        let server_tls = QuicServerConfig::try_from(server_tls).map_err(io::Error::other)?;
        let mut server = ServerConfig::with_crypto(Arc::new(server_tls));
        server
            .transport_config(transport)
            .max_incoming(HANDSHAKES_MAX)
            .incoming_buffer_size_total(WINDOW_MAX);

        Ok(Self {
            own: own.clone(),
            trust,
            client,
            server,
        })
    }

    /// Connects to the peer `other`, and tells it which end of the new trunk is the entry and which the carrier.
    /// Returns `None` if the connection fails or the wrong peer responds.
    pub(super) async fn dial(
        &self,
        endpoint: &Endpoint,
        address: SocketAddr,
        other: TrunkEnd,
        is_outgoing: bool,
    ) -> Option<NewTrunk> {
        let connecting = endpoint.connect_with(self.client.clone(), address, &self.trust.cluster_name.to_str());
        let connection = connecting.ok()?.await.ok()?;
        // If several regions use the same private range, the address may belong to a different peer.
        if !self.trust.is_connected_to(&connection, &other.id) {
            return None;
        }

        let (entry, carrier) = if is_outgoing {
            (&self.own, &other)
        } else {
            (&other, &self.own)
        };
        let hello = TrunkMessage::Hello {
            entry: entry.clone(),
            carrier: carrier.clone(),
        };
        send(&connection, &hello).await;

        Some((connection, other, is_outgoing))
    }

    /// Accepts a trunk that is meant for this process.
    pub(super) async fn accept(&self, incoming: Incoming) -> Option<NewTrunk> {
        let connection = incoming.await.ok()?;
        let (other, is_outgoing) = match receive(&connection).await?? {
            TrunkMessage::Hello { entry, carrier } if entry == self.own => (carrier, true),
            TrunkMessage::Hello { entry, carrier } if carrier == self.own => (entry, false),
            _ => return None,
        };

        self.trust
            .is_connected_to(&connection, &other.id)
            .then_some((connection, other, is_outgoing))
    }
}
