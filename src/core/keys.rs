//! The cluster key: 32 random bytes that authorize a peer to join the cluster.
//!
//! All secrets of the cluster are derived from it (HKDF-SHA256 with a separate label for each), so that operators
//! distribute only one file. The owner of the key can issue a certificate for any peer id: the key protects the cluster
//! from others, but not its peers from each other.
//!
//! A [`KeyRing`] has the keys of a key file. Its first key issues certificates, and all are trusted. So a key is
//! rotated in three steps, each completed on every peer before the next: add the new key at the end, move it to the
//! front, and remove the old key.

use std::fmt;
use std::str::FromStr;

use aws_lc_rs::hkdf::{HKDF_SHA256, KeyType, Prk, Salt};
use aws_lc_rs::rand;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use zeroize::{Zeroize, Zeroizing};

use crate::model::bounds::{CLUSTER_KEYS_MAX, KEY_FILE_BYTES_MAX};
use crate::model::{ClusterName, PeerId};

/// Prefix of a key as text: its type and the version of the format.
const PREFIX: &str = "evenkeel-key-1:";
/// Salt for this product and this derivation. Another derivation needs another salt.
const SALT: &[u8] = b"evenkeel cluster key 1";

/// A cluster key. Its bytes are erased from memory when it is dropped, and `Debug` does not print them.
#[derive(Clone, Eq, PartialEq)]
pub struct ClusterKey(Zeroizing<[u8; 32]>);

/// The reason why a text is not a cluster key. It does not quote the text, which may be most of a key.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum KeyError {
    /// The prefix is wrong.
    #[error("a key must begin with \"{PREFIX}\"; create one with `evenkeel keygen`")]
    Prefix,
    /// The rest is not 32 bytes in base64url.
    #[error("the key is incomplete or damaged: \"{PREFIX}\" must be followed by 43 characters; copy the file again")]
    Bytes,
}

impl ClusterKey {
    /// Generates a random key. `None` if the system has no random numbers.
    pub fn generate() -> Option<Self> {
        let mut bytes = Zeroizing::new([0; 32]);
        rand::fill(bytes.as_mut_slice()).ok()?;
        Some(Self(bytes))
    }

    /// Returns the key for peers that listen on loopback and have no configured key. It is not secret: every process on
    /// the machine may join.
    fn loopback(cluster: &ClusterName) -> Self {
        let mut key = Self(Zeroizing::new([0; 32]));
        let no_secret = Salt::new(HKDF_SHA256, SALT).extract(b"loopback, no secret");
        expand(
            &no_secret,
            &[b"cluster ", cluster.as_str().as_bytes()],
            key.0.as_mut_slice(),
        );
        key
    }

    /// Returns the key as text for a key file. Write it only there, and never display it.
    pub fn to_text(&self) -> Zeroizing<String> {
        let mut text = Zeroizing::new(String::with_capacity(PREFIX.len() + 43));
        text.push_str(PREFIX);
        URL_SAFE_NO_PAD.encode_string(self.0.as_slice(), &mut text);
        text
    }

    /// Returns the fingerprint, by which people see whether two peers have the same key. It reveals nothing about the
    /// key.
    pub fn fingerprint(&self) -> KeyFingerprint {
        let mut bytes = [0; 8];
        self.derive(&[b"fingerprint"], &mut bytes);
        KeyFingerprint(bytes)
    }

    /// Returns the key that signs the cookies of sticky sessions.
    pub fn cookie_key(&self) -> Zeroizing<[u8; 32]> {
        let mut key = Zeroizing::new([0; 32]);
        self.derive(&[b"cookie"], key.as_mut_slice());
        key
    }

    /// Returns the seed of the Ed25519 key of the certificate authority.
    pub fn authority_seed(&self) -> Zeroizing<[u8; 32]> {
        let mut seed = Zeroizing::new([0; 32]);
        self.derive(&[b"authority ed25519"], seed.as_mut_slice());
        seed
    }

    /// Returns the secret that a peer has in common with its previous process.
    pub fn derive_reset_secret(&self, id: &PeerId) -> ResetSecret {
        ResetSecret::derive(&self.extract(), id)
    }

    fn extract(&self) -> Prk {
        Salt::new(HKDF_SHA256, SALT).extract(self.0.as_slice())
    }

    fn derive(&self, label: &[&[u8]], out: &mut [u8]) {
        expand(&self.extract(), label, out);
    }
}

impl FromStr for ClusterKey {
    type Err = KeyError;

    fn from_str(text: &str) -> Result<Self, KeyError> {
        let text = text.strip_prefix(PREFIX).ok_or(KeyError::Prefix)?;
        let mut key = Self(Zeroizing::new([0; 32]));
        match URL_SAFE_NO_PAD.decode_slice(text, key.0.as_mut_slice()) {
            Ok(32) => Ok(key),
            _ => Err(KeyError::Bytes),
        }
    }
}

