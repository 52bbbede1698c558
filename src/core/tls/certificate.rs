//! Certificates from PEM files: those of this peer, with their keys, and trusted ones.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::SystemTime;

use aws_lc_rs::digest::{self, SHA256};
use rustls::crypto::aws_lc_rs as provider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SigningKey};
use rustls::{Error, InconsistentKeys};
use zeroize::Zeroizing;

use super::missing_name::X509VersionError;
use super::pem::{PemContents, PemError};
use super::validity::ValidityPeriod;
use super::verify::TrustStore;
use super::x509::{self, CertificateFields, CertificateName};
use crate::model::SiteName;

/// A certificate with its chain and its private key. Its `Debug` output shows its names.
#[derive(Clone)]
pub struct Certificate {
    certified: Arc<CertifiedKey>,
    names: Vec<CertificateName>,
    not_before: SystemTime,
    not_after: SystemTime,
    identity: [u8; 32],
    /// The text from which it was read, with the key; `None` if that text has other certificates with keys too.
    pem: Option<Arc<Zeroizing<String>>>,
}

/// The reason why a certificate cannot be loaded. [`Self::is_of_key`] tells which of the two files is affected.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum CertificateError {
    /// The file has no certificate.
    #[error("there is no certificate in it")]
    Missing,
    /// A section of the file is damaged.
    #[error(transparent)]
    Pem(#[from] PemError),
    /// A certificate in the file cannot be parsed.
    #[error("a certificate in it cannot be read: {0}")]
    Unreadable(String),
    /// The certificate has no host name and no IP address, so no client could request it. The value is the name in its
    /// common name, if there is one.
    #[error("its certificate has no host name and no IP address (subjectAltName)")]
    Nameless(Option<CertificateName>),
    /// The key file has no private key.
    #[error("there is no private key in it")]
    KeyMissing,
    /// The private key is encrypted. Its password would have to be typed at each start.
    #[error("its private key is encrypted with a password")]
    KeyEncrypted,
    /// The private key is damaged or of an unsupported type.
    #[error("its private key cannot be used: {0}")]
    KeyUnusable(String),
    /// The private key belongs to another certificate.
    #[error("its private key does not belong to the certificate")]
    KeyMismatch,
}

impl CertificateError {
    /// Returns true if the error is in the key file, and false if it is in the certificate file.
    pub fn is_of_key(&self) -> bool {
        match self {
            Self::Missing | Self::Pem(_) | Self::Unreadable(_) | Self::Nameless(_) => false,
            Self::KeyMissing | Self::KeyEncrypted | Self::KeyUnusable(_) | Self::KeyMismatch => true,
        }
    }
}

impl Certificate {
    /// Reads the certificates of a server. Each must have a name, because clients request a certificate by name.
    pub fn from_server_pem(chain: &[u8], keys: &[u8]) -> Result<Vec<Self>, CertificateError> {
        let certificates = Self::from_pem(chain, keys)?;
        if let Some(nameless) = certificates.iter().find(|certificate| certificate.names.is_empty()) {
            let fields = nameless
                .certified
                .cert
                .first()
                .and_then(|certificate| x509::parse_certificate(certificate));
            return Err(CertificateError::Nameless(fields.and_then(|fields| fields.common_name)));
        }
        Ok(certificates)
    }

