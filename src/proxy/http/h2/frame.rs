//! The frames of HTTP/2 (RFC 9113 sections 4 and 6).

use crate::buffer::COPY_PIECE_BYTES;

/// The first bytes of a client (RFC 9113 section 3.4).
pub(super) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Size of a frame header in bytes.
pub(super) const HEADER_BYTES: usize = 9;
/// Position of the flags in a frame header.
pub(super) const FLAGS_AT: usize = 4;
/// Maximum size of a payload in bytes, in both directions. Every endpoint accepts it.
pub(super) const PAYLOAD_BYTES_MAX: usize = 16_384;
/// The highest stream id, and the largest flow-control window.
pub(super) const U31_MAX: u32 = (1 << 31) - 1;
/// Size of a flow-control window that no setting has changed, in bytes.
pub(super) const WINDOW_DEFAULT: u32 = 65_535;

/// The types of frames.
pub(super) mod kind {
    pub(crate) const DATA: u8 = 0;
    pub(crate) const HEADERS: u8 = 1;
    pub(crate) const PRIORITY: u8 = 2;
    pub(crate) const RST_STREAM: u8 = 3;
    pub(crate) const SETTINGS: u8 = 4;
    pub(crate) const PUSH_PROMISE: u8 = 5;
    pub(crate) const PING: u8 = 6;
    pub(crate) const GOAWAY: u8 = 7;
    pub(crate) const WINDOW_UPDATE: u8 = 8;
    pub(crate) const CONTINUATION: u8 = 9;
}

/// The flags of frames.
pub(super) mod flag {
    pub(crate) const END_STREAM: u8 = 0x01;
    pub(crate) const ACK: u8 = 0x01;
    pub(crate) const END_HEADERS: u8 = 0x04;
    pub(crate) const PADDED: u8 = 0x08;
    pub(crate) const PRIORITY: u8 = 0x20;
}

/// The identifiers of settings.
pub(super) mod setting {
    pub(crate) const HEADER_TABLE_SIZE: u16 = 1;
    pub(crate) const ENABLE_PUSH: u16 = 2;
    pub(crate) const MAX_CONCURRENT_STREAMS: u16 = 3;
    pub(crate) const INITIAL_WINDOW_SIZE: u16 = 4;
    pub(crate) const MAX_FRAME_SIZE: u16 = 5;
    pub(crate) const MAX_HEADER_LIST_SIZE: u16 = 6;
    pub(crate) const ENABLE_CONNECT_PROTOCOL: u16 = 8;
}

/// The reason for resetting a stream or ending a connection (RFC 9113 section 7).
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum ErrorCode {
    NoError = 0,
    Protocol = 1,
    Internal = 2,
    FlowControl = 3,
    StreamClosed = 5,
    FrameSize = 6,
    RefusedStream = 7,
    Cancel = 8,
    Compression = 9,
    EnhanceYourCalm = 11,
}

/// A received frame.
#[derive(Clone, Copy, Debug)]
pub(super) struct Frame<'i> {
    pub(super) kind: u8,
    pub(super) flags: u8,
    /// The id of the stream; 0: the frame is about the connection.
    pub(super) id: u32,
    pub(super) payload: &'i [u8],
}

impl<'i> Frame<'i> {
    /// Takes the frame at the start of `input`. Returns `None` if it is incomplete.
    pub(super) fn take(input: &mut &'i [u8]) -> Result<Option<Self>, ErrorCode> {
        let Some((&[high, middle, low, kind, flags, id @ ..], rest)) = input.split_first_chunk::<HEADER_BYTES>() else {
            return Ok(None);
        };
        let length = u32::from_be_bytes([0, high, middle, low]) as usize;
        if length > PAYLOAD_BYTES_MAX {
            return Err(ErrorCode::FrameSize);
        }

        let Some((payload, rest)) = rest.split_at_checked(length) else {
            return Ok(None);
        };
        *input = rest;
        Ok(Some(Self {
            kind,
            flags,
            id: u32::from_be_bytes(id) & U31_MAX,
            payload,
        }))
    }

    pub(super) fn has(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }

    /// Returns the payload of a frame that has a fixed size.
    pub(super) fn fixed_payload<const BYTES: usize>(&self) -> Result<[u8; BYTES], ErrorCode> {
        self.payload.try_into().map_err(|_| ErrorCode::FrameSize)
    }

    /// Returns the payload of DATA or HEADERS without padding and priority.
    pub(super) fn content(&self) -> Result<&'i [u8], ErrorCode> {
        let padding = if self.has(flag::PADDED) {
            self.payload.first().copied().unwrap_or(0)
        } else {
            0
        };

        let has_priority = self.kind == kind::HEADERS && self.has(flag::PRIORITY);
        let start = usize::from(self.has(flag::PADDED)) + if has_priority { 5 } else { 0 };
        let end = self.payload.len().checked_sub(padding.into());
        end.and_then(|end| self.payload.get(start..end))
            .ok_or(ErrorCode::Protocol)
    }
}

/// Appends a frame.
pub(super) fn write(kind: u8, flags: u8, id: u32, payload: &[u8], out: &mut Vec<u8>) {
    debug_assert!(payload.len() <= PAYLOAD_BYTES_MAX, "the caller splits long payloads");
    let [.., high, middle, low] = payload.len().to_be_bytes();
    let [a, b, c, d] = id.to_be_bytes();
    out.extend_from_slice(&[high, middle, low, kind, flags, a, b, c, d]);
    for piece in payload.chunks(COPY_PIECE_BYTES) {
        out.extend_from_slice(piece);
    }
}
