//! Answers to the challenges of a certificate authority (RFC 8555 section 8), which listeners and the DNS server give
//! while an order runs.

use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rcgen::{CertificateParams, CustomExtension, KeyPair};
use rustls::ServerConfig;
use rustls::crypto::aws_lc_rs as provider;
use rustls::pki_types::PrivateKeyDer;
use rustls::server::ClientHello;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use serde::{Deserialize, Serialize};

use crate::model::ChallengeKind;

/// The beginning of the path of an HTTP challenge. The token follows.
pub const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";
/// The protocol that an authority requests in the handshake of a TLS challenge.
pub const CHALLENGE_PROTOCOL: &[u8] = b"acme-tls/1";

/// A challenge with its answer.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Challenge {
    /// The way in which the authority asks.
    pub kind: ChallengeKind,
    /// The host name to prove, without the `*.` of a wildcard.
    pub host: String,
    /// The token, a dot, and the thumbprint of the account's key.
    pub key_authorization: String,
}

impl Challenge {
    /// Returns the text of the TXT record of a DNS challenge.
    pub fn dns_value(&self) -> String {
        URL_SAFE_NO_PAD.encode(digest(&SHA256, self.key_authorization.as_bytes()))
    }

    /// Creates the configuration with the certificate of a TLS challenge.
    fn tls_config(&self) -> Option<ServerConfig> {
        let key = KeyPair::generate().ok()?;
        let mut parameters = CertificateParams::new([self.host.clone()]).ok()?;
        let proof = digest(&SHA256, self.key_authorization.as_bytes());
        parameters
            .custom_extensions
            .push(CustomExtension::new_acme_identifier(proof.as_ref()));
        let chain = vec![parameters.self_signed(&key).ok()?.der().clone()];
        let key = provider::sign::any_supported_type(&PrivateKeyDer::try_from(key.serialize_der()).ok()?).ok()?;

        let mut config = ServerConfig::builder_with_provider(Arc::new(provider::default_provider()))
            .with_safe_default_protocol_versions()
            .ok()?
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, key))));
        config.alpn_protocols = vec![CHALLENGE_PROTOCOL.to_vec()];
        Some(config)
    }
}

/// The answers to all challenges of running orders.
#[derive(Debug, Default)]
pub struct ChallengeAnswers {
    challenges: Vec<(Challenge, Option<Arc<ServerConfig>>)>,
    /// The names of the TXT records that are delegated to the peers, whether an order runs or not, in the form of DNS
    /// messages.
    zones: Vec<Box<[u8]>>,
}

impl ChallengeAnswers {
    /// Prepares the answers. `dns_hosts` are the hosts of the catalog that are proved through the DNS of the peers.
    pub fn new<'h>(challenges: Vec<Challenge>, dns_hosts: impl Iterator<Item = &'h str>) -> Self {
        let challenge_zones = challenges
            .iter()
            .filter(|challenge| challenge.kind == ChallengeKind::Dns)
            .map(|challenge| zone_of(&challenge.host));
        let mut zones: Vec<Box<[u8]>> = dns_hosts.map(zone_of).chain(challenge_zones).collect();
        zones.sort_unstable();

        let with_config = |challenge: Challenge| {
            let config = if challenge.kind == ChallengeKind::TlsAlpn {
                challenge.tls_config()
            } else {
                None
            };
            (challenge, config.map(Arc::new))
        };
        Self {
            challenges: challenges.into_iter().map(with_config).collect(),
            zones,
        }
    }

    fn of_kind(&self, kind: ChallengeKind) -> impl Iterator<Item = &Challenge> {
        self.challenges
            .iter()
            .map(|(challenge, _)| challenge)
            .filter(move |challenge| challenge.kind == kind)
    }

    /// Returns the body of the response to a request for this token.
    pub fn for_http(&self, token: &[u8]) -> Option<&str> {
        let mut answers = self
            .of_kind(ChallengeKind::Http)
            .map(|challenge| challenge.key_authorization.as_str());
        answers.find(|answer| answer.split_once('.').is_some_and(|(own, _)| own.as_bytes() == token))
    }

    /// Returns the configuration for a client, if it is an authority that asks for the answer to a challenge.
    pub fn for_tls(&self, hello: &ClientHello<'_>) -> Option<Arc<ServerConfig>> {
        let name = hello.server_name()?;
        let mut configs = self
            .challenges
            .iter()
            .filter(|(challenge, _)| challenge.host.eq_ignore_ascii_case(name));
        let config = configs.find_map(|(_, config)| config.as_ref())?;
        hello.alpn()?.eq([CHALLENGE_PROTOCOL]).then(|| Arc::clone(config))
    }

    /// Returns the TXT records of a name in the form of DNS messages; `None` if the name is not that of a challenge.
    /// Resolvers choose the case of its letters at random.
    pub fn for_dns(&self, name: &[u8]) -> Option<Vec<String>> {
        self.zones
            .binary_search_by(|zone| zone.iter().copied().cmp(name.iter().map(u8::to_ascii_lowercase)))
            .ok()?;
        let challenges = self
            .of_kind(ChallengeKind::Dns)
            .filter(|challenge| zone_of(&challenge.host).eq_ignore_ascii_case(name));
        Some(challenges.map(Challenge::dns_value).collect())
    }
}

/// Returns the name of the TXT record for a host, with each label after its length.
fn zone_of(host: &str) -> Box<[u8]> {
    let labels = ["_acme-challenge"].into_iter().chain(host.split('.')).chain([""]);
    labels
        .flat_map(|label| u8::try_from(label.len()).into_iter().chain(label.bytes()))
        .collect()
}
