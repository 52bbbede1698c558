//! HPACK, the encoding of header fields in HTTP/2 (RFC 7541).
//!
//! The encoder uses neither the dynamic table nor the Huffman code. So it has no state: a head can be written before it
//! is sent, and the size of one client's head says nothing about the fields of another client on the same connection.

mod huffman;

use std::collections::VecDeque;

/// Maximum size of the dynamic table in bytes: the default of HTTP/2.
const TABLE_BYTES_MAX: usize = 4_096;
/// Number of bytes that each entry of the dynamic table counts beside its name and value.
const ENTRY_OVERHEAD: usize = 32;
/// The instruction that sets the size of the dynamic table to 0.
pub(super) const CLEAR_TABLE: u8 = 0x20;

/// The static table (RFC 7541 appendix A). Its first index is 1.
const STATIC_TABLE: [(&str, &str); 61] = [
    (":authority", ""),
    (":method", "GET"),
    (":method", "POST"),
    (":path", "/"),
    (":path", "/index.html"),
    (":scheme", "http"),
    (":scheme", "https"),
    (":status", "200"),
    (":status", "204"),
    (":status", "206"),
    (":status", "304"),
    (":status", "400"),
    (":status", "404"),
    (":status", "500"),
    ("accept-charset", ""),
    ("accept-encoding", "gzip, deflate"),
    ("accept-language", ""),
    ("accept-ranges", ""),
    ("accept", ""),
    ("access-control-allow-origin", ""),
    ("age", ""),
    ("allow", ""),
    ("authorization", ""),
    ("cache-control", ""),
    ("content-disposition", ""),
    ("content-encoding", ""),
    ("content-language", ""),
    ("content-length", ""),
    ("content-location", ""),
    ("content-range", ""),
    ("content-type", ""),
    ("cookie", ""),
    ("date", ""),
    ("etag", ""),
    ("expect", ""),
    ("expires", ""),
    ("from", ""),
    ("host", ""),
    ("if-match", ""),
    ("if-modified-since", ""),
    ("if-none-match", ""),
    ("if-range", ""),
    ("if-unmodified-since", ""),
    ("last-modified", ""),
    ("link", ""),
    ("location", ""),
    ("max-forwards", ""),
    ("proxy-authenticate", ""),
    ("proxy-authorization", ""),
    ("range", ""),
    ("referer", ""),
    ("refresh", ""),
    ("retry-after", ""),
    ("server", ""),
    ("set-cookie", ""),
    ("strict-transport-security", ""),
    ("transfer-encoding", ""),
    ("user-agent", ""),
    ("vary", ""),
    ("via", ""),
    ("www-authenticate", ""),
];

/// For each [`name_hash`], the index of a name in the static table; 0: there is none.
static INDEX_BY_HASH: [u8; 256] = {
    let mut indexes = [0; 256];
    let mut index = 61_u8;
    while index > 0 {
        indexes[name_hash(STATIC_TABLE[index as usize - 1].0.as_bytes())] = index;
        index -= 1;
    }
    indexes
};

/// Returns a hash that is different for each name in the static table, and the same for capitals.
const fn name_hash(name: &[u8]) -> usize {
    let [first, .., last] = name else { return 0 };
    (name.len() + (*first | 0x20) as usize * 3 + (*last | 0x20) as usize * 68) % 256
}

/// Appends a field whose value the function `value` appends.
#[inline]
pub(crate) fn encode_field(name: &[u8], value: impl FnOnce(&mut Vec<u8>), out: &mut Vec<u8>) {
    encode_name(name, out);
    // This byte gets the length of the value, once that is known.
    out.push(0);
    let start = out.len();
    value(out);

    let length = out[start..].trim_ascii().len();
    match u8::try_from(length) {
        Ok(short @ ..0x7f) if length == out.len() - start => out[start - 1] = short,
        _ => encode_long_or_padded_value(start, out),
    }
}

/// Rewrites the value from `start` on with its length, and without white space at its ends (RFC 9113 section 8.2.1).
fn encode_long_or_padded_value(start: usize, out: &mut Vec<u8>) {
    let value = out.split_off(start);
    out.pop();
    encode_integer(0, 0x7f, value.trim_ascii().len(), out);
    out.extend_from_slice(value.trim_ascii());
}

fn encode_name(name: &[u8], out: &mut Vec<u8>) {
    let index = usize::from(INDEX_BY_HASH[name_hash(name)]);
    match STATIC_TABLE.get(index.wrapping_sub(1)) {
        Some((known, _)) if name.eq_ignore_ascii_case(known.as_bytes()) => {
            // Other proxies must not put credentials in a table either (RFC 7541 section 7.1.3).
            let never_indexed = if matches!(*known, "authorization" | "cookie" | "set-cookie") {
                0x10
            } else {
                0
            };
            encode_integer(never_indexed, 0x0f, index, out);
        }
        _ => {
            out.push(0);
            encode_integer(0, 0x7f, name.len(), out);
            out.extend(name.iter().map(u8::to_ascii_lowercase));
        }
    }
}

/// Appends a status. The most common ones have one byte.
pub(crate) fn encode_status(digits: &[u8], out: &mut Vec<u8>) {
    match STATIC_TABLE[7..14]
        .iter()
        .position(|(_, status)| status.as_bytes() == digits)
    {
        Some(offset) => encode_integer(0x80, 0x7f, 8 + offset, out),
        None => encode_field(b":status", |out| out.extend_from_slice(digits), out),
    }
}

