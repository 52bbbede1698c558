//! WebSockets over HTTP/2 (RFC 8441). Nodes expect the handshake of HTTP/1.1 (RFC 6455 section 4), so this peer creates
//! the client's part of it.
//!
//! If the node responds with 2xx, or with 101 and an invalid handshake, the client gets 502. Other responses are
//! forwarded.

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use evenkeel_core::sys::Rng;

use crate::http::message::{RequestHead, ResponseHead};

/// The constant that the WebSocket protocol appends to the key of a handshake (RFC 6455 section 1.3).
const GUID: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

const KEY: &[u8] = b"Sec-WebSocket-Key";
const ACCEPT: &[u8] = b"Sec-WebSocket-Accept";

/// Turns a request into the handshake of HTTP/1.1. The random key is not secret. It shows that the response of the node
/// belongs to this request and does not come from a cache.
pub(super) fn add_handshake(request: &mut RequestHead, rng: &mut Rng) {
    let nonce = [rng.bits().to_be_bytes(), rng.bits().to_be_bytes()].concat();
    request.upgrade = true;
    request.fields.drop_field(KEY);
    request.fields.push(b"Upgrade", b"websocket");
    request.fields.push(KEY, STANDARD.encode(nonce).as_bytes());
}

/// Returns true if the response accepts the handshake of the request. Drops the field that shows it, which the client
/// does not get (RFC 8441 section 5).
pub(crate) fn take_acceptance(request: &RequestHead, response: &mut ResponseHead) -> bool {
    let Some(key) = request.fields.first_value(KEY) else {
        return false;
    };
    let expected = STANDARD.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, &[key, GUID].concat()));
    let is_accepted = response.status == 101 && response.fields.first_value(ACCEPT) == Some(expected.as_bytes());
    response.fields.drop_field(ACCEPT);
    is_accepted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_response_of_the_rfc_example_accepts_its_key() {
        let mut request = RequestHead::default();
        request.fields.push(KEY, b"dGhlIHNhbXBsZSBub25jZQ==");
        let right = "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=";
        for (status, accept, expected) in [(101, right, true), (200, right, false), (101, "other", false)] {
            let mut response = ResponseHead {
                status,
                ..ResponseHead::default()
            };
            response.fields.push(ACCEPT, accept.as_bytes());
            assert_eq!(take_acceptance(&request, &mut response), expected, "{status} {accept}");
            assert_eq!(response.fields.first_value(ACCEPT), None);
        }
    }
}
