//! Invitations: their text, and the side of the machine that presents one. `quic/guests.rs` is the other side.
//!
//! The machine connects to the cluster port with an ALPN of its own and without a certificate. It checks that the peer
//! has a certificate of the authority in the invitation, and only then sends the secret and its id on one stream. The
//! response is an [`Admission`]. On further connections, a line with JSON after the id asks the peer to prepare
//! something for the machine. The response to that is JSON without keys.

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
use evenkeel_core::sys::{self, NameError, NameResolver};
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{Connection, ConnectionError, Endpoint};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use serde::de::DeserializeOwned;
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
/// Time for the handshake at one address. It takes two round trips if the peer is busy.
const CONNECT_LIMIT: Duration = Duration::from_secs(8);
/// Time for a response, which may need a write to the catalog.
const RESPONSE_LIMIT: Duration = Duration::from_secs(15);
/// Maximum number of addresses of a host name that are tried.
const ADDRESSES_MAX: usize = 4;

/// An invitation to join a cluster. Whoever has it gets the cluster key.
pub struct Invitation {
    /// The IP address or the host name of the inviting peer, with its port.
    pub address: String,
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
    /// The host name in the invitation has no address.
    #[error(transparent)]
    Name(#[from] NameError),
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
            address: address.to_string(),
            authority: sha256(&roots.roots[0].subject_public_key_info),
            secret,
        })
    }

    /// Returns the text that users paste.
    pub fn to_text(&self) -> String {
        let bytes = [self.address.as_bytes(), &self.authority, self.secret.as_slice()].concat();
        format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(Zeroizing::new(bytes)))
    }

    /// Returns true if an invitation can have this text as its host name.
    pub fn is_host_name(text: &str) -> bool {
        matches!(ServerName::try_from(text), Ok(ServerName::DnsName(_)))
    }

    /// Returns true if the invitation has a host name in place of an IP address.
    pub fn has_host_name(&self) -> bool {
        split_host_name(&self.address).is_some()
    }

    /// Presents the invitation for the peer `id`. Returns the response, the address from which it came, and the
    /// round-trip time.
    pub async fn present(&self, id: &PeerId) -> Result<(Admission, SocketAddr, Duration), InvitationError> {
        let mut last_error = InvitationError::Malformed;
        for address in self.resolve().await? {
            match self.exchange(address, id.as_str()).await {
                Ok((admission, round_trip)) => return Ok((admission, address, round_trip)),
                // A refusal at one address says more than silence at the next.
                Err(_) if matches!(last_error, InvitationError::Unknown(_)) => {}
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    /// Sends a further request to the address that has admitted the peer `id`.
    pub async fn request<T: DeserializeOwned>(
        &self,
        address: SocketAddr,
        id: &PeerId,
        request: &Value,
    ) -> Result<T, InvitationError> {
        let exchanged = self.exchange(address, &format!("{id}\n{request}")).await;
        exchanged.map(|(response, _)| response)
    }

    /// Returns the addresses of the inviting peer, first those to which this machine has a route.
    async fn resolve(&self) -> Result<Vec<SocketAddr>, InvitationError> {
        let Some((name, port)) = split_host_name(&self.address) else {
            return Ok(vec![self.address.parse().map_err(|_| InvitationError::Malformed)?]);
        };

        let mut ips = NameResolver::from_system_files().resolve(name).await?.addresses;
        ips.sort_unstable_by_key(|ip| (sys::source_address(*ip).is_none(), *ip));
        ips.truncate(ADDRESSES_MAX);
        Ok(ips.into_iter().map(|ip| SocketAddr::new(ip, port)).collect())
    }

    /// Sends the secret and `text` on a new connection. Returns the response, and the round-trip time.
    async fn exchange<T: DeserializeOwned>(
        &self,
        address: SocketAddr,
        text: &str,
    ) -> Result<(T, Duration), InvitationError> {
        let bind_ip: IpAddr = if address.is_ipv4() {
            Ipv4Addr::UNSPECIFIED.into()
        } else {
            Ipv6Addr::UNSPECIFIED.into()
        };
        let endpoint = Endpoint::client(SocketAddr::new(bind_ip, 0)).map_err(failed)?;
        let config = self.client_config().map_err(failed)?;

        let connecting = endpoint
            .connect_with(config, address, "invite.evenkeel")
            .map_err(failed)?;
        let Ok(connected) = timeout(CONNECT_LIMIT, connecting).await else {
            return Err(InvitationError::Silent(address));
        };
        let connection = connected.map_err(|error| explain(error, address))?;

        let Ok(response) = timeout(RESPONSE_LIMIT, self.send_secret(&connection, text)).await else {
            return Err(InvitationError::Silent(address));
        };
        let response = response.map_err(|error| match connection.close_reason() {
            Some(reason) => explain(reason, address),
            None => failed(error),
        })?;

        // Discard the parser's error, because it could quote the cluster key in the response.
        let response = serde_json::from_slice(&response).map_err(|_| failed("its response cannot be read"))?;
        Ok((response, connection.stats().path.min_rtt))
    }

    async fn send_secret(&self, connection: &Connection, text: &str) -> io::Result<Zeroizing<Vec<u8>>> {
        let (mut to, mut from) = connection.open_bi().await?;
        let request = Zeroizing::new([self.secret.as_slice(), text.as_bytes()].concat());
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
}

fn explain(error: ConnectionError, peer: SocketAddr) -> InvitationError {
    match error {
        // This side has rejected the handshake.
        ConnectionError::TransportError(_) => InvitationError::Impostor(peer),
        // The peer has dropped the connection at its own time limit.
        ConnectionError::ApplicationClosed(close) if close.error_code.into_inner() == 0 => {
            failed("it did not respond in time")
        }
        // A peer without open invitations does not know the ALPN.
        ConnectionError::ConnectionClosed(_) | ConnectionError::ApplicationClosed(_) => InvitationError::Unknown(peer),
        ConnectionError::TimedOut => InvitationError::Silent(peer),
        error => failed(error),
    }
}

/// Splits `lb.example.com:7940` into the name and the port. Returns `None` for an IP address.
fn split_host_name(address: &str) -> Option<(&str, u16)> {
    let (name, port) = address.rsplit_once(':')?;
    if !Invitation::is_host_name(name) {
        return None;
    }
    Some((name, port.parse().ok()?))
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
            let address = std::str::from_utf8(address).ok()?;
            if address.parse::<SocketAddr>().is_err() && split_host_name(address).is_none() {
                return None;
            }
            Some(Self {
                address: address.to_owned(),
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

#[cfg(test)]
mod tests {
    use super::*;

    fn reread(address: &str) -> Result<Invitation, InvitationError> {
        let invitation = Invitation {
            address: address.to_owned(),
            authority: [1; HASH_BYTES],
            secret: Zeroizing::new([2; SECRET_BYTES]),
        };
        format!("echo {} | sudo evenkeel join", invitation.to_text()).parse()
    }

    #[test]
    fn an_invitation_has_an_address_of_either_family_or_a_host_name() {
        for (address, is_name) in [
            ("192.0.2.1:7940", false),
            ("[2001:db8::1]:7940", false),
            ("lb.example.com:7950", true),
        ] {
            let invitation = reread(address).unwrap();
            assert_eq!(invitation.address, address);
            assert_eq!(invitation.has_host_name(), is_name);
        }

        for address in ["", "lb.example.com", "lb.example.com:", "a b:7940", "2001:db8::1:7940"] {
            assert!(matches!(reread(address), Err(InvitationError::Malformed)), "{address}");
        }
    }
}
