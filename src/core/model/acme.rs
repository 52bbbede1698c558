//! The sections of the catalog for certificates that the cluster orders by itself (ACME, RFC 8555).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;
use std::sync::Arc;

use super::bounds::NAMES_PER_CERTIFICATE_MAX;
use super::route::{HostPattern, site_key};
use crate::model::{CommandName, TlsName};
use crate::settings::{Choice, ListOf, SectionReader, SettingType, Text, ValueError, check_printable, quote, section};

const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";
/// Number of new certificates that Let's Encrypt issues for one registered domain in a week.
const WEEKLY_PER_DOMAIN: usize = 50;

const DIRECTORY: Text<Arc<str>> = Text::new(
    "a URL that begins with https://",
    |text| match check_printable(text, 1, 1_024)?.strip_prefix("https://") {
        Some(rest) if !rest.is_empty() && !rest.contains([' ', '@']) => Ok(text.into()),
        _ => Err(ValueError::new("it is not a URL with https://, a host and a path")),
    },
    quote,
);
const EMAIL: Text<Arc<str>> = Text::new(
    "an email address, \"ops@example.com\"",
    |text| match check_printable(text, 3, 254)?.split_once('@') {
        Some((user, host))
            if !user.is_empty() && !user.contains([' ', ',', '?']) && host.parse::<SiteName>().is_ok() =>
        {
            Ok(text.into())
        }
        _ => Err(ValueError::new("it is not an email address")),
    },
    quote,
);
const NAME: Text<SiteName> = Text::parsed("a host name, \"shop.example.com\", or a wildcard, \"*.example.com\"");
const CHALLENGE: Choice<ChallengeKind> = Choice::new(&[
    ("http", ChallengeKind::Http),
    ("tls-alpn", ChallengeKind::TlsAlpn),
    ("dns", ChallengeKind::Dns),
]);

section! {
    /// The certificate authority of the cluster.
    #[derive(Clone, Debug, Eq, PartialEq)]
    pub struct AcmeAuthority {
        /// Address at which the authority may contact you. It is sent once, when the account is created.
        email: Option<Arc<str>> = EMAIL.optional("none"),
        /// Directory URL of the authority. After a change, all certificates are ordered again.
        directory: Arc<str> = DIRECTORY.default(LETS_ENCRYPT),
        /// TLS profile for connections to the authority: a `[[tls]]` in the file of each peer, with the root
        /// certificate of a private authority in `ca_file`.
        tls: Option<TlsName> = TlsName::SETTING.optional("the system's trusted certificates").refers_to(&["tls"]),
        /// A `[[command]]` that adds and removes the TXT records of DNS challenges at another DNS server, see
        /// docs/reference/drivers.md.
        dns_command: Option<CommandName> =
            CommandName::SETTING.optional("the peers answer these DNS queries").refers_to(&["command"]),
    }
}

impl AcmeAuthority {
    /// Returns a warning for each domain that needs more certificates than the authority issues at once.
    pub(super) fn rate_limit_warnings(&self, certificates: &[WantedCertificate]) -> Vec<String> {
        // The limits of other authorities are not known.
        if &*self.directory != LETS_ENCRYPT {
            return Vec::new();
        }

        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        for domain in certificates.iter().flat_map(WantedCertificate::domains) {
            *counts.entry(domain).or_default() += 1;
        }
        counts.retain(|_, count| *count > WEEKLY_PER_DOMAIN);

        let describe = |(domain, count)| {
            format!(
                "{count} certificates are for {domain}, but Let's Encrypt issues only {WEEKLY_PER_DOMAIN} new ones a \
                 week for a domain; add a [[certificate]] with a wildcard, such as names = [\"*.{domain}\"]"
            )
        };
        counts.into_iter().map(describe).collect()
    }
}

section! {
    /// A certificate that the cluster orders and renews.
    #[derive(Clone, Debug, Eq, PartialEq)]
    pub struct WantedCertificate {
        /// Names of the certificate. Each name may be in one certificate only.
        names: Vec<SiteName> = ListOf(NAME, NAMES_PER_CERTIFICATE_MAX).default_empty(),
        /// The way to prove to the authority that the names are yours: `http` needs port 80, `tls-alpn` port 443, and
        /// `dns` port 53 or `acme.dns_command`. Wildcards always use `dns`.
        challenge: Option<ChallengeKind> = CHALLENGE.optional("`http` and `tls-alpn` in turn"),
        /// First host of the `[[site]]` that this certificate was made for. It is only a label.
        site: Option<HostPattern> = site_key(),
    }
    check: Self::check
}

