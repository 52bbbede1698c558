//! Parses the heads of messages. A head is scanned line by line as it arrives, and parsed once it is complete.

use std::mem::MaybeUninit;

use evenkeel_core::model::bounds::{HEAD_BYTES_MAX, HEAD_FIELDS_MAX, HOST_BYTES_MAX, TARGET_BYTES_MAX};
use httparse::{Header, Status};

use super::error::{ProtocolError, Tolerance};
use super::framing;
use crate::http::fields::{Fields, KnownField, is_field_value, is_token, is_token_byte, list_elements};
use crate::http::message::{Length, Method, RequestError, RequestHead};

/// Maximum number of empty lines that are ignored before a request line (RFC 9112 section 2.2 recommends at least one).
const LEADING_EMPTY_LINES_MAX: usize = 4;

/// Finds the end of a message head that arrives in pieces. Each byte is scanned only once.
#[derive(Debug, Default)]
pub(crate) struct HeadScanner {
    /// Number of bytes of the head that were already scanned.
    seen: usize,
    /// Position in the head at which the current line begins.
    line_start: usize,
    /// The tolerance for errors in the line breaks of the head.
    tolerance: Tolerance,
    /// True if the first line of the head ends with LF and not with CR LF.
    expects_bare_line_feeds: bool,
    /// True if a later line ends differently from the first.
    is_mixed: bool,
}

/// The result of searching for the end of a message head.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum ScanResult {
    /// The head is incomplete.
    More,
    /// The head is complete, and has this many bytes.
    Whole(usize),
    /// A line of the head ends with LF and not with CR LF, which is not tolerated there.
    BareLineFeed,
    /// The head exceeds its maximum size.
    TooLong,
}

impl HeadScanner {
    /// Creates a scanner for the head of a node's response.
    pub(super) fn for_response(tolerance: Tolerance) -> Self {
        Self {
            tolerance,
            ..Self::default()
        }
    }

    /// Returns the error in the line breaks of the head that was tolerated.
    pub(super) fn tolerated_error(&self) -> Option<ProtocolError> {
        match (self.expects_bare_line_feeds, self.is_mixed) {
            (_, true) => Some(ProtocolError::MixedLineEnds),
            (true, false) => Some(ProtocolError::LineFeeds),
            (false, false) => None,
        }
    }

    /// Searches the new bytes in `input` for the end of the head. `input` begins at the start of the head.
    pub(crate) fn find_head_end(&mut self, input: &[u8]) -> ScanResult {
        while let Some(offset) = memchr::memchr(b'\n', &input[self.seen..]) {
            let line_feed = self.seen + offset;
            let is_bare = line_feed == 0 || input[line_feed - 1] != b'\r';
            if is_bare != self.expects_bare_line_feeds {
                let is_tolerated = self.record_unexpected_line_end();
                if !is_tolerated {
                    return ScanResult::BareLineFeed;
                }
            }

            self.seen = line_feed + 1;
            let line_end = if is_bare { line_feed } else { line_feed - 1 };
            let is_empty = line_end == self.line_start;
            self.line_start = line_feed + 1;
            if line_feed >= HEAD_BYTES_MAX {
                return ScanResult::TooLong;
            }
            if is_empty {
                return ScanResult::Whole(self.seen);
            }
        }

        self.seen = input.len();
        if input.len() >= HEAD_BYTES_MAX {
            ScanResult::TooLong
        } else {
            ScanResult::More
        }
    }

    /// Records that the first line of the head ends with LF, or that a later one ends differently. Returns true if that
    /// is tolerated.
    fn record_unexpected_line_end(&mut self) -> bool {
        if self.line_start == 0 {
            self.expects_bare_line_feeds = true;
            self.tolerance >= Tolerance::Unambiguous
        } else {
            self.is_mixed = true;
            self.tolerance == Tolerance::Lenient
        }
    }
}

/// Returns the number of bytes in the empty lines before a request line. Returns an error if the following bytes cannot
/// be a request line.
pub(crate) fn leading_empty_lines_length(input: &[u8]) -> Result<usize, RequestError> {
    const TLS_HANDSHAKE_RECORD: u8 = 0x16;

    let mut rest = input;
    let mut lines = 0;
    while let Some(after) = rest.strip_prefix(b"\r\n") {
        rest = after;
        lines += 1;
    }
    if lines > LEADING_EMPTY_LINES_MAX {
        return Err(RequestError::bad_request("too many empty lines before the request"));
    }

    match rest {
        [] | [b'\r'] => Ok(input.len() - rest.len()),
        [first, ..] if is_token_byte(*first) => Ok(input.len() - rest.len()),
        [TLS_HANDSHAKE_RECORD, ..] => Err(RequestError::bad_request(
            "an HTTPS request was sent to a plain HTTP port",
        )),
        _ => Err(RequestError::bad_request("malformed request line")),
    }
}

