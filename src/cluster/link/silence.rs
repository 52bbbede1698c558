//! Decides when a link is lost because nothing arrives on it. Pure.

use std::time::Instant;

use evenkeel_core::model::bounds::PAUSES_EXCUSED_MAX;

use super::LinkTiming;

/// Watches the number of packets that one link has received.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SilenceTimer {
    timing: LinkTiming,
    packets: u64,
    /// Number of pauses of this peer since the last packet.
    pauses: u8,
    lost_at: Instant,
    looks_at: Instant,
}

impl SilenceTimer {
    pub(crate) fn new(timing: LinkTiming, now: Instant) -> Self {
        Self {
            timing,
            packets: 0,
            pauses: 0,
            lost_at: now + timing.idle,
            looks_at: now,
        }
    }

    /// Takes in the number of packets so far. Returns the time for the next call; `None`: the link is lost.
    ///
    /// A late call shows that this peer was paused. If its host is busy, the other one may have been paused too, so it
    /// gets the whole idle timeout again.
    pub(crate) fn look(&mut self, packets: u64, now: Instant) -> Option<Instant> {
        let interval = self.timing.keep_alive / 2;
        let was_paused = now > self.looks_at + interval;
        if packets != self.packets {
            self.packets = packets;
            self.lost_at = now + self.timing.idle;
            self.pauses = 0;
        } else if was_paused && self.pauses < PAUSES_EXCUSED_MAX {
            self.lost_at = now + self.timing.idle;
            self.pauses += 1;
        }

        self.looks_at = self.lost_at.min(now + interval);
        (now < self.lost_at).then_some(self.looks_at)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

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
}
