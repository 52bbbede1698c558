//! The first message of a PostgreSQL client, in protocol 3.0 and 3.2. Pure logic, without I/O.

use std::ops::RangeInclusive;

// These codes stand where other messages have the protocol version.
const CANCEL_REQUEST: u32 = 80_877_102;
const TLS_REQUEST: u32 = 80_877_103;
const GSSAPI_REQUEST: u32 = 80_877_104;

/// The length of a cancel request, whose secret key has 4 bytes in protocol 3.0 and up to 256 in protocol 3.2.
const CANCEL_REQUEST_BYTES: RangeInclusive<usize> = 16..=268;
/// The length of an encryption request: it consists of its length and its code.
pub(super) const ENCRYPTION_REQUEST_BYTES: usize = 8;

/// The kinds of first messages of a PostgreSQL client that matter to a relay.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum FirstMessage {
    /// A request to cancel the query of another connection.
    CancelRequest {
        /// Length of the whole message in bytes.
        length: usize,
    },
    /// A request for encryption by TLS or GSSAPI, which the server answers with one byte.
    EncryptionRequest,
    /// The start of a session, or another protocol.
    Other,
}

/// Parses the first message of a PostgreSQL client from the bytes that have arrived. `None`: more bytes are needed.
pub(crate) fn parse_first_message(bytes: &[u8]) -> Option<FirstMessage> {
    // Each message begins with its length, whose first byte is always 0. A TLS handshake begins with another byte.
    if bytes.first().is_some_and(|first| *first != 0) {
        return Some(FirstMessage::Other);
    }

    let (length, rest) = bytes.split_first_chunk::<4>()?;
    let (code, _) = rest.split_first_chunk::<4>()?;
    let length = u32::from_be_bytes(*length) as usize;
    match u32::from_be_bytes(*code) {
        CANCEL_REQUEST if CANCEL_REQUEST_BYTES.contains(&length) => {
            (bytes.len() >= length).then_some(FirstMessage::CancelRequest { length })
        }
        TLS_REQUEST | GSSAPI_REQUEST if length == ENCRYPTION_REQUEST_BYTES => Some(FirstMessage::EncryptionRequest),
        _ => Some(FirstMessage::Other),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Creates a message with a length prefix.
    fn message(code: u32, body: &[u8]) -> Vec<u8> {
        let length = u32::try_from(8 + body.len()).unwrap();
        [&length.to_be_bytes()[..], &code.to_be_bytes(), body].concat()
    }

    /// Creates a cancel request for process 4711.
    fn cancel_request(key_bytes: usize) -> Vec<u8> {
        message(
            CANCEL_REQUEST,
            &[&4_711_u32.to_be_bytes()[..], &vec![0xa5; key_bytes]].concat(),
        )
    }

    #[test]
    fn a_message_is_recognized_once_enough_of_it_has_arrived() {
        let start = message(196_608, b"user\0ada\0\0");
        for (bytes, needed, expected) in [
            (cancel_request(4), 16, FirstMessage::CancelRequest { length: 16 }),
            (cancel_request(32), 44, FirstMessage::CancelRequest { length: 44 }),
            (cancel_request(256), 268, FirstMessage::CancelRequest { length: 268 }),
            (message(TLS_REQUEST, b""), 8, FirstMessage::EncryptionRequest),
            (message(GSSAPI_REQUEST, b""), 8, FirstMessage::EncryptionRequest),
            (start, 8, FirstMessage::Other),
            (message(196_610, b"user\0ada\0\0"), 8, FirstMessage::Other),
        ] {
            for length in 0..=bytes.len() {
                let expected = (length >= needed).then_some(expected);
                assert_eq!(parse_first_message(&bytes[..length]), expected, "{length} of {bytes:?}");
            }
        }
    }

    #[test]
    fn bytes_after_a_message_are_not_part_of_it() {
        let bytes = [cancel_request(4), b"more".to_vec()].concat();
        assert_eq!(
            parse_first_message(&bytes),
            Some(FirstMessage::CancelRequest { length: 16 })
        );
        let bytes = [message(TLS_REQUEST, b""), cancel_request(4)].concat();
        assert_eq!(parse_first_message(&bytes), Some(FirstMessage::EncryptionRequest));
    }

    #[test]
    fn a_request_with_an_invalid_length_is_not_recognized() {
        for bytes in [cancel_request(0), cancel_request(257), message(TLS_REQUEST, b"more")] {
            assert_eq!(parse_first_message(&bytes), Some(FirstMessage::Other), "{bytes:?}");
        }
    }

    #[test]
    fn another_protocol_is_recognized_by_its_first_byte() {
        for bytes in [&b"\x16"[..], b"GET / HTTP/1.1\r\n", &[0xff; 300]] {
            assert_eq!(parse_first_message(bytes), Some(FirstMessage::Other), "{bytes:?}");
        }
    }

    proptest! {
        #[test]
        fn any_bytes_give_the_same_result_whole_and_in_pieces(tail in prop::collection::vec(any::<u8>(), 0..300)) {
            let with_code = [&[0_u8, 0, 0, 16][..], &CANCEL_REQUEST.to_be_bytes(), &tail].concat();
            for bytes in [[&[0_u8][..], &tail].concat(), with_code, tail] {
                let in_pieces = (0..=bytes.len()).find_map(|length| parse_first_message(&bytes[..length]));
                prop_assert_eq!(in_pieces, parse_first_message(&bytes));
                if let Some(FirstMessage::CancelRequest { length }) = in_pieces {
                    prop_assert!(length <= bytes.len());
                }
            }
        }
    }
}
