//! Decides when a trunk is silent, and when it asks the other end for a sign of life. Pure.
//!
//! Only an acknowledgment shows that packets pass in both directions. The entry has to know that, so it sends the
//! keep-alives. The carrier only listens, until the keep-alives stop, or until it cannot acknowledge them: with a
//! window full of lost packets, quinn sends nothing before its timer ends, and a stall makes that timer many seconds long.

use std::time::{Duration, Instant};

use evenkeel_core::peer_trunk::{TRUNK_KEEP_ALIVE, TRUNK_LOOK_INTERVAL, trunk_silence_limit};
use evenkeel_core::sys::next_tick;

/// Interval of the probes on a silent trunk. QUIC doubles its own pauses, and would notice a returning line too late.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Number of acknowledgments between two looks that only other traffic explains. Then no keep-alive is needed.
const BUSY_ACKS: u64 = 4;

/// The totals that have arrived on a trunk, and the packets that have left.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Arrivals {
    pub(super) packets: u64,
    pub(super) acks: u64,
    pub(super) sent_packets: u64,
}

/// Counts the acknowledgments that confirm a new packet. The number of ACK frames alone proves nothing, because an end
/// that receives no packets repeats its last frame.
#[derive(Debug, Default)]
pub(super) struct AckCounter {
    total: u64,
    frames: u64,
    round_trip: Duration,
}

impl AckCounter {
    /// Takes in the number of ACK frames so far, and returns the total. Only new ones change the measured round trip.
    pub(super) fn update(&mut self, frames: u64, round_trip: Duration) -> u64 {
        if round_trip != self.round_trip {
            self.total += frames.saturating_sub(self.frames);
        }
        self.frames = frames;
        self.round_trip = round_trip;
        self.total
    }

    /// Counts a probe that has arrived, which is a proof even if the round trip stays exactly the same.
    pub(super) fn count_probe(&mut self) {
        self.total += 1;
    }
}

/// The result of one look at a trunk.
#[derive(Debug)]
pub(super) struct LivenessStep {
    /// Time since the last sign of life, if the trunk is silent.
    pub(super) silence: Option<Duration>,
    pub(super) sends_probe: bool,
    pub(super) next_look: Instant,
}

/// The signs of life at one end of a trunk.
#[derive(Debug)]
pub(super) struct TrunkLiveness {
    is_entry: bool,
    arrivals: Arrivals,
    /// True if this end sends probes, so that only acknowledgments count.
    is_probing: bool,
    is_silent: bool,
    /// True if packets have arrived since this end last sent one.
    owes_reply: bool,
    heard_at: Instant,
    probed_at: Instant,
    next_look: Instant,
}

impl TrunkLiveness {
    pub(super) fn new(is_entry: bool, now: Instant) -> Self {
        Self {
            is_entry,
            arrivals: Arrivals::default(),
            is_probing: is_entry,
            is_silent: false,
            owes_reply: false,
            heard_at: now,
            probed_at: now,
            next_look: now,
        }
    }