/// Returns the error for a request head that is too long: either the request target or the whole head exceeds its
/// limit.
pub(crate) fn too_long_error(input: &[u8]) -> RequestError {
    let line_end = memchr::memchr(b'\n', input).unwrap_or(input.len());
    if line_end > TARGET_BYTES_MAX {
        RequestError::new(414, "request target is too long")
    } else {
        RequestError::new(431, "request head is too large")
    }
}

/// Parses the head of a request into `head`. It must be complete, and all lines must end with CR LF. `over_tls` is true
/// if the connection uses TLS.
pub(crate) fn parse_request(bytes: &[u8], over_tls: bool, head: &mut RequestHead) -> Result<(), RequestError> {
    // The memory is not initialized, so that a usual head does not pay for the maximum number of fields.
    let mut fields = [const { MaybeUninit::uninit() }; HEAD_FIELDS_MAX];
    let mut parsed = httparse::Request::new(&mut []);
    match parsed.parse_with_uninit_headers(bytes, &mut fields) {
        Ok(Status::Complete(length)) if length == bytes.len() => {}
        Ok(_) => return Err(RequestError::bad_request("malformed request head")),
        Err(httparse::Error::TooManyHeaders) => return Err(RequestError::new(431, "request head has too many fields")),
        Err(error) => {
            // httparse rejects HTTP/1.2 to 1.9, which must be read like HTTP/1.1.
            let line_end = memchr::memchr(b'\r', bytes).unwrap_or(bytes.len());
            let version_at = line_end.saturating_sub("HTTP/1.1".len());
            return match downgrade_to_http11(bytes, version_at) {
                Some(bytes) => parse_request(&bytes, over_tls, head),
                None => Err(explain_parse_error(bytes, error)),
            };
        }
    }
    let (Some(method), Some(target), Some(minor)) = (parsed.method, parsed.path, parsed.version) else {
        return Err(RequestError::bad_request("malformed request line"));
    };

    // httparse validates the fields. It may also skip or trim bytes of the request line, which is an error here.
    let line_length = method.len() + 1 + target.len() + " HTTP/1.1".len();
    if !bytes.starts_with(method.as_bytes()) || bytes.get(line_length..line_length + 2) != Some(b"\r\n") {
        return Err(RequestError::bad_request("malformed request line"));
    }
    if target.len() > TARGET_BYTES_MAX {
        return Err(RequestError::new(414, "request target is too long"));
    }

    head.method = Method::from_token(method.as_bytes());
    head.is_http10 = minor == 0;
    copy_fields(parsed.headers, &mut head.fields)?;
    parse_target(target.as_bytes(), over_tls, head)?;
    head.length = framing::request_body_length(head)?;
    parse_connection(head)?;
    parse_max_forwards(head)?;
    parse_expect(head)
}

/// Returns the reason why httparse rejected a head, in a form that is useful to the client.
fn explain_parse_error(bytes: &[u8], error: httparse::Error) -> RequestError {
    let line_end = memchr::memchr(b'\r', bytes).unwrap_or(bytes.len());
    let line = &bytes[..line_end];
    let mut words = line.split(|&byte| byte == b' ').skip(2);
    let is_version = matches!(words.next(), Some([b'H', b'T', b'T', b'P', b'/', major, b'.', minor])
        if major.is_ascii_digit() && minor.is_ascii_digit())
        && words.next().is_none();

    match error {
        httparse::Error::Version if is_version => RequestError::new(505, "HTTP version is not supported"),
        httparse::Error::HeaderName => RequestError::bad_request("malformed field name"),
        httparse::Error::HeaderValue => RequestError::bad_request("malformed field value"),
        _ => RequestError::bad_request("malformed request line"),
    }
}

/// Converts a head of HTTP/1.2 to 1.9 to HTTP/1.1. Minor versions do not change the framing, so a recipient treats a
/// message as the latest version that it supports (RFC 9110 section 2.5). No such version exists, so the cost of the
/// copy does not matter.
pub(super) fn downgrade_to_http11(bytes: &[u8], version_at: usize) -> Option<Vec<u8>> {
    let minor_at = version_at + "HTTP/1.".len();
    let is_later =
        bytes.get(version_at..minor_at) == Some(b"HTTP/1.") && matches!(bytes.get(minor_at), Some(b'2'..=b'9'));
    if !is_later {
        return None;
    }

    let mut bytes = bytes.to_vec();
    bytes[minor_at] = b'1';
    Some(bytes)
}

