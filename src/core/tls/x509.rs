//! Parses the fields of X.509 certificates (RFC 5280) that this peer needs to select certificates, to warn of old ones,
//! and to verify those that are trusted themselves: names, validity period, purposes, and whether it is an authority.
//!
//! The crate `x509-parser` would replace about 130 lines of this module, but add 13 crates to every first build.

use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use jiff::civil::{self, DateTime};

/// Maximum number of names that are read from one certificate.
const NAMES_MAX: usize = 1_024;

/// Tags of DER (X.690).
mod tag {
    pub(super) const BOOLEAN: u8 = 0x01;
    pub(super) const INTEGER: u8 = 0x02;
    pub(super) const OCTETS: u8 = 0x04;
    pub(super) const OBJECT: u8 = 0x06;
    pub(super) const UTC_TIME: u8 = 0x17;
    pub(super) const GENERALIZED_TIME: u8 = 0x18;
    pub(super) const SEQUENCE: u8 = 0x30;
    pub(super) const VERSION: u8 = 0xa0;
    pub(super) const EXTENSIONS: u8 = 0xa3;
    pub(super) const KEY_ID: u8 = 0x80;
    pub(super) const DNS_NAME: u8 = 0x82;
    pub(super) const IP_ADDRESS: u8 = 0x87;
}

/// The object identifier 2.5.4.3: the common name of the subject.
const COMMON_NAME: &[u8] = &[0x55, 0x04, 0x03];
/// The object identifier 2.5.29.17: the names of the subject.
const SUBJECT_ALT_NAME: &[u8] = &[0x55, 0x1d, 0x11];
/// The object identifier 2.5.29.19, which marks authorities.
const BASIC_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 0x13];
/// The object identifier 2.5.29.35: the key of the issuer.
const AUTHORITY_KEY_ID: &[u8] = &[0x55, 0x1d, 0x23];
/// The object identifier 2.5.29.37: the purposes of the key.
const EXTENDED_KEY_USAGE: &[u8] = &[0x55, 0x1d, 0x25];
/// The object identifier 1.3.6.1.5.5.7.3.1: TLS servers.
const SERVER_AUTH: &[u8] = &[0x2b, 0x06, 0x01, 0x05, 0x05, 0x07, 0x03, 0x01];
/// The object identifier 1.3.6.1.5.5.7.3.2: TLS clients.
const CLIENT_AUTH: &[u8] = &[0x2b, 0x06, 0x01, 0x05, 0x05, 0x07, 0x03, 0x02];

/// A name for which a certificate is valid.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub enum CertificateName {
    /// A host name, in lower case.
    Host(Box<str>),
    /// The part of a wildcard name after `*.`, which stands for exactly one label (RFC 9525 section 6.3).
    Wildcard(Box<str>),
    /// An IP address.
    Ip(IpAddr),
}

impl CertificateName {
    /// Parses a host name or an address; `None` if no certificate can have it.
    pub fn parse(text: &str) -> Option<Self> {
        text.parse().map(Self::Ip).ok().or_else(|| parse_host(text.as_bytes()))
    }
}

impl std::fmt::Display for CertificateName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Host(name) => f.write_str(name),
            Self::Wildcard(rest) => write!(f, "*.{rest}"),
            Self::Ip(ip) => ip.fmt(f),
        }
    }
}

/// The purpose of a certificate in TLS.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum CertificatePurpose {
    /// The certificate identifies a server.
    ServerAuth,
    /// The certificate identifies a client.
    ClientAuth,
}

