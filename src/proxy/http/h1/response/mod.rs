//! Parses the heads of responses from nodes. [`Tolerance`] defines which errors in them are tolerated. The errors are
//! never forwarded, because the client gets a new head that is written from the parsed one.
//!
//! An empty line before the response, the same `Content-Length` twice, and a head whose lines all end with LF have one
//! meaning, so they are always tolerated. With `accept_invalid_responses`, chunks take precedence over
//! `Content-Length`, a length that is not a number and the coding `identity` are ignored, and a status such as `404.7`
//! is cut to its first part. An invalid field is left out, unless its name is empty or contains white space, it
//! contains NUL or CR, or it is about the length of the body. The connection is closed after such a response.

use std::mem::MaybeUninit;

use evenkeel_core::model::Pool;
use evenkeel_core::model::bounds::HEAD_FIELDS_MAX;
use httparse::{ParserConfig, Status};

use super::error::{ProtocolError, Tolerance};
use super::framing;
use super::head::{HeadScanner, ScanResult, copy_fields, downgrade_to_http11};
use crate::http::fields::{KnownField, is_field_value, is_token, list_elements};
use crate::http::message::{HttpVersion, RequestHead, ResponseHead};

/// The highest valid status code (RFC 9110 section 15).
const STATUS_MAX: u16 = 599;

/// Reads the heads of all responses to one request, interim and final, as they arrive.
#[derive(Debug)]
pub(crate) struct ResponseReader {
    tolerance: Tolerance,
    scan: HeadScanner,
    tolerated: Option<ProtocolError>,
}

impl ResponseReader {
    pub(crate) fn new(tolerance: Tolerance) -> Self {
        Self {
            tolerance,
            scan: HeadScanner::for_response(tolerance),
            tolerated: None,
        }
    }

    /// Creates a reader that tolerates the errors that the settings of a pool allow.
    pub(crate) fn for_pool(pool: &Pool) -> Self {
        Self::new(Tolerance::for_pool(pool))
    }

    /// Reads the response head at the start of `input` into `head` and returns its length. Returns `None` if it is
    /// incomplete.
    pub(crate) fn read_head(
        &mut self,
        input: &[u8],
        request: &RequestHead,
        head: &mut ResponseHead,
    ) -> Result<Option<usize>, ProtocolError> {
        if input.starts_with(b"\r") {
            return self.read_after_empty_line(input, request, head);
        }

        self.check_protocol(input)?;
        let length = match self.scan.find_head_end(input) {
            ScanResult::More => return Ok(None),
            ScanResult::Whole(length) => length,
            ScanResult::BareLineFeed => return Err(ProtocolError::MixedLineEnds),
            ScanResult::TooLong => return Err(ProtocolError::HeadTooLong),
        };
        let tolerated = parse_with_tolerance(&input[..length], request, self.tolerance, head)?;

        self.tolerated = self.tolerated.or(tolerated).or(self.scan.tolerated_error());
        self.scan = HeadScanner::for_response(self.tolerance);
        // A tolerated error leaves doubt about where the response ends, so the connection is not reused.
        head.persistent &= self.tolerated.is_none();
        Ok(Some(length))
    }

    /// Fails as soon as the first bytes show that `input` is no response of HTTP/1. A lenient reader also accepts
    /// later versions.
    fn check_protocol(&self, input: &[u8]) -> Result<(), ProtocolError> {
        const START: &[u8] = b"HTTP/1.";
        if input.starts_with(START) || START.starts_with(input) {
            return Ok(());
        }

        match input.strip_prefix(b"HTTP/") {
            Some([b'2'..=b'9', ..]) if self.tolerance == Tolerance::Lenient => Ok(()),
            Some([b'2'..=b'9', ..]) => Err(ProtocolError::Version),
            _ => Err(ProtocolError::NotHttp),
        }
    }

    /// Reads a response head after an empty line.
    fn read_after_empty_line(
        &mut self,
        input: &[u8],
        request: &RequestHead,
        head: &mut ResponseHead,
    ) -> Result<Option<usize>, ProtocolError> {
        const EMPTY_LINE: &[u8] = b"\r\n";

        let Some(rest) = input.strip_prefix(EMPTY_LINE) else {
            return if input == b"\r" {
                Ok(None)
            } else {
                Err(ProtocolError::NotHttp)
            };
        };
        if rest.starts_with(b"\r") {
            return Err(ProtocolError::NotHttp);
        }

        self.tolerated = self.tolerated.or(Some(ProtocolError::EmptyLine));
        let length = self.read_head(rest, request, head)?;
        Ok(length.map(|length| EMPTY_LINE.len() + length))
    }

