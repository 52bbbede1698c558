//! Frames a response with several ranges of a file (RFC 9110 section 14.6).

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;

use super::file::StaticFile;
use crate::http::selection::content_range;

/// A body of the type `multipart/byteranges`.
pub(super) struct Multipart {
    /// Value of `Content-Type`.
    pub(super) media_type: String,
    pub(super) parts: VecDeque<BodyPart>,
}

/// A delimiter with its header fields, and the bytes of the file that follow it.
pub(super) struct BodyPart {
    pub(super) head: Bytes,
    pub(super) range: Range<u64>,
}

impl Multipart {
    /// Frames ranges of a file. `boundary` is random, so that the file does not contain it.
    pub(super) fn new(file: &StaticFile, ranges: &[Range<u64>], boundary: u64) -> Self {
        let boundary = format!("{boundary:016x}");

        let mut parts = VecDeque::with_capacity(ranges.len() + 1);
        for range in ranges {
            let fields = format!(
                "Content-Type: {}\r\nContent-Range: {}",
                file.media_type,
                content_range(range, file.length)
            );
            let head = format!("\r\n--{boundary}\r\n{fields}\r\n\r\n");
            parts.push_back(BodyPart {
                head: head.into(),
                range: range.clone(),
            });
        }
        parts.push_back(BodyPart {
            head: format!("\r\n--{boundary}--\r\n").into(),
            range: 0..0,
        });

        Self {
            media_type: format!("multipart/byteranges; boundary={boundary}"),
            parts,
        }
    }

    /// Returns the length of the body in bytes.
    pub(super) fn length(&self) -> u64 {
        self.parts
            .iter()
            .map(|part| part.head.len() as u64 + (part.range.end - part.range.start))
            .sum()
    }
}