/// Appends a number that begins in the bits `mask` of a byte with these flags (RFC 7541 section 5.1).
#[expect(clippy::cast_possible_truncation, reason = "each byte takes the lowest bits")]
fn encode_integer(flags: u8, mask: u8, number: usize, out: &mut Vec<u8>) {
    let Some(mut rest) = number.checked_sub(usize::from(mask)) else {
        return out.push(flags | number as u8);
    };
    out.push(flags | mask);
    while rest >= 0x80 {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}

/// Decodes the header blocks that arrive on one connection, in their order.
#[derive(Debug)]
pub(super) struct Decoder {
    table: DynamicTable,
    /// The name and value of the current field.
    text: Vec<u8>,
}

#[derive(Debug)]
struct DynamicTable {
    /// Name and value of each entry, and the length of the name. The newest entry is at the front.
    entries: VecDeque<(Box<[u8]>, usize)>,
    size: usize,
    size_max: usize,
}

impl Decoder {
    pub(super) fn new() -> Self {
        Self {
            table: DynamicTable {
                entries: VecDeque::new(),
                size: 0,
                size_max: TABLE_BYTES_MAX,
            },
            text: Vec::new(),
        }
    }

    /// Decodes a header block, and calls `field` with each name and value. Returns `None` if the block is invalid or
    /// `field` returns `None`. The decoder must not be used after that.
    pub(super) fn decode(&mut self, mut block: &[u8], mut field: impl FnMut(&[u8], &[u8]) -> Option<()>) -> Option<()> {
        // Changes of the size of the table can only begin a block (RFC 7541 section 4.2).
        while let [0x20..0x40, ..] = block {
            self.table.size_max = decode_integer(&mut block, 0x1f).filter(|size| *size <= TABLE_BYTES_MAX)?;
            self.table.evict();
        }

        while let Some(&first) = block.first() {
            // The high bits of the first byte select the representation, and its other bits begin a table index (RFC
            // 7541 section 6).
            match first {
                // The whole field is in a table.
                0x80.. => {
                    let (name, value) = self.table.get(decode_integer(&mut block, 0x7f)?)?;
                    field(name, value)?;
                }
                // A literal value, which is added to the table.
                0x40.. => {
                    let name_length = self.decode_literal(&mut block, 0x3f)?;
                    field(&self.text[..name_length], &self.text[name_length..])?;
                    self.table.insert(&self.text, name_length);
                }
                // A change of the size of the table, which is invalid after a field.
                0x20.. => return None,
                // A literal value, which is not added.
                _ => {
                    let name_length = self.decode_literal(&mut block, 0x0f)?;
                    field(&self.text[..name_length], &self.text[name_length..])?;
                }
            }
        }

        crate::buffer::clear_and_shrink(&mut self.text);
        Some(())
    }

    /// Decodes the name and then the literal value of a field into `self.text`, and returns the length of the name.
    /// `index_mask` selects the bits of the first byte that begin the table index of the name.
    fn decode_literal(&mut self, block: &mut &[u8], index_mask: u8) -> Option<usize> {
        let name_index = decode_integer(block, index_mask)?;
        self.text.clear();
        match name_index {
            // The name is a literal too.
            0 => decode_string(block, &mut self.text)?,
            _ => self.text.extend_from_slice(self.table.get(name_index)?.0),
        }

        let name_length = self.text.len();
        decode_string(block, &mut self.text)?;
        Some(name_length)
    }
}

impl DynamicTable {
    /// Returns the name and value with this index, in the static table or in this one.
    fn get(&self, index: usize) -> Option<(&[u8], &[u8])> {
        match index.checked_sub(STATIC_TABLE.len() + 1) {
            Some(dynamic) => self
                .entries
                .get(dynamic)
                .map(|(text, name_length)| text.split_at(*name_length)),
            None => STATIC_TABLE
                .get(index.checked_sub(1)?)
                .map(|(name, value)| (name.as_bytes(), value.as_bytes())),
        }
    }

    /// Adds an entry, and evicts those that no longer fit. `text` is the name followed by the value.
    fn insert(&mut self, text: &[u8], name_length: usize) {
        self.size += text.len() + ENTRY_OVERHEAD;
        self.entries.push_front((text.into(), name_length));
        self.evict();
    }

    /// Removes the oldest entries until the table has its permitted size.
    fn evict(&mut self) {
        while self.size > self.size_max
            && let Some((text, _)) = self.entries.pop_back()
        {
            self.size -= text.len() + ENTRY_OVERHEAD;
        }
    }
}

/// Takes a number that begins in the bits `mask` of the first byte. No valid one has more than four further bytes.
fn decode_integer(block: &mut &[u8], mask: u8) -> Option<usize> {
    let mut number = usize::from(block.split_off_first()? & mask);
    if number < usize::from(mask) {
        return Some(number);
    }
    for shift in [0, 7, 14, 21] {
        let byte = *block.split_off_first()?;
        number += usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

fn decode_string(block: &mut &[u8], out: &mut Vec<u8>) -> Option<()> {
    let is_huffman = *block.first()? >= 0x80;
    let length = decode_integer(block, 0x7f)?;
    let text = block.split_off(..length)?;
    if is_huffman {
        return huffman::decode(text, out);
    }
    out.extend_from_slice(text);
    Some(())
}

#[cfg(test)]
mod tests;
