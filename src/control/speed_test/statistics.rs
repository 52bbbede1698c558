//! Calculation of speeds and means for speed tests from measured times. No I/O.

use std::time::{Duration, Instant};

use evenkeel_core::report::format_count;

/// Divisor for the distance between two samples of a transfer: a sample is taken when the received bytes have grown by
/// a sixteenth.
const NOTED_PARTS: u64 = 16;
/// Divisor for the start of a transfer, which is ignored: the first quarter of the bytes. TCP starts slowly, and rate
/// limiters let a first burst pass.
const START_PARTS: u64 = 4;
/// Minimum number of transferred bytes for a meaningful speed.
const BYTES_MIN: u64 = 32 * 1_024;
/// Multiple of the speed of a whole transfer above which a part of it counts as a backlog: its bytes have waited in a
/// buffer while the machine was busy, and reading them shows only the speed of the memory.
const BACKLOG_FACTOR: f64 = 20.0;

/// Returns the speed of a transfer in Mbit/s, or `None` if too few bytes were transferred.
#[expect(clippy::cast_precision_loss, reason = "no transfer has 2^52 bytes")]
pub(super) fn compute_mbps(bytes: u64, time: Duration) -> Option<f64> {
    let seconds = time.as_secs_f64();
    (bytes >= BYTES_MIN && seconds > 0.0).then(|| round_to_thousandth(bytes as f64 * 8.0 / seconds / 1e6))
}

/// Returns the reason why a complete transfer of so many bytes has no speed.
pub(super) fn missing_speed_reason(bytes: u64) -> String {
    if bytes >= BYTES_MIN {
        return "the transfer took no measurable time".to_owned();
    }
    let arrived = format_count(bytes, "byte");
    format!(
        "too little data arrived to measure the speed: {arrived}, and at least {} KiB are needed",
        BYTES_MIN / 1_024
    )
}

/// Converts a duration to milliseconds, rounded to microseconds.
pub(super) fn to_ms(time: Duration) -> f64 {
    round_to_thousandth(time.as_secs_f64() * 1e3)
}

fn round_to_thousandth(number: f64) -> f64 {
    (number * 1e3).round() / 1e3
}

/// Returns the mean of the numbers, or `None` if there are none.
#[expect(clippy::cast_precision_loss, reason = "there are a few endpoints")]
pub(super) fn mean(numbers: &[f64]) -> Option<f64> {
    (!numbers.is_empty()).then(|| round_to_thousandth(numbers.iter().sum::<f64>() / numbers.len() as f64))
}

/// Measures the speed of a transfer while its bytes arrive.
#[derive(Clone, Debug)]
pub(super) struct SpeedMeter {
    bytes: u64,
    /// Samples of the total bytes at a time, beginning with the start of the transfer. Their distance grows with the
    /// total, so there are never many.
    notes: Vec<(Instant, u64)>,
    last: Instant,
}

impl SpeedMeter {
    /// Starts to measure the speed of a transfer.
    pub(super) fn new(now: Instant) -> Self {
        Self {
            bytes: 0,
            notes: vec![(now, 0)],
            last: now,
        }
    }

    /// Counts received bytes of the transfer.
    pub(super) fn add(&mut self, bytes: u64, now: Instant) {
        self.bytes += bytes;
        self.last = now;
        if self
            .notes
            .last()
            .is_none_or(|(_, noted)| self.bytes >= noted + BYTES_MIN.max(noted / NOTED_PARTS))
        {
            self.notes.push((now, self.bytes));
        }
    }

    /// Returns the total number of received bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the speed in Mbit/s without the start of the transfer, or `None` if too few bytes were received.
    pub(super) fn mbps(&self) -> Option<f64> {
        let end = (self.last, self.bytes);
        let overall = mbps_between(*self.notes.first()?, end)?;
        let is_plausible = |mbps: &f64| *mbps <= overall * BACKLOG_FACTOR;

        for (index, &(at, noted)) in self.notes.iter().enumerate() {
            if noted < self.bytes / START_PARTS {
                continue;
            }

            // Bytes that waited in a buffer arrived before this sample, so the measurement must begin after them.
            let next = self.notes.get(index + 1).copied().unwrap_or(end);
            let has_caught_up = mbps_between((at, noted), next).as_ref().is_some_and(is_plausible);
            if has_caught_up && let Some(mbps) = mbps_between((at, noted), end).filter(is_plausible) {
                return Some(mbps);
            }
        }

        // If nearly all bytes were read at once, the speed is that of the whole transfer.
        Some(overall)
    }
}

