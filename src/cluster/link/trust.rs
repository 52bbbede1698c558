//! The certificates that authenticate peers: derived from cluster keys, or issued by the user's own authority.
//!
//! From a cluster key, every process derives the same certificate authority, including its certificate, and issues a
//! certificate for itself with a new private key at every start. Both are valid from 1975 to 4096, so the clock does
//! not matter.
//!
//! A certificate has two names. One is that of the cluster, `<cluster>.cluster.evenkeel`. It is the name that a peer
//! dials, because the id of the peer at a seed's address is not known yet, and it separates two clusters with the same
//! authority. The other is that of the peer, `<id>.peer.evenkeel`, which must match the hello. Both sides check the
//! names, unlike in TLS for browsers. The suffixes separate ids, clusters and hosts, and turn ids like `1` or
//! `10.0.0.1` into valid names.

use std::fmt;
use std::sync::Arc;

use evenkeel_core::keys::{ClusterKey, KeyRing, ResetSecret};
use evenkeel_core::model::{ClusterName, PeerId};
use evenkeel_core::tls::{self, ValidityPeriod};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, KeyUsagePurpose, SerialNumber,
};
use rustls::client::verify_server_name;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName};
use rustls::server::{ClientCertVerifierBuilder, ParsedCertificate, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use zeroize::Zeroizing;

use super::protocols::{INVITATION_ALPN, Protocols};

/// Suffix of the cluster's name in a certificate.
const CLUSTER_SUFFIX: &str = ".cluster.evenkeel";
/// Suffix of a peer's name in a certificate.
const PEER_SUFFIX: &str = ".peer.evenkeel";
/// Beginning of an Ed25519 key in PKCS#8 version 1, before the 32 bytes of its seed (RFC 8410 section 7).
const ED25519_PKCS8: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];

/// The reason why the certificates cannot be set up.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum TrustError {
    /// The peer id is valid, but not possible as a name in a certificate.
    #[error(
        "peer id {0:?} is not valid in a certificate: it must end with a letter or digit, and must not contain \"..\""
    )]
    Id(PeerId),
    /// The cluster name is valid, but not possible as a name in a certificate.
    #[error(
        "cluster name {0:?} is not valid in a certificate: it must end with a letter or digit, and must not contain \
            \"..\""
    )]
    Cluster(ClusterName),
    /// A file of the user cannot be parsed.
    #[error("cannot read {what}: {why}; it must be a file in PEM format")]
    Pem {
        /// Setting that names the file.
        what: &'static str,
        /// Reason why the file cannot be parsed.
        why: String,
    },
    /// The certificate lacks a required name.
    #[error(
        "the certificate does not contain the name {missing:?}; issue one with both names: `{}`",
        openssl_command(.both)
    )]
    NameMissing {
        /// The required name that the certificate does not have.
        missing: String,
        /// The names of the peer and of its cluster.
        both: [String; 2],
    },
    /// The TLS library returned an error.
    #[error("TLS between peers cannot be set up: {0}")]
    Setup(String),
}

impl From<rcgen::Error> for TrustError {
    fn from(error: rcgen::Error) -> Self {
        Self::Setup(error.to_string())
    }
}

impl From<rustls::Error> for TrustError {
    fn from(error: rustls::Error) -> Self {
        Self::Setup(error.to_string())
    }
}

/// The source of the certificates.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum TrustSource {
    /// An authority that is derived from cluster keys.
    Keys(KeyRing),
    /// The user's own authority.
    Authority(AuthorityFiles),
}

/// Files of the user's own authority, all in PEM format.
#[derive(Clone, Eq, PartialEq)]
pub struct AuthorityFiles {
    /// Certificates of the trusted authorities.
    pub authorities: Vec<u8>,
    /// Certificate of this peer, with the intermediate ones.
    pub certificate: Vec<u8>,
    /// Private key of the certificate.
    pub key: Zeroizing<Vec<u8>>,
}

impl fmt::Debug for AuthorityFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AuthorityFiles")
    }
}