    /// Returns each certificate in `chain` that has its private key in `keys`, together with its own chain. The first
    /// certificate must have a key. Certificates without a key belong to the chains.
    pub fn from_pem(chain: &[u8], keys: &[u8]) -> Result<Vec<Self>, CertificateError> {
        let in_file = read_certificates(chain)?;
        let first_fields = x509::parse_certificate(&in_file[0])
            .ok_or_else(|| CertificateError::Unreadable("it is not an X.509 certificate".to_owned()))?;
        let pem = Zeroizing::new([chain, keys].map(String::from_utf8_lossy).join("\n"));
        let loaded_keys: Vec<_> = read_private_keys(keys)?.into_iter().map(CertificateKey::load).collect();

        let matching_keys = Self::match_keys(&in_file, &loaded_keys);
        if matching_keys[0].is_none() {
            return Err(explain_missing_key(&in_file[0], first_fields, &loaded_keys));
        }

        let mut certificates = Vec::new();
        for (index, (certificate, key)) in in_file.iter().zip(&matching_keys).enumerate() {
            let Some(key) = *key else { continue };
            let is_duplicate = in_file[..index].contains(certificate);
            if is_duplicate {
                continue;
            }

            let leaf_chain = build_chain(index, &in_file, &matching_keys);
            certificates.extend(Self::new(leaf_chain, key));
        }

        // The PEM text is kept only if it stands for a single certificate.
        if let [only] = &mut certificates[..] {
            only.pem = Some(Arc::new(pem));
        }
        Ok(certificates)
    }

    /// Returns the private key of each certificate; `None` for a certificate that is only part of a chain.
    fn match_keys<'k>(
        certificates: &[CertificateDer<'static>],
        keys: &'k [Result<CertificateKey, CertificateError>],
    ) -> Vec<Option<&'k CertificateKey>> {
        let mut matching_keys = Vec::with_capacity(certificates.len());
        for (index, certificate) in certificates.iter().enumerate() {
            // A later certificate without names is an authority. It stays in the chain even if `keys` has its key.
            let may_be_leaf =
                index == 0 || x509::parse_certificate(certificate).is_some_and(|fields| !fields.names.is_empty());
            let mut usable_keys = keys.iter().flatten();
            let key = if may_be_leaf {
                usable_keys.find(|key| key.matches(certificate))
            } else {
                None
            };
            matching_keys.push(key);
        }
        matching_keys
    }

    /// Creates the certificate from its chain; `None` if the first certificate of the chain cannot be parsed.
    fn new(chain: Vec<CertificateDer<'static>>, key: &CertificateKey) -> Option<Self> {
        let CertificateFields {
            names,
            not_before,
            not_after,
            ..
        } = x509::parse_certificate(chain.first()?)?;
        let identity = digest_parts(chain.iter().map(AsRef::as_ref).chain([&key.identity[..]]));
        let certified = Arc::new(CertifiedKey::new(chain, Arc::clone(&key.signing)));
        Some(Self {
            certified,
            names,
            not_before,
            not_after,
            identity,
            pem: None,
        })
    }

    /// Adds those of these names that a wildcard of the certificate covers, so that listeners choose it for them as if
    /// it listed them.
    #[must_use]
    pub fn with_covered_names(mut self, names: &[SiteName]) -> Self {
        for name in names {
            if !self.lists_name(name.as_str())
                && name
                    .covering_wildcard()
                    .is_some_and(|wildcard| self.lists_name(wildcard.as_str()))
            {
                self.names.push(CertificateName::Host(name.as_str().into()));
            }
        }
        self
    }

    /// Limits the names for which listeners choose the certificate.
    #[must_use]
    pub fn retain_names(mut self, keep: impl FnMut(&CertificateName) -> bool) -> Self {
        self.names.retain(keep);
        self
    }

    /// Returns the names for which the certificate is valid.
    pub fn names(&self) -> &[CertificateName] {
        &self.names
    }

    /// Returns an error text if the certificate is expired or not valid yet, so that clients reject it.
    pub fn out_of_time(&self, now: SystemTime) -> Option<&'static str> {
        match (now < self.not_before, now > self.not_after) {
            (true, _) => Some("the certificate is not valid yet"),
            (_, true) => Some("the certificate has expired"),
            (false, false) => None,
        }
    }

    /// Returns the period in which the certificate is valid.
    pub fn validity(&self) -> ValidityPeriod {
        ValidityPeriod::new(self.not_before, self.not_after)
    }

    /// Returns whether the certificate has a name or an address. A wildcard matches only the same wildcard, as in
    /// `*.example.com`.
    pub fn lists_name(&self, name: &str) -> bool {
        self.names.iter().any(|listed| match listed {
            CertificateName::Ip(ip) => name.parse().is_ok_and(|name: IpAddr| name == *ip),
            listed => listed.to_string().eq_ignore_ascii_case(name),
        })
    }

    /// Returns the names of other server certificates in the chain. Their keys are missing, so that no client can get
    /// them. An authority that has issued a certificate of the chain does not count. Others may be server certificates,
    /// because openssl marks self-signed ones as authorities.
    pub fn names_without_key(&self) -> Vec<CertificateName> {
        let chain = self
            .certified
            .cert
            .iter()
            .filter_map(|certificate| x509::parse_certificate(certificate));
        let chain: Vec<CertificateFields> = chain.collect();

        let has_issued = |authority: &CertificateFields| {
            chain
                .iter()
                .any(|fields| fields.issuer != fields.subject && fields.issuer == authority.subject)
        };
        let unused = chain
            .iter()
            .skip(1)
            .filter(|fields| !(fields.is_authority && has_issued(fields)));
        unused.flat_map(|fields| fields.names.clone()).collect()
    }

    /// Returns true if other certificates follow this one, but none of them has the name of its issuer.
    pub fn has_foreign_chain(&self) -> bool {
        let parsed = self
            .certified
            .cert
            .iter()
            .filter_map(|certificate| x509::parse_certificate(certificate));
        let chain: Vec<CertificateFields> = parsed.collect();

        // The certificate itself counts too, because it may be self-signed.
        chain.len() > 1 && chain.iter().all(|fields| fields.subject != chain[0].issuer)
    }

    /// Returns the chain and the private key in PEM, unless their files have further certificates with keys.
    pub fn to_secret_pem(&self) -> Option<&str> {
        self.pem.as_ref().map(|pem| pem.as_str())
    }

    /// Returns the identifier of the issuer's key and the serial number, by which an authority knows the certificate
    /// (RFC 9773 section 4.1); `None` if it is self-signed or has no such identifier.
    pub fn issuer_key_and_serial(&self) -> Option<[Box<[u8]>; 2]> {
        let fields = x509::parse_certificate(self.certified.cert.first()?)?;
        if fields.issuer == fields.subject {
            return None;
        }
        Some([fields.issuer_key_id?, fields.serial])
    }

    /// Returns the common name of the authority that has issued the certificate.
    pub fn issuer_name(&self) -> Option<String> {
        x509::common_name_text(&x509::parse_certificate(self.certified.cert.first()?)?.issuer)
    }

    /// Returns the chain and the key, for TLS configurations.
    pub(super) fn certified_key(&self) -> &Arc<CertifiedKey> {
        &self.certified
    }

    pub(super) fn digest(&self) -> &[u8; 32] {
        &self.identity
    }
}

