//! Completed writes, by the idempotency id of their senders.
//!
//! A client without a response sends its write again, through any peer and perhaps to another leader. The outcomes are
//! part of the committed value, so every leader knows them. They are separate from the body, so that two values with
//! the same body are equal to readers of the body. The hash by which a value is fetched covers both.

use std::collections::VecDeque;
use std::fmt;
use std::str::FromStr;

use evenkeel_core::model::bounds::{IDEMPOTENCY_ID_BYTES_MAX, OUTCOMES_MAX, VALUE_BODY_BYTES_MAX, VALUE_BYTES_MAX};
use evenkeel_core::model::{Revision, ValueHash};
use evenkeel_core::sys::Rng;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::wire::{WireError, read_record, write_record};

/// The idempotency id of a write, chosen by the client: 1 to [`IDEMPOTENCY_ID_BYTES_MAX`] printable ASCII characters.
#[derive(Clone, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct IdempotencyId(Box<str>);

/// The error for a text that is not an [`IdempotencyId`].
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("an idempotency key has 1 to {IDEMPOTENCY_ID_BYTES_MAX} printable ASCII characters and no space")]
pub struct IdempotencyIdError;

impl IdempotencyId {
    /// Returns a unique id with 128 random bits.
    pub fn random(rng: &mut Rng) -> Self {
        Self(format!("{:016x}{:016x}", rng.bits(), rng.bits()).into())
    }
}

impl FromStr for IdempotencyId {
    type Err = IdempotencyIdError;

    fn from_str(text: &str) -> Result<Self, IdempotencyIdError> {
        let fits = (1..=IDEMPOTENCY_ID_BYTES_MAX).contains(&text.len());
        if fits && text.bytes().all(|b| b.is_ascii_graphic()) {
            Ok(Self(text.into()))
        } else {
            Err(IdempotencyIdError)
        }
    }
}

impl fmt::Display for IdempotencyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Serialize for IdempotencyId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for IdempotencyId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Box::<str>::deserialize(deserializer)?
            .parse()
            .map_err(de::Error::custom)
    }
}

/// A hash of the content of a write, in 8 bytes. It detects an id that is used again for another write (the fingerprint
/// of draft-ietf-httpapi-idempotency-key-header, section 2.4).
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct WriteFingerprint(u64);

impl WriteFingerprint {
    /// Returns the fingerprint of these bytes: the first 8 bytes of their SHA-256.
    pub fn of(bytes: &[u8]) -> Self {
        let mut first = [0; 8];
        first.copy_from_slice(&ValueHash::of(bytes).bytes()[..8]);
        Self(u64::from_be_bytes(first))
    }
}

/// The key that identifies a repeated write.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct WriteKey {
    /// Idempotency id, chosen by the client.
    pub id: IdempotencyId,
    /// Fingerprint of the write's content, to recognize another write with the same id.
    pub fingerprint: WriteFingerprint,
}

/// The outcome of a write that is sent again.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum CompletedWrite {
    /// The write was completed with this revision.
    Done(Revision),
    /// Another write with the same id was completed.
    Other,
}

/// The last [`OUTCOMES_MAX`] writes with an id, without duplicates, the oldest first.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize)]
pub struct WriteOutcomes(VecDeque<(WriteKey, Revision)>);

impl WriteOutcomes {
    /// Returns the outcome of a write; `None` if no write with this id was completed.
    pub fn get(&self, key: &WriteKey) -> Option<CompletedWrite> {
        let (recorded, revision) = self.0.iter().find(|(recorded, _)| recorded.id == key.id)?;
        Some(if recorded == key {
            CompletedWrite::Done(*revision)
        } else {
            CompletedWrite::Other
        })
    }

    /// Adds a completed write. If there are too many, the oldest is removed. A known id keeps its revision.
    pub fn push(&mut self, key: WriteKey, revision: Revision) {
        if self.get(&key).is_none() {
            if self.0.len() == OUTCOMES_MAX {
                self.0.pop_front();
            }
            self.0.push_back((key, revision));
        }
    }

    /// Returns the number of writes.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether there are no writes.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl<'de> Deserialize<'de> for WriteOutcomes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let all = VecDeque::<(WriteKey, Revision)>::deserialize(deserializer)?;
        let distinct: std::collections::BTreeSet<_> = all.iter().map(|(key, _)| &key.id).collect();
        if all.len() > OUTCOMES_MAX || distinct.len() < all.len() {
            return Err(de::Error::custom(format_args!(
                "outcomes are at most {OUTCOMES_MAX}, each id once"
            )));
        }
        Ok(Self(all))
    }
}

