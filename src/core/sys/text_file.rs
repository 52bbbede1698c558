//! Text files as editors save them: UTF-8 or, on Windows, UTF-16, perhaps with a byte order mark in front.

use std::borrow::Cow;

const UTF8_MARK: &[u8] = b"\xef\xbb\xbf";
const UTF16_LE_MARK: &[u8] = b"\xff\xfe";
const UTF16_BE_MARK: &[u8] = b"\xfe\xff";

/// The reason why bytes cannot be read as text.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum TextError {
    /// A line has bytes that are not UTF-8.
    #[error("line {line} is not valid UTF-8; save the file as UTF-8")]
    Utf8 {
        /// Counted from 1.
        line: usize,
    },
    /// A zero is among the first bytes, as in UTF-16, and there is no byte order mark.
    #[error("the text looks like UTF-16 without a byte order mark; save the file as UTF-8")]
    UnmarkedUtf16,
}

/// Returns text that begins with a byte order mark as UTF-8 without the mark. `None`: there is no mark, or the text
/// behind it is damaged.
pub fn decode_by_byte_order_mark(bytes: &[u8]) -> Option<Vec<u8>> {
    if let Some(text) = bytes.strip_prefix(UTF8_MARK) {
        return Some(text.to_vec());
    }

    let is_little_endian = bytes.starts_with(UTF16_LE_MARK);
    let text = bytes.strip_prefix(if is_little_endian { UTF16_LE_MARK } else { UTF16_BE_MARK })?;
    let (pairs, []) = text.as_chunks::<2>() else {
        return None;
    };

    // Two bytes become three at most. The text may be a secret, and a buffer that grows leaves copies behind.
    let mut decoded = String::with_capacity(pairs.len() * 3);
    let unit = |pair: &[u8; 2]| {
        if is_little_endian {
            u16::from_le_bytes(*pair)
        } else {
            u16::from_be_bytes(*pair)
        }
    };
    for character in char::decode_utf16(pairs.iter().map(unit)) {
        decoded.push(character.ok()?);
    }
    Some(decoded.into_bytes())
}

/// Reads bytes as text, without the byte order mark.
pub fn decode_text(bytes: &[u8]) -> Result<Cow<'_, str>, TextError> {
    let invalid = |bytes: &[u8], valid: usize| TextError::Utf8 {
        line: 1 + bytes.iter().take(valid).filter(|byte| **byte == b'\n').count(),
    };
    if let Some(text) = decode_by_byte_order_mark(bytes) {
        return String::from_utf8(text)
            .map(Cow::Owned)
            .map_err(|error| invalid(error.as_bytes(), error.utf8_error().valid_up_to()));
    }
    if bytes.iter().take(2).any(|byte| *byte == 0) {
        return Err(TextError::UnmarkedUtf16);
    }
    std::str::from_utf8(bytes)
        .map(Cow::Borrowed)
        .map_err(|error| invalid(bytes, error.valid_up_to()))
}

#[cfg(test)]
mod tests {
    use evenkeel_testing::saved_forms;

    use super::*;

    #[test]
    fn text_is_decoded_from_every_encoding_with_a_byte_order_mark() {
        let text = "name = \"größe 🙂\"\n";
        for (form, bytes) in saved_forms(text) {
            let read = decode_text(&bytes).unwrap_or_else(|error| panic!("{form}: {error}"));
            assert_eq!(read.trim_end(), text.trim_end(), "{form}");
        }
        assert_eq!(decode_text(b""), Ok(Cow::Borrowed("")));
    }

    #[test]
    fn invalid_text_is_an_error_with_its_cause() {
        for (bytes, error) in [
            (&b"one\ntwo \xe4\n"[..], TextError::Utf8 { line: 2 }),
            (b"\xef\xbb\xbfone\n\n\xe4", TextError::Utf8 { line: 3 }),
            (b"\xff\xfea\0b", TextError::Utf8 { line: 1 }),
            (b"\xff\xfe\0\xd8", TextError::Utf8 { line: 1 }),
            (b"a\0b\0", TextError::UnmarkedUtf16),
            (b"\0a\0b", TextError::UnmarkedUtf16),
        ] {
            assert_eq!(decode_text(bytes), Err(error), "{bytes:?}");
        }
    }
}
