//! Decodes the Huffman code of HPACK (RFC 7541 section 5.2).
//!
//! The code is canonical: ordered by length and then by byte, each code is the next free one. So its lengths define it.

/// Length in bits of the code of each byte (RFC 7541 appendix B).
const LENGTHS: [u8; 256] = [
    13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 30, 28, 28, 28, 28, 28, 28,
    28, 28, 28, 6, 10, 10, 12, 13, 6, 8, 11, 10, 10, 8, 11, 8, 6, 6, 6, 5, 5, 5, 6, 6, 6, 6, 6, 6, 6, 7, 8, 15, 6, 12,
    10, 13, 6, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 8, 7, 8, 13, 19, 13, 14, 6, 15, 5, 6,
    5, 6, 5, 6, 6, 6, 5, 7, 7, 6, 6, 6, 5, 6, 7, 6, 5, 5, 6, 7, 7, 7, 7, 7, 15, 11, 14, 13, 28, 20, 22, 20, 20, 22, 22,
    22, 23, 22, 23, 23, 23, 23, 23, 24, 23, 24, 24, 22, 23, 24, 23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24, 22, 21, 20,
    22, 22, 23, 23, 21, 23, 22, 22, 24, 21, 22, 23, 23, 21, 21, 22, 21, 23, 22, 23, 23, 20, 22, 22, 22, 23, 22, 22, 23,
    26, 26, 20, 19, 22, 23, 22, 25, 26, 26, 26, 27, 27, 26, 24, 25, 19, 21, 26, 27, 27, 26, 27, 24, 21, 21, 26, 26, 28,
    27, 27, 27, 20, 24, 20, 21, 22, 21, 21, 23, 22, 22, 25, 25, 24, 24, 26, 23, 26, 27, 26, 26, 27, 27, 27, 27, 27, 28,
    27, 27, 27, 27, 27, 26,
];
const LENGTH_MAX: u8 = 30;

/// The code of one byte.
#[derive(Clone, Copy)]
struct Code {
    /// The bits of the code, from the highest bit on.
    bits: u32,
    length: u8,
    byte: u8,
}

/// All codes in ascending order.
const CODES: [Code; 256] = {
    let mut codes = [Code {
        bits: 0,
        length: 0,
        byte: 0,
    }; 256];
    let mut count = 0;
    let mut bits = 0;
    let mut length = 1;
    while length <= LENGTH_MAX {
        let mut byte: u8 = 0;
        loop {
            if LENGTHS[byte as usize] == length {
                codes[count] = Code { bits, length, byte };
                bits += 1 << (32 - length);
                count += 1;
            }
            let Some(next) = byte.checked_add(1) else { break };
            byte = next;
        }
        length += 1;
    }
    codes
};

/// The code with which each value of eight bits begins, or the first of the longer codes that begin with this value.
static BY_FIRST_BITS: [Code; 256] = {
    let mut table = [CODES[0]; 256];
    let mut first_bits = 0_u32;
    let mut index = 0;
    while first_bits < 256 {
        while CODES[index + 1].bits <= first_bits << 24 {
            index += 1;
        }
        table[first_bits as usize] = CODES[index];
        first_bits += 1;
    }
    table
};

/// Appends the decoded bytes of `input` to `out`. Returns `None` if the input is invalid.
pub(super) fn decode(mut input: &[u8], out: &mut Vec<u8>) -> Option<()> {
    // The unread bits are at the high end.
    let mut bits = 0_u64;
    let mut bit_count = 0_u8;
    loop {
        // Takes input as long as a whole byte fits.
        while bit_count <= 56
            && let Some((&byte, rest)) = input.split_first()
        {
            bits |= u64::from(byte) << (56 - bit_count);
            bit_count += 8;
            input = rest;
        }

        // The first 8 bits identify a short code. A longer code is the last one in the sorted `CODES` that is
        // not greater than the input.
        let next_32_bits = (bits >> 32) as u32;
        let mut code = BY_FIRST_BITS[(next_32_bits >> 24) as usize];
        if code.length > 8 {
            code = CODES[CODES.partition_point(|code| code.bits <= next_32_bits) - 1];
        }

        // The code does not match if the input has run out, or at the forbidden EOS symbol, which is not in `CODES`.
        let unused_bits = 32 - code.length;
        let is_match = code.length <= bit_count && code.bits >> unused_bits == next_32_bits >> unused_bits;
        if !is_match {
            // A string ends with up to 7 bits that are all set (RFC 7541 section 5.2).
            let is_padding = bit_count < 8 && bits.leading_ones() == u32::from(bit_count);
            return is_padding.then_some(());
        }

        out.push(code.byte);
        bits <<= code.length;
        bit_count -= code.length;
    }
}
