//! The messages of a SOCKS5 server (RFC 1928, RFC 1929). Pure.

use std::net::{Ipv4Addr, Ipv6Addr};

use evenkeel_core::http_client::tunnel::socks::{
    FAILURE, IPV4, IPV6, NAME, NO_METHOD, NOBODY, PASSWORD, SUCCEEDED, UNKNOWN_ADDRESS_TYPE, UNKNOWN_COMMAND,
};
use zeroize::Zeroizing;

use super::error::{Parsed, ProxyError};

pub(super) const VERSION: u8 = 5;
const LOGIN_VERSION: u8 = 1;
const CONNECT: u8 = 1;

pub(super) const USE_PASSWORD: &[u8] = &[VERSION, PASSWORD];
pub(super) const USE_NO_LOGIN: &[u8] = &[VERSION, NOBODY];
pub(super) const LOGIN_ACCEPTED: &[u8] = &[LOGIN_VERSION, SUCCEEDED];
pub(super) const CONNECTED: [u8; 10] = encode_reply(SUCCEEDED);

const MALFORMED: ProxyError = ProxyError::malformed(FAILURE, "malformed SOCKS5 message");

/// The step for whose result a client waits.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum SocksStep {
    Method,
    Login,
    Connect,
}

/// Parses the methods that a client offers, and returns whether a password is among them.
pub(super) fn parse_greeting(bytes: &[u8]) -> Parsed<bool> {
    let methods = counted(bytes.get(1..)?)?;
    let has_password = methods.contains(&PASSWORD);
    Some(if has_password || methods.contains(&NOBODY) {
        Ok((2 + methods.len(), has_password))
    } else {
        Err(MALFORMED)
    })
}

/// Parses a user name and a password.
pub(super) fn parse_login(bytes: &[u8]) -> Parsed<(String, Zeroizing<String>)> {
    if *bytes.first()? != LOGIN_VERSION {
        return Some(Err(MALFORMED));
    }

    let user = counted(&bytes[1..])?;
    let password = counted(&bytes[2 + user.len()..])?;
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    let length = 3 + user.len() + password.len();
    let login = (text(user), Zeroizing::new(text(password)));
    Some(Ok((length, login)))
}

/// Parses a request to connect, and returns its destination as `host:port`.
pub(super) fn parse_connect(bytes: &[u8]) -> Parsed<String> {
    let (head, rest) = bytes.split_first_chunk()?;
    let (length, host) = match *head {
        [VERSION, CONNECT, _, IPV4] => (4, Ipv4Addr::from(*rest.first_chunk()?).to_string()),
        [VERSION, CONNECT, _, IPV6] => (16, Ipv6Addr::from(*rest.first_chunk::<16>()?).to_string()),
        [VERSION, CONNECT, _, NAME] => {
            let name = counted(rest)?;
            (1 + name.len(), String::from_utf8_lossy(name).into_owned())
        }
        [VERSION, CONNECT, ..] => {
            return Some(Err(ProxyError::malformed(
                UNKNOWN_ADDRESS_TYPE,
                "unknown type of address",
            )));
        }
        [VERSION, ..] => {
            return Some(Err(ProxyError::malformed(
                UNKNOWN_COMMAND,
                "of SOCKS5, only CONNECT is supported",
            )));
        }
        _ => return Some(Err(MALFORMED)),
    };
    let port = u16::from_be_bytes(*rest[length..].first_chunk()?);

    // Some clients send an IPv6 address as a name.
    let destination = if host.contains(':') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    };
    let message_length = head.len() + length + size_of::<u16>();
    Some(Ok((message_length, destination)))
}

/// Returns the bytes that follow their number.
fn counted(bytes: &[u8]) -> Option<&[u8]> {
    bytes.get(1..=usize::from(*bytes.first()?))
}

/// Returns the message that ends a step with an error. Only the last step can tell a reason.
pub(super) fn encode_error(step: SocksStep, code: u8) -> Vec<u8> {
    match step {
        SocksStep::Method => vec![VERSION, NO_METHOD],
        SocksStep::Login => vec![LOGIN_VERSION, FAILURE],
        SocksStep::Connect => encode_reply(code).to_vec(),
    }
}

/// Returns a reply. It has no address, because that of the exit is not known.
const fn encode_reply(code: u8) -> [u8; 10] {
    [VERSION, code, 0, IPV4, 0, 0, 0, 0, 0, 0]
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_request_is_read_once_it_is_complete() {
        for (bytes, expected) in [
            (&b"\x05\x01\x00\x01\x0a\x00\x00\x01\x01\xbb"[..], Ok("10.0.0.1:443")),
            (b"\x05\x01\x00\x03\x06a.test\x00\x50", Ok("a.test:80")),
            (b"\x05\x01\x00\x03\x03::1\x00\x50", Ok("[::1]:80")),
            (
                b"\x05\x01\x00\x04\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x01\x00\x50",
                Ok("[::1]:80"),
            ),
            (b"\x05\x02\x00\x01", Err(UNKNOWN_COMMAND)),
            (b"\x05\x03\x00\x01", Err(UNKNOWN_COMMAND)),
            (b"\x05\x01\x00\x09", Err(UNKNOWN_ADDRESS_TYPE)),
        ] {
            let parsed = parse_connect(bytes).unwrap().map_err(|error| error.code);
            assert_eq!(parsed, expected.map(|to| (bytes.len(), to.to_owned())));
            assert!(
                (0..bytes.len()).all(|end| parse_connect(&bytes[..end]).is_none()),
                "{bytes:?}"
            );
        }
    }

    proptest! {
        #[test]
        fn no_message_is_longer_than_its_bytes(bytes in prop::collection::vec(0_u8..7, 0..24)) {
            let lengths = [
                parse_greeting(&bytes).and_then(Result::ok).map(|(length, _)| length),
                parse_login(&bytes).and_then(Result::ok).map(|(length, _)| length),
                parse_connect(&bytes).and_then(Result::ok).map(|(length, _)| length),
            ];
            prop_assert!(lengths.into_iter().flatten().all(|length| length <= bytes.len()));
        }
    }
}
