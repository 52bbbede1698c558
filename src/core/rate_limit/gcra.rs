//! Generic cell rate algorithm with virtual scheduling (ITU-T I.371 annex A). The only state of a key is the
//! theoretical arrival time of its next request, at which it would arrive if all requests were evenly spaced. The
//! result is the same as that of a token bucket that holds `burst` tokens and is filled at the rate.
//!
//! Times are nanoseconds since an arbitrary start.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::model::RateLimit;

/// Rate with a burst.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub(super) struct Gcra {
    interval_ns: u64,
    /// Maximum time by which the theoretical arrival time may be ahead of now: the whole burst.
    tolerance_ns: u64,
    /// Time that is added to all arrival times, so that a key stays in the table for longer.
    #[serde(skip)]
    lag_ns: u64,
}

impl Gcra {
    pub(super) fn new(limit: &RateLimit) -> Self {
        // The burst of a limit lasts at most a day.
        let interval_ns = u64::try_from(limit.rate().interval().as_nanos()).unwrap_or(u64::MAX);
        Self {
            interval_ns,
            tolerance_ns: interval_ns.saturating_mul(limit.burst().get().into()),
            lag_ns: 0,
        }
    }

    /// Returns the same rate for one of this number of peers. A key then stays in the table until it has been idle for
    /// as long as it would be if it used the whole rate, spread evenly over all peers.
    pub(super) fn at_one_of(self, peers: u32) -> Self {
        Self {
            lag_ns: self.interval_ns.saturating_mul(peers.saturating_sub(1).into()),
            ..self
        }
    }

    /// Returns the same rate with a burst of at least this number of requests.
    pub(super) fn with_burst_min(self, requests: u32) -> Self {
        Self {
            tolerance_ns: self.tolerance_ns.max(self.cost(requests)),
            ..self
        }
    }

    /// Returns the time of the rate that this number of requests uses.
    pub(super) fn cost(self, requests: u32) -> u64 {
        self.interval_ns.saturating_mul(requests.into())
    }

    /// Counts requests of another peer, even if they exceed the limit. Returns the new theoretical arrival time.
    pub(super) fn charge(self, arrival: u64, cost: u64, now: u64) -> u64 {
        arrival.max(now.saturating_add(self.lag_ns)).saturating_add(cost)
    }

    /// Counts a request. Returns the new theoretical arrival time or, if the limit is exceeded, the time until a
    /// request is allowed.
    pub(super) fn admit(self, arrival: u64, now: u64) -> Result<u64, Duration> {
        let now = now.saturating_add(self.lag_ns);
        let after = arrival.max(now).saturating_add(self.interval_ns);
        match (after - now).checked_sub(self.tolerance_ns) {
            None | Some(0) => Ok(after),
            Some(wait) => Err(Duration::from_nanos(wait)),
        }
    }

    /// Takes back a request that was counted. Returns the new theoretical arrival time.
    pub(super) fn take_back(self, arrival: u64) -> u64 {
        arrival.saturating_sub(self.interval_ns)
    }

    /// Returns the number of requests that are allowed at once.
    pub(super) fn remaining(self, arrival: u64, now: u64) -> u64 {
        self.tolerance_ns
            .saturating_sub(arrival.saturating_sub(now).saturating_sub(self.lag_ns))
            / self.interval_ns
    }

    /// Returns the binary logarithm of the tolerance, rounded down.
    pub(super) fn tolerance_log2(self) -> u32 {
        self.tolerance_ns.max(1).ilog2()
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use proptest::prelude::*;

    use super::*;
    use crate::model::{LIMITED_STATUS_DEFAULT, LimitKeySource};

    fn gcra(rate: &str, burst: u32) -> Gcra {
        let burst = NonZeroU32::new(burst).unwrap();
        Gcra::new(
            &RateLimit::new(
                LimitKeySource::Route,
                rate.parse().unwrap(),
                burst,
                LIMITED_STATUS_DEFAULT,
            )
            .unwrap(),
        )
    }

    const SECOND: u64 = 1_000_000_000;

    #[test]
    fn after_a_burst_requests_pass_at_the_configured_rate() {
        let gcra = gcra("10/s", 3);
        let mut next = 0;
        for left in [3, 2, 1] {
            assert_eq!(gcra.remaining(next, 5 * SECOND), left);
            next = gcra.admit(next, 5 * SECOND).unwrap();
        }
        assert_eq!(gcra.remaining(next, 5 * SECOND), 0);
        assert_eq!(gcra.admit(next, 5 * SECOND), Err(Duration::from_millis(100)));
        assert_eq!(
            gcra.admit(next, 5 * SECOND + SECOND / 20),
            Err(Duration::from_millis(50))
        );
        let next = gcra.admit(next, 5 * SECOND + SECOND / 10).unwrap();
        assert!(gcra.admit(next, 5 * SECOND + SECOND / 10).is_err());
        assert_eq!(
            gcra.remaining(next, 6 * SECOND),
            3,
            "after a pause, the full burst is available again"
        );
    }

    #[test]
    fn a_slightly_older_time_is_accepted() {
        let gcra = gcra("10/s", 1);
        let next = gcra.admit(0, 5 * SECOND).unwrap();
        assert_eq!(gcra.admit(next, 4 * SECOND), Err(Duration::from_millis(1_100)));
    }

    proptest! {
        #[test]
        fn decisions_are_the_same_as_with_a_token_bucket(
            burst in 1u32..20,
            steps in prop::collection::vec(0u64..400_000_000, 1..200),
        ) {
            let gcra = gcra("10/s", burst);
            // One token is as many parts as the interval has nanoseconds.
            let full = u64::from(burst) * 100_000_000;
            let (mut tokens, mut now, mut next) = (full, SECOND, 0);
            for step in steps {
                now += step;
                tokens = (tokens + step).min(full);
                let passes = tokens >= 100_000_000;
                match gcra.admit(next, now) {
                    Ok(after) => {
                        prop_assert!(passes);
                        tokens -= 100_000_000;
                        next = after;
                    }
                    Err(wait) => {
                        prop_assert!(!passes);
                        prop_assert_eq!(wait, Duration::from_nanos(100_000_000 - tokens));
                    }
                }
            }
        }
    }
}
