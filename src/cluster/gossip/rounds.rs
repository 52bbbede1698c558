//! Limits the gossip exchanges that this peer begins: all of them in a small cluster, half of them in a large one.
//!
//! The size of a message grows with the number of peers, and so does the number of paths over which news of a peer
//! arrives. chitchat reads its interval only when it starts, so the first messages of exchanges are dropped here. They
//! are dropped one by one and not three at a time: the remaining ones are spread over time, and heartbeats arrive more
//! evenly than with twice the interval. Responses are never dropped.

use std::time::{Duration, Instant};

/// Maximum number of other peers with which every exchange is begun.
const PEERS_FULL: usize = 8;
/// The lowest share of exchanges to begin. With fewer, the detection of a dead peer takes proportionally longer.
const SHARE_LEAST: f64 = 0.5;
/// The fractional part of the golden ratio. The fractional parts of its multiples are spread evenly, and so is every
/// n-th of them: a peer with a fixed place in the rounds of chitchat, such as a seed, gets its share too.
const GOLDEN: f64 = 0.618_033_988_749_895;
/// Interval at which living peers are counted.
const COUNT_INTERVAL: Duration = Duration::from_secs(1);

/// Decides for each exchange whether to begin it.
#[derive(Debug)]
pub(super) struct RoundLimiter {
    share: f64,
    place: f64,
    count_at: Instant,
}

impl RoundLimiter {
    /// Creates the limiter. It counts the living peers at the first exchange.
    pub(super) fn new(now: Instant) -> Self {
        Self { share: 1.0, place: 0.0, count_at: now }
    }

    /// Returns whether to begin this exchange. `count_living` returns the number of other living peers and is called
    /// only at intervals.
    pub(super) fn should_begin_exchange(&mut self, now: Instant, count_living: impl FnOnce() -> usize) -> bool {
        if self.count_at <= now {
            self.count_at = now + COUNT_INTERVAL;
            self.share = (PEERS_FULL as f64 / count_living().max(1) as f64).clamp(SHARE_LEAST, 1.0);
        }
        self.place = (self.place + GOLDEN).fract();
        self.place < self.share
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::sys;

    use super::*;

    fn decisions(living: usize, times: usize) -> Vec<bool> {
        let start = sys::now();
        let mut rounds = RoundLimiter::new(start);
        let at = |time: usize| start + Duration::from_millis(30) * u32::try_from(time).unwrap();
        (0..times).map(|time| rounds.should_begin_exchange(at(time), || living)).collect()
    }

    fn share(decisions: impl Iterator<Item = bool> + Clone) -> f64 {
        decisions.clone().filter(|begins| *begins).count() as f64 / decisions.count() as f64
    }

    #[test]
    fn small_clusters_begin_every_exchange_and_large_ones_half() {
        for (living, expected) in [(0, 1.0), (4, 1.0), (8, 1.0), (12, 0.667), (16, 0.5), (127, 0.5)] {
            let share = share(decisions(living, 10_000).into_iter());
            assert!((share - expected).abs() < 0.01, "{share} with {living}");
        }
    }

    #[test]
    fn the_skipped_exchanges_are_spread_evenly() {
        let decisions = decisions(100, 10_000);
        for (of, at) in (1..=6).flat_map(|of| (0..of).map(move |at| (of, at))) {
            let share = share(decisions.iter().skip(at).step_by(of).copied());
            assert!((share - 0.5).abs() < 0.02, "{share} of place {at} of {of}");
        }
        let longest_pause = decisions.split(|begins| *begins).map(<[bool]>::len).max();
        assert_eq!(longest_pause, Some(2), "a peer must not be silent for a whole round of chitchat");
    }

    #[test]
    fn a_cluster_that_shrinks_begins_every_exchange_again() {
        let start = sys::now();
        let mut rounds = RoundLimiter::new(start);
        let mut all = |seconds: u64, living: usize| {
            (0..100).all(|_| rounds.should_begin_exchange(start + Duration::from_secs(seconds), || living))
        };
        assert!(!all(0, 100));
        assert!(all(1, 5));
    }
}