    /// Returns the first error that was tolerated in the response heads so far.
    pub(crate) fn tolerated_error(&self) -> Option<ProtocolError> {
        self.tolerated
    }
}

/// Parses a complete response head into `head`, and returns the error that was tolerated. `request` is the request to
/// the node.
fn parse_with_tolerance(
    bytes: &[u8],
    request: &RequestHead,
    tolerance: Tolerance,
    head: &mut ResponseHead,
) -> Result<Option<ProtocolError>, ProtocolError> {
    let is_lenient = tolerance == Tolerance::Lenient;
    let (minor_version, mut tolerated) = match parse_lines_and_version(bytes, head) {
        Ok(minor_version) => (minor_version, None),
        Err(error) if is_lenient => (repair_and_parse(bytes, error, head)?, Some(error)),
        Err(error) => return Err(error),
    };

    if head.status > STATUS_MAX {
        if !is_lenient {
            return Err(ProtocolError::StatusCode);
        }
        tolerated = tolerated.or(Some(ProtocolError::StatusCode));
    }

    let options = head
        .fields
        .apply_connection_options()
        .ok_or(ProtocolError::TooManyConnectionOptions)?;
    head.persistent = !options.close && (options.keep_alive || minor_version == 1) && !asks_for_connection_login(head);
    let tolerated_in_framing = framing::set_response_body_length(request, minor_version == 0, tolerance, head)?;
    Ok(tolerated.or(tolerated_in_framing))
}

/// Repairs a head whose parsing has failed with `error`: first its status line, then its fields. Parses the result,
/// and returns the minor version of HTTP.
fn repair_and_parse(bytes: &[u8], error: ProtocolError, head: &mut ResponseHead) -> Result<u8, ProtocolError> {
    if !matches!(error, ProtocolError::Version | ProtocolError::StatusLine) {
        return repair_fields_and_parse(bytes, error, head);
    }

    let repaired = repair_status_line(bytes).ok_or(error)?;
    parse_lines_and_version(&repaired, head).or_else(|next_error| repair_fields_and_parse(&repaired, next_error, head))
}

/// Parses a head without its malformed fields, and returns the minor version of HTTP. Returns `error` if it is not
/// about a field.
fn repair_fields_and_parse(bytes: &[u8], error: ProtocolError, head: &mut ResponseHead) -> Result<u8, ProtocolError> {
    if !matches!(error, ProtocolError::FieldName | ProtocolError::FieldValue) {
        return Err(error);
    }

    let well_formed = remove_malformed_lines(bytes).ok_or(error)?;
    parse_lines_and_version(&well_formed, head)
}

/// Returns true if the node asks for a login by NTLM or Negotiate (RFC 4559). Such a login can apply to the connection,
/// and the node would take later requests there for those of the same user, whichever client sends them.
fn asks_for_connection_login(head: &ResponseHead) -> bool {
    if head.status != 401 {
        return false;
    }
    let fields = head
        .fields
        .iter()
        .filter(|field| field.name.eq_ignore_ascii_case(b"www-authenticate"));
    list_elements(fields.map(|field| field.value)).any(|challenge| {
        let scheme = challenge.split(|&byte| byte == b' ').next().unwrap_or_default();
        scheme.eq_ignore_ascii_case(b"ntlm") || scheme.eq_ignore_ascii_case(b"negotiate")
    })
}

/// Parses the status line and the fields of a response, and returns the minor version of HTTP.
fn parse_lines_and_version(bytes: &[u8], head: &mut ResponseHead) -> Result<u8, ProtocolError> {
    // The memory is not initialized, so that a usual head does not pay for the maximum number of fields.
    let mut fields = [const { MaybeUninit::uninit() }; HEAD_FIELDS_MAX];
    let mut parsed = httparse::Response::new(&mut []);
    match ParserConfig::default().parse_response_with_uninit_headers(&mut parsed, bytes, &mut fields) {
        Ok(Status::Complete(length)) if length == bytes.len() => {}
        Ok(_) => return Err(ProtocolError::Head),
        Err(httparse::Error::TooManyHeaders) => return Err(ProtocolError::TooManyFields),
        Err(httparse::Error::HeaderName) => return Err(ProtocolError::FieldName),
        Err(httparse::Error::HeaderValue) => return Err(ProtocolError::FieldValue),
        Err(_) => {
            // httparse rejects HTTP/1.2 to 1.9, which must be read like HTTP/1.1.
            return match downgrade_to_http11(bytes, 0) {
                Some(bytes) => parse_lines_and_version(&bytes, head),
                None if bytes.starts_with(b"HTTP/1.") => Err(ProtocolError::StatusLine),
                None => Err(ProtocolError::Version),
            };
        }
    }

    let (Some(status), Some(minor)) = (parsed.code, parsed.version) else {
        return Err(ProtocolError::StatusLine);
    };
    // httparse skips empty lines before the head. In data from a node, they are remains of another response.
    if !bytes.starts_with(b"HTTP/1.") || status < 100 {
        return Err(ProtocolError::StatusLine);
    }

    head.status = status;
    head.node_version = HttpVersion::Http1;
    head.reason.clear();
    head.reason
        .extend_from_slice(parsed.reason.unwrap_or_default().as_bytes());
    copy_fields(parsed.headers, &mut head.fields)?;
    Ok(minor)
}

