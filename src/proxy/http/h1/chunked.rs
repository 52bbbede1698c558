//! Decodes and encodes chunked bodies (RFC 9112 section 7).
//!
//! Chunked bodies are decoded and encoded again, and never forwarded as received. So a node cannot read a body
//! differently from this proxy.

use std::io::Write;

use evenkeel_core::model::bounds::{CHUNK_EXTENSION_BYTES_MAX, HEAD_FIELDS_MAX, TRAILER_BYTES_MAX};

use super::error::{ProtocolError, Tolerance};
use crate::http::body::{DecodeStep, add_trailer};
use crate::http::fields::{Fields, is_field_value, is_token};
use crate::http::head_writer::HeadWriter;
use crate::http::message::HttpVersion;

/// Maximum number of digits in a chunk size, not counting leading zeros. 15 hexadecimal digits permit sizes up to 2^60
/// bytes.
const SIZE_DIGITS_MAX: usize = 15;

/// The state of decoding a chunked body.
#[derive(Debug, Default)]
pub(crate) struct ChunkedDecoder {
    state: ChunkState,
    tolerance: Tolerance,
    /// The last error in the framing that was tolerated.
    pub(crate) tolerated: Option<ProtocolError>,
    trailer_bytes: usize,
    trailer_fields: usize,
    /// Number of bytes that the rest of the body may have; `None`: any number.
    allowed: Option<u64>,
}

#[derive(Debug, Default)]
enum ChunkState {
    #[default]
    Size,
    Data(u64),
    DataEnd,
    Trailers,
    Ended,
}

impl ChunkedDecoder {
    /// Creates a decoder for a body that may have this many bytes; `None`: any number.
    pub(crate) fn new(tolerance: Tolerance, allowed: Option<u64>) -> Self {
        Self {
            tolerance,
            allowed,
            ..Self::default()
        }
    }

    /// Returns true once the last chunk and the trailers were decoded.
    pub(crate) fn has_ended(&self) -> bool {
        matches!(self.state, ChunkState::Ended)
    }

    /// Decodes the part of the body at the start of `input`, and adds its trailers to `trailers`.
    pub(crate) fn decode_next(&mut self, input: &[u8], trailers: &mut Fields) -> Result<DecodeStep, ProtocolError> {
        let mut skip = 0;
        loop {
            let rest = &input[skip..];
            match self.state {
                ChunkState::Size => {
                    let Some(line) = first_line(rest, SIZE_DIGITS_MAX + CHUNK_EXTENSION_BYTES_MAX)? else {
                        return Ok(DecodeStep::More { skip });
                    };
                    skip += self.checked_line_length(&line)?;
                    self.begin_chunk(line.text)?;
                }
                ChunkState::Data(left) => {
                    if rest.is_empty() {
                        return Ok(DecodeStep::More { skip });
                    }

                    let len = usize::try_from(left).unwrap_or(usize::MAX).min(rest.len());
                    let left = left - len as u64;
                    self.state = if left == 0 {
                        ChunkState::DataEnd
                    } else {
                        ChunkState::Data(left)
                    };
                    return Ok(DecodeStep::Data { skip, len });
                }
                ChunkState::DataEnd => match rest {
                    [b'\r', b'\n', ..] => {
                        skip += 2;
                        self.state = ChunkState::Size;
                    }
                    [b'\n', ..] => {
                        self.tolerate(ProtocolError::ChunkLineFeed, Tolerance::Lenient)?;
                        skip += 1;
                        self.state = ChunkState::Size;
                    }
                    [] | [b'\r'] => return Ok(DecodeStep::More { skip }),
                    _ => return Err(ProtocolError::Chunk),
                },
                ChunkState::Trailers => {
                    let room = TRAILER_BYTES_MAX.saturating_sub(self.trailer_bytes);
                    let Some(line) = first_line(rest, room).map_err(|_| ProtocolError::TrailerTooLong)? else {
                        return Ok(DecodeStep::More { skip });
                    };
                    skip += self.checked_line_length(&line)?;
                    if line.text.is_empty() {
                        self.state = ChunkState::Ended;
                        return Ok(DecodeStep::End { skip });
                    }
                    self.read_trailer(line.text, trailers)?;
                }
                ChunkState::Ended => return Ok(DecodeStep::End { skip }),
            }
        }
    }

    /// Handles the line with the size of a chunk.
    fn begin_chunk(&mut self, line: &[u8]) -> Result<(), ProtocolError> {
        let ChunkSize { size, is_padded } = parse_chunk_size(line)?;
        if is_padded {
            self.tolerate(ProtocolError::PaddedChunkSize, Tolerance::Unambiguous)?;
        }
        if let Some(allowed) = &mut self.allowed {
            *allowed = allowed.checked_sub(size).ok_or(ProtocolError::BodyTooLarge)?;
        }

        self.state = if size == 0 {
            ChunkState::Trailers
        } else {
            ChunkState::Data(size)
        };
        Ok(())
    }

