//! The congestion window of a trunk.
//!
//! The *base* is the round trip without the trunk's own queue. The window grows fast while round trips are near the
//! base, and slowly until the queue reaches its target. A *drain* holds data back for one round, measures the base
//! again, and limits the window to the delivery rate times the target round trip.

use std::time::{Duration, Instant};

/// The window of a new trunk.
pub(super) const INITIAL_BYTES: u64 = 40_000;
/// The smallest window. quinn never fills the last packet, and a receiver acknowledges every second one.
const PACKETS_MIN: u64 = 5;
/// The smallest target for the queue. A busy machine causes shorter delays without any queue in the network.
const QUEUE_TARGET_MIN: Duration = Duration::from_millis(10);
/// The growth in a second while there is a queue, in packets. Cubic has a similar pace on home lines.
const SLOW_GROWTH_PACKETS: u64 = 7;
/// The same for a large window, as a part of it.
const SLOW_GROWTH_PERCENT: u64 = 20;
/// The smallest growth in a round without a queue. It leaves others time to take back what they gave up after a loss.
const STEP_BYTES_MIN: u64 = 200;
/// The part of the window that remains after congestion, as in Cubic.
const BACKOFF_PERCENT: u64 = 70;
/// A round that loses more of the window than this, and more than [`PACKETS_MIN`], did not lose it by chance.
const RANDOM_LOSS_PERCENT_MAX: u64 = 8;
/// The time between regular drains.
const DRAIN_INTERVAL: Duration = Duration::from_secs(5);
/// The interval doubles until it has this many rounds, so that the window has time to grow.
const DRAIN_INTERVAL_ROUNDS_MIN: u32 = 16;
/// A drain divides the window by this number, which leaves less than half of what fills the line.
const DRAIN_DIVISOR: u64 = 3;
/// The number of rounds whose measurements a drain affects, including its own.
const DRAIN_ROUNDS: u64 = 4;
/// Acknowledgments that arrive within this time are one batch.
const BATCH_TIME: Duration = Duration::from_millis(1);

/// One acknowledgment, of any number of packets.
#[derive(Clone, Copy, Debug)]
pub(super) struct Acknowledgment {
    /// The time at which the newest of the packets was sent.
    pub(super) sent: Instant,
    pub(super) bytes: u64,
    /// The bytes that were in flight, including these.
    pub(super) in_flight: u64,
}

/// The measurements of a round, which lasts until a packet that was sent in it is acknowledged.
#[derive(Clone, Copy, Debug)]
struct FlightRound {
    began: Instant,
    /// The shortest round trip. Late acknowledgments make some longer, but only a queue makes all longer.
    round_trip: Duration,
    /// The most bytes in flight.
    in_flight: u64,
    /// The most bytes that one batch has acknowledged.
    batch: u64,
    lost: u64,
}

impl FlightRound {
    fn new(began: Instant) -> Self {
        Self {
            began,
            round_trip: Duration::MAX,
            in_flight: 0,
            batch: 0,
            lost: 0,
        }
    }

    /// Takes the wait for a batch out of the round trip. A bottleneck releases packets one by one, so a large batch has
    /// waited for a radio or a busy process instead. The window has to cover that time, or the line would be idle.
    fn discount_batch(&mut self, usual_bytes: u64) {
        let share = self.batch.saturating_sub(usual_bytes) as f64 / self.in_flight.max(1) as f64;
        self.round_trip = self.round_trip.mul_f64(1.0 - share.min(1.0));
    }

    /// Returns the bytes that arrive in `time` at the delivery rate of this round.
    fn delivered_in(&self, time: Duration) -> u64 {
        scale(self.in_flight, time, self.round_trip)
    }
}