/// The TLS configuration of one peer, for links to other peers.
#[derive(Clone)]
pub(crate) struct PeerTlsConfig {
    /// Configuration for dialing.
    pub(crate) client: Arc<ClientConfig>,
    /// Configuration for accepting connections.
    pub(crate) server: Arc<ServerConfig>,
    /// The name that is dialed: the certificates of all peers in the cluster have it.
    pub(crate) cluster_name: ServerName<'static>,
}

impl PeerTlsConfig {
    /// Creates the configuration for the peer `id` of `cluster`.
    pub(crate) fn new(
        source: &TrustSource,
        protocols: Protocols,
        cluster: &ClusterName,
        id: &PeerId,
    ) -> Result<Self, TrustError> {
        let cluster_name = name_of_cluster(cluster)?;
        let id_name = name_of_peer(id)?;
        let provider = Arc::new(aws_lc_rs::default_provider());
        let LocalCertificate { roots, chain, key } = match source {
            TrustSource::Keys(ring) => LocalCertificate::issue(ring, [&id_name.to_str(), &cluster_name.to_str()])?,
            TrustSource::Authority(files) => LocalCertificate::read(files)?,
        };

        // Other peers accept only a certificate that names both this peer and the cluster.
        let names = [&id_name, &cluster_name];
        let missing = chain
            .first()
            .and_then(|leaf| names.into_iter().find(|name| !has_name(leaf, name)));
        if let Some(missing) = missing {
            let both = names.map(|name| name.to_str().into_owned());
            return Err(TrustError::NameMissing {
                missing: missing.to_str().into_owned(),
                both,
            });
        }

        let client_verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider));
        let client = client_config(&provider, &roots, protocols, chain.clone(), key.clone_key())?;
        let server = server_config(&provider, client_verifier, protocols, chain, key)?;
        Ok(Self {
            client: Arc::new(client),
            server: Arc::new(server),
            cluster_name,
        })
    }

    /// Changes the configuration for the time in which invitations are open. The peer then also shows the authority,
    /// and accepts clients without a certificate. Those must get nothing but the response to an invitation.
    pub(super) fn add_guests(&mut self, ring: &KeyRing, protocols: Protocols, id: &PeerId) -> Result<(), TrustError> {
        let mut local = LocalCertificate::issue(ring, [&name_of_peer(id)?.to_str(), &self.cluster_name.to_str()])?;
        local.chain.push(derive_authority(ring.issuing())?.der().clone());

        let provider = Arc::new(aws_lc_rs::default_provider());
        let clients = WebPkiClientVerifier::builder_with_provider(local.roots, Arc::clone(&provider));
        let mut config = server_config(
            &provider,
            clients.allow_unauthenticated(),
            protocols,
            local.chain,
            local.key,
        )?;
        config.alpn_protocols.push(INVITATION_ALPN.to_vec());
        self.server = Arc::new(config);
        Ok(())
    }

    /// Returns whether the other side of a connection has the certificate of the peer `id` of this cluster.
    pub(crate) fn is_connected_to(&self, connection: &quinn::Connection, id: &PeerId) -> bool {
        let Some(identity) = connection.peer_identity() else {
            return false;
        };
        let Ok(chain) = identity.downcast::<Vec<CertificateDer<'static>>>() else {
            return false;
        };
        chain
            .first()
            .is_some_and(|leaf| matches_peer(leaf, &self.cluster_name, id))
    }
}

impl fmt::Debug for PeerTlsConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerTlsConfig")
            .field("cluster_name", &self.cluster_name)
            .finish_non_exhaustive()
    }
}

impl TrustSource {
    /// Checks that the peer `id` of `cluster` can start with these keys or certificates.
    pub fn check(&self, cluster: &ClusterName, id: &PeerId) -> Result<(), TrustError> {
        PeerTlsConfig::new(self, Protocols::OWN, cluster, id).map(|_| ())
    }

