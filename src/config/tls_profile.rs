//! `[[tls]]`: profiles for TLS from this peer to nodes, which pools use by name.

use std::path::PathBuf;

use evenkeel_core::model::TlsName;
use evenkeel_core::settings::{FILE, SectionReader, SettingType, Text, ValueError, quote, section};
use evenkeel_core::tls::{Certificate, TlsProfile};
use evenkeel_proxy::certificate_files::{read_authorities, read_certificates};
use rustls::pki_types::ServerName;

const SERVER_NAME: Text<ServerName<'static>> = Text::new(
    "a host name or an IP address",
    |text| {
        ServerName::try_from(text.to_owned())
            .map_err(|_| ValueError::new("it is neither a host name nor an IP address"))
    },
    |name| quote(&name.to_str()),
);

section! {
    /// The keys from which a [`TlsProfile`] is made.
    struct ProfileKeys {
        /// Name of the profile, unique in the peer. Pools refer to it.
        name: TlsName = TlsName::SETTING.required("inner").unique(),
        /// Certificate authorities for the certificates of nodes, or the certificates of single nodes (PEM). Only these
        /// are trusted.
        ca_file: Option<PathBuf> = FILE.optional("the CA certificates of the system"),
        /// Client certificate for nodes that request one, followed by intermediate certificates (PEM).
        certificate_file: Option<PathBuf> = FILE.optional("none"),
        /// Private key of the client certificate (PEM), without a password. If not set, it must be in the file of the
        /// certificate.
        key_file: Option<PathBuf> = FILE.optional("`certificate_file`"),
        /// Name that the certificate of a node must have. It is also sent to the node (SNI). If not set, it is the host
        /// in the node's address.
        server_name: Option<ServerName<'static>> = SERVER_NAME.optional("the host of the node"),
    }
}

pub(super) fn read_profile(s: &mut SectionReader<'_>) -> Option<TlsProfile> {
    let ProfileKeys {
        name,
        ca_file,
        certificate_file,
        key_file,
        server_name,
    } = ProfileKeys::read(s)?;

    if key_file.is_some() && certificate_file.is_none() {
        s.error(
            "key_file",
            "there is no certificate for this key",
            "add certificate_file, or remove key_file",
        );
    }

    // A file that cannot be read is reported, so the profile is not used.
    let authorities = ca_file.and_then(|file| read_authorities(s, &file));
    let certificates = certificate_file
        .and_then(|file| read_certificates(s, &file, key_file.as_deref(), Certificate::from_pem))
        .unwrap_or_default();
    if certificates.len() > 1 {
        let message = format!(
            "it contains {} certificates; only the first one is sent to nodes",
            certificates.len()
        );
        s.warn("certificate_file", message);
    }

    Some(TlsProfile {
        name,
        authorities,
        certificate: certificates.into_iter().next(),
        server_name,
    })
}
