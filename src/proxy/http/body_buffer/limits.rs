//! Decides which request bodies are read before a node is picked, for how long, and where they are kept.

use std::time::{Duration, Instant};

use evenkeel_core::model::Pool;
use evenkeel_core::model::bounds::BODY_BUFFERS_BYTES_MAX;

use crate::http::buffer_disk::UploadFile;
use crate::http::message::{Length, RequestHead};

/// Maximum time for a body that is only taken if it is already on its way. It may belong to a stream whose client waits
/// for a response.
const BRIEF_WAIT: Duration = Duration::from_millis(50);
/// A client that sends more than this many bytes within [`FAST_WITHIN`] is fast: the detour over the disk would take
/// about as long as its upload.
const FAST_BYTES: usize = 4 * 1024 * 1024;
const FAST_WITHIN: Duration = Duration::from_millis(100);

/// The headers of uploads that continue where an interrupted one has ended: those of tus, of the IETF's draft for
/// resumable uploads, of Google's protocol, and of a partial PUT.
const RESUMABLE_FIELDS: [&[u8]; 5] = [
    b"tus-resumable",
    b"upload-offset",
    b"upload-complete",
    b"x-goog-upload-command",
    b"content-range",
];

/// Returns true if the body may be read before a node of this pool is picked.
pub(super) fn may_buffer_body(request: &RequestHead, pool: &Pool) -> bool {
    match request.length {
        _ if request.upgrade => false,
        Length::Counted(length) if length <= pool.buffer => true,
        // With `Expect`, the node may refuse a large body before the client sends it.
        Length::Counted(_) => !request.expects_continue && may_use_disk(request, pool),
        // The client says that it waits for a response before its body ends.
        _ if matches!(request.fields.first_value(b"incremental"), Some(b"?1")) => false,
        _ => !request.expects_continue || pool.waits_for_body_length(),
    }
}

fn may_use_disk(request: &RequestHead, pool: &Pool) -> bool {
    // The node of a resumable upload keeps what it has got when the client's connection breaks. A buffer would lose
    // that, which costs only time. So a body without a length is buffered anyway, because it may arrive empty.
    let is_resumable = || {
        let mut names = RESUMABLE_FIELDS.iter();
        names.any(|name| request.fields.first_value(name).is_some())
    };
    match request.length {
        Length::Counted(_) => !pool.http2 && pool.buffer > 0 && !is_resumable(),
        _ => pool.waits_for_body_length(),
    }
}

/// The memory, the disk and the time that reading one body ahead may take.
pub(super) struct BufferLimits {
    began: Instant,
    /// The time at which the body is forwarded even if it is incomplete; `None`: only its end counts.
    pub(super) wait_until: Option<Instant>,
    buffer_bytes: usize,
    may_use_disk: bool,
    /// Number of times that each byte in memory is stored.
    pub(super) copies: u64,
}

impl BufferLimits {
    /// Creates the limits for a body whose reading has `began`. `keeps_copy`: it is also kept for a retry or a mirror.
    pub(super) fn new(request: &RequestHead, pool: &Pool, keeps_copy: bool, began: Instant) -> Self {
        let wait = match request.length {
            Length::Counted(_) if !pool.http2 => None,
            Length::Chunked if pool.waits_for_body_length() => Some(pool.buffer_wait),
            _ => Some(BRIEF_WAIT),
        };
        Self {
            began,
            wait_until: wait.map(|wait| began + wait),
            buffer_bytes: usize::try_from(pool.buffer.min(BODY_BUFFERS_BYTES_MAX)).unwrap_or(usize::MAX),
            may_use_disk: may_use_disk(request, pool),
            copies: if pool.http2 || keeps_copy { 2 } else { 1 },
        }
    }

    /// Returns the size to which the part of the body in memory may grow now.
    pub(super) fn memory_bytes(&self, has_file: bool, now: Instant) -> usize {
        if has_file {
            UploadFile::PIECE_BYTES
        } else if self.may_use_disk && self.may_prove_fast(now) {
            self.buffer_bytes.max(FAST_BYTES)
        } else {
            self.buffer_bytes
        }
    }

    /// Returns true if a body that has filled its memory continues on the disk, after this many bytes in all.
    pub(super) fn needs_disk(&self, bytes: u64, now: Instant) -> bool {
        let is_fast = self.may_prove_fast(now) && bytes > FAST_BYTES as u64;
        self.may_use_disk && !is_fast
    }

    /// Returns true while the body may still be spared the disk. One without a length is not, because it needs one.
    fn may_prove_fast(&self, now: Instant) -> bool {
        self.wait_until.is_none() && now < self.began + FAST_WITHIN
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::sys;

    use super::*;

    fn limits(length: Length, began: Instant) -> BufferLimits {
        let request = RequestHead {
            length,
            ..RequestHead::default()
        };
        BufferLimits::new(&request, &Pool::new("web".parse().unwrap()), false, began)
    }

    #[test]
    fn a_body_without_a_length_has_a_minute() {
        let began = sys::now();
        let until = limits(Length::Chunked, began).wait_until;
        assert_eq!(until, Some(began + Duration::from_secs(60)));
    }

    #[test]
    fn only_a_fast_body_with_a_length_is_spared_the_disk() {
        let began = sys::now();
        let large = Length::Counted(90_000_000);
        for (length, ms, expected) in [(large, 20, false), (large, 400, true), (Length::Chunked, 20, true)] {
            let needs_disk = limits(length, began).needs_disk(5_000_000, began + Duration::from_millis(ms));
            assert_eq!(needs_disk, expected, "{length:?} after {ms} ms");
        }
    }
}
