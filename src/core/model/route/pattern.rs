//! Patterns for parts of requests. In all of them, `*` matches any number of characters, also none.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use crate::model::bounds::{HOST_BYTES_MAX, PATTERN_STARS_MAX, TARGET_BYTES_MAX, TEXT_PATTERN_BYTES_MAX};
use crate::model::{Host, NodeAddress};
use crate::settings::{Field, SettingType, Text, ValueError, parse_text as parse_setting, quote};

/// The reason why a text is not a valid pattern, method or header name.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum PatternError {
    /// The text is not a host name, an address, or a host name with `*`.
    #[error("it is not a host name or an IP address without a port; *.example.com matches all names below example.com")]
    Host,
    /// The pattern matches everything.
    #[error("it matches everything; remove the key")]
    Everything,
    /// The path does not begin with `/`.
    #[error("it does not begin with /")]
    Slash,
    /// The text has a character that is not allowed in a path.
    #[error("{0:?} is not allowed in a path")]
    Character(char),
    /// The pattern can never match, because paths are normalized before they are compared.
    #[error("no request can match: paths are compared decoded, without empty and dot segments; write {0}")]
    NotPlain(String),
    /// The pattern has more than [`PATTERN_STARS_MAX`] wildcards.
    #[error("it has more than {PATTERN_STARS_MAX} wildcards (*)")]
    Stars,
    /// The pattern is longer than the texts that it is compared with can be.
    #[error("it is longer than {0} bytes")]
    TooLong(usize),
    /// The text is not an HTTP method.
    #[error("it is not a valid method in upper case, such as GET")]
    Method,
    /// The text is not a valid header name.
    #[error("it is not a valid name; use only letters, digits and - _ .")]
    FieldName,
    /// The text has a control character, which no header can contain.
    #[error("it contains a control character")]
    Invisible,
}

macro_rules! pattern {
    ($(#[$doc:meta])* $name:ident, $parse:ident) => {
        $(#[$doc])*
        #[derive(Clone, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
        pub struct $name(Arc<str>);

        impl $name {
            /// Returns the normalized text.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl FromStr for $name {
            type Err = PatternError;

            fn from_str(text: &str) -> Result<Self, PatternError> {
                $parse(text).map(Self)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }
    };
}

pattern! {
    /// A pattern for the host of a request, in lower case and without a port: `shop.example`, `*.example.com`,
    /// `api-*.example.com`, `10.0.0.1`.
    HostPattern, parse_host
}
pattern! {
    /// A pattern for a normalized path: `/health`, `/api/*` for all paths with this beginning, or with wildcards
    /// elsewhere, `/*/status`.
    PathPattern, parse_path
}
pattern! {
    /// An HTTP method, in upper case.
    Method, parse_method
}
pattern! {
    /// The name of a header, in lower case.
    FieldName, parse_field_name
}
pattern! {
    /// A pattern for the value of a header, cookie or query parameter.
    TextPattern, parse_text
}

/// Declares the key with which a pool, a route or a certificate names the site that it was made for.
pub(in crate::model) fn site_key() -> Field<'static, Option<HostPattern>> {
    Text::new("a host name", HostPattern::parse_or_any, quote).optional("none")
}

impl HostPattern {
    /// Parses a pattern that may also be `*`. That is no condition for hosts, but one for server names, which only TLS
    /// clients have. It is also the name of the default site.
    pub(in crate::model) fn parse_or_any(text: &str) -> Result<Self, ValueError> {
        if text == "*" {
            Ok(Self("*".into()))
        } else {
            parse_setting(text)
        }
    }

    /// Returns true for the pattern `*`.
    pub fn is_any(&self) -> bool {
        self.as_str() == "*"
    }
}

fn check_length_and_wildcards(text: &str, bytes_max: usize) -> Result<(), PatternError> {
    if text.len() > bytes_max {
        Err(PatternError::TooLong(bytes_max))
    } else if text.bytes().filter(|&byte| byte == b'*').count() > PATTERN_STARS_MAX {
        Err(PatternError::Stars)
    } else {
        Ok(())
    }
}

/// Validates a host pattern, and returns it in the form in which it is compared with requests.
fn parse_host(text: &str) -> Result<Arc<str>, PatternError> {
    check_length_and_wildcards(text, HOST_BYTES_MAX)?;
    if !text.is_empty() && text.bytes().all(|byte| byte == b'*') {
        return Err(PatternError::Everything);
    }
    if text.contains(['/', ' ']) || text.ends_with("*.") {
        return Err(PatternError::Host);
    }

    // A trailing dot marks an absolute name. It is the same host, and requests are compared without it.
    let text = text.strip_suffix('.').unwrap_or(text);
    // The syntax is that of a node's host. The port is only added for the parser, and each wildcard is replaced by a
    // letter.
    let address = format!("{}:1", text.replace('*', "x"));
    let address: NodeAddress = address.parse().map_err(|_| PatternError::Host)?;
    if !text.contains('*') {
        return Ok(Arc::from(address.host.to_string()));
    }

    // A pattern with wildcards must have the syntax of a name. `10.0.0.*` has that syntax, since it was parsed as
    // `10.0.0.x`, and matches 10.0.0.1 as text.
    if matches!(address.host, Host::Ip(_)) {
        Err(PatternError::Host)
    } else {
        Ok(Arc::from(text.to_ascii_lowercase()))
    }
}

fn parse_path(text: &str) -> Result<Arc<str>, PatternError> {
    check_length_and_wildcards(text, TARGET_BYTES_MAX)?;
    if !text.starts_with('/') {
        return Err(PatternError::Slash);
    }
    if let Some(character) = text.chars().find(|c| c.is_control() || matches!(c, '#' | '?')) {
        return Err(PatternError::Character(character));
    }
    // A pattern cannot contain all characters that a request can encode.
    let is_excluded = |c: char| c.is_control() || matches!(c, '#' | '?' | char::REPLACEMENT_CHARACTER);
    let decoded = decode_if_encoded(text).map(|decoded| decoded.replace(is_excluded, "*"));
    let normalized = remove_dot_segments(decoded.as_deref().unwrap_or(text));
    if normalized == text {
        Ok(Arc::from(text))
    } else {
        Err(PatternError::NotPlain(normalized))
    }
}

/// Removes empty and dot segments from a path, as it is done with the paths of requests.
fn remove_dot_segments(path: &str) -> String {
    let mut segments = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => _ = segments.pop(),
            segment => segments.push(segment),
        }
    }
    // A path whose last segment was removed is a folder: `/a/.` and `/a/b/..` become `/a/`.
    let is_folder = !segments.is_empty() && ["/", "/.", "/.."].iter().any(|end| path.ends_with(end));
    format!("/{}{}", segments.join("/"), if is_folder { "/" } else { "" })
}

