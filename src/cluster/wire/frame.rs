//! The header of every message: its kind, as two bytes in big-endian order.

use super::WireError;

/// The kind of a message between peers. Numbers never change; a new kind gets a new number.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[repr(u16)]
pub enum Kind {
    /// The first message of a connection, with the identity of the peer.
    Hello = 1,
    /// The response to the hello.
    HelloAnswer = 2,
    /// A hint about nodes that have just failed.
    Hint = 3,
    /// A message of the leader election.
    Election = 4,
    /// A query to another peer.
    Query = 5,
    /// The response to a query.
    QueryAnswer = 6,
    /// A message of a speed test between two peers.
    Speed = 7,
    /// A hint about nodes that accept connections but have just not responded to requests.
    SilenceHint = 8,
    /// A message by which peers find out whether a data folder is an old copy.
    Lineage = 9,
    /// The active requests and latest responses of pools.
    Pace = 10,
}

impl Kind {
    /// All kinds of messages, for decoding.
    const ALL: [Self; 10] = [
        Self::Hello,
        Self::HelloAnswer,
        Self::Hint,
        Self::Election,
        Self::Query,
        Self::QueryAnswer,
        Self::Speed,
        Self::SilenceHint,
        Self::Lineage,
        Self::Pace,
    ];

    /// Builds the message from this kind and its body.
    pub(super) fn encode_message(self, body: &[u8]) -> Vec<u8> {
        let mut message = Vec::with_capacity(2 + body.len());
        message.extend_from_slice(&(self as u16).to_be_bytes());
        message.extend_from_slice(body);
        message
    }

    /// Splits a message into its kind and its body.
    pub fn split(message: &[u8]) -> Result<(Self, &[u8]), WireError> {
        let (number, body) = message
            .split_first_chunk()
            .ok_or(WireError::KindMissing(message.len()))?;
        let number = u16::from_be_bytes(*number);
        let kind = Self::ALL.into_iter().find(|kind| *kind as u16 == number);
        kind.map(|kind| (kind, body)).ok_or(WireError::KindUnknown(number))
    }

    /// Returns the body of a message, or an error if the message is of another kind.
    pub(super) fn expect_body(self, message: &[u8]) -> Result<&[u8], WireError> {
        match Self::split(message)? {
            (kind, body) if kind == self => Ok(body),
            (other, _) => Err(WireError::KindUnexpected(other)),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_message_starts_with_its_kind() {
        for kind in Kind::ALL {
            let message = kind.encode_message(b"body");
            assert_eq!(Kind::split(&message), Ok((kind, &b"body"[..])));
            assert_eq!(kind.expect_body(&message), Ok(&b"body"[..]));
        }
        assert_eq!(Kind::Hint.encode_message(&[]), [0, 3]);
    }

    #[test]
    fn a_missing_unknown_or_unexpected_kind_is_an_error() {
        assert_eq!(Kind::split(&[]), Err(WireError::KindMissing(0)));
        assert_eq!(Kind::split(&[0]), Err(WireError::KindMissing(1)));
        assert_eq!(Kind::split(&[0xff, 0xfe, 1]), Err(WireError::KindUnknown(0xfffe)));
        assert_eq!(
            Kind::Hello.expect_body(&[0, 3]),
            Err(WireError::KindUnexpected(Kind::Hint))
        );
    }

    proptest! {
        #[test]
        fn decoding_any_bytes_does_not_panic(bytes: Vec<u8>) {
            if let Ok((kind, body)) = Kind::split(&bytes) {
                prop_assert_eq!(kind.encode_message(body), bytes);
            }
        }
    }
}
