//! gRPC check: calls `grpc.health.v1.Health/Check`, the standard health protocol of gRPC, over HTTP/2 with prior
//! knowledge or over TLS.
//!
//! Its messages have only one field each, so they are encoded and decoded here: a protobuf library would be larger than
//! all checks together.

use std::pin::pin;
use std::time::{Duration, Instant};

use bytes::Bytes;
use h2::client::{Builder, Connection, SendRequest};
use h2::{Reason, RecvStream};
use http::header::{CONTENT_TYPE, TE, USER_AGENT};
use http::uri::{Authority, Scheme};
use http::{HeaderMap, Request, Response, StatusCode, Uri, Version};
use tokio::time::timeout;

use super::connect::{ProbeConnection, drive_until, open, with_deadline};
use super::error::{ProbeError, ProbePhase, sanitize_message};
use super::report::{ProbeMeasurements, ProbeSuccess};
use crate::http_client;
use crate::model::bounds::HEAD_BYTES_MAX;
use crate::model::{CheckTarget, GrpcCheck, GrpcStatus, Transport};
use crate::sys;
use crate::tls::{InnerProtocol, NodeTls};

const METHOD: &str = "/grpc.health.v1.Health/Check";
/// Maximum size of the response to a gRPC health check. It normally has two bytes; fields that later versions may add
/// are ignored.
const ANSWER_BYTES_MAX: usize = 1_024;
/// Size of the prefix of a gRPC message: a flag for compression, and the length.
const PREFIX_BYTES: usize = 5;
/// Maximum time to close the connection of a gRPC health check after the result is known.
const CLOSE_TIME_MAX: Duration = Duration::from_millis(100);

/// Runs a gRPC health check. Returns the result and the time at which it was known.
pub(super) async fn check(
    target: &CheckTarget,
    check: &GrpcCheck,
    tls: &NodeTls,
    deadline: Instant,
    measurements: &mut ProbeMeasurements,
) -> (Result<ProbeSuccess, ProbeError>, Instant) {
    let request = match build_request(target, deadline) {
        Ok(request) => request,
        Err(error) => return (Err(error), sys::now()),
    };
    let stream = match open(target, tls, InnerProtocol::Http2, deadline, measurements).await {
        Ok(stream) => stream,
        Err(error) => return (Err(error), sys::now()),
    };

    // The deadline may pass while the connection closes, which must not change a result that is known.
    let mut result_before_close = None;
    let outcome_or_timeout = with_deadline(deadline, ProbePhase::Answer, async {
        let (sender, connection) = start_http2(stream).await?;
        let mut connection = pin!(connection);

        let response = call_health_check(sender, request, &check.service);
        let outcome = drive_until(connection.as_mut(), response).await;
        result_before_close = Some((outcome.clone(), sys::now()));

        // Without any streams or senders, the connection sends GOAWAY and closes.
        let _ = timeout(CLOSE_TIME_MAX, connection).await;
        outcome
    })
    .await;
    result_before_close.unwrap_or_else(|| (outcome_or_timeout, sys::now()))
}

/// Runs the HTTP/2 handshake. Returns the sender of requests, and the connection, which the caller must poll.
async fn start_http2(stream: ProbeConnection) -> Result<(SendRequest<Bytes>, Connection<ProbeConnection>), ProbeError> {
    let mut builder = Builder::new();
    builder
        .enable_push(false)
        .max_header_list_size(u32::try_from(HEAD_BYTES_MAX).unwrap_or(u32::MAX));
    builder.handshake(stream).await.map_err(|error| convert_error(&error))
}

fn build_request(target: &CheckTarget, deadline: Instant) -> Result<Request<()>, ProbeError> {
    let local_error = |error: http::Error| ProbeError::Own(sanitize_message(error));
    let scheme = if target.transport == Transport::Plain {
        Scheme::HTTP
    } else {
        Scheme::HTTPS
    };
    let authority: Authority = target
        .authority
        .parse()
        .map_err(|error| local_error(http::Error::from(error)))?;
    let uri = Uri::builder()
        .scheme(scheme)
        .authority(authority)
        .path_and_query(METHOD)
        .build()
        .map_err(local_error)?;

    let left_ms = deadline.saturating_duration_since(sys::now()).as_millis().max(1);
    Request::post(uri)
        .version(Version::HTTP_2)
        .header(CONTENT_TYPE, "application/grpc")
        .header(TE, "trailers")
        .header("grpc-timeout", format!("{left_ms}m"))
        .header(USER_AGENT, http_client::USER_AGENT)
        .body(())
        .map_err(local_error)
}

