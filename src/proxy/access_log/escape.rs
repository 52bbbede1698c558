//! Escapes client data for log lines. The result is valid UTF-8 of limited length, without line breaks, quotes, control
//! characters or characters that change the direction of text in a terminal.

use std::io::Write;

use evenkeel_core::model::bounds::LOG_FIELD_BYTES_MAX;

/// Marks the end of a truncated value in a log line.
const CUT: &str = "…";

/// The notation of characters that must not occur in a log line.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum EscapeStyle {
    /// JSON escapes (RFC 8259 section 7). Bytes that are not UTF-8 become U+FFFD.
    Json,
    /// `\xHH` for each byte, as in nginx and Apache.
    Text,
}

/// Writes a value from a client to a log line, escaped and truncated to [`LOG_FIELD_BYTES_MAX`] bytes.
pub(super) fn write_escaped_and_truncated(value: &[u8], style: EscapeStyle, out: &mut Vec<u8>) {
    // Without an early exit, the compiler checks many bytes at once.
    let is_plain = |all: bool, byte: &u8| all & matches!(byte, b' '..=b'~') & (*byte != b'"') & (*byte != b'\\');
    if value.len() <= LOG_FIELD_BYTES_MAX && value.iter().fold(true, is_plain) {
        return out.extend_from_slice(value);
    }
    let end = out.len() + LOG_FIELD_BYTES_MAX;
    for chunk in value.utf8_chunks() {
        for character in chunk.valid().chars() {
            let before = out.len();
            write_escaped_character(character, style, out);
            if out.len() > end {
                out.truncate(before);
                return out.extend_from_slice(CUT.as_bytes());
            }
        }
        for byte in chunk.invalid() {
            let before = out.len();
            match style {
                EscapeStyle::Json => out.extend_from_slice("\u{fffd}".as_bytes()),
                EscapeStyle::Text => write_hex_escape(*byte, out),
            }
            if out.len() > end {
                out.truncate(before);
                return out.extend_from_slice(CUT.as_bytes());
            }
        }
    }
}

fn write_escaped_character(character: char, style: EscapeStyle, out: &mut Vec<u8>) {
    let mut bytes = [0; 4];
    let encoded = character.encode_utf8(&mut bytes);
    if !needs_escape(character) {
        return out.extend_from_slice(encoded.as_bytes());
    }
    match style {
        EscapeStyle::Json => match character {
            '"' => out.extend_from_slice(b"\\\""),
            '\\' => out.extend_from_slice(b"\\\\"),
            _ => {
                let written = write!(out, "\\u{:04x}", u32::from(character));
                debug_assert!(written.is_ok(), "a Vec takes everything");
            }
        },
        EscapeStyle::Text => encoded.bytes().for_each(|byte| write_hex_escape(byte, out)),
    }
}

/// Returns true for characters that have to be escaped in a log line: control characters, line breaks of any kind,
/// characters that change the direction of text, quotes and backslashes. All are below U+10000, so that JSON needs one
/// escape for each.
fn needs_escape(character: char) -> bool {
    let is_line_break_or_direction = matches!(
        character,
        '\u{061c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{feff}'
    );
    is_line_break_or_direction || matches!(character, '"' | '\\') || character.is_control()
}

fn write_hex_escape(byte: u8, out: &mut Vec<u8>) {
    const DIGITS: &[u8; 16] = b"0123456789ABCDEF";
    out.extend_from_slice(&[b'\\', b'x', DIGITS[usize::from(byte >> 4)], DIGITS[usize::from(byte & 15)]]);
}