    /// Returns the validity of the user's own authority, and of the certificate of this peer. Both are `None` with
    /// cluster keys, because certificates derived from them do not expire.
    pub fn validity(&self) -> [Option<ValidityPeriod>; 2] {
        let Self::Authority(files) = self else { return [None; 2] };
        let authorities = tls::read_certificates(&files.authorities).unwrap_or_default();
        let chain = tls::read_certificates(&files.certificate).unwrap_or_default();
        let certificate = chain
            .first()
            .and_then(|certificate| ValidityPeriod::from_certificate(certificate));
        [ValidityPeriod::latest_of(&authorities), certificate]
    }

    /// Returns the secret that the peer `id` has in common with its previous process.
    pub(super) fn derive_reset_secret(&self, id: &PeerId) -> ResetSecret {
        match self {
            Self::Keys(ring) => ring.issuing().derive_reset_secret(id),
            Self::Authority(files) => ResetSecret::from_private_key(&files.key, id),
        }
    }
}

/// Returns whether the certificate of another peer has the names of the peer `id` and of the cluster.
fn matches_peer(certificate: &CertificateDer<'_>, cluster_name: &ServerName<'_>, id: &PeerId) -> bool {
    name_of_peer(id).is_ok_and(|name| has_name(certificate, &name)) && has_name(certificate, cluster_name)
}

fn has_name(certificate: &CertificateDer<'_>, name: &ServerName<'_>) -> bool {
    ParsedCertificate::try_from(certificate).is_ok_and(|certificate| verify_server_name(&certificate, name).is_ok())
}

fn name_of_peer(id: &PeerId) -> Result<ServerName<'static>, TrustError> {
    ServerName::try_from(format!("{id}{PEER_SUFFIX}")).map_err(|_| TrustError::Id(id.clone()))
}

fn name_of_cluster(cluster: &ClusterName) -> Result<ServerName<'static>, TrustError> {
    ServerName::try_from(format!("{cluster}{CLUSTER_SUFFIX}")).map_err(|_| TrustError::Cluster(cluster.clone()))
}

/// The certificate of this peer and the authorities that it trusts.
struct LocalCertificate {
    roots: Arc<RootCertStore>,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
}

impl LocalCertificate {
    /// Issues a certificate with the first key of the ring, and trusts the authorities of all keys.
    fn issue(ring: &KeyRing, names: [&str; 2]) -> Result<Self, TrustError> {
        let mut roots = RootCertStore::empty();
        for key in ring.trusted() {
            roots.add(derive_authority(key)?.der().clone())?;
        }

        let [peer_name, _cluster_name] = names;
        let mut parameters = CertificateParams::new(names.map(str::to_owned))?;
        parameters.distinguished_name = DistinguishedName::new();
        parameters.distinguished_name.push(DnType::CommonName, peer_name);
        parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];

        let key = KeyPair::generate_for(&rcgen::PKCS_ED25519)?;
        let issuer = derive_authority(ring.issuing())?;
        let certificate = parameters.signed_by(&key, &issuer)?;
        Ok(Self {
            roots: Arc::new(roots),
            chain: vec![certificate.der().clone()],
            key: PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key.serialize_der())),
        })
    }

    /// Parses the PEM files with the trusted authorities, the certificate chain and its private key.
    fn read(files: &AuthorityFiles) -> Result<Self, TrustError> {
        let mut roots = RootCertStore::empty();
        for certificate in parse_certificates("authority_file", &files.authorities)? {
            roots.add(certificate).map_err(|error| TrustError::Pem {
                what: "authority_file",
                why: error.to_string(),
            })?;
        }

        let chain = parse_certificates("certificate_file", &files.certificate)?;
        let mut keys = tls::read_private_keys(&files.key).map_err(|error| TrustError::Pem {
            what: "certificate_key_file",
            why: error.to_string(),
        })?;

        // The file has at least one key, and may have keys of other certificates. If no key matches, take the first, so
        // that rustls reports the mismatch later.
        let provider = aws_lc_rs::default_provider();
        let matches_certificate =
            |key: &PrivateKeyDer<'static>| CertifiedKey::from_der(chain.clone(), key.clone_key(), &provider).is_ok();
        let key_index = keys.iter().position(matches_certificate).unwrap_or(0);
        let key = keys.swap_remove(key_index);
        Ok(Self {
            roots: Arc::new(roots),
            chain,
            key,
        })
    }
}