impl fmt::Debug for ClusterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClusterKey({})", self.fingerprint())
    }
}

/// A short text that is the same for equal keys.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct KeyFingerprint([u8; 8]);

impl fmt::Display for KeyFingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, pair) in self.0.chunks(2).enumerate() {
            let dash = if index == 0 { "" } else { "-" };
            write!(f, "{dash}{:02x}{:02x}", pair[0], pair[1])?;
        }
        Ok(())
    }
}

/// One to [`CLUSTER_KEYS_MAX`] keys. The first one issues certificates, and all are trusted.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct KeyRing(Vec<ClusterKey>);

/// The reason why a text is not a valid key file.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum KeyFileError {
    /// The file has only blank lines and comments.
    #[error("the key file contains no key")]
    Empty,
    /// A line is not a key.
    #[error("line {line} of the key file: {error}")]
    Line {
        /// Line number, from 1.
        line: usize,
        /// The error in this line.
        error: KeyError,
    },
    /// A key appears twice.
    #[error("line {line} of the key file repeats the key of line {first}; delete line {line}")]
    Repeated {
        /// Line number of the second one, from 1.
        line: usize,
        /// Line number of the first one, from 1.
        first: usize,
    },
    /// The file has more than [`CLUSTER_KEYS_MAX`] keys.
    #[error("the key file contains more than {CLUSTER_KEYS_MAX} keys; remove the old ones")]
    TooMany,
    /// The file has more than [`KEY_FILE_BYTES_MAX`] bytes.
    #[error("the key file has more than {KEY_FILE_BYTES_MAX} bytes; check that it is the right file")]
    TooLong,
}

impl KeyRing {
    /// Returns a ring with one key.
    pub fn of(key: ClusterKey) -> Self {
        Self(vec![key])
    }

    /// Returns the keys for peers on loopback without a configured key: see [`ClusterKey`]. They must not authenticate
    /// connections beyond this machine.
    pub fn of_loopback(cluster: &ClusterName) -> Self {
        Self::of(ClusterKey::loopback(cluster))
    }

    /// Parses a key file, for the cluster or for session cookies, with one key per line. Blank lines and lines that
    /// begin with `#` are ignored.
    pub fn parse(text: &str) -> Result<Self, KeyFileError> {
        if text.len() > KEY_FILE_BYTES_MAX {
            return Err(KeyFileError::TooLong);
        }

        // Each key has its line number, for the error about a repeated key.
        let mut keys: Vec<(usize, ClusterKey)> = Vec::new();
        for (line, content) in (1..).zip(text.lines().map(str::trim)) {
            if content.is_empty() || content.starts_with('#') {
                continue;
            }

            let key: ClusterKey = content.parse().map_err(|error| KeyFileError::Line { line, error })?;
            if let Some(&(first, _)) = keys.iter().find(|(_, earlier)| *earlier == key) {
                return Err(KeyFileError::Repeated { line, first });
            }
            if keys.len() == CLUSTER_KEYS_MAX {
                return Err(KeyFileError::TooMany);
            }
            keys.push((line, key));
        }

        if keys.is_empty() {
            return Err(KeyFileError::Empty);
        }
        Ok(Self(keys.into_iter().map(|(_, key)| key).collect()))
    }

    /// Returns a ring in which `key` issues, and the keys of this one are trusted too.
    #[must_use]
    pub fn with_issuing(&self, key: ClusterKey) -> Self {
        let others: Vec<ClusterKey> = self.0.iter().filter(|other| **other != key).cloned().collect();
        Self([key].into_iter().chain(others).collect())
    }

    /// Returns the key that issues the certificate of this peer.
    pub fn issuing(&self) -> &ClusterKey {
        &self.0[0]
    }

    /// Returns all keys, the issuing one first. Certificates issued by any of them are trusted.
    pub fn trusted(&self) -> impl Iterator<Item = &ClusterKey> {
        self.0.iter()
    }
}

/// The secrets with which a restarted peer can reject connections of its previous process at once: the key of its
/// stateless resets and the key of its connection ids. Without them, the other peers would wait for the idle timeout.
pub struct ResetSecret {
    /// The key that signs the tokens of stateless resets.
    pub reset: Zeroizing<[u8; 32]>,
    /// The key that marks connection ids of this peer.
    pub connection_id: u64,
}

impl ResetSecret {
    /// Derives the secrets of one peer from a secret that outlives the process.
    pub fn derive(secret: &Prk, id: &PeerId) -> Self {
        let mut reset = Zeroizing::new([0; 32]);
        expand(
            secret,
            &[b"stateless reset ", id.as_str().as_bytes()],
            reset.as_mut_slice(),
        );
        let mut connection_id = [0; 8];
        expand(secret, &[b"connection id ", id.as_str().as_bytes()], &mut connection_id);
        let secret = Self {
            reset,
            connection_id: u64::from_be_bytes(connection_id),
        };
        connection_id.zeroize();
        secret
    }

