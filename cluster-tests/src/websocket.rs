//! A WebSocket client (RFC 6455) over HTTP/1.1, for short messages.

use crate::raw::{RawClient, Response, ResponseError};

const TEXT: u8 = 1;
const BINARY: u8 = 2;
/// The masking key of client frames; any value is valid.
const MASK: [u8; 4] = [0x12, 0x34, 0x56, 0x78];

/// An open WebSocket.
#[derive(Debug)]
pub struct WebSocket {
    raw: RawClient,
    /// The response to the handshake.
    pub response: Response,
}

impl WebSocket {
    /// Opens a WebSocket with these additional header lines, each ended by CR LF; panics if the server rejects it.
    #[track_caller]
    pub fn open(mut raw: RawClient, path: &str, fields: &str) -> Self {
        let response = Self::handshake(&mut raw, path, fields).unwrap_or_else(|error| panic!("{path}: {error:?}"));
        assert_eq!(response.status, 101, "{path}: {}", response.text());
        Self { raw, response }
    }

    /// Sends a handshake and returns any response. After a 101, nothing behind the head is read.
    pub fn handshake(raw: &mut RawClient, path: &str, fields: &str) -> Result<Response, ResponseError> {
        let request = format!(
            "GET {path} HTTP/1.1\r\nHost: test\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: \
                13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n{fields}\r\n"
        );
        raw.send(request).map_err(|_| ResponseError::Reset)?;
        let (interim, head) = raw.read_final_head()?;
        let status = head.status().map_err(ResponseError::Malformed)?;
        let mut body = Vec::new();
        if status != 101 {
            let framing = head.response_framing("GET").map_err(ResponseError::Malformed)?;
            raw.body(framing, &mut |part| body.extend_from_slice(part))?;
        } else if head.field("sec-websocket-accept") != Some("s3pPLMBiTxaQ9kYGzzhZRbK+xOo=") {
            // The accept value for the key in the request, from the example in RFC 6455 section 1.3.
            return Err(ResponseError::Malformed(format!("{head:?} opens no WebSocket")));
        }
        Ok(Response {
            interim,
            status,
            head,
            body,
            trailers: Vec::new(),
        })
    }

    /// Sends a text message and returns the next message.
    #[track_caller]
    pub fn exchange_text(&mut self, text: &str) -> String {
        let reply = self
            .exchange(TEXT, text.as_bytes())
            .unwrap_or_else(|error| panic!("{text}: {error:?}"));
        String::from_utf8_lossy(&reply).into_owned()
    }

    /// Sends a binary message and returns the next message.
    pub fn exchange_bytes(&mut self, bytes: &[u8]) -> Result<Vec<u8>, ResponseError> {
        self.exchange(BINARY, bytes)
    }

    fn exchange(&mut self, kind: u8, payload: &[u8]) -> Result<Vec<u8>, ResponseError> {
        let length = u8::try_from(payload.len())
            .ok()
            .filter(|length| *length < 126)
            .expect("the message is shorter than 126 bytes");
        let mut frame = vec![0x80 | kind, 0x80 | length];
        frame.extend_from_slice(&MASK);
        frame.extend(payload.iter().zip(MASK.iter().cycle()).map(|(byte, mask)| byte ^ mask));
        self.raw.send(frame).map_err(|_| ResponseError::Reset)?;
        let head = self.raw.bytes(2)?;
        if head[0] != 0x80 | kind || head[1] >= 126 {
            return Err(ResponseError::Malformed(format!("a frame that begins with {head:x?}")));
        }
        self.raw.bytes(usize::from(head[1]))
    }
}
