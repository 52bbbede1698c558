//! Verifies the certificates of servers and clients. A certificate is accepted if a trusted authority has signed it, or
//! if it is trusted itself.
//!
//! `openssl req -x509` marks the certificate that it creates as an authority, and webpki rejects authorities as
//! certificates of servers or clients. If the user trusts exactly this certificate, there is no chain to verify: its
//! validity period, its purpose and its name decide.

use std::collections::HashSet;
use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, TrustAnchor, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme};

use super::certificate::digest_parts;
use super::issuers::IssuerStore;
use super::missing_name::X509VersionError;
use super::x509::{self, CertificatePurpose};

/// Trusted certificates. Each one is accepted itself, and authorities may have signed others.
#[derive(Clone)]
pub(super) struct TrustStore {
    authorities: Arc<IssuerStore>,
    /// Digests of the trusted certificates.
    certificates: Arc<HashSet<[u8; 32]>>,
    /// The number of trusted certificates.
    count: usize,
}

impl TrustStore {
    /// Creates a store that trusts these certificates.
    pub(super) fn new(certificates: &[CertificateDer<'static>]) -> Result<Self, Error> {
        let issuers = certificates
            .iter()
            .filter(|certificate| may_issue(certificate))
            .cloned();
        let (authorities, errors) = IssuerStore::new(issuers);
        if let Some(error) = errors.into_iter().next() {
            return Err(error);
        }
        let digests = certificates.iter().map(digest).collect();
        Ok(Self {
            authorities: Arc::new(authorities),
            certificates: Arc::new(digests),
            count: certificates.len(),
        })
    }

    /// Creates a store that trusts the readable ones of these certificates, and returns the number of unreadable ones.
    pub(super) fn from_readable(certificates: Vec<CertificateDer<'static>>) -> (Self, usize) {
        let total = certificates.len();
        let digests = certificates.iter().map(digest).collect();
        let (authorities, errors) = IssuerStore::new(certificates.into_iter().filter(may_issue));

        let store = Self {
            authorities: Arc::new(authorities),
            certificates: Arc::new(digests),
            count: total - errors.len(),
        };
        (store, errors.len())
    }

    /// Creates a store from trust anchors, which only have the names and keys of authorities.
    pub(super) fn from_anchors(anchors: impl IntoIterator<Item = TrustAnchor<'static>>) -> Self {
        let authorities = IssuerStore::from_anchors(anchors);
        Self {
            count: authorities.len(),
            authorities: Arc::new(authorities),
            certificates: Arc::default(),
        }
    }

    /// Returns the number of trusted certificates.
    pub(super) fn len(&self) -> usize {
        self.count
    }

    /// Returns a verifier for server certificates, for the client side of TLS.
    pub(super) fn server_verifier(&self, provider: &Arc<CryptoProvider>) -> Arc<dyn ServerCertVerifier> {
        Arc::new(ServerVerifier {
            trusted: self.clone(),
            provider: Arc::clone(provider),
        })
    }

    /// Returns a verifier for client certificates, for the server side of TLS. `required`: clients without a
    /// certificate are rejected.
    pub(super) fn client_verifier(
        &self,
        provider: &Arc<CryptoProvider>,
        required: bool,
    ) -> Arc<dyn ClientCertVerifier> {
        // Clients compare hints with the issuer of their certificate, and some send no certificate if none matches. The
        // issuer of a certificate that is trusted itself may be unknown here, so hints are sent only if all trusted
        // certificates are authorities.
        let are_authorities = self.authorities.len() == self.count;
        let hints = if are_authorities {
            self.authorities.subjects()
        } else {
            Vec::new()
        };

        Arc::new(ClientVerifier {
            trusted: self.clone(),
            provider: Arc::clone(provider),
            hints,
            required,
        })
    }

    /// Verifies a certificate whose chain was rejected with `error`. It is accepted only if it is trusted itself.
    fn verify_if_trusted_itself(
        &self,
        certificate: &CertificateDer<'_>,
        purpose: CertificatePurpose,
        now: UnixTime,
        error: Error,
    ) -> Result<(), Error> {
        let Some(fields) = x509::parse_certificate(certificate) else {
            return Err(error);
        };
        if let Some(error) = X509VersionError::from_certificate(&fields) {
            return Err(error.into());
        }

        if !self.certificates.contains(&digest(certificate)) {
            return match error {
                // In this case webpki reports that an authority is used as a server or client certificate, and not that
                // it is untrusted.
                Error::InvalidCertificate(CertificateError::Other(_)) if fields.is_authority => {
                    Err(CertificateError::UnknownIssuer.into())
                }
                error => Err(error),
            };
        }

        let not_before = unix_time(fields.not_before);
        let not_after = unix_time(fields.not_after);
        if now < not_before {
            return Err(CertificateError::NotValidYetContext { time: now, not_before }.into());
        }
        if now > not_after {
            return Err(CertificateError::ExpiredContext { time: now, not_after }.into());
        }
        if !fields.purposes.contains(&purpose) {
            return Err(CertificateError::InvalidPurpose.into());
        }
        Ok(())
    }
}

impl fmt::Debug for TrustStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} trusted certificates", self.len())
    }
}