    /// Counts a line of the trailer section against its limits, and adds the field to `trailers`.
    fn read_trailer(&mut self, line: &[u8], trailers: &mut Fields) -> Result<(), ProtocolError> {
        self.trailer_fields += 1;
        if self.trailer_fields > HEAD_FIELDS_MAX {
            return Err(ProtocolError::TrailerTooLong);
        }
        self.trailer_bytes += line.len() + 2;

        let (name, value) = parse_trailer(line).ok_or(ProtocolError::Trailer)?;
        add_trailer(name, value, trailers)
    }

    /// Returns the length of a framing line including its line break, or an error if that kind of line break is not
    /// tolerated.
    fn checked_line_length(&mut self, line: &FramingLine<'_>) -> Result<usize, ProtocolError> {
        if line.is_bare {
            self.tolerate(ProtocolError::ChunkLineFeed, Tolerance::Lenient)?;
            return Ok(line.text.len() + 1);
        }
        Ok(line.text.len() + 2)
    }

    /// Records an error in the framing if the tolerance is `needed` or higher. Returns the error otherwise.
    fn tolerate(&mut self, error: ProtocolError, needed: Tolerance) -> Result<(), ProtocolError> {
        if self.tolerance < needed {
            return Err(error);
        }
        self.tolerated = Some(error);
        Ok(())
    }
}

/// A line in the framing of a chunked body: the size of a chunk, or a trailer.
struct FramingLine<'i> {
    /// Text of the framing line, without its line break.
    text: &'i [u8],
    /// True if the line ends with LF and not with CR LF.
    is_bare: bool,
}

/// Returns the first line of `input`, or `None` if it is incomplete. The line may have at most `bytes_max` bytes.
fn first_line(input: &[u8], bytes_max: usize) -> Result<Option<FramingLine<'_>>, ProtocolError> {
    match memchr::memchr(b'\n', &input[..input.len().min(bytes_max + 2)]) {
        Some(end) if end > 0 && input[end - 1] == b'\r' => Ok(Some(FramingLine {
            text: &input[..end - 1],
            is_bare: false,
        })),
        Some(end) => Ok(Some(FramingLine {
            text: &input[..end],
            is_bare: true,
        })),
        None if input.len() >= bytes_max + 2 => Err(ProtocolError::ExtensionTooLong),
        None => Ok(None),
    }
}

/// The content of the line that begins a chunk.
struct ChunkSize {
    size: u64,
    /// True if white space, and nothing else, follows the size.
    is_padded: bool,
}

/// Parses `chunk-size [ chunk-ext ]` (RFC 9112 section 7.1) and ignores the extension.
fn parse_chunk_size(line: &[u8]) -> Result<ChunkSize, ProtocolError> {
    let digit_count = line.iter().take_while(|byte| byte.is_ascii_hexdigit()).count();
    let (digits, rest) = line.split_at(digit_count);
    // Some servers write the size with leading zeros, up to a fixed number of digits.
    let zeros = digits.iter().take_while(|&&digit| digit == b'0').count();
    if digits.is_empty() || digits.len() - zeros > SIZE_DIGITS_MAX {
        return Err(ProtocolError::Chunk);
    }

    // Only spaces and tabs are permitted. After other white space, another program may not see the extension.
    let padding = rest.iter().take_while(|&&byte| matches!(byte, b' ' | b'\t')).count();
    let extension = &rest[padding..];
    let is_valid = extension.is_empty() || (extension.starts_with(b";") && is_field_value(extension));
    if !is_valid {
        return Err(ProtocolError::Chunk);
    }
    if extension.len() > CHUNK_EXTENSION_BYTES_MAX {
        return Err(ProtocolError::ExtensionTooLong);
    }

    let size = digits.iter().fold(0_u64, |size, &digit| {
        let value = (digit as char).to_digit(16).unwrap_or(0);
        size * 16 + u64::from(value)
    });
    let is_padded = padding > 0 && extension.is_empty();
    Ok(ChunkSize { size, is_padded })
}

/// Returns the name and value in a line of the trailer section; `None`: it is malformed.
fn parse_trailer(line: &[u8]) -> Option<(&[u8], &[u8])> {
    let colon = memchr::memchr(b':', line)?;
    let name = &line[..colon];
    let value = &line[colon + 1..];
    (is_token(name) && is_field_value(value)).then(|| (name, value.trim_ascii()))
}

/// Writes the line that begins a chunk of `len` bytes.
pub(crate) fn write_chunk_size(len: usize, out: &mut Vec<u8>) {
    let written = write!(out, "{len:x}\r\n");
    debug_assert!(written.is_ok(), "a Vec takes everything");
}

/// Writes the last chunk and the trailers.
pub(crate) fn write_last_chunk(trailers: &Fields, out: &mut Vec<u8>) {
    out.extend_from_slice(b"0\r\n");
    HeadWriter::write_trailers(trailers, HttpVersion::Http1, out);
}