impl WantedCertificate {
    fn check(&self, s: &mut SectionReader<'_>) {
        if self.names.is_empty() {
            s.error(
                "names",
                "the certificate has no name",
                "write names = [\"shop.example.com\"]",
            );
        }
    }

    /// Returns the name by which people know the certificate: its first one.
    pub fn name(&self) -> &str {
        self.names.first().map_or("", SiteName::as_str)
    }

    /// Returns the certificate without some of its names; `None` if no name is left.
    pub fn without(&self, is_left_out: impl Fn(&SiteName) -> bool) -> Option<Self> {
        let mut reduced = self.clone();
        reduced.names.retain(|name| !is_left_out(name));
        (!reduced.names.is_empty()).then_some(reduced)
    }

    /// Returns the registered domains of its names, by which authorities limit orders.
    pub fn domains(&self) -> BTreeSet<&str> {
        self.names.iter().map(SiteName::registered_domain).collect()
    }

    /// Returns the names of an order. Authorities refuse a name that a wildcard of the same order covers.
    pub fn ordered_names(&self) -> impl Iterator<Item = &SiteName> {
        self.names.iter().filter(|name| {
            name.covering_wildcard()
                .is_none_or(|wildcard| !self.names.contains(&wildcard))
        })
    }

    /// Returns the DNS records with which the peers get the queries of its DNS challenges.
    pub fn dns_records(&self, acme: &AcmeAuthority) -> Vec<String> {
        let mut names: Vec<&SiteName> = self
            .ordered_names()
            .filter(|name| self.uses_dns(name) && acme.dns_command.is_none())
            .collect();
        // A wildcard and its base share one record.
        names.sort_by_key(|name| (name.host(), !name.is_wildcard()));
        names.dedup_by_key(|name| name.host());
        names.into_iter().map(SiteName::delegation).collect()
    }

    /// Returns true if a name of the certificate is proved through DNS.
    pub fn uses_dns(&self, name: &SiteName) -> bool {
        name.is_wildcard() || self.challenge == Some(ChallengeKind::Dns)
    }
}

/// A way to prove to an authority that the cluster controls a name.
#[derive(Clone, Copy, Debug, Eq, PartialEq, serde::Deserialize, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum ChallengeKind {
    /// HTTP-01: a response at a path below `/.well-known/acme-challenge/`.
    Http,
    /// TLS-ALPN-01: a special certificate in a TLS handshake (RFC 8737).
    TlsAlpn,
    /// DNS-01: a TXT record.
    Dns,
}

/// A host name or a wildcard for which a certificate can be ordered, in lower case.
#[derive(Clone, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct SiteName(Arc<str>);

/// The reason why no certificate can be ordered for a name.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum SiteNameError {
    /// The text has characters beyond ASCII.
    #[error("a name with other letters than a-z is written in Punycode, with xn--")]
    NotAscii,
    /// The text is an IP address.
    #[error("it is an IP address; write a host name")]
    Address,
    /// The text is no host name.
    #[error("it is not a host name such as shop.example.com or *.example.com, without a scheme, port or path")]
    Invalid,
}

impl SiteName {
    /// Maximum length of a name, so that the name of its DNS challenge is valid too (RFC 1035 section 3.1).
    const BYTES_MAX: usize = 253 - "_acme-challenge.".len();

    /// Returns the name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns true if the name begins with `*.`.
    pub fn is_wildcard(&self) -> bool {
        self.0.starts_with('*')
    }

    /// Returns the name without the `*.` of a wildcard.
    pub fn host(&self) -> &str {
        self.0.strip_prefix("*.").unwrap_or(&self.0)
    }

