//! Message bodies in all versions of HTTP. A body is data, then trailers, then its end. A [`Decoder`] finds these parts
//! in the input of one side, and an [`Encoder`] frames them for the other side.
//!
//! Trailers are forwarded in both directions, except those of a request with `Content-Length`.

use super::fields::{Fields, KnownField};
use super::h1::chunked::{self, ChunkedDecoder};
use super::h1::error::{ProtocolError, Tolerance};
use super::message::{HttpVersion, Length, RequestHead};

/// Decodes the framing of a message body as it arrives.
#[derive(Debug)]
pub(crate) enum Decoder {
    /// The body is complete.
    Ended,
    /// This many bytes of the body are still missing.
    Counted(u64),
    Chunked(ChunkedDecoder),
    /// The body ends with its connection or its HTTP/2 stream. It may have this many more bytes; `None`: any number.
    UntilEnd(Option<u64>),
}

/// The meaning of the next bytes of a body. The caller consumes `skip` bytes, and `len` more after it has forwarded
/// them.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum DecodeStep {
    /// `len` bytes of data follow after `skip` bytes of framing.
    Data { skip: usize, len: usize },
    /// More input is needed after `skip` bytes of framing.
    More { skip: usize },
    /// The body ends after `skip` bytes of framing.
    End { skip: usize },
}

impl Decoder {
    pub(crate) fn new(length: Length) -> Self {
        Self::for_response(length, Tolerance::Strict)
    }

    /// Creates a decoder for the body of a request, which may have this many bytes if its length is not known yet.
    pub(crate) fn for_request(request: &RequestHead, max_body: Option<u64>) -> Self {
        match request.length {
            Length::Chunked if request.client_version.is_http2() => Self::UntilEnd(max_body),
            Length::Chunked => Self::Chunked(ChunkedDecoder::new(Tolerance::Strict, max_body)),
            length => Self::new(length),
        }
    }

    /// Creates a decoder for the HTTP/1.1 response of a node.
    pub(crate) fn for_response(length: Length, tolerance: Tolerance) -> Self {
        match length {
            Length::None | Length::Counted(0) => Self::Ended,
            Length::Counted(length) => Self::Counted(length),
            Length::Chunked => Self::Chunked(ChunkedDecoder::new(tolerance, None)),
            Length::UntilClose => Self::UntilEnd(None),
        }
    }

    /// Returns the last error in the framing of the body that was tolerated.
    pub(crate) fn tolerated_error(&self) -> Option<ProtocolError> {
        match self {
            Self::Chunked(chunked) => chunked.tolerated,
            Self::Ended | Self::Counted(_) | Self::UntilEnd(_) => None,
        }
    }

    /// Returns the number of bytes of the body that are still missing, if it is known.
    pub(crate) fn remaining(&self) -> Option<u64> {
        match self {
            Self::Ended => Some(0),
            Self::Counted(left) => Some(*left),
            Self::Chunked(chunked) => chunked.has_ended().then_some(0),
            Self::UntilEnd(_) => None,
        }
    }

    /// Returns the number of bytes that are known to follow without framing, and need no further check.
    pub(crate) fn plain_bytes_ahead(&self) -> u64 {
        match self {
            Self::Counted(left) => *left,
            Self::UntilEnd(None) => u64::MAX,
            Self::Ended | Self::Chunked(_) | Self::UntilEnd(Some(_)) => 0,
        }
    }

    /// Notes that this many of the [`Self::plain_bytes_ahead`] have passed.
    pub(crate) fn skip(&mut self, count: u64) {
        if let Self::Counted(left) = self {
            *self = Self::new(Length::Counted(*left - count));
        }
    }