/// Copies a response head with a valid status line. Returns `None` if the meaning of the line is not clear. It may have
/// any later version, more than one space before the status, and a code of two parts, such as `404.7` of IIS. A reason
/// phrase with control characters is left out.
fn repair_status_line(bytes: &[u8]) -> Option<Vec<u8>> {
    let line_feed = memchr::memchr(b'\n', bytes)?;
    let line = &bytes[..line_feed];
    let fields = &bytes[line_feed + 1..];
    let line = line.strip_suffix(b"\r").unwrap_or(line);
    if line.contains(&b'\r') {
        return None;
    }

    let (protocol, after_protocol) = line.split_at(memchr::memchr(b' ', line)?);
    let new_protocol = repair_protocol(protocol)?;

    let code_start = after_protocol.iter().position(|&byte| byte != b' ')?;
    let (code, after_code) = after_protocol[code_start..].split_at_checked(3)?;
    if !code.iter().all(u8::is_ascii_digit) || !matches!(after_code.first(), None | Some(b' ' | b'.')) {
        return None;
    }

    let reason = memchr::memchr(b' ', after_code).map_or(&[][..], |space| &after_code[space + 1..]);
    let reason = if is_field_value(reason) { reason } else { &[] };
    Some([new_protocol, b" ", code, b" ", reason, b"\r\n", fields].concat())
}

/// Keeps `HTTP/1.0`, and returns `HTTP/1.1` for any later version. Returns `None` for anything else.
fn repair_protocol(protocol: &[u8]) -> Option<&'static [u8]> {
    let version = std::str::from_utf8(protocol.strip_prefix(b"HTTP/")?).ok()?;
    let is_number = |text: &str| (1..=2).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_digit());
    let (major, minor) = version.split_once('.')?;
    if !is_number(major) || !is_number(minor) || major.starts_with('0') {
        return None;
    }

    Some(if version == "1.0" { b"HTTP/1.0" } else { b"HTTP/1.1" })
}

/// Copies a response head without its malformed lines. Returns `None` if one of them may change the meaning of the
/// head.
fn remove_malformed_lines(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut lines = bytes
        .split(|&byte| byte == b'\n')
        .map(|line| line.strip_suffix(b"\r").unwrap_or(line));

    let mut well_formed = Vec::with_capacity(bytes.len());
    well_formed.extend_from_slice(lines.next()?);
    well_formed.extend_from_slice(b"\r\n");
    for line in lines.filter(|line| !line.is_empty()) {
        if is_field_line(line) {
            well_formed.extend_from_slice(line);
            well_formed.extend_from_slice(b"\r\n");
        } else if !can_be_omitted(line) {
            return None;
        }
    }

    well_formed.extend_from_slice(b"\r\n");
    Some(well_formed)
}

fn is_field_line(line: &[u8]) -> bool {
    memchr::memchr(b':', line).is_some_and(|colon| is_token(&line[..colon]) && is_field_value(&line[colon + 1..]))
}

/// Returns true if a malformed line of a response head can be omitted: a second status line, or a field that does not
/// affect the framing. A name that contains white space may continue the previous field.
fn can_be_omitted(line: &[u8]) -> bool {
    let name = &line[..memchr::memchr(b':', line).unwrap_or(line.len())];
    let has_name = !name.is_empty() && !name.iter().any(|&byte| byte <= b' ' || byte == 0x7f);
    let is_about_framing = matches!(
        KnownField::from_name(name),
        KnownField::ContentLength | KnownField::TransferEncoding
    );
    let is_one_line = !line.iter().any(|&byte| matches!(byte, b'\0' | b'\r'));
    is_one_line && (line.starts_with(b"HTTP/") || (has_name && !is_about_framing))
}

#[cfg(test)]
mod tests;
