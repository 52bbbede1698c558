//! Writes the head of a message field by field, in the version of HTTP that its receiver uses.

use evenkeel_core::model::Scheme;

use super::fields::{Field, Fields};
use super::h2::hpack;
use super::message::HttpVersion;

/// Writes one head: its first line, its fields and its end, in this order.
pub(crate) struct HeadWriter<'o> {
    out: &'o mut Vec<u8>,
    receiver_version: HttpVersion,
}

impl<'o> HeadWriter<'o> {
    /// Creates a writer for a receiver that uses this version.
    pub(crate) fn new(receiver_version: HttpVersion, out: &'o mut Vec<u8>) -> Self {
        Self { out, receiver_version }
    }

    /// Writes a trailer section, which is a head without a first line.
    pub(crate) fn write_trailers(trailers: &Fields, receiver_version: HttpVersion, out: &'o mut Vec<u8>) {
        let mut writer = Self::new(receiver_version, out);
        for field in trailers.iter() {
            writer.field(field.name, field.value);
        }
        writer.end();
    }

    /// Returns the version that the receiver uses.
    pub(crate) fn receiver_version(&self) -> HttpVersion {
        self.receiver_version
    }

    /// Begins a request.
    pub(crate) fn request_line(&mut self, method: &[u8], scheme: Scheme, host: &[u8], target: &[u8]) {
        if self.receiver_version.is_http2() {
            self.field(b":method", method);
            self.field(b":scheme", scheme.as_str().as_bytes());
            self.field(b":authority", host);
            self.field(b":path", target);
            return;
        }

        self.out.extend_from_slice(method);
        self.out.push(b' ');
        self.out.extend_from_slice(target);
        self.out.extend_from_slice(b" HTTP/1.1\r\n");
        self.field(b"Host", host);
    }

    /// Begins a response.
    pub(crate) fn status_line(&mut self, status: u16, reason: &[u8]) {
        // Formatting a number takes longer than the rest of the line. A status has three digits.
        let digits = [100, 10, 1].map(|place| b"0123456789"[usize::from(status / place % 10)]);
        if self.receiver_version.is_http2() {
            return hpack::encode_status(&digits, self.out);
        }

        self.out.extend_from_slice(b"HTTP/1.1 ");
        self.out.extend_from_slice(&digits);
        self.out.push(b' ');
        self.out.extend_from_slice(reason);
        self.out.extend_from_slice(b"\r\n");
    }

    /// Writes a field.
    #[inline]
    pub(crate) fn field(&mut self, name: &[u8], value: &[u8]) {
        self.field_with(name, |out| out.extend_from_slice(value));
    }

    /// Writes a field whose value the function `value` appends.
    #[inline]
    pub(crate) fn field_with(&mut self, name: &[u8], value: impl FnOnce(&mut Vec<u8>)) {
        if self.receiver_version.is_http2() {
            return hpack::encode_field(name, value, self.out);
        }
        self.out.extend_from_slice(name);
        self.out.extend_from_slice(b": ");
        value(self.out);
        self.out.extend_from_slice(b"\r\n");
    }

    /// Writes a field of a received message. Names in HTTP/2 have only small letters, but some programs for HTTP/1.1
    /// find only `Content-Length`, so each word gets a capital.
    pub(crate) fn forwarded_field(&mut self, field: Field<'_>, sender_version: HttpVersion) {
        let start = self.out.len();
        self.field(field.name, field.value);
        if sender_version.is_http2() && !self.receiver_version.is_http2() {
            capitalize(&mut self.out[start..start + field.name.len()]);
        }
    }

    /// Writes a field about the connection. HTTP/2 has none (RFC 9113 section 8.2.2).
    pub(crate) fn connection_field(&mut self, name: &[u8], value: &[u8]) {
        if !self.receiver_version.is_http2() {
            self.field(name, value);
        }
    }

    /// Ends the head.
    pub(crate) fn end(self) {
        if !self.receiver_version.is_http2() {
            self.out.extend_from_slice(b"\r\n");
        }
    }
}

/// Gives each word of a field name a capital, as in `Last-Modified`.
fn capitalize(name: &mut [u8]) {
    let mut begins_word = true;
    for byte in name {
        if begins_word {
            byte.make_ascii_uppercase();
        }
        begins_word = *byte == b'-';
    }
}
