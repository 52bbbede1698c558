//! Names for which the cluster answers DNS queries.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

/// Maximum length of a domain name as text (RFC 1035 section 3.1: 255 bytes with the lengths of its labels).
const NAME_BYTES_MAX: usize = 253;
/// Maximum length of a name in a message (RFC 1035 section 2.3.4).
pub(super) const WIRE_NAME_BYTES_MAX: usize = 255;
/// Maximum length of a label (RFC 1035 section 2.3.4).
pub(super) const LABEL_BYTES_MAX: usize = 63;

/// A domain name, in lower case and without a dot at its end.
#[derive(Clone, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct DnsName(Arc<str>);

/// The reason why a text is not a domain name for which the cluster can answer.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum DnsNameError {
    /// The text has characters beyond ASCII.
    #[error("a name with other letters than a-z is written in Punycode, with xn--")]
    NotAscii,
    /// The text has a `*`.
    #[error("a name with * is not supported; list every name")]
    Wildcard,
    /// The text is no domain name.
    #[error("it is not a domain name")]
    Invalid,
}

impl DnsName {
    /// Returns the name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the length of the name in messages.
    pub(super) fn wire_length(&self) -> usize {
        // The length of the first label comes before the text, and a zero after it. Other lengths replace the dots.
        self.0.len() + 2
    }

    /// Returns the name in the form that messages have: each label after its length, and a zero at the end.
    pub(super) fn to_wire(&self) -> Vec<u8> {
        let labels = self.0.split('.').flat_map(|label| {
            let length = u8::try_from(label.len()).unwrap_or_default();
            std::iter::once(length).chain(label.bytes())
        });
        labels.chain([0]).collect()
    }
}

/// A name in the form that messages have, with the positions of its labels.
///
/// A name of 255 bytes can have 127 labels, and each one is found only through the one before it. That is slow, so it
/// is done only once.
#[derive(Clone, Copy, Debug)]
pub(super) struct WireName<'m> {
    bytes: &'m [u8],
    starts_label: [bool; WIRE_NAME_BYTES_MAX],
}

impl<'m> WireName<'m> {
    /// Reads the name with which `bytes` begin; `None` if it is malformed, or refers to an earlier name.
    pub(super) fn read(bytes: &'m [u8]) -> Option<Self> {
        let mut starts_label = [false; WIRE_NAME_BYTES_MAX];
        let mut position = 0;
        loop {
            *starts_label.get_mut(position)? = true;
            match usize::from(*bytes.get(position)?) {
                0 => break,
                length @ 1..=LABEL_BYTES_MAX => position += 1 + length,
                _ => return None,
            }
        }

        Some(Self {
            bytes: &bytes[..=position],
            starts_label,
        })
    }

    pub(super) fn as_bytes(&self) -> &'m [u8] {
        self.bytes
    }

    /// Returns the last labels that fit into `length_max` bytes. They cost no more to look up than a short name.
    pub(super) fn last_labels(&self, length_max: usize) -> &'m [u8] {
        let earliest = self.bytes.len().saturating_sub(length_max);
        let start = (earliest..self.bytes.len()).find(|position| self.starts_label[*position]);
        start.map_or(&[], |start| &self.bytes[start..])
    }
}

/// Returns a name in the form of messages, and all names above it, up to the root.
pub(super) fn name_and_parents(name: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::successors(Some(name), |name| {
        let length = name.first().filter(|length| **length > 0)?;
        name.get(usize::from(*length) + 1..)
    })
}

impl FromStr for DnsName {
    type Err = DnsNameError;

    fn from_str(text: &str) -> Result<Self, DnsNameError> {
        let text = text.strip_suffix('.').unwrap_or(text);
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        let is_label = |label: &str| {
            !label.is_empty()
                && label.len() <= LABEL_BYTES_MAX
                && !label.starts_with('-')
                && !label.ends_with('-')
                && label.bytes().all(is_plain)
        };

        if !text.is_ascii() {
            return Err(DnsNameError::NotAscii);
        }
        if text.contains('*') {
            return Err(DnsNameError::Wildcard);
        }

        // The last label of a name is not a number. Otherwise an IP address would be a name.
        let is_address = text
            .rsplit('.')
            .next()
            .is_some_and(|last| last.bytes().all(|byte| byte.is_ascii_digit()));
        if text.len() > NAME_BYTES_MAX || is_address || !text.split('.').all(is_label) {
            return Err(DnsNameError::Invalid);
        }
        Ok(Self(text.to_ascii_lowercase().into()))
    }
}

impl fmt::Display for DnsName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_in_a_message_has_the_length_of_each_label() {
        let parsed: DnsName = "a.bc.example".parse().unwrap();
        let name = parsed.to_wire();
        assert_eq!(parsed.wire_length(), name.len());
        assert_eq!(name, b"\x01a\x02bc\x07example\x00");
        let all: Vec<&[u8]> = name_and_parents(&name).collect();
        assert_eq!(all, [&name[..], b"\x02bc\x07example\x00", b"\x07example\x00", b"\x00"]);
        let read = WireName::read(&name).unwrap();
        let ends = [15, 14, 13, 12, 11, 9, 8, 1, 0].map(|length_max| read.last_labels(length_max).len());
        assert_eq!(ends, [14, 14, 12, 12, 9, 9, 1, 1, 0]);
    }

    #[test]
    fn bytes_inside_a_label_do_not_start_a_name() {
        let name = WireName::read(b"\x04a\x02bc\x07example\x00rest").unwrap();

        assert_eq!(name.as_bytes(), b"\x04a\x02bc\x07example\x00");
        assert_eq!(name.last_labels(12), b"\x07example\x00");
    }

    #[test]
    fn a_name_is_stored_in_lower_case_without_a_final_dot() {
        for (text, name) in [
            ("edge.example.com", "edge.example.com"),
            ("Edge.Example.COM.", "edge.example.com"),
            ("_mqtt.a_b.example", "_mqtt.a_b.example"),
            ("xn--bcher-kva.example", "xn--bcher-kva.example"),
        ] {
            let parsed: DnsName = text.parse().unwrap();
            assert_eq!(parsed.as_str(), name);
        }
        for (text, error) in [
            ("", DnsNameError::Invalid),
            (".", DnsNameError::Invalid),
            ("a..b", DnsNameError::Invalid),
            ("-a.example", DnsNameError::Invalid),
            ("http://a.example", DnsNameError::Invalid),
            ("a.example:53", DnsNameError::Invalid),
            ("203.0.113.7", DnsNameError::Invalid),
            ("*.example.com", DnsNameError::Wildcard),
            ("bücher.example", DnsNameError::NotAscii),
        ] {
            assert_eq!(text.parse::<DnsName>(), Err(error), "{text}");
        }
        assert!(format!("{}.example", "a".repeat(64)).parse::<DnsName>().is_err());
        assert!("a.".repeat(127).parse::<DnsName>().is_ok());
        assert!(format!("{}a", "a.".repeat(127)).parse::<DnsName>().is_err());
    }
}