/// Asks the server for the health of `service`, and converts its response into the result of the check.
async fn call_health_check(
    sender: SendRequest<Bytes>,
    request: Request<()>,
    service: &str,
) -> Result<ProbeSuccess, ProbeError> {
    let mut sender = sender.ready().await.map_err(|error| convert_error(&error))?;
    let (answer, mut request_body) = sender
        .send_request(request, false)
        .map_err(|error| convert_error(&error))?;
    request_body
        .send_data(encode_request(service).into(), true)
        .map_err(|error| convert_error(&error))?;

    let (head, mut body) = answer.await.map_err(|error| convert_error(&error))?.into_parts();
    let head = Response::from_parts(head, ());
    if head.status() != StatusCode::OK {
        return Err(ProbeError::Status(head.status().as_u16()));
    }
    let is_grpc = |kind: &http::HeaderValue| kind.as_bytes().starts_with(b"application/grpc");
    if !head.headers().get(CONTENT_TYPE).is_some_and(is_grpc) {
        return Err(ProbeError::Malformed("it is not a gRPC response".to_owned()));
    }
    // If a server rejects a call, the status is in the head of the response, without a body.
    if head.headers().contains_key(STATUS) {
        check_status(head.headers(), service)?;
    }

    let message = receive(&mut body).await?;
    let trailers = body.trailers().await.map_err(|error| convert_error(&error))?;
    check_status(&trailers.unwrap_or_default(), service)?;
    decode_response(&message)
}

/// Reads the message of a gRPC response, with its prefix.
async fn receive(body: &mut RecvStream) -> Result<Vec<u8>, ProbeError> {
    let mut message = Vec::new();
    while let Some(data) = body.data().await {
        let data = data.map_err(|error| convert_error(&error))?;
        let _ = body.flow_control().release_capacity(data.len());
        if message.len() + data.len() > ANSWER_BYTES_MAX {
            return Err(ProbeError::Malformed(format!(
                "it is longer than {ANSWER_BYTES_MAX} bytes"
            )));
        }
        message.extend_from_slice(&data);
    }
    Ok(message)
}

const STATUS: &str = "grpc-status";

/// Returns an error unless these headers or trailers of a gRPC response report success.
fn check_status(fields: &HeaderMap, service: &str) -> Result<(), ProbeError> {
    const OK: u8 = 0;
    const NOT_FOUND: u8 = 5;
    const UNIMPLEMENTED: u8 = 12;

    let code = fields
        .get(STATUS)
        .and_then(|code| code.to_str().ok())
        .and_then(|code| code.parse::<u8>().ok());
    let why = match code {
        Some(OK) => return Ok(()),
        None => return Err(ProbeError::Malformed("it has no valid grpc-status".to_owned())),
        Some(NOT_FOUND) => format!("the server does not know the service {service:?}"),
        Some(UNIMPLEMENTED) => "the server has no health service (grpc.health.v1)".to_owned(),
        Some(code) => {
            let message = fields
                .get("grpc-message")
                .map(|message| sanitize_message(String::from_utf8_lossy(message.as_bytes())));
            let message = message.map(|message| format!(": {message}")).unwrap_or_default();
            format!(
                "{}{message}",
                GrpcStatus::name_of(code.into()).unwrap_or("an unknown gRPC status")
            )
        }
    };
    Err(ProbeError::Declined(why))
}

/// Encodes a `HealthCheckRequest`. Field 1 is the service; it is left out if the name is empty, which stands for the
/// whole server.
fn encode_request(service: &str) -> Vec<u8> {
    let mut message = Vec::new();
    if !service.is_empty() {
        message.push(0x0a);
        encode_varint(service.len() as u64, &mut message);
        message.extend_from_slice(service.as_bytes());
    }
    let length = u32::try_from(message.len()).unwrap_or(u32::MAX).to_be_bytes();
    [&[0], &length[..], &message].concat()
}

/// Decodes a `HealthCheckResponse`. Field 1 is the status.
fn decode_response(answer: &[u8]) -> Result<ProbeSuccess, ProbeError> {
    let malformed = |why: &str| ProbeError::Malformed(why.to_owned());
    let (&[compressed, a, b, c, d], message) = answer
        .split_first_chunk::<PREFIX_BYTES>()
        .ok_or_else(|| malformed("it has no message"))?;
    if compressed != 0 || usize::try_from(u32::from_be_bytes([a, b, c, d])) != Ok(message.len()) {
        return Err(malformed("its message is incomplete"));
    }
    match decode_status(message).ok_or_else(|| malformed("its message cannot be read"))? {
        1 => Ok(ProbeSuccess::Well("SERVING".to_owned())),
        0 => Err(ProbeError::Unwell("UNKNOWN".to_owned())),
        2 => Err(ProbeError::Unwell("NOT_SERVING".to_owned())),
        3 => Err(ProbeError::Unwell("SERVICE_UNKNOWN".to_owned())),
        other => Err(ProbeError::Unwell(other.to_string())),
    }
}

