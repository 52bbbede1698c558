//! Puts a PING between the frames that hyper writes, because hyper can send one only at a fixed interval.
//!
//! h2 logs the acknowledgment of a PING that it has not sent, and otherwise ignores it.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::AsyncWrite;

const PING: &[u8] = b"\0\0\x08\x06\0\0\0\0\0evenkeel";
const PREFACE_BYTES: usize = 24;
const FRAME_HEADER_BYTES: usize = 9;
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const END_HEADERS: u8 = 4;

/// Follows the output of an HTTP/2 client, to know where a PING may go.
#[derive(Debug)]
pub(super) struct PingWriter {
    header: [u8; FRAME_HEADER_BYTES],
    header_written: usize,
    /// The number of bytes until the header of the next frame.
    payload_left: usize,
    is_in_header_block: bool,
    /// The part of a PING that has yet to be written.
    unsent: &'static [u8],
}

impl PingWriter {
    pub(super) fn new() -> Self {
        Self {
            header: [0; FRAME_HEADER_BYTES],
            header_written: 0,
            payload_left: PREFACE_BYTES,
            is_in_header_block: false,
            unsent: &[],
        }
    }

    /// Records bytes that the client has written.
    pub(super) fn advance(&mut self, mut data: &[u8]) {
        while let Some((byte, rest)) = data.split_first() {
            if self.payload_left > 0 {
                let count = self.payload_left.min(data.len());
                self.payload_left -= count;
                data = &data[count..];
                continue;
            }

            self.header[self.header_written] = *byte;
            self.header_written += 1;
            data = rest;
            if self.header_written == FRAME_HEADER_BYTES {
                let [high, middle, low, kind, flags, ..] = self.header;
                self.header_written = 0;
                self.payload_left = u32::from_be_bytes([0, high, middle, low]) as usize;
                self.is_in_header_block = matches!(kind, HEADERS | CONTINUATION) && flags & END_HEADERS == 0;
            }
        }
    }

    pub(super) fn queue_ping(&mut self) {
        if self.unsent.is_empty() {
            self.unsent = PING;
        }
    }

    /// Writes the queued PING if it may go here. The client must write nothing until this is ready.
    pub(super) fn poll_send(
        &mut self,
        io: &mut (impl AsyncWrite + Unpin),
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        if self.header_written > 0 || self.payload_left > 0 || self.is_in_header_block {
            return Poll::Ready(Ok(()));
        }

        while !self.unsent.is_empty() {
            let count = ready!(Pin::new(&mut *io).poll_write(cx, self.unsent))?;
            if count == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.unsent = &self.unsent[count..];
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    #[test]
    fn a_ping_waits_for_the_end_of_a_frame_and_of_a_header_block() {
        let mut data = vec![b'P'; PREFACE_BYTES];
        data.extend([0, 0, 0, 4, 0, 0, 0, 0, 0]);
        data.extend([0, 0, 1, HEADERS, 0, 0, 0, 0, 1, 7]);
        data.extend([0, 0, 1, CONTINUATION, END_HEADERS, 0, 0, 0, 1, 7]);
        data.extend([0, 1, 2, 0, 0, 0, 0, 0, 1]);
        data.resize(320, 7);

        let mut cx = Context::from_waker(Waker::noop());
        for split in 0..=data.len() {
            let mut writer = PingWriter::new();
            let mut output: Vec<u8> = Vec::new();
            for (index, part) in [&data[..split], &data[split..]].into_iter().enumerate() {
                output.extend_from_slice(part);
                writer.advance(part);
                if index == 0 {
                    writer.queue_ping();
                }
                assert!(writer.poll_send(&mut output, &mut cx).is_ready());
            }

            let place = if [24, 33, 53].contains(&split) { split } else { 320 };
            assert_eq!(output, [&data[..place], PING, &data[place..]].concat(), "{split}");
        }
    }
}
