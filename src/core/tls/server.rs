//! TLS configurations for the clients of a listener: the certificate for each requested name, the protocol versions,
//! and whether clients must present a certificate. This module neither reads files nor performs handshakes.
//!
//! A client only gets a certificate with the name that it requested, unless there is a default certificate. Otherwise a
//! client that requests one tenant would learn the name of another.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use rustls::crypto::{CryptoProvider, aws_lc_rs as provider};
use rustls::server::{ClientHello, NoServerSessionStorage, ServerSessionMemoryCache, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SigningKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{NamedGroup, ServerConfig, SignatureScheme, SupportedCipherSuite, SupportedProtocolVersion};

use super::certificate::{Authorities, Certificate, digest_parts};
use super::client::TlsError;
use super::key_exchange::KeyExchangeGroup;
use super::missing_name::UnrecognizedNameError;
use super::shared::SharedTls;
use super::tickets::{SharedTicketer, TicketKeys};
use super::validity::{CertificateUse, ValidityPeriod};
use super::x509::CertificateName;

/// Maximum number of TLS 1.2 sessions that a listener stores for clients without support for tickets.
const SESSIONS_MAX: usize = 4_096;

/// The minimum TLS version.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum MinTlsVersion {
    /// TLS 1.2, only with forward secrecy and authenticated encryption, and TLS 1.3.
    #[default]
    Tls12,
    /// TLS 1.3 only.
    Tls13,
}

impl MinTlsVersion {
    fn versions(self) -> &'static [&'static SupportedProtocolVersion] {
        const BOTH: &[&SupportedProtocolVersion] = &[&TLS13, &TLS12];
        match self {
            Self::Tls12 => BOTH,
            Self::Tls13 => &BOTH[..1],
        }
    }
}

/// Settings for client certificates.
#[derive(Clone, Debug)]
pub struct ClientCertificates {
    /// The authorities that sign them, or the certificates themselves.
    pub authorities: Authorities,
    /// True if clients without a certificate are rejected.
    pub required: bool,
}

/// The TLS settings of a listener.
#[derive(Clone, Debug)]
pub struct TlsServerSettings {
    /// The certificates of the listener's files.
    pub certificates: Vec<Certificate>,
    /// True if names that no file covers get the certificates of the cluster. Without files, they always do.
    pub cluster_certificates: bool,
    /// A name of the default certificates. They are for clients that request no name, or one that no certificate has.
    pub default: Option<String>,
    /// The minimum TLS version.
    pub min_version: MinTlsVersion,
    /// The permitted groups for the key exchange. rustls has its own order of preference.
    pub key_exchange: Vec<KeyExchangeGroup>,
    /// Settings for client certificates; `None`: clients are not asked for one.
    pub clients: Option<ClientCertificates>,
    /// The protocols for ALPN (RFC 7301), by their registered names; if empty, ALPN is not used.
    pub protocols: Vec<Vec<u8>>,
}

/// The TLS configurations of a listener. Two of them are equal if they have the same settings.
pub struct TlsServer {
    settings: TlsServerSettings,
    /// The result of the last [`TlsServer::with_shared`].
    extended: ArcSwapOption<ExtendedServer>,
    certificates: Vec<(Certificate, Arc<ServerConfig>)>,
    hosts: HashMap<Box<str>, Vec<usize>>,
    /// Certificates with wildcards, by the name after `*.`.
    wildcards: HashMap<Box<str>, Vec<usize>>,
    addresses: HashMap<IpAddr, Vec<usize>>,
    default: Vec<usize>,
    /// Validity of the authorities for client certificates.
    client_authorities: Option<ValidityPeriod>,
    /// Digest of the authorities for client certificates, and whether a certificate is required; `None`: clients are
    /// not asked for one.
    client_rules: Option<([u8; 32], bool)>,
    identity: [u8; 32],
}

/// A server with the certificates of the cluster from which it was made.
struct ExtendedServer {
    cluster_certificates: Arc<Vec<Certificate>>,
    server: Arc<TlsServer>,
}