/// Returns whether a certificate may have signed others. Certificates of single servers or clients may not.
fn may_issue(certificate: &CertificateDer<'_>) -> bool {
    x509::parse_certificate(certificate).is_none_or(|fields| fields.may_issue)
}

fn digest(certificate: &CertificateDer<'_>) -> [u8; 32] {
    digest_parts([certificate.as_ref()])
}

fn unix_time(time: SystemTime) -> UnixTime {
    UnixTime::since_unix_epoch(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default())
}

/// Implements the methods that are equal in all verifiers of certificates, for a type with the field `provider`.
#[macro_export]
macro_rules! signature_methods {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            cert: &CertificateDer<'_>,
            dss: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls12_signature(
                message,
                cert,
                dss,
                &self.provider.signature_verification_algorithms,
            )
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            cert: &CertificateDer<'_>,
            dss: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls13_signature(
                message,
                cert,
                dss,
                &self.provider.signature_verification_algorithms,
            )
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.provider
                .signature_verification_algorithms
                .supported_schemes()
        }
    };
}
pub use signature_methods;

#[derive(Debug)]
struct ServerVerifier {
    trusted: TrustStore,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let certificate = ParsedCertificate::try_from(end_entity).map_err(|error| {
            let version_error = x509::parse_certificate(end_entity)
                .as_ref()
                .and_then(X509VersionError::from_certificate);
            version_error.map_or(error, Error::from)
        })?;

        let algorithms = self.provider.signature_verification_algorithms.all;
        let verify_with = |authorities: &Arc<RootCertStore>| {
            verify_server_cert_signed_by_trust_anchor(&certificate, authorities, intermediates, now, algorithms)
        };
        self.trusted.authorities.verify(now, verify_with).or_else(|error| {
            self.trusted
                .verify_if_trusted_itself(end_entity, CertificatePurpose::ServerAuth, now, error)
        })?;

        verify_server_name(&certificate, server_name)?;
        Ok(ServerCertVerified::assertion())
    }

    signature_methods!();
}

#[derive(Debug)]
struct ClientVerifier {
    trusted: TrustStore,
    provider: Arc<CryptoProvider>,
    /// The names of authorities that clients get, to select a certificate.
    hints: Vec<DistinguishedName>,
    required: bool,
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verify_with = |authorities: &Arc<RootCertStore>| {
            let verifier =
                WebPkiClientVerifier::builder_with_provider(Arc::clone(authorities), Arc::clone(&self.provider))
                    .build();
            // The only possible error is that there are no authorities.
            let verifier = verifier.map_err(|_| CertificateError::UnknownIssuer)?;
            verifier.verify_client_cert(end_entity, intermediates, now).map(drop)
        };

