//! Decides when a response ends because its client does not read it: other requests need its node, or all such
//! responses together hold too much memory.

use std::time::{Duration, Instant};

use super::body_memory::{BodyMemory, STALLED_RESPONSES};
use crate::client_disconnect::LOOK_INTERVAL;
use crate::settings::HttpSettings;

/// Memory of a request apart from the buffers of its response, in bytes.
const REQUEST_BYTES: usize = 16 * 1024;

/// Factor for the grace period of a response that waits for its socket. Linux reports room only once a third of the
/// send buffer is free, which may have 4 MiB: a client that reads 25 kB/s shows no progress for almost a minute.
const SOCKET_GRACE_FACTOR: u32 = 6;

/// A time in which a response waits for its client, and the client reads hardly anything.
pub(super) struct Stall {
    since: Instant,
    /// Number of written bytes with which the stall is over.
    ends_at_bytes: u64,
    memory: BodyMemory,
}

impl Stall {
    /// Begins a stall of a response of which this many bytes were written.
    pub(super) fn new(now: Instant, bytes_written: u64, settings: &HttpSettings) -> Self {
        let due = settings.body_rate_min.saturating_mul(grace(settings).as_secs()).max(1);
        let memory = BodyMemory::new(&STALLED_RESPONSES);
        Self { since: now, ends_at_bytes: bytes_written.saturating_add(due), memory }
    }

    /// Returns true if the client has read enough since the stall began.
    pub(super) fn is_over(&self, bytes_written: u64) -> bool {
        bytes_written >= self.ends_at_bytes
    }

    /// Returns the time of the next check, after the last one at `checked_at`.
    pub(super) fn next_check(&self, checked_at: Instant) -> Instant {
        self.since.max(checked_at) + LOOK_INTERVAL
    }

    /// Counts the memory of a response whose buffers have this size. Returns false if all together exceed their limit.
    pub(super) fn count_memory(&mut self, buffer_bytes: usize) -> bool {
        self.memory.grow_to((REQUEST_BYTES + buffer_bytes) as u64)
    }

    /// Counts the memory of a response, and returns true if it has to end for lack of memory. None ends at its first
    /// check, so that those that have stalled for longer make room for it.
    pub(super) fn lacks_memory(&mut self, buffer_bytes: usize, now: Instant) -> bool {
        now >= self.since + LOOK_INTERVAL && !self.count_memory(buffer_bytes) && now >= self.since + 2 * LOOK_INTERVAL
    }

    /// Returns true if the response has to end as soon as another request needs its node. `is_window_closed`: it waits
    /// for the flow control of HTTP/2, and not for its socket.
    pub(super) fn must_give_way(&self, settings: &HttpSettings, is_window_closed: bool, now: Instant) -> bool {
        let factor = if is_window_closed { 1 } else { SOCKET_GRACE_FACTOR };
        settings.body_rate_min > 0 && now >= self.since + grace(settings) * factor
    }
}

fn grace(settings: &HttpSettings) -> Duration {
    settings.body_rate_grace.max(LOOK_INTERVAL)
}
