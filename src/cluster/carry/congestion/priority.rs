//! Lets short messages go before long ones.
//!
//! A stream carries many requests, responses or WebSocket messages, and a trunk cannot tell where they end. So a
//! *message* is all that a stream writes between two pauses.

use std::time::{Duration, Instant};

/// The priority of short messages, with which quinn starts each stream. Control messages have 1.
const HIGH: i32 = 0;
/// The priority of long messages, which take turns packet by packet.
const LOW: i32 = -1;
/// The time without a write that ends a message.
const PAUSE: Duration = Duration::from_millis(10);
/// The largest short message.
const SHORT_BYTES: usize = 64 * 1024;
/// One in so many messages takes turns with the long ones. quinn's priorities are strict, so clients that fill the line
/// with short messages would otherwise stop all downloads.
const YIELD_EVERY: u64 = 4;
/// The largest message that never yields, such as a keystroke.
const TINY_BYTES: usize = 256;

/// The priority of one stream.
#[derive(Debug)]
pub(in crate::carry) struct StreamPriority {
    current: i32,
    message_number: u64,
    message_bytes: usize,
    /// The time of the last write; `None` if the next write continues the message in any case.
    written_at: Option<Instant>,
}

impl StreamPriority {
    /// Counts messages from the index of the stream, so that streams with a single message yield in turn too.
    pub(in crate::carry) fn new(stream_index: u64) -> Self {
        Self {
            current: HIGH,
            message_number: stream_index,
            message_bytes: 0,
            written_at: None,
        }
    }

    /// Notes that the stream is ahead of its reader, so that the time until its next write is no pause.
    pub(in crate::carry) fn continue_message(&mut self) {
        self.written_at = None;
    }

    /// Counts a write, and returns the new priority if it changes.
    pub(in crate::carry) fn on_write(&mut self, now: Instant, bytes: usize) -> Option<i32> {
        if self.written_at.is_some_and(|at| now >= at + PAUSE) {
            self.message_number += 1;
            self.message_bytes = 0;
        }
        self.written_at = Some(now);
        self.message_bytes = self.message_bytes.saturating_add(bytes);

        let yields = self.message_number % YIELD_EVERY == YIELD_EVERY - 1;
        let limit = if yields { TINY_BYTES } else { SHORT_BYTES };
        let priority = if self.message_bytes <= limit { HIGH } else { LOW };
        if priority == self.current {
            return None;
        }

        self.current = priority;
        Some(priority)
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::sys;

    use super::*;

    #[test]
    fn a_pause_restores_the_priority_but_a_wait_for_credit_does_not() {
        let start = sys::now();
        let mut priority = StreamPriority::new(0);
        assert_eq!(priority.on_write(start, SHORT_BYTES), None);
        assert_eq!(priority.on_write(start, 1), Some(LOW));

        priority.continue_message();
        assert_eq!(priority.on_write(start + PAUSE, 1), None);
        assert_eq!(priority.on_write(start + 2 * PAUSE, 1_000), Some(HIGH));
    }

    #[test]
    fn every_fourth_message_yields_unless_it_is_tiny() {
        let start = sys::now();
        let changes = |bytes| {
            let mut priority = StreamPriority::new(1);
            [0, 1, 2, 3].map(|number| priority.on_write(start + number * PAUSE, bytes))
        };
        assert_eq!(changes(1_000), [None, None, Some(LOW), Some(HIGH)]);
        assert_eq!(changes(TINY_BYTES), [None; 4]);
    }
}