/// The value that a cluster agrees on: a body, which is opaque here, and the outcomes of the writes that led to it.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct ClusterValue {
    /// Results of earlier writes by id, to recognize a repeated write.
    pub outcomes: WriteOutcomes,
    /// The encoded catalog.
    pub body: Vec<u8>,
}

impl ClusterValue {
    /// Encodes the value, for its file and for other peers.
    pub fn encode(&self) -> Result<Vec<u8>, WireError> {
        if self.body.len() > VALUE_BODY_BYTES_MAX {
            return Err(WireError::TooLong {
                length: self.body.len(),
                max: VALUE_BODY_BYTES_MAX,
            });
        }
        write_record::<VALUE_BYTES_MAX>(self)
    }

    /// Decodes a value and verifies its hash.
    pub fn decode(bytes: &[u8], hash: ValueHash) -> Result<Self, ClusterValueError> {
        if bytes.len() > VALUE_BYTES_MAX || ValueHash::of(bytes) != hash {
            return Err(ClusterValueError::Bent);
        }
        read_record::<Self, VALUE_BYTES_MAX>(bytes).map_err(ClusterValueError::Unreadable)
    }
}

/// The reason why bytes are not the requested value.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum ClusterValueError {
    /// The bytes have another hash.
    #[error("these are not the bytes of the value with that hash")]
    Bent,
    /// The hash is correct, but the bytes cannot be decoded.
    #[error("the value cannot be read: {0}")]
    Unreadable(WireError),
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: usize) -> WriteKey {
        let id = format!("{number:0>width$}", width = IDEMPOTENCY_ID_BYTES_MAX)
            .parse()
            .unwrap();
        WriteKey {
            id,
            fingerprint: WriteFingerprint(u64::MAX),
        }
    }

    fn revision(number: usize) -> Revision {
        Revision::new(number as u64).unwrap()
    }

    #[test]
    fn the_last_outcomes_are_kept_and_a_known_one_keeps_its_revision() {
        let mut outcomes = WriteOutcomes::default();
        (0..OUTCOMES_MAX + 2).for_each(|number| outcomes.push(key(number), revision(number)));
        outcomes.push(key(5), revision(9_999));
        assert_eq!(outcomes.len(), OUTCOMES_MAX);
        assert_eq!(
            (outcomes.get(&key(1)), outcomes.get(&key(2))),
            (None, Some(CompletedWrite::Done(revision(2))))
        );
        assert_eq!(outcomes.get(&key(5)), Some(CompletedWrite::Done(revision(5))));
    }

    #[test]
    fn a_full_value_survives_a_round_trip_and_corrupt_ones_are_rejected() {
        let mut value = ClusterValue {
            outcomes: WriteOutcomes::default(),
            body: vec![7; VALUE_BODY_BYTES_MAX],
        };
        (0..OUTCOMES_MAX).for_each(|number| value.outcomes.push(key(number), Revision::MAX));
        let mut bytes = value.encode().unwrap();
        let hash = ValueHash::of(&bytes);
        assert_eq!(ClusterValue::decode(&bytes, hash), Ok(value.clone()));
        bytes[100] ^= 1;
        assert_eq!(ClusterValue::decode(&bytes, hash), Err(ClusterValueError::Bent));
        value.body.push(7);
        assert!(matches!(value.encode(), Err(WireError::TooLong { .. })));
    }

    #[test]
    fn a_value_with_a_duplicate_write_is_rejected() {
        let mut twice = WriteOutcomes::default();
        twice.push(key(1), revision(1));
        twice.0.push_back((key(1), revision(2)));
        let bytes = ClusterValue {
            outcomes: twice,
            body: vec![],
        }
        .encode()
        .unwrap();
        assert!(matches!(
            ClusterValue::decode(&bytes, ValueHash::of(&bytes)),
            Err(ClusterValueError::Unreadable(_))
        ));
    }

    #[test]
    fn reusing_an_id_for_another_write_is_detected() {
        let mut outcomes = WriteOutcomes::default();
        outcomes.push(key(1), revision(1));
        let other_write = WriteKey {
            fingerprint: WriteFingerprint::of(b"else"),
            ..key(1)
        };
        assert_eq!(outcomes.get(&other_write), Some(CompletedWrite::Other));
        outcomes.push(other_write, revision(2));
        assert_eq!(
            (outcomes.get(&key(1)), outcomes.len()),
            (Some(CompletedWrite::Done(revision(1))), 1)
        );
    }

    #[test]
    fn ids_must_be_short_and_printable() {
        for bad in ["", "a b", "ä", "\n", &"x".repeat(IDEMPOTENCY_ID_BYTES_MAX + 1)] {
            assert_eq!(bad.parse::<IdempotencyId>(), Err(IdempotencyIdError), "{bad:?}");
        }
    }
}
