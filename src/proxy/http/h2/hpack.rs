//! The fields of a head on their way to the h2 crate: each name and value follows its length.

use bytes::{Buf, Bytes};

/// Appends a field whose value the function `value` appends.
pub(crate) fn encode_field(name: &[u8], value: impl FnOnce(&mut Vec<u8>), out: &mut Vec<u8>) {
    out.extend_from_slice(&name.len().to_ne_bytes());
    out.extend_from_slice(name);
    out.extend_from_slice(&0_usize.to_ne_bytes());
    let start = out.len();
    value(out);
    let length = out.len() - start;
    out[start - size_of::<usize>()..start].copy_from_slice(&length.to_ne_bytes());
}

/// Takes the next name or value from the front of a head.
pub(super) fn take_text(head: &mut Bytes) -> Option<Bytes> {
    let length = usize::from_ne_bytes(*head.first_chunk()?);
    head.advance(size_of::<usize>());
    Some(head.split_to(length))
}
