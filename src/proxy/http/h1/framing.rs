//! Determines the length of a message body (RFC 9112 section 6.3). Only fields with a single possible meaning are
//! accepted.

use super::error::{ProtocolError, Tolerance};
use crate::http::fields::{Fields, KnownField, list_elements};
use crate::http::message::{Length, Method, RequestError, RequestHead, ResponseHead};

/// Maximum number of digits in `Content-Length`. Longer numbers may exceed 64 bits, and do not occur in practice.
const LENGTH_DIGITS_MAX: usize = 18;
/// The transfer codings that can precede `chunked` in a valid message.
const COMPRESSIONS: [&[u8]; 7] = [
    b"gzip",
    b"x-gzip",
    b"deflate",
    b"compress",
    b"x-compress",
    b"br",
    b"zstd",
];

/// Returns the value of `Content-Length`, if it is present. Lists, signs and repeated fields are errors, even if all
/// values are equal: another program may use the first or the last one.
pub(crate) fn content_length(fields: &Fields) -> Result<Option<u64>, ProtocolError> {
    let mut values = fields.values(KnownField::ContentLength);
    let Some(value) = values.next() else { return Ok(None) };
    if values.next().is_some() {
        return Err(ProtocolError::RepeatedLength);
    }
    parse_number(value).map(Some).ok_or(ProtocolError::Length)
}

fn parse_number(digits: &[u8]) -> Option<u64> {
    let is_number = (1..=LENGTH_DIGITS_MAX).contains(&digits.len()) && digits.iter().all(u8::is_ascii_digit);
    if !is_number {
        return None;
    }
    let number = digits
        .iter()
        .fold(0_u64, |number, digit| number * 10 + u64::from(digit - b'0'));
    Some(number)
}

/// The `Content-Length` of a response.
struct ResponseLength {
    /// `None` if the field is absent or ignored.
    length: Option<u64>,
    tolerated: Option<ProtocolError>,
}

/// Returns the `Content-Length` of a response, and the error in it that was tolerated. Repeated equal lengths have a
/// single meaning (RFC 9112 section 6.3), and are replaced by one field. [`Tolerance::Lenient`] ignores a single field
/// that is not a number.
fn normalize_content_length(fields: &mut Fields, tolerance: Tolerance) -> Result<ResponseLength, ProtocolError> {
    let error = match content_length(fields) {
        Ok(length) => {
            return Ok(ResponseLength {
                length,
                tolerated: None,
            });
        }
        Err(error) => error,
    };

    if tolerance >= Tolerance::Unambiguous
        && let Some(length) = content_length_if_equal(fields)
    {
        fields.drop_field(b"content-length");
        fields.push(b"Content-Length", length.to_string().as_bytes());
        return Ok(ResponseLength {
            length: Some(length),
            tolerated: Some(ProtocolError::RepeatedLength),
        });
    }
    if error == ProtocolError::Length && tolerance == Tolerance::Lenient {
        fields.drop_field(b"content-length");
        return Ok(ResponseLength {
            length: None,
            tolerated: Some(error),
        });
    }
    Err(error)
}

/// Returns the length if all `Content-Length` fields, and all elements in them, have the same value.
fn content_length_if_equal(fields: &Fields) -> Option<u64> {
    let values = fields
        .values(KnownField::ContentLength)
        .flat_map(|value| value.split(|&byte| byte == b','));
    let mut lengths = values.map(|value| parse_number(value.trim_ascii()));
    let first = lengths.next()??;
    lengths.all(|length| length == Some(first)).then_some(first)
}

enum TransferCoding {
    /// `Transfer-Encoding` is exactly `chunked`, once.
    Chunked,
    /// `Transfer-Encoding` has `chunked` after another coding, which this proxy does not decode.
    Compressed,
    Malformed,
}

/// Classifies the `Transfer-Encoding` of a message. Returns `None` if there is no such field.
fn parse_transfer_coding(fields: &Fields) -> Option<TransferCoding> {
    let mut values = fields.values(KnownField::TransferEncoding);
    let value = values.next()?;
    if values.next().is_some() {
        return Some(TransferCoding::Malformed);
    }
    if value.eq_ignore_ascii_case(b"chunked") {
        return Some(TransferCoding::Chunked);
    }

    let is_compression = |coding: &[u8]| COMPRESSIONS.iter().any(|name| coding.eq_ignore_ascii_case(name));
    let mut codings: Vec<&[u8]> = value.split(|&byte| byte == b',').map(<[u8]>::trim_ascii).collect();
    let last = codings.pop().unwrap_or_default();
    let is_compressed = !codings.is_empty() && codings.iter().all(|coding| is_compression(coding));
    if is_compressed && last.eq_ignore_ascii_case(b"chunked") {
        Some(TransferCoding::Compressed)
    } else {
        Some(TransferCoding::Malformed)
    }
}