/// Decides how many bytes may be in flight.
#[derive(Clone, Debug)]
pub(super) struct CongestionWindow {
    pub(super) mtu: u64,
    size: u64,
    /// The growth in a round without a queue. Each such round doubles it.
    step: u64,
    base: Duration,
    /// The longer of the bases before and after the last drain.
    earlier_base: Duration,
    /// The shortest round trip ever seen.
    shortest: Duration,
    round: FlightRound,
    last_round: FlightRound,
    batch_began: Instant,
    batch_bytes: u64,
    /// The time of the last reduction. Losses of earlier packets cause no further one.
    reduced_at: Instant,
    /// The smaller window during a drain.
    drain_size: Option<u64>,
    origin: Instant,
    rounds_since_drain: u64,
}

impl CongestionWindow {
    /// Creates a window. Windows with the same `origin`, a time in the past, have their regular drains together.
    pub(super) fn new(origin: Instant, mtu: u64) -> Self {
        Self {
            mtu,
            size: INITIAL_BYTES,
            step: u64::MAX,
            base: Duration::MAX,
            earlier_base: Duration::ZERO,
            shortest: Duration::MAX,
            round: FlightRound::new(origin),
            last_round: FlightRound::new(origin),
            batch_began: origin,
            batch_bytes: 0,
            reduced_at: origin,
            drain_size: None,
            origin,
            rounds_since_drain: DRAIN_ROUNDS,
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.drain_size.unwrap_or(self.size)
    }

    pub(super) fn on_acknowledgment(&mut self, now: Instant, acknowledgment: Acknowledgment) {
        let round_trip = now.saturating_duration_since(acknowledgment.sent);
        self.base = self.base.min(round_trip);
        self.shortest = self.shortest.min(round_trip);
        self.round.round_trip = self.round.round_trip.min(round_trip);
        self.round.in_flight = self.round.in_flight.max(acknowledgment.in_flight);

        if now >= self.batch_began + BATCH_TIME {
            self.batch_began = now;
            self.batch_bytes = 0;
        }
        self.batch_bytes += acknowledgment.bytes;
        self.round.batch = self.round.batch.max(self.batch_bytes);

        // Light traffic does not show that the line can take more.
        let is_used = 2 * self.round.in_flight.max(self.last_round.in_flight) > self.size;
        if is_used && !self.is_drained() && acknowledgment.sent >= self.reduced_at {
            self.size += self.growth_per_round(round_trip).saturating_mul(acknowledgment.bytes) / self.size;
        }

        if acknowledgment.sent >= self.round.began {
            self.end_round(now);
        }
    }

    /// Backs off, unless the loss looks random: it is light, and there is no queue that could have overflowed.
    pub(super) fn on_loss(&mut self, now: Instant, sent: Instant, bytes: u64) {
        if sent < self.reduced_at {
            return;
        }

        self.round.lost += bytes;
        let is_heavy = self.round.lost > self.at_least_minimum(self.size * RANDOM_LOSS_PERCENT_MAX / 100);
        if is_heavy || self.shows_queue(self.last_round.round_trip) {
            self.back_off(now, sent);
        }
    }

    /// Reduces the window, because the packet that was sent at `sent` has met congestion.
    pub(super) fn back_off(&mut self, now: Instant, sent: Instant) {
        if sent >= self.reduced_at {
            self.size = self.at_least_minimum(self.size * BACKOFF_PERCENT / 100);
            self.step = STEP_BYTES_MIN;
            self.reduced_at = now;
        }
    }

    /// Starts with a small window after an outage, because the line may be a different one.
    pub(super) fn restart(&mut self, now: Instant) {
        self.size = self.size.min(INITIAL_BYTES);
        self.step = u64::MAX;
        self.reduced_at = now;
        self.drain_size = None;
    }

    fn growth_per_round(&self, round_trip: Duration) -> u64 {
        let fast = if !self.shows_queue(round_trip) {
            self.step.min(self.size)
        } else if !self.shows_queue(self.last_round.round_trip) {
            // Either a queue begins, or this acknowledgment is late.
            self.step.min(self.size / 4)
        } else {
            0
        };
        if self.last_round.round_trip >= self.target_round_trip() {
            return fast;
        }

        let per_second = (SLOW_GROWTH_PACKETS * self.mtu).max(self.size * SLOW_GROWTH_PERCENT / 100);
        let slow = scale(per_second, self.last_round.round_trip, Duration::from_secs(1));
        fast.max(slow.min(self.size))
    }

    fn end_round(&mut self, now: Instant) {
        if self.drain_size.is_some() {
            self.end_drain();
        } else if self.is_busy(&self.round) && !self.is_drained() {
            self.round.discount_batch(PACKETS_MIN * self.mtu);
            self.adjust_step();
            if self.needs_drain(now) {
                let fitting = self.size.min(self.round.delivered_in(self.target_round_trip()));
                self.drain_size = Some(self.at_least_minimum(fitting / DRAIN_DIVISOR));
            }
        }

        self.rounds_since_drain += 1;
        self.last_round = self.round;
        self.round = FlightRound::new(now);
    }

    fn adjust_step(&mut self) {
        if self.shows_queue(self.round.round_trip) {
            self.step = STEP_BYTES_MIN.max(self.step.min(self.size) / 2);
        } else {
            self.step = self.step.saturating_mul(2);
        }
    }

    fn needs_drain(&self, now: Instant) -> bool {
        // One slow round may be a pause of the other process.
        let round_trip = self.round.round_trip.min(self.last_round.round_trip);
        let is_too_long = round_trip > self.target_round_trip() + self.queue_target() / 2;

        // The base itself may include a queue that other traffic has left to this trunk.
        let may_have_queue = round_trip > self.shortest + self.queue_target() / 3;
        let has_base_halved = self.base < self.earlier_base / 2;
        let is_due = has_base_halved || self.begins_drain_interval(now);

        self.is_busy(&self.last_round) && (is_too_long || (may_have_queue && is_due))
    }

    fn begins_drain_interval(&self, now: Instant) -> bool {
        let intervals = (self.base * DRAIN_INTERVAL_ROUNDS_MIN).as_secs() / DRAIN_INTERVAL.as_secs() + 1;
        let seconds = DRAIN_INTERVAL.as_secs() * intervals.next_power_of_two();
        let interval_at = |time: Instant| time.saturating_duration_since(self.origin).as_secs() / seconds;
        interval_at(now) > interval_at(self.round.began)
    }

    /// Takes the delay that has remained as the base. It is distance or the queue of others, so a smaller window would
    /// not remove it.
    fn end_drain(&mut self) {
        // The same rate needs a larger window at a longer round trip.
        if self.round.round_trip > self.target_round_trip() {
            self.step = self.step.max(self.size);
        }

        self.earlier_base = self.base.max(self.round.round_trip);
        self.base = self.round.round_trip;

        let fitting = self.last_round.delivered_in(self.target_round_trip());
        self.size = self.at_least_minimum(self.size.min(fitting));
        self.drain_size = None;
        self.rounds_since_drain = 0;
    }

    /// Returns true while a short round trip may be the result of a drain, and so shows no free capacity.
    fn is_drained(&self) -> bool {
        self.drain_size.is_some() || self.rounds_since_drain < DRAIN_ROUNDS
    }

    /// Returns true if the round had more in flight than a drain would permit.
    fn is_busy(&self, round: &FlightRound) -> bool {
        DRAIN_DIVISOR * round.in_flight > self.size
    }

    fn queue_target(&self) -> Duration {
        QUEUE_TARGET_MIN.max(self.base / 3)
    }

    fn target_round_trip(&self) -> Duration {
        self.base + self.queue_target()
    }

    fn shows_queue(&self, round_trip: Duration) -> bool {
        round_trip.saturating_sub(self.base) > self.queue_target() / 3
    }

    fn at_least_minimum(&self, bytes: u64) -> u64 {
        bytes.max(PACKETS_MIN * self.mtu)
    }
}

/// Returns the bytes in `time`, at a rate of `bytes` in each `interval`.
pub(super) fn scale(bytes: u64, time: Duration, interval: Duration) -> u64 {
    let scaled = u128::from(bytes).saturating_mul(time.as_nanos()) / interval.as_nanos().max(1);
    u64::try_from(scaled).unwrap_or(u64::MAX)
}
