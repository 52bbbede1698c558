//! The fuzz target for the messages that clients send to a proxy listener, in SOCKS5 and HTTP.

use std::fmt::Debug;

use super::error::Parsed;
use super::http::{parse_destination, parse_http_request};
use super::socks::{parse_connect, parse_greeting, parse_login};

/// Checks that a message ends at the same place however it arrives, and that no destination can add to the request for
/// an exit.
pub(crate) fn check_request(bytes: &[u8]) {
    check_end(bytes, parse_greeting);
    check_end(bytes, parse_login);
    let of_socks = check_end(bytes, parse_connect).and_then(|text| parse_destination(&text));
    let of_http = check_end(bytes, |bytes| {
        Some(parse_http_request(bytes)?.map(|(length, (to, _))| (length, to)))
    });
    for destination in of_socks.into_iter().chain(of_http).map(|address| address.to_string()) {
        assert!(
            destination.bytes().all(|byte| byte.is_ascii_graphic()),
            "{destination:?}"
        );
    }
}

/// Returns the content of a valid message, which needs its last byte and none after it.
fn check_end<T: Debug + PartialEq>(bytes: &[u8], parse: impl Fn(&[u8]) -> Parsed<T>) -> Option<T> {
    let (length, content) = parse(bytes)?.ok()?;
    assert!(parse(&bytes[..length - 1]).is_none());
    let message = (length, content);
    assert_eq!(parse(&bytes[..length]).and_then(Result::ok).as_ref(), Some(&message));
    Some(message.1)
}

/// Returns a message of each kind.
pub(crate) fn sample_requests() -> Vec<Vec<u8>> {
    let messages: [&[u8]; 6] = [
        b"\x05\x02\0\x02",
        b"\x01\x03ada\x06secret",
        b"\x05\x01\0\x01\xc0\0\x02\x01\x01\xbb",
        b"\x05\x01\0\x03\x06a.test\0\x50",
        b"CONNECT a.test:443 HTTP/1.1\r\nHost: a.test:443\r\n\r\n",
        b"GET http://a.test/b HTTP/1.1\r\nHost: a.test\r\n\r\n",
    ];
    messages.map(<[u8]>::to_vec).into()
}
