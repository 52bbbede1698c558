//! Decides when a link on which nothing arrives needs a keep-alive, and when it is lost. Pure.

use std::time::{Duration, Instant};

use evenkeel_core::model::bounds::PAUSES_EXCUSED_MAX;

use super::LinkTiming;

/// Watches the number of packets that one link has received.
#[derive(Clone, Copy, Debug)]
pub(super) struct SilenceTimer {
    timing: LinkTiming,
    /// The current pause between keep-alives. That of `timing` stays the one of the preset, and paces the looks.
    keep_alive: Duration,
    packets: u64,
    /// Number of pauses of this peer since the last packet.
    pauses: u8,
    silent_since: Instant,
    kept_alive_at: Instant,
    looks_at: Instant,
}

impl SilenceTimer {
    pub(super) fn new(timing: LinkTiming, now: Instant) -> Self {
        Self {
            timing,
            keep_alive: timing.keep_alive,
            packets: 0,
            pauses: 0,
            silent_since: now,
            kept_alive_at: now,
            looks_at: now,
        }
    }

    /// Changes the time for which the link may be silent. `keep_alive` is the pause between keep-alives from now on.
    pub(super) fn set_timeouts(&mut self, idle: Duration, keep_alive: Duration, now: Instant) {
        // The silence so far was permitted, so the other side gets the usual time to respond to a keep-alive.
        if keep_alive < self.keep_alive
            && let Some(due_since) = now.checked_sub(keep_alive)
        {
            self.silent_since = self.silent_since.max(due_since);
        }
        self.keep_alive = keep_alive;
        self.timing.idle = idle;
    }

    /// Returns true if a keep-alive is to be sent, because neither a packet nor the last one is younger than `pause`.
    pub(super) fn take_keep_alive(&mut self, pause: Duration, now: Instant) -> bool {
        let is_due = now >= self.silent_since.max(self.kept_alive_at) + pause;
        if is_due {
            self.kept_alive_at = now;
        }
        is_due
    }

    /// Takes in the number of packets so far. Returns the time for the next call; `None`: the link is lost.
    ///
    /// A late call shows that this peer was paused. If its host is busy, the other one may have been paused too, so it
    /// gets the whole idle timeout again.
    pub(super) fn look(&mut self, packets: u64, now: Instant) -> Option<Instant> {
        let interval = self.timing.keep_alive / 2;
        let was_paused = now > self.looks_at + interval;
        if packets != self.packets {
            self.packets = packets;
            self.silent_since = now;
            self.pauses = 0;
        } else if was_paused && self.pauses < PAUSES_EXCUSED_MAX {
            self.silent_since = now;
            self.pauses += 1;
        }

        let lost_at = self.silent_since + self.timing.idle;
        self.looks_at = lost_at.min(now + interval);
        (now < lost_at).then_some(self.looks_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_link_is_lost_one_timeout_after_each_of_three_pauses() {
        for (pauses, lost_after_ms) in [(0, 1_000), (1, 3_000), (3, 7_000), (9, 8_000)] {
            let start = evenkeel_core::sys::now();
            let (mut timer, mut now, mut looks) = (SilenceTimer::new(LinkTiming::LAN, start), start, 0);
            while let Some(next) = timer.look(1, now) {
                now = if looks < pauses {
                    now + Duration::from_secs(2)
                } else {
                    next
                };
                looks += 1;
            }
            assert_eq!((now - start).as_millis(), lost_after_ms, "{pauses} pauses");
        }
    }

    #[test]
    fn keep_alives_are_sent_only_while_nothing_arrives() {
        let start = evenkeel_core::sys::now();
        let mut timer = SilenceTimer::new(LinkTiming::LAN, start);
        let mut sent_at = Vec::new();
        for tenth in 0..18 {
            let now = start + Duration::from_millis(100 * tenth);
            timer.look(tenth.min(10), now);
            if timer.take_keep_alive(Duration::from_millis(300), now) {
                sent_at.push(tenth);
            }
        }
        assert_eq!(sent_at, [13, 16]);
    }
}