fn parse_certificates(setting: &'static str, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, TrustError> {
    tls::read_certificates(pem).map_err(|error| TrustError::Pem {
        what: setting,
        why: error.to_string(),
    })
}

/// Returns the command with which the user's authority issues a certificate with these names.
fn openssl_command([peer, cluster]: &[String; 2]) -> String {
    format!(
        "openssl req -newkey rsa:2048 -nodes -keyout peer.key -subj /CN=peer -addext \
            'subjectAltName=DNS:{peer},DNS:{cluster}' | openssl x509 -req -CA authority.pem -CAkey authority.key \
            -copy_extensions copy -days 365 -out peer.pem"
    )
}

/// Returns the authority of a key. It has the same bytes in every process, because its signature depends only on the
/// key and the content.
pub(super) fn derive_authority(key: &ClusterKey) -> Result<CertifiedIssuer<'static, KeyPair>, TrustError> {
    let mut pkcs8 = Zeroizing::new(Vec::with_capacity(ED25519_PKCS8.len() + 32));
    pkcs8.extend_from_slice(&ED25519_PKCS8);
    pkcs8.extend_from_slice(key.authority_seed().as_slice());
    let pair = KeyPair::try_from(&PrivatePkcs8KeyDer::from(pkcs8.as_slice()))?;

    let mut parameters = CertificateParams::new(Vec::new())?;
    parameters.distinguished_name = DistinguishedName::new();
    parameters
        .distinguished_name
        .push(DnType::CommonName, format!("evenkeel cluster {}", key.fingerprint()));
    parameters.serial_number = Some(SerialNumber::from_slice(&[1]));
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    Ok(CertifiedIssuer::self_signed(parameters, pair)?)
}