/// Returns true if `Transfer-Encoding` contains `chunked` at least once, and false if it contains no coding. Returns
/// `None` if it contains any other coding.
fn is_chunked_leniently(fields: &Fields) -> Option<bool> {
    let mut is_chunked = false;
    for coding in list_elements(fields.values(KnownField::TransferEncoding)) {
        if coding.eq_ignore_ascii_case(b"chunked") {
            is_chunked = true;
        } else if !coding.eq_ignore_ascii_case(b"identity") {
            return None;
        }
    }
    Some(is_chunked)
}

/// Returns the length of a request body.
pub(crate) fn request_body_length(head: &RequestHead) -> Result<Length, RequestError> {
    let length = content_length(&head.fields)?;
    match (parse_transfer_coding(&head.fields), length) {
        (None, None | Some(0)) => Ok(Length::None),
        (None, Some(length)) => Ok(Length::Counted(length)),
        (Some(_), _) if head.is_http10 => Err(ProtocolError::CodingInHttp10.into()),
        (Some(_), Some(_)) => Err(ProtocolError::LengthAndCoding.into()),
        (Some(TransferCoding::Chunked), None) => Ok(Length::Chunked),
        (Some(TransferCoding::Compressed), None) => Err(RequestError::new(501, "transfer coding is not supported")),
        (Some(TransferCoding::Malformed), None) => Err(RequestError::bad_request("malformed Transfer-Encoding")),
    }
}

/// Stores the length of a response body in `head`, and returns the error that was tolerated for it.
pub(crate) fn set_response_body_length(
    request: &RequestHead,
    is_http10: bool,
    tolerance: Tolerance,
    head: &mut ResponseHead,
) -> Result<Option<ProtocolError>, ProtocolError> {
    let tolerate_if_lenient = |error: ProtocolError| {
        if tolerance == Tolerance::Lenient {
            Ok(Some(error))
        } else {
            Err(error)
        }
    };

    let ResponseLength { length, mut tolerated } = normalize_content_length(&mut head.fields, tolerance)?;
    let coding = parse_transfer_coding(&head.fields);
    if coding.is_some() && is_http10 {
        tolerated = tolerate_if_lenient(ProtocolError::CodingInHttp10)?;
    }
    if coding.is_some() && length.is_some() {
        tolerated = tolerate_if_lenient(ProtocolError::LengthAndCoding)?;
    }

    let is_chunked = match coding {
        None => false,
        Some(TransferCoding::Chunked) => true,
        Some(TransferCoding::Compressed | TransferCoding::Malformed) => {
            let is_chunked = is_chunked_leniently(&head.fields).ok_or(ProtocolError::UnsupportedCoding)?;
            tolerated = tolerate_if_lenient(ProtocolError::Coding)?;
            is_chunked
        }
    };

    // `chunked` takes precedence over a length (RFC 9112 section 6.3), which is not forwarded then.
    let framing = match length {
        _ if is_chunked => Length::Chunked,
        Some(length) => Length::Counted(length),
        None => Length::UntilClose,
    };
    apply_response_framing(request, framing, head);
    Ok(tolerated)
}

/// Stores the `framing` that the fields of a response announce, unless its status or the method rules out a body.
fn apply_response_framing(request: &RequestHead, framing: Length, head: &mut ResponseHead) {
    if head.status < 200 || head.status == 204 {
        // These responses have no body and must not have a length, not even in response to HEAD (RFC 9110 section 8.6).
        head.length = Length::None;
        head.declared_length = None;
        return;
    }

    head.declared_length = match framing {
        Length::Counted(length) => Some(length),
        _ => None,
    };
    let omits_body = request.method == Method::Head || head.status == 304;
    head.length = if omits_body { Length::None } else { framing };
    if head.length == Length::UntilClose {
        head.persistent = false;
    }
}