impl TlsServer {
    /// Creates the configurations. Session tickets are encrypted with keys that only this server has, and which change
    /// every six hours. Sessions of another certificate or of other settings cannot be resumed. With client
    /// certificates, no sessions are resumed.
    pub fn new(settings: TlsServerSettings) -> Result<Self, TlsError> {
        Self::build(settings, None)
    }

    /// Returns a copy of this server that also uses the ticket keys and certificates of the cluster. The copy is cached
    /// until the certificates of the cluster change.
    pub fn with_shared(self: &Arc<Self>, shared: &SharedTls) -> Arc<Self> {
        let cluster_certificates = shared.certificates.load();
        if let Some(extended) = self.extended.load().as_ref()
            && Arc::ptr_eq(&extended.cluster_certificates, &cluster_certificates)
        {
            return Arc::clone(&extended.server);
        }

        let settings = TlsServerSettings {
            certificates: self.merge_certificates(&cluster_certificates),
            ..self.settings.clone()
        };
        let built = Self::build(settings, Some(&shared.tickets));
        // Building cannot fail: `self` was built from the same settings, and certificates cause no errors.
        let Ok(server) = built.map(Arc::new) else {
            return Arc::clone(self);
        };

        self.extended.store(Some(Arc::new(ExtendedServer {
            cluster_certificates: Arc::clone(&cluster_certificates),
            server: Arc::clone(&server),
        })));
        server
    }

    /// Returns the certificates of the cluster and of the files, in the order in which clients get them.
    fn merge_certificates(&self, of_cluster: &[Certificate]) -> Vec<Certificate> {
        let files = &self.settings.certificates;
        let mut merged = Vec::new();

        for certificate in of_cluster {
            // If a file has a certificate for the same name, the cluster has taken over its renewal, for example from
            // certbot.
            let replaces_file = files
                .iter()
                .flat_map(Certificate::names)
                .any(|name| certificate.names().contains(name));

            if replaces_file {
                merged.push(certificate.clone());
            } else if self.uses_cluster_certificates() {
                // A file for `*.example.com` keeps serving `www.example.com`. An exact name would win over the
                // wildcard, so that name is removed.
                merged.push(certificate.clone().retain_names(|name| !self.has_wildcard_for(name)));
            }
        }

        merged.extend(files.iter().cloned());
        merged
    }

    fn has_wildcard_for(&self, name: &CertificateName) -> bool {
        let CertificateName::Host(host) = name else {
            return false;
        };
        let (_, by_wildcard) = self.certificates_for(host);
        by_wildcard.is_some()
    }

    fn build(settings: TlsServerSettings, tickets: Option<&TicketKeys>) -> Result<Self, TlsError> {
        let certificates = Self::configure_certificates(&settings, tickets)?;

        let default_name = settings.default.as_deref();
        let is_default =
            |index: &usize| default_name.is_some_and(|name| settings.certificates[*index].lists_name(name));
        let default: Vec<usize> = (0..certificates.len()).filter(is_default).collect();

        let clients = settings.clients.as_ref();
        let client_authorities = clients.and_then(|clients| clients.authorities.validity());
        let client_rules = clients.map(|clients| (clients.authorities.identity, clients.required));
        let identity = settings_digest(
            &settings.certificates,
            default_name,
            settings.min_version,
            clients,
            &settings.protocols,
        );

        let mut server = Self {
            settings,
            extended: ArcSwapOption::empty(),
            certificates,
            hosts: HashMap::new(),
            wildcards: HashMap::new(),
            addresses: HashMap::new(),
            default,
            client_authorities,
            client_rules,
            identity,
        };
        server.index_names();
        Ok(server)
    }

