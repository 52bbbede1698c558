//! Errors about certificates without the requested name, or without any. Each message has a command that creates a
//! certificate with that name.

use std::fmt;
use std::io;
use std::sync::Arc;

use rustls::pki_types::ServerName;
use rustls::{AlertDescription, CertificateError, Error, OtherError};

use super::x509::{CertificateFields, CertificateName};

/// Maximum length of a common name in OpenSSL, in bytes.
const COMMON_NAME_BYTES_MAX: usize = 64;

/// Returns a remedy for a name that no certificate has: the command that creates a self-signed certificate for it.
pub fn missing_name_advice(name: &CertificateName) -> String {
    let kind = if matches!(name, CertificateName::Ip(_)) {
        "IP"
    } else {
        "DNS"
    };
    let name = name.to_string();
    let common = if name.len() <= COMMON_NAME_BYTES_MAX {
        name.as_str()
    } else {
        "server"
    };
    format!(
        "make a certificate for {name} with `openssl req -x509 -newkey rsa:2048 -nodes -days 365 -keyout new.key -out \
            new.pem -subj '/CN={common}' -addext 'subjectAltName={kind}:{name}'`"
    )
}

/// No certificate of the server has the name that the client requested, or the address to which it connected.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct UnrecognizedNameError {
    /// The requested name or address; `None`: the client sent no name, and its local address is unknown.
    pub name: Option<CertificateName>,
}

impl UnrecognizedNameError {
    /// The fatal alert `unrecognized_name` (RFC 6066 section 3), as an unencrypted record (RFC 8446 section 5.1).
    pub const ALERT: [u8; 7] = [21, 3, 3, 0, 2, 2, 112];
}

impl fmt::Display for UnrecognizedNameError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.name {
            Some(name) => {
                write!(
                    f,
                    "no certificate has the name that the client requested; {}",
                    missing_name_advice(name)
                )
            }
            None => f.write_str("the client sent no server name (SNI), and there is no default certificate"),
        }
    }
}

impl std::error::Error for UnrecognizedNameError {}

/// A certificate has an old version of X.509, in which certificates have no names. `openssl x509 -req` makes such
/// certificates if it gets no extensions.
#[derive(Clone, Copy, Eq, PartialEq)]
pub struct X509VersionError {
    version: u8,
}

impl X509VersionError {
    /// Returns the error for a certificate that has an old version.
    pub(super) fn from_certificate(certificate: &CertificateFields) -> Option<Self> {
        (certificate.version < 3).then_some(Self {
            version: certificate.version,
        })
    }

    /// Returns the error if it is the reason why TLS failed.
    fn find(error: &io::Error) -> Option<Self> {
        match error.get_ref()?.downcast_ref::<Error>()? {
            Error::InvalidCertificate(CertificateError::Other(other)) => other.0.downcast_ref().copied(),
            _ => None,
        }
    }
}

impl From<X509VersionError> for Error {
    fn from(error: X509VersionError) -> Self {
        CertificateError::Other(OtherError(Arc::new(error))).into()
    }
}

impl fmt::Display for X509VersionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the certificate has version {} of X.509, which has no names; version 3 is required",
            self.version
        )
    }
}

/// Shows the message, because rustls includes this output in its own messages.
impl fmt::Debug for X509VersionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for X509VersionError {}

/// The reason why a TLS handshake with a server failed. If the server has no certificate with the requested name, the
/// message includes a command that creates one.
#[derive(Debug)]
pub struct ClientHandshakeError {
    error: io::Error,
    name: ServerName<'static>,
}

impl ClientHandshakeError {
    /// Creates the error for a handshake in which `name` was requested.
    pub fn new(error: io::Error, name: ServerName<'static>) -> Self {
        let old = X509VersionError::find(&error);
        Self {
            error: old.map_or(error, |old| io::Error::new(io::ErrorKind::InvalidData, old)),
            name,
        }
    }

    /// Returns the error of the connection or of TLS.
    pub fn error(&self) -> &io::Error {
        &self.error
    }

    /// Returns a remedy if the server has no certificate with the requested name.
    pub fn advice(&self) -> Option<String> {
        use CertificateError::{NotValidForName, NotValidForNameContext};
        let error = self.error.get_ref()?;
        match error.downcast_ref::<Error>() {
            Some(
                Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. })
                | Error::AlertReceived(AlertDescription::UnrecognisedName),
            ) => {}
            None if error.is::<X509VersionError>() => {}
            _ => return None,
        }
        CertificateName::parse(&self.name.to_str())
            .as_ref()
            .map(missing_name_advice)
    }
}

impl fmt::Display for ClientHandshakeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.error.fmt(f)?;
        if let Some(advice) = self.advice() {
            write!(f, "; {advice}")?;
        }
        Ok(())
    }
}

impl std::error::Error for ClientHandshakeError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&self.error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_has_the_name_as_dns_name_or_ip_address() {
        let long = format!("{}.example", "a".repeat(60));
        let long_listed = format!("DNS:{long}");
        for (name, common, listed) in [
            ("*.blog.example", "*.blog.example", "DNS:*.blog.example"),
            ("192.0.2.9", "192.0.2.9", "IP:192.0.2.9"),
            ("::1", "::1", "IP:::1"),
            (long.as_str(), "server", long_listed.as_str()),
        ] {
            let advice = missing_name_advice(&CertificateName::parse(name).unwrap());
            let end = format!(" -subj '/CN={common}' -addext 'subjectAltName={listed}'`");
            assert!(
                advice.contains("`openssl req -x509 ") && advice.ends_with(&end),
                "{advice}"
            );
        }
    }

    #[test]
    fn only_a_missing_name_is_reported_with_a_command() {
        let message = |error: Error| {
            let name = ServerName::try_from("db.example").unwrap();
            ClientHandshakeError::new(io::Error::new(io::ErrorKind::InvalidData, error), name).to_string()
        };
        for error in [
            Error::InvalidCertificate(CertificateError::NotValidForName),
            Error::AlertReceived(AlertDescription::UnrecognisedName),
        ] {
            let message = message(error);
            assert!(
                message.contains("; make a certificate for db.example with `openssl req -x509 "),
                "{message}"
            );
        }
        let message = message(Error::InvalidCertificate(CertificateError::UnknownIssuer));
        assert!(!message.contains("openssl"), "{message}");
    }
}
