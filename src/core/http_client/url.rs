//! URLs for the requests of this program itself.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use crate::model::{AddressError, NodeAddress};

/// A URL. It is never shown, because it may be a secret, as the webhook URLs of chat services are.
#[derive(Clone, Eq, PartialEq)]
pub struct SecretUrl {
    /// The scheme, the host and the port.
    pub address: NodeAddress,
    /// The path and the query.
    pub path: Arc<str>,
}

/// The reason why a text is not a valid URL.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum SecretUrlError {
    /// The scheme is neither `http` nor `https`.
    #[error("the URL does not begin with http:// or https://")]
    Scheme,
    /// The part before the path is not a valid host. The error does not contain it, because it may have a password.
    #[error("the {} in the URL is invalid; write https://host or https://host:port, and put passwords into \
        headers", invalid_part(.0))]
    Address(#[from] AddressError),
    /// The URL contains a character that is not allowed in a request.
    #[error("a URL cannot contain {0:?}; percent-encode it")]
    Character(char),
}

fn invalid_part(error: &AddressError) -> &'static str {
    match error {
        AddressError::Port(_) => "port",
        _ => "host",
    }
}

impl FromStr for SecretUrl {
    type Err = SecretUrlError;

    fn from_str(text: &str) -> Result<Self, SecretUrlError> {
        if let Some(character) = text.chars().find(|c| !c.is_ascii_graphic() || *c == '#') {
            return Err(SecretUrlError::Character(character));
        }
        let (scheme, rest) = text.split_once("://").ok_or(SecretUrlError::Scheme)?;
        if !matches!(scheme, "http" | "https") {
            return Err(SecretUrlError::Scheme);
        }

        let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let hide_text = |error: AddressError| match error {
            AddressError::Port(_) => AddressError::Port("***".to_owned()),
            _ => AddressError::Host("***".to_owned()),
        };
        let address = format!("{scheme}://{authority}")
            .parse::<NodeAddress>()
            .map_err(hide_text)?;

        let path = if path.starts_with('/') {
            path.to_owned()
        } else {
            format!("/{path}")
        };
        Ok(Self {
            address,
            path: path.into(),
        })
    }
}

impl SecretUrl {
    /// Appends the path of an API to this URL, unless it ends with that path already.
    pub fn with_api(self, path: &str) -> Self {
        let (before, query) = self.path.split_at(self.path.find('?').unwrap_or(self.path.len()));
        if before.ends_with(path) {
            return self;
        }
        let path = format!("{}{path}{query}", before.trim_end_matches('/')).into();
        Self { path, ..self }
    }
}

/// Prints the URL without its path.
impl fmt::Display for SecretUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.address.tls { "https" } else { "http" };
        write!(f, "{scheme}://{}/...", self.address.authority())
    }
}

impl fmt::Debug for SecretUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretUrl(***)")
    }
}

/// Completes the location of a redirect to a whole URL or an absolute path (RFC 3986 section 5.2). `path` and `tls`
/// describe the request that was redirected.
pub fn complete_url(path: &str, tls: bool, location: &str) -> String {
    if location.starts_with("//") {
        return format!("{}:{location}", if tls { "https" } else { "http" });
    }

    // There may be another URL in the query.
    let has_scheme = location
        .split_once("://")
        .is_some_and(|(scheme, _)| !scheme.contains(['/', '?']));
    if location.starts_with('/') || has_scheme {
        return location.to_owned();
    }

    let path = path.split('?').next().unwrap_or_default();
    if location.starts_with('?') {
        return format!("{path}{location}");
    }
    format!("{}/{location}", path.rsplit_once('/').map_or("", |(folder, _)| folder))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relative_redirects_are_resolved_against_the_target() {
        for (location, whole) in [
            ("big", "/speed/{bytes}/big"),
            ("?key=7", "/speed/{bytes}/down?key=7"),
            ("?from=http://a.example", "/speed/{bytes}/down?from=http://a.example"),
            ("/big", "/big"),
            ("//cdn.example/big", "https://cdn.example/big"),
            ("http://cdn.example/big", "http://cdn.example/big"),
        ] {
            assert_eq!(complete_url("/speed/{bytes}/down?x=/1", true, location), whole);
        }
    }
}