/// Returns the text with its percent-encoded characters decoded; `None` if it has none.
fn decode_if_encoded(text: &str) -> Option<String> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some(at) = rest.find('%') {
        let code = rest
            .get(at + 1..at + 3)
            .filter(|code| code.bytes().all(|byte| byte.is_ascii_hexdigit()));
        let byte = code.and_then(|code| u8::from_str_radix(code, 16).ok());
        bytes.extend_from_slice(&rest.as_bytes()[..at]);
        bytes.push(byte.unwrap_or(b'%'));
        rest = &rest[at + if byte.is_some() { 3 } else { 1 }..];
    }
    bytes.extend_from_slice(rest.as_bytes());
    (bytes != text.as_bytes()).then(|| String::from_utf8_lossy(&bytes).into_owned())
}

fn parse_method(text: &str) -> Result<Arc<str>, PatternError> {
    /// Maximum length of an HTTP method, in bytes. No method in use is longer.
    const METHOD_BYTES_MAX: usize = 32;
    let is_one = (1..=METHOD_BYTES_MAX).contains(&text.len())
        && text.bytes().all(|b| b.is_ascii_uppercase() || matches!(b, b'-' | b'_'));
    if is_one {
        Ok(Arc::from(text))
    } else {
        Err(PatternError::Method)
    }
}

fn parse_field_name(text: &str) -> Result<Arc<str>, PatternError> {
    const FIELD_NAME_BYTES_MAX: usize = 128;
    let is_one = (1..=FIELD_NAME_BYTES_MAX).contains(&text.len())
        && text
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.'));
    if is_one {
        Ok(Arc::from(text.to_ascii_lowercase()))
    } else {
        Err(PatternError::FieldName)
    }
}

fn parse_text(text: &str) -> Result<Arc<str>, PatternError> {
    check_length_and_wildcards(text, TEXT_PATTERN_BYTES_MAX)?;
    if text.chars().any(char::is_control) {
        Err(PatternError::Invisible)
    } else {
        Ok(Arc::from(text))
    }
}

impl FieldName {
    /// Setting type for the name of a header.
    pub const SETTING: Text<Self> = Text::parsed("a header name, \"x-tier\"");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_pattern_is_a_name_with_optional_wildcards() {
        for (text, read) in [
            ("Shop.example", "shop.example"),
            ("*.example.com", "*.example.com"),
            ("API-*.example.com", "api-*.example.com"),
            ("*.*.com", "*.*.com"),
            ("a.*", "a.*"),
            ("10.0.0.1", "10.0.0.1"),
            ("[::1]", "[::1]"),
        ] {
            assert_eq!(
                text.parse::<HostPattern>().map(|host| host.to_string()),
                Ok(read.to_owned())
            );
        }
        for text in ["", "*", "**", "*.", "a:80", "a/b", "http://a", "a b", "[::*]"] {
            assert!(text.parse::<HostPattern>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_path_pattern_starts_with_a_slash_and_is_normalized() {
        for text in [
            "/", "/*", "/a/", "/api/*", "/a b", "/v1*", "/*/a", "/für", "/100%", "/%zz",
        ] {
            assert_eq!(text.parse::<PathPattern>().unwrap().as_str(), text);
        }
        for (text, error) in [
            ("api", PatternError::Slash),
            ("", PatternError::Slash),
            ("/a?b", PatternError::Character('?')),
            ("/a//b", PatternError::NotPlain("/a/b".into())),
            ("/a//", PatternError::NotPlain("/a/".into())),
            ("/a/../b", PatternError::NotPlain("/b".into())),
            ("/a/b/..", PatternError::NotPlain("/a/".into())),
            ("/..", PatternError::NotPlain("/".into())),
            ("/caf%C3%A9/*", PatternError::NotPlain("/café/*".into())),
            ("/%70rivate", PatternError::NotPlain("/private".into())),
            ("/a%3Fb/caf%E9", PatternError::NotPlain("/a*b/caf*".into())),
            ("/*********", PatternError::Stars),
        ] {
            assert_eq!(text.parse::<PathPattern>(), Err(error), "{text}");
        }
    }

    #[test]
    fn methods_are_upper_case() {
        assert_eq!("M-SEARCH".parse::<Method>().unwrap().as_str(), "M-SEARCH");
        for text in ["", "get", "GET ", "G ET"] {
            assert!(text.parse::<Method>().is_err(), "{text}");
        }
    }

    #[test]
    fn header_names_are_converted_to_lower_case() {
        assert_eq!("X-Tier".parse::<FieldName>().unwrap().as_str(), "x-tier");
        for text in ["", "a b", "a:", "ä"] {
            assert!(text.parse::<FieldName>().is_err(), "{text}");
        }
    }
}
