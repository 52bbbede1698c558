//! A received head or trailer section, with the checks of RFC 9113 section 8.2 and 8.3.

use evenkeel_core::model::bounds::HEAD_BYTES_MAX;

use crate::buffer;
use crate::http::fields::{Fields, KnownField, is_field_value, is_token};

/// Maximum decoded size of a header block in bytes. A few bytes can name a long field again and again.
const DECODED_BYTES_MAX: usize = 8 * HEAD_BYTES_MAX;

/// A pseudo-header field. They take the place of the first line of HTTP/1.1.
#[derive(Clone, Copy, Debug)]
pub(super) enum Pseudo {
    Method,
    Scheme,
    Authority,
    Path,
    Protocol,
    Status,
}

/// The fields of a HEADERS frame and its CONTINUATION frames.
#[derive(Debug, Default)]
pub(super) struct HeaderBlock {
    pseudo: [Vec<u8>; 6],
    /// One bit for each [`Pseudo`] that occurs.
    occurring: u8,
    pub(super) fields: Fields,
    /// Size of the fields as HTTP/1.1 would send them.
    bytes: usize,
    is_malformed: bool,
    /// True if white space was removed from the ends of a value. gRPC servers send it in their messages.
    pub(super) was_padded: bool,
    /// True if no data and no trailers follow.
    pub(super) ends_stream: bool,
}

impl HeaderBlock {
    /// Prepares the memory for another block.
    pub(super) fn clear(&mut self) {
        for value in &mut self.pseudo {
            buffer::clear_and_shrink(value);
        }
        self.fields.clear_and_shrink();
        self.occurring = 0;
        self.bytes = 0;
        self.is_malformed = false;
        self.was_padded = false;
    }

    /// Adds a decoded field. Returns `None` if the block is so large that decoding it must stop.
    pub(super) fn add(&mut self, name: &[u8], value: &[u8]) -> Option<()> {
        self.bytes += name.len() + ": \r\n".len() + value.len();
        if self.is_too_large() {
            // The field is discarded. Decoding the rest keeps the HPACK table valid for the other streams.
            let may_continue = self.bytes <= DECODED_BYTES_MAX;
            return may_continue.then_some(());
        }

        self.is_malformed |= !is_field_value(value);
        self.was_padded |= value.trim_ascii().len() != value.len();
        let pseudo = match name {
            b":method" => Pseudo::Method,
            b":scheme" => Pseudo::Scheme,
            b":authority" => Pseudo::Authority,
            b":path" => Pseudo::Path,
            b":protocol" => Pseudo::Protocol,
            b":status" => Pseudo::Status,
            _ => {
                self.is_malformed |= !is_token(name) || name.iter().any(u8::is_ascii_uppercase);
                let known = self.fields.push_classified(name, value.trim_ascii());
                self.is_malformed |= is_about_connection(known, value);
                return Some(());
            }
        };

        // A pseudo-header field occurs once, and before all other fields (RFC 9113 section 8.3).
        self.is_malformed |= self.get(pseudo).is_some() || !self.fields.is_empty();
        self.occurring |= 1 << pseudo as u8;
        self.pseudo[pseudo as usize].extend_from_slice(value);
        Some(())
    }

    /// Returns the value of a pseudo-header field.
    pub(super) fn get(&self, pseudo: Pseudo) -> Option<&[u8]> {
        let occurs = self.occurring & (1 << pseudo as u8) != 0;
        occurs.then(|| &self.pseudo[pseudo as usize][..])
    }

    /// Returns true if the block exceeds the maximum size of a head. Its last fields are missing then.
    pub(super) fn is_too_large(&self) -> bool {
        self.bytes > HEAD_BYTES_MAX
    }

    /// Returns true if the block has the form of a request, or is too large to tell.
    pub(super) fn is_request(&self) -> bool {
        let has = |pseudo| self.get(pseudo).is_some_and(|value| !value.is_empty());
        let has_target = match self.get(Pseudo::Method) {
            Some(b"CONNECT") if !has(Pseudo::Protocol) => true,
            Some(method) if is_token(method) && (method == b"CONNECT" || !has(Pseudo::Protocol)) => {
                has(Pseudo::Scheme) && has(Pseudo::Path)
            }
            _ => false,
        };
        !self.is_malformed && (self.is_too_large() || (has_target && self.get(Pseudo::Status).is_none()))
    }

    /// Returns the status if the block has the form of a response.
    pub(super) fn status(&self) -> Option<u16> {
        let is_response = !self.is_malformed && self.occurring == 1 << Pseudo::Status as u8;
        if !is_response {
            return None;
        }

        let digits @ [b'1'..=b'9', b'0'..=b'9', b'0'..=b'9'] = self.get(Pseudo::Status)? else {
            return None;
        };
        let status = digits
            .iter()
            .fold(0, |status, digit| status * 10 + u16::from(digit - b'0'));
        Some(status)
    }

    /// Returns true if the block has the form of a trailer section.
    pub(super) fn is_trailer_section(&self) -> bool {
        !self.is_malformed && self.occurring == 0 && self.ends_stream
    }
}

/// Returns true for the fields of an HTTP/1.1 connection, which HTTP/2 forbids (RFC 9113 section 8.2.2).
fn is_about_connection(field: KnownField, value: &[u8]) -> bool {
    match field {
        KnownField::Te => !value.eq_ignore_ascii_case(b"trailers"),
        KnownField::Connection
        | KnownField::KeepAlive
        | KnownField::ProxyConnection
        | KnownField::TransferEncoding
        | KnownField::Upgrade => true,
        _ => false,
    }
}