fn client_config(
    provider: &Arc<CryptoProvider>,
    roots: &Arc<RootCertStore>,
    protocols: Protocols,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<ClientConfig, TrustError> {
    let mut config = ClientConfig::builder_with_provider(Arc::clone(provider))
        .with_protocol_versions(&[&TLS13])?
        .with_root_certificates(Arc::clone(roots))
        .with_client_auth_cert(chain, key)?;
    config.alpn_protocols = protocols.alpn_names();
    // A resumed session would depend on the keys at its start, and not on those after a key rotation.
    config.resumption = rustls::client::Resumption::disabled();
    Ok(config)
}

fn server_config(
    provider: &Arc<CryptoProvider>,
    clients: ClientCertVerifierBuilder,
    protocols: Protocols,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<ServerConfig, TrustError> {
    let verifier = clients.build().map_err(|error| TrustError::Setup(error.to_string()))?;
    let mut config = ServerConfig::builder_with_provider(Arc::clone(provider))
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain, key)?;
    config.alpn_protocols = protocols.alpn_names();
    config.send_tls13_tickets = 0;
    config.max_early_data_size = 0;
    Ok(config)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ring(byte: u8) -> KeyRing {
        let text = format!("evenkeel-key-1:{}", ["A", "B", "C"][usize::from(byte)].repeat(42) + "A");
        KeyRing::parse(&text).unwrap()
    }

    fn leaf(ring: &KeyRing, id: &str, cluster: &str) -> CertificateDer<'static> {
        let names = [format!("{id}{PEER_SUFFIX}"), format!("{cluster}{CLUSTER_SUFFIX}")];
        LocalCertificate::issue(ring, [&names[0], &names[1]])
            .unwrap()
            .chain
            .remove(0)
    }

    #[test]
    fn all_peers_derive_the_same_authority_from_a_key() {
        let (first, second) = (
            derive_authority(ring(0).issuing()).unwrap(),
            derive_authority(ring(0).issuing()).unwrap(),
        );
        assert_eq!(first.der(), second.der());
        assert_ne!(first.der(), derive_authority(ring(1).issuing()).unwrap().der());
    }

    #[test]
    fn a_certificate_is_valid_for_one_peer_of_one_cluster() {
        let certificate = leaf(&ring(0), "ams-1", "prod");
        let matches = |cluster: &str, id: &str| {
            let cluster = name_of_cluster(&cluster.parse().unwrap()).unwrap();
            matches_peer(&certificate, &cluster, &id.parse().unwrap())
        };
        assert!(matches("prod", "ams-1"));
        assert!(!matches("prod", "ams-2"));
        assert!(!matches("test", "ams-1"));
        assert!(
            !matches("prod", "prod.cluster.evenkeel"),
            "the name of the cluster is not a peer id"
        );
        assert!(!matches("ams-1.peer.evenkeel", "ams-1"));
    }

    #[test]
    fn ids_that_are_invalid_in_certificates_are_rejected() {
        let new = |cluster: &str, id: &str| {
            PeerTlsConfig::new(
                &TrustSource::Keys(ring(0)),
                Protocols::OWN,
                &cluster.parse().unwrap(),
                &id.parse().unwrap(),
            )
            .map(|_| ())
        };
        for valid in ["ams-1", "peer_7", "a.b", "10.0.0.1", "0", &"x".repeat(63)] {
            assert_eq!(new("prod", valid), Ok(()), "{valid}");
        }
        for invalid in ["a..b", "a."] {
            assert_eq!(
                new("prod", invalid),
                Err(TrustError::Id(invalid.parse().unwrap())),
                "{invalid}"
            );
        }
        assert_eq!(new("a..b", "ams-1"), Err(TrustError::Cluster("a..b".parse().unwrap())));
    }

    #[test]
    fn certificate_files_must_contain_both_names() {
        let issuer = derive_authority(ring(0).issuing()).unwrap();
        let key = KeyPair::generate().unwrap();
        let files = |names: &[&str]| {
            let names: Vec<String> = names.iter().map(|&name| name.to_owned()).collect();
            let certificate = CertificateParams::new(names).unwrap().signed_by(&key, &issuer).unwrap();
            TrustSource::Authority(AuthorityFiles {
                authorities: issuer.pem().into_bytes(),
                certificate: certificate.pem().into_bytes(),
                key: Zeroizing::new(key.serialize_pem().into_bytes()),
            })
        };
        let new = |source: &TrustSource| {
            PeerTlsConfig::new(
                source,
                Protocols::OWN,
                &"prod".parse().unwrap(),
                &"ams-1".parse().unwrap(),
            )
            .map(|_| ())
        };
        let [peer, cluster] = ["ams-1.peer.evenkeel", "prod.cluster.evenkeel"];
        assert_eq!(new(&files(&[peer, cluster, "host.example"])), Ok(()));
        for (names, missing) in [(&[peer][..], cluster), (&[cluster, "ams-1"][..], peer)] {
            let both = [peer, cluster].map(str::to_owned);
            let error = new(&files(names)).unwrap_err();
            assert!(
                error
                    .to_string()
                    .contains("'subjectAltName=DNS:ams-1.peer.evenkeel,DNS:prod.cluster.evenkeel'"),
                "{error}"
            );
            assert_eq!(
                error,
                TrustError::NameMissing {
                    missing: missing.to_owned(),
                    both
                }
            );
        }
        let TrustSource::Authority(mut files) = files(&[peer, cluster]) else {
            unreachable!()
        };
        files.certificate = b"nothing".to_vec();
        let error = new(&TrustSource::Authority(files)).unwrap_err();
        assert!(
            matches!(
                error,
                TrustError::Pem {
                    what: "certificate_file",
                    ..
                }
            ),
            "{error}"
        );
    }
}