/// Copies parsed header fields to `fields`. Returns an error for malformed fields that httparse accepts.
pub(super) fn copy_fields(parsed: &[Header<'_>], fields: &mut Fields) -> Result<(), ProtocolError> {
    let text_bytes = parsed.iter().map(|field| field.name.len() + field.value.len()).sum();
    fields.clear();
    fields.reserve(parsed.len(), text_bytes);

    for field in parsed {
        if !is_token(field.name.as_bytes()) {
            return Err(ProtocolError::FieldName);
        }
        if !is_field_value(field.value) {
            return Err(ProtocolError::FieldValue);
        }
        fields.push(field.name.as_bytes(), field.value.trim_ascii());
    }
    Ok(())
}

/// Parses the request target (RFC 9112 section 3.2), and determines the host that the request is for.
fn parse_target(target: &[u8], over_tls: bool, head: &mut RequestHead) -> Result<(), RequestError> {
    if !is_request_target(target) {
        return Err(RequestError::bad_request("malformed request target"));
    }
    match head.method {
        // The forward proxy catches this error and serves the request, so `head` must have its fields by now.
        Method::Connect => return Err(RequestError::new(405, "CONNECT is not allowed")),
        // TRACE would show the client which fields the node gets.
        Method::Trace => return Err(RequestError::new(405, "TRACE is not allowed")),
        _ => {}
    }

    let host = single_host(head.fields.values(KnownField::Host))?;
    if host.is_none() && !head.is_http10 {
        return Err(RequestError::bad_request("the Host header is missing"));
    }

    head.target.clear();
    head.authority.clear();
    if target == b"*" && head.method != Method::Options {
        return Err(RequestError::bad_request(
            "the request target * is valid for OPTIONS only",
        ));
    }
    let is_absolute_form = target[0] != b'/' && target != b"*";
    if is_absolute_form {
        return parse_absolute_target(target, over_tls, head);
    }

    head.target.extend_from_slice(target);
    head.authority.extend_from_slice(host.unwrap_or_default());
    Ok(())
}

/// Returns the value of the `Host` header, if there is one. Fails if there are several, or if it is malformed.
fn single_host<'a>(mut values: impl Iterator<Item = &'a [u8]>) -> Result<Option<&'a [u8]>, RequestError> {
    let host = values.next();
    if values.next().is_some() {
        return Err(RequestError::bad_request("more than one Host header"));
    }
    if host.is_some_and(|host| !is_authority(host)) {
        return Err(RequestError::bad_request("malformed Host header"));
    }
    Ok(host)
}

/// Splits a target such as `http://example.com/a?b` into `head.authority` and `head.target`, which must be empty.
fn parse_absolute_target(target: &[u8], over_tls: bool, head: &mut RequestHead) -> Result<(), RequestError> {
    let Some(rest) = strip_scheme(target, if over_tls { b"https://" } else { b"http://" }) else {
        let error = if strip_scheme(target, b"https://").is_some() {
            RequestError::new(421, "an https URL was requested over a connection without TLS")
        } else if strip_scheme(target, b"http://").is_some() {
            RequestError::new(421, "an http URL was requested over a TLS connection")
        } else {
            RequestError::bad_request("malformed request target")
        };
        return Err(error);
    };

    // The target takes precedence over `Host` (RFC 9112 section 3.2.2). The node gets the host of the target.
    let end = rest
        .iter()
        .position(|byte| matches!(byte, b'/' | b'?'))
        .unwrap_or(rest.len());
    let (authority, path) = rest.split_at(end);
    if !is_authority(authority) {
        return Err(RequestError::bad_request("malformed request target"));
    }

    head.authority.extend_from_slice(authority);
    // OPTIONS without a path applies to the whole server (RFC 9112 section 3.2.4).
    let is_for_whole_server = path.is_empty() && head.method == Method::Options;
    if is_for_whole_server {
        head.target.push(b'*');
    } else if !path.starts_with(b"/") {
        head.target.push(b'/');
    }
    head.target.extend_from_slice(path);
    Ok(())
}

/// Returns true if the bytes can be a request target: they are not empty and contain only permitted characters.
pub(crate) fn is_request_target(target: &[u8]) -> bool {
    !target.is_empty() && target.iter().all(|&byte| (0x21..=0x7e).contains(&byte) && byte != b'#')
}

