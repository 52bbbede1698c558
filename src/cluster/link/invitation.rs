//! Invitations: their text, and the side of the machine that presents one. `quic/guests.rs` is the other side.
//!
//! The machine connects to the cluster port with an ALPN of its own and without a certificate. It checks that the peer
//! has a certificate of the authority in the invitation, and only then sends the secret and its id on one stream. The
//! response is an [`Admission`].

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use evenkeel_core::keys::ClusterKey;
use evenkeel_core::model::PeerId;
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{Connection, ConnectionError, Endpoint};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::timeout;
use zeroize::Zeroizing;

use super::protocols::INVITATION_ALPN;
use super::trust::{TrustError, derive_authority};

const PREFIX: &str = "evenkeel-invite-1:";
pub(super) const SECRET_BYTES: usize = 32;
const HASH_BYTES: usize = 32;
/// Maximum size of an [`Admission`].
const ADMISSION_BYTES_MAX: usize = 128 * 1024;
/// Time for the whole exchange.
const EXCHANGE_LIMIT: Duration = Duration::from_secs(8);

/// An invitation to join a cluster. Whoever has it gets the cluster key.
pub struct Invitation {
    /// The address of the inviting peer.
    pub address: SocketAddr,
    authority: [u8; HASH_BYTES],
    pub(super) secret: Zeroizing<[u8; SECRET_BYTES]>,
}

/// The response to a valid invitation.
#[derive(Deserialize, Serialize)]
pub struct Admission {
    /// The content of the key file.
    pub keys: String,

    /// The description of the cluster, such as its name and seeds.
    pub details: Value,
}

/// The reason why an invitation gave no key.
#[derive(Debug, thiserror::Error)]
pub enum InvitationError {
    /// The text is no invitation.
    #[error("this is not a whole invitation, which begins with {PREFIX}")]
    Malformed,
    /// No packet has come back.
    #[error("no response from {} at UDP port {}", .0.ip(), .0.port())]
    Silent(SocketAddr),
    /// The other side could not prove that it has the cluster key. It has not got the secret.
    #[error("the machine at {0} is not in the cluster that has made this invitation")]
    Impostor(SocketAddr),
    /// The peer does not know the secret.
    #[error("the peer at {0} does not know this invitation: it has expired or was revoked, or the peer has restarted")]
    Unknown(SocketAddr),
    /// The exchange has failed for another reason.
    #[error("cannot talk to the inviting peer: {0}")]
    Failed(String),
}

impl Invitation {
    /// Creates an invitation with a random secret, for the peer at `address` whose certificate is issued by `key`.
    pub(super) fn generate(address: SocketAddr, key: &ClusterKey) -> Result<Self, TrustError> {
        let mut secret = Zeroizing::new([0; SECRET_BYTES]);
        aws_lc_rs::rand::fill(secret.as_mut_slice()).map_err(|_| TrustError::Setup("no random data".to_owned()))?;
        let mut roots = RootCertStore::empty();
        roots.add(derive_authority(key)?.der().clone())?;
        Ok(Self {
            address,
            authority: sha256(&roots.roots[0].subject_public_key_info),
            secret,
        })
    }

