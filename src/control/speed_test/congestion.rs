//! Congestion control for speed tests of the link to another peer. Elections and gossip use the same link, and must not
//! be delayed. No I/O.
//!
//! The window grows while responses are as fast as the fastest one so far, and shrinks when they take longer. A longer
//! time means that parts wait in a queue on the path, and with them all other messages (the principle of LEDBAT, RFC
//! 6817). The rate is limited in any case.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use evenkeel_core::model::bounds::OUTBOX_MESSAGES_MAX;

use super::statistics::SpeedMeter;

/// Size in bytes of the parts in which a speed test sends data over the link to another peer.
pub(super) const PART_BYTES: u64 = 16 * 1024;
/// Maximum number of parts of a link test in flight, which is 256 KiB per round trip. The send queue of the link drops
/// messages beyond that.
const WINDOW_MAX: f64 = OUTBOX_MESSAGES_MAX as f64;
const WINDOW_FIRST: f64 = 2.0;
/// Maximum delay of the response to a part, compared with the fastest response. Beyond that, the window shrinks.
const QUEUE_MAX: Duration = Duration::from_millis(40);
/// Time after which a part of a link test without a response counts as lost.
const LOST_AFTER: Duration = Duration::from_secs(1);
/// Minimum time between two parts of a link test, which limits the rate to 100 Mbit/s.
const PAUSE_MIN: Duration = Duration::from_micros(1_310);
/// Fraction of the highest possible rate from which a test counts as limited by itself. Late timers cost the rest.
const CAP_FRACTION: f64 = 0.85;

/// Returns true if a link test reached the highest rate that it permits itself at this round-trip time, so that the
/// link may be faster than `mbps`.
pub(super) fn is_at_rate_cap(mbps: f64, round_trip_ms: f64) -> bool {
    let pause_by_window = round_trip_ms / 1e3 / WINDOW_MAX;
    let seconds_per_part = pause_by_window.max(PAUSE_MIN.as_secs_f64());
    let cap_mbps = PART_BYTES as f64 * 8.0 / seconds_per_part / 1e6;
    mbps >= CAP_FRACTION * cap_mbps
}

/// The congestion control of one transfer over the link to another peer.
#[derive(Clone, Debug)]
pub(super) struct CongestionController {
    unsent_parts: u32,
    next: u32,
    window: f64,
    /// True until the first late response. Until then, the congestion window doubles every round trip.
    is_slow_start: bool,
    /// Time at which the congestion window last shrank. It shrinks at most once per round trip.
    shrank: Option<Instant>,
    in_flight: BTreeMap<u32, Instant>,
    shortest_round_trip: Option<Duration>,
    not_before: Instant,
    meter: SpeedMeter,
    lost: u32,
}

impl CongestionController {
    /// Starts the congestion control for a transfer of so many bytes. The number of the first part is `first`.
    pub(super) fn new(bytes: u64, first: u32, now: Instant) -> Self {
        Self {
            unsent_parts: u32::try_from(bytes.div_ceil(PART_BYTES)).unwrap_or(u32::MAX),
            next: first,
            window: WINDOW_FIRST,
            is_slow_start: true,
            shrank: None,
            in_flight: BTreeMap::new(),
            shortest_round_trip: None,
            not_before: now,
            meter: SpeedMeter::new(now),
            lost: 0,
        }
    }

    /// Returns the number of the part of the transfer to send now, if any, and records that part as in flight.
    pub(super) fn next_part_to_send(&mut self, now: Instant) -> Option<u32> {
        self.expire_lost_parts(now);
        if self.unsent_parts == 0 || now < self.not_before || self.is_window_full() {
            return None;
        }

        // Timers are a millisecond or two late, so a few parts may be sent at once to catch up.
        let catch_up_limit = now.checked_sub(3 * PAUSE_MIN).unwrap_or(now);
        self.not_before = (self.not_before + PAUSE_MIN).max(catch_up_limit);

        self.unsent_parts -= 1;
        let number = self.next;
        self.next += 1;
        self.in_flight.insert(number, now);
        Some(number)
    }

    /// Counts the parts without a receipt after `LOST_AFTER` as lost. Any loss shrinks the window to one part.
    fn expire_lost_parts(&mut self, now: Instant) {
        let in_flight_before = self.in_flight.len();
        self.in_flight
            .retain(|_, sent_at| now.saturating_duration_since(*sent_at) < LOST_AFTER);
        let newly_lost = in_flight_before - self.in_flight.len();
        if newly_lost > 0 {
            self.lost += u32::try_from(newly_lost).unwrap_or(u32::MAX);
            self.window = 1.0;
        }
    }

    /// Handles the other peer's receipt for a part of the transfer. The window grows if the receipt came quickly, and
    /// shrinks if its delay shows that parts wait in a queue on the path.
    pub(super) fn handle_receipt(&mut self, number: u32, now: Instant) {
        let Some(sent_at) = self.in_flight.remove(&number) else {
            return;
        };
        let round_trip = now.saturating_duration_since(sent_at);
        let shortest = self
            .shortest_round_trip
            .map_or(round_trip, |shortest| shortest.min(round_trip));
        self.shortest_round_trip = Some(shortest);

        // In slow start, the window doubles every round trip. The queue has doubled again by the time that a receipt
        // shows the delay, so the limit is halved.
        let queue_delay_max = if self.is_slow_start { QUEUE_MAX / 2 } else { QUEUE_MAX };
        let may_shrink = self
            .shrank
            .is_none_or(|shrank_at| now.saturating_duration_since(shrank_at) > round_trip);
        if round_trip <= shortest + queue_delay_max {
            // After slow start, the window grows by one part per round trip.
            let growth = if self.is_slow_start { 1.0 } else { 1.0 / self.window };
            self.window = (self.window + growth).min(WINDOW_MAX);
        } else if may_shrink {
            self.is_slow_start = false;
            self.shrank = Some(now);
            self.window = (self.window * 0.85).max(1.0);
        }

        self.meter.add(PART_BYTES, now);
    }