/// Returns the speed in Mbit/s between two samples of a transfer.
fn mbps_between((from, bytes_before): (Instant, u64), (to, bytes): (Instant, u64)) -> Option<f64> {
    compute_mbps(bytes - bytes_before, to.saturating_duration_since(from))
}

#[cfg(test)]
mod tests {
    use evenkeel_core::sys;

    use super::*;

    /// Simulates a reader that checks for new data every millisecond, except during stalls. Returns the measured speed.
    fn measure_read(bytes: u64, arrived: impl Fn(f64) -> f64, stalls: &[(u64, u64)]) -> f64 {
        let begin = sys::now();
        let mut meter = SpeedMeter::new(begin);
        let mut ms = 0;
        while meter.bytes() < bytes {
            ms += 1;
            assert!(ms < 100_000, "the transfer ends");
            if stalls.iter().any(|(from, to)| (*from..*to).contains(&ms)) {
                continue;
            }
            #[expect(
                clippy::cast_possible_truncation,
                clippy::cast_sign_loss,
                reason = "a number of bytes"
            )]
            let available = (arrived(ms as f64 / 1e3) as u64).min(bytes);
            if available > meter.bytes() {
                meter.add(available - meter.bytes(), begin + Duration::from_millis(ms));
            }
        }
        meter.mbps().unwrap()
    }

    #[test]
    fn slow_starts_bursts_and_late_reads_do_not_distort_the_speed() {
        let bytes = 10_000_000;
        // 40 Mbit/s is 5 MB per second.
        let steady = |s: f64| s * 5e6;
        let slow_start = |s: f64| {
            if s < 0.3 {
                (s / 0.3).powi(2) * 0.75e6
            } else {
                0.75e6 + (s - 0.3) * 5e6
            }
        };
        let burst = |s: f64| 1.5e6 + s * 5e6;
        for (name, mbps) in [
            ("steady", measure_read(bytes, steady, &[])),
            ("slow start", measure_read(bytes, slow_start, &[])),
            ("burst", measure_read(bytes, burst, &[])),
            (
                "late",
                measure_read(bytes, steady, &[(300, 360), (900, 980), (1_500, 1_540)]),
            ),
        ] {
            assert!((38.0..=42.0).contains(&mbps), "{name}: {mbps}");
        }
    }

    #[test]
    fn a_backlog_and_a_late_response_do_not_distort_the_speed() {
        // At 50 Mbit/s, a chunk arrives every 4 ms. Reading it from the buffer takes 12 microseconds.
        for (response_ms, stall_ms) in [(0, 0..160), (0, 10..160), (0, 10..120), (500, 0..0)] {
            let begin = sys::now();
            let mut meter = SpeedMeter::new(begin);
            let mut now = begin;
            for chunk in 1..=40_u64 {
                let arrived_ms: u64 = response_ms + 4 * chunk;
                let read_ms = if stall_ms.contains(&arrived_ms) {
                    stall_ms.end
                } else {
                    arrived_ms
                };
                now = now.max(begin + Duration::from_millis(read_ms)) + Duration::from_micros(12);
                meter.add(25_000, now);
            }

            let mbps = meter.mbps().unwrap();
            assert!((49.0..=51.0).contains(&mbps), "{response_ms} {stall_ms:?}: {mbps}");
        }
    }

    #[test]
    fn an_interrupted_transfer_has_a_speed_unless_too_little_arrived() {
        let begin = sys::now();
        let at = |ms| begin + Duration::from_millis(ms);
        let mut meter = SpeedMeter::new(begin);
        assert_eq!(meter.mbps(), None);
        for ms in 1..=1_000 {
            meter.add(1_000, at(ms));
        }
        let mbps = meter.mbps().unwrap();
        assert!((7.5..=8.5).contains(&mbps), "{mbps}");
        meter.add(99_000_000, at(9_000));
        assert!(meter.notes.len() < 200, "{}", meter.notes.len());
        let mut little = SpeedMeter::new(begin);
        little.add(1_000, at(5));
        assert_eq!(little.mbps(), None);
        let mut at_once = SpeedMeter::new(begin);
        at_once.add(1_000_000, at(4));
        assert_eq!(at_once.mbps(), Some(2_000.0));
    }

    #[test]
    fn the_mean_of_no_values_is_none() {
        assert_eq!(mean(&[]), None);
        assert_eq!(mean(&[10.0, 20.0, 0.5]), Some(10.167));
    }
}