    /// Creates a rustls configuration for each certificate.
    fn configure_certificates(
        settings: &TlsServerSettings,
        tickets: Option<&TicketKeys>,
    ) -> Result<Vec<(Certificate, Arc<ServerConfig>)>, TlsError> {
        let TlsServerSettings {
            certificates,
            min_version,
            key_exchange,
            clients,
            protocols,
            ..
        } = settings.clone();
        let setup_error = |error: rustls::Error| TlsError::Setup(error.to_string());
        let provider = Arc::new(Self::crypto_provider(min_version, &key_exchange));

        // rustls does not verify the certificate of a client when it resumes a session, and issues a new ticket each
        // time. So a client could connect for any time after its certificate has expired.
        let can_resume = clients.is_none();
        let verifier = match clients {
            None => WebPkiClientVerifier::no_client_auth(),
            Some(ClientCertificates { authorities, required }) => {
                authorities.trusted.client_verifier(&provider, required)
            }
        };

        let sessions = ServerSessionMemoryCache::new(SESSIONS_MAX);
        let mut configured = Vec::with_capacity(certificates.len());
        for certificate in certificates {
            let resolver = SingleCertAndKey::from(CertifiedKey::clone(certificate.certified_key()));
            let mut config = ServerConfig::builder_with_provider(Arc::clone(&provider))
                .with_protocol_versions(min_version.versions())
                .map_err(setup_error)?
                .with_client_cert_verifier(Arc::clone(&verifier))
                .with_cert_resolver(Arc::new(resolver));

            if can_resume {
                let scope = settings_digest(std::slice::from_ref(&certificate), None, min_version, None, &protocols);
                config.ticketer = match tickets {
                    Some(keys) => Arc::new(SharedTicketer {
                        keys: keys.clone(),
                        scope,
                    }),
                    None => provider::Ticketer::new().map_err(setup_error)?,
                };
            }
            config.session_storage = match min_version {
                MinTlsVersion::Tls12 if can_resume => Arc::<ServerSessionMemoryCache>::clone(&sessions),
                MinTlsVersion::Tls12 | MinTlsVersion::Tls13 => Arc::new(NoServerSessionStorage {}),
            };

            config.alpn_protocols.clone_from(&protocols);
            configured.push((certificate, Arc::new(config)));
        }
        Ok(configured)
    }

    /// Returns the default provider with these groups, and without the cipher suites of versions below `min_version`.
    fn crypto_provider(min_version: MinTlsVersion, groups: &[KeyExchangeGroup]) -> CryptoProvider {
        let mut provider = provider::default_provider();
        provider.kx_groups = groups.iter().map(|group| group.implementation()).collect();

        if min_version == MinTlsVersion::Tls13 {
            // Certificates are chosen by the versions of these cipher suites.
            provider
                .cipher_suites
                .retain(|suite| matches!(suite, SupportedCipherSuite::Tls13(_)));
        }
        provider
    }

    /// Fills the tables in which the certificates for a name or an address are looked up.
    fn index_names(&mut self) {
        for (index, (certificate, _)) in self.certificates.iter().enumerate() {
            for name in certificate.names() {
                match name {
                    CertificateName::Host(name) => self.hosts.entry(name.clone()).or_default().push(index),
                    CertificateName::Wildcard(rest) => self.wildcards.entry(rest.clone()).or_default().push(index),
                    CertificateName::Ip(ip) => self.addresses.entry(*ip).or_default().push(index),
                }
            }
        }
    }

    /// Returns the configuration for a client. `local` returns the local address of the connection, and is called only
    /// if the client requests no name.
    ///
    /// If several certificates match, the client gets the first of those whose key it supports in most TLS versions.
    pub fn choose(
        &self,
        hello: &ClientHello<'_>,
        local: impl FnOnce() -> Option<IpAddr>,
    ) -> Result<&Arc<ServerConfig>, UnrecognizedNameError> {
        if let Some(name) = hello.server_name() {
            let (exact, wildcard) = self.certificates_for(name);
            let config = self.best_config(hello, exact, wildcard);
            return config.ok_or_else(|| UnrecognizedNameError {
                name: CertificateName::parse(name),
            });
        }

        let local_ip = local().map(|ip| ip.to_canonical());
        let exact = local_ip.and_then(|ip| self.addresses.get(&ip));
        let config = self.best_config(hello, exact, None);
        config.ok_or_else(|| UnrecognizedNameError {
            name: local_ip.map(CertificateName::Ip),
        })
    }

