//! Creates a private certificate authority and certificates for one test.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use evenkeel_core::sys;
use evenkeel_core::tls::read_certificates;
use rcgen::{BasicConstraints, Certificate, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::crypto::{CryptoProvider, SupportedKxGroup};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{CipherSuite, ClientConfig, RootCertStore, ServerConfig, SupportedProtocolVersion};

use crate::raw::TlsClient;

const DAY: Duration = Duration::from_secs(24 * 3_600);

/// Creates a self-signed certificate for this key, as PEM. It is marked as an authority, as by `openssl req -x509`.
pub fn self_signed(names: &[&str], key: &KeyPair) -> String {
    let names: Vec<String> = names.iter().map(|&name| name.to_owned()).collect();
    let mut parameters = CertificateParams::new(names).expect("the names are valid host names");
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    parameters
        .self_signed(key)
        .expect("the key can sign the certificate")
        .pem()
}

/// Creates a TLS server configuration with the certificate in these files.
pub fn server_of_files(certificate: &Path, key: &Path) -> Arc<ServerConfig> {
    let certificate = CertificateDer::from_pem_file(certificate).expect("the file contains a certificate");
    let key = PrivateKeyDer::from_pem_file(key).expect("the file contains a private key");
    server_config(certificate, key, WebPkiClientVerifier::no_client_auth())
}

fn server_config(
    certificate: CertificateDer<'static>,
    key: PrivateKeyDer<'static>,
    clients: Arc<dyn ClientCertVerifier>,
) -> Arc<ServerConfig> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("the provider speaks TLS 1.3")
        .with_client_cert_verifier(clients)
        .with_single_cert(vec![certificate], key)
        .expect("the certificate matches the key");
    Arc::new(config)
}

/// A certificate authority that no machine trusts by default.
pub struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
}

impl Authority {
    /// Creates an authority.
    pub fn new() -> Self {
        Self::named("an authority of a test")
    }

    /// Creates an authority with this common name.
    pub fn named(name: &str) -> Self {
        let mut parameters = CertificateParams::new(Vec::new()).expect("an empty list of names is valid");
        // OpenSSL considers a certificate self-signed if the issuer has the same name.
        parameters.distinguished_name.push(DnType::CommonName, name);
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().expect("can generate a key");
        Self {
            issuer: CertifiedIssuer::self_signed(parameters, key).expect("the authority can sign its certificate"),
        }
    }

    /// Writes the authority's certificate to a file, for `SSL_CERT_FILE`.
    pub fn write(&self, folder: &Path) -> PathBuf {
        let file = folder.join("authority.pem");
        std::fs::write(&file, self.issuer.pem()).expect("can write to the temporary folder");
        file
    }

    /// Returns the authority's certificate as PEM.
    pub fn pem(&self) -> String {
        self.issuer.pem()
    }

    /// Issues a certificate for `names`, and returns it and its private key as PEM.
    pub fn issue(&self, names: &[&str]) -> (String, String) {
        let (certificate, key) = self.signed(names);
        (certificate.pem(), key.serialize_pem())
    }

    /// Issues a certificate as public authorities do, for some days from yesterday on. Returns it with its key as PEM.
    pub fn issue_for_days(&self, names: &[&str], days: u32) -> String {
        self.issue_since_yesterday(names, DAY * days)
    }

    /// Issues a certificate that expires after this time. Returns it with its key as PEM.
    pub fn issue_expiring_in(&self, names: &[&str], time_left: Duration) -> String {
        self.issue_since_yesterday(names, DAY + time_left)
    }

    fn issue_since_yesterday(&self, names: &[&str], lifetime: Duration) -> String {
        let names: Vec<String> = names.iter().map(|&name| name.to_owned()).collect();
        let mut parameters = CertificateParams::new(names).expect("the names are valid host names");
        let key = KeyPair::generate().expect("can generate a key");
        parameters.not_before = (sys::wall_now() - DAY).into();
        parameters.not_after = parameters.not_before + lifetime;
        parameters.use_authority_key_identifier_extension = true;
        parameters
            .signed_by(&key, &self.issuer)
            .expect("the authority can sign")
            .pem()
            + &key.serialize_pem()
    }

    /// Writes a certificate for `names` and its private key into a folder, as `<name>.pem` and `<name>.key`.
    pub fn issue_to(&self, folder: &Path, name: &str, names: &[&str]) -> (PathBuf, PathBuf) {
        let (certificate, key) = self.issue(names);
        let (certificate_file, key_file) = (folder.join(format!("{name}.pem")), folder.join(format!("{name}.key")));
        let modes = [(&certificate_file, certificate, 0o644), (&key_file, key, 0o600)];
        for (file, text, mode) in modes {
            // Replace the file atomically, as tools for certificates do.
            let new = folder.join(".new");
            std::fs::write(&new, text).expect("can write to the temporary folder");
            std::fs::set_permissions(&new, std::fs::Permissions::from_mode(mode))
                .expect("can set the mode of the file");
            std::fs::rename(&new, file).expect("can write to the temporary folder");
        }
        (certificate_file, key_file)
    }

