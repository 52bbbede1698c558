//! TLS configurations for connections to nodes: the trusted roots, the protocol versions, and the name that a
//! certificate must have.
//!
//! Every configuration has its own crypto provider, because a process-wide default would affect all peers in a process.

use std::sync::Arc;

use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};

use super::certificate::{Authorities, Certificate};
use super::verify::TrustStore;
use crate::model::Host;

/// Maximum number of sessions that each configuration stores for resumption, by server name.
const SESSIONS_MAX: usize = 1_024;
/// Maximum number of certificate errors that are quoted in a message. The others are counted.
const QUOTED_ERRORS_MAX: usize = 3;

/// The TLS configurations for connections to nodes, one for each protocol.
#[derive(Clone, Debug)]
pub struct ClientConfigs {
    /// The configuration for HTTP/1.1, for requests and health checks: ALPN offers `http/1.1` only.
    pub http: Arc<ClientConfig>,
    /// The configuration for HTTP/2, for gRPC: ALPN offers `h2` only. Sessions are not resumed.
    pub http2: Arc<ClientConfig>,
    /// The configuration for other protocols, without ALPN.
    pub plain: Arc<ClientConfig>,
    /// The trusted roots, for people.
    pub roots: RootSummary,
    /// The trusted roots, for profiles that do not set their own.
    trusted: TrustStore,
}

/// A summary of the loaded trust roots, for people.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct RootSummary {
    /// The source of the roots.
    pub source: RootSource,
    /// The number of trusted certificates.
    pub loaded: usize,
    /// The number of certificates or files that could not be read, and are not trusted.
    pub unusable: usize,
}

/// A source of trust roots.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum RootSource {
    /// The system's certificate store, or the files in `SSL_CERT_FILE` and `SSL_CERT_DIR`.
    System,
    /// The built-in list of Mozilla, on a system without a store.
    BuiltIn,
    /// Certificates from a TLS profile, or from the program that embeds the peer.
    Given,
}

/// The reason why TLS to nodes cannot be set up.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum TlsError {
    /// There is a certificate store, but nothing in it can be read. The built-in list does not replace it, because
    /// users who configure a store want to trust no other.
    #[error(
        "no trusted CA certificate could be read ({0}); check SSL_CERT_FILE, SSL_CERT_DIR and the system's certificates"
    )]
    RootsUnreadable(String),
    /// The crypto provider does not support TLS 1.2 or 1.3.
    #[error("TLS cannot be set up: {0}")]
    Setup(String),
    /// The text is not a name that a certificate can have.
    #[error("{0:?} cannot be the name in a certificate; use a host name or an IP address")]
    Name(String),
}

/// Creates configurations with the system's trust roots, or with the built-in ones if the system has none. Reads files,
/// so call it at start only.
pub fn client_configs_with_system_roots() -> Result<ClientConfigs, TlsError> {
    let native = rustls_native_certs::load_native_certs();
    let (trusted, ignored) = TrustStore::from_readable(native.certs);
    let loaded = trusted.len();
    let unusable = ignored + native.errors.len();
    if loaded > 0 {
        let roots = RootSummary {
            source: RootSource::System,
            loaded,
            unusable,
        };
        return build_configs(trusted, roots, None);
    }

    if unusable > 0 {
        let mut messages: Vec<String> = native
            .errors
            .iter()
            .take(QUOTED_ERRORS_MAX)
            .map(ToString::to_string)
            .collect();
        if unusable > messages.len() {
            messages.push(format!("{} more unusable", unusable - messages.len()));
        }
        return Err(TlsError::RootsUnreadable(messages.join("; ")));
    }

    let trusted = TrustStore::from_anchors(webpki_roots::TLS_SERVER_ROOTS.iter().cloned());
    let roots = RootSummary {
        source: RootSource::BuiltIn,
        loaded: trusted.len(),
        unusable,
    };
    build_configs(trusted, roots, None)
}

impl ClientConfigs {
    /// Creates configurations that trust these roots only.
    pub fn trusting(roots: impl IntoIterator<Item = CertificateDer<'static>>) -> Result<Self, TlsError> {
        let (trusted, unusable) = TrustStore::from_readable(roots.into_iter().collect());
        let summary = RootSummary {
            source: RootSource::Given,
            loaded: trusted.len(),
            unusable,
        };
        build_configs(trusted, summary, None)
    }

    /// Creates configurations that trust these authorities only.
    pub fn with_authorities(authorities: &Authorities) -> Result<Self, TlsError> {
        build_configs(authorities.trusted.clone(), root_summary(authorities), None)
    }
}

