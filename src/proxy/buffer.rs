//! Input buffers of connections, and the free buffers of a worker.
//!
//! A connection holds a buffer only while it contains bytes or is about to be filled. An idle connection has none.

use std::cell::RefCell;

use evenkeel_core::model::bounds::{BULK_BUFFER_BYTES, RELAY_BUFFER_BYTES};

use super::splice::SplicePipe;

/// Maximum number of free buffers that a worker keeps, for each buffer size.
const STOCK_MAX: [usize; 3] = [64, 64, 16];

/// Maximum capacity in bytes of each head buffer that an idle connection keeps. Most heads fit.
const KEPT_BYTES_MAX: usize = 2 * 1024;

/// Size of the pieces in which data is copied behind a short header. For longer ones glibc uses `rep movsb`, which is
/// several times slower on AMD Zen 3 if the target is a few bytes further into its page than the source.
pub(crate) const COPY_PIECE_BYTES: usize = 2 * 1024;

/// Clears the buffer `bytes`, and frees its memory if only a large request or response needed it.
pub(crate) fn clear_and_shrink(bytes: &mut Vec<u8>) {
    bytes.clear();
    if bytes.capacity() > KEPT_BYTES_MAX {
        *bytes = Vec::new();
    }
}

/// The size of an input buffer.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum BufferSize {
    /// The initial size, which is enough for nearly every head.
    Small,
    /// The size for bodies, and for heads that are too large for a small buffer.
    Large,
    /// The size for bodies that are transferred at full speed: fewer system calls for each byte. A connection that
    /// waits never holds one.
    Bulk,
}

impl BufferSize {
    const ALL: [Self; 3] = [Self::Small, Self::Large, Self::Bulk];

    fn bytes(self) -> usize {
        match self {
            Self::Small => 8 * 1024,
            Self::Large => RELAY_BUFFER_BYTES,
            Self::Bulk => BULK_BUFFER_BYTES,
        }
    }
}

/// The input buffer of a connection. `bytes[start..end]` have arrived and are not yet consumed.
#[derive(Debug, Default)]
pub(crate) struct InputBuffer {
    bytes: Vec<u8>,
    start: usize,
    end: usize,
}

impl InputBuffer {
    /// Returns the bytes in the input buffer that are not yet consumed.
    pub(crate) fn filled(&self) -> &[u8] {
        &self.bytes[self.start..self.end]
    }

    /// Returns the number of bytes in the input buffer that are not yet consumed.
    pub(crate) fn len(&self) -> usize {
        self.end - self.start
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.start == self.end
    }

    /// Returns the memory that the input buffer holds, in bytes.
    pub(crate) fn capacity(&self) -> usize {
        self.bytes.len()
    }

    /// Consumes the first `count` bytes of the input buffer.
    pub(crate) fn consume(&mut self, count: usize) {
        debug_assert!(count <= self.len(), "only bytes that are there can be used");
        self.start += count;
        if self.start == self.end {
            self.start = 0;
            self.end = 0;
        }
    }

    /// Returns the free space of the input buffer. Moves the content to the front, or into a larger buffer if this one
    /// is full. There is no free space if [`RELAY_BUFFER_BYTES`] bytes are not yet consumed.
    pub(crate) fn free_space(&mut self, buffers: &BufferPool) -> &mut [u8] {
        if self.bytes.is_empty() {
            self.bytes = buffers.take(BufferSize::Small);
        }

        if self.end == self.bytes.len() {
            if self.start > 0 {
                self.bytes.copy_within(self.start..self.end, 0);
                self.end -= self.start;
                self.start = 0;
            } else if self.bytes.len() < RELAY_BUFFER_BYTES {
                let mut large = buffers.take(BufferSize::Large);
                large[..self.end].copy_from_slice(&self.bytes[..self.end]);
                buffers.give_back(std::mem::replace(&mut self.bytes, large));
            }
        }
        &mut self.bytes[self.end..]
    }

    /// Replaces an empty input buffer by one of this size.
    pub(crate) fn resize_if_empty(&mut self, size: BufferSize, buffers: &BufferPool) {
        if self.is_empty() && self.bytes.len() != size.bytes() {
            let new_bytes = buffers.take(size);
            buffers.give_back(std::mem::replace(&mut self.bytes, new_bytes));
        }
    }

    /// Returns true if the input buffer has no free space.
    pub(crate) fn is_full(&self) -> bool {
        self.end == self.bytes.len() && self.start == 0
    }

    /// Marks the first `count` bytes of the input buffer's free space as filled.
    pub(crate) fn mark_filled(&mut self, count: usize) {
        debug_assert!(self.end + count <= self.bytes.len(), "only the room can be written");
        self.end += count;
    }

    /// Returns the memory of the input buffer to the worker if the buffer is empty.
    pub(crate) fn release_if_empty(&mut self, buffers: &BufferPool) {
        if self.is_empty() && !self.bytes.is_empty() {
            buffers.give_back(std::mem::take(&mut self.bytes));
        }
    }
}

/// The free buffers of a worker.
#[derive(Default)]
pub(crate) struct BufferPool {
    pub(crate) pipe: SplicePipe,
    shelves: [RefCell<Vec<Vec<u8>>>; 3],
}

impl BufferPool {
    fn take(&self, size: BufferSize) -> Vec<u8> {
        self.shelves[size as usize]
            .borrow_mut()
            .pop()
            .unwrap_or_else(|| vec![0; size.bytes()])
    }

    fn give_back(&self, bytes: Vec<u8>) {
        let Some(size) = BufferSize::ALL.into_iter().find(|size| size.bytes() == bytes.len()) else {
            return;
        };
        let mut shelf = self.shelves[size as usize].borrow_mut();
        if shelf.len() < STOCK_MAX[size as usize] {
            shelf.push(bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(buffer: &mut InputBuffer, pool: &BufferPool, bytes: &[u8]) {
        let mut rest = bytes;
        while !rest.is_empty() {
            let room = buffer.free_space(pool);
            let count = room.len().min(rest.len());
            assert!(count > 0, "the buffer is full");
            room[..count].copy_from_slice(&rest[..count]);
            buffer.mark_filled(count);
            rest = &rest[count..];
        }
    }

    #[test]
    fn data_is_preserved_while_the_buffer_moves_and_grows() {
        let pool = BufferPool::default();
        let mut buffer = InputBuffer::default();
        let bytes: Vec<u8> = (0..40_000_u32).map(|i| i.to_le_bytes()[0]).collect();
        write(&mut buffer, &pool, &bytes[..8_000]);
        buffer.consume(5_000);
        write(&mut buffer, &pool, &bytes[8_000..]);
        assert_eq!(buffer.filled(), &bytes[5_000..]);
    }

    #[test]
    fn a_buffer_never_exceeds_its_maximum_size() {
        let pool = BufferPool::default();
        let mut buffer = InputBuffer::default();
        write(&mut buffer, &pool, &vec![1; RELAY_BUFFER_BYTES]);
        assert!(buffer.free_space(&pool).is_empty());
    }

    #[test]
    fn an_empty_buffer_returns_to_the_pool_and_is_reused() {
        let pool = BufferPool::default();
        let mut buffer = InputBuffer::default();
        write(&mut buffer, &pool, b"x");
        buffer.release_if_empty(&pool);
        assert_eq!(buffer.filled(), b"x", "a buffer that holds data must not be released");
        buffer.consume(1);
        buffer.release_if_empty(&pool);
        assert_eq!(pool.shelves[0].borrow().len(), 1);
        buffer.free_space(&pool);
        assert_eq!(pool.shelves[0].borrow().len(), 0);
    }
}