    /// Writes a certificate for `names` and its private key into one file.
    pub fn issue_in_one(&self, folder: &Path, names: &[&str]) -> PathBuf {
        let (certificate, key) = self.issue(names);
        let file = folder.join("both.pem");
        std::fs::write(&file, format!("{certificate}{key}")).expect("can write to the temporary folder");
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o600)).expect("can set the mode of the file");
        file
    }

    /// Returns settings for a client that trusts only this authority and connects to `name`.
    pub fn client(&self, name: &str) -> TlsClient {
        TlsClient::trusting(&self.pem(), name)
    }

    /// Returns settings like [`Self::client`] for a client that has a certificate of this authority.
    pub fn client_with_certificate(&self, name: &str) -> TlsClient {
        let (certificate, key) = self.issue(&["client.test"]);
        let chain = read_certificates(certificate.as_bytes()).expect("the certificate is PEM");
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).expect("the key is PEM");

        let config = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()
            .expect("the provider has these versions")
            .with_root_certificates(self.roots())
            .with_client_auth_cert(chain, key)
            .expect("the key belongs to the certificate");
        TlsClient {
            config: Arc::new(config),
            ..self.client(name)
        }
    }

    /// Creates a TLS server configuration with a certificate for `names`.
    pub fn server(&self, names: &[&str]) -> Arc<ServerConfig> {
        self.server_with(names, WebPkiClientVerifier::no_client_auth())
    }

    /// Creates a TLS server configuration that requires client certificates of this authority.
    pub fn server_asking_clients(&self, names: &[&str]) -> Arc<ServerConfig> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(self.roots()), provider);
        self.server_with(
            names,
            verifier.build().expect("the certificate belongs to an authority"),
        )
    }

    fn roots(&self) -> RootCertStore {
        let mut roots = RootCertStore::empty();
        roots
            .add(self.issuer.der().clone())
            .expect("the certificate belongs to an authority");
        roots
    }

    fn server_with(&self, names: &[&str], clients: Arc<dyn ClientCertVerifier>) -> Arc<ServerConfig> {
        let (certificate, key) = self.signed(names);
        let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key.serialize_der()));
        server_config(certificate.der().clone(), key, clients)
    }

    fn signed(&self, names: &[&str]) -> (Certificate, KeyPair) {
        let names: Vec<String> = names.iter().map(|&name| name.to_owned()).collect();
        let key = KeyPair::generate().expect("can generate a key");
        let parameters = CertificateParams::new(names).expect("the names are valid host names");
        (
            parameters
                .signed_by(&key, &self.issuer)
                .expect("the authority can sign the certificate"),
            key,
        )
    }
}

impl Default for Authority {
    fn default() -> Self {
        Self::new()
    }
}

impl std::fmt::Debug for Authority {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Authority")
    }
}

impl TlsClient {
    /// Returns settings like [`Self::trusting`] for a client with one version and these groups for the key exchange.
    /// Like a browser, it prefers AES-128.
    pub fn offering(
        root: &str,
        name: &str,
        version: &'static SupportedProtocolVersion,
        groups: &[&'static dyn SupportedKxGroup],
    ) -> Self {
        let mut provider = rustls::crypto::aws_lc_rs::default_provider();
        provider.kx_groups = groups.to_vec();
        provider
            .cipher_suites
            .sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
        Self::with_provider(root, name, &[version], provider)
    }

    /// Returns settings for a client that trusts only this root certificate in PEM, and connects to `name`.
    pub fn trusting(root: &str, name: &str) -> Self {
        let provider = rustls::crypto::aws_lc_rs::default_provider();
        Self::with_provider(root, name, rustls::DEFAULT_VERSIONS, provider)
    }

    fn with_provider(
        root: &str,
        name: &str,
        versions: &[&'static SupportedProtocolVersion],
        provider: CryptoProvider,
    ) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(read_certificates(root.as_bytes()).expect("the root is PEM"));
        let config = ClientConfig::builder_with_provider(Arc::new(provider))
            .with_protocol_versions(versions)
            .expect("the provider has these versions")
            .with_root_certificates(roots)
            .with_no_client_auth();
        let name = ServerName::try_from(name.to_owned()).expect("the name is a valid host name");
        Self {
            config: Arc::new(config),
            name,
        }
    }
}