impl fmt::Debug for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list()
            .entries(self.names.iter().map(ToString::to_string))
            .finish()
    }
}

/// Trusted certificates: authorities, and certificates of single servers or clients.
#[derive(Clone)]
pub struct Authorities {
    pub(super) trusted: TrustStore,
    pub(super) identity: [u8; 32],
    x509_version_errors: Vec<(X509VersionError, Option<CertificateName>)>,
    validity: Option<ValidityPeriod>,
}

impl Authorities {
    /// Reads the certificates of a PEM file, at least one.
    pub fn from_pem(pem: &[u8]) -> Result<Self, CertificateError> {
        let certificates = read_certificates(pem)?;
        let trusted =
            TrustStore::new(&certificates).map_err(|error| CertificateError::Unreadable(error.to_string()))?;

        let parsed = certificates
            .iter()
            .filter_map(|certificate| x509::parse_certificate(certificate));
        let version_errors = parsed.filter_map(|fields| {
            let error = X509VersionError::from_certificate(&fields)?;
            Some((error, fields.common_name))
        });

        let identity = digest_parts(certificates.iter().map(AsRef::as_ref));
        let validity = ValidityPeriod::latest_of(&certificates);
        Ok(Self {
            trusted,
            identity,
            x509_version_errors: version_errors.collect(),
            validity,
        })
    }