fn strip_scheme<'a>(target: &'a [u8], scheme: &[u8]) -> Option<&'a [u8]> {
    let (start, rest) = target.split_at_checked(scheme.len())?;
    start.eq_ignore_ascii_case(scheme).then_some(rest)
}

/// Returns true if the bytes are `uri-host [ ":" port ]` (RFC 9110 section 7.2), with a host and without user
/// information.
pub(crate) fn is_authority(bytes: &[u8]) -> bool {
    if let Some(rest) = bytes.strip_prefix(b"[") {
        let Some(end) = memchr::memchr(b']', rest) else {
            return false;
        };
        let is_ip = std::str::from_utf8(&rest[..end]).is_ok_and(|ip| ip.parse::<std::net::Ipv6Addr>().is_ok());
        return is_ip && is_port_suffix(&rest[end + 1..]);
    }

    let end = memchr::memchr(b':', bytes).unwrap_or(bytes.len());
    let (host, port) = bytes.split_at(end);
    is_name_or_ipv4(host) && is_port_suffix(port)
}

fn is_name_or_ipv4(host: &[u8]) -> bool {
    // Longer names, and names with two dots in a row, are invalid (RFC 1035 section 2.3.4). No route matches them, but
    // a node may read one as a name that a route protects.
    if host.len() > HOST_BYTES_MAX {
        return false;
    }

    let mut previous = b'.';
    for &byte in host {
        let is_empty_label = byte == b'.' && previous == b'.';
        let is_permitted = byte.is_ascii_alphanumeric() || b"-._~%!$&'()*+;=".contains(&byte);
        if is_empty_label || !is_permitted {
            return false;
        }
        previous = byte;
    }
    !host.is_empty()
}

/// Returns true if the bytes after a host are `[ ":" port ]`.
fn is_port_suffix(suffix: &[u8]) -> bool {
    match suffix {
        [] => true,
        [b':', digits @ ..] if digits.len() <= 5 && digits.iter().all(u8::is_ascii_digit) => {
            let number = digits
                .iter()
                .fold(0_u32, |number, digit| number * 10 + u32::from(digit - b'0'));
            number <= 65_535
        }
        _ => false,
    }
}

/// Parses `Connection` and `Upgrade` (RFC 9110 sections 7.6.1 and 7.8).
fn parse_connection(head: &mut RequestHead) -> Result<(), RequestError> {
    let options = head
        .fields
        .apply_connection_options()
        .ok_or(RequestError::bad_request("Connection lists too many options"))?;
    head.persistent = !options.close && (options.keep_alive || !head.is_http10);

    // After an upgrade to h2c, requests would bypass this proxy.
    head.upgrade = options.upgrade
        && !head.is_http10
        && list_elements(head.fields.values(KnownField::Upgrade)).next().is_some()
        && list_elements(head.fields.values(KnownField::Upgrade))
            .all(|protocol| !protocol.eq_ignore_ascii_case(b"h2c"));
    Ok(())
}

/// Parses `Max-Forwards` (RFC 9110 section 7.6.2), which only applies to OPTIONS and TRACE.
pub(crate) fn parse_max_forwards(head: &mut RequestHead) -> Result<(), RequestError> {
    head.max_forwards = None;
    if head.method != Method::Options {
        return Ok(());
    }

    for value in head.fields.values(KnownField::MaxForwards) {
        let is_number = !value.is_empty() && value.iter().all(u8::is_ascii_digit);
        if !is_number || head.max_forwards.is_some() {
            return Err(RequestError::bad_request("malformed Max-Forwards"));
        }

        // A larger number is forwarded as the largest one that fits. No path has that many proxies.
        let number = value.iter().fold(0_u32, |number, digit| {
            number.saturating_mul(10).saturating_add(u32::from(digit - b'0'))
        });
        head.max_forwards = Some(number);
    }
    Ok(())
}

/// Parses `Expect` (RFC 9110 section 10.1.1).
pub(crate) fn parse_expect(head: &mut RequestHead) -> Result<(), RequestError> {
    head.expects_continue = false;
    for expectation in list_elements(head.fields.values(KnownField::Expect)) {
        if !expectation.eq_ignore_ascii_case(b"100-continue") {
            return Err(RequestError::new(
                417,
                "the only supported value of Expect is 100-continue",
            ));
        }
        // RFC 9110 section 10.1.1: ignored in HTTP/1.0 and in requests without a body.
        head.expects_continue = !head.is_http10 && head.length != Length::None;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