/// Returns the name that the certificate of a node must have.
pub fn server_name(host: &Host) -> Result<ServerName<'static>, TlsError> {
    match host {
        Host::Ip(ip) => Ok(ServerName::IpAddress((*ip).into())),
        // A final dot marks an absolute name for the resolver; certificates and SNI omit it (RFC 6066 section 3).
        Host::Name(name) => ServerName::try_from(name.strip_suffix('.').unwrap_or(name).to_owned())
            .map_err(|_| TlsError::Name(name.to_string())),
    }
}

fn root_summary(authorities: &Authorities) -> RootSummary {
    RootSummary {
        source: RootSource::Given,
        loaded: authorities.trusted.len(),
        unusable: 0,
    }
}

/// Creates the configurations of a profile. Values that the profile does not set come from `by_default`.
pub(super) fn profile_configs(
    by_default: &ClientConfigs,
    authorities: Option<&Authorities>,
    certificate: Option<&Certificate>,
) -> Result<ClientConfigs, TlsError> {
    let (trusted, roots) = match authorities {
        Some(authorities) => (authorities.trusted.clone(), root_summary(authorities)),
        None => (by_default.trusted.clone(), by_default.roots),
    };
    build_configs(trusted, roots, certificate)
}

fn build_configs(
    trusted: TrustStore,
    roots: RootSummary,
    client_certificate: Option<&Certificate>,
) -> Result<ClientConfigs, TlsError> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let verifier = trusted.server_verifier(&provider);
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13, &TLS12])
        .map_err(|error| TlsError::Setup(error.to_string()))?
        .dangerous()
        .with_custom_certificate_verifier(verifier);

    let mut plain = match client_certificate {
        None => builder.with_no_client_auth(),
        Some(certificate) => {
            let certified = SingleCertAndKey::from(CertifiedKey::clone(certificate.certified_key()));
            builder.with_client_cert_resolver(Arc::new(certified))
        }
    };
    plain.resumption = Resumption::in_memory_sessions(SESSIONS_MAX);

    let mut http = plain.clone();
    http.alpn_protocols = vec![b"http/1.1".to_vec()];
    // This needs its own session store, because a session of one protocol must not be resumed for another.
    http.resumption = Resumption::in_memory_sessions(SESSIONS_MAX);

    let mut http2 = plain.clone();
    http2.alpn_protocols = vec![b"h2".to_vec()];
    http2.resumption = Resumption::disabled();

    Ok(ClientConfigs {
        http: Arc::new(http),
        http2: Arc::new(http2),
        plain: Arc::new(plain),
        roots,
        trusted,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_http_configurations_offer_alpn_protocols() {
        let configs = ClientConfigs::trusting([]).unwrap();
        assert_eq!(configs.http.alpn_protocols, [b"http/1.1".to_vec()]);
        assert_eq!(configs.http2.alpn_protocols, [b"h2".to_vec()]);
        assert!(configs.plain.alpn_protocols.is_empty());
        assert_eq!(
            configs.roots,
            RootSummary {
                source: RootSource::Given,
                loaded: 0,
                unusable: 0
            }
        );
    }

    #[test]
    fn invalid_root_certificates_are_counted_and_ignored() {
        let key = rcgen::generate_simple_self_signed(["node.test".to_owned()]).unwrap();
        let valid = key.cert.der().clone();
        let configs = ClientConfigs::trusting([valid, CertificateDer::from(vec![1, 2, 3])]).unwrap();
        assert_eq!(
            configs.roots,
            RootSummary {
                source: RootSource::Given,
                loaded: 1,
                unusable: 1
            }
        );
    }

    #[test]
    fn root_certificates_are_loaded_by_default() {
        let configs = client_configs_with_system_roots().unwrap();
        assert!(configs.roots.loaded > 0, "{:?}", configs.roots);
        assert_ne!(configs.roots.source, RootSource::Given);
    }

    #[test]
    fn the_server_name_is_the_host_of_the_node() {
        let name = |text: &str| server_name(&Host::Name(text.into())).map(|name| name.to_str().into_owned());
        assert_eq!(name("eu.example.com"), Ok("eu.example.com".into()));
        assert_eq!(name("eu.example.com."), Ok("eu.example.com".into()));
        assert_eq!(name("a b"), Err(TlsError::Name("a b".into())));
        let ip = server_name(&Host::Ip("::1".parse().unwrap())).unwrap();
        assert_eq!(ip, ServerName::try_from("::1").unwrap());
    }
}
