//! Versions of the value that the cluster replicates. Elections refer to them by number and hash, never by content.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::electors::Electors;
use super::term::{Revision, Term};

/// The SHA-256 hash of a value that the cluster replicates. Values with the same hash are the same, whichever peer they
/// came from.
#[derive(Clone, Copy, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
pub struct ValueHash([u8; 32]);

impl ValueHash {
    /// Creates the hash of a value from bytes that were computed before.
    pub const fn new(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// Computes the hash of an encoded value.
    pub fn of(value: &[u8]) -> Self {
        let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, value);
        let mut bytes = [0; 32];
        bytes.copy_from_slice(digest.as_ref());
        Self(bytes)
    }

    /// Returns the bytes of the hash.
    pub fn bytes(&self) -> &[u8; 32] {
        &self.0
    }
}

impl fmt::Display for ValueHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for ValueHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().take(4).try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// The error for a text that is not a valid [`ValueHash`].
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("the hash of a value must have 64 hexadecimal digits, in lower case")]
pub struct ValueHashError;

impl FromStr for ValueHash {
    type Err = ValueHashError;

    fn from_str(text: &str) -> Result<Self, ValueHashError> {
        if text.len() != 64 || !text.bytes().all(|b| b.is_ascii_digit() || (b'a'..=b'f').contains(&b)) {
            return Err(ValueHashError);
        }
        let mut bytes = [0; 32];
        for (at, byte) in bytes.iter_mut().enumerate() {
            *byte = u8::from_str_radix(&text[2 * at..2 * at + 2], 16).map_err(|_| ValueHashError)?;
        }
        Ok(Self(bytes))
    }
}

/// A random id of a cluster, created with its first commit. It distinguishes clusters with the same name.
#[derive(Clone, Copy, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
pub struct ClusterId(pub [u8; 16]);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The position of an accepted value in the order of proposals: its term, then its revision. A term has only one
/// leader, which uses each revision once, so two values with the same position are the same value.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
pub struct EntryId {
    /// Term of the leader that proposed the value, or proposed it again.
    pub stamp: Term,
    /// Version of the value.
    pub revision: Revision,
}

/// Metadata of a value that a leader proposed, such as its revision and its hash.
#[derive(Clone, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
pub struct EntryHeader {
    /// Term of the leader that proposed the value, or proposed it again.
    pub stamp: Term,
    /// Version of the value. It stays the same if a later leader proposes the value again.
    pub revision: Revision,
    /// Hash of the value, by which peers fetch its content.
    pub hash: ValueHash,
    /// Peers that vote while this is the last accepted value.
    pub electors: Electors,
    /// Id of the cluster to which the value belongs.
    pub cluster: ClusterId,
}

impl EntryHeader {
    /// Returns the position of the value in the order of proposals.
    pub fn newness(&self) -> EntryId {
        EntryId {
            stamp: self.stamp,
            revision: self.revision,
        }
    }

    /// Returns whether both headers describe the same version with the same electors. The terms may differ.
    pub fn says_the_same(&self, other: &Self) -> bool {
        (self.revision, self.hash, self.cluster, &self.electors)
            == (other.revision, other.hash, other.cluster, &other.electors)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn hashes_survive_a_round_trip() {
        let hash = ValueHash::of(b"abc");
        assert_eq!(
            hash.to_string(),
            "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"
        );
        assert_eq!(hash.to_string().parse(), Ok(hash));
        for bad in ["", "BA", &"g".repeat(64), &"a".repeat(63), &"ä".repeat(32)] {
            assert_eq!(bad.parse::<ValueHash>(), Err(ValueHashError), "{bad}");
        }
    }

    #[test]
    fn entry_ids_are_ordered_by_term_and_then_revision() {
        let new = |stamp, revision| EntryId {
            stamp: Term::new(stamp).unwrap(),
            revision: Revision::new(revision).unwrap(),
        };
        assert!(new(2, 5) > new(1, 9) && new(2, 6) > new(2, 5) && EntryId::default() < new(1, 1));
    }

    proptest! {
        #[test]
        fn parsing_any_text_does_not_panic(text: String) {
            if let Ok(hash) = text.parse::<ValueHash>() {
                prop_assert_eq!(hash.to_string(), text);
            }
        }
    }
}
