//! An HTTP/2 client that can send any frames, including invalid ones (RFC 9113 section 4).

use std::net::SocketAddr;

use crate::raw::{RawClient, ResponseError};

/// Frame type for body data.
pub const DATA: u8 = 0;
/// Frame type for header fields.
pub const HEADERS: u8 = 1;
/// Frame type for priorities, which are deprecated.
pub const PRIORITY: u8 = 2;
/// Frame type that aborts a stream.
pub const RST_STREAM: u8 = 3;
/// Frame type for connection settings.
pub const SETTINGS: u8 = 4;
/// Frame type for pings.
pub const PING: u8 = 6;
/// Frame type that shuts down a connection.
pub const GOAWAY: u8 = 7;
/// Frame type for flow control.
pub const WINDOW_UPDATE: u8 = 8;
/// Frame type that continues header fields.
pub const CONTINUATION: u8 = 9;

/// Flag of the last frame of a stream.
pub const END_STREAM: u8 = 1;
/// Flag of the last frame with header fields.
pub const END_HEADERS: u8 = 4;

/// Error code for protocol violations (RFC 9113 section 7).
pub const PROTOCOL_ERROR: u32 = 1;
/// Error code for internal errors.
pub const INTERNAL_ERROR: u32 = 2;
/// Error code for a canceled stream.
pub const CANCEL: u32 = 8;
/// Error code for a client that causes too much load.
pub const ENHANCE_YOUR_CALM: u32 = 11;

/// The connection preface of a client.
pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// An HTTP/2 frame.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Frame {
    /// The frame type.
    pub kind: u8,
    /// The flags.
    pub flags: u8,
    /// The stream ID; 0 for the connection.
    pub stream: u32,
    /// The payload.
    pub payload: Vec<u8>,
}

impl Frame {
    /// Creates a frame.
    pub fn new(kind: u8, flags: u8, stream: u32, payload: impl Into<Vec<u8>>) -> Self {
        Self {
            kind,
            flags,
            stream,
            payload: payload.into(),
        }
    }

    /// Encodes the frame.
    pub fn bytes(&self) -> Vec<u8> {
        let length = u32::try_from(self.payload.len())
            .expect("the length of the frame fits")
            .to_be_bytes();
        let mut bytes = vec![length[1], length[2], length[3], self.kind, self.flags];
        bytes.extend_from_slice(&self.stream.to_be_bytes());
        bytes.extend_from_slice(&self.payload);
        bytes
    }

    /// Returns the error code of an RST_STREAM or GOAWAY frame.
    pub fn error(&self) -> Option<u32> {
        let at = match self.kind {
            RST_STREAM => 0,
            GOAWAY => 4,
            _ => return None,
        };
        Some(u32::from_be_bytes(self.payload.get(at..at + 4)?.try_into().ok()?))
    }
}

/// Encodes header fields with HPACK, without its tables (RFC 7541 section 6.2.2).
pub fn fields(fields: &[(&str, &str)]) -> Vec<u8> {
    let mut block = Vec::new();
    for (name, value) in fields {
        block.push(0);
        for text in [name, value] {
            length(text.len(), &mut block);
            block.extend_from_slice(text.as_bytes());
        }
    }
    block
}

/// Encodes an integer with a prefix of 7 bits (RFC 7541 section 5.1).
fn length(number: usize, block: &mut Vec<u8>) {
    let Some(mut rest) = number.checked_sub(127) else {
        return block.push(u8::try_from(number).expect("below 127"));
    };
    block.push(127);
    while rest >= 128 {
        block.push(u8::try_from(rest % 128).expect("a remainder") | 128);
        rest /= 128;
    }
    block.push(u8::try_from(rest).expect("below 128"));
}

/// An HTTP/2 connection after the preface.
#[derive(Debug)]
pub struct Frames(RawClient);

impl Frames {
    /// Connects, and sends the preface and empty settings.
    pub fn connect(to: SocketAddr) -> Self {
        let mut frames = Self(RawClient::connect(to));
        let settings = Frame::new(SETTINGS, 0, 0, []).bytes();
        frames
            .0
            .send([PREFACE, &settings].concat())
            .expect("can write to a new connection");
        frames
    }

    /// Sends frames; returns false if the connection is closed.
    pub fn send(&mut self, frames: &[Frame]) -> bool {
        let bytes: Vec<u8> = frames.iter().flat_map(Frame::bytes).collect();
        self.0.send(bytes).is_ok()
    }

    /// Sends header fields on a stream; `is_whole` ends the stream.
    pub fn head(&mut self, stream: u32, is_whole: bool, header_fields: &[(&str, &str)]) -> bool {
        let flags = END_HEADERS | if is_whole { END_STREAM } else { 0 };
        self.send(&[Frame::new(HEADERS, flags, stream, fields(header_fields))])
    }

    /// Returns the next frame; `None` if the connection is closed or reset.
    fn receive(&mut self) -> Option<Frame> {
        let header = match self.0.bytes(9) {
            Ok(header) => header,
            Err(ResponseError::Silent) => panic!("timeout while waiting for a frame"),
            Err(_) => return None,
        };
        let length = u32::from_be_bytes([0, header[0], header[1], header[2]]) as usize;
        let payload = if length == 0 {
            Vec::new()
        } else {
            self.0.bytes(length).ok()?
        };
        let stream = u32::from_be_bytes([header[5] & 127, header[6], header[7], header[8]]);
        Some(Frame {
            kind: header[3],
            flags: header[4],
            stream,
            payload,
        })
    }

    /// Returns the next frame for which `is` returns true; `None` if the connection ends first.
    pub fn find(&mut self, mut is: impl FnMut(&Frame) -> bool) -> Option<Frame> {
        std::iter::from_fn(|| self.receive()).find(|frame| is(frame))
    }
}