    /// Returns the text that users paste.
    pub fn to_text(&self) -> String {
        let bytes = [
            self.address.to_string().as_bytes(),
            &self.authority,
            self.secret.as_slice(),
        ]
        .concat();
        format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(Zeroizing::new(bytes)))
    }

    /// Presents the invitation for the peer `id`. Returns the response, and the round-trip time.
    pub async fn present(&self, id: &PeerId) -> Result<(Admission, Duration), InvitationError> {
        let bind_ip: IpAddr = if self.address.is_ipv4() {
            Ipv4Addr::UNSPECIFIED.into()
        } else {
            Ipv6Addr::UNSPECIFIED.into()
        };

        let endpoint = Endpoint::client(SocketAddr::new(bind_ip, 0)).map_err(failed)?;
        let config = self.client_config().map_err(failed)?;
        let connecting = endpoint.connect_with(config, self.address, "invite.evenkeel");
        let exchange = async {
            let connecting = connecting.map_err(failed)?;
            let connection = connecting.await.map_err(|error| self.explain(error))?;
            let response = self.send_secret(&connection, id).await;
            let response = response.map_err(|error| match connection.close_reason() {
                Some(reason) => self.explain(reason),
                None => failed(error),
            })?;
            // Discard the parser's error, because it could quote the cluster key in the response.
            let admission = serde_json::from_slice(&response).map_err(|_| failed("its response cannot be read"))?;
            Ok((admission, connection.stats().path.min_rtt))
        };

        timeout(EXCHANGE_LIMIT, exchange)
            .await
            .unwrap_or(Err(InvitationError::Silent(self.address)))
    }

    /// Sends the secret and the id, and returns the response.
    async fn send_secret(&self, connection: &Connection, id: &PeerId) -> io::Result<Zeroizing<Vec<u8>>> {
        let (mut to, mut from) = connection.open_bi().await?;
        let request = Zeroizing::new([self.secret.as_slice(), id.as_str().as_bytes()].concat());
        to.write_all(&request).await?;
        to.finish()?;

        let response = from.read_to_end(ADMISSION_BYTES_MAX).await.map_err(io::Error::other)?;
        Ok(Zeroizing::new(response))
    }

    fn client_config(&self) -> io::Result<quinn::ClientConfig> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let verifier = Arc::new(KnownAuthority {
            hash: self.authority,
            provider: Arc::clone(&provider),
        });

        let builder = ClientConfig::builder_with_provider(provider).with_protocol_versions(&[&rustls::version::TLS13]);
        let builder = builder
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        let mut config = builder.with_no_client_auth();
        config.alpn_protocols = vec![INVITATION_ALPN.to_vec()];

        let config = QuicClientConfig::try_from(config).map_err(io::Error::other)?;
        Ok(quinn::ClientConfig::new(Arc::new(config)))
    }

    fn explain(&self, error: ConnectionError) -> InvitationError {
        let peer = self.address;
        match error {
            // This side has rejected the handshake.
            ConnectionError::TransportError(_) => InvitationError::Impostor(peer),
            // A peer without open invitations does not know the ALPN.
            ConnectionError::ConnectionClosed(_) | ConnectionError::ApplicationClosed(_) => {
                InvitationError::Unknown(peer)
            }
            ConnectionError::TimedOut => InvitationError::Silent(peer),
            error => failed(error),
        }
    }
}

fn failed(error: impl fmt::Display) -> InvitationError {
    InvitationError::Failed(error.to_string())
}

pub(super) fn sha256(bytes: &[u8]) -> [u8; HASH_BYTES] {
    let mut hash = [0; HASH_BYTES];
    hash.copy_from_slice(digest(&SHA256, bytes).as_ref());
    hash
}

/// Finds the invitation in a text, such as the whole output of `evenkeel invite`.
impl FromStr for Invitation {
    type Err = InvitationError;

    fn from_str(text: &str) -> Result<Self, InvitationError> {
        let parse = || {
            let (_, after_prefix) = text.split_once(PREFIX)?;
            let ends_base64 = |c: char| !c.is_ascii_alphanumeric() && !"-_".contains(c);
            let encoded = after_prefix.split(ends_base64).next()?;
            let bytes = Zeroizing::new(URL_SAFE_NO_PAD.decode(encoded).ok()?);

            let (rest, secret) = bytes.split_last_chunk()?;
            let (address, authority) = rest.split_last_chunk()?;
            let address = std::str::from_utf8(address).ok()?.parse().ok()?;
            Some(Self {
                address,
                authority: *authority,
                secret: Zeroizing::new(*secret),
            })
        };
        parse().ok_or(InvitationError::Malformed)
    }
}

/// Accepts every certificate of the authority whose public key has this hash. The server sends the authority too.
#[derive(Debug)]
struct KnownAuthority {
    hash: [u8; HASH_BYTES],
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for KnownAuthority {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(intermediates.iter().cloned());
        roots
            .roots
            .retain(|anchor| sha256(&anchor.subject_public_key_info) == self.hash);

        let algorithms = self.provider.signature_verification_algorithms.all;
        let certificate = ParsedCertificate::try_from(end_entity)?;
        verify_server_cert_signed_by_trust_anchor(&certificate, &roots, &[], now, algorithms)?;
        Ok(ServerCertVerified::assertion())
    }

    evenkeel_core::tls::signature_methods!();
}