    /// Returns the next time at which there may be a part of the transfer to send, unless a receipt comes before.
    pub(super) fn next_wakeup(&self, now: Instant) -> Instant {
        let lost_at = self.in_flight.values().min().map_or(now, |sent| *sent + LOST_AFTER);
        if self.unsent_parts == 0 || self.is_window_full() {
            lost_at
        } else {
            self.not_before.max(now)
        }
    }

    fn is_window_full(&self) -> bool {
        self.in_flight.len() as f64 + 1.0 > self.window
    }

    /// Returns true if all parts of the transfer have been sent, and each was received or lost.
    pub(super) fn is_over(&self) -> bool {
        self.unsent_parts == 0 && self.in_flight.is_empty()
    }

    /// Returns the number of bytes that the other peer has received.
    pub(super) fn received_bytes(&self) -> u64 {
        self.meter.bytes()
    }

    /// Returns the speed of the transfer in Mbit/s, or `None` if too few bytes were received.
    pub(super) fn mbps(&self) -> Option<f64> {
        self.meter.mbps()
    }

    /// Returns the number of lost parts of the transfer.
    pub(super) fn lost_parts(&self) -> u32 {
        self.lost
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::sys;

    use super::*;

    /// Simulates a link with this speed and round-trip time. Returns the measured speed and the longest queueing delay.
    fn simulate_link(mbps: f64, round_trip: Duration) -> (f64, Duration) {
        let begin = sys::now();
        let mut now = begin;
        let mut controller = CongestionController::new(4_000_000, 0, now);
        let part_time = Duration::from_secs_f64(PART_BYTES as f64 * 8.0 / mbps / 1e6);
        let (mut free_at, mut longest_queue) = (now, Duration::ZERO);
        let mut responses: BTreeMap<(Instant, u32), ()> = BTreeMap::new();
        while !controller.is_over() {
            assert!(now - begin < Duration::from_secs(60));
            while let Some(number) = controller.next_part_to_send(now) {
                longest_queue = longest_queue.max(free_at.saturating_duration_since(now));
                free_at = free_at.max(now) + part_time;
                responses.insert((free_at + round_trip, number), ());
            }
            let wake = controller.next_wakeup(now).max(now + Duration::from_micros(50));
            match responses.first_key_value() {
                Some((&(at, number), ())) if at <= wake => {
                    now = now.max(at);
                    responses.remove(&(at, number));
                    controller.handle_receipt(number, now);
                }
                _ => now = wake,
            }
        }
        assert_eq!(controller.lost_parts(), 0);
        (controller.mbps().unwrap(), longest_queue)
    }

    #[test]
    fn the_link_speed_is_measured_with_a_short_queue() {
        for (mbps, round_trip_ms) in [(5.0, 1), (20.0, 1), (50.0, 5), (10.0, 40), (80.0, 1)] {
            let (measured, queue) = simulate_link(mbps, Duration::from_millis(round_trip_ms));
            assert!(
                (measured / mbps - 1.0).abs() < 0.1,
                "{measured} of {mbps} at {round_trip_ms} ms"
            );
            let part = Duration::from_secs_f64(PART_BYTES as f64 * 8.0 / mbps / 1e6);
            // At first the window and the queue double every round trip, until the first late response arrives.
            assert!(queue <= 2 * QUEUE_MAX + 3 * part, "{queue:?} at {mbps}");
        }
    }

    #[test]
    fn sending_stays_within_the_rate_and_the_window() {
        let (measured, _) = simulate_link(10_000.0, Duration::from_micros(200));
        assert!((90.0..=101.0).contains(&measured), "{measured}");
        // The window allows 256 KiB every 200 ms.
        let (measured, _) = simulate_link(1_000.0, Duration::from_millis(200));
        assert!((8.0..=11.0).contains(&measured), "{measured}");
    }

    #[test]
    fn only_a_link_that_is_faster_than_its_test_is_at_the_cap() {
        for (mbps, round_trip_ms, expected) in [
            (10_000.0, 1_u32, true),
            (1_000.0, 30, true),
            (50.0, 200, true),
            (70.0, 1, false),
            (10.0, 40, false),
            (5.0, 200, false),
        ] {
            let (measured, _) = simulate_link(mbps, Duration::from_millis(round_trip_ms.into()));
            let is_at_cap = is_at_rate_cap(measured, round_trip_ms.into());
            assert_eq!(is_at_cap, expected, "{measured} of {mbps} at {round_trip_ms} ms");
        }
    }

    #[test]
    fn lost_parts_do_not_block_the_end_of_a_test() {
        let mut now = sys::now();
        let mut controller = CongestionController::new(3 * PART_BYTES, 0, now);
        while !controller.is_over() {
            controller.next_part_to_send(now);
            now = controller.next_wakeup(now).max(now + Duration::from_millis(1));
        }
        assert_eq!(
            (controller.lost_parts(), controller.received_bytes(), controller.mbps()),
            (3, 0, None)
        );
    }
}
