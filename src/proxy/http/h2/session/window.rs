//! The flow-control window for the data that one stream receives.
//!
//! The other side can send one window per round trip. So the window follows the data that is read in a round trip: it
//! grows while both the sender and the reader could be faster, and shrinks when one of them slows down. All that it
//! permits may have to be buffered, so its growth counts against a limit for the whole process.

use std::time::{Duration, Instant};

use evenkeel_core::model::bounds::{H2_STREAM_WINDOW_BYTES, H2_STREAM_WINDOW_BYTES_MAX};

use crate::http::body_memory::{BodyMemory, MemoryLimit, WINDOW_GROWTH};

/// Size of a window, as a multiple of the data that is read in one round trip.
const ROUND_TRIPS_PER_WINDOW: u128 = 3;
/// Number of read bytes after which the other side is permitted to send more.
const UPDATE_BYTES: u32 = H2_STREAM_WINDOW_BYTES / 4;

/// The window of one stream.
#[derive(Debug)]
pub(super) struct ReceiveWindow {
    /// Number of bytes that may be unread or on their way together.
    size: u32,
    /// The size that the last measurement calls for.
    wanted: u32,
    /// Number of bytes that the other side may still send.
    left: u32,
    /// The memory beyond the first window: for `size`, or for the buffer while that is larger.
    growth: BodyMemory,
    /// The beginning of the current measurement of the speed; `None`: no update was due yet.
    measured_since: Option<Instant>,
    measured_bytes: u64,
}

impl Default for ReceiveWindow {
    fn default() -> Self {
        Self::new(&WINDOW_GROWTH)
    }
}

impl ReceiveWindow {
    fn new(limit: &'static MemoryLimit) -> Self {
        Self {
            size: H2_STREAM_WINDOW_BYTES,
            wanted: H2_STREAM_WINDOW_BYTES,
            left: H2_STREAM_WINDOW_BYTES,
            growth: BodyMemory::new(limit),
            measured_since: None,
            measured_bytes: 0,
        }
    }

    /// Returns the greatest number of bytes that may have to be buffered.
    pub(super) fn size(&self) -> usize {
        self.size as usize
    }

    /// Returns true if the window is larger than at first.
    pub(super) fn has_grown(&self) -> bool {
        self.size > H2_STREAM_WINDOW_BYTES
    }

    /// Returns the number of bytes that the other side may still send.
    pub(super) fn left(&self) -> u32 {
        self.left
    }

    /// Counts received bytes, which must not exceed [`Self::left`].
    pub(super) fn consume(&mut self, bytes: u32) {
        self.left -= bytes;
    }

