//! Files with certificates and their keys that settings name.

use std::path::Path;

use evenkeel_core::settings::{SectionReader, ValueError};
use evenkeel_core::sys::{self, NamedFile};
use evenkeel_core::tls::{
    Authorities, Certificate, CertificateError, CertificateName, ValidityPeriod, missing_name_advice,
};

/// Function that parses certificates and their private keys from the content of two files.
pub type ParsePair = fn(&[u8], &[u8]) -> Result<Vec<Certificate>, CertificateError>;

/// Reads at least one certificate from the file in the key `certificate_file`, with its private key from `key_file` or
/// else from the same file. Returns `None` if this fails, which is reported.
pub fn read_certificates(
    s: &mut SectionReader<'_>,
    path: &Path,
    key_path: Option<&Path>,
    parse: ParsePair,
) -> Option<Vec<Certificate>> {
    let file = NamedFile::new("certificate_file", path);
    let key_file = key_path.map_or(file, |path| NamedFile::new("key_file", path));

    // Both files are read first, so that the errors of both are reported.
    let chain = file.read_secret(s);
    let key = if key_path.is_some() {
        key_file.read_secret(s)
    } else {
        chain.clone()
    };
    let (chain, key) = chain.zip(key)?;
    key_file.warn_if_world_readable(s);

    let certificates = match parse(&chain, &key) {
        Ok(certificates) => certificates,
        Err(error @ CertificateError::KeyMissing) if key_path.is_none() => {
            let hint = "add key_file = \"/etc/evenkeel/shop.key\", with the file of the private key";
            return file.reject(s, explain(&error).with_hint(hint));
        }
        Err(error) if error.is_of_key() => return key_file.reject(s, explain(&error)),
        Err(error) => return file.reject(s, explain(&error)),
    };

    warn_of_problems(s, file, &certificates);
    Some(certificates)
}

/// Warns of the certificates in a file that are not valid now, have no private key, or expire soon.
fn warn_of_problems(s: &mut SectionReader<'_>, file: NamedFile<'_>, certificates: &[Certificate]) {
    let now = sys::wall_now();
    for certificate in certificates {
        if let Some(problem) = certificate.out_of_time(now) {
            file.warn(s, &format!("{problem}, so clients reject it"));
        }
    }

    let names_without_key = certificates.first().map(Certificate::names_without_key);
    for name in names_without_key.unwrap_or_default() {
        file.warn(
            s,
            &format!("the certificate for {name} is not used: its private key is missing"),
        );
    }

    let valid = certificates
        .iter()
        .filter(|certificate| certificate.out_of_time(now).is_none());
    warn_of_expiry(s, file, valid.map(Certificate::validity));
}

/// Reads the certificate authorities from the file in the key `ca_file`; `None` if this fails, which is reported.
pub fn read_authorities(s: &mut SectionReader<'_>, path: &Path) -> Option<Authorities> {
    let file = NamedFile::new("ca_file", path);
    let authorities = match Authorities::from_pem(&file.read_secret(s)?) {
        Ok(authorities) => authorities,
        Err(error) => return file.reject(s, explain(&error)),
    };

    for (error, name) in authorities.x509_version_errors() {
        let advice = new_certificate_advice(name.as_ref());
        file.warn(
            s,
            &format!("{error}, except for authorities. If this is no authority, {advice}"),
        );
    }
    warn_of_expiry(s, file, authorities.validity());
    Some(authorities)
}

/// Warns if one of the certificates in a file has expired or expires soon.
pub fn warn_of_expiry(
    s: &mut SectionReader<'_>,
    file: NamedFile<'_>,
    periods: impl IntoIterator<Item = ValidityPeriod>,
) {
    let first = periods.into_iter().min_by_key(ValidityPeriod::end_ms);
    if let Some(end) = first.and_then(|period| period.warning(sys::wall_now())) {
        file.warn(s, &format!("the certificate {end}; replace it"));
    }
}

fn explain(error: &CertificateError) -> ValueError {
    let hint = match error {
        CertificateError::KeyEncrypted => {
            Some("remove the password: `openssl pkey -in FILE -out NEW`, then chmod 0600 NEW".to_owned())
        }
        CertificateError::Nameless(name) => Some(new_certificate_advice(name.as_ref())),
        CertificateError::KeyMismatch => Some(
            "the first certificate in the file must be the one for this key, followed by those of its authority".into(),
        ),
        _ => None,
    };
    ValueError {
        why: error.to_string(),
        hint,
    }
}

/// Returns the command that creates a certificate for this name, or for an example.
fn new_certificate_advice(name: Option<&CertificateName>) -> String {
    match name {
        Some(name) => missing_name_advice(name),
        None => {
            let example = CertificateName::Host("shop.example".into());
            format!("{}, with your own host name", missing_name_advice(&example))
        }
    }
}