    /// Returns the validity of the certificate that expires last.
    pub fn validity(&self) -> Option<ValidityPeriod> {
        self.validity
    }

    /// Returns an error for each certificate that can only be that of an authority, because its version is old, and the
    /// name in its common name.
    pub fn x509_version_errors(&self) -> &[(X509VersionError, Option<CertificateName>)] {
        &self.x509_version_errors
    }
}

impl fmt::Debug for Authorities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} authorities", self.trusted.len())
    }
}

/// A private key for signatures.
struct CertificateKey {
    signing: Arc<dyn SigningKey>,
    identity: [u8; 32],
}

impl CertificateKey {
    fn load(key: PrivateKeyDer<'static>) -> Result<Self, CertificateError> {
        let identity = digest_parts([key.secret_der()]);
        let signing = provider::default_provider().key_provider.load_private_key(key);
        let signing = signing.map_err(|error| CertificateError::KeyUnusable(error.to_string()))?;
        Ok(Self { signing, identity })
    }

    fn matches(&self, certificate: &CertificateDer<'static>) -> bool {
        let pair = CertifiedKey::new(vec![certificate.clone()], Arc::clone(&self.signing));
        matches!(
            pair.keys_match(),
            Ok(()) | Err(Error::InconsistentKeys(InconsistentKeys::Unknown))
        )
    }
}

/// Returns the certificate at index `leaf`, followed by all certificates without a matching key. Those that follow the
/// leaf in the file most likely belong to it, so they come first.
fn build_chain(
    leaf: usize,
    certificates: &[CertificateDer<'static>],
    matching_keys: &[Option<&CertificateKey>],
) -> Vec<CertificateDer<'static>> {
    let after_leaf = leaf + 1..certificates.len();
    let before_leaf = 0..leaf;

    let mut chain = vec![certificates[leaf].clone()];
    for index in after_leaf.chain(before_leaf) {
        if matching_keys[index].is_none() {
            chain.push(certificates[index].clone());
        }
    }
    chain
}

/// Returns the reason why none of these keys belongs to the certificate.
fn explain_missing_key(
    certificate: &CertificateDer<'_>,
    fields: CertificateFields,
    keys: &[Result<CertificateKey, CertificateError>],
) -> CertificateError {
    match ParsedCertificate::try_from(certificate) {
        // Certificates of version 1 have no names, and rustls cannot parse them.
        Err(_) if fields.names.is_empty() => CertificateError::Nameless(fields.common_name),
        Err(error) => CertificateError::Unreadable(error.to_string()),
        Ok(_) => {
            let unusable = keys.iter().find_map(|key| key.as_ref().err().cloned());
            unusable.unwrap_or(CertificateError::KeyMismatch)
        }
    }
}

/// Returns the certificates of a PEM file, at least one.
pub fn read_certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, CertificateError> {
    let certificates = PemContents::read(pem)?.certificates;
    if certificates.is_empty() {
        Err(CertificateError::Missing)
    } else {
        Ok(certificates)
    }
}

/// Returns the private keys of a PEM file, at least one.
pub fn read_private_keys(pem: &[u8]) -> Result<Vec<PrivateKeyDer<'static>>, CertificateError> {
    let contents = PemContents::read(pem).map_err(|error| CertificateError::KeyUnusable(error.to_string()))?;
    match (contents.keys.is_empty(), contents.has_encrypted_key) {
        (false, _) => Ok(contents.keys),
        (true, true) => Err(CertificateError::KeyEncrypted),
        (true, false) => Err(CertificateError::KeyMissing),
    }
}

/// Returns a digest of the parts, each with its length.
pub(super) fn digest_parts<'b>(parts: impl IntoIterator<Item = &'b [u8]>) -> [u8; 32] {
    let mut context = digest::Context::new(&SHA256);
    for part in parts {
        context.update(&(part.len() as u64).to_be_bytes());
        context.update(part);
    }
    let mut identity = [0; 32];
    identity.copy_from_slice(context.finish().as_ref());
    identity
}