    /// Returns the number of further bytes that the other side may send, once enough were read; otherwise 0. The buffer
    /// of the stream has `unread` bytes and room for `capacity`. `round_trip` is that of the connection if it is known.
    pub(super) fn raise(&mut self, unread: u32, capacity: u32, round_trip: Option<Duration>, now: Instant) -> u32 {
        // A permission cannot be taken back.
        let committed = self.left + unread;
        let read = self.size - committed;
        if read < UPDATE_BYTES {
            return 0;
        }

        self.measured_bytes += u64::from(read);
        let since = *self.measured_since.get_or_insert(now);
        let elapsed = now.saturating_duration_since(since);
        if let Some(round_trip) = round_trip
            && elapsed >= round_trip
        {
            let per_round_trip = u128::from(self.measured_bytes) * round_trip.as_nanos() / elapsed.as_nanos().max(1);
            let wanted = u32::try_from(per_round_trip * ROUND_TRIPS_PER_WINDOW).unwrap_or(u32::MAX);
            self.wanted = wanted.min(H2_STREAM_WINDOW_BYTES_MAX);
            self.measured_since = Some(now);
            self.measured_bytes = 0;
        }

        let beyond_first = |bytes: u32| u64::from(bytes.saturating_sub(H2_STREAM_WINDOW_BYTES));
        let needed = committed.max(capacity);
        let growth = self.growth.resize(beyond_first(self.wanted), beyond_first(needed));
        self.size = committed.max(H2_STREAM_WINDOW_BYTES + u32::try_from(growth).unwrap_or(0));

        let more = self.size - committed;
        self.left += more;
        more
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::model::bounds::H2_WINDOW_GROWTH_BYTES_MAX;

    use super::*;

    const ROUND_TRIP: Duration = Duration::from_millis(50);
    const FRAME_BYTES: u32 = 16 * 1024;

    /// A stream whose sender uses each permission one round trip later.
    struct Transfer {
        window: ReceiveWindow,
        unread: u32,
        capacity: u32,
        now: Instant,
    }

    impl Transfer {
        fn new(limit: &'static MemoryLimit) -> Self {
            Self {
                window: ReceiveWindow::new(limit),
                unread: 0,
                capacity: 0,
                now: evenkeel_core::sys::now(),
            }
        }

        /// Passes one round trip in which line and reader take at most these numbers of bytes. Returns those read.
        fn advance(&mut self, line_max: u32, reader_max: u32) -> u32 {
            self.now += ROUND_TRIP;
            let sent = self.window.left().min(line_max);
            self.window.consume(sent);
            self.unread += sent;

            let read = self.unread.min(reader_max);
            let unread_at_end = self.unread - read;
            while self.unread > unread_at_end {
                self.unread -= FRAME_BYTES.min(self.unread - unread_at_end);
                self.window
                    .raise(self.unread, self.capacity, Some(ROUND_TRIP), self.now);
                assert!((self.window.left() + self.unread) as usize <= self.window.size());
            }
            read
        }

        fn growth(&self) -> u64 {
            u64::from(self.window.size - H2_STREAM_WINDOW_BYTES)
        }
    }

    #[test]
    fn a_window_follows_the_slower_of_line_and_reader() {
        static LIMIT: MemoryLimit = MemoryLimit::new(H2_WINDOW_GROWTH_BYTES_MAX);
        let mut transfer = Transfer::new(&LIMIT);

        for (line_max, reader_max, size) in [
            (1 << 20, u32::MAX, 3 << 20),
            (u32::MAX, u32::MAX, H2_STREAM_WINDOW_BYTES_MAX),
            (u32::MAX, 1 << 19, 3 << 19),
            (1 << 16, u32::MAX, H2_STREAM_WINDOW_BYTES),
        ] {
            for _ in 0..50 {
                transfer.advance(line_max, reader_max);
            }
            let speed = line_max.min(reader_max).min(H2_STREAM_WINDOW_BYTES_MAX);
            assert_eq!(transfer.advance(line_max, reader_max), speed);
            assert_eq!(transfer.window.size, size, "line {line_max}, reader {reader_max}");
        }
    }

    #[test]
    fn a_window_reaches_its_maximum_in_six_round_trips() {
        static LIMIT: MemoryLimit = MemoryLimit::new(H2_WINDOW_GROWTH_BYTES_MAX);
        let mut transfer = Transfer::new(&LIMIT);

        for _ in 0..6 {
            transfer.advance(u32::MAX, u32::MAX);
        }
        assert_eq!(transfer.window.size, H2_STREAM_WINDOW_BYTES_MAX);
    }

    #[test]
    fn a_thousand_stalled_streams_stay_within_the_limit_and_give_it_back() {
        static LIMIT: MemoryLimit = MemoryLimit::new(H2_WINDOW_GROWTH_BYTES_MAX);
        let run_and_stall = || {
            let mut transfer = Transfer::new(&LIMIT);
            for _ in 0..6 {
                transfer.advance(u32::MAX, u32::MAX);
            }
            transfer.advance(u32::MAX, 0);
            transfer
        };

        let stalled: Vec<Transfer> = (0..1_000).map(|_| run_and_stall()).collect();
        let growth: u64 = stalled.iter().map(Transfer::growth).sum();
        assert!((H2_WINDOW_GROWTH_BYTES_MAX * 99 / 100..=H2_WINDOW_GROWTH_BYTES_MAX).contains(&growth));
        assert!(
            stalled
                .iter()
                .all(|transfer| transfer.unread >= H2_STREAM_WINDOW_BYTES - UPDATE_BYTES)
        );

        drop(stalled);
        assert_eq!(run_and_stall().window.size, H2_STREAM_WINDOW_BYTES_MAX);
    }

    #[test]
    fn a_buffer_that_is_larger_than_its_window_keeps_its_share() {
        static LIMIT: MemoryLimit = MemoryLimit::new(8 << 20);
        let run = |transfer: &mut Transfer, line_max: u32| {
            for _ in 0..50 {
                transfer.advance(line_max, u32::MAX);
            }
            transfer.growth()
        };

        let mut first = Transfer::new(&LIMIT);
        assert_eq!(run(&mut first, u32::MAX), 1 << 20);
        first.capacity = first.window.size;
        assert_eq!(run(&mut first, 1 << 16), 0);
        assert_eq!(run(&mut Transfer::new(&LIMIT), u32::MAX), (7 << 20) / 8);

        first.capacity = first.window.size;
        run(&mut first, 1 << 16);
        assert_eq!(run(&mut Transfer::new(&LIMIT), u32::MAX), 1 << 20);
    }

    #[test]
    fn a_late_stream_gets_as_much_as_the_others() {
        static LIMIT: MemoryLimit = MemoryLimit::new(8 << 20);
        let mut transfers = Vec::new();

        for _ in 0..20 {
            transfers.push(Transfer::new(&LIMIT));
            for _ in 0..20 {
                for transfer in &mut transfers {
                    transfer.advance(u32::MAX, u32::MAX);
                }
            }
        }
        let first = transfers[0].growth();
        assert!(first > 0 && first.abs_diff(transfers[19].growth()) < first / 10);
    }
}