/// Returns the last value of field 1 in a protobuf message, as protobuf requires, and ignores all other fields. Returns
/// `None` if the message is invalid.
fn decode_status(mut message: &[u8]) -> Option<u64> {
    const VARINT: u64 = 0;
    const FIXED_64: u64 = 1;
    const LENGTH_DELIMITED: u64 = 2;
    const FIXED_32: u64 = 5;

    let mut status = 0;
    while !message.is_empty() {
        let key = decode_varint(&mut message)?;
        let field_number = key >> 3;
        let wire_type = key & 7;
        if field_number == 0 {
            return None;
        }

        let skipped_bytes = match wire_type {
            VARINT => {
                let value = decode_varint(&mut message)?;
                if field_number == 1 {
                    status = value;
                }
                0
            }
            FIXED_64 => 8,
            LENGTH_DELIMITED => usize::try_from(decode_varint(&mut message)?).ok()?,
            FIXED_32 => 4,
            _ => return None,
        };
        message = message.get(skipped_bytes..)?;
    }
    Some(status)
}

/// Appends a number in protobuf's encoding: seven bits per byte, the lowest first.
fn encode_varint(mut number: u64, out: &mut Vec<u8>) {
    while number >= 0x80 {
        out.push(u8::try_from(number & 0x7f).unwrap_or_default() | 0x80);
        number >>= 7;
    }
    out.push(u8::try_from(number).unwrap_or_default());
}

fn decode_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let (&byte, rest) = bytes.split_first()?;
        *bytes = rest;
        number |= u64::from(byte & 0x7f).checked_shl(shift)?;
        if byte & 0x80 == 0 {
            return Some(number);
        }
    }
    None
}

fn convert_error(error: &h2::Error) -> ProbeError {
    if let Some(broken) = error.get_io() {
        return ProbeError::from_io(broken, ProbePhase::Answer);
    }
    match error.reason() {
        Some(Reason::NO_ERROR | Reason::CANCEL | Reason::REFUSED_STREAM) => ProbeError::Closed(ProbePhase::Answer),
        _ => ProbeError::Malformed(sanitize_message(error)),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_request_is_encoded_as_protobuf() {
        assert_eq!(encode_request(""), [0, 0, 0, 0, 0]);
        assert_eq!(encode_request("ab"), [0, 0, 0, 0, 4, 0x0a, 2, b'a', b'b']);
        let long = encode_request(&"x".repeat(300));
        assert_eq!(long[..8], [0, 0, 0, 1, 47, 0x0a, 0xac, 2]);
    }

    #[test]
    fn a_response_has_a_status_and_maybe_unknown_fields() {
        let decode = |message: &[u8]| {
            let length = u32::try_from(message.len()).unwrap().to_be_bytes();
            decode_response(&[&[0], &length[..], message].concat())
        };
        assert_eq!(decode(&[8, 1]), Ok(ProbeSuccess::Well("SERVING".into())));
        assert_eq!(
            decode(&[]),
            Err(ProbeError::Unwell("UNKNOWN".into())),
            "an omitted field means 0"
        );
        assert_eq!(decode(&[8, 2]), Err(ProbeError::Unwell("NOT_SERVING".into())));
        assert_eq!(decode(&[8, 3]), Err(ProbeError::Unwell("SERVICE_UNKNOWN".into())));
        assert_eq!(decode(&[8, 99]), Err(ProbeError::Unwell("99".into())));
        let with_unknown_fields = [
            0x12, 2, 8, 2, 0x1d, 1, 2, 3, 4, 0x21, 1, 2, 3, 4, 5, 6, 7, 8, 8, 1, 0x28, 0xff, 1,
        ];
        assert_eq!(decode(&with_unknown_fields), Ok(ProbeSuccess::Well("SERVING".into())));
        for malformed in [
            &[8][..],
            &[0x12, 9, 1],
            &[0, 1],
            &[0x0b],
            &[0xff; 11],
            &[0x0a, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1],
        ] {
            assert!(
                matches!(decode(malformed), Err(ProbeError::Malformed(_))),
                "{malformed:?}"
            );
        }
        assert!(
            decode_response(&[0, 0, 0, 0]).is_err()
                && decode_response(&[1, 0, 0, 0, 2, 8, 1]).is_err()
                && decode_response(&[0, 0, 0, 0, 9, 8, 1]).is_err()
        );
    }

    #[test]
    fn grpc_errors_have_readable_messages() {
        let error_text = |fields: &[(&'static str, &str)]| {
            let fields = fields
                .iter()
                .map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
            check_status(&fields.collect(), "shop").unwrap_err().to_string()
        };
        assert_eq!(
            error_text(&[(STATUS, "5")]),
            "response: the server does not know the service \"shop\""
        );
        assert!(error_text(&[(STATUS, "12")]).contains("no health service"));
        assert_eq!(
            error_text(&[(STATUS, "14"), ("grpc-message", "not now")]),
            "response: UNAVAILABLE: not now"
        );
        assert!(
            error_text(&[(STATUS, "x")]).contains("no valid grpc-status")
                && error_text(&[]).contains("no valid grpc-status")
        );
        assert!(error_text(&[(STATUS, "77")]).contains("unknown gRPC status"));
    }

    proptest! {
        #[test]
        fn decoding_any_bytes_does_not_panic(bytes: Vec<u8>) {
            let _ = (decode_response(&bytes), decode_status(&bytes));
        }
    }
}