        self.trusted.authorities.verify(now, verify_with).or_else(|error| {
            self.trusted
                .verify_if_trusted_itself(end_entity, CertificatePurpose::ClientAuth, now, error)
        })?;
        Ok(ClientCertVerified::assertion())
    }

    signature_methods!();
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, ExtendedKeyUsagePurpose, IsCa, KeyPair};
    use rustls::crypto::aws_lc_rs::default_provider;
    use rustls::pki_types::pem::PemObject;

    use super::*;
    use crate::tls::ClientHandshakeError;

    type Verify = fn(&TrustStore, &CertificateDer<'_>) -> Result<(), Error>;

    const NAME: &str = "db.example";
    /// A time in 2030.
    const NOW: UnixTime = UnixTime::since_unix_epoch(Duration::from_secs(1_900_000_000));

    /// Returns parameters of a certificate like those of `openssl req -x509`.
    fn parameters() -> CertificateParams {
        let mut parameters = CertificateParams::new([NAME.to_owned()]).unwrap();
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        parameters
    }

    fn self_signed(parameters: &CertificateParams) -> CertificateDer<'static> {
        parameters
            .self_signed(&KeyPair::generate().unwrap())
            .unwrap()
            .der()
            .clone()
    }

    fn verify_server(trusted: &TrustStore, shown: &CertificateDer<'_>, name: &'static str) -> Result<(), Error> {
        let (verifier, name) = (
            trusted.server_verifier(&Arc::new(default_provider())),
            ServerName::try_from(name).unwrap(),
        );
        verifier.verify_server_cert(shown, &[], &name, &[], NOW).map(|_| ())
    }

    fn verify_client(trusted: &TrustStore, shown: &CertificateDer<'_>) -> Result<(), Error> {
        let verifier = trusted.client_verifier(&Arc::new(default_provider()), true);
        verifier.verify_client_cert(shown, &[], NOW).map(|_| ())
    }

    #[test]
    fn only_the_listed_self_signed_certificate_is_trusted() {
        let (listed, other) = (self_signed(&parameters()), self_signed(&parameters()));
        let trusted = TrustStore::new(&[self_signed(&parameters()), listed.clone()]).unwrap();
        assert_eq!(verify_server(&trusted, &listed, NAME), Ok(()));
        assert_eq!(verify_client(&trusted, &listed), Ok(()));
        let unknown = Err(CertificateError::UnknownIssuer.into());
        assert_eq!(verify_server(&trusted, &other, NAME), unknown);
        assert_eq!(verify_client(&trusted, &other), unknown);
        let error = verify_server(&trusted, &listed, "other.example").unwrap_err();
        assert!(
            matches!(
                error,
                Error::InvalidCertificate(CertificateError::NotValidForNameContext { .. })
            ),
            "{error}"
        );
    }

    #[test]
    fn validity_and_purpose_of_trusted_certificates_are_checked() {
        let mut expired = parameters();
        expired.not_after = rcgen::date_time_ymd(2029, 6, 1);
        let mut early = parameters();
        early.not_before = rcgen::date_time_ymd(2031, 6, 1);
        let mut for_clients = parameters();
        for_clients.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        let [expired, early, for_clients] = [expired, early, for_clients].map(|parameters| self_signed(&parameters));
        let trusted = TrustStore::new(&[expired.clone(), early.clone(), for_clients.clone()]).unwrap();
        let error_of = |shown: &CertificateDer<'static>| match verify_server(&trusted, shown, NAME) {
            Err(Error::InvalidCertificate(error)) => error,
            other => panic!("{other:?}"),
        };
        assert!(matches!(error_of(&expired), CertificateError::ExpiredContext { .. }));
        assert!(matches!(error_of(&early), CertificateError::NotValidYetContext { .. }));
        assert_eq!(error_of(&for_clients), CertificateError::InvalidPurpose);
        assert_eq!(verify_client(&trusted, &for_clients), Ok(()));
    }

    #[test]
    fn an_old_certificate_is_rejected_with_its_version() {
        let old = CertificateDer::from_pem_slice(evenkeel_testing::CERTIFICATE_OF_VERSION_1.as_bytes()).unwrap();
        let listed = TrustStore::new(std::slice::from_ref(&old)).unwrap();
        let other = TrustStore::new(&[self_signed(&parameters())]).unwrap();
        for trusted in [listed, other] {
            for error in [verify_server(&trusted, &old, NAME), verify_client(&trusted, &old)].map(Result::unwrap_err) {
                assert!(
                    error.to_string().contains("the certificate has version 1 of X.509"),
                    "{error}"
                );
                let error = std::io::Error::new(std::io::ErrorKind::InvalidData, error);
                let error = ClientHandshakeError::new(error, ServerName::try_from(NAME).unwrap()).to_string();
                assert!(
                    error.starts_with("the certificate has version 1 of X.509, which has no names;"),
                    "{error}"
                );
                assert!(error.ends_with("-addext 'subjectAltName=DNS:db.example'`"), "{error}");
            }
        }
    }

    #[test]
    fn an_issued_authority_is_not_accepted_as_a_server_or_client() {
        let authority = CertifiedIssuer::self_signed(parameters(), KeyPair::generate().unwrap()).unwrap();
        let trusted = TrustStore::new(std::slice::from_ref(authority.der())).unwrap();
        let issued = |parameters: &CertificateParams| {
            parameters
                .signed_by(&KeyPair::generate().unwrap(), &authority)
                .unwrap()
                .der()
                .clone()
        };
        let mut of_node = parameters();
        of_node.is_ca = IsCa::NoCa;
        assert_eq!(verify_server(&trusted, &issued(&of_node), NAME), Ok(()));
        assert_eq!(verify_client(&trusted, &issued(&of_node)), Ok(()));
        assert!(verify_server(&trusted, &issued(&parameters()), NAME).is_err());
        assert!(verify_client(&trusted, &issued(&parameters())).is_err());
    }

    #[test]
    fn an_authority_cannot_vouch_for_others_outside_of_its_validity_period() {
        let mut of_node = parameters();
        of_node.is_ca = IsCa::NoCa;
        let issue = |change: fn(&mut CertificateParams)| {
            let mut of_authority = parameters();
            change(&mut of_authority);
            let authority = CertifiedIssuer::self_signed(of_authority, KeyPair::generate().unwrap()).unwrap();
            let issued = of_node
                .signed_by(&KeyPair::generate().unwrap(), &authority)
                .unwrap()
                .der()
                .clone();
            (authority.der().clone(), issued)
        };
        let (valid, by_valid) = issue(|_| {});
        let (expired, by_expired) = issue(|authority| authority.not_after = rcgen::date_time_ymd(2029, 6, 1));
        let (early, by_early) = issue(|authority| authority.not_before = rcgen::date_time_ymd(2031, 6, 1));
        let trusted = TrustStore::new(&[expired, valid, early]).unwrap();
        let verify_server_here: Verify = |trusted, shown| verify_server(trusted, shown, NAME);
        for verify in [verify_server_here, verify_client] {
            assert_eq!(verify(&trusted, &by_valid), Ok(()));
            let error_of = |shown: &CertificateDer<'_>| match verify(&trusted, shown) {
                Err(Error::InvalidCertificate(error)) => error,
                other => panic!("{other:?}"),
            };
            assert!(matches!(error_of(&by_expired), CertificateError::ExpiredContext { .. }));
            assert!(matches!(
                error_of(&by_early),
                CertificateError::NotValidYetContext { .. }
            ));
        }
        // The same store is used before and after an authority expires.
        let verifier = trusted.server_verifier(&Arc::new(default_provider()));
        let verify_in = |year: u64| {
            let now = UnixTime::since_unix_epoch(Duration::from_secs((year - 1_970) * 31_557_600));
            verifier
                .verify_server_cert(&by_expired, &[], &ServerName::try_from(NAME).unwrap(), &[], now)
                .is_ok()
        };
        assert_eq!([2028, 2030, 2028].map(verify_in), [true, false, true]);
    }

    #[test]
    fn only_authorities_can_issue_certificates() {
        for is_ca in [IsCa::ExplicitNoCa, IsCa::Ca(BasicConstraints::Unconstrained)] {
            let mut of_alice = parameters();
            of_alice.is_ca = is_ca;
            let alice = CertifiedIssuer::self_signed(of_alice, KeyPair::generate().unwrap()).unwrap();
            let mut of_mallory = parameters();
            of_mallory.is_ca = IsCa::NoCa;
            let mallory = of_mallory
                .signed_by(&KeyPair::generate().unwrap(), &alice)
                .unwrap()
                .der()
                .clone();
            let trusted = TrustStore::new(std::slice::from_ref(alice.der())).unwrap();
            assert_eq!((verify_client(&trusted, alice.der()), trusted.len()), (Ok(()), 1));
            let is_authority = is_ca != IsCa::ExplicitNoCa;
            assert_eq!(verify_client(&trusted, &mallory).is_ok(), is_authority);
            assert_eq!(verify_server(&trusted, &mallory, NAME).is_ok(), is_authority);
        }
    }

    #[test]
    fn a_listed_certificate_is_trusted_without_its_authority() {
        let authority = CertifiedIssuer::self_signed(parameters(), KeyPair::generate().unwrap()).unwrap();
        let mut of_node = parameters();
        of_node.is_ca = IsCa::ExplicitNoCa;
        let of_node = of_node
            .signed_by(&KeyPair::generate().unwrap(), &authority)
            .unwrap()
            .der()
            .clone();
        assert_eq!(
            verify_server(
                &TrustStore::new(std::slice::from_ref(&of_node)).unwrap(),
                &of_node,
                NAME
            ),
            Ok(())
        );
        assert!(verify_server(&TrustStore::new(&[self_signed(&parameters())]).unwrap(), &of_node, NAME).is_err());
    }
}
