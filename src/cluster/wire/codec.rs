//! Encodes and decodes messages between peers. This is the only file that calls bincode.

use bincode::config;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The reason why bytes are not a valid message, or a value cannot be encoded.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum WireError {
    /// The message is truncated, or a field has an invalid value.
    #[error("invalid message: {0}; check that the versions of all peers are compatible")]
    Unreadable(String),
    /// There are more bytes after the end of the message.
    #[error("a message has {0} extra bytes at its end; check that the versions of all peers are compatible")]
    Leftover(usize),
    /// The message is longer than its kind allows.
    #[error("a message has {length} bytes, but its kind allows only {max}")]
    TooLong {
        /// The length of the message that is too long, in bytes.
        length: usize,
        /// The maximum length of a message of its kind, in bytes.
        max: usize,
    },
    /// The message is too short to contain its kind.
    #[error("a message has only {0} bytes, too few for its kind")]
    KindMissing(usize),
    /// The kind is invalid, or one of a later version.
    #[error("unknown kind of message: {0}; the sender may run a later version")]
    KindUnknown(u16),
    /// The kind is valid, but another one is expected here.
    #[error("unexpected kind of message: {0:?}")]
    KindUnexpected(super::Kind),
}

/// Encodes a value as a message of at most `MAX` bytes.
pub fn encode<const MAX: usize>(value: &impl Serialize) -> Result<Vec<u8>, WireError> {
    let bytes = bincode::serde::encode_to_vec(value, config::standard())
        .map_err(|error| WireError::Unreadable(error.to_string()))?;
    if bytes.len() > MAX {
        Err(WireError::TooLong {
            length: bytes.len(),
            max: MAX,
        })
    } else {
        Ok(bytes)
    }
}

/// Decodes a value from a message, which must contain nothing else. Its texts are borrowed from `bytes`.
pub fn decode_borrowed<'b, T: Deserialize<'b>, const MAX: usize>(bytes: &'b [u8]) -> Result<T, WireError> {
    if bytes.len() > MAX {
        return Err(WireError::TooLong {
            length: bytes.len(),
            max: MAX,
        });
    }
    let (value, read) = bincode::serde::borrow_decode_from_slice(bytes, config::standard().with_limit::<MAX>())
        .map_err(|error| WireError::Unreadable(error.to_string()))?;
    check_leftover(value, bytes, read)
}

/// Decodes a value from a message, which must contain nothing else.
///
/// The length is checked first. The limit for bincode prevents large allocations for a false length inside the message.
pub fn decode<T: DeserializeOwned, const MAX: usize>(bytes: &[u8]) -> Result<T, WireError> {
    if bytes.len() > MAX {
        return Err(WireError::TooLong {
            length: bytes.len(),
            max: MAX,
        });
    }
    let (value, read) = bincode::serde::decode_from_slice(bytes, config::standard().with_limit::<MAX>())
        .map_err(|error| WireError::Unreadable(error.to_string()))?;
    check_leftover(value, bytes, read)
}

fn check_leftover<T>(value: T, bytes: &[u8], read: usize) -> Result<T, WireError> {
    match bytes.len() - read {
        0 => Ok(value),
        leftover => Err(WireError::Leftover(leftover)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_after_a_message_are_an_error() {
        let mut bytes = encode::<8>(&7_u16).unwrap();
        assert_eq!(decode::<u16, 8>(&bytes), Ok(7));
        bytes.push(0);
        assert_eq!(decode::<u16, 8>(&bytes), Err(WireError::Leftover(1)));
    }

    #[test]
    fn the_maximum_length_applies_to_encoding_and_decoding() {
        assert_eq!(encode::<4>(&"abcd"), Err(WireError::TooLong { length: 5, max: 4 }));
        assert_eq!(
            decode::<String, 4>(b"\x04abcd"),
            Err(WireError::TooLong { length: 5, max: 4 })
        );
        assert_eq!(encode::<5>(&"abcd"), Ok(b"\x04abcd".to_vec()));
    }

    #[test]
    fn a_claimed_length_allocates_no_memory() {
        // The message claims a text of 2^63 bytes, but ends there.
        let bytes = [0xfd, 0, 0, 0, 0, 0, 0, 0, 0x80];
        assert!(matches!(decode::<String, 64>(&bytes), Err(WireError::Unreadable(_))));
        assert!(matches!(decode::<Vec<u64>, 64>(&bytes), Err(WireError::Unreadable(_))));
    }
}