    /// Returns the configuration of the certificate that the client supports best. `exact` and `wildcard` have the
    /// positions of the matching certificates. If none matches, the default certificates are the candidates.
    fn best_config(
        &self,
        hello: &ClientHello<'_>,
        exact: Option<&Vec<usize>>,
        wildcard: Option<&Vec<usize>>,
    ) -> Option<&Arc<ServerConfig>> {
        let needs_default = exact.is_none() && wildcard.is_none();
        let default = if needs_default { Some(&self.default) } else { None };
        let candidates = exact.into_iter().chain(wildcard).chain(default).flatten();

        // The first candidate with the most versions wins. `max_by_key` would return the last.
        let (_, config) = candidates
            .map(|&index| &self.certificates[index])
            .min_by_key(|(certificate, config)| {
                let key = &*certificate.certified_key().key;
                let cipher_suites = &config.crypto_provider().cipher_suites;
                Reverse(count_supported_versions(hello, key, cipher_suites))
            })?;
        Some(config)
    }

    /// Returns the validity of the certificate that most clients get for a host or IP address; `None` if no certificate
    /// has that name.
    pub fn validity_for(&self, host: &str) -> Option<ValidityPeriod> {
        let (exact, wildcard) = self.certificates_for(host);
        let by_address = || {
            self.addresses
                .get(&host.trim_matches(['[', ']']).parse::<IpAddr>().ok()?)
        };
        let first = exact.or(wildcard).or_else(by_address)?.first()?;
        Some(self.certificates[*first].0.validity())
    }

    /// Returns true if clients get a certificate even if none has the name that they request.
    pub fn has_default(&self) -> bool {
        !self.default.is_empty()
    }

    /// Returns the certificates with exactly this name, and those with a matching wildcard.
    fn certificates_for(&self, name: &str) -> (Option<&Vec<usize>>, Option<&Vec<usize>>) {
        let lower;
        let name = if name.bytes().any(|b| b.is_ascii_uppercase()) {
            lower = name.to_ascii_lowercase();
            lower.as_str()
        } else {
            name
        };
        let by_wildcard = name.split_once('.').and_then(|(_, rest)| self.wildcards.get(rest));
        (self.hosts.get(name), by_wildcard)
    }

    /// Returns the position of the certificate that this configuration uses.
    #[cfg(test)]
    pub(super) fn position(&self, config: &Arc<ServerConfig>) -> Option<usize> {
        self.certificates.iter().position(|(_, of)| Arc::ptr_eq(of, config))
    }

    /// Returns whether clients are asked for a certificate.
    pub fn asks_for_client_certificates(&self) -> bool {
        self.client_rules.is_some()
    }

    /// Returns whether clients without a certificate are rejected.
    pub fn requires_client_certificates(&self) -> bool {
        self.client_rules.is_some_and(|(_, is_required)| is_required)
    }

    /// Returns whether both have the same settings for client certificates, and so accept the same clients.
    pub fn accepts_same_clients(&self, other: &Self) -> bool {
        self.client_rules == other.client_rules
    }

    /// Returns true if the server uses the certificates of the cluster for all names that its files do not cover.
    pub fn uses_cluster_certificates(&self) -> bool {
        self.settings.cluster_certificates || self.settings.certificates.is_empty()
    }

    /// Returns the certificates.
    pub fn certificates(&self) -> impl Iterator<Item = &Certificate> {
        self.certificates.iter().map(|(certificate, _)| certificate)
    }