/// The fields of a certificate that this peer uses.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct CertificateFields {
    /// The version of X.509, usually 3. Only that version has names and purposes.
    pub version: u8,
    pub names: Vec<CertificateName>,
    /// The serial number, as the content of a DER integer.
    pub serial: Box<[u8]>,
    /// The identifier of the issuer's key.
    pub issuer_key_id: Option<Box<[u8]>>,
    /// The host name or address in the common name. Clients ignore it (RFC 9525 section 2).
    pub common_name: Option<CertificateName>,
    /// The distinguished name of the issuer, in DER.
    pub issuer: Box<[u8]>,
    /// The distinguished name of the subject, in DER.
    pub subject: Box<[u8]>,
    /// True if the certificate is marked as an authority (`CA:TRUE`).
    pub is_authority: bool,
    /// True if the certificate may have signed others: it is marked as an authority, or it is self-issued and has no
    /// such field, as old certificates.
    pub may_issue: bool,
    /// Both purposes, unless the certificate restricts them.
    pub purposes: Vec<CertificatePurpose>,
    pub not_before: SystemTime,
    pub not_after: SystemTime,
}

/// Returns the time at which a certificate expires, in milliseconds since 1970; `None` if it cannot be parsed.
pub fn expires_at_ms(certificate: &[u8]) -> Option<u64> {
    let until = parse_certificate(certificate)?
        .not_after
        .duration_since(SystemTime::UNIX_EPOCH)
        .ok()?;
    u64::try_from(until.as_millis()).ok()
}

/// Parses a certificate; `None` if it is invalid.
pub(crate) fn parse_certificate(certificate: &[u8]) -> Option<CertificateFields> {
    let mut certificate = DerReader(DerReader(certificate).next_of_type(tag::SEQUENCE)?);
    let mut body = DerReader(certificate.next_of_type(tag::SEQUENCE)?);

    let version = body.read_version()?;
    let serial = body.next_of_type(tag::INTEGER)?.into();
    let _signature_algorithm = body.next_of_type(tag::SEQUENCE)?;
    let issuer = body.next_of_type(tag::SEQUENCE)?;
    let mut validity = DerReader(body.next_of_type(tag::SEQUENCE)?);
    let not_before = validity.read_time()?;
    let not_after = validity.read_time()?;
    let subject = body.next_of_type(tag::SEQUENCE)?;
    let common_name = common_name_text(subject).and_then(|name| CertificateName::parse(&name));
    let Extensions {
        names,
        ca_flag,
        issuer_key_id,
        purposes,
    } = read_extensions(&mut body)?;

    Some(CertificateFields {
        version,
        names,
        serial,
        issuer_key_id,
        common_name,
        issuer: issuer.into(),
        subject: subject.into(),
        is_authority: ca_flag == Some(true),
        // Old certificates have no such flag. They may issue others if they are self-issued.
        may_issue: ca_flag.unwrap_or(issuer == subject),
        purposes,
        not_before,
        not_after,
    })
}

/// The values that come from the extensions of a certificate.
struct Extensions {
    names: Vec<CertificateName>,
    /// True if the certificate is marked as an authority; `None` if it has no basic constraints.
    ca_flag: Option<bool>,
    issuer_key_id: Option<Box<[u8]>>,
    purposes: Vec<CertificatePurpose>,
}

/// Reads the rest of a certificate's body and returns its extensions; `None` if the body is invalid.
fn read_extensions(body: &mut DerReader<'_>) -> Option<Extensions> {
    let mut names = Vec::new();
    let mut ca_flag = None;
    let mut issuer_key_id = None;
    let mut purposes = vec![CertificatePurpose::ServerAuth, CertificatePurpose::ClientAuth];
    while let Some((kind, content)) = body.next()? {
        if kind != tag::EXTENSIONS {
            continue;
        }
        let mut extensions = DerReader(DerReader(content).next_of_type(tag::SEQUENCE)?);
        while let Some((_, extension)) = extensions.next()? {
            let (id, value) = parse_extension(extension)?;
            match id {
                SUBJECT_ALT_NAME => names = parse_names(value)?,
                AUTHORITY_KEY_ID => issuer_key_id = parse_key_id(value),
                BASIC_CONSTRAINTS => ca_flag = Some(parse_basic_constraints(value)?),
                EXTENDED_KEY_USAGE => purposes = parse_purposes(value)?,
                _ => {}
            }
        }
    }

    Some(Extensions {
        names,
        ca_flag,
        issuer_key_id,
        purposes,
    })
}

