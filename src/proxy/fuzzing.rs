//! Decoders of untrusted bytes in this crate. Compiled only for tests and with `--cfg fuzzing`.

use evenkeel_core::model::{ConnectionInfo, ProxyHeader, ProxyVersion};
use evenkeel_testing::Target;

use super::first_bytes::client_hello::{find_server_name, sample_hello};
use super::forward_proxy::fuzzing::{check_request, sample_requests};
use super::http::body::{DecodeStep, Decoder};
use super::http::fields::Fields;
use super::http::h1::error::{ProtocolError, Tolerance};
use super::http::h1::head::{self, HeadScanner, ScanResult};
use super::http::h1::response::ResponseReader;
use super::http::h2::fuzzing as h2;
use super::http::message::{Length, RequestHead, ResponseHead};

/// All decoders under test.
pub const TARGETS: [Target; 5] = [
    Target {
        name: "proxy_request",
        run: check_request,
        samples: sample_requests,
    },
    Target {
        name: "first_bytes",
        run: check_first_bytes,
        samples: sample_first_bytes,
    },
    Target {
        name: "h1_head",
        run: check_head,
        samples: sample_heads,
    },
    Target {
        name: "chunked",
        run: check_chunked_body,
        samples: sample_chunked_bodies,
    },
    Target {
        name: "h2_frames",
        run: h2::check_frames,
        samples: h2::sample_frames,
    },
];

/// Checks that a PROXY header and a ClientHello are parsed alike whether they arrive at once or byte by byte.
fn check_first_bytes(bytes: &[u8]) {
    let starts = || (0..=bytes.len()).map(|end| &bytes[..end]);
    assert_eq!(starts().find_map(ProxyHeader::parse), ProxyHeader::parse(bytes));
    assert_eq!(starts().find_map(find_server_name), find_server_name(bytes));
}

fn sample_first_bytes() -> Vec<Vec<u8>> {
    let addresses = ConnectionInfo::new(([203, 0, 113, 7], 5_000).into(), ([192, 0, 2, 1], 443).into());
    let info = ConnectionInfo {
        server_name: Some("a.test".into()),
        ..addresses
    };
    let header = |version: ProxyVersion| version.header(Some(&info));
    vec![
        header(ProxyVersion::V1),
        header(ProxyVersion::V2),
        sample_hello(Some("a.test"), 200),
    ]
}

/// Checks that the head of a request or response is parsed alike whether it arrives at once or byte by byte.
fn check_head(bytes: &[u8]) {
    let whole = HeadScanner::default().find_head_end(bytes);
    let mut piecewise = HeadScanner::default();
    let met = (1..=bytes.len())
        .map(|end| piecewise.find_head_end(&bytes[..end]))
        .find(|scanned| *scanned != ScanResult::More);
    assert_eq!(
        met.unwrap_or(ScanResult::More),
        if bytes.is_empty() { ScanResult::More } else { whole }
    );

    let _ = head::leading_empty_lines_length(bytes);
    let _ = head::too_long_error(bytes);
    for tolerance in TOLERANCES {
        assert_eq!(
            read_response_head(bytes, bytes.len().max(1), tolerance),
            read_response_head(bytes, 1, tolerance)
        );
    }

    let ScanResult::Whole(length) = whole else { return };
    assert!(length <= bytes.len());
    let mut request = RequestHead::default();
    let _ = head::parse_request(&bytes[..length], false, &mut request);
}

const TOLERANCES: [Tolerance; 3] = [Tolerance::Strict, Tolerance::Unambiguous, Tolerance::Lenient];

/// Returns the length of a response head that arrives in pieces of `piece_length` bytes, and the length of the body;
/// `None`: the head is incomplete.
fn read_response_head(
    bytes: &[u8],
    piece_length: usize,
    tolerance: Tolerance,
) -> Result<Option<(usize, Length)>, ProtocolError> {
    let mut reader = ResponseReader::new(tolerance);
    let mut head = ResponseHead::default();
    let mut end = 0;
    while end < bytes.len() {
        end = (end + piece_length).min(bytes.len());
        if let Some(length) = reader.read_head(&bytes[..end], &RequestHead::default(), &mut head)? {
            return Ok(Some((length, head.length)));
        }
    }
    Ok(None)
}

fn sample_heads() -> Vec<Vec<u8>> {
    [
        "GET /a?b HTTP/1.1\r\nHost: example.com\r\nAccept: */*\r\n\r\n",
        "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\nConnection: close, x\r\n\r\n",
        "HTTP/1.1 200 OK\r\nContent-Length: 5\r\nConnection: keep-alive\r\n\r\n",
    ]
    .map(|head| head.as_bytes().to_vec())
    .into()
}

/// Checks that a chunked body is decoded alike whether it arrives at once or byte by byte.
fn check_chunked_body(bytes: &[u8]) {
    for tolerance in TOLERANCES {
        assert_eq!(
            decode_chunked_body(bytes, bytes.len().max(1), tolerance),
            decode_chunked_body(bytes, 1, tolerance)
        );
    }
}

fn sample_chunked_bodies() -> Vec<Vec<u8>> {
    [
        "5\r\nhello\r\n0\r\n\r\n",
        "1;a=b\r\nx\r\nA\r\n0123456789\r\n0\r\nChecksum: 1\r\n\r\n",
    ]
    .map(|body| body.as_bytes().to_vec())
    .into()
}

/// Returns the data and trailers of a chunked body that arrives in pieces of `piece_length` bytes; `None`: it is
/// invalid or incomplete.
fn decode_chunked_body(bytes: &[u8], piece_length: usize, tolerance: Tolerance) -> Option<(Vec<u8>, Vec<u8>)> {
    let mut decoder = Decoder::for_response(Length::Chunked, tolerance);
    let mut data = Vec::new();
    let mut trailers = Fields::default();

    let mut start = 0;
    let mut end = piece_length.min(bytes.len());
    loop {
        match decoder.decode_next(&bytes[start..end], &mut trailers).ok()? {
            DecodeStep::Data { skip, len } => {
                start += skip;
                data.extend_from_slice(&bytes[start..start + len]);
                start += len;
            }
            DecodeStep::End { .. } => {
                let trailer_bytes = trailers.iter().flat_map(|field| [field.name, field.value].concat());
                return Some((data, trailer_bytes.collect()));
            }
            DecodeStep::More { skip } => {
                start += skip;
                if end == bytes.len() {
                    return None;
                }
                end = (end + piece_length).min(bytes.len());
            }
        }
    }
}

#[cfg(test)]
#[test]
fn decoders_accept_any_bytes_without_a_panic() {
    evenkeel_testing::check_decoders(&TARGETS);
}
