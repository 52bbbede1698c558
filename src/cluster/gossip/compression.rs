//! Compresses large messages of gossip. Each lists all peers with four numbers of eight bytes, which chitchat sends as
//! they are. In a large cluster, these lists are most of the idle traffic.

use std::io;

use bytes::Bytes;
use evenkeel_core::model::bounds::GOSSIP_BYTES_MAX;
use zstd::bulk::{Compressor, Decompressor};

/// Size from which a message is compressed. A smaller one needs one packet in any case.
const COMPRESSED_FROM_BYTES: usize = 1_000;
/// The first bytes of a frame of zstd (RFC 8878, section 3.1.1). A message of chitchat begins with others.
const FRAME_MAGIC: [u8; 4] = 0xFD2F_B528_u32.to_le_bytes();
/// The fastest regular level of zstd.
const LEVEL: i32 = 1;

/// The contexts of zstd, which cost more to create than a message costs to compress.
pub(super) struct MessageCompression {
    compressor: Compressor<'static>,
    decompressor: Decompressor<'static>,
}

impl MessageCompression {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self {
            compressor: Compressor::new(LEVEL)?,
            decompressor: Decompressor::new()?,
        })
    }

    /// Returns a large message as a frame of zstd if that is shorter, and any other as it is.
    pub(super) fn compress(&mut self, message: Bytes) -> Bytes {
        if message.len() < COMPRESSED_FROM_BYTES {
            return message;
        }
        match self.compressor.compress(&message) {
            Ok(frame) if frame.len() < message.len() => frame.into(),
            Ok(_) | Err(_) => message,
        }
    }

    /// Returns the message of chitchat in the bytes that another peer has sent.
    pub(super) fn decompress(&mut self, received: Bytes) -> io::Result<Bytes> {
        if received.starts_with(&FRAME_MAGIC) {
            Ok(self.decompressor.decompress(&received, GOSSIP_BYTES_MAX)?.into())
        } else {
            Ok(received)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_messages_are_compressed_and_all_arrive_unchanged() {
        let mut compression = MessageCompression::new().unwrap();
        for (length, is_shorter) in [(999, false), (1_000, true), (GOSSIP_BYTES_MAX, true)] {
            let message = Bytes::from(vec![7; length]);
            let sent = compression.compress(message.clone());
            assert_eq!(sent.len() < length, is_shorter, "{length}");
            assert_eq!(compression.decompress(sent).unwrap(), message);
        }
    }

    #[test]
    fn a_frame_that_is_damaged_or_longer_than_any_message_is_refused() {
        let mut compression = MessageCompression::new().unwrap();
        let too_long = compression.compress(vec![7; GOSSIP_BYTES_MAX + 1].into());
        assert!(compression.decompress(too_long.slice(..8)).is_err());
        assert!(compression.decompress(too_long).is_err());
    }
}