/// Returns the identifier and the value of an extension.
fn parse_extension(extension: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut extension = DerReader(extension);
    let id = extension.next_of_type(tag::OBJECT)?;
    // An optional flag between the two marks the extension as critical.
    let value = match extension.next()?? {
        (tag::OCTETS, value) => value,
        _ => extension.next_of_type(tag::OCTETS)?,
    };
    Some((id, value))
}

fn parse_key_id(value: &[u8]) -> Option<Box<[u8]>> {
    DerReader(DerReader(value).next_of_type(tag::SEQUENCE)?)
        .next_of_type(tag::KEY_ID)
        .map(Box::from)
}

/// Returns the common name in a distinguished name.
pub(super) fn common_name_text(subject: &[u8]) -> Option<String> {
    let mut attributes = DerReader(subject);
    while let Some((_, attribute)) = attributes.next()? {
        let mut attribute = DerReader(DerReader(attribute).next_of_type(tag::SEQUENCE)?);
        if attribute.next_of_type(tag::OBJECT)? == COMMON_NAME {
            let (_, text) = attribute.next()??;
            return Some(std::str::from_utf8(text).ok()?.to_owned());
        }
    }
    None
}

/// Parses the basic constraints (RFC 5280 section 4.2.1.9). The flag for authorities is omitted if it is false.
fn parse_basic_constraints(value: &[u8]) -> Option<bool> {
    let first = DerReader(DerReader(value).next_of_type(tag::SEQUENCE)?).next()?;
    Some(first.is_some_and(|(kind, content)| kind == tag::BOOLEAN && content != [0]))
}

/// Parses the extended key usage (RFC 5280 section 4.2.1.12).
fn parse_purposes(value: &[u8]) -> Option<Vec<CertificatePurpose>> {
    let mut list = DerReader(DerReader(value).next_of_type(tag::SEQUENCE)?);
    let mut purposes = Vec::new();
    while let Some((_, id)) = list.next()? {
        match id {
            SERVER_AUTH => purposes.push(CertificatePurpose::ServerAuth),
            CLIENT_AUTH => purposes.push(CertificatePurpose::ClientAuth),
            _ => {}
        }
    }
    Some(purposes)
}

fn parse_names(value: &[u8]) -> Option<Vec<CertificateName>> {
    let mut list = DerReader(DerReader(value).next_of_type(tag::SEQUENCE)?);
    let mut names = Vec::new();
    while let Some((kind, content)) = list.next()? {
        let name = match kind {
            tag::DNS_NAME => parse_host(content),
            tag::IP_ADDRESS => parse_address(content).map(CertificateName::Ip),
            _ => None,
        };
        names.extend(name);
        if names.len() == NAMES_MAX {
            break;
        }
    }
    Some(names)
}

/// Parses a host name. Names that no client can request are ignored.
fn parse_host(name: &[u8]) -> Option<CertificateName> {
    let name = std::str::from_utf8(name).ok()?.to_ascii_lowercase();
    let (rest, is_wildcard) = name
        .strip_prefix("*.")
        .map_or((name.as_str(), false), |rest| (rest, true));
    let is_label = |label: &str| {
        !label.is_empty() && label.len() <= 63 && label.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b))
    };
    if rest.len() > 253 || !rest.split('.').all(is_label) {
        return None;
    }
    Some(if is_wildcard {
        CertificateName::Wildcard(rest.into())
    } else {
        CertificateName::Host(rest.into())
    })
}

fn parse_address(bytes: &[u8]) -> Option<IpAddr> {
    <[u8; 4]>::try_from(bytes)
        .map(IpAddr::from)
        .or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from))
        .ok()
}

/// A sequence of DER values.
struct DerReader<'a>(&'a [u8]);