    /// Derives the secrets from the private key of a certificate of the user's own authority.
    pub fn from_private_key(key: &[u8], id: &PeerId) -> Self {
        Self::derive(&Salt::new(HKDF_SHA256, SALT).extract(key), id)
    }
}

fn expand(secret: &Prk, label: &[&[u8]], out: &mut [u8]) {
    secret
        .expand(label, OutputLength(out.len()))
        .and_then(|material| material.fill(out))
        .expect("HKDF-SHA256 gives up to 8,160 bytes, and 32 are the most asked for");
}

#[derive(Clone, Copy)]
struct OutputLength(usize);

impl KeyType for OutputLength {
    fn len(&self) -> usize {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn key(byte: u8) -> ClusterKey {
        ClusterKey(Zeroizing::new([byte; 32]))
    }

    #[test]
    fn generated_keys_are_unique_and_survive_a_round_trip() {
        let generated = ClusterKey::generate().unwrap();
        assert_eq!(generated.to_text().parse::<ClusterKey>().unwrap(), generated);
        assert_ne!(ClusterKey::generate().unwrap(), generated);
        assert_eq!(
            key(0).to_text().as_str(),
            "evenkeel-key-1:AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA"
        );
    }

    #[test]
    fn debug_output_has_a_fingerprint_instead_of_the_key() {
        let secret_key = key(0x41);
        let debug = format!("{secret_key:?} {:?}", KeyRing::of(secret_key.clone()));
        assert!(debug.contains(&secret_key.fingerprint().to_string()), "{debug}");
        assert!(!debug.contains("QUFB") && !debug.contains("65, 65"), "{debug}");
    }

    /// Derived values must never change, or peers of different versions cannot connect.
    #[test]
    fn derived_values_are_the_same_in_all_versions() {
        assert_eq!(key(1).fingerprint().to_string(), "381a-af0f-418c-fc23");
        let secret = key(1).derive_reset_secret(&"ams-1".parse().unwrap());
        assert_eq!(
            secret.connection_id,
            key(1).derive_reset_secret(&"ams-1".parse().unwrap()).connection_id
        );
        assert_ne!(
            secret.connection_id,
            key(1).derive_reset_secret(&"ams-2".parse().unwrap()).connection_id
        );
        assert_ne!(
            secret.reset,
            key(2).derive_reset_secret(&"ams-1".parse().unwrap()).reset
        );
        assert_ne!(key(1).cookie_key(), key(1).authority_seed());
    }

    #[test]
    fn a_key_file_may_contain_blank_lines_and_comments() {
        let text = format!("# new\n{}\n\n  {}  \r\n# end", *key(2).to_text(), *key(1).to_text());
        let ring = KeyRing::parse(&text).unwrap();
        assert_eq!(ring.issuing(), &key(2));
        assert_eq!(ring.trusted().cloned().collect::<Vec<_>>(), [key(2), key(1)]);
    }

    #[test]
    fn errors_in_key_files_have_a_line_number() {
        let valid = key(1).to_text();
        let line = |line, error| Err(KeyFileError::Line { line, error });
        for (text, expected) in [
            (String::new(), Err(KeyFileError::Empty)),
            ("# nothing\n\n".to_owned(), Err(KeyFileError::Empty)),
            (format!("{}\nhello", *valid), line(2, KeyError::Prefix)),
            (valid[..valid.len() - 1].to_owned(), line(1, KeyError::Bytes)),
            (format!("{}A", *valid), line(1, KeyError::Bytes)),
            (format!("{}=", *valid), line(1, KeyError::Bytes)),
            (
                format!("{}\n#\n{}", *valid, *valid),
                Err(KeyFileError::Repeated { line: 3, first: 1 }),
            ),
            (
                (1..=9).map(|byte| format!("{}\n", *key(byte).to_text())).collect(),
                Err(KeyFileError::TooMany),
            ),
            ("#".repeat(KEY_FILE_BYTES_MAX + 1), Err(KeyFileError::TooLong)),
        ] {
            assert_eq!(KeyRing::parse(&text), expected, "{text}");
        }
    }

    #[test]
    fn errors_do_not_contain_keys() {
        let text = key(1).to_text();
        let error = KeyRing::parse(&text[..text.len() - 1]).unwrap_err().to_string();
        assert!(!error.contains("AQEB"), "{error}");
    }

    proptest! {
        #[test]
        fn parsing_any_text_does_not_panic(text: String) {
            let _ = KeyRing::parse(&text);
            let _ = format!("{PREFIX}{text}").parse::<ClusterKey>();
        }
    }
}