    /// Estimates the domain that the owner has registered: `example.com`, or `example.co.uk`. Only a warning and a
    /// short pause depend on it, which does not justify a copy of the Public Suffix List.
    fn registered_domain(&self) -> &str {
        const CATEGORIES: [&str; 9] = ["ac", "co", "com", "edu", "gov", "ne", "net", "or", "org"];

        let host = self.host();
        let mut labels = host.rsplit('.');
        let is_country = labels.next().is_some_and(|label| label.len() == 2);
        let is_category = labels.next().is_some_and(|label| CATEGORIES.contains(&label));
        let suffix_labels = if is_country && is_category { 2 } else { 1 };

        match host.rmatch_indices('.').nth(suffix_labels) {
            Some((dot, _)) => &host[dot + 1..],
            None => host,
        }
    }

    /// Returns the wildcard that is valid for this host name: `*.example.com` for `www.example.com`.
    pub fn covering_wildcard(&self) -> Option<Self> {
        if self.is_wildcard() {
            return None;
        }
        let (_, parent) = self.0.split_once('.')?;
        Some(Self(format!("*.{parent}").into()))
    }

    /// Returns the name of the TXT record of a DNS challenge.
    pub fn challenge_name(&self) -> String {
        format!("_acme-challenge.{}", self.host())
    }

    /// Returns the DNS record with which the peers get the queries of a DNS challenge, as a line of a zone file.
    /// The base of a wildcard is often another machine, but the names below it lead to the peers.
    pub fn delegation(&self) -> String {
        format!("{}. NS {}.", self.challenge_name(), self.0.replace('*', "peers"))
    }
}

impl FromStr for SiteName {
    type Err = SiteNameError;

    fn from_str(text: &str) -> Result<Self, SiteNameError> {
        let text = text.strip_suffix('.').unwrap_or(text);
        let host = text.strip_prefix("*.").unwrap_or(text);
        let is_label = |label: &str| {
            (1..=63).contains(&label.len())
                && label.trim_matches('-') == label
                && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
        };
        match host {
            _ if !host.is_ascii() => Err(SiteNameError::NotAscii),
            _ if host.parse::<IpAddr>().is_ok() => Err(SiteNameError::Address),
            _ if host.len() > Self::BYTES_MAX || !host.split('.').all(is_label) => Err(SiteNameError::Invalid),
            _ => Ok(Self(text.to_ascii_lowercase().into())),
        }
    }
}

impl fmt::Display for SiteName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_covers_one_label_and_needs_one_record() {
        let names = [
            "a.b.example",
            "b.example",
            "*.b.example",
            "c.a.b.example",
            "*.a.b.example",
            "d.e.b.example",
        ];
        let names = names.map(|name| name.parse().unwrap()).to_vec();
        let wanted = WantedCertificate {
            names,
            challenge: Some(ChallengeKind::Dns),
            site: None,
        };
        let ordered: Vec<&str> = wanted.ordered_names().map(SiteName::as_str).collect();
        assert_eq!(ordered, ["b.example", "*.b.example", "*.a.b.example", "d.e.b.example"]);
        let acme = AcmeAuthority {
            email: None,
            directory: "https://a.example".into(),
            tls: None,
            dns_command: None,
        };
        let expected = [
            "_acme-challenge.a.b.example. NS peers.a.b.example.",
            "_acme-challenge.b.example. NS peers.b.example.",
            "_acme-challenge.d.e.b.example. NS d.e.b.example.",
        ];
        assert_eq!(wanted.dns_records(&acme), expected);
    }

    #[test]
    fn a_site_has_a_host_name_or_a_wildcard() {
        for (text, expected) in [
            ("Shop.Example.com.", Ok("shop.example.com")),
            ("*.example.com", Ok("*.example.com")),
            ("*.*.example.com", Err(SiteNameError::Invalid)),
            ("a*.example.com", Err(SiteNameError::Invalid)),
            ("https://shop.example.com", Err(SiteNameError::Invalid)),
            ("-a.example.com", Err(SiteNameError::Invalid)),
            ("*", Err(SiteNameError::Invalid)),
            ("", Err(SiteNameError::Invalid)),
            ("192.0.2.1", Err(SiteNameError::Address)),
            ("m\u{fc}nchen.example", Err(SiteNameError::NotAscii)),
        ] {
            assert_eq!(
                text.parse::<SiteName>().map(|name| name.to_string()),
                expected.map(str::to_owned),
                "{text}"
            );
        }
    }
}