    /// Decodes the part of the body at the start of `input`, and adds its trailers to `trailers`.
    pub(crate) fn decode_next(&mut self, input: &[u8], trailers: &mut Fields) -> Result<DecodeStep, ProtocolError> {
        match self {
            Self::Ended => Ok(DecodeStep::End { skip: 0 }),
            Self::Chunked(chunked) => chunked.decode_next(input, trailers),
            _ if input.is_empty() => Ok(DecodeStep::More { skip: 0 }),
            Self::UntilEnd(allowed) => {
                if let Some(allowed) = allowed {
                    *allowed = allowed
                        .checked_sub(input.len() as u64)
                        .ok_or(ProtocolError::BodyTooLarge)?;
                }
                Ok(DecodeStep::Data {
                    skip: 0,
                    len: input.len(),
                })
            }
            Self::Counted(left) => {
                let len = usize::try_from(*left).unwrap_or(usize::MAX).min(input.len());
                *left -= len as u64;
                if *left == 0 {
                    *self = Self::Ended;
                }
                Ok(DecodeStep::Data { skip: 0, len })
            }
        }
    }

    /// Handles the end of the connection or the HTTP/2 stream. Returns an error if the body is incomplete.
    pub(crate) fn end_input(&mut self) -> Result<(), ProtocolError> {
        if let Self::UntilEnd(_) = self {
            *self = Self::Ended;
        }
        if self.remaining() == Some(0) {
            Ok(())
        } else {
            Err(ProtocolError::Incomplete)
        }
    }
}

/// Adds a received trailer field to those that are forwarded. Fields that control the processing of a message or the
/// access to it have no effect in a trailer, and are dropped (RFC 9110 section 6.5.1). Fields for framing or routing
/// are an error, because no legitimate sender puts them there.
pub(crate) fn add_trailer(name: &[u8], value: &[u8], trailers: &mut Fields) -> Result<(), ProtocolError> {
    const DROPPED: [&[u8]; 6] = [
        b"authorization",
        b"cache-control",
        b"content-encoding",
        b"content-type",
        b"cookie",
        b"set-cookie",
    ];

    match KnownField::from_name(name) {
        KnownField::ContentLength | KnownField::Host | KnownField::TransferEncoding => {
            return Err(ProtocolError::Trailer);
        }
        KnownField::Other if !DROPPED.iter().any(|dropped| name.eq_ignore_ascii_case(dropped)) => {
            trailers.push(name, value);
        }
        _ => {}
    }
    Ok(())
}

/// The framing of a message body that is written.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Encoder {
    /// The data is not changed. The length is in the head, or the body ends when the connection closes.
    Plain,
    Chunked,
    /// An HTTP/2 stream frames head, data and trailers itself.
    Frames,
    /// The data is only kept, to be sent later.
    Keep,
}

impl Encoder {
    /// Returns the framing of a body of this length, for a receiver that uses this version.
    pub(crate) fn new(length: Length, receiver_version: HttpVersion) -> Self {
        match length {
            _ if receiver_version.is_http2() => Self::Frames,
            Length::None | Length::Counted(_) => Self::Plain,
            Length::Chunked | Length::UntilClose => Self::Chunked,
        }
    }

    /// Writes the framing that precedes `len` bytes of body data. `len` must not be 0.
    pub(crate) fn write_prefix(self, len: usize, out: &mut Vec<u8>) {
        if self == Self::Chunked {
            chunked::write_chunk_size(len, out);
        }
    }

    /// Writes the framing that follows body data.
    pub(crate) fn write_suffix(self, out: &mut Vec<u8>) {
        if self == Self::Chunked {
            out.extend_from_slice(b"\r\n");
        }
    }

    /// Writes body data with its framing.
    pub(crate) fn write_data(self, data: &[u8], out: &mut Vec<u8>) {
        if !data.is_empty() {
            self.write_prefix(data.len(), out);
            out.extend_from_slice(data);
            self.write_suffix(out);
        }
    }

    /// Writes the framing at the end of a body, with the trailers if the body can have them.
    pub(crate) fn write_end(self, trailers: &Fields, out: &mut Vec<u8>) {
        if self == Self::Chunked {
            chunked::write_last_chunk(trailers, out);
        }
    }
}

#[cfg(test)]
mod tests;
