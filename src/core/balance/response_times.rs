//! Histograms of response times. Those of several peers can be added up, so that percentiles apply to the whole
//! cluster.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// Upper bounds of the buckets in milliseconds. Longer times have a bucket of their own.
pub const BOUNDS_MS: [u32; 17] = [
    1, 2, 5, 10, 25, 50, 75, 100, 150, 250, 350, 500, 750, 1_000, 2_500, 5_000, 10_000,
];

/// Number of responses in each bucket.
pub type TimeCounts = [u64; BOUNDS_MS.len() + 1];

/// Response times of a pool since the peer started. Workers add to it without waiting.
#[derive(Debug, Default)]
// The sum is on one cache line with the buckets of short times.
#[repr(C)]
pub struct ResponseTimeHistogram {
    /// Sum of all response times, in µs.
    sum_us: AtomicU64,
    counts: [AtomicU64; BOUNDS_MS.len() + 1],
}

impl ResponseTimeHistogram {
    /// Adds a response time.
    pub fn note(&self, time: Duration) {
        self.counts[bucket_of(time)].fetch_add(1, Relaxed);
        self.sum_us
            .fetch_add(u64::try_from(time.as_micros()).unwrap_or(u64::MAX), Relaxed);
    }

    /// Returns the time that half of the responses did not exceed; `None` before the first one.
    pub fn median(&self) -> Option<Duration> {
        percentile_ms(&self.counts(), 50.0).map(|ms| Duration::from_secs_f64(ms / 1_000.0))
    }

    /// Returns the share of responses that took about this time or longer: those in its bucket and beyond. One such
    /// response is added, so that the share is 1 before the first response and never 0.
    pub fn share_of_slow(&self, time: Duration) -> f64 {
        let counts = self.counts();
        let slow: u64 = counts[bucket_of(time)..].iter().sum();
        let all: u64 = counts.iter().sum();
        (slow as f64 + 1.0) / (all as f64 + 1.0)
    }

    /// Returns the current counts.
    pub fn counts(&self) -> TimeCounts {
        std::array::from_fn(|bucket| self.counts[bucket].load(Relaxed))
    }

    /// Returns the sum of all response times.
    pub fn sum(&self) -> Duration {
        Duration::from_micros(self.sum_us.load(Relaxed))
    }
}

/// Returns the index of the bucket that contains this time.
fn bucket_of(time: Duration) -> usize {
    BOUNDS_MS.partition_point(|bound| u128::from(*bound) * 1_000 < time.as_micros())
}

/// Returns the time in milliseconds that `percent` percent of the responses did not exceed. Times are assumed to be
/// evenly spread within a bucket; those beyond the last bound count as that bound. `None`: there are no responses.
pub fn percentile_ms(counts: &[u64], percent: f64) -> Option<f64> {
    #[expect(clippy::cast_precision_loss, reason = "nobody reads the last digits of it")]
    let to_float = |count: u64| count as f64;
    let total = to_float(counts.iter().sum());
    if total == 0.0 {
        return None;
    }

    let target_rank = total * percent / 100.0;
    let mut faster_count = 0.0;
    let mut lower_ms = 0.0;
    for (&count, bound_ms) in counts.iter().zip(BOUNDS_MS) {
        let bucket_count = to_float(count);
        let upper_ms = f64::from(bound_ms);
        if faster_count + bucket_count >= target_rank {
            let rank_in_bucket = target_rank - faster_count;
            return Some(lower_ms + (upper_ms - lower_ms) * rank_in_bucket / bucket_count.max(1.0));
        }
        faster_count += bucket_count;
        lower_ms = upper_ms;
    }
    BOUNDS_MS.last().map(|bound| f64::from(*bound))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_percentile_is_within_the_bounds_of_its_bucket() {
        let histogram = ResponseTimeHistogram::default();
        assert_eq!(percentile_ms(&histogram.counts(), 95.0), None);
        (0..94).for_each(|_| histogram.note(Duration::from_micros(300)));
        (0..6).for_each(|_| histogram.note(Duration::from_millis(400)));
        let counts = histogram.counts();
        assert_eq!((counts[0], counts[11]), (94, 6));
        let p95 = percentile_ms(&counts, 95.0).unwrap();
        assert!((350.0..=500.0).contains(&p95), "{p95}");
        assert!(percentile_ms(&counts, 50.0).unwrap() < 1.0);
    }

    #[test]
    fn the_share_of_slow_responses_begins_at_1_and_is_never_0() {
        let histogram = ResponseTimeHistogram::default();
        assert!(histogram.share_of_slow(Duration::from_millis(600)) >= 1.0);
        (0..99).for_each(|_| histogram.note(Duration::from_millis(20)));
        assert!((histogram.share_of_slow(Duration::from_millis(600)) - 0.01).abs() < 1e-9);
        (0..100).for_each(|_| histogram.note(Duration::from_secs(5)));
        assert!((histogram.share_of_slow(Duration::from_millis(600)) - 0.505).abs() < 1e-9);
        assert!(histogram.share_of_slow(Duration::from_secs(30)) < 0.01);
    }

    #[test]
    fn upper_bounds_are_inclusive_and_longer_times_count_in_the_last_bucket() {
        let histogram = ResponseTimeHistogram::default();
        histogram.note(Duration::from_millis(500));
        assert_eq!(percentile_ms(&histogram.counts(), 100.0), Some(500.0));
        histogram.note(Duration::from_secs(3_600));
        assert_eq!(percentile_ms(&histogram.counts(), 100.0), Some(10_000.0));
    }
}