    /// Lists the certificates of the server, and the CA of its clients, for a server with this purpose.
    pub fn uses(&self, purpose: &str) -> Vec<CertificateUse> {
        let own = self.certificates().map(|certificate| CertificateUse {
            purpose: purpose.to_owned(),
            names: certificate.names().iter().map(ToString::to_string).collect(),
            issuer: certificate.issuer_name(),
            period: certificate.validity(),
        });
        own.chain(
            self.client_authorities
                .map(|period| CertificateUse::without_names(purpose, period)),
        )
        .collect()
    }
}

impl PartialEq for TlsServer {
    fn eq(&self, other: &Self) -> bool {
        self.identity == other.identity
            && self.settings.cluster_certificates == other.settings.cluster_certificates
            && self.settings.key_exchange == other.settings.key_exchange
    }
}

impl fmt::Debug for TlsServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.certificates()).finish()
    }
}

fn settings_digest(
    certificates: &[Certificate],
    default: Option<&str>,
    min_version: MinTlsVersion,
    clients: Option<&ClientCertificates>,
    protocols: &[Vec<u8>],
) -> [u8; 32] {
    let clients = clients.map(|clients| (clients.authorities.identity, clients.required));
    let rest = format!("{default:?} {min_version:?} {clients:?} {protocols:?}");
    digest_parts(
        certificates
            .iter()
            .map(|certificate| &certificate.digest()[..])
            .chain([rest.as_bytes()]),
    )
}

/// Returns the number of TLS versions in which the client supports the key. `suites` are the cipher suites of the
/// server.
///
/// rustls does not tell which versions the client offers. Some clients list cipher suites of versions that they do not
/// support, so a key that works with all of them is the best choice.
fn count_supported_versions(hello: &ClientHello<'_>, key: &dyn SigningKey, suites: &[SupportedCipherSuite]) -> usize {
    let schemes = hello.signature_schemes();
    let is_common = |suite: &&SupportedCipherSuite| hello.cipher_suites().contains(&suite.suite());

    let mut tls12 = false;
    let mut tls13 = false;
    for suite in suites.iter().filter(is_common) {
        match suite {
            // In TLS 1.2, the suite must match the type of the key, and the client must support its curve.
            SupportedCipherSuite::Tls12(suite) if !tls12 => {
                let signer = key.choose_scheme(&suite.resolve_sig_schemes(schemes));
                tls12 = signer.is_some_and(|signer| supports_curve(hello, signer.scheme()));
            }
            // In TLS 1.3, only the signature scheme matters.
            SupportedCipherSuite::Tls13(_) if !tls13 => {
                let schemes: Vec<SignatureScheme> = schemes.iter().copied().filter(is_for_tls13).collect();
                tls13 = key.choose_scheme(&schemes).is_some();
            }
            SupportedCipherSuite::Tls12(_) | SupportedCipherSuite::Tls13(_) => {}
        }
    }
    usize::from(tls12) + usize::from(tls13)
}

/// Returns whether TLS 1.3 allows a signature scheme. It has no PKCS #1 signatures in its handshake (RFC 8446 section
/// 4.2.3).
fn is_for_tls13(scheme: &SignatureScheme) -> bool {
    use SignatureScheme as Scheme;
    !matches!(
        *scheme,
        Scheme::RSA_PKCS1_SHA256 | Scheme::RSA_PKCS1_SHA384 | Scheme::RSA_PKCS1_SHA512
    )
}

/// Returns whether the client supports the curve of a key. In TLS 1.2, the list of groups also restricts the curves of
/// certificates (RFC 8422 section 5.3).
fn supports_curve(hello: &ClientHello<'_>, scheme: SignatureScheme) -> bool {
    let curve = match scheme {
        SignatureScheme::ECDSA_NISTP256_SHA256 => NamedGroup::secp256r1,
        SignatureScheme::ECDSA_NISTP384_SHA384 => NamedGroup::secp384r1,
        SignatureScheme::ECDSA_NISTP521_SHA512 => NamedGroup::secp521r1,
        _ => return true,
    };
    hello.named_groups().is_none_or(|groups| groups.contains(&curve))
}
