//! Reads the server name from the first message of a TLS client (RFC 8446 section 4.1.2). Pure logic, without I/O.
//!
//! rustls would reject versions and parameters that the node of a connection which is passed through may accept. Of an
//! encrypted ClientHello (ECH), only the outer name can be read.

use std::sync::Arc;

use evenkeel_core::model::parse_server_name;

/// The start of a record with handshake messages: its type, and the major version of every TLS.
pub(super) const HANDSHAKE_RECORD: &[u8] = &[22, 3];
/// Length of the type and the version at the start of a record.
const RECORD_TYPE_AND_VERSION_BYTES: usize = 3;
/// Size of the length field of a record.
const RECORD_LENGTH_BYTES: usize = 2;
const CLIENT_HELLO: u8 = 1;
/// Size of the length field of a handshake message.
const MESSAGE_LENGTH_BYTES: usize = 3;
/// Length of the version and the random number at the start of a ClientHello.
const VERSION_AND_RANDOM_BYTES: usize = 34;
const SERVER_NAME_EXTENSION: &[u8] = &[0, 0];
const HOST_NAME: &[u8] = &[0];

/// Looks for the server name in the first bytes of a connection. Returns:
///
/// - `None` if more bytes are needed,
/// - `Some(None)` if the bytes are no ClientHello, or a ClientHello without a name,
/// - `Some(Some(name))` otherwise.
pub(crate) fn find_server_name(mut bytes: &[u8]) -> Option<Option<Arc<str>>> {
    // The message may be divided among several records.
    let mut message = Vec::new();
    loop {
        let may_be_handshake = bytes
            .iter()
            .zip(HANDSHAKE_RECORD)
            .all(|(byte, expected)| byte == expected);
        if !may_be_handshake {
            return Some(None);
        }

        take(&mut bytes, RECORD_TYPE_AND_VERSION_BYTES)?;
        let fragment = take_with_length(&mut bytes, RECORD_LENGTH_BYTES)?;
        message.extend_from_slice(fragment);

        let Some((&CLIENT_HELLO, mut after_type)) = message.split_first() else {
            return Some(None);
        };
        if let Some(complete_hello) = take_with_length(&mut after_type, MESSAGE_LENGTH_BYTES) {
            return Some(name_in_hello(complete_hello));
        }
    }
}

/// Returns the server name in a complete ClientHello; `None`: the message has no valid name, or is malformed.
fn name_in_hello(mut hello: &[u8]) -> Option<Arc<str>> {
    take(&mut hello, VERSION_AND_RANDOM_BYTES)?;
    let _session_id = take_with_length(&mut hello, 1)?;
    let _cipher_suites = take_with_length(&mut hello, 2)?;
    let _compression_methods = take_with_length(&mut hello, 1)?;

    let mut extensions = take_with_length(&mut hello, 2)?;
    while let Some(extension_type) = take(&mut extensions, 2) {
        let content = take_with_length(&mut extensions, 2)?;
        if extension_type == SERVER_NAME_EXTENSION {
            return name_in_extension(content);
        }
    }
    None
}

/// Returns the first name in a `server_name` extension (RFC 6066 section 3), if it is a valid host name.
fn name_in_extension(mut content: &[u8]) -> Option<Arc<str>> {
    let mut names = take_with_length(&mut content, 2)?;
    let name_type = take(&mut names, 1)?;
    if name_type != HOST_NAME {
        return None;
    }
    parse_server_name(take_with_length(&mut names, 2)?)
}

fn take<'b>(bytes: &mut &'b [u8], count: usize) -> Option<&'b [u8]> {
    bytes.split_off(..count)
}

/// Takes a field whose length is in the `length_bytes` bytes before it.
fn take_with_length<'b>(bytes: &mut &'b [u8], length_bytes: usize) -> Option<&'b [u8]> {
    let length = take(bytes, length_bytes)?
        .iter()
        .fold(0, |length, byte| (length << 8) | usize::from(*byte));
    take(bytes, length)
}

/// Returns a ClientHello with a name after an unknown extension, in records with this many bytes each.
#[cfg(any(test, fuzzing))]
pub(crate) fn sample_hello(name: Option<&str>, record_bytes: usize) -> Vec<u8> {
    let with_length = |length_bytes: usize, bytes: &[u8]| {
        [&bytes.len().to_be_bytes()[size_of::<usize>() - length_bytes..], bytes].concat()
    };
    let unknown_extension_type: &[u8] = &[0xfe, 0x0d];
    let mut extensions = [unknown_extension_type, &with_length(2, &[7; 300])].concat();
    if let Some(name) = name {
        let names = with_length(2, &[HOST_NAME, &with_length(2, name.as_bytes())].concat());
        extensions.extend([SERVER_NAME_EXTENSION, &with_length(2, &names)].concat());
    }

    let hello = [
        &[3; VERSION_AND_RANDOM_BYTES][..],
        // An empty session id, one cipher suite (0x1301) and one compression method (none), each after its length.
        &[0, 0, 2, 0x13, 1, 1, 0],
        &with_length(2, &extensions),
    ]
    .concat();
    let message = [&[CLIENT_HELLO][..], &with_length(3, &hello)].concat();
    let minor_version = 1;
    message
        .chunks(record_bytes)
        .flat_map(|part| [HANDSHAKE_RECORD, &[minor_version], &with_length(2, part)].concat())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_is_read_once_the_hello_is_complete() {
        for (name, record_bytes, expected) in [
            (Some("mail.example.com"), 16_384, Some("mail.example.com")),
            (Some("Mail.Example.COM."), 100, Some("mail.example.com")),
            (Some("mail.example.com"), 1, Some("mail.example.com")),
            (Some("mail\r\n.example.com"), 16_384, None),
            (Some(""), 16_384, None),
            (None, 16_384, None),
        ] {
            let hello = sample_hello(name, record_bytes);
            assert!(
                (0..hello.len()).all(|end| find_server_name(&hello[..end]).is_none()),
                "{name:?}"
            );
            assert_eq!(
                find_server_name(&hello),
                Some(expected.map(Arc::from)),
                "{name:?} {record_bytes}"
            );
        }
    }

    #[test]
    fn other_protocols_are_recognized_without_waiting() {
        for bytes in [
            &b"S"[..],
            b"\0\x0e8",
            b"\x16\x00",
            b"\x16\x03\x01\0\0",
            b"\x16\x03\x01\0\x01\x02",
        ] {
            assert_eq!(find_server_name(bytes), Some(None), "{bytes:?}");
        }
    }
}