impl<'a> DerReader<'a> {
    /// Returns the next value with its tag; `Some(None)` at the end, `None` if the data is not valid DER.
    #[expect(clippy::option_option, reason = "the end is no fault")]
    fn next(&mut self) -> Option<Option<(u8, &'a [u8])>> {
        let Some((&tag, rest)) = self.0.split_first() else {
            return Some(None);
        };
        let (&length_byte, mut rest) = rest.split_first()?;

        let length = match length_byte {
            // Short form: the byte is the length.
            0..=0x7f => usize::from(length_byte),
            // Long form: the low bits say how many bytes the length has. Three are enough for any certificate.
            0x81..=0x83 => {
                let (big_endian, after_length) = rest.split_at_checked(usize::from(length_byte & 0x7f))?;
                rest = after_length;
                big_endian
                    .iter()
                    .fold(0, |length, &byte| (length << 8) | usize::from(byte))
            }
            _ => return None,
        };

        let (content, rest) = rest.split_at_checked(length)?;
        self.0 = rest;
        Some(Some((tag, content)))
    }

    fn next_of_type(&mut self, expected: u8) -> Option<&'a [u8]> {
        self.next()?
            .filter(|(kind, _)| *kind == expected)
            .map(|(_, content)| content)
    }

    /// Parses the version, which is omitted if it is 1, and is otherwise stored as the number before it.
    fn read_version(&mut self) -> Option<u8> {
        if self.0.first() != Some(&tag::VERSION) {
            return Some(1);
        }
        let stored = DerReader(self.next_of_type(tag::VERSION)?).next_of_type(tag::INTEGER)?;
        stored.last()?.checked_add(1)
    }

    /// Parses a time (RFC 5280 section 4.1.2.5). Both formats are in UTC and have seconds.
    fn read_time(&mut self) -> Option<SystemTime> {
        let (kind, text) = self.next()??;
        let text = std::str::from_utf8(text).ok()?.strip_suffix('Z')?;
        let century = match kind {
            tag::UTC_TIME if text < "50" => "20",
            tag::UTC_TIME => "19",
            tag::GENERALIZED_TIME => "",
            _ => return None,
        };
        let text = format!("{century}{text}");
        if text.len() != 14 || !text.bytes().all(|digit| digit.is_ascii_digit()) {
            return None;
        }

        let since_1970 = DateTime::strptime("%Y%m%d%H%M%S", text)
            .ok()?
            .duration_since(civil::date(1970, 1, 1).into());
        // No valid certificate is from before 1970, so such a time becomes 1970.
        SystemTime::UNIX_EPOCH.checked_add(Duration::try_from(since_1970).unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject;

    use super::*;

    fn seconds(time: SystemTime) -> u64 {
        time.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs()
    }

    #[test]
    fn names_and_validity_are_read_from_a_certificate() {
        let names = ["shop.example", "*.Example.org", "192.0.2.7", "2001:db8::1"].map(str::to_owned);
        let mut made = rcgen::CertificateParams::new(names).unwrap();
        made.not_before = rcgen::date_time_ymd(1999, 12, 31);
        made.not_after = rcgen::date_time_ymd(2052, 2, 29);
        let made = made.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
        let fields = parse_certificate(made.der()).unwrap();
        let shown: Vec<String> = fields.names.iter().map(ToString::to_string).collect();
        assert_eq!(shown, ["shop.example", "*.example.org", "192.0.2.7", "2001:db8::1"]);
        assert_eq!(
            (seconds(fields.not_before), seconds(fields.not_after)),
            (946_598_400, 2_592_777_600)
        );
    }

    #[test]
    fn authorities_and_key_purposes_are_recognized() {
        let read_with = |change: fn(&mut rcgen::CertificateParams)| {
            let mut made = rcgen::CertificateParams::new(vec!["db.example".to_owned()]).unwrap();
            change(&mut made);
            let fields =
                parse_certificate(made.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().der()).unwrap();
            assert_eq!(fields.may_issue, made.is_ca != rcgen::IsCa::ExplicitNoCa);
            (fields.is_authority, fields.purposes)
        };
        let both = vec![CertificatePurpose::ServerAuth, CertificatePurpose::ClientAuth];
        assert_eq!(read_with(|_| {}), (false, both.clone()));
        assert_eq!(
            read_with(|made| made.is_ca = rcgen::IsCa::ExplicitNoCa),
            (false, both.clone())
        );
        let authority = |made: &mut rcgen::CertificateParams| {
            made.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Constrained(1));
        };
        assert_eq!(read_with(authority), (true, both));
        let for_clients = |made: &mut rcgen::CertificateParams| {
            let code_signing = rcgen::ExtendedKeyUsagePurpose::CodeSigning;
            made.extended_key_usages = vec![code_signing, rcgen::ExtendedKeyUsagePurpose::ClientAuth];
        };
        assert_eq!(read_with(for_clients), (false, vec![CertificatePurpose::ClientAuth]));
    }

    #[test]
    fn names_are_parsed_and_normalized() {
        let shown = |text: &str| CertificateName::parse(text).map(|name| name.to_string());
        for (text, name) in [
            ("Shop.example", "shop.example"),
            ("*.a.example", "*.a.example"),
            ("2001:DB8::2", "2001:db8::2"),
        ] {
            assert_eq!(shown(text).as_deref(), Some(name));
        }
        for invalid in ["", "a b", "a.*.example", "$(id)", "a'b"] {
            assert_eq!(shown(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn the_version_is_read() {
        let made = rcgen::generate_simple_self_signed(["shop.example".to_owned()]).unwrap();
        let old = CertificateDer::from_pem_slice(evenkeel_testing::CERTIFICATE_OF_VERSION_1.as_bytes()).unwrap();
        let versions = [made.cert.der(), &old].map(|certificate| parse_certificate(certificate).unwrap().version);
        assert_eq!(versions, [3, 1]);
    }

    #[test]
    fn a_certificate_without_names_has_none() {
        let made = rcgen::CertificateParams::new(Vec::<String>::new()).unwrap();
        let made = made.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
        assert_eq!(parse_certificate(made.der()).unwrap().names, []);
    }

    #[test]
    fn parsing_a_damaged_certificate_does_not_panic() {
        let issued = rcgen::generate_simple_self_signed(["shop.example".to_owned()]).unwrap();
        let whole = issued.cert.der().to_vec();
        for length in 0..whole.len() {
            assert_eq!(parse_certificate(&whole[..length]), None, "{length} bytes");
        }
        for at in 0..whole.len() {
            for bits in [0x01, 0x80, 0xff] {
                let mut damaged = whole.clone();
                damaged[at] ^= bits;
                let _ = parse_certificate(&damaged);
            }
        }
    }

    #[test]
    fn days_are_counted_with_leap_years() {
        let read = |tag: u8, text: &str| {
            let der = [&[tag, u8::try_from(text.len()).unwrap()], text.as_bytes()].concat();
            DerReader(&der).read_time().map(seconds)
        };
        for (date, days) in [
            ("19700101", 0),
            ("20000229", 11_016),
            ("20000301", 11_017),
            ("21000301", 47_541),
            // It means that the certificate does not expire.
            ("99991231", 2_932_896),
            // It counts as 1970.
            ("19691231", 0),
        ] {
            assert_eq!(
                read(tag::GENERALIZED_TIME, &format!("{date}000000Z")),
                Some(days * 86_400),
                "{date}"
            );
        }
        assert_eq!(read(tag::UTC_TIME, "491231235959Z"), Some(2_524_607_999));
        assert_eq!(read(tag::UTC_TIME, "500101000000Z"), Some(0));
        assert_eq!(read(tag::UTC_TIME, "5001010000Z"), None);
    }
}