    /// Takes in the totals so far, and decides what to do until the next look.
    pub(super) fn look(&mut self, arrivals: Arrivals, round_trip: Duration, now: Instant) -> LivenessStep {
        let half_look = TRUNK_LOOK_INTERVAL / 2;
        let new_acks = arrivals.acks.saturating_sub(self.arrivals.acks);
        let has_new_packets = arrivals.packets != self.arrivals.packets;
        let has_sent = arrivals.sent_packets != self.arrivals.sent_packets;
        self.arrivals = arrivals;

        let is_blocked = self.owes_reply && !has_sent;
        self.owes_reply = !has_sent && (self.owes_reply || has_new_packets);

        let lateness = now.saturating_duration_since(self.next_look);
        if new_acks > 0 || (has_new_packets && !self.is_probing) {
            // The packet has arrived at some time between two looks.
            self.heard_at = now.checked_sub(half_look).unwrap_or(now);
            self.is_silent = false;
        } else if lateness > half_look && !self.is_silent {
            // This process was paused, so it has neither asked nor listened.
            self.heard_at += lateness;
        }

        let unheard_for = now.saturating_duration_since(self.heard_at);
        let limit = trunk_silence_limit(round_trip);
        self.is_silent |= unheard_for >= limit;
        self.is_probing = self.is_entry || unheard_for > TRUNK_KEEP_ALIVE;

        let interval = if self.is_silent {
            PROBE_INTERVAL
        } else {
            TRUNK_KEEP_ALIVE
        };
        let is_due = now + half_look > self.probed_at + interval;
        let sends_probe = (self.is_probing || is_blocked) && is_due && new_acks < BUSY_ACKS;
        if sends_probe {
            self.probed_at = now;
        }

        self.next_look = next_tick(now, TRUNK_LOOK_INTERVAL);
        if !self.is_silent {
            self.next_look = self.next_look.min(self.heard_at + limit);
        }
        LivenessStep {
            silence: self.is_silent.then_some(unheard_for),
            sends_probe,
            next_look: self.next_look,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Looks at a trunk for 10 s, and returns each step with its time in milliseconds.
    fn run(is_entry: bool, round_trip_ms: u64, arrivals_at: impl Fn(u64) -> Arrivals) -> Vec<(u64, LivenessStep)> {
        let start = next_tick(evenkeel_core::sys::now(), TRUNK_LOOK_INTERVAL);
        let mut liveness = TrunkLiveness::new(is_entry, start);
        let mut steps = Vec::new();
        let mut now = start;
        while now <= start + Duration::from_secs(10) {
            let ms = u64::try_from((now - start).as_millis()).unwrap();
            let step = liveness.look(arrivals_at(ms), Duration::from_millis(round_trip_ms), now);
            now = step.next_look;
            steps.push((ms, step));
        }
        steps
    }

    fn probes(steps: &[(u64, LivenessStep)]) -> Vec<u64> {
        steps
            .iter()
            .filter(|(_, step)| step.sends_probe)
            .map(|(ms, _)| *ms)
            .collect()
    }

    fn silent_at(steps: &[(u64, LivenessStep)]) -> Option<u64> {
        steps.iter().find(|(_, step)| step.silence.is_some()).map(|(ms, _)| *ms)
    }

    #[test]
    fn only_the_entry_of_an_idle_trunk_sends_keep_alives() {
        let entry = run(true, 20, |ms| Arrivals {
            packets: ms / 500,
            acks: ms / 500,
            sent_packets: ms / 500,
        });
        let carrier = run(false, 20, |ms| Arrivals {
            packets: ms / 500,
            acks: 0,
            // The acknowledgment leaves just after a look.
            sent_packets: ms.saturating_sub(25) / 500,
        });
        let busy = run(true, 20, |ms| Arrivals {
            packets: ms,
            acks: ms,
            sent_packets: ms,
        });
        for (steps, count) in [(entry, 20), (carrier, 0), (busy, 0)] {
            assert_eq!(probes(&steps).len(), count);
            assert_eq!(silent_at(&steps), None);
        }
    }

    #[test]
    fn an_entry_without_acknowledgments_is_silent_after_a_time_that_grows_with_the_round_trip() {
        for (round_trip_ms, expected) in [(1, 1_250), (250, 1_250), (600, 2_300), (2_000, 6_500), (9_000, 6_500)] {
            let steps = run(true, round_trip_ms, |ms| Arrivals {
                packets: ms,
                acks: 0,
                sent_packets: ms,
            });
            assert_eq!(silent_at(&steps), Some(expected));
        }
    }

    #[test]
    fn a_silent_carrier_probes_every_second_until_it_is_acknowledged() {
        let steps = run(false, 20, |ms| Arrivals {
            packets: ms.saturating_sub(2_000),
            acks: u64::from(ms >= 5_000),
            sent_packets: ms,
        });
        assert_eq!(probes(&steps), [750, 1_750, 2_750, 3_750, 4_750]);
        for (ms, step) in steps {
            assert_eq!(step.silence.is_some(), (1_250..5_000).contains(&ms), "{ms}");
        }
    }

    #[test]
    fn a_carrier_that_hears_keep_alives_but_cannot_acknowledge_them_probes() {
        let steps = run(false, 20, |ms| Arrivals {
            packets: ms / 500,
            acks: 0,
            sent_packets: if (2_000..4_000).contains(&ms) { 3 } else { ms / 500 },
        });
        assert_eq!(probes(&steps), [2_250, 2_750, 3_250, 3_750]);
    }

    #[test]
    fn repeated_acknowledgments_do_not_count() {
        let mut acks = AckCounter::default();
        assert_eq!(acks.update(2, Duration::from_millis(20)), 2);
        assert_eq!(acks.update(9, Duration::from_millis(20)), 2);
        acks.count_probe();
        assert_eq!(acks.update(10, Duration::from_millis(21)), 4);
    }

    #[test]
    fn a_pause_of_this_process_is_no_silence() {
        let start = evenkeel_core::sys::now();
        let mut liveness = TrunkLiveness::new(true, start);
        let step = liveness.look(Arrivals::default(), Duration::ZERO, start + Duration::from_secs(5));
        assert_eq!(step.silence, None);
        assert!(step.sends_probe);
    }
}
